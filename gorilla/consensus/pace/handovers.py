"""When a leader counts as slow, and how often slow leaders hand over."""

import math
from collections.abc import Mapping
from typing import Final

from gorilla.consensus.pace.samples import SLOWER_FACTOR
from gorilla.consensus.pace.signals import HandoverCount, Report

SYNC_S_MAX: Final = 0.1
"""Sync time up to which a disk never counts as slow (seconds)."""

PAUSE_S_MIN: Final = 15.0
PAUSE_S_MAX: Final = 480.0
"""The pause after a handover doubles with each handover in a row, within these bounds (seconds)."""

QUIET_S: Final = 60.0
"""Time for which a leader must be fast before the pauses begin again at their minimum (seconds)."""

_DOUBLINGS_MAX: Final = 16


def _is_far_slower(sync_s: float, other_sync_s: float | None) -> bool:
    """Return whether a disk is far slower than another, whose sync time may be unknown."""
    return other_sync_s is not None and sync_s > max(SYNC_S_MAX, SLOWER_FACTOR * other_sync_s)


def find_faster_followers(sync_s: float, reports: Mapping[str, Report]) -> list[str]:
    """Return the followers that keep up, and whose syncs are far faster than ``sync_s``."""
    return [
        follower
        for follower, report in sorted(reports.items())
        if _is_far_slower(sync_s, report.sync_s) and not report.is_lagging
    ]


def find_slower_followers(sync_s: float | None, reports: Mapping[str, Report]) -> list[str]:
    """Return the followers whose syncs are far slower than ``sync_s``."""
    return [
        follower
        for follower, report in reports.items()
        if _is_far_slower(report.sync_s or 0.0, sync_s)
    ]


class HandoverPauses:
    """Spaces out the handovers of slow leaders, because slowness may follow the leadership.

    The nodes pass the count on, so the pause applies to the next leader too.
    """

    def __init__(self) -> None:
        self.handovers = HandoverCount()
        self._changed_s = -math.inf
        self._fast_since: tuple[int, float] | None = None
        """The term in which this node has been a fast leader without interruption, and since when.
        As a follower, it does not know whether the leader is slow."""

    def adopt(self, handovers: HandoverCount, now_s: float) -> None:
        """Take over a peer's count if it is newer."""
        if handovers > self.handovers:
            self.handovers, self._changed_s = handovers, now_s

    def record_fast_leader(self, term: int, now_s: float) -> None:
        """Record that this leader is not slow, and reset the count after a quiet period."""
        if self._fast_since is None or self._fast_since[0] != term:
            self._fast_since = (term, now_s)
        if self.handovers.count and now_s - self._fast_since[1] >= QUIET_S:
            self.adopt(HandoverCount(term, 0), now_s)

    def record_slow_leader(self) -> None:
        self._fast_since = None

    def start_if_due(self, term: int, now_s: float) -> bool:
        """Count a handover by the leader of ``term`` and return True, unless a pause forbids it."""
        count = self.handovers.count
        doublings = min(count - 1, _DOUBLINGS_MAX)
        if count > 0 and now_s - self._changed_s < min(PAUSE_S_MAX, PAUSE_S_MIN * 2**doublings):
            return False
        self.handovers, self._changed_s = HandoverCount(term, count + 1), now_s
        return True
