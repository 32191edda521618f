"""Makes the label of the period that a moment is in, so that a scheduled job runs once in each.

A scheduler goes by the wall clock, so periods longer than an hour do too: a day is the date in the
job's time zone, and lasts 23 or 25 hours when summer time begins or ends. Shorter periods go by
UTC, because the hour that a wall clock repeats has scheduled times of its own.
"""

from datetime import UTC, date, datetime, timedelta, tzinfo
from typing import Final

from gorilla.durations import DAY_S, HOUR_S, MINUTE_S

DAYS_MAX: Final = 28
"""Longest period: a cluster forgets labels that nobody has asked for in three months."""

EARLY_S: Final = 0.5
EARLY_SHARE: Final = 0.1
"""A scheduler may start a job this early: these seconds, at most this share of the period."""


def period_of(value: str | float | timedelta) -> int:
    """Read a period (seconds): a length like ``15m`` or ``1d``, seconds, or a ``timedelta``.

    Raises:
        ValueError: It is no length of time, or its periods would not begin at the same time of
            every day.

    """
    if isinstance(value, str):
        from gorilla.values.lengths import seconds_of  # noqa: PLC0415  slow to load

        seconds = seconds_of(value)
    else:
        seconds = value.total_seconds() if isinstance(value, timedelta) else value
    is_whole = 1 <= seconds <= DAYS_MAX * DAY_S and seconds % 1 == 0
    if not is_whole or (DAY_S % seconds and seconds % DAY_S):
        raise ValueError(
            f"must divide a day, like 30s, 15m or 6h, or be 1 to {DAYS_MAX} whole days. For other "
            "schedules, take one that is shorter than the time between two runs, such as 1d"
        )
    return int(seconds)


def zone_of(zone: str | tzinfo) -> tzinfo:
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
        raise ValueError(
            f"{zone!r} is no time zone that this machine knows: use a name like Europe/Berlin or "
            "UTC, or install the package tzdata"
        ) from error


def label_of(
    period: str | float | timedelta, moment: datetime, zone: str | tzinfo | None = None
) -> str:
    """Return when the period of a moment began: ``2025-05-04``, ``2025-05-04T06:00``, ``…T06:15Z``.

    Args:
        period: As for :func:`period_of`. Weeks begin on Monday.
        moment: When the job was started; it must say its time zone.
        zone: The time zone of the job's schedule; None: that of this machine.

    Raises:
        ValueError: The period or the zone is invalid.

    """
    period_s, where = period_of(period), None if zone is None else zone_of(zone)
    is_short = period_s <= HOUR_S
    early = timedelta(seconds=min(EARLY_S, period_s * EARLY_SHARE))
    wall = (moment.astimezone(UTC) + early).astimezone(UTC if is_short else where)
    if period_s >= DAY_S:
        day = wall.toordinal()  # day 1 was a Monday
        return date.fromordinal(day - (day - 1) % (period_s // DAY_S)).isoformat()
    of_day_s = wall.hour * HOUR_S + wall.minute * MINUTE_S + wall.second
    began = wall.replace(tzinfo=None) - timedelta(seconds=of_day_s % period_s)
    text = began.isoformat(timespec="seconds" if period_s % MINUTE_S else "minutes")
    return f"{text}Z" if is_short else text
