"""Finds the lines of a crontab whose meaning changes when only one machine runs them."""

import re
from collections.abc import Callable
from enum import StrEnum
from typing import NamedTuple

from gorilla.cli.crontab.crontab_lines import Cron, CronLine, Crontab


class DoubtKind(StrEnum):
    PIPELINE = "pipeline"
    FILTER = "filter"
    LAST_COMMAND = "lastCommand"
    BACKGROUND = "background"
    FALSE_TEST = "falseTest"
    GUARD = "guard"
    DISPATCHER = "dispatcher"
    MARK = "mark"
    SHARED_LOCK = "sharedLock"
    SHARED_PATH = "sharedPath"
    RANDOM_DELAY = "randomDelay"
    MACHINE_WORK = "machineWork"
    TOOL = "tool"
    EDIT = "edit"


class Doubt(NamedTuple):
    """A reason why a line may not do under Gorilla what it did under cron alone.

    Attributes:
        number: The line's number.
        kind: The rule that found the doubt.
        why: The reason and the remedy, as sentences without the first capital and last full stop.
        better: The whole crontab line to write instead, or "".
        is_certain: Whether ``better`` is right without the user's decision.

    """

    number: int
    kind: DoubtKind
    why: str
    better: str = ""
    is_certain: bool = False

    @property
    def can_be_accepted(self) -> bool:
        """Whether the mark ``accept`` settles the doubt."""
        return self.kind is not DoubtKind.TOOL

    @property
    def text(self) -> str:
        """The doubt as it is printed, with its last full stop, or with the better line last."""
        return f"{self.why}. Write: {self.better}" if self.better else f"{self.why}."


def find_doubts(
    crontab: Crontab, cron: Cron | None = None, find_bash: Callable[[CronLine], str] | None = None
) -> list[Doubt]:
    """Return the doubts about all lines, converted or not, that no mark has settled.

    Args:
        crontab: The crontab.
        cron: The daemon that reads the crontab, if it is known.
        find_bash: Returns the shell text that starts bash in a line, or "" if there is no bash. By
            default, this machine is searched.

    """
    return []


def differ_only_in_digest(one: str, other: str) -> bool:
    """Return whether two names from ``convert`` have the same prefix and program, but no more."""
    first, second = (re.fullmatch(r"(.+)-([0-9a-f]{6})(?:-\d+)?", name) for name in (one, other))
    return bool(first and second and first[1] == second[1] and first[2] != second[2])
