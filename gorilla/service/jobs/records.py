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


class MissedRun(msgspec.Struct, frozen=True):
    """A due time without a run."""

    label: str
    due_wall_ms: int


RunListEntry = JobRun | ActiveRun | MissedRun


def list_ended_runs(runs: RunHistory) -> tuple[JobRun, ...]:
    """Return the ended runs; the last may be there twice."""
    return (*runs.done, *runs.undone, *([runs.last] if runs.last else []))


def list_failures(runs: RunHistory) -> list[JobRun]:
    """Return the retained runs that failed or were lost, oldest first."""
    return [run for run in runs.undone if run.end in FAILED_RUN_ENDS]


def began_ms(run: JobRun) -> int:
    """Return when a run began; too late if the cluster had no leader during the run."""
    return run.wall_ms - (run.held_ms or 0)


def belongs_to_schedule(schedule: Schedule, run: JobRun | RunInProgress) -> bool:
    return bool(run.due_wall_ms) and parse_label_expression(run.label) == schedule.expression
