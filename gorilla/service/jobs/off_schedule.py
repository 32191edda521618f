"""Finds out whether a job's scheduler disagrees with its schedule, and guesses the cause.

The table records the starts that were far from their due times. Catch-ups and people start a job at
any time, but a scheduler does so regularly, so only a pattern in those starts is a problem.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Final, NamedTuple

from gorilla.service.jobs.calendar import CronSchedule
from gorilla.text.quantities import DAY_S, HOUR_S, format_duration

_HOUR_MS: Final = HOUR_S * 1_000
_DAY_MS: Final = DAY_S * 1_000
_WEEK_MS: Final = 7 * _DAY_MS
_PERIOD_NAMES: Final = {_HOUR_MS: "hour", _DAY_MS: "day", _WEEK_MS: "week", 30 * _DAY_MS: "month"}

SAME_TIME_STARTS_MIN: Final = 3
SAME_TIME_TOLERANCE_MS: Final = 30_000
"""This many starts at the same time of day, within the tolerance, are a pattern."""

EVEN_STARTS_MIN: Final = 4
EVEN_TOLERANCE_FRACTION: Final = 0.1
"""So are this many consecutive starts whose gaps differ from their mean by at most this fraction,
and by at most an hour: a timer with a random delay."""

_ZONE_STEP_MS: Final = 15 * 60_000
_START_DELAY_MS_MAX: Final = 60_000
"""Time zones differ by multiples of the step, and a job may need this long to start."""


class OffSchedule(NamedTuple):
    """The likely cause of a job's starts off schedule, and when it is over unless they go on."""

    cause: str
    until_wall_ms: int


def find_off_schedule_pattern(
    calendar: CronSchedule, starts_ms: Sequence[int], now_ms: int
) -> OffSchedule | None:
    """Return the problem that a schedule's recorded starts show at ``now_ms``, or None."""
    # Later ones were recorded by a leader with a wrong clock.
    starts_ms = sorted(start_ms for start_ms in starts_ms if start_ms <= now_ms + _HOUR_MS)
    found, until_ms = None, now_ms
    for pattern in _find_patterns(calendar, starts_ms):
        end_ms = _find_pattern_end_ms(calendar, pattern, starts_ms)
        if end_ms > until_ms:
            found, until_ms = pattern, end_ms
    return None if found is None else OffSchedule(_describe(calendar, found), until_ms)


def _find_pattern_end_ms(
    calendar: CronSchedule, pattern: Sequence[int], starts_ms: Sequence[int]
) -> int:
    """Return when the starts that follow a pattern have ceased for long enough."""
    # With a random delay, starts that are days apart may have the same time by chance.
    spanned = [start_ms for start_ms in starts_ms if pattern[0] <= start_ms <= pattern[-1]]
    silence_ms = _cycle_ms(calendar) + 2 * max(_gaps_ms(spanned))
    end_ms = pattern[-1] + silence_ms
    for start_ms in starts_ms:
        if start_ms < end_ms:
            end_ms = max(end_ms, start_ms + silence_ms)
    return end_ms


def _find_patterns(calendar: CronSchedule, starts_ms: Sequence[int]) -> Iterator[Sequence[int]]:
    for count, last_ms in enumerate(starts_ms, 1):
        pattern = _choose_regular_starts(calendar, starts_ms[:count])
        if len(pattern) < SAME_TIME_STARTS_MIN:
            continue
        # Machines that reboot now and then are no scheduler, even if it looks regular.
        interval_ms = calendar.after(last_ms) - calendar.at_or_before(last_ms)
        if max(_gaps_ms(pattern)) <= _DAY_MS + max(_WEEK_MS, interval_ms):
            yield pattern


def _choose_regular_starts(calendar: CronSchedule, starts_ms: Sequence[int]) -> Sequence[int]:
    """Return the latest starts if they are evenly spaced, or else those at the last one's time."""
    latest_ms = starts_ms[-EVEN_STARTS_MIN:]
    if len(latest_ms) == EVEN_STARTS_MIN and _are_evenly_spaced(calendar, latest_ms):
        return latest_ms
    last_ms = starts_ms[-1]
    same = [start_ms for start_ms in starts_ms if _is_same_time_of_day(calendar, start_ms, last_ms)]
    return same[-SAME_TIME_STARTS_MIN:]


