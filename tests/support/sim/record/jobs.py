"""The record of a nightly job's runs and checkpoints, and of a mailing's starts.

Times are true seconds.
"""

from dataclasses import dataclass, field
from typing import Any

MAILING_LOCK = "mailing"
ATTEMPTS = 2
"""The limit of the mailing."""

Version = tuple[int, int]
"""A checkpoint's version: the fencing token of the hold that saved it, and its sequence."""


@dataclass(slots=True)
class JobRun:
    """A grant that a machine received, and the work done under it."""

    label: str
    fencing: int
    granted_at: float
    found: Version | None
    """The version of the checkpoint that came with the grant."""
    steps: list[tuple[float, float]] = field(default_factory=list)
    """The start and end of each step of work."""
    has_succeeded: bool = False
    """Whether the machine reported success, whatever the response was."""


@dataclass(slots=True)
class Save:
    version: Version
    sent_at: float
    is_acknowledged: bool = False


@dataclass(slots=True)
class ScheduledStart:
    """One machine's start of the mailing for one due time."""

    label: str
    due_wall_ms: int
    overdue_wall_ms: int = 0
    outcome: Any = None
    has_begun: bool = False


@dataclass(slots=True)
class Jobs:
    labels: list[str] = field(default_factory=list)
    """The labels of all nights of the run."""
    runs: list[JobRun] = field(default_factory=list)
    saves: list[Save] = field(default_factory=list)
    skipped: list[tuple[str, int]] = field(default_factory=list)
    """For each "already done" response: the label, and the fencing token that it named."""
    starts: dict[str, ScheduledStart] = field(default_factory=dict)
    """The starts of the mailing, by holder."""
    is_limit_stored: bool = False
    """Whether a request with the mailing's limit has had a response."""
