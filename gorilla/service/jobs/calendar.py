"""Computes the due times of a cron expression.

The node evaluates the calendar before it proposes a command, so the lock table depends neither on a
calendar nor on a time zone database (docs/adr/0030-scheduled-jobs.md).
"""

import re
from bisect import bisect_left
from collections.abc import Hashable
from datetime import UTC, datetime, timedelta, timezone
from functools import cached_property, lru_cache
from itertools import chain
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from gorilla.domain.state.results import scheduled_label
from gorilla.wire.schedules import EXPRESSION_CHARS_MAX
from gorilla.wire.times import LAST_WALL_MS, datetime_to_ms

DEFAULT_GRACE_MS: Final = 3_600_000
GRACE_FRACTION_MAX: Final = 0.5
"""The default grace period is ``DEFAULT_GRACE_MS``, but at most this fraction of the interval, so
that every missed due time is reported."""

_CLOCK_CHANGES_MAX: Final = 20
"""Maximum number of UTC offset changes that the search for a due time crosses: about ten years."""
_OFFSET_PROBE_INTERVAL_S: Final = 14 * 24 * 3600
"""Interval at which UTC offsets are sampled; no time zone changes its offset and changes it back
within this time."""

_CALENDAR_CACHE_SIZE: Final = 4_096
_DUE_TIME_CACHE_SIZE: Final = 32_768

_NAMED_SCHEDULES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_MONTHS: Final = "jan feb mar apr may jun jul aug sep oct nov dec"
_WEEKDAYS: Final = "sun mon tue wed thu fri sat"
_CRON_FIELD_COUNT: Final = 5
_EVERY_HOUR_FIELDS: Final = frozenset({"*", "*/1", "0-23"})
_ZONE_NAME_PATTERN: Final = re.compile(r"[A-Z][\w+-]*(/[\w+-]+)*", re.ASCII)
"""Matches IANA zone names, which unlike ``localtime`` mean the same on every node."""

_INVALID_CRON_MESSAGE: Final = (
    "must be a cron expression of minute, hour, day, month and weekday, like '0 22 * * 1-5', or "
    "@hourly, @daily, @weekly, @monthly or @yearly"
)


