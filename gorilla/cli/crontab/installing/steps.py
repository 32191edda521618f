"""Carries out an installation's plan, and says what is done if a step fails or is interrupted."""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from gorilla.cli.crontab.checking.cluster import Connection
from gorilla.cli.crontab.checking.report import register_jobs
from gorilla.cli.crontab.converting.unwrapping import has_scheduled_jobs
from gorilla.cli.crontab.installing.changes import (
    back_up_and_replace,
    leave_schedules,
    show_undo_command,
)
from gorilla.cli.crontab.installing.files import InstallFiles
from gorilla.cli.crontab.installing.notifier import UrlFile
from gorilla.cli.crontab.installing.plan import Plan
from gorilla.cli.crontab.installing.proof import Proof
from gorilla.cli.crontab.installing.proof_lines import remove_proof_lines
from gorilla.cli.crontab.installing.signals import defer_signals
from gorilla.cli.crontab.installing.user_crontab import CutCrontabError, UserCrontab
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import current_user
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_quote


class Outcome(msgspec.Struct, rename="camel"):
    """The result for ``-o json``; ``changed`` covers the crontab, the URL and the schedules."""

    changed: bool = False
    backup: str | None = None
    new_schedules: int = 0
    left_schedules: int = 0
    proven: bool = False


class _Step(NamedTuple):
    """A step after the crontab is installed; ``name`` is shown if it is not finished."""

    name: str
    run: Callable[[], None]


class Installation:
    """The steps after the user's consent. Each can be repeated, so a second run finishes them."""

    def __init__(
        self,
        plan: Plan,
        installed: UserCrontab,
        files: InstallFiles,
        url_file: UrlFile,
        out: Output,
    ) -> None:
        self._plan = plan
        self._installed = installed
        self._files = files
        self._url_file = url_file
        self._out = out
        self._outcome = Outcome(changed=plan.needs_consent)
        self._is_installed = False

    def run(self, daemon: Daemon, *, wants_proof: bool) -> Outcome:
        unfinished = self._list_later_steps(daemon, wants_proof=wants_proof)
        try:
            with defer_signals():
                if self._plan.changes_crontab:
                    self._replace_crontab()
                else:
                    self._keep_crontab()
            while unfinished:
                unfinished[0].run()
                del unfinished[0]
        except CutCrontabError:
            raise  # the crontab is no longer installed, and a repeat would not repair it
        except BaseException:
            if self._is_installed and unfinished:
                self._report_unfinished_steps(unfinished)
            raise
        if self._plan.before.jobs and not self._outcome.changed:
            self._out.say("The crontab needs no change.")
        self._outcome.proven = self._files.is_proven
        return self._outcome

    def _list_later_steps(self, daemon: Daemon, *, wants_proof: bool) -> list[_Step]:
        steps = []
        connection = self._find_connection_with_jobs()
        if connection:
            steps.append(_Step("registering the jobs", self._register_jobs))
        # After the registration, so that a moved job is never without a schedule.
        if self._plan.departures:
            steps.append(_Step("leaving the old schedules", self._leave_schedules))
        if connection and wants_proof and self._is_proof_due():
            proof = Proof(connection.jobs[0], connection.cluster, daemon, self._files.directory)
            steps.append(_Step("the proof by cron", partial(self._run_proof, proof)))
        return steps

    def _find_connection_with_jobs(self) -> Connection | None:
        for connection in self._plan.report.connections:
            if connection.jobs:
                return connection
        return None

    def _is_proof_due(self) -> bool:
        return self._plan.changes_crontab or not self._files.is_proven

    def _report_unfinished_steps(self, steps: Sequence[_Step]) -> None:
        names = ", ".join(step.name for step in steps)
        self._out.say(
            f"The crontab is installed. Not finished: {names}. To finish, run the same command "
            "again.",
            "warn",
        )

    def _keep_crontab(self) -> None:
        self._installed.require_unchanged()
        remove_proof_lines(self._installed)
        self._store_url()
        self._is_installed = True
        if not self._plan.before.jobs:
            self._out.say(f"{current_user()} has no cron job.")

    def _replace_crontab(self) -> None:
        crontab = self._plan.draft.crontab
        try:
            backup = back_up_and_replace(self._installed, crontab, self._files, self._out)
        except CommandError as error:
            # The new notifier may be installed, and then needs its URL.
            if error.code is ExitCode.UNKNOWN:
                self._store_url()
            raise
        self._is_installed = True
        self._outcome.backup = str(backup)
        self._out.say("Installed the crontab.")
        self._show_way_back(backup)
        self._store_url()
        self._files.prune_backups()

    def _store_url(self) -> None:
        if self._plan.new_url_path:
            self._url_file.store()

    def _show_way_back(self, backup: Path) -> None:
        if has_scheduled_jobs(self._plan.draft.crontab):
            self._out.say("To go back to plain cron, with all edits: gorilla crontab uninstall")
        if has_scheduled_jobs(self._plan.before):
            self._out.say("The backup is the previous crontab, which already used Gorilla.")
        show_undo_command(backup, self._out)
        self._out.say(f"The same while the cluster is away: crontab - < {shell_quote(backup)}")

    def _register_jobs(self) -> None:
        # The lines are installed, so one that never starts must be reported as missed.
        new_schedules, failures = register_jobs(self._plan.report, despite_findings=True)
        for failure in failures:
            self._out.say(self._plan.draft.describe_finding(failure), "bad")
        if failures:
            text = f"{format_count(len(failures), 'job')} may not be registered."
            raise CommandError(text, ExitCode.CONFLICT)
        self._outcome.new_schedules = new_schedules
        if new_schedules:
            self._outcome.changed = True
            count = format_count(new_schedules, "new schedule")
            self._out.say(f"Registered the jobs, with {count}.")
        elif self._outcome.changed:
            self._out.say("Registered the jobs.")

    def _leave_schedules(self) -> None:
        leave_schedules(self._plan.departures, self._out)
        self._outcome.left_schedules = len(self._plan.departures)

    def _run_proof(self, proof: Proof) -> None:
        observation = proof.run(self._installed, self._out)
        self._files.record_proof()
        zone = f" Its time zone is {observation.zone}." if observation.zone else ""
        self._out.say(
            "Cron has started gorilla, which has read the crontab and reached the cluster "
            f"{observation.cluster_name}.{zone}"
        )
