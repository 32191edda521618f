"""The leases of all locks, indexed by lock, by name in order, and by deadline."""

import sys
from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from typing import Final

from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Lease
from gorilla.domain.structs import ReplicatedStruct

BLOCK_NAMES_MAX: Final = 1_024
_PENDING_CHANGES_MAX: Final = 4_096
"""Maximum number of deferred changes; applying them takes about 10 ms with a million names."""

_HIGHEST_UNICODE_CHARACTER: Final = chr(sys.maxunicode)


class SortedNames:
    """A sorted set of names, in which changes that cancel out between two reads are almost free.

    The set is updated lazily, because most locks come and go between two reads. The names are
    stored in blocks, which a frozen copy shares until they change.
    """

    def __init__(self, names: Sequence[str]) -> None:
        """Build the set from ``names``, which must be sorted."""
        self._build_blocks(names)
        self._added: dict[str, None] = {}
        self._removed: dict[str, None] = {}

    def _build_blocks(self, names: Sequence[str]) -> None:
        size = BLOCK_NAMES_MAX // 2
        self._blocks = [list(names[at : at + size]) for at in range(0, len(names), size)]
        self._lasts = [block[-1] for block in self._blocks]
        self._is_shared = [False] * len(self._blocks)

    def add(self, name: str) -> None:
        """Add a name that is not in the set."""
        if name in self._removed:
            del self._removed[name]
            return
        self._added[name] = None
        if len(self._added) >= _PENDING_CHANGES_MAX:
            self._apply_pending()

    def remove(self, name: str) -> None:
        if name in self._added:
            del self._added[name]
            return
        self._removed[name] = None
        if len(self._removed) >= _PENDING_CHANGES_MAX:
            self._apply_pending()

    def freeze(self) -> tuple[Sequence[str], ...]:
        """Return all names in sorted blocks, which later changes don't affect."""
        self._apply_pending()
        self._is_shared = [True] * len(self._blocks)
        return tuple(self._blocks)

    def starting_with(self, prefix: str, after: str) -> Iterator[str]:
        """Yield the names that start with ``prefix`` and come after ``after``, in order."""
        self._apply_pending()
        first = max(prefix, after)
        at = bisect_left(self._lasts, first)
        start = bisect_left(self._blocks[at], first) if at < len(self._blocks) else 0
        while at < len(self._blocks):
            for name in self._blocks[at][start:]:
                if not name.startswith(prefix):
                    return
                if name > after:
                    yield name
            at, start = at + 1, 0

    def count(self, prefix: str) -> int:
        """Return how many names start with ``prefix``, without iterating over them."""
        self._apply_pending()
        (first, start), (last, end) = self._locate(prefix), self._locate_prefix_end(prefix)
        return sum(map(len, self._blocks[first:last])) - start + end

    def _locate(self, name: str) -> tuple[int, int]:
        """Return the block and the offset of the first name that is not less than ``name``."""
        at = bisect_left(self._lasts, name)
        return at, bisect_left(self._blocks[at], name) if at < len(self._blocks) else 0

    def _locate_prefix_end(self, prefix: str) -> tuple[int, int]:
        """Return the block and offset of the first name after all that start with ``prefix``."""
        rest = prefix.rstrip(_HIGHEST_UNICODE_CHARACTER)
        if not rest:
            return len(self._blocks), 0
        return self._locate(rest[:-1] + chr(ord(rest[-1]) + 1))

    def _apply_pending(self) -> None:
        for name in self._removed:
            self._delete_name(name)
        self._removed = {}
        added, self._added = sorted(self._added), {}
        if self._blocks:
            for name in added:
                self._insert_name(name)
        else:
            self._build_blocks(added)

    def _delete_name(self, name: str) -> None:
        at = bisect_left(self._lasts, name)
        block = self._writable_block(at)
        del block[bisect_left(block, name)]
        if block:
            self._lasts[at] = block[-1]
        else:
            del self._blocks[at], self._lasts[at], self._is_shared[at]

    def _insert_name(self, name: str) -> None:
        at = bisect_right(self._lasts, name)
        if at == len(self._lasts):
            at -= 1
            self._lasts[at] = name
        block = self._writable_block(at)
        insort(block, name)
        if len(block) > BLOCK_NAMES_MAX:
            half = len(block) // 2
            self._blocks[at : at + 1] = block[:half], block[half:]
            self._lasts.insert(at, block[half - 1])
            self._is_shared.insert(at, False)

    def _writable_block(self, index: int) -> list[str]:
        """Return the block at ``index`` for modification, copying it first if it is shared."""
        if self._is_shared[index]:
            self._is_shared[index] = False
            self._blocks[index] = self._blocks[index].copy()
        return self._blocks[index]


