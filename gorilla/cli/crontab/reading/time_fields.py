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
    # "0 0 13 * fri" is due on each 13th and on each Friday, so "0 0 1-31 * fri" is due daily.
    is_either = not (texts[2].startswith("*") or texts[4].startswith("*"))
    has_full_field = days == _ALL_DAYS or weekdays == _ALL_WEEKDAYS
    if is_either and has_full_field:
        is_either, days, weekdays = False, _ALL_DAYS, _ALL_WEEKDAYS
    if not is_either and min(days) > max(_DAYS_IN_MONTHS[month - 1] for month in months):
        raise ValueError("the schedule is never due")
    return TimeFields(minutes, hours, days, months, weekdays, is_either)


def validate_schedule(schedule: str) -> None:
    """Raise ValueError if a schedule is invalid. Only a node judges ``L`` and ``#``."""
    if not re.search(r"(?i)#|(?<![a-z])lw?\b", schedule):
        expand_schedule(schedule)


def are_equal_schedules(schedule: str, other: str) -> bool:
    return normalize_schedule(schedule) == normalize_schedule(other)


def normalize_schedule(schedule: str) -> Hashable:
    """Return a key for comparing schedules; those with extensions are compared as text."""
    try:
        return expand_schedule(schedule)
    except ValueError:
        return tuple(_split_fields(schedule))


def identify_schedule(schedule: str) -> Hashable:
    """Return a key that is equal for the spellings that a node takes for one schedule."""
    try:
        fields = expand_schedule(schedule)
    except ValueError:
        return normalize_schedule(schedule)
    # A leading * decides what cron does when the clocks change.
    is_wildcard = any(text.startswith("*") for text in _split_fields(schedule)[:2])
    meets_clock_changes = not fields.hours.isdisjoint(_CLOCK_CHANGE_HOURS)
    return fields.minutes, fields.hours, _list_dates(fields), is_wildcard and meets_clock_changes


def _list_dates(fields: TimeFields) -> tuple[tuple[int, int, frozenset[int]], ...]:
    """Return each month and day that can be due, with the weekdays on which it is."""
    dates = []
    for month, day in product(sorted(fields.months), sorted(_ALL_DAYS)):
        if day > _DAYS_IN_MONTHS[month - 1]:
            continue
        is_listed = day in fields.days
        if is_listed and fields.is_either:
            dates.append((month, day, _ALL_WEEKDAYS))
        elif is_listed or fields.is_either:
            dates.append((month, day, fields.weekdays))
    return tuple(dates)


def find_dialect_error(schedule: str, cron: Cron) -> str:
    """Return what ``cron`` refuses or misreads in a line's five time fields or name, or "".

    Supercronic has many extensions, so only its plain numbers are judged.
    """
    if schedule.startswith("@"):
        return "" if _knows_name(cron, schedule) else f"{schedule} is unknown; write five fields"
    for text, field in zip(schedule.split(), _FIELDS, strict=True):
        if error := _find_field_error(text, field, cron):
            return error
    return ""


def _knows_name(cron: Cron, name: str) -> bool:
    if name in {"@midnight", "@reboot"}:
        return cron is not Cron.SUPERCRONIC
    return name in _NAMED_SCHEDULES


def _find_field_error(text: str, field: tuple[str, int, int, str], cron: Cron) -> str:
    name, lowest, highest, names = field
    if cron is Cron.BUSYBOX and name == "weekday":
        highest -= 1  # its Sunday is only 0
    values = {word: number for number, word in enumerate(names.split(), lowest)}
    allowed = range(lowest, highest + 1)
    if all(_is_understood(item, allowed, values, cron) for item in text.lower().split(",")):
        return ""
    words = f" or names of three letters ({names[:3]} is {lowest})" if names else ""
    return (
        f"the {name} {text!r} is not understood; write values from {lowest} to {highest}"
        f"{words}, rising ranges, and steps only after * or a range"
    )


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
    if not all(bound in allowed for bound in bounds):
        return False
    if bounds == sorted(bounds):
        return True
    # Busybox reads any falling range, like 22-2. Cronie reads only those like fri-sun.
    ends_on_sunday = "sun" in names and bounds[1:] == [0]
    if cron is Cron.CRONIE:
        return ends_on_sunday
    return cron is Cron.BUSYBOX


def _expand_field(text: str, name: str, lowest: int, highest: int, names: str) -> frozenset[int]:
    numbers = text
    if name == "weekday":
        numbers = re.sub(r"(?<!sun)-sun\b", "-7", text)  # so that fri-sun rises
    for number, word in enumerate(names.split(), lowest):
        numbers = re.sub(rf"\b{word}\b", str(number), numbers)
    values: set[int] = set()
    for item in numbers.replace("*", f"{lowest}-{highest}").split(","):
        item_values = _expand_item(item, lowest, highest)
        if item_values is None:
            raise ValueError(
                f"the {name} {text!r} is not a list of numbers or rising ranges from {lowest} to "
                f"{highest}"
            )
        values.update(item_values)
    return frozenset(values)


def _expand_item(item: str, lowest: int, highest: int) -> range | None:
    """Return the values of ``5``, ``5-20``, ``5-20/3`` or ``5/3``; None if the item is invalid."""
    found = re.fullmatch(r"(?a)(\d+)(?:-(\d+))?(?:/(0*[1-9]\d*))?", item)
    if found is None:
        return None
    first = int(found[1])
    if found[2]:
        last = int(found[2])
    elif found[3]:
        last = highest
    else:
        last = first
    if not lowest <= first <= last <= highest:
        return None
    return range(first, last + 1, int(found[3] or 1))
