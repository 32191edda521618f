"""Response bodies for jobs: locks that were requested with a schedule or a label."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import (
    ExitCode,
    FencingToken,
    Label,
    Milliseconds,
    Owner,
    Resource,
    RunBody,
    Seconds,
    Signal,
    Timestamp,
    WireBody,
)
from gorilla.wire.job_pauses import PauseBody

JobStateName = Annotated[
    Literal["missed", "failed", "running", "pending", "ok", "unscheduled"],
    Meta(
        description="missed: a due time and its grace have passed without a run. failed: the "
        "latest run that has ended failed, was lost, or ended without an outcome and left no "
        "attempt. A job stays missed or failed while a new run is still in progress. "
        "running: a run is in progress, and the job is neither missed nor failed. pending: no run "
        "has succeeded yet, and the grace has not passed. ok: the latest due time whose grace has "
        "passed has a successful run, or a later one has. unscheduled: the job states no "
        "schedule, so nothing shows whether it is on time."
    ),
]
OverrunFlag = Annotated[
    bool,
    Meta(
        description="true: a run is still going at the next due time, or the latest success took "
        "longer than the time between two due times."
    ),
]
_RunningFlag = Annotated[bool, Meta(description="true: a run is in progress, in whatever state.")]
_FailingFlag = Annotated[
    bool,
    Meta(description="true: a run failed and none has succeeded since, also in the state missed."),
]
_OffSchedule = Annotated[
    str,
    Meta(
        description="Present if the job is repeatedly started far from its due times: the pattern "
        "of those starts, and the likely cause.",
        examples=["starts every day, but is due every week"],
    ),
]
_FutureRun = Annotated[
    Label,
    Meta(
        description="Present if a clock is or was wrong: the label of a run that was made before "
        "its due time. That run is no evidence for the present, and its due time won't run again."
    ),
]
_LostStandby = Annotated[
    str,
    Meta(
        description="Present if a machine that usually starts the job has stopped doing so, or has "
        "moved it to another schedule while other machines have not. This is a warning, and does "
        "not set the field problem.",
        examples=["started by 1 machine; usually 2 (web-2 is missing)"],
    ),
]
_JobCount = Annotated[int, Meta(ge=0)]


class JobFindingBody(WireBody, frozen=True, kw_only=True):
    """A problem, a warning or a change of a job: what happened, why, and what to do."""

    # Strings, not Literals, so that released clients accept further values.
    kind: str
    """The same values as the kind of a change."""
    cause: str
    """For failed: exitCode, leaseExpired, forced, lost (expired or forced), stopped or unstable.
    For missed: notStarted, blocked, scheduleChanged, or stopped if attempts are left. For overrun:
    hanging, silentMachine, unfinished or slow. For repaired, and for recovered after a lost lease,
    the cause of that failure. For lostStandby: schedulesDiffer, if only some machines have moved
    the job to another schedule. For scheduleEnded: moved, if its machines have another schedule
    instead. Otherwise the kind again. Later releases may add causes."""
    title: str
    """What happened, in words that follow the job's name, such as "hangs"."""
    why: str
    """The evidence, in a sentence or two."""
    remedy: str | UnsetType = UNSET
    """What to do, in a sentence or two."""
    command: str | UnsetType = UNSET
    """A shell command that belongs to the remedy."""
    schedule: str | UnsetType = UNSET
    """The schedule that this is about."""
    machines: tuple[str, ...] = ()
    """The machines that this is about."""


class ScheduleMachineBody(WireBody, frozen=True, kw_only=True):
    """A machine that starts a schedule, or has registered it."""

    name: str
    state: str
    """starting; registered, until its first start; or missing, if it is a lost standby."""
    users: tuple[str, ...] = ()
    """The users that start the schedule there; empty if the client did not say."""
    crontab: bool = False
    """true: the machine starts the schedule with a line of gorilla cron."""


class ScheduleBody(WireBody, frozen=True, kw_only=True):
    """One schedule of a job, and its state."""

    schedule: str
    """The cron expression, in its canonical form."""
    description: str
    """The schedule in English."""
    time_zone: str
    """The time zone that was given when the job was last started."""
    grace: Seconds
    attempts: Annotated[int, Meta(ge=1)] | UnsetType = UNSET
    """How many runs of one due time may start; absent if there is no limit."""
    state: JobStateName
    overrun: OverrunFlag
    running: _RunningFlag | UnsetType = UNSET
    failing: _FailingFlag | UnsetType = UNSET
    off_schedule: _OffSchedule | UnsetType = UNSET
    future_run: _FutureRun | UnsetType = UNSET
    due_at: Timestamp
    """The due time that the state field refers to; if several were missed, the first."""
    due_at_ms: Milliseconds
    next_due_at: Timestamp
    next_due_at_ms: Milliseconds
    started_by: Owner
    """The owner that last started the job with this schedule."""
    replaced_by: str | UnsetType = UNSET
    """The schedule that appears to have replaced this one, because it was first used after this
    one's last start. A replaced schedule no longer affects the job's state."""
    machines: tuple[ScheduleMachineBody, ...] | UnsetType = UNSET
    """The machines that start this schedule, by name."""


