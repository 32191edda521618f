"""What is noted of the votes of a run."""

from dataclasses import dataclass


@dataclass(slots=True, frozen=True)
class Voted:
    """A node told a candidate, or everybody of itself, that it has its vote."""

    at: float
    node: str
    term: int
    candidate: str
