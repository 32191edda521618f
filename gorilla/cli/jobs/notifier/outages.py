"""Reports once from each machine that a notifier can't use the cluster, and when it can again."""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.destinations import Destination
from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.progress import RecentOutage
from gorilla.cli.jobs.notifier.scope import name_scope
from gorilla.cli.jobs.notifier.state_files import StateFile
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.client.errors import OutcomeUnknown, RequestRefused, Unavailable
from gorilla.client.provenance import read_machine_name
from gorilla.text.quantities import format_duration

_UNREMEMBERED: Final = "only --every can report an outage of the cluster"
_CHECK_GAP_S_MAX: Final = 600
"""Two failed checks that are further apart are no evidence for the time between them."""


class _FailedChecks(msgspec.Struct, frozen=True):
    """What this machine knows of its failed checks since its last successful one."""

    began_at_s: float
    reported_events: tuple[str, ...] = ()
    was_report_due: bool = False
    unreachable_s: tuple[float, float] | None = None
    """The times of the first and the last check that got no service, as opposed to a refusal."""


class OutageReporter:
    def __init__(
        self, destination: Destination, prefix: str, key: Sequence[str], delay_s: float
    ) -> None:
        self._destination, self._scope, self._delay_s = destination, name_scope(prefix), delay_s
        self._machine = read_machine_name()
        self._file = StateFile("outage", key, _FailedChecks)

    def report_failure(self, error: Exception, cause: str) -> None:
        """Record a failed check; after the delay, send one message for each type of failure."""
        now_s = wall_clock_now().timestamp()
        failed = self._file.value or _FailedChecks(now_s)
        if _is_unreachable(error):
            failed = replace(failed, unreachable_s=_extend_period(failed.unreachable_s, now_s))
        self._file.store(failed, _UNREMEMBERED)

        # After the clock was set back, a message comes early rather than never.
        lasted_s = abs(now_s - failed.began_at_s)
        event = "refused" if isinstance(error, RequestRefused) else "unavailable"
        if lasted_s < self._delay_s or event in failed.reported_events:
            return
        # If the destination is away too, it must at least hear of the outage's end.
        failed = replace(failed, was_report_due=True)
        self._file.store(failed)
        note = self._explain_failure(error, cause, lasted_s)
        self._deliver(event, self._describe_failure(error), note)
        self._file.store(replace(failed, reported_events=(*failed.reported_events, event)))

    def report_success(self) -> None:
        """Forget the failed checks; report their end if they had lasted beyond the delay."""
        failed = self._file.value
        if failed is None:
            return
        if failed.was_report_due:
            self._deliver_end(failed)
        self._file.clear()

    def find_recent_outage(self) -> RecentOutage | None:
        """Return when this machine could not reach the cluster since its last successful check."""
        failed = self._file.value
        if failed is None or failed.unreachable_s is None:
            return None
        now_s = wall_clock_now().timestamp()
        first_s, last_s = failed.unreachable_s
        return RecentOutage(self._machine, now_s - first_s, now_s - last_s)

    def verify_file(self) -> None:
        """Warn now if an outage could not be remembered."""
        self._file.store(self._file.value, _UNREMEMBERED)

    def _describe_failure(self, error: Exception) -> str:
        if _is_unreachable(error):
            return f"{self._machine} can't reach the cluster, so no job can start there"
        # The jobs may have other settings and another token than the notifier.
        verb = "is refused by" if isinstance(error, RequestRefused) else "can't use"
        return f"The notifier on {self._machine} {verb} the cluster"

    def _explain_failure(self, error: Exception, cause: str, lasted_s: float) -> str:
        lasted = format_duration(lasted_s).removesuffix(" 00s")
        note = f"{self._scope} have not been checked from there for {lasted}.\nWhy: "
        if not _is_unreachable(error):
            return note + cause
        # The client's error presumes that its reader has just made the request.
        cause = cause.replace("no node could do it", "no node had served the notifier's request")
        remedy = f"Check the nodes and the network: run gorilla doctor on {self._machine}."
        return f"{note}{cause}\nDo: {remedy}"

    def _deliver_end(self, failed: _FailedChecks) -> None:
        if failed.unreachable_s is None:
            title = f"The notifier on {self._machine} can use the cluster again"
        else:
            title = f"{self._machine} can reach the cluster again"
        lasted = format_duration(wall_clock_now().timestamp() - failed.began_at_s)
        self._deliver("available", title, f"{self._scope} are checked again, after {lasted}.")

    def _deliver(self, event: str, title: str, note: str) -> None:
        topic, ok = f"{self._scope} from {self._machine}", event == "available"
        self._destination.deliver(Message(event=event, title=title, topic=topic, ok=ok, note=note))


def _is_unreachable(error: Exception) -> bool:
    """Return whether no node has served, as opposed to a refusal or an error in the settings."""
    return isinstance(error, Unavailable | OutcomeUnknown)


def _extend_period(period_s: tuple[float, float] | None, now_s: float) -> tuple[float, float]:
    """Return the period of consecutive failed checks that ends now.

    Checks that failed at 10:00 and 10:01 make one period. A further one at 12:00 begins a new
    period: the machine may have been off in between, while the cluster was well.
    """
    if period_s is None:
        return now_s, now_s
    first_s, last_s = period_s
    if 0 <= now_s - last_s <= _CHECK_GAP_S_MAX:
        return first_s, now_s
    return now_s, now_s
