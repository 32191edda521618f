"""Generates a client's owner names, and registers its holds.

The cluster treats a second request of one owner as a retry, and returns the same lock. So every
thread or task of every client has its own owner name; otherwise they would not exclude each other.
A thread or task uses one name for all its locks, because the cluster detects deadlocks between
owners.
"""

import itertools
import os
import threading
from inspect import currentframe
from typing import Final, Generic, Protocol, TypeVar
from weakref import WeakSet, WeakValueDictionary

from gorilla import keep_old_names
from gorilla.client.core.cleanup import CleanupRunner, LockKeys
from gorilla.client.core.grant_warnings import ShortGrantWarnings
from gorilla.client.core.keeper import LeaseKeeper
from gorilla.client.errors import AlreadyHeld, ClosedError, ForkedError
from gorilla.wire.fields import NAME_CHARS_MAX

_OWNER_SUFFIX_BYTES: Final = 5


class OwnerNameGenerator:
    """Generates a distinct owner name for each thread."""

    def __init__(self, name: str) -> None:
        """``name`` is the program's human-readable name; a random suffix makes it unique."""
        unique = f"/{os.urandom(_OWNER_SUFFIX_BYTES).hex()}"
        self._name = name[: NAME_CHARS_MAX - len(unique) - 12] + unique
        self._numbers = itertools.count(1)
        self._thread = threading.local()

    def current(self) -> str:
        """Return the owner name of the calling thread or task."""
        owner: str | None = getattr(self._thread, "owner", None)
        if owner is None:
            owner = self._thread.owner = self.new_name()
        return owner

    def new_name(self) -> str:
        """Return a new, unique owner name."""
        return f"{self._name}.{next(self._numbers)}"


def extract_instance_id(actor: str) -> str:
    """Return the unique suffix of a generated owner name, for use as a short ASCII instance id."""
    return actor.rpartition("/")[2]


class RegisteredHold(Protocol):
    @property
    def _is_lost_or_released(self) -> bool: ...

    _is_releasing: bool
    """Whether the program's release is in flight, so that the owner may still have the lease."""
    _frame: int
    """The ``id`` of the frame with the hold's ``with`` statement; 0 if there is none."""


H = TypeVar("H", bound=RegisteredHold)


class ActiveHoldRegistry(Generic[H]):
    """A client's holds and pending acquires, so that no owner requests a lock twice at once.

    References to holds are weak, so that the registry does not keep a forgotten hold alive.

    Attributes:
        is_closing: Whether the client is being closed, and sends no more acquire requests.
        is_closed: Whether the registry also rejects new holds.

    """

    def __init__(
        self, owners: OwnerNameGenerator, keeper: LeaseKeeper, cleanup: CleanupRunner
    ) -> None:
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
        """Whether the current process is a fork of the process that owns the holds."""
        return os.getpid() != self._pid

    @property
    def is_acquiring(self) -> bool:
        return bool(self._reserved)

    def reserve(self, keys: LockKeys, acquisition: object, *, is_any: bool = False) -> LockKeys:
        """Reserve locks so that only ``acquisition`` requests them; return the reserved keys.

        With ``is_any``, locks that the owner already holds or requests are skipped.

        Raises:
            AlreadyHeld: The owner already holds or requests one of the locks (with ``is_any``: all
                of them).
            ForkedError: This is a forked process, where the mutex may be locked for ever.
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
        # In this order, because a release in another thread sets the second flag first.
        return held is not None and (not held._is_lost_or_released or held._is_releasing)

    def unreserve(self, keys: LockKeys, acquisition: object) -> None:
        with self._guard:
            for key in keys:
                if self._reserved.get(key) is acquisition:
                    del self._reserved[key]

    def add(self, keys: LockKeys, held: H) -> None:
        """Replace the reservation by the hold; a session has no keys.

        Raises:
            ClosedError: The client is being closed, and would no longer release the hold.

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
        """Unregister a hold, unless its release is in flight and will do that at its end."""
        if held._is_releasing:
            return
        with self._guard:
            for key in keys:
                if self._locks.get(key) is held:
                    del self._locks[key]
            if not keys:
                self._sessions.discard(held)

    def is_inside_block(self, keys: LockKeys) -> bool:
        """Return whether the caller runs inside a ``with`` block that holds one of these locks."""
        with self._guard:
            held = [self._locks.get(key) for key in keys]
        frames = {one._frame for one in held if one is not None and one._frame}
        frame = currentframe() if frames else None
        while frame is not None and id(frame) not in frames:
            frame = frame.f_back
        return frame is not None

    def locks(self) -> list[H]:
        """Return all holds of locks; a group appears once."""
        with self._guard:
            return list(dict.fromkeys(self._locks.values()))

    def sessions(self) -> list[H]:
        with self._guard:
            return list(self._sessions)


keep_old_names(__name__)