class LockRecord(ReplicatedStruct, frozen=True):
    """A held lock with its leases. Immutable, so a copy of the table only copies references."""

    lock: str
    largest_fencing_token: int
    holders: tuple[Lease, ...]
    """The leases in order of their grants; at most ``limits.SLOTS_MAX``."""

    def find_holder_lease(self, holder: str, session: int) -> Lease | None:
        """Return the lease of ``holder`` in ``session`` (0 for no session), or None."""
        for lease in self.holders:
            if lease.holder == holder and lease.session == session:
                return lease
        return None


PARTITION_COUNT: Final = 4_096
"""Number of hash partitions of the records. The first change after a freeze copies one partition: a
few hundred records with a million locks."""
_PARTITION_MASK: Final = PARTITION_COUNT - 1


_Partition = dict[str, LockRecord]
"""One hash partition: the records whose lock names have the same low hash bits. Nothing else
depends on the hash."""


class FrozenRecords(Collection[LockRecord]):
    """The records at one moment, in order of their locks. Any thread may read them."""

    def __init__(self, names: Sequence[Sequence[str]], parts: Iterable[_Partition]) -> None:
        """Wrap ``names`` and ``parts``, which must no longer change."""
        self._names = list(names)
        self._parts = list(parts)

    def __len__(self) -> int:
        return sum(map(len, self._names))

    def __iter__(self) -> Iterator[LockRecord]:
        parts = self._parts
        for block in self._names:
            for name in block:
                yield parts[hash(name) & _PARTITION_MASK][name]

    def __contains__(self, record: object) -> bool:
        return isinstance(record, LockRecord) and (
            self._parts[hash(record.lock) & _PARTITION_MASK].get(record.lock) == record
        )

    def __del__(self) -> None:
        """Free the records part by part, so that other threads can run in between."""
        for parts in (self._parts, self._names):
            while parts:
                parts.pop()


