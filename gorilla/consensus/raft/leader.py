"""The leader: offers, acknowledgements, rounds of reads, and snapshots for followers."""

import logging
from collections import deque
from collections.abc import Callable, Container, Sequence
from typing import Final

import msgspec

from gorilla.consensus.codec import MemberNode
from gorilla.consensus.ports import Message, SendMessage
from gorilla.consensus.raft.election import Election
from gorilla.consensus.raft.guards import AckLedger
from gorilla.consensus.raft.library import FailStopError, GuardedTransport, RaftCore
from gorilla.consensus.raft.reads import LeaderRounds
from gorilla.consensus.snapshots.shipping import Shipper
from gorilla.service.ports import Replica

QUEUE_BYTES_MAX: Final = 32 * 1024 * 1024
ENTRY_BATCH_BYTES: Final = 256 * 1024
"""Batches are joined into one entry up to about this size."""


class Offer(msgspec.Struct, frozen=True):
    """One encoded batch. ``source`` is the member it came from, None for this node."""

    source: str | None
    number: int
    batch: bytes


class OfferQueue:
    """First in, first out, bounded by bytes."""

    def __init__(self) -> None:
        self._queue: deque[Offer] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._queue)

    def put(self, offer: Offer) -> bool:
        """Queue an offer; False when the queue is full or the batch is too large."""
        size = len(offer.batch)
        if size > ENTRY_BATCH_BYTES or self._bytes + size > QUEUE_BYTES_MAX:
            return False
        self._queue.append(offer)
        self._bytes += size
        return True

    def take(self) -> list[Offer]:
        """Remove and return as many offers as fit in one entry, in order."""
        taken: list[Offer] = []
        size = 0
        while self._queue and size + len(self._queue[0].batch) <= ENTRY_BATCH_BYTES:
            offer = self._queue.popleft()
            taken.append(offer)
            size += len(offer.batch)
        self._bytes -= size
        return taken

    def clear(self) -> list[Offer]:
        """Remove and return all offers, to be refused."""
        offers = list(self._queue)
        self._queue.clear()
        self._bytes = 0
        return offers


UNDER_WAY_S: Final = 0.002
"""Maximum time that offers wait for the entry under way (seconds). If a round trip takes longer,
several entries are under way."""

EXPECTED_S: Final = 0.001
"""Maximum time that the first offer waits for as many commands as the last entry had (seconds)."""

NEVER: Final = float("inf")


class Gathering:
    """The leader's count of the waiting commands, and of those that it expects next.

    An entry costs every node a turn or two and a sync, however little it holds. So offers wait for
    the entry under way, and for callers who were answered by the last one: most of them ask again
    at once. A single caller never waits.
    """

    def __init__(self) -> None:
        """Expect nothing."""
        self._waiting = 0
        self._expected = 0
        self._first_s = -NEVER
        self._proposed_s = -NEVER

    def came(self, commands: int, now: float) -> None:
        """Note an offer with this many commands (``now``: the leader's clock)."""
        if not self._waiting:
            self._first_s = now
        self._waiting += commands

    def went(self, *, are_all: bool) -> None:
        """Note that the waiting offers go into an entry, all of them or as many as fit."""
        self._expected = self._waiting
        if are_all:
            self._waiting = 0

    def proposed(self, now: float) -> None:
        """Note that an entry is under way."""
        self._proposed_s = now

    def due_s(self, *, is_under_way: bool) -> float:
        """Return when the waiting offers go into the log at the latest (the leader's clock)."""
        if is_under_way:
            return self._proposed_s + UNDER_WAY_S
        return self._first_s + EXPECTED_S if self._waiting < self._expected else -NEVER


LATE_S: Final = 0.005
"""Maximum delay of the note to a follower where no caller waits for the commit (seconds)."""


class _Follower(msgspec.Struct):
    """State of one follower: what the leader has told it, and what its callers wait for."""

    awaited: deque[int] = msgspec.field(default_factory=deque)
    """Indices of entries with commands of its callers, in order."""
    notified: int = -1
    """The largest commit index that it was told."""
    asked_s: float = float("-inf")
    """Time of the last append to it that wanted an answer (the leader's clock)."""
    late_s: float | None = None
    """Deadline for a deferred note (the leader's clock); None if there is none."""


