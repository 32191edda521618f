"""One round of a notifier: a look, the reports about the notifier itself, and the heartbeat."""

from collections.abc import Callable

import msgspec

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.jobs.notify_heartbeats import HeartbeatSender
from gorilla.cli.jobs.notify_looks import Look, Notifier
from gorilla.cli.jobs.notify_outages import ObstacleReporter, OutageReporter, explain_obstacle
from gorilla.cli.terminal.output import Output
from gorilla.client.errors import Forbidden, GorillaError, RequestRefused


class Round(msgspec.Struct, frozen=True, kw_only=True):
    """``has_log`` is true with --every: a log has room for every failure, but cron mails each."""

    connect: Callable[[], Notifier]
    outages: OutageReporter
    obstacles: ObstacleReporter
    heartbeat: HeartbeatSender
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
        self._report_lock(look, notifier.scope.prefix)
        has_heartbeat_failed = look.plan.is_complete and not self.heartbeat.send()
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

    def _report_lock(self, look: Look, prefix: str) -> None:
        if look.obstacle is None:
            self.obstacles.report_success()
            return
        has_sent = bool(look.plan.messages)
        effect = "another machine may repeat the message" if has_sent else "saved no checkpoint"
        why = explain_obstacle(look.obstacle, prefix)
        self._say(f"The notifier can't use its lock, and {effect}. {why}", is_worth_mail=has_sent)
        self.obstacles.report_failure(look.obstacle)

    def _say(self, sentence: str, *, is_worth_mail: bool) -> None:
        say = self.out.say if is_worth_mail or self.has_log else self.out.say_on_terminal
        say(f"gorilla: {sentence}")
