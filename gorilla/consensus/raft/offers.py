"""The leader's queue of submitted command batches, and the delay before they are written."""

from collections import deque
from typing import Final

import msgspec

from gorilla.domain.limits import ENTRY_WEIGHT_MAX

QUEUE_BYTES_MAX: Final = 32 * 1024 * 1024
ENTRY_BATCH_BYTES: Final = 256 * 1024
"""Batches are joined into one entry up to about this size."""


class SubmittedBatch(msgspec.Struct, frozen=True):
    """A batch of commands submitted to the leader by member ``source`` (None for this node)."""

    source: str | None
    number: int | None
    """The id used to refuse the batch, or None for the later parts of a split batch. Those are
    never refused, as the first part may be in the log, and their source sends them again."""
    batch: bytes
    weight: int = 0


class BatchQueue(deque[SubmittedBatch]):
    """A FIFO queue of submitted command batches, bounded by their total size in bytes."""

    _bytes = 0
    weight = 0
    """The total weight of the queued batches: an estimate of the work to apply them."""
    deferrable = 0
    """Number of batches at the front of the queue that can wait to share a later batch's entry."""

    def put(self, submitted: SubmittedBatch) -> bool:
        """Queue a batch; return False if the queue is full or the batch is too large."""
        size = len(submitted.batch)
        if size > ENTRY_BATCH_BYTES or self._bytes + size > QUEUE_BYTES_MAX:
            return False
        self.append(submitted)
        self._bytes += size
        self.weight += submitted.weight
        return True

    def take_for_entry(self) -> list[SubmittedBatch]:
        """Remove and return as many batches as fit in one entry, in order."""
        self.deferrable = 0
        if self._bytes <= ENTRY_BATCH_BYTES and self.weight <= ENTRY_WEIGHT_MAX:
            return self.take_all()
        taken: list[SubmittedBatch] = []
        size = weight = 0
        while self and size + len(self[0].batch) <= ENTRY_BATCH_BYTES:
            if taken and weight + self[0].weight > ENTRY_WEIGHT_MAX:
                break
            taken.append(self.popleft())
            size, weight = size + len(taken[-1].batch), weight + taken[-1].weight
        self._bytes, self.weight = self._bytes - size, self.weight - weight
        return taken

    def take_all(self) -> list[SubmittedBatch]:
        offers, self._bytes, self.weight, self.deferrable = list(self), 0, 0, 0
        self.clear()
        return offers


HELD_BATCHES_MAX: Final = 64
"""Maximum number of batches held back at a time; further batches are queued immediately."""


class HeldBatch(msgspec.Struct, frozen=True):
    """A batch that the leader holds back until a later batch arrives or ``until_s`` passes."""

    offer: SubmittedBatch
    until_s: float


IN_FLIGHT_WAIT_S_MAX: Final = 0.002
"""Maximum time that queued batches wait for the in-flight entry to commit (seconds). If a round
trip takes longer, several entries are in flight."""

BATCH_FILL_WAIT_S_MAX: Final = 0.001
"""Maximum time to wait for as many commands as the previous entry had (seconds)."""

NEVER: Final = float("inf")


class BatchingTimer:
    """Decides how long the leader collects commands before it writes the next entry.

    An entry costs every node an iteration or two and a sync, however little it holds. So batches
    wait for the in-flight entry, and for the callers of the previous entry, most of whom send their
    next request immediately. A single caller never waits.
    """

    def __init__(self) -> None:
        self._waiting = 0
        self._expected = 0
        self._first_s = -NEVER
        self._proposed_s = -NEVER
        self._weight = self._full_at = 0
        self.awaited = 0
        """The index that must be committed before another entry is written."""

    def record_queued(self, commands: int, now: float) -> None:
        """Record that a batch of this many commands was queued (``now``: the leader's clock)."""
        if not self._waiting:
            self._first_s = now
        self._waiting += commands

    def record_dequeued(self, *, is_emptied: bool) -> None:
        """Record that batches left the queue for a log entry; ``is_emptied`` if it is now empty."""
        self._expected = self._waiting
        if is_emptied:
            self._waiting = 0

    def record_proposed(self, now: float, index: int = 0, weight: int = 0) -> None:
        """Record that an entry was proposed and is in flight.

        The leader applies all committed entries at once. To bound that work, entries are grouped
        into runs of ``ENTRY_WEIGHT_MAX``, and at most two runs may be uncommitted.
        """
        self._proposed_s = now
        self._weight += weight
        if self._weight >= ENTRY_WEIGHT_MAX:
            self.awaited, self._full_at, self._weight = self._full_at, index, 0

    def due_s(self, *, is_in_flight: bool) -> float:
        """Return the deadline for writing the queued batches (the leader's clock)."""
        if is_in_flight:
            return self._proposed_s + IN_FLIGHT_WAIT_S_MAX
        return self._first_s + BATCH_FILL_WAIT_S_MAX if self._waiting < self._expected else -NEVER
