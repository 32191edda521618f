"""Finds the times on a wall clock that match a cron expression, whatever the time zone.

The cron library parses expressions and decides which days match. Its own search goes from day to
day, which takes too long if the next match is years away; this one skips whole months and years.
"""

from bisect import bisect_left, bisect_right
from calendar import monthrange, timegm
from collections.abc import Sequence
from datetime import MAXYEAR, UTC, date, datetime
from functools import lru_cache
from time import gmtime
from typing import Final

from cronsim import CronSim

_SEARCH_YEARS_MAX: Final = 50
"""Every date falls on every weekday within 40 years."""

_DAYS_CACHE_SIZE: Final = 1_024
_DAYS_PER_SEARCH_COST: Final = 100
_TIME_PARTS: Final = 6

_MONTH_LENGTHS: Final = sorted(
    {(m, monthrange(y, m)[1]) for y in (2000, 2001) for m in range(1, 13)}
)
_SAMPLE_MONTHS: Final = {
    monthrange(year, month): (year, month) for year in range(2000, 2028) for month in (1, 2, 4)
}
"""A month for each first weekday and length; nothing else decides which of its days match."""


def parse_expression(expression: str) -> CronSim:
    """Parse a cron expression, or raise ``CronSimError``."""
    return CronSim(expression, datetime.fromtimestamp(0, UTC))


@lru_cache(maxsize=_DAYS_CACHE_SIZE)
def _find_matching_days(day: str, weekday: str) -> dict[int, tuple[bytes, ...]]:
    """Return the matching days of a month, by the month's length and then its first weekday."""
    matches = parse_expression(f"0 0 {day} * {weekday}").match_day
    return {
        length: tuple(
            bytes(n for n in range(1, length + 1) if matches(date(year, month, n)))
            for year, month in (_SAMPLE_MONTHS[first, length] for first in range(7))
        )
        for length in range(28, 32)
    }


class WallTimes:
    """The matching times, in seconds since the wall clock showed the beginning of 1970.

    Attributes:
        key: A hashable value that is equal if and only if the times are equal.
        search_cost: The cost of a search relative to that for a frequent schedule, by the number of
            days that it covers.

    """

    def __init__(self, parsed: CronSim) -> None:
        days = _find_matching_days(parsed.parts[3], parsed.parts[5])
        self._days = {
            (month, length): days[length]
            for month, length in _MONTH_LENGTHS
            if month in parsed.months and any(days[length])
        }
        self._months = sorted({month for month, _ in self._days})
        self._times = [
            bytes(sorted(part)) for part in (parsed.hours, parsed.minutes, parsed.seconds)
        ]
        self.key = (tuple(self._days.items()), *self._times)
        days_in_seven_years = sum(len(b"".join(days)) for days in self._days.values())
        self.search_cost = 1 + 7 * 365 // max(1, days_in_seven_years) // _DAYS_PER_SEARCH_COST

    def find_nearest(self, wall_s: int, direction: int) -> int | None:
        """Return the first matching time from ``wall_s`` in ``direction`` (±1), or None."""
        found = self._complete_time((), gmtime(wall_s)[:_TIME_PARTS], direction)
        return None if found is None else timegm(found)

    def _complete_time(
        self, parts: tuple[int, ...], start: tuple[int, ...], direction: int
    ) -> tuple[int, ...] | None:
        """Extend ``parts`` (year, month, day, …) to the matching time nearest to ``start``."""
        place = len(parts)
        if place == _TIME_PARTS:
            return parts
        values = self._list_next_parts(parts, start[0])
        if parts == start[:place]:
            values = (
                values[bisect_left(values, start[place]) :]
                if direction > 0
                else values[: bisect_right(values, start[place])]
            )
        for value in values[::direction]:
            if found := self._complete_time((*parts, value), start, direction):
                return found
        return None

    def _list_next_parts(self, parts: tuple[int, ...], start_year: int) -> Sequence[int]:
        match parts:
            case ():
                end_year = min(MAXYEAR, start_year + _SEARCH_YEARS_MAX)
                return range(start_year - _SEARCH_YEARS_MAX, end_year)
            case (_,):
                return self._months
            case (year, month):
                first, length = monthrange(year, month)
                return days[first] if (days := self._days.get((month, length))) else ()
            case _:
                return self._times[len(parts) - _TIME_PARTS]
