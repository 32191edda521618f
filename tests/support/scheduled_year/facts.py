"""What really happened at a site: its lines, their due times, and the runs on its machines."""

from dataclasses import dataclass, field
from math import inf

SUCCEEDED, EXIT_CODE, STOPPED, FORCED, EXPIRED = (
    "succeeded",
    "exitCode",
    "stopped",
    "forced",
    "leaseExpired",
)
"""The ends of a run; a failure's end is the cause that a message must name."""


@dataclass(eq=False)
class Run:
    machine: str
    began_s: float
    died_s: float = inf
    ended_s: float = inf
    end: str = ""


@dataclass(eq=False)
class Due:
    at_s: float
    fate: str
    second_user_on: str = ""
    starters: set[str] = field(default_factory=set)
    runs: list[Run] = field(default_factory=list)

    @property
    def has_succeeded(self) -> bool:
        return any(run.end == SUCCEEDED for run in self.runs)


@dataclass(eq=False)
class Line:
    """One schedule of a job, in UTC.

    Attributes:
        machines: Those whose crontabs have the line.
        fates: What happens at the coming due times; see ``troubles.py``.
        left_s: When each machine left the schedule, or was dismissed.
        second_user_on: The machine on which another user has the same line.
        edited_s: When the first machine got another schedule in its place.

    """

    job: str
    period_s: int
    offset_s: int
    attempts: int = 0
    machines: list[str] = field(default_factory=list)
    fates: list[str] = field(default_factory=list)
    dues: list[Due] = field(default_factory=list)
    left_s: dict[str, float] = field(default_factory=dict)
    second_user_on: str = ""
    edited_s: float = inf
    ended_s: float = inf

    @property
    def expression(self) -> str:
        hour, minute = divmod(self.offset_s // 60, 60)
        if self.period_s < 3_600:
            return ",".join(map(str, range(minute, 60, self.period_s // 60))) + " * * * *"
        return f"{minute} {','.join(map(str, range(hour, 24, self.period_s // 3_600)))} * * *"

    @property
    def grace_s(self) -> float:
        return min(3_600, self.period_s / 2)

    @property
    def is_replaced(self) -> bool:
        """Whether no machine has started the line since its edit, so that a miss is no problem."""
        return self.edited_s < inf and not any(
            x.starters for x in self.dues if x.at_s > self.edited_s
        )

    def due_after(self, at_s: float) -> float:
        return at_s + self.period_s - (at_s - self.offset_s) % self.period_s

    def list_runs(self) -> list[Run]:
        """Return the runs of the latest due times; no rule looks further back."""
        return [run for due in self.dues[-40:] for run in due.runs]

    def has_overrun(self, run: Run, now_s: float) -> bool:
        return min(now_s, run.ended_s) >= self.due_after(run.began_s)
