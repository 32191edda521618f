# Written by `make generate` from gorilla/client/_async/factory.py: change it there.
"""Factory methods for the locks, sessions and elections of the client that blocks."""

from abc import abstractmethod
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from typing_extensions import Unpack, override

from gorilla.client._sync.locks import HeldGroup, HeldLock, HoldContextManager, Lock
from gorilla.client.calls import locks
from gorilla.client.calls.options import validate_resources
from gorilla.client.core.hold import HoldRegistry, OnLost
from gorilla.client.core.lock import (
    ELECTION_LEASE_S_DEFAULT,
    LockOptions,
    election_lock_name,
    parse_options,
)
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import RuntimeProvider
from gorilla.client.core.session import SessionBase, SessionContextManagerBase, SessionSpec
from gorilla.client.errors import make_type_error
from gorilla.text.quantities import convert_timedelta
from gorilla.wire.bodies import HeldLockBody
from gorilla.wire.names import ELECTION_LOCK_PREFIX


class LockFactory:
    """Methods that create lock objects; no request is sent until a lock is acquired."""

    _requester: Requester
    _registry: HoldRegistry

    def lock(self, resource: str, **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Return a lock object; the lock is not acquired yet.

        Args:
            resource: The name of the lock.
            options: See :class:`LockOptions`.

        Raises:
            ValueError: A value is invalid; the message says which one.

        """
        if not isinstance(resource, str):
            raise make_type_error("resource", "a string", resource)
        return self._make_lock((resource,), options)

    def semaphore(self, resource: str, **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Like :meth:`lock`, but return a lock that up to ``limit`` owners may hold at once.

        Raises:
            ValueError: The ``limit`` option is missing, or a value is invalid.

        """
        if options.get("limit") is None:
            raise ValueError("limit: must say how many owners may hold the lock at once")
        return self.lock(resource, **options)

    def locks(self, resources: Sequence[str], **options: Unpack[LockOptions]) -> Lock[HeldGroup]:
        """Like :meth:`lock`, but for a group of locks that are acquired together: all or none."""
        return self._make_lock(validate_resources(resources), options, is_group=True)

    def lock_any(self, resources: Sequence[str], **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Like :meth:`lock`, but acquire whichever of ``resources`` is free first.

        Afterwards, ``held.resource`` is the name of the lock that was acquired. Locks that this
        thread already holds are skipped.
        """
        return self._make_lock(validate_resources(resources), options, is_any=True)

    def _make_lock(
        self,
        resources: tuple[str, ...],
        options: LockOptions,
        *,
        is_group: bool = False,
        is_any: bool = False,
    ) -> Lock[Any]:
        session, runtimes = self._session_or_runtimes()
        parsed = parse_options(resources, options, session, is_group=is_group, is_any=is_any)
        registry = self._registry
        return Lock(self._requester, registry.owners, registry, *parsed, runtimes)

    @abstractmethod
    def _session_or_runtimes(self) -> tuple[SessionBase | None, RuntimeProvider[Any] | None]:
        """Return the session that new locks belong to, or else the client's runtimes."""


class HeldSession(LockFactory, SessionBase):
    """An open session, which lasts until its ``with`` block ends or you call :meth:`end`.

    Locks that are created from this object are held in the session.
    """

    def end(self) -> None:
        """End the session, and release all of its locks.

        A lock whose ``with`` block is still running is not released yet. It is marked as lost
        instead, and that block releases it at its end. The session then ends in the cluster only
        with the last such block, and so do the locks that other clients took in it.

        Raises:
            SessionLost: The session was already lost.
            GorillaError: The cluster did not confirm the end of the session or, under a running
                block, the release of another lock. Call ``end`` again, or let the session expire.

        """
        try:
            run_now(self._release_hold())
        except BaseException as error:
            self._retry_interrupted_release(error)
            raise

    @override
    def _session_or_runtimes(self) -> tuple[SessionBase, None]:
        return self, None


class Session(SessionContextManagerBase[HeldSession], HoldContextManager[HeldSession]):
    """A session that is not open yet. Open it by using ``with``, or call :meth:`open`."""

    def open(self) -> HeldSession:
        """Open the session, and send its heartbeats in the background.

        Raises:
            Unavailable: No node could serve the request; nothing was done.
            OutcomeUnknown: The session may have been opened; if so, it expires after its ttl.

        """
        return self._acquire_hold(self._current_binding(), lambda _held: None)

    @override
    def _hold_class(self) -> type[HeldSession]:
        return HeldSession


class HoldFactory(LockFactory):
    """Methods that create locks, sessions and elections, which the client keeps alive."""

    _runtimes: RuntimeProvider[Any]

    @override
    def _session_or_runtimes(self) -> tuple[None, RuntimeProvider[Any]]:
        return None, self._runtimes

    def session(
        self,
        ttl: float | timedelta,
        *,
        owner: str | None = None,
        metadata: object = None,
        on_lost: OnLost | None = None,
    ) -> Session:
        """Return an unopened session, which keeps any number of locks alive with one heartbeat.

        Args:
            ttl: Time from the last heartbeat until the session expires (seconds).
            owner: The session's owner; by default this thread's owner name.
            metadata: Data that others can read: any JSON value.
            on_lost: A function that a background thread of the client calls once if the session is
                lost.

        Raises:
            ValueError: A value is invalid; the message says which one.

        """
        spec = SessionSpec(ttl_s=convert_timedelta(ttl), owner=owner, metadata=metadata)
        registry = self._registry
        return Session(self._requester, registry.owners, registry, spec, on_lost, self._runtimes)

    def election(self, name: str, **options: Unpack[LockOptions]) -> Lock[HeldLock]:
        """Return an election: a lock whose holder is the leader.

        Two defaults differ from those of :meth:`lock`. ``wait`` is None, so a candidate waits
        indefinitely to become the leader. ``timeout`` is 10, so leadership expires 10 seconds after
        its last extension.

        Args:
            name: Name of the election.
            options: As for :meth:`lock`; ``on_lost`` is called when leadership is lost.

        """
        given = LockOptions(timeout=ELECTION_LEASE_S_DEFAULT, wait=None)
        given.update(options)
        return self.lock(election_lock_name(name), **given)

    def leader(self, name: str) -> HeldLockBody | None:
        """Return the leader of an election, or None if there is no leader."""
        if not isinstance(name, str):
            raise make_type_error("name", "a string", name)
        state = run_now(self._requester.value(locks.show(ELECTION_LOCK_PREFIX + name)))
        return state.holders[0] if state.holders else None
