"""``gorilla crontab uninstall``: gives a user's jobs back to plain cron, and tells the cluster."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Final

import click
import msgspec

from gorilla.cli.crontab.installing.changes import (
    back_up_and_replace,
    leave_schedules,
    show_undo_command,
)
from gorilla.cli.crontab.installing.files import InstallFiles
from gorilla.cli.crontab.installing.preview import show_difference
from gorilla.cli.crontab.installing.proof_lines import parse_without_proof_lines, remove_proof_lines
from gorilla.cli.crontab.installing.signals import defer_signals, exit_on_hangup
from gorilla.cli.crontab.installing.user_crontab import UserCrontab, is_crontab_a_file
from gorilla.cli.crontab.options import refuse_connection_options
from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, find_daemon
from gorilla.cli.crontab.uninstalling.cluster import ClusterSurvey, drop_nothing_was_done
from gorilla.cli.crontab.uninstalling.draft import PlainDraft
from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import CliState
from gorilla.cli.options import YES_OPTION, LeafCommand
from gorilla.cli.terminal.output import Output
from gorilla.client.errors import GorillaError
from gorilla.text.quantities import format_count

_LOST_EFFECTS: Final = {
    "--and": "; the other lock no longer keeps jobs apart",
    "--max-runtime": "; nothing ends a hung run",
}


class _Outcome(msgspec.Struct, rename="camel"):
    """The result for ``-o json``; ``changed`` covers the crontab and the schedules."""

    changed: bool
    backup: str | None = None
    left_schedules: int = 0


@click.command(cls=LeafCommand, examples=["gorilla crontab uninstall"])
@YES_OPTION
@click.pass_obj
def uninstall(cli: CliState, /, *, yes: bool) -> None:
    """Take gorilla out of your crontab's jobs, and keep all your edits.

    The command unwraps each line with gorilla cron or gorilla run --schedule, and removes the
    notifier's line. It shows the changes, and asks you to confirm them. It then saves a backup,
    installs the new crontab, and tells the cluster that this machine no longer starts the jobs.

    Afterwards, every machine that has these lines runs them, without a lock. So remove the lines
    from all machines but one, unless the jobs may run several times.

    If a line can't be unwrapped exactly, nothing is changed, and the exit code is 1. If the
    cluster can't be told, the crontab is changed anyway, and the exit code is not 0; run the
    command again to finish. It is safe to repeat.
    """
    daemon, files = find_daemon(), InstallFiles()
    refuse_connection_options(cli.given)
    if is_crontab_a_file(daemon):
        raise CommandError(
            f"This command works with the program crontab, but supercronic and the lines under "
            f"{CRONTAB_VARIABLE} read a file. Edit that file, and run gorilla job leave NAME for "
            "each of its jobs."
        )
    with exit_on_hangup(), files.locked(), ExitStack() as cleanup:
        installed = UserCrontab()
        draft = PlainDraft(parse_without_proof_lines(installed.content or b""), daemon.cron)
        _require_exact_lines(draft, cli.out)
        survey = ClusterSurvey(draft, daemon, cli.given.deadline, cleanup)
        survey.examine(files.read_backups())
        _show_plan(draft, survey, cli.out)
        if draft.is_changed:
            cli.confirm("Take Gorilla out of your crontab?", yes=yes)
        elif survey.departures:
            cli.confirm("Go on?", yes=yes)
        cli.out.show(_Uninstallation(draft, survey, installed, files, cli.out).run())


def _require_exact_lines(draft: PlainDraft, out: Output) -> None:
    for number, reason in draft.refusals.items():
        out.say(f"line {number} can't be unwrapped exactly: {reason}.", "bad")
    if draft.refusals:
        raise CommandError(
            f"Nothing was changed. Take gorilla out of {format_count(len(draft.refusals), 'line')} "
            "with crontab -e, and run the command again.",
            ExitCode.CONFLICT,
        )


def _show_plan(draft: PlainDraft, survey: ClusterSurvey, out: Output) -> None:
    show_difference(draft.source, draft.crontab, out)
    departures = [departure.describe() for departure in survey.departures]
    for text in (*_describe_lines(draft), *departures, *survey.kept_schedules):
        out.say(text)
    for text in (*draft.warnings, *survey.warnings):
        out.warn(text)
    if survey.failure and draft.is_changed:
        out.warn(f"the cluster can't be told now, but the crontab can be changed: {survey.failure}")
    if draft.unwrapped:
        out.warn(
            "every machine that has these lines will then run them, without a lock. A machine "
            "that still has a converted line runs that job too. To run a job once, keep its line "
            "on only one machine."
        )


def _describe_lines(draft: PlainDraft) -> Iterator[str]:
    for option, numbers in sorted(draft.dropped_options.items()):
        noun = "line" if len(numbers) == 1 else "lines"
        listed = ", ".join(map(str, numbers))
        yield f"{option} is dropped from {noun} {listed}{_LOST_EFFECTS.get(option, '')}."
    for line in draft.notifiers:
        yield f"line {line.number} is the notifier, and is removed."
    names = sorted(name for name in draft.crontab.variables if name.startswith("GORILLA_"))
    if names and draft.is_changed:
        yield f"The crontab still sets {', '.join(names)}; remove what no job needs."


class _Uninstallation:
    """The steps after the user's consent. Each can be repeated, so a second run finishes them."""

    def __init__(
        self,
        draft: PlainDraft,
        survey: ClusterSurvey,
        installed: UserCrontab,
        files: InstallFiles,
        out: Output,
    ) -> None:
        self._draft = draft
        self._survey = survey
        self._installed = installed
        self._files = files
        self._out = out
        self._outcome = _Outcome(changed=draft.is_changed or bool(survey.departures))

    def run(self) -> _Outcome:
        is_unwrapped = False
        try:
            # A deferred signal is raised at the end of this block, after the crontab is changed.
            with defer_signals():
                if self._draft.is_changed:
                    self._replace_crontab()
                else:
                    self._keep_crontab()
                is_unwrapped = True
            self._files.prune_backups()
            self._leave_schedules()
        except BaseException:
            if is_unwrapped:
                self._out.say(
                    "Not finished: the cluster may still expect jobs from this machine, and report "
                    "them as missed. To finish, run the same command again.",
                    "warn",
                )
            raise
        return self._outcome

    def _replace_crontab(self) -> None:
        backup = back_up_and_replace(self._installed, self._draft.crontab, self._files, self._out)
        self._outcome.backup = str(backup)
        self._out.say("Installed the crontab without Gorilla's jobs.")
        show_undo_command(backup, self._out)

    def _keep_crontab(self) -> None:
        self._installed.require_unchanged()
        remove_proof_lines(self._installed)
        self._out.say("The crontab has no job or notifier of Gorilla.")

    def _leave_schedules(self) -> None:
        """Tell the clusters that were reached, and only then report one that was not."""
        survey = self._survey
        try:
            leave_schedules(survey.departures, self._out)
        except GorillaError as error:
            sentence, code = explain_error(error)
            text = f"Not all schedules are known to be left: {drop_nothing_was_done(sentence)}"
            raise CommandError(text, code) from error
        if survey.failure:
            raise CommandError(f"The cluster was not told: {survey.failure}", ExitCode.CONFLICT)
        self._outcome.left_schedules = len(survey.departures)
