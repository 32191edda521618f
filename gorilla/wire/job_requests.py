"""The request body that registers a job."""

from msgspec import UNSET, UnsetType

from gorilla.wire.bodies import Owner, WireBody
from gorilla.wire.lock_requests import GraceSeconds
from gorilla.wire.schedules import CronExpression, TimeZone


class RegisterJobBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A job's schedule, as its starts will state it."""

    owner: Owner
    schedule: CronExpression
    time_zone: TimeZone | UnsetType = UNSET
    grace: GraceSeconds | UnsetType = UNSET
