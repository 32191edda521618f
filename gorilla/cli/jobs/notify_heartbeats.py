"""Tells an outside monitor that a look has left nothing to deliver."""

from collections.abc import Callable, Sequence

from gorilla.cli.failures import CommandError
from gorilla.cli.jobs.notify_destinations import Heartbeat
from gorilla.cli.jobs.notify_state import Fault, StateFile
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import wall_clock_now


class HeartbeatSender:
    """Chooses the heartbeat only after a look, so that a missing file mutes no message."""

    def __init__(
        self,
        choose: Callable[[], Heartbeat | None],
        out: Output,
        key: Sequence[str],
        *,
        has_log: bool,
    ) -> None:
        self._choose, self._out, self._has_log = choose, out, has_log
        self._file = StateFile("heartbeat", key, Fault)

    def send(self) -> bool:
        """Request the heartbeat, if there is one; return false if that failed."""
        now_s, fault = wall_clock_now().timestamp(), self._file.value
        try:
            if heartbeat := self._choose():
                heartbeat.send()
        except CommandError as error:
            # Cron would mail each failure; the monitor notices the missing requests anyway.
            is_stored = self._file.store(Fault(fault.began_at_s if fault else now_s, now_s))
            is_news = is_stored and fault is None
            say = self._out.say if is_news or self._has_log else self._out.say_on_terminal
            say(f"gorilla: {error}")
            return False
        if fault and fault.has_settled(now_s):
            self._file.clear()
        return True
