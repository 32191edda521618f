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
from gorilla.consensus.pace.lag import LagJudge, LagMeter, PeerLag, find_majority_lag_s
from gorilla.consensus.pace.samples import SAMPLE_INTERVAL_S, RecentSamples
from gorilla.consensus.pace.signals import (
    SIGNAL_AGE_S_MAX,
    Dismissal,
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
        lagging_followers: The followers that have stepped aside, as far as the leader knows.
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
        heartbeat_s: float,
        send: SendMessage,
        reset_link: Callable[[str], None],
        is_caught_up: Callable[[], bool],
        hears_leader: Callable[[], bool],
    ) -> None:
        self._core, self._clock, self._journal = core, clock, journal
        self._voters, self._links, self._leading = voters, links, leading
        self._send, self._reset_link = send, reset_link
        self._is_caught_up, self._hears_leader = is_caught_up, hears_leader
        self._heartbeat_s = heartbeat_s
        self.due_s = -math.inf
        self.outgoing: dict[str, object] = {}
        self.status = Pace()
        self.lagging_followers: list[str] = []
        self.slow_disk_followers: list[str] = []
        self.suspicion = LeaderSuspicion()
        self._sync_totals = journal.sync_totals()
        self._syncs = RecentSamples(count=3, span_s=2.0)
        self._shown_syncs = RecentSamples(count=1, span_s=SHOWN_SYNCS_S)
        self._meter = LagMeter(heartbeat_s)
        self._judge = LagJudge()
        self._peer_lags: dict[str, PeerLag] = {}
        self._reports: dict[str, tuple[float, Report]] = {}
        self._pauses = HandoverPauses()
        self._resigns_s = math.inf
        self._dismissals: dict[str, Dismissal] = {}
        """What each dismissed leader is told when it has connected again."""
        self._undismissed_term: int | None = None
        """The last term that this node led, until it has handed over for slowness."""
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
        self._meter, self.suspicion = LagMeter(self._heartbeat_s), LeaderSuspicion()
        self._reports.clear()
        self.lagging_followers, self.slow_disk_followers = [], []
        self.outgoing.clear()
        self._resigns_s = math.inf

    def handle_disconnect(self, peer: str) -> None:
        if peer == self._core.leader_id:
            self.forget_leader()
        self.suspicion.abandon_test()
        for signals in (self._reports, self._peer_lags, self.outgoing):
            signals.pop(peer, None)

    def handle_reconnect(self, peer: str) -> None:
        if (dismissal := self._dismissals.pop(peer, None)) is not None:
            self._send(peer, build_signal_message(dismissal))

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
                echo = Echo(
                    report.stamp, core.raftCommitIndex, handovers.handovers, self.lagging_followers
                )
                self.outgoing[peer] = encode_signal(echo)
            case Echo() as echo if is_from_leader:
                handovers.adopt(echo.handovers, self._real_s)
                self._meter.record_echo(echo)
                self.lagging_followers = echo.lagging_followers
            case Query() as query:
                self._send(peer, build_signal_message(self._build_reply(query)))
            case Reply(was_padded=True) as reply:
                self.suspicion.finish_test(self._real_s, self._real_s - reply.stamp)
            case Reply() as reply:
                lag_s = math.inf if reply.lag_s is None else reply.lag_s
                took_s = core.now - reply.stamp
                self._peer_lags[peer] = PeerLag(reply.stamp, lag_s, reply.suspects_leader, took_s)
            case Dismissal() as dismissal:
                handovers.adopt(dismissal.handovers, self._real_s)
                self._follow_dismissal(dismissal)
            case _:
                pass

    # -- samples

    def sample(self) -> None:
        """Measure this node, send its signals, and step aside if it is far slower."""
        now_s, was_lagging = self._real_s, self._judge.is_lagging
        self.due_s = now_s + SAMPLE_INTERVAL_S
        self._sample_syncs(now_s)
        lag_s = 0.0 if self._core.leads else self._measure_lag()
        if lag_s is None and not self._is_caught_up():
            # No stamp returns while a snapshot arrives, so an unknown lag may be a long one.
            self._judge.prolong_absence(now_s)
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

    def _suspects_leader(self) -> bool:
        return self.suspicion.suspects_leader(self._real_s, self._syncs.highest or 0.0)

    def _build_reply(self, query: Query) -> Reply:
        if not self._core.leads and not self._hears_leader():
            # This node would vote for another leader, but followers that hear the leader won't.
            return Reply(query.stamp, None, suspects_leader=True, was_padded=bool(query.padding))
        lag_s = None if self._judge.is_lagging else self._measure_lag()
        return Reply(query.stamp, lag_s, self._suspects_leader(), was_padded=bool(query.padding))

    def _other_followers(self) -> list[str]:
        leader = self._core.leader_id
        return [peer for peer in self._voters.ids if peer != leader and peer in self._links]

    def _follower_replies(self) -> dict[str, PeerLag]:
        replies = self._peer_lags
        return {peer: replies[peer] for peer in self._other_followers() if peer in replies}

    def _find_majority_lag_s(self) -> float:
        if not self._peer_lags or self._core.leader_id not in self._links:
            return math.inf
        now_s, leader_lag_s = self._core.now, 0.0
        lags_s = [reply.upper_bound_s(now_s) for reply in self._follower_replies().values()]
        return find_majority_lag_s([leader_lag_s, *lags_s], self._quorum)

    def _send_signals(self, now_s: float, leader: str, lag_s: float) -> None:
        silence_s = self._links.seconds_since_contact(leader)
        self.suspicion.record_sample(now_s, lag_s, math.inf if silence_s is None else silence_s)
        self._meter.record_stamp(now_s)
        report = Report(
            stamp=now_s,
            sync_s=self._syncs.highest,
            is_lagging=self._judge.is_lagging,
            suspects_leader=self._suspects_leader(),
            handovers=self._pauses.handovers,
        )
        self.outgoing[leader] = encode_signal(report)
        if not self._judge.needs_comparison(now_s, lag_s):
            self._peer_lags.clear()
            return
        for peer in self._other_followers():
            self._send(peer, build_signal_message(Query(self._core.now)))
        if self.suspicion.is_leader_late and not self._core.has_unapplied_entries:
            self._test_link(now_s)
        if report.suspects_leader and self._hears_leader():
            self._dismiss_if_majority_agrees(now_s)

    def _test_link(self, now_s: float) -> None:
        """If most followers lag, test whether the link to one of them is faster than the leader."""
        replies = self._follower_replies()
        lagging = [peer for peer in replies if replies[peer].may_have_late_leader]
        if len(lagging) + 1 < self._quorum or not lagging:
            return
        most_prompt = max(lagging, key=lambda peer: replies[peer].queried_s)
        round_trip_s = replies[most_prompt].round_trip_s
        if size := self.suspicion.start_test_if_due(now_s, len(self._voters.ids), round_trip_s):
            self._send(most_prompt, build_signal_message(Query(now_s, bytes(size))))

    def _dismiss_if_majority_agrees(self, now_s: float) -> None:
        """Dismiss a leader that a majority suspects. It can't: its backlog hides the reports."""
        agreeing = [
            reply
            for reply in self._follower_replies().values()
            if reply.suspects_leader and self._core.now - reply.queried_s < SIGNAL_AGE_S_MAX
        ]
        if len(agreeing) + 1 < self._quorum:
            return
        if self._pauses.start_if_due(self._core.raftCurrentTerm, now_s):
            dismissal = Dismissal(self._pauses.handovers)
            for peer in self._other_followers():
                self._send(peer, build_signal_message(dismissal))
            self._follow_dismissal(dismissal)

    def _follow_dismissal(self, dismissal: Dismissal) -> None:
        """Break the link to a dismissed leader, which starts an election. That leader resigns.

        The leader may connect again before the election ends, so it is then told to resign.
        """
        term, leader = dismissal.handovers.term, self._core.leader_id
        is_current = term == self._core.raftCurrentTerm
        if term == self._undismissed_term:
            self._record_handover(LeaderSlowness.LATE_MESSAGES)
            log.warning("most followers got this leader's messages late: another node takes over")
            if is_current and self._core.leads:
                self._resigns_s = self.due_s = -math.inf
        elif is_current and not self._core.leads and leader is not None and leader in self._links:
            self._dismissals[leader] = dismissal
            self._reset_link(leader)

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
        # Old reports count too, because a lagging follower's next report may take seconds.
        self.lagging_followers = [
            peer for peer, (_, report) in self._reports.items() if report.is_lagging
        ]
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
        else:
            self._pauses.record_slow_leader()
        is_handing_over = self._resigns_s < math.inf
        if not is_handing_over:
            self._undismissed_term = term
            if slowness is LeaderSlowness.SLOW_DISK and self._pauses.start_if_due(term, now_s):
                self._transfer_leadership(now_s, faster)
        return slowness

    def _record_handover(self, slowness: LeaderSlowness) -> None:
        self._undismissed_term = None
        self._last_handover = Handover(slowness, self._real_s)
        self._handover_counts = self._handover_counts + Counter([slowness])

    def _transfer_leadership(self, now_s: float, faster: list[str]) -> None:
        self._record_handover(LeaderSlowness.SLOW_DISK)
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
