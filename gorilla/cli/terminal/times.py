"""Formats lengths of time and timestamps for people, and for the API."""

from datetime import UTC, datetime
from typing import Final

_MINUTE_S: Final = 60
_HOUR_S: Final = 3_600
_DAY_S: Final = 86_400
_SHORT_S: Final = 9.95
"""Below this length, tenths of seconds are shown (seconds)."""


def wire_time(moment: datetime) -> str:
    """Format a time for the API."""
    return moment.astimezone(UTC).replace(tzinfo=None).isoformat(timespec="milliseconds") + "Z"


def wall_now() -> datetime:
    """Return the time on this machine's wall clock, for display only: no lease depends on it."""
    return datetime.now(UTC)  # noqa: TID251 - for "2h ago" of somebody who looks back


def exact_duration(seconds: float) -> str:
    """Format a length of time so that it can be entered again: ``90s``, ``15m``, ``1h``."""
    for size, unit in ((_DAY_S, "d"), (_HOUR_S, "h"), (_MINUTE_S, "m")):
        if seconds and seconds % size == 0:
            return f"{seconds / size:g}{unit}"
    return f"{seconds:g}s"


def duration(seconds: float) -> str:
    """Format a length of time in up to two units: ``4.2s``, ``3m 05s``, ``2h 14m``, ``3d 04h``."""
    if seconds < _SHORT_S:
        return f"{max(seconds, 0):.1f}s".replace(".0s", "s")
    days, rest = divmod(round(seconds), _DAY_S)
    hours, rest = divmod(rest, _HOUR_S)
    minutes, rest = divmod(rest, _MINUTE_S)
    if days:
        return f"{days}d {hours:02}h"
    if hours:
        return f"{hours}h {minutes:02}m"
    return f"{minutes}m {rest:02}s" if minutes else f"{rest}s"


def read_stamp(stamp: str) -> datetime:
    """Parse a timestamp of the API."""
    return datetime.fromisoformat(stamp).replace(tzinfo=UTC)


def between(earlier: str, later: str) -> float:
    """Return the seconds between two timestamps of the API; 0 if they are in the wrong order."""
    return max((read_stamp(later) - read_stamp(earlier)).total_seconds(), 0.0)


def shown(stamp: str) -> str:
    """Format a timestamp of the API for people: ``2025-05-04 10:11:12``."""
    return stamp.replace("T", " ")
