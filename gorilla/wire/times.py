"""Conversion of times and durations to the API's formats."""

import time
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Final

from gorilla import keep_old_names

_YEAR_10000_S: Final = 253_402_300_800
LAST_WALL_MS: Final = (_YEAR_10000_S - 1) * 1_000
"""The latest time that a timestamp can express (Unix milliseconds); it stands for "never" in the
API."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@lru_cache(maxsize=4_096)
def _format_second(second: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second)).rjust(19, "0")


def datetime_to_ms(moment: datetime) -> int:
    """Convert a timezone-aware datetime to milliseconds since 1970 (UTC)."""
    return (moment - _EPOCH) // timedelta(milliseconds=1)


def format_timestamp(wall_ms: int) -> str:
    """Format a wall clock time as ``YYYY-MM-DDTHH:MM:SS`` in UTC, rounded down to the second.

    Args:
        wall_ms: Milliseconds since 1970 (UTC); clamped to the years 1970 to 9999.

    """
    second = wall_ms // 1_000
    if not 0 <= second < _YEAR_10000_S:
        second = 0 if second < 0 else _YEAR_10000_S - 1
    return _format_second(second)


def datetime_to_timestamp(moment: datetime) -> str:
    """Format a timezone-aware datetime as :func:`format_timestamp` does."""
    return format_timestamp(datetime_to_ms(moment))


def ms_to_seconds(length_ms: int) -> int | float:
    """Convert milliseconds to seconds: an integer if whole, else at most three decimals."""
    return length_ms / 1_000 if length_ms % 1_000 else length_ms // 1_000


keep_old_names(__name__)
