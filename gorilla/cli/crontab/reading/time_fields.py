"""Validates and compares the time fields of crontab lines. Only a node computes due times."""

import re
from collections.abc import Hashable, Mapping
from itertools import product
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.lines import Cron
from gorilla.wire.schedules import EXPRESSION_CHARS_MAX

_NAMED_SCHEDULES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_FIELDS: Final = (
    ("minute", 0, 59, ""),
    ("hour", 0, 23, ""),
    ("day", 1, 31, ""),
    ("month", 1, 12, "jan feb mar apr may jun jul aug sep oct nov dec"),
    ("weekday", 0, 7, "sun mon tue wed thu fri sat"),
)
"""The name of each field, its lowest and highest value, and the names of its values."""

_DAYS_IN_MONTHS: Final = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
_RANGE_PATTERN: Final = r"(?:\*|V-V)(?:/STEP)?|V"
_ITEM_PATTERNS: Final = {
    Cron.DEBIAN: _RANGE_PATTERN,
    Cron.CRONIE: rf"{_RANGE_PATTERN}|V?~V?(?:/STEP)?",
    Cron.BUSYBOX: _RANGE_PATTERN,
}
"""What each daemon understands between a field's commas. V stands for a number or a name."""

_ALL_DAYS: Final = frozenset(range(1, 32))
_ALL_WEEKDAYS: Final = frozenset(range(7))
_CLOCK_CHANGE_HOURS: Final = frozenset({21, 22, 23, 0, 1, 2, 3})


class TimeFields(NamedTuple):
    """The values of each field; ``is_either`` means that the day or the weekday must match."""

    minutes: frozenset[int]
    hours: frozenset[int]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    is_either: bool


def expand_schedule(schedule: str) -> TimeFields:
    """Return the values of a schedule's fields, however they are spelled.

    Raises:
        ValueError: The schedule is invalid, or has an extension such as ``L`` or a sixth field.

    """
    texts = _split_fields(schedule)
    if len(texts) != len(_FIELDS) or len(schedule) > EXPRESSION_CHARS_MAX:
        raise ValueError(
            f"the schedule is neither five fields of at most {EXPRESSION_CHARS_MAX} characters nor "
            "a name like @daily"
        )
    minutes, hours, days, months, weekdays = (
        _expand_field(text, *field) for text, field in zip(texts, _FIELDS, strict=True)
    )
    weekdays = frozenset(day % 7 for day in weekdays)
    is_either = not (texts[2].startswith("*") or texts[4].startswith("*"))
    if is_either and (days == _ALL_DAYS or weekdays == _ALL_WEEKDAYS):
        is_either, days, weekdays = False, _ALL_DAYS, _ALL_WEEKDAYS
    if not is_either and min(days) > max(_DAYS_IN_MONTHS[month - 1] for month in months):
        raise ValueError("the schedule is never due")
    return TimeFields(minutes, hours, days, months, weekdays, is_either)


def validate_schedule(schedule: str) -> None:
    """Raise ValueError if a schedule is invalid. Only a node judges ``L`` and ``#``."""
    if not re.search(r"(?i)#|(?<![a-z])lw?\b", schedule):
        expand_schedule(schedule)


def are_equal_schedules(one: str, other: str) -> bool:
    return normalize_schedule(one) == normalize_schedule(other)


def normalize_schedule(schedule: str) -> Hashable:
    """Return a key for comparing schedules; those with extensions are compared as text."""
    try:
        return expand_schedule(schedule)
    except ValueError:
        return tuple(_split_fields(schedule))


def identify_schedule(schedule: str) -> Hashable:
    """Return a key that is equal for the spellings that a node takes for one schedule."""
    try:
        minutes, hours, days, months, weekdays, is_either = expand_schedule(schedule)
    except ValueError:
        return normalize_schedule(schedule)
    dates = tuple(
        (month, day, _ALL_WEEKDAYS if is_either and day in days else weekdays)
        for month, day in product(sorted(months), sorted(_ALL_DAYS if is_either else days))
        if day <= _DAYS_IN_MONTHS[month - 1]
    )
    # A leading * decides what cron does when the clocks change.
    is_wildcard = any(text.startswith("*") for text in _split_fields(schedule)[:2])
    return minutes, hours, dates, is_wildcard and not hours.isdisjoint(_CLOCK_CHANGE_HOURS)


def find_dialect_error(schedule: str, cron: Cron) -> str:
    """Return what ``cron`` refuses or misreads in a line's five time fields or name, or "".

    Supercronic has many extensions, so only its plain numbers are judged.
    """
    if schedule.startswith("@"):
        is_known = schedule in {*_NAMED_SCHEDULES, "@reboot"}
        is_omitted = cron is Cron.SUPERCRONIC and schedule in {"@midnight", "@reboot"}
        return "" if is_known and not is_omitted else f"{schedule} is unknown; write five fields"
    for text, (name, lowest, highest, names) in zip(schedule.split(), _FIELDS, strict=True):
        last = highest - 1 if cron is Cron.BUSYBOX and name == "weekday" else highest
        values = {word: number for number, word in enumerate(names.split(), lowest)}
        allowed = range(lowest, last + 1)
        if not all(_is_understood(one, allowed, values, cron) for one in text.lower().split(",")):
            words = f" or names of three letters ({names[:3]} is {lowest})" if names else ""
            return (
                f"the {name} {text!r} is not understood; write values from {lowest} to {last}"
                f"{words}, rising ranges, and steps only after * or a range"
            )
    return ""


def _split_fields(schedule: str) -> list[str]:
    return _NAMED_SCHEDULES.get(schedule.lower(), schedule.lower()).replace("?", "*").split()


def _is_understood(item: str, allowed: range, names: Mapping[str, int], cron: Cron) -> bool:
    """Return whether ``cron`` reads an item of a field's list as its author meant it."""
    if cron is Cron.SUPERCRONIC:
        return not re.fullmatch(r"[0-9]{1,9}", item) or int(item) in allowed
    value = "|".join(["[0-9]{1,9}", *names])
    pattern = _ITEM_PATTERNS[cron].replace("V", f"(?:{value})").replace("STEP", "0*[1-9][0-9]*")
    if not re.fullmatch(pattern, item):
        return False
    words = re.findall(value, item.partition("/")[0])
    bounds = [names[word] if word in names else int(word) for word in words]
    ends_on_sunday = "sun" in names and bounds[1:] == [0]
    may_fall = cron is Cron.BUSYBOX or (cron is Cron.CRONIE and ends_on_sunday)
    return all(bound in allowed for bound in bounds) and (may_fall or bounds == sorted(bounds))


def _expand_field(text: str, name: str, lowest: int, highest: int, names: str) -> frozenset[int]:
    numbers = re.sub(r"(?<!sun)-sun\b", "-7", text) if name == "weekday" else text
    for number, word in enumerate(names.split(), lowest):
        numbers = re.sub(rf"\b{word}\b", str(number), numbers)
    values: set[int] = set()
    for item in numbers.replace("*", f"{lowest}-{highest}").split(","):
        found = re.fullmatch(r"(?a)(\d+)(?:-(\d+))?(?:/(0*[1-9]\d*))?", item)
        first, last = (
            (found[1], found[2] or (highest if found[3] else found[1])) if found else (1, 0)
        )
        if not (found and lowest <= int(first) <= int(last) <= highest):
            raise ValueError(
                f"the {name} {text!r} is not a list of numbers or rising ranges from {lowest} to "
                f"{highest}"
            )
        values.update(range(int(first), int(last) + 1, int(found[3] or 1)))
    return frozenset(values)
