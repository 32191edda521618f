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
from collections.abc import Iterable, Iterator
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
_UTC_VARIABLE_PATTERN: Final = r"(?i)(Etc/)?(UTC|UCT|GMT|Universal|Zulu|Greenwich)|.*\D0+|/.*|"
"""Matches the values of ``TZ`` that may mean UTC even if no zone of that name can be loaded."""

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
    # Also on machines without a database of time zones, or with another zone mounted over this one.
    if zone.strip().upper() in {"UTC", "ETC/UTC"}:
        return UTC
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # noqa: PLC0415  slow to load

    try:
        return ZoneInfo(zone.strip())
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        if found := re.fullmatch(r"(?i)(?:GMT|UTC)([+-]0?[1-9]|-1[0-2]|\+1[0-4])", zone.strip()):
            hours = int(found[1])
            raise ValueError(
                f"{zone!r} is ambiguous: use a name like Europe/Berlin. For {abs(hours)} h "
                f"{'ahead of' if hours > 0 else 'behind'} UTC all year, write Etc/GMT{-hours:+d}, "
                "whose sign is inverted"
            ) from error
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
    if zone is None:
        variable = os.environ.get("TZ", "").removeprefix(":")
        return _find_zone_name(None, _local_zone_names(variable))
    # The attributes that zoneinfo, pytz and dateutil use.
    names = (str(getattr(zone, name, "")) for name in ("key", "zone", "_filename"))
    return _find_zone_name(zone, names)


def machine_zone_name() -> str:
    """Return an IANA name for the zone of ``/etc/localtime``, whatever ``TZ`` says.

    Raises:
        ValueError: No such name can be found.

    """
    if "TZ" not in os.environ:
        return zone_name(None)
    from zoneinfo import ZoneInfo  # noqa: PLC0415  slow to load

    try:
        with open(_LOCALTIME_PATH, "rb") as file:  # noqa: PTH123  pathlib is slow to load
            zone = ZoneInfo.from_file(file)
    except (OSError, ValueError):
        return "UTC"  # as for the C library
    return _find_zone_name(zone, _local_zone_names(""))


def describe_zone_doubt(chosen: str) -> str | None:
    """Return why the scheduler may use another zone than ``zone_name(None)``, which is ``chosen``.

    No doubt is proof: in a container, the scheduler usually follows ``TZ`` too.
    """
    variable, offsets = os.environ.get("TZ", "").removeprefix(":"), _sample_offsets(None)
    is_utc = re.fullmatch(_UTC_VARIABLE_PATTERN, variable)
    if chosen == "UTC" and not (is_utc or _zone_matches_offsets(variable, offsets)):
        cause = f"the system can't load the zone in TZ={variable}"
    elif (other := os.environ.get("CRON_TZ")) and other != chosen:
        cause = f"only some crons start jobs by CRON_TZ={other}"
    else:
        try:
            own = machine_zone_name()
            if _sample_offsets(parse_zone(own)) == offsets:
                return None
        except ValueError:
            return None
        cause = f"that comes from TZ, and Debian's cron and systemd go by the machine's zone, {own}"
    return (
        f"The schedule was read in {chosen}, but {cause}. Give the scheduler's time zone with "
        "--time-zone or time_zone."
    )


def _find_zone_name(zone: tzinfo | None, candidates: Iterable[str]) -> str:
    offsets = _sample_offsets(zone)
    distinct = {offset_s for _, offset_s in offsets}
    if distinct == {0}:
        return "UTC"
    for claimed in candidates:
        name = re.sub(r"^(.*/zoneinfo[^/]*/)?(posix/|right/)?", "", claimed.strip())
        if _is_place_name(name) and _zone_matches_offsets(name, offsets):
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


def _is_place_name(name: str) -> bool:
    """Return whether a zone is named after a place, and not after a fixed offset.

    The file of a fixed offset proves nothing: images link ``/etc/localtime`` to ``Etc/UTC``, so a
    mount replaces that file.
    """
    return "/" in name and not name.startswith("Etc/")


def _local_zone_names(variable: str) -> Iterator[str]:
    """Yield possible names and paths of the local zone for a value of ``TZ``, likeliest first."""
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
    current = _read_current_zone_names()

    def likeness(name: str) -> tuple[int, bool]:
        zone = parse_zone(name)
        return sum(_offset_s(zone, at_s) == offset_s for at_s, offset_s in history), name in current

    places = filter(_is_place_name, _known_zones())
    fitting = (name for name in places if _zone_matches_offsets(name, offsets))
    return max(fitting, key=likeness, default=None)


def _read_current_zone_names() -> set[str]:
    """Return a set of words that has Asia/Kolkata, but no former names like Asia/Calcutta."""
    from zoneinfo import TZPATH  # noqa: PLC0415  slow to load

    for directory in TZPATH:
        with suppress(OSError), open(f"{directory}/zone1970.tab", encoding="latin-1") as file:  # noqa: PTH123
            return set(file.read().split())
    return set()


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
