"""Describes a cron expression in English.

The cron library describes the days. Its words for times are ambiguous ("every second minute"), so
times are described here, from the values that match, however the expression spells them.
"""

import re
from itertools import groupby, product
from typing import Final

from cronsim import CronSim

from gorilla.service.jobs.wall_times import parse_expression

_LISTED_TIMES_MAX: Final = 6
_CYCLES: Final = {"second": 60, "minute": 60, "hour": 24}
_ORDINAL_SUFFIXES: Final = {"1": "st", "2": "nd", "3": "rd"}


def describe_schedule(parsed: CronSim) -> str:
    """Return a phrase like "Every 2 minutes" or "At 22:00 on Monday through Friday"."""
    midnight = parse_expression(" ".join(("0", "0", *parsed.parts[3:]))).explain()
    days = midnight.removeprefix("At 00:00")
    days = re.sub(r"(?<=[23])([123])th", lambda day: day[1] + _ORDINAL_SUFFIXES[day[1]], days)
    times = _describe_times(*map(sorted, (parsed.hours, parsed.minutes, parsed.seconds)))
    if not re.match(r"at \d", times):
        days = days.removeprefix(" every day")
    return times.capitalize() + days


def _describe_times(hours: list[int], minutes: list[int], seconds: list[int]) -> str:
    is_on_the_minute = seconds == [0]
    hour_step = _find_step(hours) if hours[2:] else 0
    if len(hours) * len(minutes) * len(seconds) <= _LISTED_TIMES_MAX and not hour_step:
        times = product(hours, minutes) if is_on_the_minute else product(hours, minutes, seconds)
        return "at " + _join([":".join(f"{part:02}" for part in time) for time in times])
    if hour_step and is_on_the_minute and len(minutes) == 1:
        return _describe_hourly_times(hours, hour_step, minutes[0])
    text = _describe_times_in_hour(minutes, seconds)
    if len(hours) == _CYCLES["hour"]:
        return text if _is_plain_interval(minutes, "minute") else f"{text} of every hour"
    if hours[-1] - hours[0] == len(hours) - 1:
        return f"{text}, from {hours[0]:02}:00 through {hours[-1]:02}:59"
    return f"{text}, in {_list_values(hours, 'hour')}"


def _describe_hourly_times(hours: list[int], step: int, minute: int) -> str:
    every = _every(step, "hour")
    if _is_plain_interval(hours, "hour"):
        return f"{every} at minute {minute}" if minute else every
    return f"{every} from {hours[0]:02}:{minute:02} through {hours[-1]:02}:{minute:02}"


def _describe_times_in_hour(minutes: list[int], seconds: list[int]) -> str:
    when = _describe_values(minutes, "minute")
    if seconds == [0]:
        return when
    within = _describe_values(seconds, "second")
    if len(minutes) == _CYCLES["minute"]:
        return within if _is_plain_interval(seconds, "second") else f"{within} of every minute"
    return (
        f"{within} of {when.removeprefix('at ')}" if when.startswith("at ") else f"{when} {within}"
    )


def _describe_values(values: list[int], unit: str) -> str:
    step = _find_step(values)
    if _is_plain_interval(values, unit):
        return _every(step, unit)
    if step and values[2:]:
        return f"{_every(step, unit)} from {unit} {values[0]} through {values[-1]}"
    return f"at {_list_values(values, unit)}"


def _find_step(values: list[int]) -> int:
    """Return the distance between evenly spaced values; otherwise 0."""
    step = values[1] - values[0] if values[1:] else 0
    return step if step and values == list(range(values[0], values[-1] + 1, step)) else 0


def _is_plain_interval(values: list[int], unit: str) -> bool:
    """Return whether "every N" says it all: ``*/7`` starts over each hour, after only 4 minutes."""
    return values[0] == 0 and len(values) * _find_step(values) == _CYCLES[unit]


def _every(step: int, unit: str) -> str:
    return f"every {step} {unit}s" if step > 1 else f"every {unit}"


def _list_values(values: list[int], unit: str) -> str:
    words: list[str] = []
    for _, consecutive in groupby(enumerate(values), lambda pair: pair[1] - pair[0]):
        run = [str(value) for _, value in consecutive]
        words += [f"{run[0]} through {run[-1]}"] if run[2:] else run
    return f"{unit}{'s' if values[1:] else ''} {_join(words)}"


def _join(words: list[str]) -> str:
    return f"{', '.join(words[:-1])}, and {words[-1]}" if words[2:] else " and ".join(words)
