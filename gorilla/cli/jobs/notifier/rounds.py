"""One round of a notifier: a check, the reports about itself and the cluster, and the heartbeat."""

from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.jobs.notifier.checks import CheckResult, Notifier, explain_obstacle
from gorilla.cli.jobs.notifier.cluster.reporter import ClusterReporter, LastSurvey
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
        choose_heartbeat: Called only after a check, so that a missing file mutes no message.
        last_survey: None if the cluster's findings are not reported.
        has_log: True with ``--every``: a log has room for every failure, but cron mails each.

    """

    connect: Callable[[], Notifier]
    outages: OutageReporter
    choose_heartbeat: Callable[[], Heartbeat | None]
    heartbeat_failure: StateFile[HeartbeatFailure]
    last_survey: StateFile[LastSurvey] | None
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
            result = notifier.check_jobs(self.outages.find_recent_outage())
            if result.is_first:
                self._warn_if_scope_is_empty(notifier)
        except GorillaError as error:
            return self._report_cluster_error(error)
        self.outages.report_success()
        self._report_obstacle(result, notifier.scope.prefix)
        self._report_findings(notifier)
        heartbeat_code = ExitCode.OK
        if result.plan.is_complete:  # the heartbeat says that nothing is left to deliver
            heartbeat_code = self._send_heartbeat()
        if result.obstacle is not None:
            return ExitCode.REFUSED
        return heartbeat_code

    def _report_findings(self, notifier: Notifier) -> None:
        if self.last_survey is None:
            return
        try:
            ClusterReporter(notifier, self.last_survey).report_if_due()
        except GorillaError as error:
            sentence = f"The check of the cluster's findings did not finish: {error}"
            self._say(sentence, is_worth_mail=False)

    def _warn_if_scope_is_empty(self, notifier: Notifier) -> None:
        if not notifier.fetch_counts().scheduled:
            self.out.warn(f"no job with a schedule is known yet below {notifier.scope.prefix!r}.")

    def _report_cluster_error(self, error: GorillaError) -> ExitCode:
        sentence, code = explain_error(error)
        if isinstance(error, Forbidden):
            sentence += " A notifier needs the right to lock below its --prefix."
        if isinstance(error, RequestRefused):  # unlike an outage, this won't end by itself
            self._say(sentence, is_worth_mail=True)
            self.outages.report_failure(error, sentence)
        else:
            self._say(sentence, is_worth_mail=False)
            self.outages.report_failure(error, str(error))
        return code

    def _report_obstacle(self, result: CheckResult, prefix: str) -> None:
        if result.obstacle is None:
            return
        has_sent = bool(result.plan.messages)
        effect = "another machine may repeat the message" if has_sent else "saved no checkpoint"
        why = explain_obstacle(result.obstacle, prefix)
        self._say(f"The notifier can't use its lock, and {effect}. {why}", is_worth_mail=has_sent)

    def _send_heartbeat(self) -> ExitCode:
        """Request the heartbeat, if there is one."""
        try:
            if heartbeat := self.choose_heartbeat():
                heartbeat.send()
        except CommandError as error:
            self._report_heartbeat_failure(error)
            return ExitCode.IO
        return ExitCode.OK

    def _report_heartbeat_failure(self, error: CommandError) -> None:
        """Let cron mail only the first of a series; the monitor notices the missing requests.

        Of failures at 10:00, 10:20, 10:40 and 11:10, the first and the last are mailed.
        """
        now_s, last = wall_clock_now().timestamp(), self.heartbeat_failure.value
        is_first = last is None or abs(now_s - last.at_s) >= _HEARTBEAT_SETTLE_S
        # Without the file, every failure would seem to be the first.
        is_stored = self.heartbeat_failure.store(HeartbeatFailure(now_s))
        self._say(str(error), is_worth_mail=is_first and is_stored)

    def _say(self, sentence: str, *, is_worth_mail: bool) -> None:
        if is_worth_mail or self.has_log:
            self.out.say(f"gorilla: {sentence}")
        else:
            self.out.say_on_terminal(f"gorilla: {sentence}")
