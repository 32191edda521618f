"""Response bodies for what has changed in the jobs since a point in time."""

from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import Milliseconds, Timestamp, WireBody
from gorilla.wire.jobs import JobBody, JobFindingBody, JobRunBody

# A string, not a Literal, so that released clients accept further kinds.
JobChangeKind = Annotated[
    str,
    Meta(
        description="missed, failed, overrun, offSchedule, futureRun: the job has got this "
        "problem, its cause has become clear, or it remains after a worse one has ended. "
        "lostStandby, sharedByUsers: the job has got this warning. scheduleEnded: the last machine "
        "has left a schedule. skipped: a due time had no run, or only a stopped one, and a later "
        "run has succeeded. repaired: a run failed, and a later one has succeeded. recovered: "
        "the job's last problem has ended, or a missing machine is back. Later releases may add "
        "kinds.",
        examples=["failed"],
    ),
]
_Count = Annotated[int, Meta(ge=0)]


class JobChangeBody(WireBody, frozen=True, kw_only=True):
    """What has changed in one job."""

    kind: JobChangeKind
    job: JobBody
    run: JobRunBody | UnsetType = UNSET
    """The run, or the due time without a run, that the change is about."""
    finding: JobFindingBody | UnsetType = UNSET
    """What happened, why, and what to do. Its field why also names the job's lesser changes."""


class JobChangesBody(WireBody, frozen=True, kw_only=True):
    """What has changed in the jobs between two points in time."""

    changes: tuple[JobChangeBody, ...]
    """At most one for each job, most severe first. The list may be truncated."""
    counts: dict[str, _Count]
    """The number of changes of each kind that occurs, regardless of the limit."""
    problems: _Count
    """The number of jobs with a problem or a warning, whether they have changed or not. An
    unstable job counts, but a failure does not while a standby is taking over. Nor does a lost
    standby that has started another job again, until it skips a further due time of this one."""
    warnings: _Count | UnsetType = UNSET
    """How many of those jobs have only a warning, such as a lost standby."""
    until: Timestamp
    until_ms: Milliseconds
    """The end of the period. Pass it as `since` in the next request."""
