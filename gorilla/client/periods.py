"""Derives the label of the period that contains a time, so that a job runs once per period.

A scheduler follows the wall clock, so periods longer than an hour do too: a day is the date in the
job's time zone, and lasts 23 or 25 hours when summer time begins or ends. Shorter periods follow
UTC, because the hour that a wall clock repeats has scheduled times of its own.

It also finds the name of a time zone, which a node needs to read a schedule.
"""

import os
import re
import time
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, tzinfo
from functools import lru_cache, partial
from itertools import pairwise
from typing import Final

from gorilla.text.quantities import DAY_S, HOUR_S, MINUTE_S

PERIOD_DAYS_MAX: Final = 28
"""Maximum ``once_per`` period in days; a cluster forgets run-once labels that have not been
requested for three months."""

EARLY_START_TOLERANCE_S_MAX: Final = 0.5
EARLY_START_TOLERANCE_FRACTION: Final = 0.1
"""A job that starts slightly before a period begins counts as part of that period. The tolerance is
this fraction of the period, but at most ``EARLY_START_TOLERANCE_S_MAX`` seconds."""

_LOCALTIME_PATH: Final = "/etc/localtime"
_TIMEZONE_PATH: Final = "/etc/timezone"
_UTC_OFFSET_SAMPLE_DAYS: Final = range(-31, 367)
"""The days, relative to today, on which a candidate zone's UTC offsets must match."""
_ZONE_SAMPLE_TIMES_S: Final = range(-(2**31), 2**31, 100 * DAY_S)
"""Past and future timestamps at which UTC offsets are compared, to distinguish time zones that have
the same rules today."""
_ETC_GMT_OFFSET_HOURS: Final = range(-12, 15)

_SUGGESTED_PERIOD_BY_WORD: Final = {"hourly": "1h", "daily": "1d", "nightly": "1d", "weekly": "7d"}


def to_seconds(length: str | float | timedelta) -> float:
    """Convert a duration to seconds: a string like ``15m``, a number, or a ``timedelta``."""
    if isinstance(length, str):
        from gorilla.values.durations import parse_duration_s  # noqa: PLC0415  slow to load

        return parse_duration_s(length)
    return length.total_seconds() if isinstance(length, timedelta) else length


def parse_period(value: str | float | timedelta) -> int:
    """Parse a period to seconds: a string like ``15m`` or ``1d``, a number, or a ``timedelta``.

    Raises:
        ValueError: The value is not a duration, or its periods would not begin at the same times
            every day.

    """
    if isinstance(value, str) and (
        meant := _SUGGESTED_PERIOD_BY_WORD.get(value.lower().strip("@ "))
    ):
        raise ValueError(f"must be a length of time: write {meant}, not {value}")
    seconds = to_seconds(value)
    is_whole = 1 <= seconds <= PERIOD_DAYS_MAX * DAY_S and seconds % 1 == 0
    if not is_whole or (DAY_S % seconds and seconds % DAY_S):
        raise ValueError(
            f"must divide a day, like 30s, 15m or 6h, or be 1 to {PERIOD_DAYS_MAX} whole days. "
            "For other schedules, take one that is shorter than the time between two runs, "
            "such as 1d"
        )
    return int(seconds)


def parse_zone(zone: str | tzinfo) -> tzinfo:
    """Return a time zone, which may be given by its name.

    Raises:
        ValueError: This machine does not know the name.

    """
    if isinstance(zone, tzinfo):
        return zone
    if zone.strip().upper() == "UTC":  # also on machines without a database of time zones
        return UTC
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # noqa: PLC0415  slow to load

    try:
        return ZoneInfo(zone.strip())
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        known = _known_zones()
        wanted = zone.strip().lower().replace(" ", "_")
        meant = [name for name in known if f"/{name.lower()}".endswith(f"/{wanted}")]
        remedy = f"write {meant[0]}" if meant else "use a name like Europe/Berlin or UTC"
        raise ValueError(
            f"{zone!r} is no time zone that this machine knows: {remedy}"
            f"{'' if meant else ', or install the package tzdata'}"
        ) from error


def zone_name(zone: tzinfo | None) -> str:
    """Return an IANA name for a time zone; None stands for this machine's zone.

    A name counts only if its offsets are those of the zone: a container may have the host's
    ``/etc/localtime`` mounted over a link to another zone.

    Raises:
        ValueError: No such name can be found.

    """
    offsets = _sample_offsets(zone)
    distinct = {offset_s for _, offset_s in offsets}
    if distinct == {0}:
        return "UTC"
    for claimed in _candidate_zone_names(zone):
        name = re.sub(r"^(.*/zoneinfo[^/]*/)?(posix/|right/)?", "", claimed.strip())
        if "/" in name and _zone_matches_offsets(name, offsets):
            return name
    hours, rest_s = divmod(min(distinct), HOUR_S)
    if len(distinct) == 1 and not rest_s and hours in _ETC_GMT_OFFSET_HOURS:
        return f"Etc/GMT{-hours:+d}"  # POSIX inverts the sign in these names
    if found := _find_zone_by_offsets(
        offsets, tuple((at_s, _offset_s(zone, at_s)) for at_s in _ZONE_SAMPLE_TIMES_S)
    ):
        return found
    what = "the time zone of this machine" if zone is None else repr(zone)
    raise ValueError(f"no name was found for {what}: give one, like Europe/Berlin")


