"""Bugs to plant in the rules by which a slow node steps aside."""

import math
from contextlib import AbstractContextManager
from typing import Any

from gorilla.consensus.pace import handovers, lag
from gorilla.consensus.pace.handovers import HandoverPauses
from gorilla.consensus.pace.lag import LagJudge
from gorilla.consensus.pace.signals import Query, Reply
from gorilla.consensus.pace.suspicion import LeaderSuspicion
from gorilla.consensus.raft.pace import PaceMonitor
from gorilla.service.locks.waits import Waits
from tests.support.sim.patching import replaced


def no_pace_rules() -> AbstractContextManager[None]:
    """Take no samples and send no signals, as release 0.6.0."""
    return replaced(PaceMonitor, sample=lambda _: None)


def lag_judged_alone() -> AbstractContextManager[None]:
    """Let a follower step aside without comparing its lag with the majority's."""
    judge = LagJudge.judge
    return replaced(LagJudge, judge=lambda self, now_s, lag_s, _: judge(self, now_s, lag_s, 0.0))


def slow_syncs_count_as_lag() -> AbstractContextManager[None]:
    """Let a follower step aside for its slow syncs, although it keeps up."""
    return replaced(PaceMonitor, _measure_lag=lambda self: 10 * (self.status.sync_s or 0.0))


def aside_for_good() -> AbstractContextManager[None]:
    """Keep a follower unready after it has caught up."""
    return replaced(lag, ASIDE_S_MIN=math.inf)


def lagging_node_takes_acquires() -> AbstractContextManager[None]:
    """Let a lagging follower accept acquires and keep its waiters."""
    return replaced(Waits, set_lagging=lambda _, **_state: None)


def places_not_kept() -> AbstractContextManager[None]:
    """Remove a waiter from its queue when it is sent to another node."""

    def end_for_drain(self: Any, call: Any, refusal: str) -> None:
        call.keep_ms = 0
        original(self, call, refusal)

    original = Waits._end_for_drain
    return replaced(Waits, _end_for_drain=end_for_drain)


def syncs_judged_alone() -> AbstractContextManager[None]:
    """Let a leader with slow syncs hand over although its followers are as slow."""
    return replaced(handovers, SLOWER_FACTOR=0)


def leader_never_suspected() -> AbstractContextManager[None]:
    """Keep a leader whose messages reach most followers late."""
    return replaced(LeaderSuspicion, suspects_leader=lambda *_: False)


def leader_always_blamed() -> AbstractContextManager[None]:
    """Suspect the leader for any lag, without a test of the follower's own link."""
    return replaced(
        LeaderSuspicion, suspects_leader=lambda self, _now_s, _sync_s: self._delays.lasting > 1
    )


def deaf_follower_disagrees() -> AbstractContextManager[None]:
    """Let a follower that hears no leader block the leader's dismissal, as release 0.7.0."""
    build_reply = PaceMonitor._build_reply

    def build_reply_as_if_hearing(self: PaceMonitor, query: Query) -> Reply:
        with replaced(self, _hears_leader=lambda: True):
            return build_reply(self, query)

    return replaced(PaceMonitor, _build_reply=build_reply_as_if_hearing)


def deaf_follower_dismisses() -> AbstractContextManager[None]:
    """Let a follower that hears no leader dismiss the leader on its own."""
    sample = PaceMonitor.sample

    def sample_and_dismiss(self: PaceMonitor) -> None:
        sample(self)
        if self._core.leader_id is not None and not self._hears_leader():
            with replaced(PaceMonitor, _quorum=1):
                self._dismiss_if_majority_agrees(self._real_s)

    return replaced(PaceMonitor, sample=sample_and_dismiss)


def pauses_not_passed_on() -> AbstractContextManager[None]:
    """Let each node count only its own handovers."""
    return replaced(HandoverPauses, adopt=lambda *_: None)


def pauses_unbounded() -> AbstractContextManager[None]:
    """Double the pause between handovers for ever."""
    return replaced(handovers, PAUSE_S_MAX=math.inf)


def pauses_never_reset() -> AbstractContextManager[None]:
    """Keep the long pause between handovers after a quiet period."""
    return replaced(handovers, QUIET_S=math.inf)
