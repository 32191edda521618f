"""The owners under which a client asks, and the registry of what it holds.

The cluster takes a second request of one owner for a retry, and returns the same lock. So every
thread or task of every client is an owner of its own; otherwise they would not exclude each other.
It has one owner name for all its locks, because the cluster finds deadlocks between owners.
"""

import asyncio
import itertools
import os
import secrets
import threading
from inspect import currentframe
from typing import Final, Generic, Protocol, TypeVar
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

from gorilla.client.core.cleanup import Cleanup
from gorilla.client.core.remarks import Remarks
from gorilla.client.errors import AlreadyHeld, ForkedError
from gorilla.client.outer_holds import outer_holds
from gorilla.wire.fields import NAME_CHARS_MAX

_RANDOM_BYTES: Final = 5


class RegisteredHold(Protocol):
    """A hold, as the registry sees it."""

    @property
    def is_over(self) -> bool:
        """Whether it is lost, or was released."""

    frame: int
    """The ``id`` of the frame with its ``with`` statement; 0: there is none."""


H = TypeVar("H", bound=RegisteredHold)
Locks = frozenset[tuple[str, str]]
"""Names of locks, each with its owner."""


class Owners:
    """The owner names of one client's threads and tasks."""

    def __init__(self, name: str) -> None:
        """Begin with none.

        Args:
            name: Name of the program, for people; a random part makes it unique.

        """
        unique = f"/{secrets.token_hex(_RANDOM_BYTES)}"
        self._name = name[: NAME_CHARS_MAX - len(unique) - 12] + unique
        self._numbers = itertools.count(1)
        self._thread = threading.local()
        self._tasks: WeakKeyDictionary[asyncio.Task[object], str] = WeakKeyDictionary()

    def of_thread(self) -> str:
        """Return the owner that this thread asks under."""
        owner: str | None = getattr(self._thread, "owner", None)
        if owner is None:
            owner = self._thread.owner = self.another()
        return owner

    def of_task(self) -> str:
        """Return the owner that this task of asyncio asks under."""
        task = asyncio.current_task()
        if task is None:
            return self.another()
        owner = self._tasks.get(task)
        if owner is None:
            owner = self._tasks[task] = self.another()
        return owner

    def of_caller(self) -> str | None:
        """Return the owner of this task; None outside of a loop."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return None
        return self.of_task()

    def another(self) -> str:
        """Return an owner that nobody else has."""
        return f"{self._name}.{next(self._numbers)}"


def instance_of(actor: str) -> str:
    """Return the unique part of an owner that :class:`Owners` made; it is short, and ASCII."""
    return actor.rpartition("/")[2]


class Registry(Generic[H]):
    """What a client holds and asks for: it never asks for a lock twice under one owner.

    It keeps no hold alive: what the program forgot to release is not extended because of it.

    Attributes:
        errands: Releases what interrupted calls leave behind.
        remarks: Warns of grants that are shorter than was asked for.
        outer: Locks that are held around this program, until it has ended.

    """

    def __init__(self, errands: Cleanup) -> None:
        """Begin with nothing."""
        self.errands = errands
        self.remarks = Remarks()
        self.outer = outer_holds()
        self._pid = os.getpid()
        self._guard = threading.Lock()
        self._asked: dict[tuple[str, str], object] = {}
        self._held: WeakValueDictionary[tuple[str, str], H] = WeakValueDictionary()
        self._nameless: WeakSet[H] = WeakSet()

    def reserve(self, locks: Locks, requester: object) -> None:
        """Note that ``requester`` asks for them.

        Raises:
            AlreadyHeld: The owner already holds one of them, or is asking for it.
            ForkedError: This is another process, where the guard may be locked for ever.

        """
        if self.is_forked:
            raise ForkedError
        with self._guard:
            taken = [key for key in locks if key in self._asked or self._is_held(key)]
            if taken:
                raise AlreadyHeld(*min(taken))
            self._asked.update(dict.fromkeys(locks, requester))

    def _is_held(self, key: tuple[str, str]) -> bool:
        held = self._held.get(key)
        return held is not None and not held.is_over

    def give_up(self, locks: Locks, requester: object) -> None:
        """Note that ``requester`` no longer asks for them, if it did; it was granted nothing."""
        with self._guard:
            for key in locks:
                if self._asked.get(key) is requester:
                    del self._asked[key]

    def fill(self, locks: Locks, held: H) -> None:
        """Note that ``held`` was granted."""
        with self._guard:
            for key in locks:
                self._held[key] = held
                self._asked.pop(key, None)
            if not locks:
                self._nameless.add(held)

    def is_around(self, locks: Locks) -> bool:
        """Whether the caller is inside a block that holds one of them, and can't end before it."""
        with self._guard:
            held = [self._held.get(key) for key in locks]
        frames = {one.frame for one in held if one is not None and one.frame}
        frame = currentframe() if frames else None
        while frame is not None and id(frame) not in frames:
            frame = frame.f_back
        return frame is not None

    @property
    def is_forked(self) -> bool:
        """Whether this is another process than the one that holds."""
        return os.getpid() != self._pid

    @property
    def is_asking(self) -> bool:
        """Whether something is being asked for."""
        return bool(self._asked)

    def forget(self, locks: Locks, held: H) -> None:
        """Note that ``held`` is no longer held."""
        with self._guard:
            for key in locks:
                if self._held.get(key) is held:
                    del self._held[key]
            self._nameless.discard(held)

    def all(self) -> list[H]:
        """Return all holds, each once; sessions come after the locks that may be held in them."""
        with self._guard:
            held = [*self._held.values(), *self._nameless]
        return list({id(one): one for one in held}.values())
