"""The kinds of holds, each with its calls of the API: a lock, several at once, a session."""

import contextlib
import logging
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from msgspec import UNSET
from typing_extensions import override

from gorilla.client.calls import Call, groups, locks, sessions
from gorilla.client.core.batch import with_others
from gorilla.client.core.lease import Hold
from gorilla.client.core.retry import Requester
from gorilla.client.errors import (
    Forbidden,
    GorillaError,
    LockLost,
    LossReason,
    NotFound,
    RequestRefused,
    TimeoutTooShort,
    Unauthenticated,
)
from gorilla.wire.bodies import LockBody, ReleaseRequestBody
from gorilla.wire.lock_requests import GroupBody
from gorilla.wire.sessions import SessionBody, SessionStateBody

if TYPE_CHECKING:
    import weakref
    from collections.abc import Awaitable, Callable


T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RenewedHold:
    """The hold in an answer: the secret that proves it, and for how many seconds it still lasts."""

    secret: str
    left_s: float


class Kind(Protocol[T]):
    """One kind of hold; ``T`` is the body that its answers have."""

    is_failed: bool = False
    """Whether the work under it failed; the cluster is told when it is released."""

    def extension(self, hold: Hold, timeout_s: float) -> Call[T]:
        """Return the call that extends it to ``timeout_s`` from now on."""

    def release(self, hold: Hold) -> Call[None]:
        """Return the call that releases it."""

    def status(self, hold: Hold) -> "Call[Any]":
        """Return a read whose answer says how long it lasts."""

    def read(self, body: T) -> RenewedHold:
        """Return the secret and the time left that an answer states."""

    def note(self, body: T) -> bool:
        """Keep the answer to an extension; return whether all that was granted is still in it."""

    @property
    def numbers(self) -> set[int]:
        """The fencing tokens of the grants."""

    @property
    def secrets(self) -> tuple[str, ...]:
        """Every secret that can release it or a part of it."""


class OneLock(Kind[LockBody]):
    """A lock."""

    def __init__(self, body: LockBody) -> None:
        """Begin with the answer that granted it."""
        self.body = body

    @override
    def extension(self, hold: Hold, timeout_s: float) -> Call[LockBody]:
        return locks.extend(self.body.resource, hold.secret, timeout_s)

    @override
    def release(self, hold: Hold) -> Call[None]:
        return locks.release(self.body.resource, hold.secret, failed=self.is_failed)

    @override
    def status(self, hold: Hold) -> Call[LockBody]:
        return locks.status(self.body.resource, hold.secret)

    @override
    def read(self, body: LockBody) -> RenewedHold:
        return RenewedHold(body.token, body.timeout)

    @override
    def note(self, body: LockBody) -> bool:
        self.body = body
        return True

    @property
    def locks(self) -> tuple[LockBody, ...]:
        """The lock that was granted."""
        return (self.body,)

    @property
    def fencing_token(self) -> int:
        """The grant's number."""
        return self.body.fencing_token

    @property
    @override
    def numbers(self) -> set[int]:
        return {self.body.fencing_token}

    @property
    @override
    def secrets(self) -> tuple[str, ...]:
        return (self.body.token,)

    @property
    def release_requested(self) -> ReleaseRequestBody | None:
        """The request to release it, as of the last answer; None: there is none."""
        wish = self.body.release_requested
        return None if wish is UNSET else wish


class Group(Kind[GroupBody]):
    """Several locks that were granted at once."""

    def __init__(self, body: GroupBody) -> None:
        """Begin with the answer that granted them."""
        self.body = body

    @override
    def extension(self, hold: Hold, timeout_s: float) -> Call[GroupBody]:
        return groups.extend(hold.secret, timeout_s)

    @override
    def release(self, hold: Hold) -> Call[None]:
        return groups.release(hold.secret, failed=self.is_failed)

    @override
    def status(self, hold: Hold) -> Call[LockBody]:
        first = min(self.body.locks, key=lambda lock: lock.timeout)
        return locks.status(first.resource, first.token)

    @override
    def read(self, body: GroupBody) -> RenewedHold:
        return RenewedHold(body.group, min(lock.timeout for lock in body.locks))

    @override
    def note(self, body: GroupBody) -> bool:
        is_whole = len(body.locks) == len(self.body.locks)
        self.body = body
        return is_whole

    @property
    def locks(self) -> tuple[LockBody, ...]:
        """The locks that were granted."""
        return self.body.locks

    @property
    def fencing_token(self) -> int:
        """The largest of the grants' numbers."""
        return max(self.numbers)

    @property
    @override
    def numbers(self) -> set[int]:
        return {lock.fencing_token for lock in self.body.locks}

    @property
    @override
    def secrets(self) -> tuple[str, ...]:
        return (self.body.group, *(lock.token for lock in self.body.locks))

    @property
    def release_requested(self) -> ReleaseRequestBody | None:
        """The first request to release one of them, as of the last answer; None: there is none."""
        wishes = (lock.release_requested for lock in self.body.locks)
        return next((wish for wish in wishes if wish is not UNSET), None)