class EndedScheduleBody(WireBody, frozen=True, kw_only=True):
    """A schedule whose last machine has left, so that its due times are no longer watched."""

    schedule: str
    at: Timestamp
    at_ms: Milliseconds
    by: str
    reason: str | UnsetType = UNSET


class JobRunBody(WireBody, frozen=True, kw_only=True):
    """A run of a job, or a due time at which the job did not run."""

    outcome: Literal["succeeded", "failed", "lost", "unknown", "running", "missed"]
    """The outcome of the run. lost: the hold expired, or was forced. unknown: the hold was released
    without an outcome. missed: a due time without a run."""
    label: Label
    schedule: str | UnsetType = UNSET
    due_at: Timestamp | UnsetType = UNSET
    due_at_ms: Milliseconds | UnsetType = UNSET
    owner: Owner | UnsetType = UNSET
    machine: str | UnsetType = UNSET
    """The machine that the start named; without one, the machine that its owner shows."""
    fencing_token: FencingToken | UnsetType = UNSET
    at: Timestamp
    """When the run ended; its start if it is running, or its due time if it was missed."""
    at_ms: Milliseconds
    duration: Seconds | UnsetType = UNSET
    """How long the lock was held, or has been so far."""
    exit_code: ExitCode | UnsetType = UNSET
    signal: Signal | UnsetType = UNSET
    failure: str | UnsetType = UNSET
    """Why the run failed, as its holder reported. Kept only for a job's latest failures."""


class JobBody(WireBody, frozen=True, kw_only=True):
    """A job: a lock with a schedule or a run-once label. It has its schedules' worst state."""

    resource: Resource
    description: str | UnsetType = UNSET
    """What the job does, as its latest start or registration with a description said."""
    state: JobStateName
    overrun: OverrunFlag
    running: _RunningFlag | UnsetType = UNSET
    failing: _FailingFlag | UnsetType = UNSET
    off_schedule: _OffSchedule | UnsetType = UNSET
    future_run: _FutureRun | UnsetType = UNSET
    problem: bool | UnsetType = UNSET
    """true: the job needs attention, because of its state or of a flag other than running."""
    paused: PauseBody | UnsetType = UNSET
    """Present while the job is paused. Its state is then pending, unless it had a problem."""
    lost_standby: _LostStandby | UnsetType = UNSET
    findings: tuple[JobFindingBody, ...] | UnsetType = UNSET
    """Each of the job's present problems and warnings, the worst first. A miss that another problem
    has caused is left out. An unstable job has a finding even while its state is ok."""
    schedules: tuple[ScheduleBody, ...]
    """The job's schedules, worst state first. Replaced schedules come last, and job lists include
    them for 30 days."""
    ended_schedules: tuple[EndedScheduleBody, ...] | UnsetType = UNSET
    """The latest few schedules that have ended, if there are any."""
    runs: tuple[JobRunBody, ...]
    """The job's recent runs, newest first: up to 10 in lists, and 50 otherwise."""
    last_success: RunBody | UnsetType = UNSET
    waiting: _JobCount
    """The number of requests that wait for the lock."""


class JobCountsBody(WireBody, frozen=True, kw_only=True):
    """The number of jobs in each state."""

    missed: _JobCount
    failed: _JobCount
    running: _JobCount
    pending: _JobCount
    ok: _JobCount
    unscheduled: _JobCount
    overrun: _JobCount
    """The number of jobs with the flag overrun that are neither missed nor failed."""
    scheduled: _JobCount
    """The number of jobs that have a schedule, in any state."""
    on_time: _JobCount
    """The number of scheduled jobs that are ok or running, and have no problem."""
    off_schedule: _JobCount | UnsetType = UNSET
    """The number of jobs with the field offSchedule, in any state."""
    future_run: _JobCount | UnsetType = UNSET
    """The number of jobs with the field futureRun, in any state."""
    problems: _JobCount | UnsetType = UNSET
    """The number of jobs that need attention."""
    paused: _JobCount | UnsetType = UNSET
    """The number of jobs that are paused, in any state."""
    lost_standby: _JobCount | UnsetType = UNSET
    """The number of jobs with the field lostStandby, in any state."""
    schedules_differ: _JobCount | UnsetType = UNSET
    """How many of those have a finding with the cause schedulesDiffer."""
    shared_by_users: _JobCount | UnsetType = UNSET
    """The number of jobs with a finding of the kind sharedByUsers, in any state."""
    unwatched: _JobCount | UnsetType = UNSET
    """The number of scheduled jobs that no notifier has checked in the last hour; 0 if the cluster
    is configured to leave alerts to Prometheus."""


class JobListBody(WireBody, frozen=True, kw_only=True):
    """A page of jobs, sorted by state (most severe first) and then by name."""

    jobs: tuple[JobBody, ...]
    counts: JobCountsBody
    """Counts across all pages, regardless of the state filter."""
    as_of: Timestamp
    as_of_ms: Milliseconds
    cursor: str | None
    """The cursor for the next page; null on the last page."""


class JobSummaryBody(WireBody, frozen=True, kw_only=True):
    """Job counts, and the jobs that need attention."""

    counts: JobCountsBody
    problems: tuple[JobBody, ...]
    """The jobs that need attention, most severe first. The list may be truncated."""