class LockRecords:
    """The lock records by name. For a free lock, only its largest fencing token is retained."""

    def __init__(
        self,
        bounds: Bounds,
        records: Collection[LockRecord] = (),
        fencing_tokens: Iterable[tuple[str, int]] = (),
    ) -> None:
        """Index ``records``, sorted by lock, and the fencing tokens of free locks, oldest first."""
        self._bounds = bounds
        self._parts: list[_Partition] = [{}] * PARTITION_COUNT
        self._is_own = bytearray(PARTITION_COUNT)
        """For each partition: whether it may be modified, because no frozen copy shares it."""
        self._names = SortedNames([record.lock for record in records])
        self._fencing_tokens = OrderedDict(fencing_tokens)
        self.held = 0
        for record in records:
            self._writable_partition(hash(record.lock) & _PARTITION_MASK)[record.lock] = record
            self.held += len(record.holders)

    def _writable_partition(self, index: int) -> _Partition:
        """Return the partition at ``index`` for modification, copying it first if it is shared."""
        if not self._is_own[index]:
            self._is_own[index] = True
            self._parts[index] = self._parts[index].copy()
        return self._parts[index]

    def get(self, lock: str) -> LockRecord | None:
        """Return the record of a lock in use, or None when it is free."""
        return self._parts[hash(lock) & _PARTITION_MASK].get(lock)

    def __contains__(self, lock: str) -> bool:
        """Return whether ``lock`` has a holder."""
        return lock in self._parts[hash(lock) & _PARTITION_MASK]

    def find_lease(self, lock: str, secret: str) -> Lease | None:
        """Return the lease of ``lock`` that has ``secret``, or None."""
        part = self._parts[hash(lock) & _PARTITION_MASK]
        for lease in part[lock].holders if lock in part else ():
            if lease.secret == secret:
                return lease
        return None

    def holders(self, lock: str) -> tuple[Lease, ...]:
        """Return the leases of ``lock``, none when it is free."""
        record = self._parts[hash(lock) & _PARTITION_MASK].get(lock)
        return () if record is None else record.holders

    def is_full(self) -> bool:
        """Return whether the maximum number of held locks is reached."""
        return self.held >= self._bounds.locks

    def grant(self, lease: Lease) -> None:
        lock, at = lease.lock, hash(lease.lock) & _PARTITION_MASK
        part = self._parts[at] if self._is_own[at] else self._writable_partition(at)
        if lock in part:
            holders = (*part[lock].holders, lease)
        else:
            holders = (lease,)
            self._fencing_tokens.pop(lock, None)
            self._names.add(lock)
        part[lock] = LockRecord(lock, lease.fencing_token, holders)
        self.held += 1

    def replace(self, lease: Lease) -> None:
        """Replace the lease that has the same fencing token."""
        part = self._writable_partition(hash(lease.lock) & _PARTITION_MASK)
        record = part[lease.lock]
        token = lease.fencing_token
        holders = tuple([lease if old.fencing_token == token else old for old in record.holders])
        part[lease.lock] = LockRecord(lease.lock, record.largest_fencing_token, holders)

    def end_lease(self, lease: Lease) -> None:
        """Remove ``lease``; the fencing tokens of a bounded number of free locks are remembered."""
        lock, at = lease.lock, hash(lease.lock) & _PARTITION_MASK
        part = self._parts[at] if self._is_own[at] else self._writable_partition(at)
        record = part[lock]
        self.held -= 1
        if record.holders[1:]:
            token = lease.fencing_token
            rest = tuple([each for each in record.holders if each.fencing_token != token])
            part[lock] = LockRecord(lock, record.largest_fencing_token, rest)
            return
        del part[lock]
        self._names.remove(lock)
        self._fencing_tokens[lock] = record.largest_fencing_token
        if len(self._fencing_tokens) > self._bounds.remembered_fencing_tokens:
            self._fencing_tokens.popitem(last=False)

    def largest_fencing_token(self, lock: str) -> int | None:
        """Return the largest fencing token granted for ``lock``; None if it is not remembered."""
        record = self.get(lock)
        return self._fencing_tokens.get(lock) if record is None else record.largest_fencing_token

    def leases(self, prefix: str, after: str) -> Iterator[Lease]:
        """Yield leases whose lock starts with ``prefix`` and comes after ``after``, in order."""
        for name in self._names.starting_with(prefix, after):
            yield from self.holders(name)

    def held_lock_names(self, prefix: str, after: str) -> Iterator[str]:
        """Yield the held locks that start with ``prefix`` and come after ``after``, in order."""
        return self._names.starting_with(prefix, after)

    def partition_leases(self, number: int) -> list[Lease]:
        """Return the leases in a hash partition (0 to :data:`PARTITION_COUNT` - 1), unordered."""
        return [lease for record in self._parts[number].values() for lease in record.holders]

    def count(self, prefix: str) -> int:
        return self._names.count(prefix)

    def freeze(self) -> FrozenRecords:
        """Return a frozen copy of the records, at a cost that does not depend on their number."""
        self._is_own = bytearray(PARTITION_COUNT)
        return FrozenRecords(self._names.freeze(), self._parts)

    def recently_freed_locks(self) -> list[str]:
        """Return the names of the remembered locks without a holder."""
        return list(dict.keys(self._fencing_tokens))  # many times faster than the ordered view

    def copy_fencing_tokens(self) -> list[tuple[str, int]]:
        """Return the remembered tokens of free locks, oldest first."""
        return list(self._fencing_tokens.items())


_BUCKET_BITS: Final = 10
"""A bucket covers 2**10 ms: a few thousand leases at full load, which take a few ms to sort."""

