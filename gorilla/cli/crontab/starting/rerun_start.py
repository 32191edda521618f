"""The start that ``gorilla cron`` makes for ``gorilla job run``, and its outcome.

Only this process knows the line's cluster, token and options for certain, because the line may
change its directory or read a file of variables first.
"""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from gorilla.cli.crontab.reading.daemon import RERUN_VARIABLE
from gorilla.cli.crontab.starting._date_tests import (
    build_skip_error,
    find_skipped_work,
    format_locked_run,
)
from gorilla.cli.crontab.starting.rerun_reports import (
    RerunReport,
    RerunRequest,
    open_report_pipe,
    send_report,
)
from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.jobs.views import name_machine
from gorilla.cli.lock.views import describe_job_pause, format_label, format_outcome
from gorilla.cli.run.commands import (
    UNSTARTED_RUN_DEADLINE_S,
    UNSTARTED_RUN_LEASE_S,
    JobDefinition,
    record_unstarted_run,
)
from gorilla.cli.run.job import LockedJob, StartError
from gorilla.cli.run.lock import DUE_AT_VARIABLE, AcquiredLock
from gorilla.cli.run.wrapper import WaitAborted
from gorilla.cli.terminal.times import format_timestamp
from gorilla.client.errors import (
    AlreadyDone,
    AttemptsExhausted,
    GorillaError,
    JobPaused,
    LockHeld,
    NotFound,
    Overdue,
)
from gorilla.client.recurrence import Recurrence
from gorilla.text.quantities import format_duration
from gorilla.text.shell import format_command, shell_quote
from gorilla.wire.jobs import JobBody, JobRunBody
from gorilla.wire.schedules import ATTEMPTS_MAX


def pop_rerun_request(name: str) -> RerunRequest | None:
    """Return the request if it is for this job, and remove its variables from the environment."""
    try:
        request = msgspec.convert(json.loads(os.environ.pop(RERUN_VARIABLE)), RerunRequest)
    except ValueError as error:
        raise CommandError(f"{RERUN_VARIABLE} is only for gorilla job run; unset it.") from error
    # After su, or in a container, the pipe is out of reach; this is then a plain start by hand.
    if request.name != name or not os.access(request.directory, os.W_OK, effective_ids=True):
        return None
    for variable in request.added_variables:
        os.environ.pop(variable, None)
    return request


def rerun_job(cli: CliState, request: RerunRequest, build_job: Callable[[], JobDefinition]) -> int:
    """Run the job, send the outcome or the error to ``gorilla job run``, and return the code."""
    is_skipped = False
    with open_report_pipe(request) as pipe:
        try:
            report = _Rerun(cli, build_job(), again=request.again).run()
        except WaitAborted as signalled:
            text = f"{request.name} did not run: {signalled} ended the wait."
            report = RerunReport(text, 128 + signalled.number)
        except (GorillaError, CommandError, ValueError) as error:
            sentence, code = explain_error(error)
            report = RerunReport(f"{PROGRAM}: {sentence}", code)
            is_skipped = code is ExitCode.CONFLICT
        send_report(pipe, report)
    # As under cron, a pause or another machine's run must not set off the line's `|| alert`.
    return ExitCode.OK if is_skipped else report.code


