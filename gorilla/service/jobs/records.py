"""The runs of a job as its rules see them: ended, in progress, or missing."""

import msgspec

from gorilla.domain.labels import parse_label_expression
from gorilla.domain.state.results import JobRun, RunHistory, RunInProgress, Schedule
from gorilla.service.jobs.starts import FAILED_RUN_ENDS


class ActiveRun(msgspec.Struct, frozen=True):
    """The run in progress."""

    work: RunInProgress
    holder: str
    fencing_token: int
    began_wall_ms: int

    @property
    def machine(self) -> str:
        return self.work.find_machine(self.holder)


class MissedRun(msgspec.Struct, frozen=True):
    """A due time without a run."""

    label: str
    due_wall_ms: int


RunListEntry = JobRun | ActiveRun | MissedRun


def list_ended_runs(runs: RunHistory) -> tuple[JobRun, ...]:
    """Return the ended runs; the last may be there twice."""
    if runs.last is None:
        return (*runs.done, *runs.undone)
    return (*runs.done, *runs.undone, runs.last)


def list_latest_runs(runs: RunHistory) -> list[JobRun]:
    """Return the latest success, the latest run without success, and the last run."""
    return [run for run in (*runs.done[-1:], *runs.undone[-1:], runs.last) if run is not None]


def list_failures(runs: RunHistory) -> list[JobRun]:
    """Return the runs that failed, were lost, or were stopped in their last attempt, in order."""
    return [
        run for run in runs.undone if run.end in FAILED_RUN_ENDS or _was_last_attempt(runs, run)
    ]


def _was_last_attempt(runs: RunHistory, run: JobRun) -> bool:
    for schedule in (*runs.schedules, *runs.ended):
        if belongs_to_schedule(schedule, run):
            return 0 < schedule.attempts <= (run.attempts or 0)
    return False


def as_active_run(lock: str, run: JobRun) -> ActiveRun:
    """Return what an ended run was while it went on."""
    work = RunInProgress(lock, run.label, 0, run.period_s, run.due_wall_ms, run.machine)
    return ActiveRun(work, run.holder, run.fencing_token, began_ms(run))


def began_ms(run: JobRun) -> int:
    """Return when a run began; too late if the cluster had no leader during the run."""
    return run.wall_ms - (run.held_ms or 0)


def appeared_ms(schedule: Schedule) -> int:
    """Return when a schedule was registered or first started, or came back after its end."""
    if not schedule.has_started:
        return schedule.last_start_wall_ms
    return schedule.registered_wall_ms or schedule.first_start_wall_ms


def parse_expression_of(run: JobRun | RunInProgress | MissedRun) -> str:
    """Return the expression of a run's schedule; empty if the run has none."""
    return parse_label_expression(run.label) if run.due_wall_ms else ""


def belongs_to_schedule(schedule: Schedule, run: JobRun | RunInProgress) -> bool:
    return parse_expression_of(run) == schedule.expression