class ScheduleError(ValueError):
    """A field of a schedule is invalid; the message says why."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


def canonical_expression(expression: str) -> str:
    """Return the canonical spelling of a cron expression, without validating it."""
    text = expression.strip().lower()
    fields = re.sub(r"\b0+(?=[0-9])", "", _NAMED_SCHEDULES.get(text, text)).split()
    if len(fields) >= _CRON_FIELD_COUNT:
        fields[-2] = _names_to_numbers(fields[-2], _MONTHS, 1)
        weekdays = _names_to_numbers(re.sub(r"(?<!sun)-sun\b", "-7", fields[-1]), _WEEKDAYS, 0)
        fields[-1] = ",".join("0" if day == "7" else day for day in weekdays.split(","))
    return " ".join(fields).upper()


def _names_to_numbers(field: str, names: str, first_number: int) -> str:
    for number, name in enumerate(names.split(), first_number):
        field = re.sub(rf"\b{name}\b", str(number), field)
    return field


class CronSchedule:
    """The due times of an expression in a time zone, in milliseconds since 1970."""

    def __init__(self, expression: str, zone: str) -> None:
        """Raise :class:`ScheduleError` if the expression or the zone is invalid."""
        self.expression = canonical_expression(expression)
        self.zone = _parse_zone(zone)
        try:
            self._parsed = CronSim(self.expression, datetime.fromtimestamp(0, UTC))
        except CronSimError as error:
            raise ScheduleError(
                "schedule", f"{_INVALID_CRON_MESSAGE} ({str(error).lower()})"
            ) from error
        if len(self.expression) > EXPRESSION_CHARS_MAX:  # upper case can be longer
            raise ScheduleError("schedule", _INVALID_CRON_MESSAGE)
        minute, hour, *others = self.expression.split()
        # The next matching day may be decades away or never come; searching for it would stall the
        # node.
        if re.search("#0*5" if others[-3] == "*" else "[#L]", others[-1]):
            message = "may have L or #1 to #4 after its weekday, and only with * as its day"
            raise ScheduleError("schedule", message)
        self.is_wildcard = len(others) > _CRON_FIELD_COUNT - 2 or "*" in {minute[0], hour[0]}
        """Whether the schedule has seconds, or a wildcard minute or hour. Cron runs such jobs by
        the new time immediately after a clock change. Other jobs run exactly once on such a day,
        even if their time is skipped or repeated."""
        self.key: Hashable = self.expression
        """Equal for expressions that have the same due times, however they are spelled."""
        self.ambiguity = ""
        """A warning if schedulers read the expression in different ways."""

    @cached_property
    def description(self) -> str:
        """An English description of the schedule."""
        return self._parsed.explain()

    def after(self, wall_ms: int) -> int:
        """Return the first due time after ``wall_ms``; ``LAST_WALL_MS`` if there is none."""
        return _first_due_after(self, wall_ms // 1_000)

    def at_or_before(self, wall_ms: int) -> int:
        """Return the latest due time up to ``wall_ms``; 0 if there is none since 1970."""
        return _last_due_up_to(self, wall_ms // 1_000)

    def label(self, due_ms: int) -> str:
        """Return the label of a due time.

        The label is the local time, so machines with the same crontab share a nightly run even in
        different zones. A job that runs every hour is due at the same instants everywhere, so its
        label uses UTC.
        """
        fields = self.expression.split()
        is_utc = fields[-4] in _EVERY_HOUR_FIELDS
        local = datetime.fromtimestamp(due_ms // 1_000, UTC if is_utc else self.zone)
        wall = local.replace(tzinfo=None)
        if local.utcoffset() != (local - timedelta(seconds=1)).utcoffset():
            # Daylight saving may have skipped the job's time. Use that time, as other zones do.
            wall = next(CronSim(self.expression, wall + timedelta(seconds=1), reverse=True), wall)
        text = wall.isoformat(timespec="minutes" if len(fields) == _CRON_FIELD_COUNT else "seconds")
        suffix = "Z" if is_utc else local.strftime("%z") if local.fold else ""
        return scheduled_label(text + suffix, self.expression)

    def grace_ms(self, due_ms: int, configured_ms: int) -> int:
        """Return the grace period of a due time: ``configured_ms`` if set, or else the default."""
        return configured_ms or min(
            DEFAULT_GRACE_MS, int(GRACE_FRACTION_MAX * (self.after(due_ms) - due_ms))
        )


def _parse_zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name if _ZONE_NAME_PATTERN.fullmatch(name) else "")
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        message = (
            "must be the IANA name of a time zone, with its capitals, like Europe/Berlin or UTC"
        )
        raise ScheduleError("timeZone", message) from error


@lru_cache(maxsize=_CALENDAR_CACHE_SIZE)
def get_calendar(expression: str, zone: str) -> CronSchedule:
    """Return the cached :class:`CronSchedule` that all jobs with this schedule share."""
    return CronSchedule(expression, zone)


@lru_cache(maxsize=_DUE_TIME_CACHE_SIZE)
def _first_due_after(calendar: CronSchedule, epoch_s: int) -> int:
    if epoch_s * 1_000 >= LAST_WALL_MS:
        return LAST_WALL_MS
    if calendar.is_wildcard:
        return _nearest_due_across_offsets(calendar, epoch_s + 1, 1) or LAST_WALL_MS
    times = CronSim(calendar.expression, datetime.fromtimestamp(epoch_s, calendar.zone))
    # In the repeated hour when daylight saving ends, the library may return a time that is past.
    later = (due_ms for due_ms in map(datetime_to_ms, times) if due_ms > epoch_s * 1_000)
    return next(later, LAST_WALL_MS)


@lru_cache(maxsize=_DUE_TIME_CACHE_SIZE)
def _last_due_up_to(calendar: CronSchedule, epoch_s: int) -> int:
    if calendar.is_wildcard:
        return max(0, _nearest_due_across_offsets(calendar, epoch_s, -1))
    moment = datetime.fromtimestamp(epoch_s + 1, calendar.zone)
    times = map(datetime_to_ms, CronSim(calendar.expression, moment, reverse=True))
    due_ms = next((due_ms for due_ms in times if due_ms <= epoch_s * 1_000), 0)
    # Searching backwards through a repeated hour, the library skips the hour's first occurrence.
    while due_ms > 0 and (next_ms := calendar.after(due_ms)) <= epoch_s * 1_000:
        due_ms = next_ms
    return max(0, due_ms)


def _nearest_due_across_offsets(calendar: CronSchedule, epoch_s: int, direction: int) -> int:
    """Return the first due time from ``epoch_s`` in ``direction`` (±1), or 0 if none.

    The cron library is given one fixed UTC offset at a time. Given the time zone itself, it loops
    forever at a clock change that is not on the hour, as in Pacific/Chatham.
    """

    def offset_at(at: int) -> timedelta:
        return datetime.fromtimestamp(at, calendar.zone).utcoffset() or timedelta()

    def has_changed(at: int) -> bool:
        return offset_at(at) != offset

    for _ in range(_CLOCK_CHANGES_MAX):
        offset = offset_at(epoch_s)
        moment = datetime.fromtimestamp(epoch_s - direction, timezone(offset))
        due = next(CronSim(calendar.expression, moment, reverse=direction < 0), None)
        if due is None:
            break
        due_s = int(due.timestamp())
        probes = chain(range(epoch_s, due_s, direction * _OFFSET_PROBE_INTERVAL_S), [due_s])
        changed = next((probe for probe in probes if has_changed(probe)), None)
        if changed is None:
            return due_s * 1_000
        span = range(epoch_s, changed + direction, direction)
        epoch_s = span[bisect_left(span, 1, key=has_changed)]
    return 0
