"""The bodies for pausing a job."""

from typing import Annotated, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import Milliseconds, Owner, Reason, Timestamp, WireBody
from gorilla.wire.fields import FieldRuleError, ParsedBy, parse_timeout_ms

PAUSE_S_MAX: Final = 30 * 24 * 3_600


def parse_pause_ms(raw: bytes) -> int:
    """Parse the duration of a pause. One that is too long is rejected, as it would end early."""
    duration_ms = parse_timeout_ms(raw)
    if duration_ms > PAUSE_S_MAX * 1_000:
        raise FieldRuleError(
            f"must be at most {PAUSE_S_MAX} seconds (30 days); pause the job again later"
        )
    return duration_ms


class PauseJobBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to pause a job."""

    duration: Annotated[
        Annotated[int, Meta(ge=1, le=PAUSE_S_MAX)]
        | Annotated[float, Meta(gt=0, le=PAUSE_S_MAX)]
        | Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,5}$")],
        ParsedBy(parse_pause_ms),
    ] = msgspec.field(name="for")
    """The duration of the pause in seconds, from now; at most 30 days."""
    by: Owner | UnsetType = UNSET
    """Who pauses the job, for the record."""
    reason: Reason | UnsetType = UNSET
    """Why the job is paused. It is shown with the job, and to its refused starts."""


class PauseBody(WireBody, frozen=True, kw_only=True):
    """The pause of a job: its starts are skipped, and its due times are not missed."""

    until: Timestamp
    """When the pause ends by itself."""
    until_ms: Milliseconds
    by: str
    """Who paused the job; empty if not known."""
    reason: str
    """Why the job was paused; empty if not given."""
