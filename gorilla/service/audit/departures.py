"""How an audit record states the departure of a machine from a job, so a restore can repeat it."""

import re
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from gorilla.domain.commands import LeaveJob
from gorilla.domain.outcomes import Departed

_SEPARATOR: Final = "; "
_NOTE_PATTERN: Final = re.compile(
    r"\[machine (\S+)\] (?:\[user (\S+)\] )?\[ended ([^]]*)\] \[left ([^]]*)\]? ?(.*)"
)
"""The last bracket is missing in a record that was cut."""
_NO_SCHEDULE: Final = "none"


class RecordedDeparture(NamedTuple):
    machine: str
    user: str
    outcome: Departed
    reason: str


def format_leaver(command: LeaveJob) -> str:
    """Return the text that precedes the caller's reason in a record without a known effect."""
    user = f"[user {quote(command.user)}] " if command.user else ""
    return f"[machine {quote(command.machine)}] {user}"


def format_departure(command: LeaveJob, outcome: Departed, *, is_repeat: bool = False) -> str:
    """Return the text that precedes the caller's reason in the record.

    A restore ignores the record of a repeated request, because the effect came at an earlier time.
    """
    repeat = "[repeat] " if is_repeat else ""
    ended, left = (_SEPARATOR.join(one) or _NO_SCHEDULE for one in (outcome.ended, outcome.left))
    return f"{repeat}{format_leaver(command)}[ended {ended}] [left {left}] "


def parse_departure(text: str) -> RecordedDeparture | None:
    """Reverse :func:`format_departure`; None if the record does not show that anybody left."""
    found = _NOTE_PATTERN.match(text)
    if found is None or found[4] == _NO_SCHEDULE:
        return None
    outcome = Departed(tuple(found[4].split(_SEPARATOR)), tuple(found[3].split(_SEPARATOR)))
    # The record of a dismissal from one schedule goes on with that parameter.
    reason = re.sub(r"^\[schedule [^]]*\] ?", "", found[5])
    return RecordedDeparture(unquote(found[1]), unquote(found[2] or ""), outcome, reason)
