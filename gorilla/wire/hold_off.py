"""Bodies for the hold-off: the period after a restore in which no lock is granted."""

from gorilla.wire.bodies import Milliseconds, Owner, Reason, Seconds, Timestamp, WireBody


class HoldOffBody(WireBody, frozen=True, kw_only=True):
    """The remaining period after a restore in which no lock is granted."""

    ends_at: Timestamp
    """When the hold-off is expected to end; time without a leader does not count towards it."""
    ends_at_ms: Milliseconds
    remaining: Seconds
    """Seconds until endsAt."""
    sentence: str
    """A human-readable explanation of the hold-off: its cause, when it ends, and what to do."""


class EndHoldOffBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to end the hold-off after a restore early."""

    owner: Owner
    """The name of the requester, which is recorded."""
    reason: Reason
    """The reason for the request, which is recorded."""


class HoldOffReportBody(WireBody, frozen=True, kw_only=True):
    """The result of ending the hold-off."""

    shortened: bool
    """Whether this request shortened the hold-off."""
    hold_off: HoldOffBody | None
    """The remaining hold-off, or null if locks are granted again. A remaining hold-off lasts until
    the last keepalive of a restored session has expired."""