def _are_evenly_spaced(calendar: CronSchedule, starts_ms: Sequence[int]) -> bool:
    # A start that was on time is not recorded, so a gap with a due time in it may be two.
    steps_ms = [
        (later - earlier) // (2 if calendar.after(earlier) < later else 1)
        for earlier, later in pairwise(starts_ms)
    ]
    gaps_ms = _gaps_ms(starts_ms)
    return _are_alike(gaps_ms) or (min(gaps_ms) in steps_ms and _are_alike(steps_ms))


def _is_same_time_of_day(calendar: CronSchedule, earlier_ms: int, later_ms: int) -> bool:
    """Compare by UTC, and by the schedule's zone, whose summer time the scheduler may follow."""
    earlier = datetime.fromtimestamp(earlier_ms // 1_000, calendar.zone)
    later = datetime.fromtimestamp(later_ms // 1_000, calendar.zone)
    local_ms = (later - earlier) // timedelta(milliseconds=1)
    return _is_near_multiple(later_ms - earlier_ms, _DAY_MS) or _is_near_multiple(local_ms, _DAY_MS)


def _gaps_ms(times_ms: Sequence[int]) -> list[int]:
    return [later - earlier for earlier, later in pairwise(times_ms)]


def _are_alike(lengths_ms: Sequence[int]) -> bool:
    mean_ms = sum(lengths_ms) / len(lengths_ms)
    tolerance_ms = min(_HOUR_MS, EVEN_TOLERANCE_FRACTION * mean_ms)
    return all(abs(length_ms - mean_ms) <= tolerance_ms for length_ms in lengths_ms)


def _is_near_multiple(ms: int, step_ms: int, tolerance_ms: int = SAME_TIME_TOLERANCE_MS) -> bool:
    return (ms + tolerance_ms) % step_ms <= 2 * tolerance_ms


def _cycle_ms(calendar: CronSchedule) -> int:
    """Return how long a scheduler may seem to agree: it may start Monday's job every day."""
    hour, *days = calendar.expression.split()[-4:]
    if set(days) != {"*"}:
        return _WEEK_MS
    return _HOUR_MS if hour == "*" else _DAY_MS


def _describe(calendar: CronSchedule, starts_ms: Sequence[int]) -> str:
    last_ms = starts_ms[-1]
    due_times = [calendar.at_or_before(start_ms) for start_ms in starts_ms]
    next_times = [calendar.after(start_ms) for start_ms in starts_ms]
    if last_ms - due_times[-1] < min(_START_DELAY_MS_MAX, (next_times[-1] - due_times[-1]) // 4):
        return f"a machine starts it on time, but gives another time zone than {calendar.zone.key}"
    if due_times[1:] == next_times[:-1]:  # one start between each two due times
        is_late = last_ms - due_times[-1] <= next_times[-1] - last_ms
        meant = due_times if is_late else next_times
        offsets = [abs(start - due) for start, due in zip(starts_ms, meant, strict=True)]
        if _are_alike(offsets):
            return _describe_offset(offsets[-1], "late" if is_late else "early")
    gap_ms = min(_gaps_ms(starts_ms))
    intervals = _gaps_ms([due_times[-1], next_times[-1], calendar.after(next_times[-1])])
    factor = 1 + 2 * EVEN_TOLERANCE_FRACTION
    if max(intervals) / factor < min(intervals) and factor * gap_ms < min(intervals):
        # The table records at most one start an hour.
        least = "at least " if gap_ms < 2 * _HOUR_MS else ""
        return f"starts {least}every {_period(gap_ms)}, but is due every {_period(intervals[0])}"
    local = datetime.fromtimestamp(last_ms // 1_000, calendar.zone)
    return (
        f"starts at times that are not due, like {local:%A %H:%M}: "
        "does the scheduler have another schedule or time zone?"
    )


def _describe_offset(offset_ms: int, direction: str) -> str:
    if offset_ms > _HOUR_MS / 2 - _START_DELAY_MS_MAX and _is_near_multiple(
        offset_ms, _ZONE_STEP_MS, _START_DELAY_MS_MAX
    ):
        offset_ms = round(offset_ms / _ZONE_STEP_MS) * _ZONE_STEP_MS
        cause = "is the time zone wrong?" if offset_ms < _DAY_MS else "is the day wrong?"
    else:
        cause = "does the scheduler have another schedule, or is a clock wrong?"
    return f"always starts {format_duration(offset_ms / 1_000)} {direction}: {cause}"


def _period(length_ms: int) -> str:
    for period_ms, name in _PERIOD_NAMES.items():
        if abs(length_ms - period_ms) <= EVEN_TOLERANCE_FRACTION * period_ms:
            return name
    return format_duration(length_ms // 1_000)
