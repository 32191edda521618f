"""Whether a follower's lag is the leader's fault, as with a slow uplink or a starved processor."""

import math
from typing import Final

from gorilla.consensus.pace.handovers import SYNC_S_MAX
from gorilla.consensus.pace.lag import NOTABLE_LAG_S
from gorilla.consensus.pace.samples import SAMPLE_INTERVAL_S, SLOWER_FACTOR, RecentSamples

SAMPLE_GAP_S_MAX: Final = SAMPLE_INTERVAL_S + 0.15
"""A longer time between two samples shows that this node is slow or busy itself (seconds)."""

SILENCE_S_MAX: Final = 1.2
"""A leader that has been silent for longer is paused rather than slow (seconds). The election
timeouts decide about it, and an operator may have raised them to tolerate its pauses."""

TEST_INTERVAL_S: Final = 2.0
"""Minimum time between two tests of the link to another follower (seconds)."""

FAILED_TEST_INTERVAL_S: Final = 10.0
"""The same after two failed tests in a row, which only add to the load of a slow network."""

TEST_TRAFFIC_S: Final = 0.2
"""A test sends as many bytes as the leader delivers to all followers in this time (seconds). It is
small, because on an equally slow link it delays other messages by as much."""

TEST_DELAY_S_MAX: Final = TEST_TRAFFIC_S / 2
"""A test passes if its reply takes at most this much longer than a plain reply (seconds)."""

TEST_BYTES_MIN: Final = 512
TEST_BYTES_MAX: Final = 512 * 1024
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
        self._is_testing = False
        self._failed_tests = 0
        self._plain_round_trip_s = 0.0
        self._sample_gaps = RecentSamples(count=2, span_s=1.0)
        self._delays = RecentSamples(count=2, span_s=1.0)
        self._sampled_s: float | None = None

    def record_sample(self, now_s: float, lag_s: float, silence_s: float) -> None:
        """Record this node's lag and the leader's silence, and count bytes during a lag."""
        self._delays.add(now_s, lag_s if silence_s <= SILENCE_S_MAX else 0.0)
        if self._sampled_s is not None:
            self._sample_gaps.add(now_s, now_s - self._sampled_s)
        self._sampled_s = now_s
        if not self.is_counting:
            self._received_bytes, self._counting_since_s = 0, now_s
        self.is_counting = lag_s > 0

    @property
    def is_leader_late(self) -> bool:
        """Whether the leader's messages keep arriving, but have been late for a while."""
        return self._delays.lasting > NOTABLE_LAG_S

    def count_bytes(self, size: int) -> None:
        self._received_bytes += size

    def start_test_if_due(
        self, now_s: float, follower_count: int, plain_round_trip_s: float = 0.0
    ) -> int:
        """Return how many bytes to send to another follower now; 0 if no test is due."""
        counted_s = now_s - self._counting_since_s
        interval_s = FAILED_TEST_INTERVAL_S if self._failed_tests > 1 else TEST_INTERVAL_S
        if self._is_testing or now_s - self._tested_s < interval_s or counted_s <= 0:
            return 0
        leader_bytes_per_s = follower_count * self._received_bytes / counted_s
        self._received_bytes, self._counting_since_s, self._tested_s = 0, now_s, now_s
        size = max(TEST_BYTES_MIN, round(leader_bytes_per_s * TEST_TRAFFIC_S))
        self._plain_round_trip_s = plain_round_trip_s
        self._is_testing = size <= TEST_BYTES_MAX
        return size if self._is_testing else 0

    def finish_test(self, now_s: float, round_trip_s: float) -> None:
        self._is_testing = False
        if round_trip_s - self._plain_round_trip_s <= TEST_DELAY_S_MAX:
            self._passed_s, self._failed_tests = now_s, 0
        else:
            self._passed_s, self._failed_tests = -math.inf, self._failed_tests + 1

    def abandon_test(self) -> None:
        """Stop waiting for the reply to a test, because its connection may have broken."""
        self._is_testing = False

    def suspects_leader(self, now_s: float, sync_s: float) -> bool:
        """Return whether the lag is explained neither by this node nor by the whole network."""
        has_faster_link = now_s - self._passed_s < 2 * TEST_INTERVAL_S
        longest_gap_s = self._sample_gaps.highest or math.inf
        is_prompt = longest_gap_s <= SAMPLE_GAP_S_MAX and sync_s <= SYNC_S_MAX
        exceeds_distance = self._delays.lasting > SLOWER_FACTOR * self._plain_round_trip_s
        return self.is_leader_late and exceeds_distance and has_faster_link and is_prompt
