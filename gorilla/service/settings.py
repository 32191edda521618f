"""The operator's settings for locks."""

import msgspec


class LockSettings(msgspec.Struct, frozen=True, kw_only=True):
    max_timeout_ms: int = 24 * 3600 * 1_000
    """Longest ttl; a longer one is lowered to it."""
    max_wait_ms: int = 300 * 1_000
    """Longest wait; a longer one is lowered to it."""
    request_deadline_s: float = 5.0
    """Time after which a request is given up (seconds)."""
    leader_grace_s: float = 2.0
    """Time for which a read waits while no leader is known (seconds); for commands see
    ``ProposalLimits``."""
