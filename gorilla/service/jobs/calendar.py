"""Computes the due times of a cron expression.

The node evaluates the calendar before it proposes a command, so the lock table depends neither on a
calendar nor on a time zone database (docs/adr/0030-scheduled-jobs.md).
"""

import re
from bisect import bisect_left
from datetime import UTC, datetime, timedelta
from functools import cached_property, lru_cache
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSimError

from gorilla.domain.labels import scheduled_label
from gorilla.service.jobs.descriptions import describe_schedule
from gorilla.service.jobs.wall_times import WallTimes, parse_expression
from gorilla.wire.schedules import EXPRESSION_CHARS_MAX
from gorilla.wire.times import LAST_WALL_MS

DEFAULT_GRACE_MS: Final = 3_600_000
GRACE_FRACTION_MAX: Final = 0.5
"""The default grace period is ``DEFAULT_GRACE_MS``, but at most this fraction of the interval, so
that every missed due time is reported."""

CLOCK_CHANGE_HOURS: Final = frozenset({21, 22, 23, 0, 1, 2, 3})
"""The hours of the day in which some zone's clock skips or repeats times."""

_WILDCARD_SEARCH_STEPS_MAX: Final = 32
"""Bounds the search if clock changes skip every matching time: to about ten years."""

_CHANGE_S_MAX: Final = 26 * 3600
"""The largest difference between two UTC offsets, and so the largest clock change."""

_SECOND: Final = timedelta(seconds=1)
_EPOCH: Final = datetime.fromtimestamp(0, UTC).replace(tzinfo=None)
_LAST_SEARCH_S: Final = LAST_WALL_MS // 1_000 - 2 * _CHANGE_S_MAX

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
    text = expression.strip().lower().replace("?", "*")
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


def _find_syntax_error(expression: str) -> str:
    """Return why an expression is invalid, or an empty string."""
    canonical = canonical_expression(expression)
    try:
        parse_expression(canonical)
    except CronSimError as error:
        reason, words = str(error).lower(), expression.split()
        if re.search(r"[,/-] | [,-]", canonical):
            return "a list, range or step can't contain a space"
        # With six words, the library reads every field one place further to the right.
        if len(words) == _CRON_FIELD_COUNT + 1 and not _find_syntax_error(" ".join(words[:-1])):
            return f"{words[-1]!r} is a word too many; if the first is the second: {reason}"
        return reason
    return "too long" if len(canonical) > EXPRESSION_CHARS_MAX else ""  # upper case can be longer


