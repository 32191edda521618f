"""Compares this node's speed with its peers', and makes a far slower node step aside.

This module takes the samples, exchanges the signals and acts; ``consensus/pace/`` decides.
"""

import logging
import math
from collections import Counter
from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.consensus.journal import Journal
from gorilla.consensus.pace.handovers import (
    HandoverPauses,
    find_faster_followers,
    find_slower_followers,
)
from gorilla.consensus.pace.lag import (
    NOTABLE_LAG_S,
    LagJudge,
    LagMeter,
    PeerLag,
    find_majority_lag_s,
)
from gorilla.consensus.pace.samples import SAMPLE_INTERVAL_S, RecentSamples
from gorilla.consensus.pace.signals import (
    SIGNAL_AGE_S_MAX,
    Echo,
    Query,
    Reply,
    Report,
    build_signal_message,
    decode_signal,
    encode_signal,
)
from gorilla.consensus.pace.suspicion import LeaderSuspicion
from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.clock import PauseExcludingClock
from gorilla.consensus.raft.leader import LeaderRole
from gorilla.consensus.raft.library import RaftCore
from gorilla.consensus.raft.links import ConnectedPeers
from gorilla.consensus.raft.membership import Voters
from gorilla.service.ports import Handover, LeaderSlowness, Pace

log = logging.getLogger(__name__)

TRANSFER_TIMEOUT_S: Final = 2.0
"""Time after which a slow leader resigns if its successor has not taken over (seconds)."""

SHOWN_SYNCS_S: Final = 10.0
"""The period of the syncs whose mean the doctor and the metrics show (seconds)."""

RESIGNED_ELECTION_DELAY_S: Final = 3.0
"""How long a leader that has resigned lets the others campaign first (seconds)."""


