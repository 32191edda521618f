"""The bodies for pausing a job."""

from gorilla.wire.bodies import Milliseconds, Timestamp, WireBody


class PauseBody(WireBody, frozen=True, kw_only=True):
    """The pause of a job: its starts are skipped, and its due times are not missed."""

    until: Timestamp
    """When the pause ends by itself."""
    until_ms: Milliseconds
    by: str
    """Who paused the job; empty if not known."""
    reason: str
    """Why the job was paused; empty if not given."""
