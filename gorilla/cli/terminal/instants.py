"""Parses dates and times that users enter on the command line."""

import re
from datetime import UTC, date, datetime, timedelta, timezone
from typing import TYPE_CHECKING, Final, NamedTuple

import click
from typing_extensions import override

from gorilla.cli.terminal.times import wall_clock_now
from gorilla.values.durations import find_ambiguity_hint, normalize_duration_text, parse_duration_s

TIME_EXAMPLES: Final = "use 2025-05-04T03:12:00, 03:12, or 2h for two hours ago"

_DAY: Final = timedelta(days=1)
_SECOND: Final = timedelta(seconds=1)
_NOON_HOUR: Final = 12
_API_TIME_RESOLUTION: Final = timedelta(milliseconds=1)
"""The time resolution of the API. The last instant of a day or second is this much earlier than the
start of the next one."""

_REGEX_FLAGS: Final = re.ASCII | re.IGNORECASE
_DATE_PATTERN: Final = r"(?P<date>[0-9]{4}([-/.])[0-9]{1,2}\2[0-9]{1,2}|today|yesterday)"
_TIME_OF_DAY_PATTERN: Final = (
    r"(?P<hour>[0-9]{1,2})(?::(?P<minute>[0-5][0-9])(?::(?P<second>[0-5][0-9])"
    r"(?:[.,](?P<fraction>[0-9]{1,9}))?)?|(?= ?[ap]\.?m))(?: ?(?P<half>[ap])\.?m\.?)?"
)
_UTC_OFFSET_PATTERN: Final = r"[0-9]{2}(?::?[0-9]{2})?"
_UTC_ZONE_PATTERN: Final = r"Z|(?:UTC|GMT)(?:[+-](?:[0-9]|[0-9]{1,2}:[0-9]{2}|[0-9]{2}|[0-9]{4}))?"
_INSTANT_PATTERN: Final = re.compile(
    rf"(?:{_DATE_PATTERN}(?:T|,? (?:at )?))?{_TIME_OF_DAY_PATTERN}"
    rf"(?: ?(?P<zone>{_UTC_ZONE_PATTERN}|[+-]{_UTC_OFFSET_PATTERN}))?",
    _REGEX_FLAGS,
)
# No negative offset: in 2025-05-04-03:12, the last part is a time of day, not a time zone.
_WHOLE_DAY_PATTERN: Final = re.compile(
    rf"{_DATE_PATTERN}(?: ?(?P<zone>{_UTC_ZONE_PATTERN}|\+{_UTC_OFFSET_PATTERN}))?", _REGEX_FLAGS
)
_SIGNED_OFFSET_PATTERN: Final = re.compile(r"([+-])([0-9]{1,2}):?([0-9]{2})?$")
_UTC_OFFSET_RANGE: Final = (timedelta(hours=-12), timedelta(hours=14))
"""The smallest and the largest offset from UTC that exist."""

_UNIX_TIME_PATTERN: Final = re.compile(r"@?(1[0-9]{9})([0-9]{3})?", re.ASCII)
_RELATIVE_TIME_PATTERN: Final = re.compile(r"-(.*[a-z])|(.*[a-z]) ago|(.*[a-z])", _REGEX_FLAGS)

_MONTHS: Final = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september",
    "october", "november", "december",
)  # fmt: skip
_WEEKDAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_NAMED_MONTH_PATTERNS: Final = (
    r"(?P<day>\d{1,2})\.?[ /-](?P<month>[a-z]{3,})\.?[ /-](?P<year>\d{4})(?:,?[ :](?P<rest>.+))?",
    r"(?P<month>[a-z]{3,}) (?P<day>\d{1,2}),? (?P<year>\d{4})(?:,? (?P<rest>.+))?",
    r"(?P<month>[a-z]{3,}) (?P<day>\d{1,2}) (?P<rest>\d+:.+?)(?: (?P<year>\d{4}))?",
)
"""Patterns for dates with month names, as HTTP, web servers, ``date`` and syslog print them."""
_COMPACT_ISO_PATTERN: Final = r"(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)"