class Life(Kind[SessionBody]):
    """The life of a session: what is held in it has no time of its own."""

    def __init__(self, body: SessionBody) -> None:
        """Begin with the answer that opened it."""
        self.body = body

    @override
    def extension(self, hold: Hold, timeout_s: float) -> Call[SessionBody]:
        return sessions.keep(hold.secret)

    @override
    def release(self, hold: Hold) -> Call[None]:
        return sessions.end(hold.secret)

    @override
    def status(self, hold: Hold) -> Call[SessionStateBody]:
        return sessions.show(hold.secret)

    @override
    def read(self, body: SessionBody) -> RenewedHold:
        return RenewedHold(body.id, body.remaining)

    @override
    def note(self, body: SessionBody) -> bool:
        self.body = body
        return True

    @property
    @override
    def numbers(self) -> set[int]:
        return set()

    @property
    @override
    def secrets(self) -> tuple[str, ...]:
        return (self.body.id,)


# Keeps a hold alive in the background, and says when it is lost.
#
# One logic for both faces: a coroutine over a small port. The blocking client runs it in a thread
# of its own, with a port that never suspends; the client for asyncio runs it in a task.

log: Final = logging.getLogger("gorilla.client")

AGAIN_S: Final = 1.0
"""Longest pause before an extension that failed is tried again (seconds)."""

STEP: Final = 1 / 12
"""The share of its timeout by which a hold may be extended earlier, together with others."""

ATTEMPTS: Final = 3
"""Number of nodes that one extension can ask in vain before the hold is over."""


_DENIED: Final = (Unauthenticated, Forbidden)
"""Refusals that concern the caller."""


