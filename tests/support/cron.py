"""A cron daemon as Debian's manual describes it, without the library that the nodes use."""

from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import NamedTuple
from zoneinfo import ZoneInfo


class Line(NamedTuple):
    """A line of a crontab."""

    expression: str
    matches: Callable[[datetime], bool]
    step_minutes: int = 30
    """The line matches only multiples of this."""

    @property
    def is_wildcard(self) -> bool:
        """Whether the line has a wildcard time, and so follows a clock change at once."""
        return any(field.startswith("*") for field in self.expression.split()[:2])


def starts(
    line: Line, zone: str, since: datetime, until: datetime
) -> Iterator[tuple[datetime, datetime]]:
    """Yield when cron starts a job, and the time on the wall clock that the start is for."""
    is_wildcard = line.is_wildcard
    for moment, wall, passed in _ticks(zone, since, until, line.step_minutes):
        # A job with a fixed time runs at once if its time was skipped, and not again if it repeats.
        if due := list(filter(line.matches, [wall] if is_wildcard else passed)):
            yield moment, due[-1]


@lru_cache(maxsize=8)
def _ticks(
    zone: str, since: datetime, until: datetime, minutes: int
) -> list[tuple[datetime, datetime, list]]:
    """Return each step with its wall time, and the wall times first reached by then."""
    step, where, ticks = timedelta(minutes=minutes), ZoneInfo(zone), []
    moment = since.astimezone(UTC)
    latest = (moment - step).astimezone(where).replace(tzinfo=None)
    while moment < until:
        wall = moment.astimezone(where).replace(tzinfo=None)
        passed = [latest + n * step for n in range(1, (wall - latest) // step + 1)]
        ticks.append((moment, wall, passed))
        moment, latest = moment + step, max(latest, wall)
    return ticks
