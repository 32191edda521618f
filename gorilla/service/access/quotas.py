"""Limits for each identity: how much it may have at once, and how often it may ask.

Nodes check them before they take a request, against their own copy of the state and what else they
are asked for. So an identity can exceed a limit by what it asks of several nodes in the same
moment, and by what it gets after a wait.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeVar

import msgspec

from gorilla.domain.state.working_state import Usage, Used
from gorilla.service.errors import GorillaError
from gorilla.service.time import EventLoop

T = TypeVar("T")

IsRepeat = Callable[[], Awaitable[bool]]
"""Tells whether a request was made before under its idempotency key. It then needs no room, and a
refusal would say that nothing was done although the first one took effect."""

BURST_S: Final = 1.0
"""Time for which an identity may save up requests."""

UNDECIDED_S_MAX: Final = 1.0
"""Longest time to wait for the outcome of earlier requests, on which the room for one depends."""

IDENTITIES_MAX: Final = 20_000
"""Identities whose requests are counted; then all counts begin anew."""


class LimitReachedError(GorillaError):
    """Definite: the identity has as much as it may have."""

    def __init__(self, message: str, setting: str, retry_after_s: float) -> None:
        super().__init__(message)
        self.setting = setting
        self.retry_after_s = retry_after_s


class RateExceededError(LimitReachedError):
    """Definite: the identity asks too often."""


class IdentityLimits(msgspec.Struct, frozen=True, kw_only=True):
    locks: int = 0
    waits: int = 0
    sessions: int = 0
    checkpoints: int = 0
    requests_per_s: int = 0


NO_LIMITS: Final = IdentityLimits()


class Quotas:
    """The check of these limits on one node.

    Attributes:
        has_bounds: Whether there is a limit to what an identity may have.

    """

    def __init__(self, limits: IdentityLimits, loop: EventLoop, usage: Callable[[], Usage]) -> None:
        self._most = {
            Used.LOCKS: limits.locks,
            Used.WAITS: limits.waits,
            Used.SESSIONS: limits.sessions,
            Used.CHECKPOINTS: limits.checkpoints,
        }
        self.has_bounds = any(self._most.values())
        self._requests_per_s = limits.requests_per_s
        self._loop = loop
        self._usage = usage
        self._asked: Counter[tuple[Used, str]] = Counter()
        """What each identity asks this node for, and may already have."""
        self._decided: asyncio.Future[None] | None = None
        """Done when the next request has its outcome."""
        self._spent: dict[str, float] = {}
        """For each identity: the loop time at which it has all its requests again."""

    async def require_room(self, what: Used, identity: str, more: int, is_repeat: IsRepeat) -> None:
        """Refuse an identity that would have too much now.

        Raises:
            LimitReachedError: It would.

        """
        most = self._most[what]
        is_full = most and more and self._usage().of(what, identity) + more > most
        if is_full and not await is_repeat():
            raise self._full((what, identity))

    async def within(
        self,
        what: Used,
        identity: str,
        more: Callable[[], int],
        ask: Coroutine[Any, Any, T],
        is_repeat: IsRepeat,
    ) -> T:
        """Return the outcome of ``ask`` if the identity may have that much more of something.

        Args:
            more: Returns how much more it would have.
            ask: The request, which is not begun otherwise.

        Raises:
            LimitReachedError: It would have too much.

        """
        key, wanted = (what, identity), 0
        try:
            if self._most[what]:
                wanted = await self._room(key, more, is_repeat)
                self._asked[key] += wanted
            return await ask
        finally:
            ask.close()
            if wanted:
                self._end(key, wanted)

    async def _room(
        self, key: tuple[Used, str], more: Callable[[], int], is_repeat: IsRepeat
    ) -> int:
        """Return how much more the identity would have, once it is sure that it may."""
        most, until_s = self._most[key[0]], self._loop.time() + UNDECIDED_S_MAX
        while wanted := more():
            has, asked = self._usage().of(*key), self._asked[key]
            if key[0] is Used.WAITS:
                has, asked = max(has, asked), 0  # most of what waits is counted in both
            if has + asked + wanted <= most:
                break
            left_s = until_s - self._loop.time()
            if has + wanted > most or left_s <= 0:
                if await is_repeat():
                    return 0
                raise self._full(key)
            self._decided = self._decided or asyncio.get_running_loop().create_future()
            await asyncio.wait((self._decided,), timeout=left_s)
        return wanted

    def _full(self, key: tuple[Used, str]) -> LimitReachedError:
        what, identity = key
        setting = f"access.max_{what}"
        message = (
            f"{identity!r} may have {self._most[what]} {what} at once ({setting}); nothing was"
            " done."
        )
        return LimitReachedError(message, setting, BURST_S)

    def _end(self, key: tuple[Used, str], wanted: int) -> None:
        self._asked[key] -= wanted
        if not self._asked[key]:
            del self._asked[key]
        if self._decided is not None:
            self._decided.set_result(None)
            self._decided = None

    def require_turn(self, identity: str) -> None:
        """Count a request, and refuse it if the identity asks too often.

        Raises:
            RateExceededError: It does.

        """
        if not self._requests_per_s:
            return
        now_s = self._loop.time()
        full_s = max(now_s, self._spent.get(identity, 0.0)) + 1 / self._requests_per_s
        if full_s - now_s > BURST_S:
            setting = "access.max_requests_per_s"
            message = (
                f"{identity!r} may send {self._requests_per_s} requests a second to a node"
                f" ({setting}); nothing was done."
            )
            raise RateExceededError(message, setting, full_s - now_s - BURST_S)
        if len(self._spent) >= IDENTITIES_MAX:
            self._spent.clear()
        self._spent[identity] = full_s
