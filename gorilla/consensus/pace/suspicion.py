"""Whether a follower's lag is the leader's fault, as with a slow uplink or a starved processor."""

import math
from typing import Final

from gorilla.consensus.pace.samples import SLOWER_FACTOR, RecentSamples

TEST_INTERVAL_S: Final = 2.0
"""Minimum time between two tests of the link to another follower (seconds)."""

TEST_TRAFFIC_S: Final = 0.4
"""A test sends as many bytes as the leader delivers to all followers in this time (seconds). On an
equally slow link, it delays acknowledgements by less than an election timeout."""

TEST_ROUND_TRIP_S_MAX: Final = TEST_TRAFFIC_S / 2
"""A test passes if the reply arrives within this time (seconds)."""

TEST_BYTES_MIN: Final = 1_024
TEST_BYTES_MAX: Final = 1024 * 1024
"""A leader whose traffic calls for a larger test is busy rather than slow, and is not suspected."""


class LeaderSuspicion:
    """Gathers the evidence that this follower would be a faster leader.

    That most followers lag is not enough, because all nodes or all links may be equally slow. So
    the follower must itself run without long pauses, and must have sent the leader's traffic to
    another follower at least twice as fast as the leader does.
    """

    def __init__(self) -> None:
        self.is_counting = False
        """Whether the leader's messages are to be passed to :meth:`count_bytes`."""
        self._received_bytes = 0
        self._counting_since_s = 0.0
        self._tested_s = self._passed_s = -math.inf
        self._sample_gaps = RecentSamples(count=2, span_s=1.0)
        self._sampled_s: float | None = None

    def record_sample(self, now_s: float, lag_s: float) -> None:
        """Record that this node ran at this time, and count the leader's bytes while it lags."""
        if self._sampled_s is not None:
            self._sample_gaps.add(now_s, now_s - self._sampled_s)
        self._sampled_s = now_s
        if not self.is_counting:
            self._received_bytes, self._counting_since_s = 0, now_s
        self.is_counting = lag_s > 0

    def count_bytes(self, size: int) -> None:
        self._received_bytes += size

    def start_test_if_due(self, now_s: float, follower_count: int) -> int:
        """Return how many bytes to send to another follower now; 0 if no test is due."""
        counted_s = now_s - self._counting_since_s
        if now_s - self._tested_s < TEST_INTERVAL_S or counted_s <= 0:
            return 0
        leader_bytes_per_s = follower_count * self._received_bytes / counted_s
        self._received_bytes, self._counting_since_s, self._tested_s = 0, now_s, now_s
        size = max(TEST_BYTES_MIN, round(leader_bytes_per_s * TEST_TRAFFIC_S))
        return size if size <= TEST_BYTES_MAX else 0

    def finish_test(self, now_s: float) -> None:
        """Record the reply to the last test."""
        has_passed = now_s - self._tested_s <= TEST_ROUND_TRIP_S_MAX
        self._passed_s = now_s if has_passed else -math.inf

    def suspects_leader(self, now_s: float, lasting_lag_s: float) -> bool:
        """Return whether the lag is explained neither by this node nor by the network in general.

        Samples are a quarter of a second apart or more, so the lag must exceed a second.
        """
        has_faster_link = now_s - self._passed_s < 2 * TEST_INTERVAL_S
        longest_gap_s = self._sample_gaps.highest or math.inf
        return has_faster_link and lasting_lag_s > SLOWER_FACTOR * longest_gap_s
