"""Converts and formats durations and counts, alike in nodes, clients and the command line."""

from datetime import timedelta
from typing import Final, TypeVar

_T = TypeVar("_T")

MINUTE_S: Final = 60
HOUR_S: Final = 3_600
DAY_S: Final = 86_400

_SHOW_TENTHS_BELOW_S: Final = 9.95
"""Durations below this many seconds are shown with tenths of a second."""


def convert_timedelta(value: _T | timedelta) -> _T | float:
    """Return a ``timedelta`` in seconds, and any other value as it is, for its own validation."""
    return value.total_seconds() if isinstance(value, timedelta) else value


def format_duration(seconds: float) -> str:
    """Format a length of time in up to two units: ``4.2s``, ``3m 05s``, ``2h 14m``, ``3d 04h``."""
    if seconds < _SHOW_TENTHS_BELOW_S:
        return f"{max(seconds, 0):.1f}s".replace(".0s", "s")
    days, rest = divmod(round(seconds), DAY_S)
    hours, rest = divmod(rest, HOUR_S)
    minutes, rest = divmod(rest, MINUTE_S)
    if days:
        return f"{days}d {hours:02}h"
    if hours:
        return f"{hours}h {minutes:02}m"
    return f"{minutes}m {rest:02}s" if minutes else f"{rest}s"


def format_exact_duration(seconds: float) -> str:
    """Format a duration so that it can be entered again: ``90s``, ``15m``, ``1h``."""
    for size, unit in ((DAY_S, "d"), (HOUR_S, "h"), (MINUTE_S, "m")):
        if seconds and seconds % size == 0:
            return f"{seconds / size:g}{unit}"
    return f"{seconds:g}s"


def format_count(number: int, singular: str, plural: str | None = None) -> str:
    """Return a number with its noun: ``1 lock``, ``2 locks``."""
    return f"{number} {singular if number == 1 else plural or singular + 's'}"
