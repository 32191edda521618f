"""Reports once from each machine that a notifier can't use the cluster, and then that it can."""

import hashlib
import socket
from collections.abc import Sequence
from contextlib import suppress

import msgspec

from gorilla.cli.jobs.notify_destinations import Destination
from gorilla.cli.jobs.notify_messages import Message
from gorilla.cli.jobs.notify_wording import name_scope
from gorilla.cli.local_state import find_state_directory
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.text.quantities import format_duration


class _Outage(msgspec.Struct, frozen=True):
    began_at_s: float
    reported_event: str = ""
    was_report_due: bool = False


class OutageReporter:
    """Remembers an outage in a local file, because the cluster can't, and cron starts anew."""

    def __init__(
        self, destination: Destination, prefix: str, key: Sequence[str], delay_s: float
    ) -> None:
        """``key`` tells this notifier from the user's others, and has no secret."""
        self._destination, self._prefix, self._delay_s = destination, prefix, delay_s
        self._machine = socket.gethostname()
        # Machines may share a home directory.
        digest = hashlib.sha256(ascii([self._machine, *key]).encode()).hexdigest()[:16]
        self._path = find_state_directory() / f"outage-{digest}.json"
        self._outage: _Outage | None = None
        with suppress(OSError, msgspec.DecodeError):
            self._outage = msgspec.json.decode(self._path.read_bytes(), type=_Outage | None)

    def report_failure(self, cause: str, *, is_refusal: bool) -> None:
        now_s = wall_clock_now().timestamp()
        outage = self._outage or _Outage(now_s)
        self._store(outage)
        # After the clock was set back, a message comes early rather than never.
        lasted_s = abs(now_s - outage.began_at_s)
        event = "refused" if is_refusal else "unavailable"
        if lasted_s >= self._delay_s and event != outage.reported_event:
            title = "is refused by" if is_refusal else "can't use"
            note = (
                f"{name_scope(self._prefix)} have not been checked from there for "
                f"{format_duration(lasted_s)}.\nWhy: {cause}"
            )
            # If the destination is away too, it must at least hear of the outage's end.
            self._store(msgspec.structs.replace(outage, was_report_due=True))
            self._deliver(event, f"{title} the cluster", note)
            self._store(_Outage(outage.began_at_s, event, was_report_due=True))

    def report_success(self) -> None:
        if self._outage is None:
            return
        if self._outage.was_report_due:
            lasted = format_duration(wall_clock_now().timestamp() - self._outage.began_at_s)
            note = f"{name_scope(self._prefix)} are checked again, after {lasted}."
            self._deliver("available", "can use the cluster again", note)
        self._store(None)

    def check_file(self) -> None:
        """Warn now if an outage could not be remembered."""
        self._store(self._outage)

    def _deliver(self, event: str, title: str, note: str) -> None:
        self._destination.deliver(
            Message(
                event=event,
                title=f"The notifier on {self._machine} {title}",
                topic=f"{name_scope(self._prefix)} from {self._machine}",
                ok=event == "available",
                note=note,
            )
        )

    def _store(self, outage: _Outage | None) -> None:
        self._outage = outage
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._path.write_bytes(msgspec.json.encode(outage))
        except OSError as error:
            Output().warn(
                f"{self._path} can't be written ({error.strerror}), so only --every can report an "
                "outage of the cluster. Set XDG_STATE_HOME to a writable directory."
            )