_UNSORTED_LEASES_MAX: Final = 8_192
"""Bucket size from which a bucket is kept sorted as it grows. After a restore, a million leases can
have the same deadline, and sorting them at once would be a long pause."""

_STALE_ENTRIES_MAX: Final = 64
"""Number of stale entries that a heap may always contain without being rebuilt."""


class _ExpiryBucket:
    """The leases that expire in one interval, by fencing token; sorted only on demand."""

    __slots__ = ("heap", "leases")

    def __init__(self) -> None:
        self.leases: dict[int, Lease] = {}
        self.heap: list[tuple[int, int]] | None = None
        """Heap of (deadline, fencing token), or None if it is not built yet. Stale entries are
        dropped when they reach the top."""

    def add_to_heap(self, lease: Lease) -> None:
        """Add a new lease to the heap, building the heap first if there is none yet."""
        if self.heap is None:
            self.heap = self._build_heap()
            return
        heappush(self.heap, (lease.expires_at_ms, lease.fencing_token))
        if len(self.heap) > 2 * len(self.leases) + _STALE_ENTRIES_MAX:
            self.heap = None

    def first(self) -> Lease:
        """Return the lease that ends first; with equal deadlines, the one granted first."""
        if self.heap is None:
            self.heap = self._build_heap()
        while True:
            expires_at_ms, token = self.heap[0]
            lease = self.leases.get(token)
            if lease is not None and lease.expires_at_ms == expires_at_ms:
                return lease
            if len(self.heap) > 2 * len(self.leases) + _STALE_ENTRIES_MAX:
                # Most leases of a large bucket were extended; popping their stale entries one by
                # one would cause a long pause.
                self.heap = self._build_heap()
            else:
                heappop(self.heap)

    def _build_heap(self) -> list[tuple[int, int]]:
        heap = [(lease.expires_at_ms, token) for token, lease in self.leases.items()]
        heapify(heap)
        return heap


class ExpiryIndex:
    """Every live lease, ordered by (deadline, fencing token).

    This is a calendar queue: leases are in buckets by deadline, and only the first bucket is ever
    sorted. The index is not part of the replicated state; it is rebuilt from the leases.
    """

    def __init__(self) -> None:
        self._buckets: dict[int, _ExpiryBucket] = {}
        self._order: list[int] = []
        """Heap of bucket numbers; numbers of deleted buckets are dropped when they reach the
        top."""

    def add(self, lease: Lease) -> None:
        """Add a lease that is not in the index."""
        number = lease.expires_at_ms >> _BUCKET_BITS
        if number not in self._buckets:
            self._buckets[number] = _ExpiryBucket()
            heappush(self._order, number)
            if len(self._order) > 2 * len(self._buckets) + _STALE_ENTRIES_MAX:
                self._order = sorted(self._buckets)
        bucket = self._buckets[number]
        bucket.leases[lease.fencing_token] = lease
        if bucket.heap is not None or len(bucket.leases) == _UNSORTED_LEASES_MAX:
            bucket.add_to_heap(lease)

    def remove(self, lease: Lease) -> None:
        """Remove a lease, given exactly as it was added."""
        number = lease.expires_at_ms >> _BUCKET_BITS
        bucket = self._buckets[number]
        del bucket.leases[lease.fencing_token]
        if not bucket.leases:
            del self._buckets[number]

    def next_ms(self) -> int | None:
        """Return the earliest deadline (cluster time), or None when there is no lease."""
        first = self._earliest_lease() if self._buckets else None
        return None if first is None else first.expires_at_ms

    def first_due(self, now_ms: int) -> Lease | None:
        """Return the first lease whose deadline has come, or None."""
        if not self._order or self._order[0] << _BUCKET_BITS > now_ms:
            return None
        first = self._earliest_lease()
        return None if first is None or first.expires_at_ms > now_ms else first

    def _earliest_lease(self) -> Lease | None:
        while self._order:
            if self._order[0] in self._buckets:
                return self._buckets[self._order[0]].first()
            heappop(self._order)
        return None
