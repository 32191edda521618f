"""Parses a job's options (``schedule``, ``once_per``, ``once_for``) into fields and headers."""

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, tzinfo
from math import inf
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gorilla.client.errors import make_type_error
from gorilla.client.name_warnings import warn_if_suspicious_label, warn_once
from gorilla.client.periods import (
    describe_zone_doubt,
    label_of,
    parse_period,
    parse_zone,
    to_seconds,
    zone_name,
)
from gorilla.client.provenance import build_provenance_headers
from gorilla.text.quantities import HOUR_S, MINUTE_S
from gorilla.wire.job_provenance import JobProvenance
from gorilla.wire.lock_requests import SCHEDULE_OPTIONS
from gorilla.wire.schedules import (
    ATTEMPTS_MAX,
    EXPLICIT_START,
    PERIOD_HEADER,
    START_HEADER,
    UTC_OFFSET_HEADER,
    split_zone_prefix,
    validate_expression_length,
)

_LABEL_OPTIONS: Final = ("schedule", "once_per", "once_for")
_PERIOD_OPTIONS: Final = frozenset({"time_zone", "started_at"})
"""The options of a schedule that also go with ``once_per``."""


class Recurrence(Struct, frozen=True, kw_only=True):
    """When work is due: once in each period, at each due time of a schedule, or once for a label.

    A label (``once_for``) stays among the caller's options, and has neither a period nor fields
    here. The command line may pass an instance as ``schedule``, to an acquire or to
    ``jobs.register``, after it has replaced ``provenance``. With a label or a period, it passes
    only the option ``description``.

    Attributes:
        zone: The time zone, or None for this machine's zone.
        schedule_fields: The fields of a request that are the same at each start.
        started_at: The job's start time, or None to use the time of each acquire.
        is_explicit: Whether the user gave the start time.
        provenance: What each request says about itself. An empty machine or user is read from this
            process when the request is made.

    """

    period_s: int | None
    zone: tzinfo | None
    schedule_fields: dict[str, Any]
    started_at: datetime | None
    is_explicit: bool
    provenance: JobProvenance = JobProvenance()

    @property
    def is_plain_label(self) -> bool:
        """Whether the caller chose the label, so that the time of the start does not matter."""
        return self.period_s is None and not self.schedule_fields

    def start(self, *, is_keyed: bool = False) -> "Recurrence":
        """Fix the start time for all requests of an acquire that begins now.

        With ``is_keyed``, the caller may retry the request under its own idempotency key. The body
        must then stay the same, so the node supplies a schedule's start time.
        """
        needs_no_time = self.is_plain_label or (is_keyed and self.period_s is None)
        if self.started_at is not None or needs_no_time:
            return self
        return replace(self, started_at=datetime.now(UTC))  # noqa: TID251  schedulers go by the wall clock

    def build_fields(self) -> dict[str, Any]:
        """Return the fields of this start's requests."""
        moment = self.started_at
        if moment is None:
            return self.schedule_fields
        if self.period_s is not None:
            return {"once_for": label_of(self.period_s, moment, self.zone)}
        return {**self.schedule_fields, "started_at": moment.astimezone(UTC).isoformat()}

    def build_headers(self) -> dict[str, str]:
        """Return the headers of this start's requests."""
        headers = build_provenance_headers(self.provenance)
        if self.period_s is not None:
            return headers | {PERIOD_HEADER: str(self.period_s)}
        if self.is_explicit:
            headers[START_HEADER] = EXPLICIT_START
        if self.zone is None and self.started_at is not None:
            offset_s = time.localtime(self.started_at.timestamp()).tm_gmtoff
            hours, rest_s = divmod(abs(offset_s), HOUR_S)
            sign = "-" if offset_s < 0 else "+"
            headers[UTC_OFFSET_HEADER] = f"{sign}{hours:02}:{rest_s // MINUTE_S:02}"
        return headers

    def describe_zone_doubt(self) -> str | None:
        """Return why the zone that the client chose may not be the scheduler's, or None."""
        if self.zone or not self.schedule_fields:
            return None
        return describe_zone_doubt(self.schedule_fields["time_zone"])