_UtcOffsetSamples = tuple[tuple[int, int], ...]
"""Pairs of a Unix timestamp and a zone's UTC offset at that time (seconds)."""


def _offset_s(zone: tzinfo | None, at_s: int) -> int:
    if zone is None:
        return time.localtime(at_s).tm_gmtoff
    return int((datetime.fromtimestamp(at_s, zone).utcoffset() or timedelta()).total_seconds())


def _sample_offsets(zone: tzinfo | None) -> _UtcOffsetSamples:
    """Sample the zone's UTC offset daily for about a year, and around each change."""
    today = int(time.time()) // DAY_S  # noqa: TID251  the rules of this year count
    offset_at = partial(_offset_s, zone)
    offsets = {
        (today + day) * DAY_S: offset_at((today + day) * DAY_S) for day in _UTC_OFFSET_SAMPLE_DAYS
    }
    for (from_s, before), (to_s, after) in pairwise(list(offsets.items())):
        if before != after:
            changed_s = bisect_left(range(to_s), True, from_s, key=lambda s: offset_at(s) != before)  # noqa: FBT003
            offsets |= {changed_s - 1: before, changed_s: offset_at(changed_s)}
    return tuple(offsets.items())


def _candidate_zone_names(zone: tzinfo | None) -> Iterator[str]:
    """Yield possible names and file paths of the time zone, the most likely first."""
    if zone is not None:
        # The attributes that zoneinfo, pytz and dateutil use.
        yield from (str(getattr(zone, name, "")) for name in ("key", "zone", "_filename"))
        return
    variable = os.environ.get("TZ", "").removeprefix(":")
    yield variable
    yield os.path.realpath(variable or _LOCALTIME_PATH)
    with suppress(OSError), open(_TIMEZONE_PATH, errors="replace") as file:  # noqa: PTH123  pathlib is slow to load
        yield file.readline(200)


def _zone_matches_offsets(name: str, offsets: _UtcOffsetSamples) -> bool:
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # noqa: PLC0415  slow to load

    try:
        zone = ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return False
    return all(_offset_s(zone, at_s) == offset_s for at_s, offset_s in offsets)


def _known_zones() -> list[str]:
    from zoneinfo import available_timezones  # noqa: PLC0415  slow to load

    return sorted(name for name in available_timezones() if "/" in name)


@lru_cache(maxsize=8)
def _find_zone_by_offsets(offsets: _UtcOffsetSamples, history: _UtcOffsetSamples) -> str | None:
    """Return the known zone that has these ``offsets``, and best matches ``history``."""

    def likeness(name: str) -> int:
        zone = parse_zone(name)
        return sum(_offset_s(zone, at_s) == offset_s for at_s, offset_s in history)

    fitting = (name for name in _known_zones() if _zone_matches_offsets(name, offsets))
    return max(fitting, key=likeness, default=None)


def label_of(
    period: str | float | timedelta, moment: datetime, zone: str | tzinfo | None = None
) -> str:
    """Return the label of the period that contains ``moment``.

    The label is the period's start: ``2025-05-04``, ``2025-05-04T06:00`` or ``2025-05-04T06:15Z``.

    Args:
        period: As for :func:`parse_period`. Weeks begin on Monday.
        moment: When the job was started, with a time zone.
        zone: The time zone of the job's schedule, or None for this machine's zone.

    Raises:
        ValueError: The period or the zone is invalid.

    """
    period_s, where = parse_period(period), None if zone is None else parse_zone(zone)
    is_short = period_s <= HOUR_S
    early = timedelta(
        seconds=min(EARLY_START_TOLERANCE_S_MAX, period_s * EARLY_START_TOLERANCE_FRACTION)
    )
    wall = (moment.astimezone(UTC) + early).astimezone(UTC if is_short else where)
    if period_s >= DAY_S:
        day = wall.toordinal()  # day 1 was a Monday
        return date.fromordinal(day - (day - 1) % (period_s // DAY_S)).isoformat()
    of_day_s = wall.hour * HOUR_S + wall.minute * MINUTE_S + wall.second
    began = wall.replace(tzinfo=None) - timedelta(seconds=of_day_s % period_s)
    text = began.isoformat(timespec="seconds" if period_s % MINUTE_S else "minutes")
    return f"{text}Z" if is_short else text