class CronSchedule:
    """The due times of an expression in a time zone, in milliseconds since 1970."""

    def __init__(self, expression: str, zone: str) -> None:
        """Raise :class:`ScheduleError` if the expression or the zone is invalid."""
        self.expression = canonical_expression(expression)
        self.zone = _parse_zone(zone)
        if reason := _find_syntax_error(expression):
            message = f"{_INVALID_CRON_MESSAGE}, not {expression!r} ({reason})"
            raise ScheduleError("schedule", message)
        self._parsed = parse_expression(self.expression)
        *_, minute, hour, day, _, weekday = self.expression.split()
        if re.search("#0*5" if day == "*" else "[#L]", weekday):
            message = "may have L or #1 to #4 after its weekday, and only with * as its day"
            raise ScheduleError("schedule", f"{message}, unlike {expression!r}")
        self.wall_times = WallTimes(self._parsed)
        self.is_wildcard = "*" in {minute[0], hour[0]}
        """Whether the schedule has a wildcard minute or hour. Cron runs such jobs by the new time
        immediately after a clock change. Other jobs run exactly once on such a day, even if their
        time is skipped or repeated."""
        meets_changes = not CLOCK_CHANGE_HOURS.isdisjoint(self._parsed.hours)
        self.key = (self.wall_times.key, self.is_wildcard and meets_changes)
        """Equal for expressions that have the same due times in every zone, however spelled."""

    @cached_property
    def description(self) -> str:
        """An English description of the schedule."""
        return describe_schedule(self._parsed)

    @property
    def ambiguity(self) -> str:
        """How other schedulers read the expression, with the remedy; empty if they all agree."""
        *time, day, month, weekday = self.expression.split()
        if not self._parsed.day_and or {day, weekday} & {"*", "*/1"}:
            return ""
        either = " ".join((*time, day.replace("*", "1-31"), month, weekday.replace("*", "0-6")))
        return (
            f"{self.expression!r} is due when both its day and its weekday match, as in Debian's "
            "cron, but Kubernetes and croner start it when either matches; with those, write "
            f"{either!r}."
        )

    def after(self, wall_ms: int) -> int:
        """Return the first due time after ``wall_ms``; ``LAST_WALL_MS`` if there is none."""
        return _find_due_ms(self, wall_ms // 1_000 + 1, 1) or LAST_WALL_MS

    def at_or_before(self, wall_ms: int) -> int:
        """Return the latest due time up to ``wall_ms``; 0 if there is none since 1970."""
        return _find_due_ms(self, wall_ms // 1_000, -1)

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
            wall_s = self.wall_times.find_nearest((wall - _EPOCH) // _SECOND, -1)
            wall = wall if wall_s is None else _EPOCH + wall_s * _SECOND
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
def _find_due_ms(calendar: CronSchedule, epoch_s: int, direction: int) -> int:
    """Return the first due time from ``epoch_s`` in ``direction`` (±1), or 0 if there is none."""
    find = _find_wildcard_due_s if calendar.is_wildcard else _find_fixed_due_s
    return 1_000 * max(0, find(calendar, min(epoch_s, _LAST_SEARCH_S), direction))


def _find_fixed_due_s(calendar: CronSchedule, epoch_s: int, direction: int) -> int:
    """Search a schedule whose times are due when the wall clock first reaches or passes them."""
    zone, is_forward = calendar.zone, direction > 0
    past_s = epoch_s - is_forward
    if datetime.fromtimestamp(past_s, zone).fold:
        # In a repeated hour, the clock has already reached the hour's end.
        past_s = _find_clock_change_s(zone, past_s, past_s - _CHANGE_S_MAX)
    reached_s = past_s + _get_offset_s(zone, past_s)
    wall_s = calendar.wall_times.find_nearest(reached_s + is_forward, direction)
    if wall_s is None:
        return 0
    wall = (_EPOCH + wall_s * _SECOND).replace(tzinfo=zone)
    first_s, second_s = (int(wall.replace(fold=fold).timestamp()) for fold in (0, 1))
    is_skipped = second_s < first_s
    return _find_clock_change_s(zone, second_s, first_s) if is_skipped else first_s


def _find_wildcard_due_s(calendar: CronSchedule, epoch_s: int, direction: int) -> int:
    """Search a schedule whose times are due whenever the wall clock shows them."""
    zone = calendar.zone
    for _ in range(_WILDCARD_SEARCH_STEPS_MAX):
        offset_s = _get_offset_s(zone, epoch_s)
        wall_s = calendar.wall_times.find_nearest(epoch_s + offset_s, direction)
        if wall_s is None:
            break
        # Only a clock change near either end can repeat or skip a matching time.
        distance_s = abs(wall_s - offset_s - epoch_s)
        probe_s = epoch_s + direction * min(distance_s, _CHANGE_S_MAX)
        if _get_offset_s(zone, probe_s) != offset_s:
            epoch_s = _find_clock_change_s(zone, epoch_s, probe_s)
        elif distance_s <= _CHANGE_S_MAX:
            return probe_s
        else:
            epoch_s += direction * max(_CHANGE_S_MAX, distance_s - _CHANGE_S_MAX)
    return 0


def _get_offset_s(zone: ZoneInfo, epoch_s: int) -> int:
    return (datetime.fromtimestamp(epoch_s, zone).utcoffset() or timedelta()) // _SECOND


def _find_clock_change_s(zone: ZoneInfo, from_s: int, to_s: int) -> int:
    """Return the first second from ``from_s`` towards ``to_s`` that has another UTC offset."""
    offset_s, direction = _get_offset_s(zone, from_s), 1 if from_s < to_s else -1
    span = range(from_s, to_s + direction, direction)
    return span[bisect_left(span, 1, key=lambda at_s: _get_offset_s(zone, at_s) != offset_s)]
