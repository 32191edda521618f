"""The results of ``gorilla crontab check``."""

from enum import StrEnum
from typing import Literal

import msgspec

Grade = Literal["problem", "unchecked", "note"]


class FindingKind(StrEnum):
    """What a finding is about."""

    FILE = "file"
    """The daemon refuses, ignores or misreads the crontab or one of its lines."""
    LINE = "line"
    """A line's command: its quotes, programs and options."""
    NOTIFIER = "notifier"
    """Whether the notifier's messages reach somebody."""
    LIMIT = "limit"
    """What the check can't know about this machine."""
    DOUBT = "doubt"
    """The line runs, but may not mean what it meant without Gorilla."""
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


class Finding(msgspec.Struct, frozen=True, order=True):
    """A result of the check. Line 0 stands for the whole crontab."""

    line: int
    grade: Grade
    text: str
    kind: FindingKind = FindingKind.LINE

    def describe(self) -> str:
        """Return the finding as it is printed."""
        place = f"line {self.line}: " if self.line else ""
        return f"{place}{'doubt' if self.kind is FindingKind.DOUBT else self.grade}: {self.text}"
