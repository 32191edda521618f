"""Decides when elections may start: pre-vote and leader stickiness.

A node that was partitioned or restarted must not depose a leader that has a quorum (H32). It first
asks whether a majority would vote for it (pre-vote, Ongaro 9.6). A node that hears from a leader
denies both pre-votes and votes. A leader whose connection breaks is suspected immediately, so that
the cluster need not wait for the election timeout when the leader's process dies.

Times come from a :class:`PauseExcludingClock`, so this node's pauses aren't taken for silence of
its peers.
"""

import math
import random
from collections.abc import Mapping, Sequence
from typing import Final

from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.clock import PauseExcludingClock
from gorilla.consensus.raft.library import RaftCore
from gorilla.consensus.raft.safeguards import LogView, is_majority, is_up_to_date
from gorilla.consensus.raft.settings import EngineSettings

LEADER_LOST_PRE_VOTE_DELAY_S: Final = (0.02, 0.15)
"""Delay from the loss of the leader's connection to the pre-vote: minimum, maximum (seconds)."""

APPLY_BACKLOG_ELECTION_DELAY_S: Final = 1.5
"""Extra election delay of a node that has a backlog to apply and could not serve (seconds)."""

PRE_VOTE_RETRY_S: Final = (0.25, 0.5)
"""Delay between pre-votes while the leader's connection is down: minimum, maximum (seconds)."""