class PaceMonitor:
    """Takes a sample four times a second, as part of the engine's housekeeping.

    Lags, syncs and pauses between handovers are measured in real time. The age of a peer's signal
    excludes this node's pauses, or a node with a very slow disk would never have a recent one.

    Attributes:
        due_s: When the next sample is due (real time, seconds).
        outgoing: The signal for the next append or acknowledgement to each peer.
        status: The measurements and verdicts as of the last sample.
        lagging_followers: On the leader, the followers that have stepped aside.
        slow_disk_followers: On the leader, the followers whose syncs are far slower than its own.

    """

    def __init__(
        self,
        core: RaftCore,
        clock: PauseExcludingClock,
        journal: Journal,
        voters: Voters,
        links: ConnectedPeers,
        leading: LeaderRole,
        *,
        send: SendMessage,
        reset_link: Callable[[str], None],
    ) -> None:
        self._core, self._clock, self._journal = core, clock, journal
        self._voters, self._links, self._leading = voters, links, leading
        self._send, self._reset_link = send, reset_link
        self.due_s = -math.inf
        self.outgoing: dict[str, object] = {}
        self.status = Pace()
        self.lagging_followers: list[str] = []
        self.slow_disk_followers: list[str] = []
        self.suspicion = LeaderSuspicion()
        self._sync_totals = journal.sync_totals()
        self._syncs = RecentSamples(count=3, span_s=2.0)
        self._shown_syncs = RecentSamples(count=1, span_s=SHOWN_SYNCS_S)
        self._meter = LagMeter()
        self._judge = LagJudge()
        self._peer_lags: dict[str, PeerLag] = {}
        self._reports: dict[str, tuple[float, Report]] = {}
        self._pauses = HandoverPauses()
        self._resigns_s = math.inf
        self._last_handover: Handover | None = None
        self._handover_counts = Counter[LeaderSlowness]()

    @property
    def _real_s(self) -> float:
        return self._core.now + self._clock.missed

    @property
    def _quorum(self) -> int:
        return (len(self._voters.ids) + 1) // 2 + 1

    # -- signals

    def forget_leader(self) -> None:
        """Begin to measure anew, because the leader or the connection to it has changed."""
        self._meter, self.suspicion = LagMeter(), LeaderSuspicion()
        self._reports.clear()
        self.lagging_followers, self.slow_disk_followers = [], []
        self.outgoing.clear()
        self._resigns_s = math.inf

    def handle_disconnect(self, peer: str) -> None:
        if peer == self._core.leader_id:
            self.forget_leader()
        for signals in (self._reports, self._peer_lags, self.outgoing):
            signals.pop(peer, None)

    def receive(self, peer: str, message: Message) -> None:
        """Handle a message that has a signal, or whose size the suspicion counts."""
        core, handovers = self._core, self._pauses
        is_from_leader = peer == core.leader_id
        if is_from_leader and self.suspicion.is_counting:
            self.suspicion.count_bytes(len(msgspec.msgpack.encode(message)))
        match decode_signal(message):
            case Report() as report if core.leads:
                handovers.adopt(report.handovers, self._real_s)
                self._reports[peer] = (core.now, report)
                echo = Echo(report.stamp, core.raftCommitIndex, handovers.handovers)
                self.outgoing[peer] = encode_signal(echo)
            case Echo() as echo if is_from_leader:
                handovers.adopt(echo.handovers, self._real_s)
                self._meter.record_echo(echo)
            case Query() as query:
                lag_s = None if self._judge.is_lagging else self._measure_lag()
                reply = Reply(query.stamp, lag_s, was_padded=bool(query.padding))
                self._send(peer, build_signal_message(reply))
            case Reply(was_padded=True):
                self.suspicion.finish_test(self._real_s)
            case Reply(stamp=stamp, lag_s=lag_s):
                self._peer_lags[peer] = PeerLag(stamp, math.inf if lag_s is None else lag_s)
            case _:
                pass

    # -- samples

    def sample(self) -> None:
        """Measure this node, send its signals, and step aside if it is far slower."""
        now_s, was_lagging = self._real_s, self._judge.is_lagging
        self.due_s = now_s + SAMPLE_INTERVAL_S
        self._sample_syncs(now_s)
        lag_s = 0.0 if self._core.leads else self._measure_lag()
        self._judge.judge(now_s, lag_s or 0.0, self._find_majority_lag_s())
        slowness = None
        if self._core.leads:
            slowness = self._watch_leadership(now_s)
        elif self._voters.is_voter and self._core.leader_id is not None:
            self._send_signals(now_s, self._core.leader_id, lag_s or 0.0)
        self.status = Pace(
            sync_s=self._shown_syncs.mean,
            lag_s=lag_s,
            is_lagging=self._judge.is_lagging,
            slowness=slowness,
            last_handover=self._last_handover,
            handover_counts=self._handover_counts,
        )
        if self._judge.is_lagging and not was_lagging:
            log.warning("this node lags far behind the majority: it is not ready until it keeps up")
        elif was_lagging and not self._judge.is_lagging:
            log.info("this node no longer lags far behind the majority")

    def _sample_syncs(self, now_s: float) -> None:
        count_before, time_before_s = self._sync_totals
        count, time_s = self._sync_totals = self._journal.sync_totals()
        if count > count_before:
            mean_s = (time_s - time_before_s) / (count - count_before)
            self._syncs.add(now_s, mean_s)
            self._shown_syncs.add(now_s, mean_s)
            self._shown_syncs.drop_outdated(now_s)  # only here, so an idle node shows its last ones
        self._syncs.drop_outdated(now_s)

    # -- as a follower

    def _measure_lag(self) -> float | None:
        if not self._voters.is_voter:
            return None
        return self._meter.measure(self._real_s, self._core.raftLastApplied)

    def _other_followers(self) -> list[str]:
        leader = self._core.leader_id
        return [peer for peer in self._voters.ids if peer != leader and peer in self._links]

    def _known_follower_lags_s(self) -> dict[str, float]:
        return {
            peer: self._peer_lags[peer].upper_bound_s(self._core.now)
            for peer in self._other_followers()
            if peer in self._peer_lags
        }

    def _find_majority_lag_s(self) -> float:
        if not self._peer_lags or self._core.leader_id not in self._links:
            return math.inf
        leader_lag_s = 0.0
        lags_s = [leader_lag_s, *self._known_follower_lags_s().values()]
        return find_majority_lag_s(lags_s, self._quorum)

    def _send_signals(self, now_s: float, leader: str, lag_s: float) -> None:
        self.suspicion.record_sample(now_s, lag_s)
        self._meter.record_stamp(now_s)
        report = Report(
            stamp=now_s,
            sync_s=self._syncs.highest,
            is_lagging=self._judge.is_lagging,
            suspects_leader=self.suspicion.suspects_leader(now_s, self._judge.samples.lasting),
            handovers=self._pauses.handovers,
        )
        self.outgoing[leader] = encode_signal(report)
        if not self._judge.needs_comparison(now_s, lag_s):
            self._peer_lags.clear()
            return
        for peer in self._other_followers():
            self._send(peer, build_signal_message(Query(self._core.now)))
        if lag_s > NOTABLE_LAG_S and not self._core.has_unapplied_entries:
            self._test_link(now_s)

    def _test_link(self, now_s: float) -> None:
        """If most followers lag, test whether the link to one of them is faster than the leader."""
        lags_s = self._known_follower_lags_s()
        lagging = [peer for peer, lag_s in lags_s.items() if NOTABLE_LAG_S < lag_s < math.inf]
        if len(lagging) + 1 < self._quorum or not lagging:
            return
        if size := self.suspicion.start_test_if_due(now_s, len(self._voters.ids)):
            most_prompt = max(lagging, key=lambda peer: self._peer_lags[peer].queried_s)
            self._send(most_prompt, build_signal_message(Query(self._core.now, bytes(size))))

    # -- as the leader

    def _recent_reports(self) -> dict[str, Report]:
        return {
            peer: report
            for peer, (received_s, report) in self._reports.items()
            if peer in self._voters.members and self._core.now - received_s < SIGNAL_AGE_S_MAX
        }

    def _watch_leadership(self, now_s: float) -> LeaderSlowness | None:
        """Hand over if a majority without this leader is far faster; return why it is slow."""
        term, reports = self._core.raftCurrentTerm, self._recent_reports()
        self.lagging_followers = [peer for peer, report in reports.items() if report.is_lagging]
        self.slow_disk_followers = find_slower_followers(self._syncs.highest, reports)
        faster = find_faster_followers(self._syncs.lasting, reports)
        slowness = None
        if len(faster) >= self._quorum:
            slowness = LeaderSlowness.SLOW_DISK
        elif sum(report.suspects_leader for report in reports.values()) >= self._quorum:
            slowness = LeaderSlowness.LATE_MESSAGES
        if now_s >= self._resigns_s:
            self._resign()
        elif slowness is None:
            self._pauses.record_fast_leader(term, now_s)
        elif self._pauses.start_handover_if_due(term, now_s):
            self._hand_over(now_s, slowness, faster)
        return slowness

    def _hand_over(self, now_s: float, slowness: LeaderSlowness, faster: list[str]) -> None:
        self._last_handover = Handover(slowness, now_s)
        self._handover_counts = self._handover_counts + Counter([slowness])
        if slowness is LeaderSlowness.LATE_MESSAGES:
            log.warning("most followers get this leader's messages late: it resigns")
            self._resign()  # a request to take over would wait behind those messages
            return
        successor = min(faster, key=lambda peer: peer in self._links.drained)
        log.warning(
            "this leader's syncs take %.0f ms, far longer than the majority's: it hands over to %s",
            self._syncs.lasting * 1_000,
            self._voters.members[successor].name,
        )
        if self._leading.successor is None:  # an operator's transfer goes first
            self._leading.successor = self._voters.get_node(successor)
        self._resigns_s = now_s + TRANSFER_TIMEOUT_S

    def _resign(self) -> None:
        """Become a follower, and break the connections, so that the others elect at once."""
        self._core.resign(campaign_delay_s=RESIGNED_ELECTION_DELAY_S)
        for peer in self._voters.ids:
            self._reset_link(peer)
