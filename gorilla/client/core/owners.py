"""The owners under which a client asks, and the registry of what it holds.

The cluster takes a second request of one owner for a retry, and returns the same lock. So every
thread or task of every client is an owner of its own; otherwise they would not exclude each other.
It has one owner name for all its locks, because the cluster finds deadlocks between owners.
"""

import itertools
import os
import threading
from inspect import currentframe
from typing import Final, Generic, Protocol, TypeVar
from weakref import WeakSet, WeakValueDictionary

from gorilla import keep_old_names
from gorilla.client.core.cleanup import Cleanup, LockKeys
from gorilla.client.core.grant_warnings import ShortGrantWarnings
from gorilla.client.core.keeper import Keeper
from gorilla.client.errors import AlreadyHeld, ClosedError, ForkedError
from gorilla.wire.fields import NAME_CHARS_MAX

_RANDOM_BYTES: Final = 5


class Owners:
    """Makes every thread an owner of its own."""

    def __init__(self, name: str) -> None:
        """``name`` is that of the program, for people; a random part makes it unique."""
        unique = f"/{os.urandom(_RANDOM_BYTES).hex()}"
        self._name = name[: NAME_CHARS_MAX - len(unique) - 12] + unique
        self._numbers = itertools.count(1)
        self._thread = threading.local()

    def current(self) -> str:
        """Return the owner of the caller."""
        owner: str | None = getattr(self._thread, "owner", None)
        if owner is None:
            owner = self._thread.owner = self.another()
        return owner

    def another(self) -> str:
        """Return an owner that nobody else has."""
        return f"{self._name}.{next(self._numbers)}"


def instance_of(actor: str) -> str:
    """Return the unique part of an owner that :class:`Owners` made; it is short, and ASCII."""
    return actor.rpartition("/")[2]


class RegisteredHold(Protocol):
    @property
    def _is_over(self) -> bool: ...

    _frame: int
    """The ``id`` of the frame with its ``with`` statement; 0: there is none."""


H = TypeVar("H", bound=RegisteredHold)


class Registry(Generic[H]):
    """What a client holds and asks for: it never asks for a lock twice under one owner.

    It keeps no hold alive: what the program forgot to release is not extended because of it.

    Attributes:
        is_closing: Whether the client is being closed, and asks for no more locks.
        is_closed: Whether it takes no more holds either.

    """

    def __init__(self, owners: Owners, keeper: Keeper, cleanup: Cleanup) -> None:
        self.owners = owners
        self.keeper = keeper
        self.cleanup = cleanup
        self.short_grants = ShortGrantWarnings()
        self.is_closing = False
        self.is_closed = False
        self._pid = os.getpid()
        self._guard = threading.Lock()
        self._reserved: dict[tuple[str, str], object] = {}
        self._locks: WeakValueDictionary[tuple[str, str], H] = WeakValueDictionary()
        self._sessions: WeakSet[H] = WeakSet()

    @property
    def is_forked(self) -> bool:
        """Whether this is another process than the one that holds."""
        return os.getpid() != self._pid

    @property
    def is_acquiring(self) -> bool:
        return bool(self._reserved)

    def reserve(self, keys: LockKeys, acquisition: object, *, is_any: bool = False) -> LockKeys:
        """Let only ``acquisition`` ask for these locks, and return them.

        With ``is_any``, those that the owner holds or asks for are left out.

        Raises:
            AlreadyHeld: The owner already holds one of them (``is_any``: all), or is asking for it.
            ForkedError: This is another process, where the guard may be locked for ever.
            ClosedError: The client is being closed.

        """
        if self.is_forked:
            raise ForkedError
        if self.is_closed:
            raise ClosedError
        with self._guard:
            taken = [key for key in keys if key in self._reserved or self._is_held(key)]
            if taken:
                if not is_any or len(taken) == len(keys):
                    raise AlreadyHeld(*min(taken))
                keys = keys.difference(taken)
            self._reserved.update(dict.fromkeys(keys, acquisition))
        return keys

    def _is_held(self, key: tuple[str, str]) -> bool:
        held = self._locks.get(key)
        return held is not None and not held._is_over

    def unreserve(self, keys: LockKeys, acquisition: object) -> None:
        with self._guard:
            for key in keys:
                if self._reserved.get(key) is acquisition:
                    del self._reserved[key]

    def add(self, keys: LockKeys, held: H) -> None:
        """Replace the reservation by the hold; a session has no keys.

        Raises:
            ClosedError: The client is being closed, and would not release it any more.

        """
        with self._guard:
            if self.is_closed:
                raise ClosedError
            for key in keys:
                self._locks[key] = held
                self._reserved.pop(key, None)
            if not keys:
                self._sessions.add(held)

    def remove(self, keys: LockKeys, held: H) -> None:
        with self._guard:
            for key in keys:
                if self._locks.get(key) is held:
                    del self._locks[key]
            if not keys:
                self._sessions.discard(held)

    def is_inside_block(self, keys: LockKeys) -> bool:
        """Whether the caller is inside a block that holds one of them, and can't end before it."""
        with self._guard:
            held = [self._locks.get(key) for key in keys]
        frames = {one._frame for one in held if one is not None and one._frame}
        frame = currentframe() if frames else None
        while frame is not None and id(frame) not in frames:
            frame = frame.f_back
        return frame is not None

    def locks(self) -> list[H]:
        """Return the holds of locks, each once."""
        with self._guard:
            return list(dict.fromkeys(self._locks.values()))

    def sessions(self) -> list[H]:
        with self._guard:
            return list(self._sessions)


keep_old_names(__name__)
