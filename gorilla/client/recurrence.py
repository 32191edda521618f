"""Parses the options of recurring work (``schedule``, ``once_per``) into request fields."""

from datetime import UTC, datetime, timedelta, tzinfo
from math import inf
from typing import Any, Final

from msgspec import Struct

from gorilla.client.errors import make_type_error
from gorilla.client.name_warnings import warn_once
from gorilla.client.periods import label_of, parse_period, parse_zone, to_seconds, zone_name
from gorilla.text.quantities import MINUTE_S
from gorilla.wire.schedules import validate_expression_length

_DURATION_OPTION_TYPE: Final = ((str, int, float, timedelta), "a length of time, like '1d'")


class Recurrence(Struct, frozen=True, kw_only=True):
    """When work is due: once in each period, or at each due time of a schedule.

    Attributes:
        zone: The time zone, or None for this machine's zone.
        schedule_fields: The fields of a request that are the same at each start.
        started_at: The job's start time, or None to use the time of each acquire.

    """

    period_s: int | None
    zone: tzinfo | None
    schedule_fields: dict[str, Any]
    started_at: datetime | None

    def start(self, *, is_keyed: bool = False) -> dict[str, Any]:
        """Return the fields for all requests of an acquire that begins now.

        With ``is_keyed``, the caller may retry the request under its own idempotency key. The body
        must then stay the same, so the node supplies the start time.
        """
        moment = self.started_at or datetime.now(UTC)  # noqa: TID251  schedulers go by the wall clock
        if self.period_s is not None:
            return {"once_for": label_of(self.period_s, moment, self.zone)}
        if is_keyed and self.started_at is None:
            return self.schedule_fields
        return {**self.schedule_fields, "started_at": moment.astimezone(UTC).isoformat()}


def pop_and_parse_recurrence(options: dict[str, Any]) -> Recurrence:
    """Remove and parse the options of recurring work; at least one must be set.

    Raises:
        TypeError: A value has a wrong type.
        ValueError: A value is invalid, or does not go with the others; the message names it.

    """
    kinds = [name for name in ("schedule", "once_per", "once_for") if options.get(name) is not None]
    if len(kinds) > 1:
        raise ValueError(f"{kinds[0]}: makes the label, so leave out {kinds[1]}")
    for name, needed in (
        ("time_zone", ("once_per", "schedule")),
        ("started_at", ("once_per", "schedule")),
        ("grace", ("schedule",)),
    ):
        if options.get(name) is not None and set(needed).isdisjoint(kinds):
            raise ValueError(f"{name}: requires {' or '.join(needed)}")

    def take(name: str, types: Any, words: str, read: Any) -> Any:  # noqa: ANN401
        value = options.pop(name, None)
        if isinstance(value, bool) or not isinstance(value, (*types, type(None))):
            raise make_type_error(name, words, value)
        try:
            return None if value is None else read(value)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None

    schedule = take(
        "schedule", (str,), "a cron expression, like '0 22 * * *'", validate_expression_length
    )
    zone = take("time_zone", (str, tzinfo), "a name or a tzinfo", parse_zone)
    fields = {"schedule": schedule, "grace": take("grace", *_DURATION_OPTION_TYPE, _parse_grace_s)}
    if schedule is not None:
        try:
            fields["time_zone"] = zone_name(zone)
        except ValueError as error:
            raise ValueError(f"time_zone: {error}") from None
    return Recurrence(
        period_s=take("once_per", *_DURATION_OPTION_TYPE, _parse_period_s),
        zone=zone,
        schedule_fields={name: value for name, value in fields.items() if value is not None},
        started_at=take("started_at", (datetime,), "a datetime", _require_time_zone),
    )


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
