"""What the machines of a nightly job did and were told. Times are true seconds."""

from dataclasses import dataclass, field

Version = tuple[int, int]
"""Of a checkpoint: the fencing token of the hold that saved it, and its sequence."""


@dataclass(slots=True)
class JobRun:
    """A grant that a machine heard of, and the work under it."""

    label: str
    fencing: int
    granted_at: float
    found: Version | None
    """The checkpoint that came with it."""
    steps: list[tuple[float, float]] = field(default_factory=list)
    """From when to when it worked."""
    has_succeeded: bool = False
    """Whether it sent that, whatever the answer was."""


@dataclass(slots=True)
class Save:
    version: Version
    sent_at: float
    is_acknowledged: bool = False


@dataclass(slots=True)
class Jobs:
    labels: list[str] = field(default_factory=list)
    """Of the nights that began."""
    runs: list[JobRun] = field(default_factory=list)
    saves: list[Save] = field(default_factory=list)
    skipped: list[tuple[str, int]] = field(default_factory=list)
    """A label that was done already, and the fencing token of the hold that was said to do it."""
