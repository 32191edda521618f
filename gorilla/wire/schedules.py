"""The body fields and the headers with which an acquire request declares its job's schedule.

Only their form is validated here. The node evaluates the schedule, so clients need no cron library.
This module also shows a scheduled run's label, ``2026-12-29T08:41Z [* * * * *]``, as a due time.
"""

import re
from datetime import UTC, datetime
from typing import Annotated, Final

from msgspec import Meta

from gorilla.wire.fields import FieldRuleError, ParsedBy, bounded_int, one_of, parse_json_string

EXPRESSION_CHARS_MAX: Final = 200
ZONE_CHARS_MAX: Final = 64
_TIME_CHARS_MAX: Final = 40

PERIOD_HEADER: Final = "Gorilla-Period"
"""The header that states a job's period in seconds. It is not a body field, because nodes of 0.3.0
refuse unknown fields."""

PERIOD_S_MAX: Final = 366 * 24 * 3600

parse_period_header: Final = bounded_int(1, PERIOD_S_MAX)

ATTEMPTS_MAX: Final = 10

UTC_OFFSET_HEADER: Final = "Gorilla-Utc-Offset"
"""The header with the UTC offset of the client's machine at the job's start, like ``+05:30``."""
UTC_OFFSET_PATTERN: Final = r"^[+-]([01][0-9]|2[0-3]):[0-5][0-9]$"

START_HEADER: Final = "Gorilla-Start"
EXPLICIT_START: Final = "explicit"
"""The value of :data:`START_HEADER` if the user gave the job's start time."""

parse_start_header: Final = one_of(EXPLICIT_START)

# The pattern is compiled on use: most programs never show a label.
SCHEDULED_LABEL_PATTERN: Final = (
    r"(?P<due>[0-9]{4}-[0-9-]{5}T[0-9:]{5,8}(?:Z|[+-][0-9]{4})?) "
    r"\[(?P<schedule>[0-9*,/-]+(?: [0-9A-Z*,/#-]+){4,5})\]"
)


def parse_utc_offset_minutes(text: str) -> int:
    """Parse a UTC offset like ``+05:30``."""
    if not re.fullmatch(UTC_OFFSET_PATTERN, text):
        raise FieldRuleError("must be an offset from UTC, like +05:30 or -08:00")
    return int(text[:3]) * 60 + int(text[0] + text[4:])


def split_zone_prefix(schedule: str) -> tuple[str | None, str]:
    """Return the zone of a leading ``CRON_TZ=`` or ``TZ=`` (or None), and the cron expression."""
    found = re.fullmatch(r"\s*(?:CRON_)?TZ=(\S*)\s*(.*)", schedule, re.DOTALL)
    return (found[1], found[2]) if found else (None, schedule)


def format_due_time(label: str, due_at: str = "", *, with_schedule: bool = False) -> str:
    """Return the due time that ``label`` stands for, or "" if a user chose the label.

    Unless a job runs every hour, its labels have its local time, and don't say in which zone.

    Args:
        due_at: The due time as a timestamp of the API, if known; the result is then always in UTC.
        with_schedule: Whether to add the cron expression, which tells two schedules apart.

    """
    found = re.fullmatch(SCHEDULED_LABEL_PATTERN, label)
    if found is None:
        return ""
    try:
        due = datetime.fromisoformat(f"{due_at}Z" if due_at else found["due"])
        text = f"{due.astimezone(UTC):%F %T} UTC" if due.tzinfo else f"{due:%F %T} local time"
    except (ValueError, OverflowError):
        return ""
    return f"{text} ({found['schedule']})" if with_schedule else text


def describe_label(label: str) -> str:
    """Name the work of a label in a sentence: ``the run due …``, or else the label in quotes."""
    due = format_due_time(label)
    return f"the run due {due}" if due else repr(label)


def validate_expression_length(text: str) -> str:
    """Check the length of a cron expression."""
    if not 0 < len(text.strip()) <= len(text) <= EXPRESSION_CHARS_MAX:
        raise FieldRuleError(f"must have 1 to {EXPRESSION_CHARS_MAX} characters")
    return text


def _parse_zone_name(raw: bytes) -> str:
    name = parse_json_string(raw)
    if not 0 < len(name) <= ZONE_CHARS_MAX:
        raise FieldRuleError(f"must have 1 to {ZONE_CHARS_MAX} characters")
    return name


def _parse_started_at_ms(raw: bytes) -> int:
    text = parse_json_string(raw)
    try:
        moment = datetime.fromisoformat(text[: _TIME_CHARS_MAX + 1])
        started_ms = round(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1_000)
    except ValueError:
        started_ms = -1
    # A date alone would mean midnight, and so select the previous day's due time.
    if started_ms < 0 or len(text) > _TIME_CHARS_MAX or ":" not in text:
        raise FieldRuleError("must be a date and a time since 1970, like 2025-05-04T22:00:00Z")
    return started_ms


CronExpression = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=EXPRESSION_CHARS_MAX,
        description="A cron expression, or a name such as @daily. The request is for the latest "
        "due time at or before startedAt, and is refused with already_done if a run for that due "
        "time has succeeded. Works like onceFor, and excludes it. A prefix like "
        "CRON_TZ=Europe/Berlin overrides timeZone.",
        examples=["0 22 * * *"],
    ),
    ParsedBy(lambda raw: validate_expression_length(parse_json_string(raw))),
]
TimeZone = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=ZONE_CHARS_MAX,
        description="The time zone of schedule, by its IANA name. Default: UTC.",
        examples=["Europe/Berlin"],
    ),
    ParsedBy(_parse_zone_name),
]
StartedAtTimestamp = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=_TIME_CHARS_MAX,
        description="When the scheduler started the job (RFC 3339; UTC if it has no offset). Send "
        "the same time with every request of one wait. At most an hour ahead of the cluster's "
        "clock. Default: now.",
        examples=["2025-05-04T22:00:01+02:00"],
    ),
    ParsedBy(_parse_started_at_ms),
]
