"""Holds acquired through a lock without a ``with`` block, for ``lock.release()`` and the like.

Programs that know ``threading.Lock`` write ``if lock.acquire():`` and drop the result, so the lock
keeps it alive for them. Once a program uses the result (its fencing token, say), it must keep it
itself: a hold that it then forgets is no longer extended, and expires.
"""

import threading
import weakref
from typing import Final, Generic, TypeVar

from gorilla.client.core.hold import HoldBase

H = TypeVar("H", bound=HoldBase)

ACTORS_LEAST: Final = 64
"""With more threads or tasks than this, entries whose holds are over are removed."""


class Acquired(Generic[H]):
    """Holds that threads or tasks have acquired and not yet released."""

    def __init__(self) -> None:
        """Begin with nothing."""
        self._guard = threading.Lock()
        self._given: dict[str, list[weakref.ref[H]]] = {}
        self._full = ACTORS_LEAST
        self._kept: set[object] = set()
        """Holds that the program has not used yet; this set keeps them alive."""

    def push(self, actor: str, held: H) -> None:
        """Note that ``actor`` was given ``held``."""
        held.kept_in = weakref.ref(self._kept)
        self._kept.add(held)
        with self._guard:
            self._given[actor] = [*self._going_on(actor), weakref.ref(held)]
            if len(self._given) > self._full:
                # Drop the threads and tasks that have released their holds in other ways.
                going_on = {who: self._going_on(who) for who in self._given}
                self._given = {who: some for who, some in going_on.items() if some}
                self._full = max(ACTORS_LEAST, 2 * len(self._given))

    def last(self, actor: str) -> H | None:
        """Return what ``actor`` was given last, and has not released."""
        with self._guard:
            for one in reversed(self._given.get(actor, [])):
                held = one()
                if held is not None and (held.lost is not None or not held.is_over):
                    return held
        return None

    def remove(self, actor: str, held: H) -> None:
        """Forget ``held``."""
        with self._guard:
            left = [one for one in self._given.get(actor, []) if one() is not held]
            if left:
                self._given[actor] = left
            else:
                self._given.pop(actor, None)
        self._kept.discard(held)

    def all(self) -> list[H]:
        """Return all holds."""
        return [held for given in self._given.copy().values() for one in given if (held := one())]

    def _going_on(self, actor: str) -> list[weakref.ref[H]]:
        """Return what ``actor`` still holds, and stop keeping the rest alive."""
        going_on = []
        for one in self._given.get(actor, []):
            held = one()
            if held is None:
                continue
            if held.is_over:
                self._kept.discard(held)
            else:
                going_on.append(one)
        return going_on
