"""The deadlines of everything except leases: waits, claims, sessions, gaps and lock delays."""

from collections.abc import Collection, Iterable
from heapq import heapify, heappop, heappush
from typing import Final, Generic, TypeVar

from gorilla.domain.structs import ReplicatedStruct

WAIT: Final = 0
SESSION: Final = 1

TimerKey = TypeVar("TimerKey", tuple[int, int], str)
"""A timer's key: (``WAIT`` or ``SESSION``, its number), or the lock of a gap or a delay."""

_STALE_ENTRIES_MAX: Final = 64
"""Number of stale entries that the heap may always contain without being rebuilt."""


class Timers(Generic[TimerKey]):
    """One deadline for each key, in order of (deadline, key).

    Attributes:
        due_ms: The deadlines (cluster time); for reading only.

    """

    def __init__(self, deadlines: Iterable[tuple[TimerKey, int]] = ()) -> None:
        self.due_ms: dict[TimerKey, int] = dict(deadlines)
        self._heap: list[tuple[int, TimerKey]] = []
        """Heap of (deadline, key); outdated entries are dropped when they reach the top."""
        self._rebuild_heap()

    def set(self, key: TimerKey, due_ms: int) -> None:
        """Set or replace the deadline of ``key``; ``due_ms`` is cluster time."""
        self.due_ms[key] = due_ms
        heappush(self._heap, (due_ms, key))
        if len(self._heap) > 2 * len(self.due_ms) + _STALE_ENTRIES_MAX:
            self._rebuild_heap()

    def discard(self, key: TimerKey) -> bool:
        return self.due_ms.pop(key, None) is not None

    def next_ms(self) -> int | None:
        """Return the earliest deadline, or None when there is none."""
        while self._heap:
            due_ms, key = self._heap[0]
            if self.due_ms.get(key) == due_ms:
                return due_ms
            heappop(self._heap)
        return None

    def next_key(self) -> TimerKey | None:
        """Return the key of the earliest deadline, or None when there is none."""
        return None if self.next_ms() is None else self._heap[0][1]

    def pop_due(self, now_ms: int) -> TimerKey | None:
        """Remove and return the first key whose deadline has come, or None."""
        first_ms = self.next_ms()
        if first_ms is None or first_ms > now_ms:
            return None
        _, key = heappop(self._heap)
        del self.due_ms[key]
        return key

    def _rebuild_heap(self) -> None:
        self._heap = [(due_ms, key) for key, due_ms in self.due_ms.items()]
        heapify(self._heap)


GapEnds = Collection[tuple[str, int]]
"""Locks, each with the cluster time at which its gap ends; in no order."""


class GapChange(ReplicatedStruct, frozen=True, gc=True):
    """The effect of a policy change on the gaps that are active at that time."""

    at_ms: int
    prefix: str
    exempt: tuple[str, ...]
    """Longer prefixes that have their own policies, and so are not affected."""
    longer_ms: int
    """The time added to each gap; negative if the gaps get shorter."""

    def applies_to(self, lock: str, until_ms: int) -> bool:
        """Return whether this change applies to a gap; one that has ended is unaffected."""
        return (
            until_ms > self.at_ms
            and lock.startswith(self.prefix)
            and not lock.startswith(self.exempt)
        )


class ActiveGaps:
    """The active gaps between grants, by lock. Each is up to date, or set aside for adjustment.

    A policy change must not visit a million gaps in one entry. So it sets all of them aside
    unchanged, and later entries adjust them and move them back, a bounded number at a time.
    Meanwhile the end of a gap that is aside is computed on demand, so every change takes effect
    immediately.

    Attributes:
        current: The gaps to which every policy change has been applied; only these expire on time.
        aside: Each pending change, oldest first, with the gaps that were current until then. That
            change and all later ones have yet to be applied to them.

    """

    def __init__(self, current: GapEnds, aside: Iterable[tuple[GapChange, GapEnds]]) -> None:
        """Rebuild the gaps from the results of :meth:`copy_current` and :meth:`copy_deferred`."""
        self.current = Timers(current)
        self.aside = [(change, Timers(gaps)) for change, gaps in aside]

    def __len__(self) -> int:
        """Return the number of gaps, including those that are over but not removed yet."""
        return len(self.current.due_ms) + sum(len(gaps.due_ms) for _, gaps in self.aside)

    def until_ms(self, lock: str) -> int:
        """Return the cluster time at which the gap of ``lock`` ends or ended, or 0 if none."""
        until_ms = self.current.due_ms.get(lock)
        if until_ms is not None:
            return until_ms
        for change, gaps in self.aside:
            if until_ms is None:
                until_ms = gaps.due_ms.get(lock)
            if until_ms is not None and change.applies_to(lock, until_ms):
                until_ms += change.longer_ms
        return until_ms or 0

    def set(self, lock: str, until_ms: int) -> None:
        self.discard(lock)
        self.current.set(lock, until_ms)

    def discard(self, lock: str) -> bool:
        return self.current.discard(lock) or any(gaps.discard(lock) for _, gaps in self.aside)

    def defer_change(self, change: GapChange) -> None:
        """Set all current gaps aside until ``change`` has been applied to them."""
        self.aside.append((change, self.current))
        self.current = Timers()

    def next_lock_to_adjust(self) -> str | None:
        """Return the lock whose gap is to be adjusted next, and drop the completed changes."""
        while self.aside:
            lock = self.aside[0][1].next_key()
            if lock is not None:
                return lock
            del self.aside[0]
        return None

    def copy_current(self) -> GapEnds:
        return self.current.due_ms.copy().items()

    def copy_deferred(self) -> list[tuple[GapChange, GapEnds]]:
        return [(change, gaps.due_ms.copy().items()) for change, gaps in self.aside]


LockDelay = tuple[str, int, str]
"""A lock, the cluster time at which its delay ends, and the owner that lost it."""


class LockDelays:
    """The lock delays that follow lost holds. Unlike gaps, they ignore later policy changes.

    Attributes:
        ends: The deadlines of the delays; read-only.

    """

    def __init__(self, delays: Collection[LockDelay]) -> None:
        self._delays = {delay[0]: delay for delay in delays}
        self.ends = Timers((lock, until_ms) for lock, until_ms, _ in delays)

    def __len__(self) -> int:
        return len(self._delays)

    def get(self, lock: str) -> LockDelay | None:
        return self._delays.get(lock)

    def begin(self, lock: str, until_ms: int, owner: str) -> None:
        """Begin a lock delay, unless the lock already has a longer delay."""
        if until_ms > self.ends.due_ms.get(lock, 0):
            self._delays[lock] = (lock, until_ms, owner)
            self.ends.set(lock, until_ms)

    def discard(self, lock: str) -> bool:
        self.ends.discard(lock)
        return self._delays.pop(lock, None) is not None

    def copy_delays(self) -> Collection[LockDelay]:
        return self._delays.copy().values()
