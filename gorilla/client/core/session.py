"""The life of a session, and what is held in it: one logic for both faces."""

import threading
from abc import abstractmethod
from dataclasses import dataclass
from functools import partial
from math import isfinite
from typing import Any, Final, Self, TypeVar
from weakref import WeakSet

from msgspec import UNSET
from typing_extensions import override

from gorilla.client.calls import sessions
from gorilla.client.core.acquire import Beginning
from gorilla.client.core.blocks import HolderBase
from gorilla.client.core.cleanup import ERRAND_S, undo
from gorilla.client.core.extension import ATTEMPTS, Extension, Keeper, Life
from gorilla.client.core.hold import Callbacks, HoldBase, OnLost, Registered, log
from gorilla.client.core.lease import Hold
from gorilla.client.core.owners import Owners
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtime, Runtimes
from gorilla.client.errors import GorillaError, LockLost
from gorilla.wire.sessions import SessionBody

_PREFIX: Final = "session "


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedSession:
    """A request for a session.

    Attributes:
        ttl_s: How long it outlives its last heartbeat (seconds).
        owner: Its owner; None: this thread or task.
        metadata: Data that others can read.

    """

    ttl_s: float
    owner: str | None = None
    metadata: object = None

    @property
    def resources(self) -> tuple[str, ...]:
        """Nothing: a session is no lock."""
        return ()

    def __post_init__(self) -> None:
        """Check what can be checked here.

        Raises:
            ValueError: A value is invalid.

        """
        if not (isfinite(self.ttl_s) and self.ttl_s > 0):
            raise ValueError("ttl: must be more than 0 seconds")


async def open_session(
    begun: Beginning[Any], requester: Requester, wanted: WantedSession, owner: str
) -> Extension:
    """Open a session.

    An interrupted call leaves none behind: see :mod:`gorilla.client.core.acquire`.

    Raises:
        GorillaError: It was not opened. After :class:`OutcomeUnknown`, one may live until its ttl
            is over.

    """
    metadata = UNSET if wanted.metadata is None else wanted.metadata
    call = sessions.open(owner, wanted.ttl_s, metadata)

    async def end(opened: SessionBody) -> None:
        ending = sessions.end(opened.id)
        await requester.ask(ending, deadline_s=ERRAND_S, attempt_s=ERRAND_S / 2)

    begun.undoing = partial(undo, requester, [call], end)
    answered = await requester.ask(call)
    given: SessionBody = answered.value
    hold = Hold(
        resource=f"{_PREFIX}{given.number}",
        secret=given.id,
        fencing_token=0,
        timeout_s=wanted.ttl_s,
        sent_s=answered.sent_s,
        expires_s=answered.sent_s + given.remaining,
        is_session=True,
    )
    begun.remarks.granted("session", wanted.ttl_s, given.ttl)
    return Extension(requester, hold, Life(given))


class SessionBase(HoldBase):
    """An open session, and what is held in it."""

    def __init__(
        self,
        extension: Extension,
        wanted: WantedSession,
        owner: str,
        keeper: Keeper,
        registered: Registered,
        wishes: Callbacks,
    ) -> None:
        """Take over what was opened; nothing is held in it yet."""
        super().__init__(extension, wanted, owner, keeper, registered, wishes)
        self._guard = threading.Lock()
        self._within: WeakSet[HoldBase] = WeakSet()

    @property
    def id(self) -> str:
        """The secret that proves the session.

        Raises:
            SessionLost: It is over.

        """
        self.check()
        return self._hold.secret

    @property
    def number(self) -> int:
        """The number by which others know it."""
        assert isinstance(self._kind, Life)
        return self._kind.body.number

    @property
    def hold(self) -> Hold:
        """The hold that stands for its life."""
        return self._hold

    def adopt(self, held: HoldBase) -> None:
        """Note that ``held`` is held in it."""
        with self._guard:
            self._within.add(held)

    def _children(self) -> list[HoldBase]:
        # Other threads acquire more of them meanwhile.
        with self._guard:
            return list(self._within)

    @override
    async def after_extension(self) -> None:
        """Check that all its locks are still held: nothing else would report a forced release."""
        children = [one for one in self._children() if one.is_kept_by_session]
        if children:
            # Its next heartbeat must not wait for this.
            left_s = max(0.05, self._hold.next_extension_s() - self._requester.now_s())
            show = sessions.show(self._hold.secret)
            try:
                asked = await self._requester.ask(
                    show, deadline_s=left_s, attempt_s=left_s / ATTEMPTS
                )
            except GorillaError as error:
                log.debug("%s could not be checked: %s", self._hold.resource, error)
            else:
                numbers = {lock.fencing_token for lock in asked.value.locks}
                for one in children:
                    await one.compare(numbers)
        await super().after_extension()

    @override
    async def pass_on(self, error: LockLost) -> None:
        for one in self._children():
            lost = one.lost
            if lost is not None and not one.nudge():
                await one.tell_lost(lost)


S = TypeVar("S", bound=SessionBase)


class SessionHolder(HolderBase[S]):
    """A session that can be opened: the common part of both faces."""

    def __init__(
        self,
        requester: Requester,
        owners: Owners,
        registered: Registered,
        wanted: WantedSession,
        on_lost: OnLost | None,
        runtimes: Runtimes[Any] | None = None,
    ) -> None:
        """Describe the session; no request is sent yet."""
        self._requester = requester
        self._owners = owners
        self._registered = registered
        self._wanted = wanted
        self._on_lost = on_lost
        self._runtimes = runtimes
        self._have_blocks(is_exclusive=False)

    @override
    def _anew(self, runtime: Runtime[Any]) -> Self:
        parts = (runtime.requester, runtime.owners, runtime.registered)
        return type(self)(*parts, self._wanted, self._on_lost)

    @abstractmethod
    def _held(self, extension: Extension, owner: str) -> S:
        """Return the session as the program gets it."""

    @abstractmethod
    def _actor(self) -> str:
        """Return the owner of this thread or task, which asks unless another is named."""

    @override
    async def _begin(self, begun: Beginning[S]) -> S:
        owner = self._wanted.owner or self._actor()
        extension = await open_session(begun, self._requester, self._wanted, owner)
        held = begun.held = self._held(extension, owner)
        await held.begin()
        return held
