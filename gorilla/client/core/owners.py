"""Generates a client's owner names, and registers its holds.

The cluster treats a second request of one owner as a retry, and returns the same lock. So every
thread or task of every client has its own owner name; otherwise they would not exclude each other.
A thread or task uses one name for all its locks, because the cluster detects deadlocks between
owners. It draws a new name whenever it begins an acquire while the cluster holds nothing for it, so
copies of a process, and late requests of earlier holds, never share that name.
"""

import itertools
import os
import sys
import threading
from inspect import currentframe
from typing import TYPE_CHECKING, Final, Generic, Protocol, TypeVar
from weakref import WeakSet, WeakValueDictionary

from gorilla import keep_old_names
from gorilla.client.core.cleanup import CleanupRunner, LockKeys, RemoteHolds
from gorilla.client.core.grant_warnings import ShortGrantWarnings
from gorilla.client.core.keeper import LeaseKeeper
from gorilla.client.core.lease import RemoteHold
from gorilla.client.errors import AlreadyHeld, ClosedError, ForkedError
from gorilla.wire.fields import NAME_CHARS_MAX

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractAsyncContextManager

    from gorilla.client.core.retry import Requester

_OWNER_SUFFIX_BYTES: Final = 5
_CALLER_NUMBER_CHARS_MAX: Final = 12
_HOLDS_BEFORE_SWEEP_MIN: Final = 16


class Caller:
    """A thread or task that uses a client.

    Attributes:
        number: Distinguishes it from the client's other callers, and never changes.
        identity: Its current owner name, which also determines its instance id.
        is_identity_fixed: Whether it never draws another identity.

    """

    __slots__ = ("_remote_holds", "_sweep_at", "identity", "is_identity_fixed", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self.identity = ""
        self.is_identity_fixed = False
        self._remote_holds: list[RemoteHold] = []
        self._sweep_at = _HOLDS_BEFORE_SWEEP_MIN

    def add_remote_hold(self, remote: RemoteHold, identity: str, now_s: float) -> None:
        """Retain ``identity`` while ``remote`` is open."""
        self.identity = identity  # a signal handler may have drawn another during the acquire
        self._remote_holds.append(remote)
        if len(self._remote_holds) > self._sweep_at:
            self._remote_holds = [one for one in self._remote_holds if one.is_open(now_s)]
            self._sweep_at = max(_HOLDS_BEFORE_SWEEP_MIN, 2 * len(self._remote_holds))

    def needs_identity(self, now_s: float) -> bool:
        """Return whether something depends on the current identity."""
        remote_holds = self._remote_holds
        while remote_holds and not remote_holds[-1].is_open(now_s):
            del remote_holds[-1:]
        return self.is_identity_fixed or bool(remote_holds)


class OwnerNameGenerator:
    """Generates distinct owner names for each thread."""

    def __init__(self, name: str) -> None:
        """``name`` is the program's human-readable name; a random suffix makes it unique."""
        suffix_chars = 1 + 2 * _OWNER_SUFFIX_BYTES + _CALLER_NUMBER_CHARS_MAX
        self._name = name[: NAME_CHARS_MAX - suffix_chars]
        self._numbers = itertools.count(1)
        self._thread = threading.local()

    def caller(self) -> Caller:
        """Return the calling thread or task."""
        caller: Caller | None = getattr(self._thread, "caller", None)
        if caller is None:
            caller = self._thread.caller = Caller(next(self._numbers))
        return caller

    def would_block_event_loop(self) -> bool:
        """Return whether a wait of the caller would stop an event loop in its thread."""
        asyncio = sys.modules.get("asyncio")
        return asyncio is not None and asyncio._get_running_loop() is not None

    def choose_identity(self, caller: Caller, now_s: float) -> str:
        """Return the owner name for an acquire that ``caller`` begins now."""
        if not caller.needs_identity(now_s):
            caller.identity = self.new_name(caller.number)
        return caller.identity

    def current(self) -> str:
        """Return the caller's owner name, and use it for all of the caller's later acquires.

        This is for a program that must know its identity before it acquires, as ``gorilla run``.
        """
        caller = self.caller()
        caller.identity = caller.identity or self.new_name(caller.number)
        caller.is_identity_fixed = True
        return caller.identity

    def new_name(self, number: int | None = None) -> str:
        """Return a new, unique owner name, which ends with a caller's ``number``."""
        random_part = os.urandom(_OWNER_SUFFIX_BYTES).hex()
        return f"{self._name}/{random_part}.{number or next(self._numbers)}"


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
        reconnect: Provides a temporary requester, for a release after the client was closed.

    """

    def __init__(
        self, owners: OwnerNameGenerator, keeper: LeaseKeeper, cleanup: CleanupRunner
    ) -> None:
        self.owners = owners
        self.keeper = keeper
        self.cleanup = cleanup
        self.remote_holds = RemoteHolds()
        self.reconnect: Callable[[], AbstractAsyncContextManager[Requester]] | None = None
        self.short_grants = ShortGrantWarnings()
        self.is_closing = False
        self.is_closed = False
        self._pid = os.getpid()
        self._mutex = threading.Lock()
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
        with self._mutex:
            taken = [key for key in keys if key in self._reserved or self._is_held(key)]
            if taken:
                if not is_any or len(taken) == len(keys):
                    raise AlreadyHeld(*min(taken))
                keys = keys.difference(taken)
            self._reserved.update(dict.fromkeys(keys, acquisition))
        return keys

    def is_in_use(self, key: tuple[str, str]) -> bool:
        """Return whether the owner holds or requests a lock."""
        with self._mutex:
            return key in self._reserved or self._is_held(key)

    def _is_held(self, key: tuple[str, str]) -> bool:
        held = self._locks.get(key)
        # In this order, because a release in another thread sets the second flag first.
        return held is not None and (not held._is_lost_or_released or held._is_releasing)

    def unreserve(self, keys: LockKeys, acquisition: object) -> None:
        with self._mutex:
            for key in keys:
                if self._reserved.get(key) is acquisition:
                    del self._reserved[key]

    def add(self, keys: LockKeys, held: H) -> None:
        """Replace the reservation by the hold; a session has no keys.

        Raises:
            ClosedError: The client is being closed, and would no longer release the hold.

        """
        with self._mutex:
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
        with self._mutex:
            for key in keys:
                if self._locks.get(key) is held:
                    del self._locks[key]
            if not keys:
                self._sessions.discard(held)

    def find_holds(self, keys: LockKeys) -> list[H]:
        with self._mutex:
            return [held for key in keys if (held := self._locks.get(key)) is not None]

    def is_inside_block(self, keys: LockKeys) -> bool:
        """Return whether the caller runs inside a ``with`` block that holds one of these locks."""
        frames = {held._frame for held in self.find_holds(keys) if held._frame}
        frame = currentframe() if frames else None
        while frame is not None and id(frame) not in frames:
            frame = frame.f_back
        return frame is not None

    def locks(self) -> list[H]:
        """Return all holds of locks; a group appears once."""
        with self._mutex:
            return list(dict.fromkeys(self._locks.values()))

    def sessions(self) -> list[H]:
        with self._mutex:
            return list(self._sessions)


keep_old_names(__name__)
