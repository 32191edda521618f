"""The gaps that run, and the changes of policies that some of them have yet to follow.

A change must not visit a million gaps in one entry. So it puts all of them aside as they are, and
later entries move them back, adjusted, a portion at a time. Meanwhile the end of a gap that is
aside is computed whenever it is asked for, so every change is in force at once.
"""

from collections.abc import Collection, Iterable

import msgspec

from gorilla.domain.timers import Timers

GapEnds = Collection[tuple[str, int]]
"""Locks, each with the cluster time at which its gap ends; in no order."""


class GapChange(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What a change of a policy does to the gaps that run at its time."""

    at_ms: int
    prefix: str
    exempt: tuple[str, ...]
    """Longer prefixes, which have policies of their own."""
    longer_ms: int
    """Negative if the gaps get shorter."""

    def moves(self, lock: str, until_ms: int) -> bool:
        """Return whether a gap follows this change; one that is over stays over."""
        return (
            until_ms > self.at_ms
            and lock.startswith(self.prefix)
            and not lock.startswith(self.exempt)
        )


class RunningGaps:
    """The gaps by lock. Each is either current or aside.

    Attributes:
        current: The gaps that have followed every change; only their ends are noticed in time.
        aside: Each pending change, the oldest first, with the gaps that were current until then.
            These have yet to follow it and all later ones.

    """

    def __init__(self, current: GapEnds, aside: Iterable[tuple[GapChange, GapEnds]]) -> None:
        """Take what :meth:`copy_current` and :meth:`copy_aside` returned."""
        self.current = Timers(current)
        self.aside = [(change, Timers(gaps)) for change, gaps in aside]

    def __len__(self) -> int:
        """Return the number of gaps, including those that are over but not removed yet."""
        return len(self.current.due_ms) + sum(len(gaps.due_ms) for _, gaps in self.aside)

    def until_ms(self, lock: str) -> int:
        """Return the cluster time at which the gap of ``lock`` ends, or has ended; 0: none."""
        until_ms = self.current.due_ms.get(lock)
        if until_ms is not None:
            return until_ms
        for change, gaps in self.aside:
            if until_ms is None:
                until_ms = gaps.due_ms.get(lock)
            if until_ms is not None and change.moves(lock, until_ms):
                until_ms += change.longer_ms
        return until_ms or 0

    def set(self, lock: str, until_ms: int) -> None:
        """Let the gap of ``lock`` end at ``until_ms``, in place of a former one."""
        self.discard(lock)
        self.current.set(lock, until_ms)

    def discard(self, lock: str) -> bool:
        """Remove the gap of ``lock``; return whether it had one."""
        return self.current.discard(lock) or any(gaps.discard(lock) for _, gaps in self.aside)

    def put_aside(self, change: GapChange) -> None:
        """Note a change that all present gaps have yet to follow."""
        self.aside.append((change, self.current))
        self.current = Timers()

    def next_aside(self) -> str | None:
        """Return the lock whose gap is to be moved back next; drop changes that are done."""
        while self.aside:
            lock = self.aside[0][1].next_key()
            if lock is not None:
                return lock
            del self.aside[0]
        return None

    def copy_current(self) -> GapEnds:
        """Return the current gaps as they are now."""
        return self.current.due_ms.copy().items()

    def copy_aside(self) -> list[tuple[GapChange, GapEnds]]:
        """Return the pending changes with their gaps, as they are now."""
        return [(change, gaps.due_ms.copy().items()) for change, gaps in self.aside]
