"""Carries out an installation's plan, and says what is done if a step fails or is interrupted."""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from gorilla.cli.crontab.checking.report import register_jobs
from gorilla.cli.crontab.converting.unwrapping import has_scheduled_jobs
from gorilla.cli.crontab.installing.departures import Departure
from gorilla.cli.crontab.installing.files import InstallFiles
from gorilla.cli.crontab.installing.notifier import UrlFile
from gorilla.cli.crontab.installing.plan import Plan
from gorilla.cli.crontab.installing.proof import Proof, remove_proof_lines, strip_proof_lines
from gorilla.cli.crontab.installing.review import describe_finding
from gorilla.cli.crontab.installing.signals import defer_signals
from gorilla.cli.crontab.installing.user_crontab import CutCrontabError, UserCrontab
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import Crontab
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import current_user
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_join, shell_quote

_BACKUP_OF_NOTHING: Final = b"# There was no crontab before gorilla crontab install.\n"
"""An empty FILE is refused, because it usually comes from a command that has failed."""


class Outcome(msgspec.Struct, rename="camel"):
    """The result for ``-o json``; ``changed`` covers the crontab, the URL and the schedules."""

    changed: bool = False
    backup: str | None = None
    new_schedules: int = 0
    left_schedules: int = 0
    proven: bool = False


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
        steps = self._list_later_steps(daemon, wants_proof=wants_proof)
        install = self._replace_crontab if self._plan.changes_crontab else self._keep_crontab
        try:
            with defer_signals():
                install()
            for name, step in list(steps.items()):
                step()
                del steps[name]
        except CutCrontabError:
            raise  # the crontab is no longer installed, and a repeat would not repair it
        except BaseException:
            if self._is_installed and steps:
                self._out.say(
                    f"The crontab is installed. Not finished: {', '.join(steps)}. To finish, run "
                    "the same command again.",
                    "warn",
                )
            raise
        if self._plan.before.jobs and not self._outcome.changed:
            self._out.say("The crontab needs no change.")
        self._outcome.proven = self._files.is_proven
        return self._outcome

    def _list_later_steps(
        self, daemon: Daemon, *, wants_proof: bool
    ) -> dict[str, Callable[[], None]]:
        plan, steps = self._plan, dict[str, Callable[[], None]]()
        connection = next((one for one in plan.report.connections if one.jobs), None)
        if connection:
            steps["registering the jobs"] = self._register
        # After the registration, so that a moved job is never without a schedule.
        if plan.departures:
            steps["leaving the old schedules"] = self._leave
        if connection and wants_proof and (plan.changes_crontab or not self._files.is_proven):
            proof = Proof(connection.jobs[0], connection.cluster, daemon, self._files.directory)
            steps["the proof by cron"] = partial(self._prove, proof)
        return steps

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
            backup = replace_crontab(self._installed, crontab, self._files, self._out)
        except CommandError as error:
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
        if self._plan.url_file:
            self._url_file.store()

    def _show_way_back(self, backup: Path) -> None:
        if has_scheduled_jobs(self._plan.draft.crontab):
            self._out.say("To go back to plain cron, with all edits: gorilla crontab uninstall")
        if has_scheduled_jobs(self._plan.before):
            self._out.say("The backup is the previous crontab, which already used Gorilla.")
        show_undo_command(backup, self._out)
        self._out.say(f"The same while the cluster is away: crontab - < {shell_quote(backup)}")

    def _register(self) -> None:
        # The lines are installed, so one that never starts must be reported as missed.
        new, failures = register_jobs(self._plan.report, despite_findings=True)
        for failure in failures:
            self._out.say(describe_finding(self._plan.draft, failure), "bad")
        if failures:
            text = f"{format_count(len(failures), 'job')} may not be registered."
            raise CommandError(text, ExitCode.CONFLICT)
        self._outcome.new_schedules = new
        self._outcome.changed |= bool(new)
        if self._outcome.changed:
            news = f", with {format_count(new, 'new schedule')}" if new else ""
            self._out.say(f"Registered the jobs{news}.")

    def _leave(self) -> None:
        leave_schedules(self._plan.departures, self._out)
        self._outcome.left_schedules = len(self._plan.departures)

    def _prove(self, proof: Proof) -> None:
        seen = proof.run(self._installed, self._out)
        self._files.record_proof()
        zone = f" Its time zone is {seen.zone}." if seen.zone else ""
        self._out.say(
            "Cron has started gorilla, which has read the crontab and reached the cluster "
            f"{seen.cluster_name}.{zone}"
        )


def replace_crontab(
    installed: UserCrontab, crontab: Crontab, files: InstallFiles, out: Output
) -> Path:
    """Save a backup, install ``crontab``, and return the backup. Defer signals around this call."""
    before = strip_proof_lines(installed.content or b"")
    backup = files.save_backup(before if before.strip() else _BACKUP_OF_NOTHING)
    files.forget_proof()
    try:
        installed.replace(crontab.encode())
    except CommandError as error:
        if error.code is ExitCode.UNKNOWN:
            out.say(f"To put the previous crontab back: crontab - < {shell_quote(backup)}")
        else:
            backup.unlink()
        raise
    return backup


def show_undo_command(backup: Path, out: Output) -> None:
    restore = shell_join("gorilla", "crontab", "install", "--restore", str(backup))
    out.say(f"To undo this change, and discard every later edit: {restore}")


def leave_schedules(departures: Sequence[Departure], out: Output) -> None:
    """Leave all the schedules, or raise an error."""
    kept = 0
    for departure in departures:
        body, name = departure.send(), departure.name
        what = f"the schedule {departure.schedule!r} of {name}"
        if body.left:
            out.say(f"Left {what}{', which has ended' if body.ended else ''}.")
        else:
            leave = shell_join("gorilla", "job", "leave", name, "--schedule", departure.schedule)
            kept += 1
            out.say(f"Could not leave {what}. If another token started it: {leave}", "bad")
    if kept:
        raise CommandError(
            f"The cluster may still expect {format_count(kept, 'old schedule')} from this "
            "machine. Leave with that token, or let an operator run gorilla job dismiss.",
            ExitCode.CONFLICT,
        )