class CommitNotes:
    """The leader's decision for each append without entries: now, later, or not at all.

    To tell everybody of every commit costs two messages and three wake-ups per follower, and on a
    node that shares its processors they come right before the caller's answer. So the leader tells
    at once only the followers whose callers wait for the entry. The others hear of it with the next
    append, at the latest after :data:`LATE_S`.
    """

    def __init__(self, heartbeat_s: float) -> None:
        """Ask each follower for an answer at least once per ``heartbeat_s``, and at most twice."""
        self._answer_s = heartbeat_s / 2
        self._followers: dict[str, _Follower] = {}
        self._urgent = 0

    def clear(self) -> None:
        """Forget everything: the term is another, or this node no longer leads."""
        self._followers.clear()
        self._urgent = 0

    def forget(self, peer: str) -> None:
        """Forget what ``peer`` was told: its connection is a new one."""
        self._followers.pop(peer, None)

    def awaits(self, peer: str, index: int) -> None:
        """Note that callers at ``peer`` wait for the entry at ``index`` or soon after it."""
        self._followers.setdefault(peer, _Follower()).awaited.append(index)

    def concerns_all(self, index: int) -> None:
        """Note that a caller, at whichever node, waits for an effect of the entry at ``index``."""
        self._urgent = index

    @property
    def due_s(self) -> float:
        """Time of the next deferred note (the leader's clock); infinity if there is none."""
        late = (one.late_s for one in self._followers.values() if one.late_s is not None)
        return min(late, default=float("inf"))

    def passes(self, peer: str, append: Message, now: float, *, is_asked: bool = False) -> bool:
        """Return whether ``append`` is to be sent, and mark it ``quiet`` if it wants no answer.

        With ``is_asked`` it is always sent, and wants an answer.
        """
        one = self._followers.get(peer)
        if one is None:
            one = self._followers[peer] = _Follower()
        commit = append["commit_index"]
        if not (is_asked or append["entries"]) and now - one.asked_s < self._answer_s:
            if commit <= one.notified:
                return False
            if not self._is_urgent(one, commit):
                if one.late_s is None:
                    one.late_s = now + LATE_S
                if now < one.late_s:
                    return False
            append["quiet"] = True
        else:
            one.asked_s = now
        self._send(one, commit)
        return True

    def _is_urgent(self, one: _Follower, commit: int) -> bool:
        is_awaited = bool(one.awaited) and one.awaited[0] <= commit
        return is_awaited or one.notified < self._urgent <= commit

    def _send(self, one: _Follower, commit: int) -> None:
        one.notified = max(one.notified, commit)
        one.late_s = None
        while one.awaited and one.awaited[0] <= commit:
            one.awaited.popleft()


log = logging.getLogger(__name__)

TURN_BYTES_MAX: Final = 8 * 1024 * 1024
"""Approximate bytes sent to one follower in one turn: a link with too much unsent data is cut."""

NodeOf = Callable[[str], MemberNode]


