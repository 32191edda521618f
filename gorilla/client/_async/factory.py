"""Makes the locks, sessions and elections of the client for asyncio."""

from collections.abc import Sequence
from typing import Any

from typing_extensions import Unpack, override

from gorilla.client._async.keeper import KeepaliveTask
from gorilla.client._async.locks import AsyncHeldGroup, AsyncHeldLock, AsyncHolder, AsyncLock
from gorilla.client.calls import locks
from gorilla.client.core.extension import Extension
from gorilla.client.core.hold import Callbacks, OnLost, Registered
from gorilla.client.core.lock import (
    ELECTION_S,
    ELECTIONS,
    AsyncLockOptions,
    described,
    lock_of_election,
)
from gorilla.client.core.owners import Owners
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtimes
from gorilla.client.core.session import SessionBase, SessionHolder, WantedSession
from gorilla.client.core.shutdown import let_all_go
from gorilla.wire.bodies import HeldLockBody


class MakesAsyncLocks:
    """Makes locks; no request is sent before they are acquired."""

    _requester: Requester
    _owners: Owners
    _registered: Registered
    _followed: Runtimes[Any] | None = None
    """The runtimes in which its locks work; None for a session, which has only its own."""

    def lock(self, resource: str, **options: Unpack[AsyncLockOptions]) -> AsyncLock[AsyncHeldLock]:
        """Return a lock, which is not acquired yet.

        Args:
            resource: Its name.
            options: See :class:`AsyncLockOptions`.

        Raises:
            ValueError: A value is invalid; the message names it.

        """
        return AsyncLock(
            self._requester,
            self._owners,
            self._registered,
            *described((resource,), options, self._session()),
            self._followed,
        )

    def semaphore(
        self, resource: str, **options: Unpack[AsyncLockOptions]
    ) -> AsyncLock[AsyncHeldLock]:
        """Return a lock that ``limit`` owners may hold at once; otherwise as :meth:`lock`.

        Raises:
            ValueError: There is no ``limit``, or a value is invalid.

        """
        if options.get("limit") is None:
            raise ValueError("limit: must say how many owners may hold the lock at once")
        return self.lock(resource, **options)

    def locks(
        self, resources: Sequence[str], **options: Unpack[AsyncLockOptions]
    ) -> AsyncLock[AsyncHeldGroup]:
        """Return several locks, acquired in one step, all or none; otherwise as :meth:`lock`."""
        if isinstance(resources, str):
            raise TypeError("resources: must be a list of names, not one name")
        return AsyncLock(
            self._requester,
            self._owners,
            self._registered,
            *described(tuple(resources), options, self._session(), is_group=True),
            self._followed,
        )

    def _session(self) -> SessionBase | None:
        return None


class AsyncHeldSession(MakesAsyncLocks, SessionBase):
    """An open session, which lasts until the end of its block, or :meth:`end`.

    The locks that it makes are held in it.
    """

    async def end(self) -> None:
        """End it: everything that is held in it is released.

        Raises:
            SessionLost: It was lost before.
            GorillaError: It could not be ended, or the outcome is unknown; it expires by itself.

        """
        try:
            await self.let_go()
        except BaseException as error:
            self.interrupted(error)
            raise

    @override
    def _session(self) -> SessionBase:
        return self


class AsyncSession(SessionHolder[AsyncHeldSession], AsyncHolder[AsyncHeldSession]):
    """A session that can be opened: by a block (``async with``), or by :meth:`open`."""

    async def open(self) -> AsyncHeldSession:
        """Open it, and keep it alive in the background.

        Raises:
            Unavailable: No node could serve; nothing was done.
            OutcomeUnknown: It may have been opened; it then expires after its ttl.

        """
        if (here := self._here()) is not self:
            return await here.open()
        return await self._hold(lambda _held: None)

    @override
    def _actor(self) -> str:
        return self._owners.of_task()

    @override
    def _held(self, extension: Extension, owner: str) -> AsyncHeldSession:
        keeper = KeepaliveTask(extension, extends=True)
        wishes = Callbacks(self._on_lost)
        held = AsyncHeldSession(extension, self._wanted, owner, keeper, self._registered, wishes)
        held._owners = self._owners  # noqa: SLF001 - its own kind
        return held


class AsyncHolds(MakesAsyncLocks):
    """Makes what a client keeps alive in the background: locks, sessions and elections."""

    def session(
        self,
        ttl: float,
        *,
        owner: str | None = None,
        metadata: object = None,
        on_lost: OnLost | None = None,
    ) -> AsyncSession:
        """Return a session, which is not opened yet: one heartbeat for any number of locks.

        Args:
            ttl: How long it outlives its last heartbeat (seconds).
            owner: Its owner; None: this task.
            metadata: Data that others can read: any JSON value.
            on_lost: Called once, from the task that keeps it alive, when it is lost.

        Raises:
            ValueError: A value is invalid; the message names it.

        """
        wanted = WantedSession(ttl_s=ttl, owner=owner, metadata=metadata)
        return AsyncSession(
            self._requester, self._owners, self._registered, wanted, on_lost, self._followed
        )

    def election(self, name: str, **options: Unpack[AsyncLockOptions]) -> AsyncLock[AsyncHeldLock]:
        """Return an election: a lock whose holder is the leader.

        Unless ``wait`` says otherwise, it waits as long as it takes. Unless ``timeout`` says
        otherwise, leadership outlives its last extension by 10 seconds.

        Args:
            name: Name of the election.
            options: As for :meth:`lock`; ``on_lost`` is called when leadership is lost.

        """
        given = AsyncLockOptions(timeout=ELECTION_S, wait=None)
        given.update(options)
        return self.lock(lock_of_election(name), **given)

    async def leader(self, name: str) -> HeldLockBody | None:
        """Return the leader of an election; None: there is none."""
        state = await self._requester.value(locks.show(ELECTIONS + name))
        return state.holders[0] if state.holders else None

    async def _let_all_go(self) -> None:
        """Release what is still held before the client is closed, within a bound."""
        await let_all_go(self._requester, self._registered)