_YEAR_LAST_PATTERN: Final = re.compile(
    r"([0-9]{1,2})([-/. ])([0-9]{1,2})\2([0-9]{4})(?![0-9]).*", re.ASCII
)
_NAMED_ZONE_PATTERN: Final = re.compile(
    r"[0-9][0-9T :./-]*:[0-9]{2} ?(?![ap]m)[a-z]{2,}[a-z/_]*", _REGEX_FLAGS
)


class ParsedTime(NamedTuple):
    """A point in time, or a period of one whole second or day, in UTC."""

    begins: datetime
    ends: datetime | None = None
    """The last instant of the second or day, or None for a point in time."""

    @property
    def is_day(self) -> bool:
        return self.ends is not None and self.ends - self.begins > _SECOND


def parse_moment(text: str, now: datetime) -> ParsedTime:
    """Parse a point in time, in UTC unless the text has an offset.

    Examples: ``2025-05-04T03:12:00``, ``2025-05-04 03:12:00 UTC``, ``2025-05-04``, ``yesterday
    3:12``, ``03:12`` (the most recent one), ``03:12+01:00``, ``2h`` (two hours ago), ``now``.

    Raises:
        ValueError: The text is invalid or ambiguous.

    """
    typed = normalize_duration_text(text)
    try:
        typed = _normalize_date(typed, now)
        return _parse_normalized_time(typed, now)
    except (ValueError, OverflowError) as error:
        remedy = _suggest_correction(typed)
        advice = f": {remedy}" if remedy else f"; {TIME_EXAMPLES}"
        raise ValueError(f"{text!r} is not a time{advice}") from error


def _normalize_date(time_text: str, now: datetime) -> str:
    """Rewrite a date printed by another program (month names, weekdays) as ``2025-05-04``."""
    first, _, after = time_text.partition(" ")
    weekday = _find_name_index(first.removesuffix(","), _WEEKDAYS)
    text = re.sub(
        rf"\A{_COMPACT_ISO_PATTERN}", r"\1-\2-\3T\4:\5:\6", after if weekday else time_text
    )
    found = next(
        filter(None, (re.fullmatch(form, text, _REGEX_FLAGS) for form in _NAMED_MONTH_PATTERNS)),
        None,
    )
    if found and (month := _find_name_index(found["month"], _MONTHS)):
        day = int(found["day"])
        tomorrow = now + _DAY  # tomorrow has begun in some time zones
        year = found["year"] or tomorrow.year - ((month, day) > (tomorrow.month, tomorrow.day))
        text = f"{year}-{month}-{day} {found['rest'] or ''}".rstrip()
    if weekday:
        dated = re.match(r"\d{4}-\d+-\d+", text)
        if dated is None or _parse_date(dated[0], now).isoweekday() != weekday:
            raise ValueError(time_text)
    return text


def _find_name_index(word: str, names: tuple[str, ...]) -> int:
    """Return the 1-based index of a name or its three-letter abbreviation, or 0 if none matches."""
    return next((at for at, name in enumerate(names, 1) if word.lower() in {name, name[:3]}), 0)


def _parse_normalized_time(time_text: str, now: datetime) -> ParsedTime:
    if time_text.lower() == "now":
        return ParsedTime(now)
    if found := _INSTANT_PATTERN.fullmatch(time_text):
        begins = _build_instant(found, now).astimezone(UTC)
        is_second = found["second"] and not found["fraction"]
        return ParsedTime(begins, begins + (_SECOND - _API_TIME_RESOLUTION) if is_second else None)
    if found := _WHOLE_DAY_PATTERN.fullmatch(time_text):
        zone = _parse_zone(found["zone"])
        day = _parse_date(found["date"], now.astimezone(zone))
        begins = datetime(day.year, day.month, day.day, tzinfo=zone).astimezone(UTC)
        return ParsedTime(begins, begins + (_DAY - _API_TIME_RESOLUTION))
    if found := _UNIX_TIME_PATTERN.fullmatch(time_text):
        begins = datetime.fromtimestamp(int(found[1]), UTC)
        if found[2]:
            return ParsedTime(begins + int(found[2]) * _API_TIME_RESOLUTION)
        return ParsedTime(begins, begins + (_SECOND - _API_TIME_RESOLUTION))
    if found := _RELATIVE_TIME_PATTERN.fullmatch(time_text):
        return ParsedTime(
            now - timedelta(seconds=parse_duration_s(found[1] or found[2] or found[3]))
        )
    raise ValueError(time_text)