class Keeper(Protocol):
    """The thread or task that keeps a hold, as the logic sees it."""

    async def pause_until(self, at_s: float) -> bool:
        """Wait until the client's clock shows ``at_s``; False at once if the hold was released."""

    def turn(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Exclude other changes of this hold: an extension replaces the secret for the next one."""

    async def tell(self, error: LockLost) -> None:
        """Say that the hold is lost; called once."""

    def watch(self, held: "weakref.ref[Any]") -> None:
        """Take the object that is told of changes; the keeper does not keep it alive."""

    def nudge(self) -> None:
        """End a pause, so that the hold is looked at."""

    is_over: bool
    """Whether the hold was released."""

    def start(self) -> None:
        """Begin to keep the hold."""

    def stop(self) -> None:
        """Stop keeping it."""

    def abandon(self) -> None:
        """Stop keeping it; may be called in any thread."""

    async def stopped(self) -> None:
        """Wait until the thread or task has ended, within a bound."""


class Extension:
    """Extends one hold; an extension without an answer is repeated before the next one."""

    def __init__(self, requester: Requester, hold: Hold, kind: Kind[Any]) -> None:
        """Begin with nothing under way."""
        self.requester = requester
        self.hold = hold
        self.kind = kind
        self.afterwards: Callable[[], Awaitable[None]] | None = None
        """Called by :meth:`tell` after each extension."""
        self.is_wanted = False
        """Whether the program has the hold: before that it is not extended in the background."""
        self._is_news = False
        self._unanswered: Call[Any] | None = None
        self._asked_s = 0.0

    def due_s(self) -> float:
        """Return when to extend the hold; holds with the same timeout are due together."""
        due_s = self.hold.next_extension_s()
        granted_s = self.hold.expires_s - self.hold.sent_s
        if due_s == inf or granted_s < self.hold.timeout_s / 2:
            # A lease much shorter than was asked for has no time to wait for others.
            return due_s
        return self.requester.io.shared_s(due_s, self.hold.timeout_s * STEP)

    async def extend(self, timeout_s: float, deadline_s: float, *, joins: bool = False) -> None:
        """Extend the hold, so that it lasts ``timeout_s`` from now on.

        Args:
            timeout_s: Timeout of the lease (seconds).
            deadline_s: How long it may take to extend it (seconds).
            joins: Whether the request may be sent together with others.

        Raises:
            LockLost: It is no longer held.
            GorillaError: It may still be held: no node could serve, or the extension was refused.

        """
        await self.resolve(deadline_s)
        self._asked_s = self.requester.now_s()
        call = self.kind.extension(self.hold, timeout_s)
        await self._ask(with_others(call) if joins else call, deadline_s)

    async def resolve(self, deadline_s: float) -> None:
        """Repeat an extension that got no answer: it may have replaced the secret."""
        if self._unanswered is not None:
            await self._ask(replace(self._unanswered, joins=False), deadline_s)

    async def _ask(self, call: "Call[Any]", deadline_s: float) -> None:
        hold, now_s = self.hold, self.requester.now_s()
        # After its end or release, this only finds out what may be left of it.
        until_s = hold.until_s if hold.is_held else inf
        left_s = max(0.05, min(deadline_s, until_s - now_s))
        attempt_s = min(self.requester.settings.attempt_s, left_s / ATTEMPTS)
        self._unanswered = call
        try:
            answered = await self.requester.ask(call, deadline_s=left_s, attempt_s=attempt_s)
        except TimeoutTooShort as error:
            # It lasts longer than was asked for. The answer may be a repeated one, so it counts
            # from the first request.
            self._unanswered = None
            hold.confirmed(hold.secret, error.remaining_s or 0.0, self._asked_s)
            return
        except NotFound as error:
            self._unanswered = None
            hold.trouble = error
            raise (hold.lose(LossReason.NOT_FOUND) or error) from error
        except RequestRefused:
            self._unanswered = None
            raise
        self._unanswered = None
        kept = self.kind.read(answered.value)
        hold.confirmed(kept.secret, kept.left_s, answered.sent_s)
        if not self.kind.note(answered.value) and hold.is_held:
            # One of several locks was released by force; the rest is not what was asked for.
            hold.lose(LossReason.NOT_FOUND)
            hold.check(self.requester.now_s())
        self._is_news = True

    async def tell(self) -> None:
        """Call ``afterwards`` if it was extended; not within a turn, for that may end the hold."""
        is_news, self._is_news = self._is_news, False
        if is_news and self.afterwards is not None and self.hold.is_held:
            await self.afterwards()


async def keep(keeper: Keeper, extension: Extension, *, extends: bool) -> None:
    """Extend a hold until it is let go, or lost; then say so.

    Args:
        keeper: The thread or task that waits, and tells of the loss.
        extension: The extension of the hold.
        extends: Whether to extend it at all; otherwise only its end is awaited.

    """
    hold, requester = extension.hold, extension.requester
    not_before_s = 0.0
    while hold.look(requester.now_s()) is None and hold.is_held:
        due_s = max(_due_s(extension), not_before_s) if extends else hold.expires_s
        if not await keeper.pause_until(min(due_s, hold.until_s)):
            return
        now_s = requester.now_s()
        is_wanted = extends and extension.is_wanted
        if not is_wanted or now_s < due_s or now_s >= hold.until_s:
            continue
        try:
            async with keeper.turn():
                if requester.now_s() >= extension.due_s() and not keeper.is_over:
                    timeout_s = hold.extension_timeout_s(now_s)
                    await extension.extend(timeout_s, hold.until_s - now_s, joins=True)
            await extension.tell()
        except LockLost:
            break
        except GorillaError as error:
            now_s = requester.now_s()
            _note(hold, error, now_s)
            not_before_s = now_s + _soon_s(hold, now_s)
    if hold.error is not None:
        await keeper.tell(hold.error)


def _note(hold: Hold, error: GorillaError, now_s: float) -> None:
    """Record why a hold was not extended; say so at once if its token is why."""
    is_known = isinstance(hold.trouble, _DENIED)
    if isinstance(error, _DENIED):
        if not is_known:
            left_s = hold.remaining_s(now_s)
            log.warning(
                "%r can't be extended, and ends in %.0f s: %s", hold.resource, left_s, error
            )
    elif is_known:
        return  # wrong tokens are answered late, so the next attempts may get no answer
    hold.trouble = error


def _due_s(extension: Extension) -> float:
    """Return when to check whether to extend a hold."""
    due_s = extension.due_s()
    if extension.is_wanted:
        return due_s
    # It is about to be handed over, or that was interrupted and never happens.
    now_s = extension.requester.now_s()
    return max(due_s, now_s + _soon_s(extension.hold, now_s))


def _soon_s(hold: Hold, now_s: float) -> float:
    """Return how long to pause before an extension is tried again (seconds)."""
    return min(AGAIN_S, max(0.05, hold.remaining_s(now_s) / 4))
