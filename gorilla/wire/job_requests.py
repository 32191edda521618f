"""The bodies with which a machine registers a job's schedule, or leaves it."""

from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import Name, Owner, WireBody
from gorilla.wire.fields import ParsedBy, parse_owner_field
from gorilla.wire.lock_requests import GraceSeconds
from gorilla.wire.schedules import CronExpression, TimeZone


class RegisterJobBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A job's schedule, as its starts will state it."""

    owner: Owner
    schedule: CronExpression
    time_zone: TimeZone | UnsetType = UNSET
    grace: GraceSeconds | UnsetType = UNSET


class LeaveJobBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A machine's statement that it no longer starts a job."""

    owner: Owner
    machine: Annotated[Name, ParsedBy(parse_owner_field)]
    """The caller's machine, which the header Gorilla-Machine must name too."""
    schedule: (
        Annotated[
            CronExpression,
            Meta(description="Leave only this schedule, instead of all schedules of the job."),
        ]
        | UnsetType
    ) = UNSET


class DepartureBody(WireBody, frozen=True, kw_only=True):
    """What has changed because a machine left a job, or was dismissed."""

    left: tuple[str, ...]
    """The schedules that the machine, or the caller's user on it, has now left. Empty if it started
    none, or had left them before."""
    ended: tuple[str, ...]
    """Those schedules that have ended, because no other machine or user starts them."""
