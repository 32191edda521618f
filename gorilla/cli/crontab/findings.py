"""What converting and checking have to say about a crontab: problems, doubts and notes."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Literal, NamedTuple

Grade = Literal["problem", "unchecked", "doubt", "note"]
"""A problem keeps a line from working. With a doubt, the line runs, but may not do under Gorilla
what it did under cron alone, so the user must decide. A note needs no decision."""


class FindingKind(StrEnum):
    """What a finding other than a doubt is about."""

    FILE = "file"
    """The daemon refuses, ignores or misreads the crontab or one of its lines."""
    LINE = "line"
    """A line's command: its quotes, programs and options."""
    NOTIFIER = "notifier"
    """Whether the notifier's messages reach somebody."""
    LIMIT = "limit"
    """What the check can't know about this machine."""
    UNCONVERTED = "unconverted"
    """Why the conversion has left a line as it is."""
    CURL = "curl"
    """Lines have a ``curl`` that succeeds on any HTTP status."""
    CLUSTER = "cluster"
    """The connection, the rights and the cluster's version."""
    OTHER_SCHEDULE = "otherSchedule"
    """The cluster knows the job with a schedule that the crontab lacks."""
    ABSENT_JOB = "absentJob"
    """The cluster has a job below the prefix that the crontab lacks."""
    OTHER_USER = "otherUser"
    """Another user of this machine starts the same job."""


class DoubtKind(StrEnum):
    """In the order in which a line's doubts are settled: where the line runs, and then how."""

    TOOL = "tool"
    MARK = "mark"
    EDIT = "edit"
    MACHINE_WORK = "machineWork"
    DISPATCHER = "dispatcher"
    LINE_GUARD = "guard"
    FALSE_TEST = "falseTest"
    BACKGROUND = "background"
    FILTER = "filter"
    LAST_COMMAND = "lastCommand"
    PIPELINE = "pipeline"
    SHARED_LOCK = "sharedLock"
    SHARED_PATH = "sharedPath"
    RANDOM_DELAY = "randomDelay"


class Finding(NamedTuple):
    """Something that a user should know about a line.

    Attributes:
        line: The line's number, or 0 for the whole crontab.
        text: For a doubt, the reason and the remedy, as sentences without the first capital and
            the last full stop. The reason ends at the first full stop or semicolon.
        kind: A ``DoubtKind`` if the grade is "doubt".
        better: For a doubt, the whole crontab line to write instead, or "".
        is_certain: Whether ``better`` is right without the user's decision.

    """

    line: int
    grade: Grade
    text: str
    kind: FindingKind | DoubtKind = FindingKind.LINE
    better: str = ""
    is_certain: bool = False

    @property
    def can_be_accepted(self) -> bool:
        """Whether the mark ``accept`` settles this doubt."""
        return self.kind is not DoubtKind.TOOL

    @property
    def full_text(self) -> str:
        """The text as it is printed; a doubt ends with a full stop, or with its better line."""
        if self.grade != "doubt":
            return self.text
        if self.better:
            return f"{self.text}. Write: {self.better}"
        return f"{self.text}."

    def describe(self) -> str:
        """Return the finding as ``gorilla crontab check`` prints it."""
        place = f"line {self.line}: " if self.line else ""
        return f"{place}{self.grade}: {self.full_text}"

    def to_json(self) -> dict[str, int | str]:
        """Return the form for ``-o json``, in which every doubt is a note of the kind "doubt"."""
        if self.grade == "doubt":
            return {"line": self.line, "grade": "note", "text": self.full_text, "kind": "doubt"}
        return {"line": self.line, "grade": self.grade, "text": self.text, "kind": str(self.kind)}


def sort_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Sort by the fields of the JSON form, so that all output formats have the same order."""
    return sorted(findings, key=lambda finding: tuple(finding.to_json().values()))
