"""Linearizable reads without writing to the log: ReadIndex (Ongaro, Raft dissertation 6.4).

The leader records its commit index. Once a majority has acknowledged a later append in the same
term, the node was still the leader at that point, and any node that has applied the index may serve
the read. All reads of one iteration share a round. A read also waits until every due expiry has
been applied, so that it never shows an expired lease.
"""

from collections.abc import Callable, Sequence

import msgspec

from gorilla.consensus.raft.safeguards import is_majority
from gorilla.service.ports import ReadPoint

OnReadPoint = Callable[[ReadPoint | None], None]
ConfirmReadCallback = Callable[[ReadPoint | None], None]

READ_RESEND_S = 0.5
"""Timeout after which an unanswered read request is sent to the leader again (seconds)."""
PENDING_READS_MAX = 100_000


class _ReadRound:
    def __init__(
        self, term: int, sent: int, index: int, confirms: list[ConfirmReadCallback]
    ) -> None:
        self.term = term
        self.sent = sent
        self.index = index
        self.confirms = confirms
        self.acked: set[str] = set()


class ReadIndexRounds:
    """The leader's side of ReadIndex: groups reads into rounds, each confirmed by a majority."""

    def __init__(self) -> None:
        self.waiting: list[ConfirmReadCallback] = []
        """The reads that wait for a round."""
        self.running: list[_ReadRound] = []
        """The rounds that wait for acknowledgements."""

    def add_read(self, confirm: ConfirmReadCallback) -> None:
        """Add a read to the next ReadIndex round.

        ``confirm`` gets the read point, or None when leadership is lost or too many reads wait.
        """
        if len(self.waiting) >= PENDING_READS_MAX:
            confirm(None)
        else:
            self.waiting.append(confirm)

    def start_round(self, term: int, sent: int, index: int) -> None:
        """Start a ReadIndex round; ``sent`` is the sequence number of the latest append sent."""
        self.running.append(_ReadRound(term, sent, index, self.waiting))
        self.waiting = []

    def record_ack(self, peer: str, term: int, echo: int) -> None:
        """Record that ``peer`` acknowledged append number ``echo``."""
        for round_ in self.running:
            if round_.term == term and echo > round_.sent:
                round_.acked.add(peer)

    def forget(self, peer: str) -> None:
        """Discard the acknowledgements of ``peer``, which is no longer a voter."""
        for round_ in self.running:
            round_.acked.discard(peer)

    def confirm_acked_rounds(self, members: int, now_ms: Callable[[], int]) -> None:
        """Confirm the read rounds that a majority has acknowledged."""
        left = []
        for round_ in self.running:
            if not is_majority(len(round_.acked) + 1, members):
                left.append(round_)
                continue
            point = ReadPoint(round_.index, now_ms())
            for confirm in round_.confirms:
                confirm(point)
        self.running = left

    def abandon(self) -> None:
        """Fail all waiting and running reads, because leadership is lost."""
        confirms = [*self.waiting, *(c for round_ in self.running for c in round_.confirms)]
        self.waiting, self.running = [], []
        for confirm in confirms:
            confirm(None)


class _PendingRead(msgspec.Struct):
    done: OnReadPoint
    deadline: float


class PendingReads:
    """One node's pending reads: each waits until the leader's read index is applied locally.

    A response confirms every read that began before its request was sent. So a late response still
    counts, and a later request makes up for one that was lost.
    """

    def __init__(self, first_number: int) -> None:
        """Start request numbers at a random value, so that stale responses don't match."""
        self._unsent: list[_PendingRead] = []
        self._sent: dict[int, list[_PendingRead]] = {}
        """By the number of their first request."""
        self._last_sent_at = 0.0
        self._is_resend_due = False
        self._confirmed: list[tuple[ReadPoint, _PendingRead]] = []
        self._number = first_number

    def add(self, done: OnReadPoint, deadline: float) -> None:
        """Queue a read that times out at ``deadline`` (this node's monotonic clock, seconds)."""
        sent = sum(len(requests) for requests in self._sent.values())
        count = len(self._unsent) + sent + len(self._confirmed)
        if count >= PENDING_READS_MAX:
            done(None)
        else:
            self._unsent.append(_PendingRead(done, deadline))

    @property
    def has_unsent(self) -> bool:
        """Whether any reads have yet to be sent to the leader, or to be sent again."""
        return bool(self._unsent or (self._is_resend_due and self._sent))

    @property
    def has_pending(self) -> bool:
        """Whether any read is pending."""
        return bool(self._unsent or self._sent or self._confirmed)

    def mark_sent(self, now: float) -> int:
        """Mark all unsent reads as sent, and return the request number that they share."""
        self._number += 1
        if self._unsent:
            self._sent[self._number], self._unsent = self._unsent, []
        self._last_sent_at, self._is_resend_due = now, False
        return self._number

    def record_response(self, number: int, point: ReadPoint | None) -> None:
        """Process the leader's response; if ``point`` is None, queue the reads again."""
        if number > self._number:  # the request of an earlier process
            return
        answered = [first for first in self._sent if first <= number]
        requests = [request for first in answered for request in self._sent.pop(first)]
        if point is None:
            self._unsent.extend(requests)
        else:
            self._confirmed.extend((point, request) for request in requests)

    def requeue(self, now: float, *, everything: bool) -> None:
        """Ask again after :data:`READ_RESEND_S`, or requeue all reads after a change of leader."""
        self._is_resend_due = now - self._last_sent_at > READ_RESEND_S
        if everything:
            self.record_response(self._number, None)

    def complete_applied(self, applied: int) -> None:
        """Complete every confirmed read whose index has been applied on this node."""
        if not self._confirmed:
            return
        ready = [pair for pair in self._confirmed if pair[0].index <= applied]
        self._confirmed = [pair for pair in self._confirmed if pair[0].index > applied]
        for point, request in ready:
            request.done(point)

    def expire(self, now: float) -> None:
        """Fail all reads whose deadline has passed."""
        late: list[_PendingRead] = []

        def keep(requests: Sequence[_PendingRead]) -> list[_PendingRead]:
            late.extend(request for request in requests if request.deadline <= now)
            return [request for request in requests if request.deadline > now]

        self._unsent = keep(self._unsent)
        self._sent = {n: kept for n, r in self._sent.items() if (kept := keep(r))}
        late.extend(request for _, request in self._confirmed if request.deadline <= now)
        self._confirmed = [pair for pair in self._confirmed if pair[1].deadline > now]
        for request in late:
            request.done(None)
