"""Reports once from each machine that a notifier can't use the cluster, and when it can again."""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.destinations import Destination
from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.plans import RecentOutage
from gorilla.cli.jobs.notifier.scope import name_scope
from gorilla.cli.jobs.notifier.state_files import StateFile
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.client.errors import OutcomeUnknown, RequestRefused, Unavailable
from gorilla.client.provenance import read_machine_name
from gorilla.text.quantities import format_duration

_UNREMEMBERED: Final = "only --every can report an outage of the cluster"
_LOOK_GAP_S_MAX: Final = 600
"""Two failed looks that are further apart are no evidence for the time between them."""


class _Outage(msgspec.Struct, frozen=True):
    began_at_s: float
    reported_events: tuple[str, ...] = ()
    was_report_due: bool = False
    unreachable_s: tuple[float, float] | None = None
    """The times of the first and the last look that got no service, as opposed to a refusal."""


class OutageReporter:
    def __init__(
        self, destination: Destination, prefix: str, key: Sequence[str], delay_s: float
    ) -> None:
        self._destination, self._scope, self._delay_s = destination, name_scope(prefix), delay_s
        self._machine = read_machine_name()
        self._file = StateFile("outage", key, _Outage)

    def report_failure(self, error: Exception, cause: str) -> None:
        now_s = wall_clock_now().timestamp()
        outage = self._file.value or _Outage(now_s)
        if isinstance(error, Unavailable | OutcomeUnknown):
            first_s, last_s = outage.unreachable_s or (now_s, now_s)
            is_continued = 0 <= now_s - last_s <= _LOOK_GAP_S_MAX
            outage = replace(outage, unreachable_s=(first_s if is_continued else now_s, now_s))
        self._file.store(outage, _UNREMEMBERED)
        # After the clock was set back, a message comes early rather than never.
        lasted_s = abs(now_s - outage.began_at_s)
        event = "refused" if isinstance(error, RequestRefused) else "unavailable"
        if lasted_s >= self._delay_s and event not in outage.reported_events:
            # If the destination is away too, it must at least hear of the outage's end.
            self._file.store(outage := replace(outage, was_report_due=True))
            note = self._explain_failure(error, cause, lasted_s)
            self._deliver(event, self._describe_failure(error), note)
            self._file.store(replace(outage, reported_events=(*outage.reported_events, event)))

    def report_success(self) -> None:
        outage = self._file.value
        if outage and outage.was_report_due:
            lasted = format_duration(wall_clock_now().timestamp() - outage.began_at_s)
            title = f"The notifier on {self._machine} can use the cluster again"
            if outage.unreachable_s:
                title = f"{self._machine} can reach the cluster again"
            self._deliver("available", title, f"{self._scope} are checked again, after {lasted}.")
        self._file.clear()

    def find_recent_outage(self) -> RecentOutage | None:
        """Return when this machine could not reach the cluster since its last successful look."""
        if not (self._file.value and self._file.value.unreachable_s):
            return None
        now_s, (first_s, last_s) = wall_clock_now().timestamp(), self._file.value.unreachable_s
        return RecentOutage(self._machine, now_s - first_s, now_s - last_s)

    def check_file(self) -> None:
        """Warn now if an outage could not be remembered."""
        self._file.store(self._file.value, _UNREMEMBERED)

    def _describe_failure(self, error: Exception) -> str:
        if isinstance(error, Unavailable | OutcomeUnknown):
            return f"{self._machine} can't reach the cluster, so no job can start there"
        # The jobs may have other settings and another token than the notifier.
        verb = "is refused by" if isinstance(error, RequestRefused) else "can't use"
        return f"The notifier on {self._machine} {verb} the cluster"

    def _explain_failure(self, error: Exception, cause: str, lasted_s: float) -> str:
        lasted = format_duration(lasted_s).removesuffix(" 00s")
        note = f"{self._scope} have not been checked from there for {lasted}.\nWhy: "
        if not isinstance(error, Unavailable | OutcomeUnknown):
            return note + cause
        # The client's error presumes that its reader has just made the request.
        cause = cause.replace("no node could do it", "no node had served the notifier's request")
        remedy = f"Check the nodes and the network: run gorilla doctor on {self._machine}."
        return f"{note}{cause}\nDo: {remedy}"

    def _deliver(self, event: str, title: str, note: str) -> None:
        topic, ok = f"{self._scope} from {self._machine}", event == "available"
        self._destination.deliver(Message(event=event, title=title, topic=topic, ok=ok, note=note))
