"""Control of elections: pre-vote and leader stickiness.

A node that was cut off or restarted must not depose a leader that serves its majority (H32). It
first asks whether a majority would vote for it (pre-vote, Ongaro 9.6). A node that hears a leader
says no, and does not vote. A leader whose connection breaks is suspected at once: when its
process dies, the cluster need not wait out the election timeout.

All times are those of a :class:`RunningClock`: a pause of this node is not taken for silence of
the others.
"""

import math
import random
from collections.abc import Mapping, Sequence
from typing import Final

from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.clock import RunningClock
from gorilla.consensus.raft.guards import LogView, is_majority, is_up_to_date
from gorilla.consensus.raft.library import RaftCore
from gorilla.consensus.raft.settings import EngineSettings

SUSPECT_DELAY_S: Final = (0.02, 0.15)
"""Delay from the loss of the leader's connection to the pre-vote: minimum, maximum (seconds)."""

BEHIND_PATIENCE_S: Final = 1.5
"""Extra wait of a node that has yet to apply a long log: it could not serve (seconds)."""

AGAIN_S: Final = (0.25, 0.5)
"""Delay before the next pre-vote while that connection is gone: minimum, maximum (seconds)."""


class Election:
    """Campaign control of one node."""

    def __init__(
        self,
        core: RaftCore,
        clock: RunningClock,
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
        self._again_at = math.inf
        self._acked_at: dict[str, float] = {}
        self._acked_really: dict[str, float] = {}
        self._round = rng.getrandbits(48)
        self._granted: set[str] | None = None
        self._asked_in = 0
        """The term in which pre-votes were requested: in a later one they don't count."""
        self.patience_s = 0.0
        """Extra time that this node waits before it asks for an election (seconds)."""
        self.forced = False
        """Whether the leader asked this node to take over: pre-vote and stickiness don't apply."""

    # -- heartbeats

    def heard_leader(self, now: float) -> None:
        """Note an append of the present leader."""
        self._leader_heard_at = now
        self._leader_lost = False
        self._again_at = math.inf
        self._granted = None

    def heard_ack(self, peer: str, now: float) -> None:
        """Note an acknowledgement of this leader's term."""
        self._acked_at[peer] = now
        self._acked_really[peer] = now + self._clock.missed

    def lost_link(self, peer: str, now: float) -> None:
        """Note a broken connection: if it was the leader's, ask for pre-votes soon."""
        if peer != self._core.leader_id or self._core.leads:
            return
        self._leader_lost = True
        soon = now + self._rng.uniform(*SUSPECT_DELAY_S)
        self._core.election_deadline = min(self._core.election_deadline, soon)

    # -- who leads

    def has_quorum(self, now: float, peers: Sequence[str]) -> bool:
        """Return whether this leader heard a majority within the election timeout.

        Pauses count here: after one, a leader accepts nothing until it has heard a majority again.
        """
        really = now + self._clock.missed
        return self._is_majority_since(self._acked_really, peers, really - self._timeout_s)

    @staticmethod
    def _is_majority_since(heard: Mapping[str, float], peers: Sequence[str], since: float) -> bool:
        ahead = 1  # of those who were heard, this node among them, over the others
        for peer in peers:
            ahead += 1 if peer in heard and heard[peer] > since else -1
        return ahead > 0

    def leader_alive(self, now: float, peers: Sequence[str]) -> bool:
        """Return whether there is a leader that must not be deposed."""
        if self._core.leads:
            return self._is_majority_since(self._acked_at, peers, now - self._timeout_s)
        return not self._leader_lost and now - self._leader_heard_at < self._timeout_s

    def became_leader(self, now: float, peers: Sequence[str]) -> None:
        """Count all peers as heard now: a majority has just voted."""
        self._acked_at = dict.fromkeys(peers, now)
        self._acked_really = dict.fromkeys(peers, now + self._clock.missed)
        self._granted = None
        self.forced = False

    # -- pre-vote

    @property
    def due(self) -> float:
        """Time of the next pre-vote if nothing is heard (this node's clock, seconds)."""
        patience_s = self.patience_s + BEHIND_PATIENCE_S * self._core.is_behind
        return min(self._core.election_deadline, self._again_at) + patience_s

    def _hurry(self, now: float) -> None:
        """Schedule another attempt soon if the leader's process seems to be dead.

        This one may fail because the others have not noticed yet, or because votes are split.
        """
        if self._leader_lost:
            self._again_at = now + self._rng.uniform(*AGAIN_S)

    def before_tick(self, now: float, peers: Sequence[str]) -> None:
        """Hold back the library's election until a majority has granted the pre-vote."""
        core = self._core
        if core.leads:
            return
        if core.raftCurrentTerm != self._asked_in:
            self._granted = None
        won = self._granted is not None and is_majority(len(self._granted) + 1, len(peers) + 1)
        if not peers or self.forced:
            core.may_campaign = True
        elif won and not self.leader_alive(now, peers):
            self._granted = None
            self._hurry(now)
            core.election_deadline = 0.0
            core.may_campaign = True
        elif self.due < now:
            self._ask(now, peers)

    def _ask(self, now: float, peers: Sequence[str]) -> None:
        self._round += 1
        self._granted = set()
        self._asked_in = self._core.raftCurrentTerm
        self._core.election_deadline = now + self._core.draw_election_timeout()
        self._hurry(now)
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
        """Answer a pre-vote request; the answer is no unless this node ``may_vote``.

        If two nodes ask each other at once, one gives way. Otherwise both would win their
        pre-votes, and split the votes.
        """
        granted = (
            may_vote
            and not self.leader_alive(now, peers)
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

    def answered(self, peer: str, message: Message) -> None:
        """Count an answer to this node's pre-vote request."""
        if self._granted is not None and message["round"] == self._round and message["granted"]:
            self._granted.add(peer)
