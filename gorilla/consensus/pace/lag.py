"""A follower's lag: how it is measured, and whether it is far greater than the majority's."""

import math
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from gorilla.consensus.pace.samples import SAMPLE_INTERVAL_S, SLOWER_FACTOR, RecentSamples
from gorilla.consensus.pace.signals import Echo

LAG_S_MAX: Final = 1.25
"""Lag up to which a follower never steps aside (seconds). A client gives each attempt to extend a
lock of 10 s about 2 s."""

NOTABLE_LAG_S: Final = 0.5
"""Lag from which a follower queries the other followers, and may suspect the leader (seconds). If
most followers lag, a request waits for up to three of the leader's messages, at every node."""

ASIDE_S_MIN: Final = 5.0
"""How long a follower stays aside after it has caught up (seconds). Without its clients, an
overloaded node catches up at once."""

QUERY_CYCLE_S: Final = 2 * SAMPLE_INTERVAL_S
"""The age that the newest reply may reach although both followers are fast (seconds)."""

_PENDING_STAMPS_MAX: Final = 1_024


class LagMeter:
    """Measures for how long a follower has not been known to be up to date.

    The follower's own commit index is as late as its log, so it reveals no lag. Instead, the
    follower sends stamps of its clock, and the leader returns each with its commit index. Once the
    follower has applied that index, it has everything that was committed at the time of the stamp.
    """

    def __init__(self, heartbeat_s: float) -> None:
        self._waiting_s = 2 * heartbeat_s
        """How long a stamp and its echo may wait for messages that carry them."""
        self._stamps: deque[float] = deque(maxlen=_PENDING_STAMPS_MAX)
        self._echoes: deque[Echo] = deque(maxlen=_PENDING_STAMPS_MAX)
        self._has_echo = False

    def record_stamp(self, now_s: float) -> None:
        self._stamps.append(now_s)

    def record_echo(self, echo: Echo) -> None:
        self._echoes.append(echo)
        self._has_echo = True

    def measure(self, now_s: float, applied_index: int) -> float | None:
        """Return how overdue the oldest stamp is; None if the leader has returned no stamp."""
        while self._echoes and self._echoes[0].commit_index <= applied_index:
            confirmed_s = self._echoes.popleft().stamp
            while self._stamps and self._stamps[0] <= confirmed_s:
                self._stamps.popleft()
        if not self._has_echo:
            return None
        return max(0.0, now_s - self._stamps[0] - self._waiting_s) if self._stamps else 0.0


class PeerLag(NamedTuple):
    """Another follower's reply to a query. Times exclude this node's pauses."""

    queried_s: float
    lag_s: float
    suspects_leader: bool = False
    round_trip_s: float = 0.0

    @property
    def may_have_late_leader(self) -> bool:
        """Whether the follower lags notably, or would agree to the leader's dismissal."""
        return self.suspects_leader or NOTABLE_LAG_S < self.lag_s < math.inf

    def upper_bound_s(self, now_s: float) -> float:
        """Return the lag that the follower may have reached since its reply.

        If the follower did not lag when this node already did, it can't step aside because of this
        node's replies. So such a reply is new when it arrives, however long this node's own slow
        link has delayed it.
        """
        is_fast = self.lag_s <= NOTABLE_LAG_S
        known_s = self.queried_s + self.round_trip_s if is_fast else self.queried_s
        return self.lag_s + max(0.0, now_s - known_s - QUERY_CYCLE_S)


def find_majority_lag_s(peer_lags_s: Sequence[float], quorum: int) -> float:
    """Return the lag that some quorum of the peers does not exceed; infinite if they are too few.

    ``peer_lags_s`` has an element for each other voter whose lag is known, including the leader.
    """
    return sorted(peer_lags_s)[quorum - 1] if len(peer_lags_s) >= quorum else math.inf


class LagJudge:
    """Decides whether a follower steps aside.

    A follower does so only while it knows of a majority without it that is faster and has not
    stepped aside. So lag never makes a majority unready, whatever its cause.
    """

    def __init__(self) -> None:
        self._samples = RecentSamples(count=2, span_s=1.0)
        self.is_lagging = False
        self._aside_until_s = -math.inf

    def needs_comparison(self, now_s: float, lag_s: float) -> bool:
        """Return whether the verdict may soon depend on the lags of the other followers."""
        return lag_s > NOTABLE_LAG_S or now_s < self._aside_until_s

    def prolong_absence(self, now_s: float) -> None:
        """Keep a follower that is aside from returning merely because time passes."""
        if self.is_lagging:
            self._aside_until_s = now_s + ASIDE_S_MIN

    def judge(self, now_s: float, lag_s: float, majority_lag_s: float) -> None:
        """Take a sample of this node's lag, and update :attr:`is_lagging`."""
        self._samples.add(now_s, lag_s)
        if self._samples.lasting > max(LAG_S_MAX, SLOWER_FACTOR * majority_lag_s):
            self._aside_until_s = now_s + ASIDE_S_MIN
            self.is_lagging = True
        else:
            # Staying aside takes less evidence, or each late reply would make the node ready.
            is_majority_faster = majority_lag_s <= max(LAG_S_MAX, lag_s / 2)
            self.is_lagging = now_s < self._aside_until_s and is_majority_faster
