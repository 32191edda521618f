"""Converts between the ttl promised to a holder and the lease's deadline in the cluster.

A holder measures its ttl on its own clock, the cluster on the leader's. The lease lasts longer than
promised, by the rate at which the two clocks may drift apart, so a holder with a slow clock never
relies on an expired lease.
"""

from typing import Final

from gorilla.domain.limits import CLOCK_DRIFT_PPM

_MILLION: Final = 1_000_000


def deadline_ms(now_ms: int, ttl_ms: int) -> int:
    """Return the cluster time at which a lease granted at ``now_ms`` for ``ttl_ms`` expires."""
    return now_ms + ttl_ms + -(-ttl_ms * CLOCK_DRIFT_PPM // _MILLION)


def remaining_ms(now_ms: int, expires_at_ms: int) -> int:
    """Return the time for which a holder may still rely on a lease, never less than 0.

    This is the inverse of :func:`deadline_ms`, rounded down. A fresh lease has exactly its ttl, and
    for the holder, whose clock may be slow, it ends before it does for the cluster.
    """
    return max(0, (expires_at_ms - now_ms) * _MILLION // (_MILLION + CLOCK_DRIFT_PPM))
