# Written by `make generate` from gorilla/client/_async/factory.py: change it there.
"""Makes the locks, sessions and elections of the client that blocks."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Any

from typing_extensions import Unpack, override

from gorilla.client._sync.locks import HeldGroup, HeldLock, Holder, Lock
from gorilla.client.calls import locks
from gorilla.client.calls.options import names_of
from gorilla.client.core.hold import HoldRegistry, OnLost
from gorilla.client.core.lock import ELECTION_S, LockOptions, lock_of_election, parse_options
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtimes
from gorilla.client.core.session import SessionBase, SessionHolder, SessionSpec
from gorilla.client.errors import wrong_type
from gorilla.wire.bodies import HeldLockBody
from gorilla.wire.names import ELECTIONS


class MakesLocks:
    """Makes locks; no request is sent before they are acquired."""

    _requester: Requester
    _registry: HoldRegistry

    def lock(self, resource: str, **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Return a lock, which is not acquired yet.

        Args:
            resource: Its name.
            options: See :class:`LockOptions`.

        Raises:
            ValueError: A value is invalid; the message names it.

        """
        if not isinstance(resource, str):
            raise wrong_type("resource", "a string", resource)
        return self._lock((resource,), options)

    def semaphore(self, resource: str, **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Return a lock that ``limit`` owners may hold at once; otherwise as :meth:`lock`.

        Raises:
            ValueError: There is no ``limit``, or a value is invalid.

        """
        if options.get("limit") is None:
            raise ValueError("limit: must say how many owners may hold the lock at once")
        return self.lock(resource, **options)

    def locks(self, resources: Sequence[str], **options: Unpack[LockOptions]) -> Lock[HeldGroup]:
        """Return several locks, acquired in one step, all or none; otherwise as :meth:`lock`."""
        return self._lock(names_of(resources), options, is_group=True)

    def lock_any(self, resources: Sequence[str], **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Return the first free one of several locks; otherwise as :meth:`lock`.

        ``resource`` of the hold says which. Those that this thread already holds are left out.
        """
        return self._lock(names_of(resources), options, is_any=True)

    def _lock(
        self,
        resources: tuple[str, ...],
        options: LockOptions,
        *,
        is_group: bool = False,
        is_any: bool = False,
    ) -> Lock[Any]:
        session, runtimes = self._scope()
        parsed = parse_options(resources, options, session, is_group=is_group, is_any=is_any)
        registry = self._registry
        return Lock(self._requester, registry.owners, registry, *parsed, runtimes)

    @abstractmethod
    def _scope(self) -> tuple[SessionBase | None, Runtimes[Any] | None]:
        """Return the session of its locks, or else the runtimes in which they work."""


class HeldSession(MakesLocks, SessionBase):
    """An open session, which lasts until the end of its block, or :meth:`end`.

    The locks that it makes are held in it.
    """

    def end(self) -> None:
        """End it: everything that is held in it is released.

        Raises:
            SessionLost: It was lost before.
            GorillaError: Its end is not confirmed. Call again, or let it expire.

        """
        try:
            run_now(self._let_go())
        except BaseException as error:
            self._interrupted(error)
            raise

    @override
    def _scope(self) -> tuple[SessionBase, None]:
        return self, None


class Session(SessionHolder[HeldSession], Holder[HeldSession]):
    """A session that can be opened: by a block (``with``), or by :meth:`open`."""

    def open(self) -> HeldSession:
        """Open it, and keep it alive in the background.

        Raises:
            Unavailable: No node could serve; nothing was done.
            OutcomeUnknown: It may have been opened; it then expires after its ttl.

        """
        return self._hold(self._bound(), lambda _held: None)

    @override
    def _held_type(self) -> type[HeldSession]:
        return HeldSession


class Holds(MakesLocks):
    """Makes what a client keeps alive in the background: locks, sessions and elections."""

    _runtimes: Runtimes[Any]

    @override
    def _scope(self) -> tuple[None, Runtimes[Any]]:
        return None, self._runtimes

    def session(
        self,
        ttl: float,
        *,
        owner: str | None = None,
        metadata: object = None,
        on_lost: OnLost | None = None,
    ) -> Session:
        """Return a session, which is not opened yet: one heartbeat for any number of locks.

        Args:
            ttl: How long it outlives its last heartbeat (seconds).
            owner: Its owner; None: this thread.
            metadata: Data that others can read: any JSON value.
            on_lost: Called once, by a thread of the client, when it is lost.

        Raises:
            ValueError: A value is invalid; the message names it.

        """
        spec, registry = SessionSpec(ttl_s=ttl, owner=owner, metadata=metadata), self._registry
        return Session(self._requester, registry.owners, registry, spec, on_lost, self._runtimes)

    def election(self, name: str, **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Return an election: a lock whose holder is the leader.

        Unless ``wait`` says otherwise, it waits as long as it takes. Unless ``timeout`` says
        otherwise, leadership outlives its last extension by 10 seconds.

        Args:
            name: Name of the election.
            options: As for :meth:`lock`; ``on_lost`` is called when leadership is lost.

        """
        given = LockOptions(timeout=ELECTION_S, wait=None)
        given.update(options)
        return self.lock(lock_of_election(name), **given)

    def leader(self, name: str) -> HeldLockBody | None:
        """Return the leader of an election; None: there is none."""
        if not isinstance(name, str):
            raise wrong_type("name", "a string", name)
        state = run_now(self._requester.value(locks.show(ELECTIONS + name)))
        return state.holders[0] if state.holders else None
