"""One round of a notifier: a look, the reports about the notifier itself, and the heartbeat."""

from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.jobs.notifier.checks import Look, Notifier, explain_obstacle
from gorilla.cli.jobs.notifier.destinations import Heartbeat
from gorilla.cli.jobs.notifier.outages import OutageReporter
from gorilla.cli.jobs.notifier.state_files import StateFile
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.client.errors import Forbidden, GorillaError, RequestRefused

_HEARTBEAT_SETTLE_S: Final = 1_800
"""How long a heartbeat must have worked for its next failure to be printed again."""


class HeartbeatFailure(msgspec.Struct, frozen=True):
    at_s: float


class Round(msgspec.Struct, frozen=True, kw_only=True):
    """What a notifier does each time that cron or ``--every`` starts it.

    Attributes:
        choose_heartbeat: Called only after a look, so that a missing file mutes no message.
        has_log: True with ``--every``: a log has room for every failure, but cron mails each.

    """

    connect: Callable[[], Notifier]
    outages: OutageReporter
    choose_heartbeat: Callable[[], Heartbeat | None]
    heartbeat_failure: StateFile[HeartbeatFailure]
    out: Output
    has_log: bool

    def run(self) -> ExitCode:
        """Return the exit code; a failed delivery raises ``CommandError``."""
        try:
            notifier = self.connect()
        except CommandError as error:
            self.out.say(f"gorilla: {error}", "bad")
            self.outages.report_failure(error, str(error))
            return error.code
        try:
            look = notifier.look(self.outages.find_recent_outage())
            if look.is_first and not notifier.fetch_counts().scheduled:
                prefix = notifier.scope.prefix
                self.out.warn(f"no job with a schedule is known yet below {prefix!r}.")
        except GorillaError as error:
            return self._report_cluster_error(error)
        self.outages.report_success()
        self._report_obstacle(look, notifier.scope.prefix)
        has_heartbeat_failed = look.plan.is_complete and not self._send_heartbeat()
        if look.obstacle:
            return ExitCode.REFUSED
        return ExitCode.IO if has_heartbeat_failed else ExitCode.OK

    def _report_cluster_error(self, error: GorillaError) -> ExitCode:
        sentence, code = explain_error(error)
        is_refusal = isinstance(error, RequestRefused)
        if isinstance(error, Forbidden):
            sentence += " A notifier needs the right to lock below its --prefix."
        self._say(sentence, is_worth_mail=is_refusal)
        self.outages.report_failure(error, sentence if is_refusal else str(error))
        return code

    def _report_obstacle(self, look: Look, prefix: str) -> None:
        if look.obstacle is None:
            return
        has_sent = bool(look.plan.messages)
        effect = "another machine may repeat the message" if has_sent else "saved no checkpoint"
        why = explain_obstacle(look.obstacle, prefix)
        self._say(f"The notifier can't use its lock, and {effect}. {why}", is_worth_mail=has_sent)

    def _send_heartbeat(self) -> bool:
        """Request the heartbeat, if there is one; return false if that failed."""
        try:
            if heartbeat := self.choose_heartbeat():
                heartbeat.send()
        except CommandError as error:
            # The monitor notices the missing requests, so cron needs to mail only the first error.
            now_s, last = wall_clock_now().timestamp(), self.heartbeat_failure.value
            is_first = last is None or abs(now_s - last.at_s) >= _HEARTBEAT_SETTLE_S
            is_stored = self.heartbeat_failure.store(HeartbeatFailure(now_s))
            self._say(str(error), is_worth_mail=is_first and is_stored)
            return False
        return True

    def _say(self, sentence: str, *, is_worth_mail: bool) -> None:
        say = self.out.say if is_worth_mail or self.has_log else self.out.say_on_terminal
        say(f"gorilla: {sentence}")
