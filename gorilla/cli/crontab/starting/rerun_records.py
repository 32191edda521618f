"""The outcome of ``gorilla job run`` if the line's ``gorilla`` sends no report.

That is the case if a guard skips the job, if the client is older, or if a program like ``sudo``
clears the variables. Only the cluster's records can then tell whether the job has run.
"""

import os
import re
from typing import Final

from gorilla.cli.crontab.clients import create_client
from gorilla.cli.crontab.reading.invocations import Invocation
from gorilla.cli.crontab.reading.line_guards import find_line_guard, join_words
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS
from gorilla.cli.crontab.reading.surroundings import Surroundings
from gorilla.cli.crontab.reading.time_fields import identify_schedule
from gorilla.cli.crontab.starting.rerun_reports import RerunReport
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.jobs.views import name_machine
from gorilla.cli.lock.views import format_label, format_outcome
from gorilla.cli.settings import GlobalOptions, resolve_settings
from gorilla.client.errors import GorillaError, NotFound
from gorilla.text.shell import format_command
from gorilla.wire.jobs import JobBody, JobRunBody
from gorilla.wire.schedules import split_zone_prefix

_LOOKUP_DEADLINE_S: Final = 2.0
"""Short, because a line that names its cluster in another way waits for the lookup in vain."""


class RunRecords:
    """Compares a job's runs before and after its line, in the cluster that the crontab names."""

    def __init__(self, name: str, schedule: str, surroundings: Surroundings) -> None:
        """Read the runs before the line starts."""
        self._name = name
        self._schedule = identify_schedule(split_zone_prefix(schedule)[1])
        self._surroundings = surroundings
        self._earlier_runs: tuple[JobRunBody, ...] | None = None
        try:
            self._earlier_runs = self._fetch_job().runs
        except NotFound:
            self._earlier_runs = ()
        except (CommandError, GorillaError, OSError, ValueError):
            return

    def explain_line(self, invocation: Invocation, code: int) -> RerunReport:
        """Return the outcome of a line that has ended with ``code``."""
        show = f"For the job's runs, see: {format_command('gorilla job show', [self._name])}"
        job = self._fetch_job_to_compare()
        if job and (run := self._find_new_run(job)):
            return self._report_run(job, run, show)
        record = "the cluster has recorded no new run" if job else "the job's outcome is unknown"
        sentences = [f"The line ended with exit code {code}, and {record}."]
        has_found_programs = code < ExitCode.NOT_EXECUTABLE
        line_guard = _name_line_guard(invocation) if has_found_programs else ""
        if line_guard:
            sentences.append(f"Its guard, `{line_guard}`, also applies by hand.")
        if job and re.search(r"\bdate\b", line_guard):
            sentences.append(
                "To run the work under its lock on another day, type the line without that test, "
                "with gorilla run for gorilla cron, and without the options of its schedule."
            )
        # REFUSED is also the code of a start that has no attempt left.
        is_explained = job and line_guard and code != ExitCode.REFUSED
        if not is_explained:
            sentences.append(
                "A gorilla that is older, or behind a program like sudo, skips a due time that is "
                "done or has no attempt left; type its command to see why."
            )
        if has_found_programs:
            code = ExitCode.CONFLICT if job else ExitCode.UNKNOWN
        return RerunReport(" ".join([*sentences, show]), code)

    def _report_run(self, job: JobBody, run: JobRunBody, show: str) -> RerunReport:
        if run.outcome == "running":
            text = f"{self._name} is still running on {name_machine(run)}. {show}"
            return RerunReport(text, ExitCode.UNKNOWN)
        text = (
            f"{self._name} {format_outcome(run)} on {name_machine(run)}. The cluster has recorded "
            f"that for the due time {format_label(run.label, job)}."
        )
        if run.outcome == "succeeded":
            return RerunReport(text, ExitCode.OK)
        return RerunReport(text, run.exit_code or ExitCode.UNKNOWN)

    def _find_new_run(self, job: JobBody) -> JobRunBody | None:
        known_tokens = {run.fencing_token for run in self._earlier_runs or ()}
        for run in job.runs:
            if not run.fencing_token or run.fencing_token in known_tokens:
                continue
            if run.schedule and identify_schedule(run.schedule) == self._schedule:
                return run
        return None

    def _fetch_job_to_compare(self) -> JobBody | None:
        if self._earlier_runs is None:
            return None
        try:
            return self._fetch_job()
        except (CommandError, GorillaError, OSError, ValueError):
            return None  # also for an unknown job, whose line may use another cluster

    def _fetch_job(self) -> JobBody:
        with self._surroundings.entered():
            settings = resolve_settings(GlobalOptions(), os.environ)
            with create_client(settings, _LOOKUP_DEADLINE_S) as client:
                return client.jobs.show(self._name)


def _name_line_guard(invocation: Invocation) -> str:
    """Return the condition before ``gorilla``; any program other than a setup step may be one."""
    if line_guard := find_line_guard([*invocation.before, invocation.own]):
        return line_guard.condition
    for command in invocation.before:
        if command.arguments and command.program not in SETUP_PROGRAMS:
            return join_words(command)
    return ""