class LeaderSide:
    """The leader's bookkeeping. Idle on a follower, and emptied when leadership is lost."""

    def __init__(
        self,
        core: RaftCore,
        transport: GuardedTransport,
        election: Election,
        shipper: Shipper,
        replica: Replica,
        send: SendMessage,
        notes: CommitNotes,
    ) -> None:
        self._core = core
        self._transport = transport
        self._election = election
        self._replica = replica
        self._send = send
        self._parked: set[str] = set()
        self._turn_bytes: dict[str, int] = {}
        self._paused: dict[str, MemberNode] = {}
        self.shipper = shipper
        self.notes = notes
        self.ledger = AckLedger()
        self.rounds = LeaderRounds()
        self.offers = OfferQueue()
        self._gathering = Gathering()
        self.sent = 0
        """Number of the newest append that was sent."""
        self.is_open = False
        """Whether this node leads and has applied an entry of its own term: cluster time runs."""
        self.is_leaving = False
        """Whether the node is stopping: it takes no more offers, and hands leadership over."""
        self.successor: MemberNode | None = None
        """The member that is to take over; None for nobody, or on a stopping node the furthest."""
        self._asked: str | None = None
        """The member that was asked to take over: the log must not grow beyond what it has."""

    @property
    def _hands_over(self) -> bool:
        return self.is_leaving or self.successor is not None

    # -- role

    def be_patient(self, seconds: float) -> None:
        """Campaign this much later than others."""
        self._election.patience_s = seconds

    def begin(self, term: int, now: float, peers: Sequence[str], node_of: NodeOf) -> None:
        """Become the leader of ``term``."""
        self.ledger.begin(term)
        self._election.became_leader(now, peers)
        self._unpark_all(node_of)

    def open(self, term: int) -> None:
        """Start to serve: everything of earlier terms is applied."""
        self.is_open = True
        self._replica.lead(term)

    def end(self, node_of: NodeOf) -> None:
        """Stop leading: offers that were not written are refused, which is a definite failure."""
        self.is_open = False
        self.successor = self._asked = None
        self._replica.follow()
        self._gathering = Gathering()
        for offer in self.offers.clear():
            self._refuse(offer.source, offer.number)
        self.rounds.abandon()
        self.notes.clear()
        self._unpark_all(node_of)

    # -- appends to followers

    def prepare_append(self, peer: MemberNode, message: Message, now: float) -> Message | None:
        """Number an append; None when it is not worth sending now (see ``notes``).

        A follower that needs what the log no longer has gets a snapshot instead (H1, H36).
        """
        if "prevLogIdx" not in message:
            self.switch_to_snapshot(peer)
            return None
        if not self.notes.passes(peer.id, message, now, is_asked=self.rounds.running):
            return None
        applied = self._core.raftLastApplied
        self.sent += 1
        message["seq"] = self.sent
        message["chain"] = [applied, self._replica.chain_at(applied)]
        self._limit(peer, message)
        return message

    def _limit(self, peer: MemberNode, message: Message) -> None:
        """Pause a follower that has had enough in this turn: the rest follows in later ones.

        The library would send its whole log at once, and start over when that breaks the link.
        """
        size = sum(len(command) for command, _, _ in message["entries"])
        self._turn_bytes[peer.id] = total = self._turn_bytes.get(peer.id, 0) + size
        if total >= TURN_BYTES_MAX and peer.id not in self._paused:
            self._paused[peer.id] = peer
            self._transport.unlinked(peer)  # ends the library's loop

    def resume(self) -> None:
        """End the turn: paused followers may get more in the next one."""
        self._turn_bytes.clear()
        while self._paused:
            _, peer = self._paused.popitem()
            if peer.id not in self._parked:
                self._transport.linked(peer)

    def switch_to_snapshot(self, peer: MemberNode) -> None:
        """Ship a snapshot to ``peer``, which the library takes for disconnected meanwhile."""
        self._parked.add(peer.id)
        self.notes.forget(peer.id)
        self._transport.unlinked(peer)
        if not self.shipper.start_transfer(peer.id):
            raise FailStopError(f"the log starts at {self._core.first_kept_index}, no snapshot")

    def unpark(self, peer: MemberNode) -> None:
        """End the snapshot transfer: the library serves ``peer`` from its log again."""
        self.shipper.drop(peer.id)
        if peer.id in self._parked:
            self._parked.discard(peer.id)
            self._transport.linked(peer)

    def lost_link(self, peer: str) -> None:
        """Forget a broken connection to ``peer``; the engine tells the library."""
        self.shipper.drop(peer)
        self.notes.forget(peer)
        self._parked.discard(peer)
        self._paused.pop(peer, None)

    def forget(self, peer: MemberNode) -> None:
        """Discard what ``peer`` said: it is no longer a member.

        The library is told that it is linked, which is true: its removal may yet be overwritten.
        """
        self.unpark(peer)
        self.notes.forget(peer.id)
        if self._paused.pop(peer.id, None) is not None:
            self._transport.linked(peer)
        self.rounds.forget(peer.id)

    def _unpark_all(self, node_of: NodeOf) -> None:
        self.shipper.clear()
        for peer in sorted(self._parked):
            self.unpark(node_of(peer))

    # -- answers of followers

    def judge_ack(
        self, peer: MemberNode, ack: Message, now: float, *, counts: bool, lacks: bool = False
    ) -> Message | None:
        """Return an acknowledgement as the library may see it, None to drop it.

        If its sender doesn't count, it only decides what that node is sent next. A learner still
        counts as heard, since the next entry may make it a voter; one that ``lacks`` data doesn't.
        """
        judged = self.ledger.judge(peer.id, ack, self._core.last_index, self.sent)
        if judged is None:
            return None
        if judged["reset"] and not self.ledger.match(peer.id):
            self._core.forget_match(peer)
        if not lacks:
            self._election.heard_ack(peer.id, now)
        if counts:
            self.rounds.acked(peer.id, ack["term"], ack["echo"])
        if peer.id in self._parked:
            return self._acked_while_parked(peer, judged)
        return judged

    def is_news(self, message: Message, now: float) -> bool:
        """Return whether a turn may have something to do after this message.

        The second of two followers to acknowledge an entry changes nothing: it is committed.
        """
        if message["type"] == "offer":
            return not self.is_patient(now)
        if message["type"] != "next_node_idx" or not message["success"]:
            return True
        is_idle = not (self.rounds.running or self._parked or self._hands_over)
        return not (is_idle and message["next_node_idx"] <= self._core.raftCommitIndex + 1)

    def _acked_while_parked(self, peer: MemberNode, ack: Message) -> Message:
        if not ack["success"]:
            return sign_of_life()
        if ack["next_node_idx"] > self._core.first_kept_index:
            self.unpark(peer)
            return ack
        self.shipper.passed(peer.id, ack["next_node_idx"] - 1)
        return sign_of_life()

    def installing(
        self, peer: str, message: Message, now: float, *, counts: bool = True
    ) -> Message | None:
        """Record a follower's progress with a snapshot; returns what the library is told."""
        if message["term"] != self.ledger.term:
            return None
        if counts:
            self._election.heard_ack(peer, now)
        self.shipper.acked(peer, message)
        return sign_of_life()

    # -- offers

    def take_offer(self, offer: Offer, now: float, peers: Sequence[str]) -> bool:
        """Take a batch for the log; False when this node can't write it now."""
        if not self.is_open or self._hands_over or not self._election.has_quorum(now, peers):
            return False
        if not self.offers.put(offer):
            return False
        self._gathering.came(self._replica.commands_in(offer.batch), now)
        return True

    def answer_offer(self, offer: Offer, now: float, peers: Sequence[str]) -> None:
        """Take a batch, or tell its source that nothing of it was done."""
        if not self.take_offer(offer, now, peers):
            self._refuse(offer.source, offer.number)

    def _refuse(self, source: str | None, number: int) -> None:
        if source is None:
            self._replica.refused(number)
        else:
            self._send(source, {"type": "refused", "id": number})

    @property
    def _is_under_way(self) -> bool:
        return self._core.raftCommitIndex < self._core.last_index

    def is_gathering(self, now: float) -> bool:
        """Return whether offers wait for others, to go into one entry with them."""
        return now < self._gathering.due_s(is_under_way=self._is_under_way)

    def is_patient(self, now: float) -> bool:
        """Return whether an offer that was just taken needs no turn of its own.

        The turn after the first waiting offer has already scheduled the one that writes them.
        """
        return len(self.offers) > 1 and self.is_gathering(now)

    def next_due(self) -> float:
        """Return when a turn is due if nothing arrives (this node's clock, seconds)."""
        gathered_s = NEVER
        if self.offers:
            gathered_s = self._gathering.due_s(is_under_way=self._is_under_way)
        return min(self._core.next_append_at(), self.notes.due_s, gathered_s)

    def propose(self, now: float) -> None:
        """Write the waiting offers, or a pulse when an expiry is due: at most one entry a turn."""
        if self._asked is not None and self._hands_over and not self.offers:
            return
        self._asked = None
        if self.is_open and not (self.offers and self.is_gathering(now)):
            offers = self.offers.take()
            if offers:
                self._gathering.went(are_all=not self.offers)
            payload = self._replica.compose([offer.batch for offer in offers])
            if payload is not None:
                self._gathering.proposed(now)
                for source in {offer.source for offer in offers if offer.source is not None}:
                    self.notes.awaits(source, self._core.last_index + 1)
                self._core.commit(payload)

    def hand_over(self, peers: Sequence[str], linked: Container[str], node_of: NodeOf) -> None:
        """Ask the successor to take over, once no offer waits and every entry is committed.

        The same member is asked again while it is linked: two candidates would split the votes.
        """
        if not (self._hands_over and self.is_open) or self.offers or self._is_under_way:
            return
        core = self._core
        wanted = peers if self.successor is None else [self.successor.id]
        able = [p for p in wanted if p in linked and core.match_index(p) == core.last_index]
        if self._asked not in able:
            self._asked = max(able, default=None)
        if self._asked is not None:
            core.hand_over(node_of(self._asked))

    # -- reads

    def send_soon(self, now: float) -> None:
        """Send appends soon if a follower must hear of a commit, or if reads wait.

        A read round starts only when no pulse is due: the state then shows every due expiry.
        """
        if self.notes.due_s <= now:
            self._core.append_soon()
        if self.is_open and self.rounds.waiting and not self._replica.pulse_due():
            self.rounds.open(self.ledger.term, self.sent, self._core.raftCommitIndex)
            self._core.append_soon()


def sign_of_life() -> Message:
    """Make an acknowledgement that only tells the library that the follower lives."""
    return {"type": "next_node_idx", "next_node_idx": 1, "reset": False, "success": False}