def _build_instant(match: re.Match[str], now: datetime) -> datetime:
    hour, minute, second = (int(match[name] or 0) for name in ("hour", "minute", "second"))
    if half := match["half"]:
        if not 1 <= hour <= _NOON_HOUR:
            raise ValueError(hour)
        hour = hour % _NOON_HOUR + (_NOON_HOUR if half in "pP" else 0)
    zoned_now = now.astimezone(_parse_zone(match["zone"]))
    day = _parse_date(match["date"] or "today", zoned_now)
    moment = zoned_now.replace(
        year=day.year, month=day.month, day=day.day, hour=hour, minute=minute, second=second,
        microsecond=int((match["fraction"] or "")[:6].ljust(6, "0")),
    )  # fmt: skip
    return moment if match["date"] or moment <= now else moment - _DAY


def _parse_date(time_text: str, zoned_now: datetime) -> date:
    if time_text[0].isdigit():
        return date(*map(int, re.split(r"\D", time_text)))
    return zoned_now.date() - (_DAY if time_text.lower() == "yesterday" else timedelta())


def _parse_zone(time_text: str | None) -> timezone:
    found = _SIGNED_OFFSET_PATTERN.search(time_text or "")
    if found is None:
        return UTC
    ahead = timedelta(hours=int(found[2]), minutes=int(found[3] or 0))
    ahead = -ahead if found[1] == "-" else ahead
    if not _UTC_OFFSET_RANGE[0] <= ahead <= _UTC_OFFSET_RANGE[1] or ahead % timedelta(minutes=15):
        raise ValueError(time_text)
    return timezone(ahead)


def _suggest_correction(time_text: str) -> str:
    """Return a hint for an ambiguous time, or an empty string if the text is meaningless."""
    if found := _YEAR_LAST_PATTERN.fullmatch(time_text):
        first, _, second, year = found.groups()
        days = dict.fromkeys(((second, first), (first, second)))
        readings = [
            day for month, number in days if (day := _iso_date_or_empty(year, month, number))
        ]
        return f"use {' or '.join(readings)}" if readings else ""
    if _RELATIVE_TIME_PATTERN.fullmatch(time_text) and (remedy := find_ambiguity_hint(time_text)):
        return remedy
    return (
        "use an offset from UTC, as in 03:12+01:00"
        if _NAMED_ZONE_PATTERN.fullmatch(time_text)
        else ""
    )


def _iso_date_or_empty(year: str, month: str, day: str) -> str:
    try:
        return date(int(year), int(month), int(day)).isoformat()
    except ValueError:
        return ""


def format_instant(moment: datetime) -> str:
    """Format a time in UTC, with the local time if that differs."""
    text = f"{moment:%Y-%m-%d %H:%M:%S} UTC"
    try:
        here = moment.astimezone()
    except OverflowError:  # the year after 9999, or before 1
        return text
    return f"{text} ({here.isoformat(' ', 'seconds')} here)" if here.utcoffset() else text


if TYPE_CHECKING:
    _MomentType = click.ParamType[ParsedTime]
else:
    _MomentType = click.ParamType  # older versions of click take no parameter


class _InstantType(_MomentType):
    name = "time"

    @override
    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> ParsedTime:
        try:
            return parse_moment(str(value), wall_clock_now())
        except ValueError as error:
            self.fail(str(error), param, ctx)


INSTANT_TYPE: Final = _InstantType()
"""The type of an option that is a point in time or a whole day."""
