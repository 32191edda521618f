"""The deadlines of everything but leases: waits, claims, sessions, gaps between grants."""

from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from typing import Final, Generic, TypeVar

WAIT: Final = 0
SESSION: Final = 1

Key = TypeVar("Key", tuple[int, int], str)
"""One of the kinds above with the number of the item; for a gap, its lock."""

_SLACK: Final = 64
"""Stale entries that the heap may always have without a rebuild."""


class Timers(Generic[Key]):
    """One deadline for each key, in order of (deadline, key).

    Attributes:
        due_ms: The deadlines (cluster time); for reading only.

    """

    def __init__(self, deadlines: Iterable[tuple[Key, int]] = ()) -> None:
        """Start with these keys and their deadlines."""
        self.due_ms: dict[Key, int] = dict(deadlines)
        self._heap: list[tuple[int, Key]] = []
        """Entries with a former deadline are dropped when they surface."""
        self._rebuild()

    def set(self, key: Key, due_ms: int) -> None:
        """Set the deadline of ``key`` to ``due_ms`` (cluster time), in place of a former one."""
        self.due_ms[key] = due_ms
        heappush(self._heap, (due_ms, key))
        if len(self._heap) > 2 * len(self.due_ms) + _SLACK:
            self._rebuild()

    def discard(self, key: Key) -> bool:
        """Remove ``key``; return whether it had a deadline."""
        return self.due_ms.pop(key, None) is not None

    def next_ms(self) -> int | None:
        """Return the earliest deadline, or None when there is none."""
        while self._heap:
            due_ms, key = self._heap[0]
            if self.due_ms.get(key) == due_ms:
                return due_ms
            heappop(self._heap)
        return None

    def next_key(self) -> Key | None:
        """Return the key of the earliest deadline, or None when there is none."""
        return None if self.next_ms() is None else self._heap[0][1]

    def pop_due(self, now_ms: int) -> Key | None:
        """Remove and return the first key whose deadline has come, or None."""
        first_ms = self.next_ms()
        if first_ms is None or first_ms > now_ms:
            return None
        _, key = heappop(self._heap)
        del self.due_ms[key]
        return key

    def _rebuild(self) -> None:
        self._heap = [(due_ms, key) for key, due_ms in self.due_ms.items()]
        heapify(self._heap)
