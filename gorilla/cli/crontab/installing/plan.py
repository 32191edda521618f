"""Decides what an installation is going to do; changes neither the crontab nor the cluster."""

import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from gorilla.cli.crontab.checking.report import CheckReport, Place, check_crontab
from gorilla.cli.crontab.installing.departures import Departure, DepartureSearch
from gorilla.cli.crontab.installing.draft import Draft, Drafter
from gorilla.cli.crontab.installing.files import InstallFiles
from gorilla.cli.crontab.installing.notifier import UrlFile
from gorilla.cli.crontab.installing.prefixes import Scope, infer_prefix
from gorilla.cli.crontab.installing.proof_lines import parse_without_proof_lines
from gorilla.cli.crontab.installing.request import InstallRequest
from gorilla.cli.crontab.installing.review import Review
from gorilla.cli.crontab.installing.starters import Starter, connect_without_jobs, fetch_starters
from gorilla.cli.crontab.installing.user_crontab import UserCrontab
from gorilla.cli.crontab.options import find_user_column, read_crontab, require_local_lines
from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, Daemon
from gorilla.cli.crontab.reading.lines import Crontab
from gorilla.cli.crontab.reading.selection import select_lines
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState


class Plan(NamedTuple):
    """An installation that has passed its check.

    Attributes:
        before: The installed crontab, without a proof's line.
        kept_schedules: What to say about the schedules that the draft lacks, and that stay.
        has_unknown_machines: Whether the cluster can't say who starts such a schedule.
        prefix: The beginning of each new job's name.
        lost_lines: The installed jobs and variables that the draft lacks.
        new_url_path: The file that gets a new URL, if any.

    """

    before: Crontab
    draft: Draft
    report: CheckReport
    starters: Sequence[Starter]
    departures: Sequence[Departure]
    kept_schedules: Sequence[str]
    has_unknown_machines: bool
    prefix: str
    lost_lines: Sequence[str]
    new_url_path: Path | None

    @property
    def changes_crontab(self) -> bool:
        return self.draft.crontab.lines != self.before.lines or bool(self.before.flaws)

    @property
    def needs_consent(self) -> bool:
        return bool(self.changes_crontab or self.departures or self.new_url_path)


class Planner:
    """Reads, converts and checks a crontab. The plan's clients stay open until ``cleanup``."""

    def __init__(
        self, cli: CliState, request: InstallRequest, daemon: Daemon, cleanup: ExitStack
    ) -> None:
        self._out = cli.out
        self._deadline_s = cli.given.deadline
        self._request = request
        self._daemon = daemon
        self._cleanup = cleanup

    def make_plan(self, installed: UserCrontab, files: InstallFiles, url_file: UrlFile) -> Plan:
        request = self._request
        before = parse_without_proof_lines(installed.content or b"")
        source = before if request.file is None else _read_file(request.file)
        _require_installable(source, installed)
        require_local_lines(source, request.local)
        prefix = infer_prefix(source) if request.prefix is None else request.prefix

        draft, report, lost_lines = self._write_checked_draft(before, source, prefix)

        starters = self._fetch_starters(report, {**before.variables, **source.variables})
        scope = Scope([before, source, draft.crontab, *files.read_backups()], request.prefix)
        search = DepartureSearch(draft.crontab, self._daemon.cron, scope)
        return Plan(
            before=before,
            draft=draft,
            report=report,
            starters=starters,
            departures=search.find_departures(starters),
            kept_schedules=search.describe_kept_schedules(starters),
            has_unknown_machines=search.has_unknown_machines(starters),
            prefix=prefix,
            lost_lines=lost_lines,
            new_url_path=url_file.path if url_file.is_changed_for(draft.crontab) else None,
        )

    def _write_checked_draft(
        self, before: Crontab, source: Crontab, prefix: str
    ) -> tuple[Draft, CheckReport, list[str]]:
        """Return the draft, its report, and the installed lines that FILE would discard."""
        request, check = self._request, partial(self._check_draft, prefix)
        # A backup is installed as it is, whatever the check finds.
        if request.restore:
            return Draft.copy(source), self._cleanup.enter_context(check(source)), []
        drafter = Drafter(source, prefix, self._daemon.cron, request.notifier)
        drafter.local = select_lines(source, request.local)
        may_ask = not request.yes and _has_terminal()
        review = Review(drafter, check, self._out, accept=request.accept, may_ask=may_ask)
        draft, report = review.run(self._cleanup)
        if request.file is None:
            return draft, report, []
        return draft, report, drafter.list_lost_lines(before, draft)

    def _check_draft(self, prefix: str, crontab: Crontab) -> AbstractContextManager[CheckReport]:
        place, deadline_s = Place.NEXT_USER_CRONTAB, self._deadline_s
        return check_crontab(
            crontab, self._daemon, prefix=prefix, place=place, deadline_s=deadline_s
        )

    def _fetch_starters(self, report: CheckReport, variables: dict[str, str]) -> list[Starter]:
        if starters := fetch_starters(report):
            return starters
        cron = self._daemon.cron
        return [connect_without_jobs(variables, cron, self._deadline_s, self._cleanup)]


def _read_file(file: str) -> Crontab:
    crontab = parse_without_proof_lines(read_crontab(file, system=False).encode())
    if not any(text.strip() for text in crontab.lines):
        raise CommandError(
            "FILE is empty. To remove all jobs, run: crontab -r && gorilla crontab install"
        )
    if line := find_user_column(crontab):
        raise CommandError(
            f"Line {line.number} has {line.command.split()[0]} after its time fields, like a "
            "system crontab. If that is a program, write its full path. Otherwise, remove the "
            "user column, or use gorilla crontab convert --system."
        )
    return crontab


def _require_installable(source: Crontab, installed: UserCrontab) -> None:
    if CRONTAB_VARIABLE in source.variables:
        raise CommandError(
            f"The crontab sets {CRONTAB_VARIABLE}, so its lines would look for themselves in "
            "another file. Remove that variable."
        )
    # If crontab -l has failed silently, the lines that it hides would be lost without a backup.
    if installed.content == b"" and source.lines:
        raise CommandError(
            "crontab -l printed nothing, and did not say that you have no crontab. If yours is "
            "really empty, remove it with crontab -r, and run the command again.",
            ExitCode.IO,
        )


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()