class Election:
    """Decides when this node may campaign, and answers pre-vote requests."""

    def __init__(
        self,
        core: RaftCore,
        clock: PauseExcludingClock,
        log: LogView,
        rng: random.Random,
        settings: EngineSettings,
        send: SendMessage,
    ) -> None:
        self._core = core
        self._clock = clock
        self._log = log
        self._rng = rng
        self._timeout_s = settings.election_s_min
        self._send = send
        self._leader_heard_at = -math.inf
        self._leader_lost = False
        self._retry_at = math.inf
        self._acked_at: dict[str, float] = {}
        self._acked_at_real_time: dict[str, float] = {}
        self._round = rng.getrandbits(48)
        self._granted: set[str] | None = None
        self._pre_vote_term = 0
        """The term in which pre-votes were requested: in a later one they don't count."""
        self.extra_delay_s = 0.0
        """Extra time that this node waits before it asks for an election (seconds)."""
        self.forced = False
        """Whether the leader asked this node to take over, so it campaigns without a pre-vote."""

    # -- heartbeats

    def record_leader_contact(self, now: float) -> None:
        """Record that an append arrived from the current leader."""
        self._leader_heard_at = now
        self._leader_lost = False
        self._retry_at = math.inf
        self._granted = None

    def record_ack(self, peer: str, now: float) -> None:
        """Record that a follower sent an acknowledgement in this leader's term."""
        self._acked_at[peer] = now
        self._acked_at_real_time[peer] = now + self._clock.missed

    def handle_disconnect(self, peer: str, now: float) -> None:
        """Handle a broken connection: if the peer is the leader, schedule an early pre-vote."""
        if peer != self._core.leader_id or self._core.leads:
            return
        self._leader_lost = True
        soon = now + self._rng.uniform(*LEADER_LOST_PRE_VOTE_DELAY_S)
        self._core.election_deadline = min(self._core.election_deadline, soon)

    # -- who leads

    def has_quorum(self, now: float, peers: Sequence[str]) -> bool:
        """Return whether this leader has heard from a majority within the election timeout.

        This uses real time, including pauses: after a pause, a leader accepts nothing until it has
        heard from a majority again.
        """
        really = now + self._clock.missed
        return self._has_heard_majority_since(
            self._acked_at_real_time, peers, really - self._timeout_s
        )

    @staticmethod
    def _has_heard_majority_since(
        last_contact: Mapping[str, float], peers: Sequence[str], since: float
    ) -> bool:
        ahead = 1  # members heard from, including this node, minus the others
        for peer in peers:
            ahead += 1 if peer in last_contact and last_contact[peer] > since else -1
        return ahead > 0

    def is_leader_alive(self, now: float, peers: Sequence[str]) -> bool:
        """Return whether a leader is known to be alive, in which case votes are denied."""
        if self._core.leads:
            return self._has_heard_majority_since(self._acked_at, peers, now - self._timeout_s)
        return not self._leader_lost and now - self._leader_heard_at < self._timeout_s

    def became_leader(self, now: float, peers: Sequence[str]) -> None:
        """Reset every peer's last contact time to now, because a majority has just voted."""
        self._acked_at = dict.fromkeys(peers, now)
        self._acked_at_real_time = dict.fromkeys(peers, now + self._clock.missed)
        self._granted = None
        self.forced = False

    # -- pre-vote

    @property
    def next_pre_vote_at(self) -> float:
        """The time of the next pre-vote if no leader makes contact (this node's clock, seconds)."""
        extra_delay_s = (
            self.extra_delay_s + APPLY_BACKLOG_ELECTION_DELAY_S * self._core.has_unapplied_entries
        )
        return min(self._core.election_deadline, self._retry_at) + extra_delay_s

    def _schedule_retry(self, now: float) -> None:
        """Schedule another pre-vote soon if the leader's process seems to be dead.

        The current attempt may fail because the others have not noticed yet, or on a split vote.
        """
        if self._leader_lost:
            self._retry_at = now + self._rng.uniform(*PRE_VOTE_RETRY_S)

    def run_pre_vote_phase(self, now: float, peers: Sequence[str]) -> None:
        """Hold back PySyncObj's election until a majority has granted the pre-vote."""
        core = self._core
        if core.leads:
            return
        if core.raftCurrentTerm != self._pre_vote_term:
            self._granted = None
        won = self._granted is not None and is_majority(len(self._granted) + 1, len(peers) + 1)
        if not peers or self.forced:
            core.may_campaign = True
        elif won and not self.is_leader_alive(now, peers):
            self._granted = None
            self._schedule_retry(now)
            core.election_deadline = 0.0
            core.may_campaign = True
        elif self.next_pre_vote_at < now:
            self._request_pre_votes(now, peers)

    def _request_pre_votes(self, now: float, peers: Sequence[str]) -> None:
        self._round += 1
        self._granted = set()
        self._pre_vote_term = self._core.raftCurrentTerm
        self._core.election_deadline = now + self._core.draw_election_timeout()
        self._schedule_retry(now)
        for peer in peers:
            self._send(
                peer,
                {
                    "type": "prevote",
                    "round": self._round,
                    "term": self._core.raftCurrentTerm + 1,
                    "last_log_index": self._log.last_index,
                    "last_log_term": self._log.last_term,
                },
            )

    def answer_pre_vote(
        self,
        peer: str,
        message: Message,
        now: float,
        peers: Sequence[str],
        *,
        may_vote: bool = True,
    ) -> None:
        """Respond to a pre-vote request; always deny it if ``may_vote`` is false.

        If two nodes request pre-votes from each other at once, the one with the lower id yields.
        Otherwise both would win their pre-votes and split the vote.
        """
        granted = (
            may_vote
            and not self.is_leader_alive(now, peers)
            and message["term"] > self._core.raftCurrentTerm
            and is_up_to_date(self._log, message["last_log_term"], message["last_log_index"])
        )
        if granted and peer > self._core.selfNode.id:
            self._granted = None
        self._send(
            peer,
            {
                "type": "prevoted",
                "round": message["round"],
                "granted": granted,
                "term": self._core.raftCurrentTerm,
            },
        )

    def count_pre_vote(self, peer: str, message: Message) -> None:
        """Count a response to this node's pre-vote request."""
        if self._granted is not None and message["round"] == self._round and message["granted"]:
            self._granted.add(peer)