class _Rerun:
    """One start by hand, which may use one attempt more than the job's limit allows."""

    def __init__(self, cli: CliState, job: JobDefinition, *, again: bool) -> None:
        self._cli = cli
        self._words = job.words
        self._name = job.options.resource
        self._again = again
        self._start: Recurrence = replace(job.options.once["schedule"], is_explicit=True)
        # Each acquire reads ``once`` anew, so one guard process serves all of them. None waits:
        # that would leave a raised limit stored, and could follow another person's repeat.
        self._options = replace(
            job.options, once={"schedule": self._start}, wait=0, quiet=False, is_mailed=False
        )
        self._limit_to_restore = 0
        self._before: JobBody | None = None

    def run(self) -> RerunReport:
        try:
            job = LockedJob(self._cli, self._words, self._options)
        except StartError as error:
            record_unstarted_run(self._cli, self._options, error)
            raise
        with job:
            with suppress(NotFound):
                fetch_job = partial(self._cli.client().jobs.show, self._name)
                self._before = job.wrapper.acquire(fetch_job)
            self._refuse_paused_or_running_job()
            self._refuse_skipped_work()
            try:
                return self._run_due_time(job)
            except AlreadyDone as error:
                return self._run_again(job, error) if self._again else self._report_done(error)
            finally:
                self._restore_limit_or_warn()

    def _refuse_paused_or_running_job(self) -> None:
        if self._before is None:
            return
        if self._before.paused:
            raise CommandError(
                f"{self._name} did not run: it is paused {describe_job_pause(self._before)}. An "
                f"operator can end the pause: {format_command('gorilla job resume', [self._name])}",
                ExitCode.CONFLICT,
            )
        for run in self._before.runs:
            if run.outcome == "running":
                raise CommandError(
                    f"{self._name} was not started: a run has been in progress on "
                    f"{name_machine(run)} for {format_duration(run.duration or 0)}. For its "
                    f"outcome, see: {self._format_show_command()}",
                    ExitCode.CONFLICT,
                )

    def _refuse_skipped_work(self) -> None:
        work = find_skipped_work(self._words)
        if work is None:
            return
        # The person's shell may name another cluster, whose lock would protect nothing.
        options = [f"--endpoint={endpoint}" for endpoint in self._cli.settings.endpoints]
        options += [f"--and={lock}" for lock in self._options.others]
        if self._options.wait_all:
            options.append("--wait-all")
        command = format_locked_run(self._name, options, work)
        raise build_skip_error(self._name, f"type: cd {shell_quote(Path.cwd())} && {command}")

    def _run_due_time(self, job: LockedJob) -> RerunReport:
        lock = self._acquire_with_next_attempt(job)
        # Before the run, so that the limit is right even if this machine dies.
        with suppress(GorillaError):
            self._restore_limit(self._cli.new_owner_name())
        fencing_token = lock.holds[0].fencing_token
        self._cli.out.say(f"Starting {self._name} for the due time {_format_due_time(lock)}.")
        return self._report_run(fencing_token, job.run(lock).code)

    # Attempts

    def _acquire_with_next_attempt(self, job: LockedJob) -> AcquiredLock:
        """Acquire the lock with the lowest limit that the cluster accepts.

        Only its refusals show how many attempts are used, because not every run uses one.
        """
        limit = 0
        while True:
            try:
                return job.acquire()
            except AttemptsExhausted as error:
                own_limit = self._find_exhausted_limit(error)
                limit = (limit or own_limit) + 1
                if not own_limit or limit > ATTEMPTS_MAX:
                    raise
            self._limit_to_restore = own_limit
            self._options.once["schedule"] = self._make_start_with_limit(limit)

    def _find_exhausted_limit(self, error: AttemptsExhausted) -> int:
        """Return the line's limit, or else the stored one; or 0 if it must not be raised."""
        last = error.problem and error.problem.last_attempt
        if not last:
            return 0  # the records are gone, so the due time may be done
        run = _find_run(self._before, last.fencing_token)
        if run is None or self._before is None:
            raise CommandError(
                f"{self._name} was not started: another run {format_outcome(last)} meanwhile. "
                f"See: {self._format_show_command()}",
                ExitCode.CONFLICT,
            )
        stated: int | None = self._start.schedule_fields.get("attempts")
        if stated:
            return stated
        stored = {schedule.schedule: schedule.attempts for schedule in self._before.schedules}
        return stored.get(run.schedule or "") or 0

    def _make_start_with_limit(self, attempts: int) -> Recurrence:
        fields = {**self._start.schedule_fields, "attempts": attempts}
        return replace(self._start, schedule_fields=fields)

    def _restore_limit(self, owner: str) -> None:
        """Store the job's own limit again, which the cluster does even for a refused start."""
        if not self._limit_to_restore:
            return
        client = self._cli.client(deadline_s=UNSTARTED_RUN_DEADLINE_S)
        once: dict[str, Any] = {"schedule": self._make_start_with_limit(self._limit_to_restore)}
        with suppress(AlreadyDone, AttemptsExhausted, JobPaused, LockHeld, Overdue):
            lock = client.acquire(self._name, owner=owner, timeout=UNSTARTED_RUN_LEASE_S, **once)
            # An operator has just allowed new attempts.
            client.release(lock.resource, lock.token, failed=True, started=False)
        self._limit_to_restore = 0

    def _restore_limit_or_warn(self) -> None:
        try:
            self._restore_limit(self._options.owner)
        except GorillaError as error:
            self._cli.out.warn(
                f"the job may keep a higher limit until a start gives --attempts "
                f"{self._limit_to_restore}: {explain_error(error).sentence}"
            )

    # A due time that is done

    def _find_done_run(self, error: AlreadyDone) -> JobRunBody | None:
        if error.done is None:
            return None
        return _find_run(self._before, error.done.fencing_token)

    def _report_done(self, error: AlreadyDone) -> RerunReport:
        done = self._find_done_run(error)
        has_several_schedules = self._before is not None and len(self._before.schedules) > 1
        schedule = []
        if done and has_several_schedules:
            schedule = ["--schedule", str(done.schedule)]
        again = format_command("gorilla job run", [self._name], *schedule, "--again")
        sentences = [
            f"{self._name} did not run, because its latest due time is done: "
            f"{self._describe_done_run(error)}",
            *_describe_schedules_behind(self._before, done),
            f"To run the job anyway, under its lock: {again}",
        ]
        return RerunReport("\n".join(sentences), ExitCode.OK)

    def _describe_done_run(self, error: AlreadyDone) -> str:
        done = self._find_done_run(error)
        if done is None:
            return explain_error(error).sentence  # the job's records don't list that run
        return (
            f"the run due {format_label(done.label, self._before)} succeeded on "
            f"{name_machine(done)} at {format_timestamp(done.at)} UTC."
        )

    def _run_again(self, job: LockedJob, error: AlreadyDone) -> RerunReport:
        """Run the command with the line's locks, but for no due time."""
        done = self._find_done_run(error)
        if done and done.due_at_ms:
            due_at = datetime.fromtimestamp(done.due_at_ms // 1_000, UTC)
            os.environ[DUE_AT_VARIABLE] = due_at.astimezone(self._start.zone).isoformat()
        self._options.once.clear()
        code = job.run(job.acquire()).code
        sentences = [
            f"{self._name} ran again under its lock, and ended with exit code {code}. Its due time "
            "was done already, so the cluster does not list this among the job's runs.",
            *self._describe_log(),
        ]
        return RerunReport("\n".join(sentences), code)

    # The outcome

    def _report_run(self, fencing_token: int, code: int) -> RerunReport:
        """Report the cluster's record of the run; only a recorded success gives exit code 0."""
        after, cause = None, "the cluster has no record of its end."
        try:
            after = self._cli.client().jobs.show(self._name)
        except GorillaError as error:
            cause = explain_error(error).sentence
        run = _find_run(after, fencing_token)
        if run is None or run.outcome == "running":
            outcome = (
                f"{self._name} ended with exit code {code}, but that is not confirmed: {cause} "
                f"See: {self._format_show_command()}"
            )
        else:
            outcome = (
                f"{self._name} {format_outcome(run)} after {format_duration(run.duration or 0)}. "
                f"The cluster has recorded that for the due time {format_label(run.label, after)}."
            )
        sentences = [outcome, *self._describe_log(), *_describe_schedules_behind(after, run)]
        is_success = run is not None and run.outcome == "succeeded"
        if code == ExitCode.OK and not is_success:
            code = ExitCode.UNKNOWN
        return RerunReport("\n".join(sentences), code)

    def _describe_log(self) -> list[str]:
        log = self._options.log
        return [f"Its output is in {Path(log).absolute()}"] if log else []

    def _format_show_command(self) -> str:
        return format_command("gorilla job show", [self._name])


def _format_due_time(lock: AcquiredLock) -> str:
    """Return the run's due time in UTC, as its outcome and ``gorilla job show`` name it."""
    due_at = lock.held.due_at
    if due_at is None:
        return format_label(lock.held.label or "")
    return f"{due_at.astimezone(UTC):%F %T} UTC"


def _find_run(job: JobBody | None, fencing_token: int) -> JobRunBody | None:
    if job is None:
        return None
    for run in job.runs:
        if run.fencing_token == fencing_token:
            return run
    return None


def _describe_schedules_behind(job: JobBody | None, own_run: JobRunBody | None) -> list[str]:
    """Name the job's other schedules that have failed or are missed, which this line can't mend."""
    if job is None or own_run is None:
        return []
    sentences = []
    for schedule in job.schedules:
        is_other = schedule.schedule != own_run.schedule and not schedule.replaced_by
        if is_other and schedule.state in {"failed", "missed"}:
            show = format_command("gorilla job show", [job.resource])
            sentences.append(
                f"The job's schedule {schedule.schedule!r} is still {schedule.state}. See: {show}"
            )
    return sentences