def pop_and_parse_recurrence(options: dict[str, Any]) -> Recurrence:
    """Remove and parse the options of recurring work; at least one must be set.

    The command line passes a parsed :class:`Recurrence` as ``schedule``, so that several acquires
    share one start time that is not explicit.

    Raises:
        TypeError: A value has a wrong type.
        ValueError: A value is invalid, or does not go with the others; the message names it.

    """
    if isinstance(parsed := options.get("schedule"), Recurrence):
        del options["schedule"]
        return replace(parsed, provenance=_pop_description(options, parsed.provenance))
    _validate_combination({name for name, value in options.items() if value is not None})
    warn_if_suspicious_label(options.get("once_for"))
    fields = {
        name: _parse_option(name, value)
        for name in ("schedule", "once_per", *SCHEDULE_OPTIONS)
        if (value := options.pop(name, None)) is not None
    }
    zone, started_at = fields.pop("time_zone", None), fields.pop("started_at", None)
    if "schedule" in fields:
        # The prefix is sent as a field, which nodes of earlier releases understand too.
        prefix_zone, fields["schedule"] = fields["schedule"]
        try:
            fields["time_zone"] = zone_name(zone or prefix_zone)
            if zone and prefix_zone and (other := zone_name(prefix_zone)) != fields["time_zone"]:
                raise ValueError(f"contradicts the zone {other} in the schedule: leave one out")  # noqa: TRY301
        except ValueError as error:
            raise ValueError(f"time_zone: {error}") from None
        zone = zone or prefix_zone
    return Recurrence(
        period_s=fields.pop("once_per", None),
        zone=zone,
        schedule_fields=fields,
        started_at=started_at,
        is_explicit=started_at is not None,
        provenance=_pop_description(options, JobProvenance()),
    )


def _pop_description(options: dict[str, Any], provenance: JobProvenance) -> JobProvenance:
    if (description := options.pop("description", None)) is None:
        return provenance
    return replace(provenance, description=_parse_option("description", description))


def _validate_combination(given: set[str]) -> None:
    kinds = [name for name in _LABEL_OPTIONS if name in given]
    if len(kinds) > 1:
        raise ValueError(f"{kinds[0]}: makes the label, so leave out {kinds[1]}")
    for name in SCHEDULE_OPTIONS:
        needed = ("once_per", "schedule") if name in _PERIOD_OPTIONS else ("schedule",)
        if name in given and given.isdisjoint(needed):
            raise ValueError(f"{name}: requires {' or '.join(needed)}")
    if "description" in given and not kinds:
        raise ValueError(
            "description: requires schedule, once_per or once_for; other locks have a reason"
        )


def _parse_option(name: str, value: object) -> Any:  # noqa: ANN401
    types, words, parse = _OPTION_RULES[name]
    if not isinstance(value, types) or isinstance(value, bool) != (bool in types):
        raise make_type_error(name, words, value)
    try:
        return parse(value)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None


def _parse_schedule(text: str) -> tuple[tzinfo | None, str]:
    name, expression = split_zone_prefix(text)
    return None if name is None else parse_zone(name), validate_expression_length(expression)


def _parse_period_s(value: str | float | timedelta) -> int:
    period_s = parse_period(value)
    # A small number without a unit was probably meant as hours or days. With a period of seconds,
    # machines that start slightly apart would each run the job.
    if period_s < MINUTE_S and (isinstance(value, int) or str(value).isdecimal()):
        warn_once(
            f"once_per={value!r} means seconds. Write the unit, like '{period_s}s' or '{period_s}h'"
        )
    return period_s


def _parse_grace_s(value: str | float | timedelta) -> float:
    seconds = to_seconds(value)
    if not 0 < seconds < inf:
        raise ValueError("must be more than 0 seconds")
    return seconds


def _require_time_zone(moment: datetime) -> datetime:
    if moment.utcoffset() is None:
        raise ValueError("must have a time zone; astimezone() gives it that of this machine")
    return moment


def _validate_attempts(count: int) -> int:
    if not 1 <= count <= ATTEMPTS_MAX:
        raise ValueError(f"must be 1 to {ATTEMPTS_MAX}")
    return count


class _OptionRule(NamedTuple):
    types: tuple[type, ...]
    description: str
    parse: Callable[[Any], object]


_DURATION_TYPE: Final = ((str, int, float, timedelta), "a length of time, like '1d'")

_OPTION_RULES: Final = {
    "schedule": _OptionRule((str,), "a cron expression, like '0 22 * * *'", _parse_schedule),
    "once_per": _OptionRule(*_DURATION_TYPE, _parse_period_s),
    "time_zone": _OptionRule((str, tzinfo), "a name or a tzinfo", parse_zone),
    "started_at": _OptionRule((datetime,), "a datetime", _require_time_zone),
    "grace": _OptionRule(*_DURATION_TYPE, _parse_grace_s),
    "skip_overdue": _OptionRule((bool,), "True or False", bool),
    "description": _OptionRule((str,), "a string", str),
    "attempts": _OptionRule((int,), "an integer", _validate_attempts),
}
