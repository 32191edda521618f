"""Splits a long wait into slices, each of which keeps its place in the queue for the next.

One request can't last as long as people are ready to wait: a cluster limits it, and most of what
may stand in between (balancers, proxies, the address translation of a cloud) cuts a connection that
was silent for a minute. So a wait is split into slices of ``ClientSettings.wait_slice_s``, with one
request each. All but the last one say ``keepPlace``, and the last one ends with the wait itself.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Any, Final, TypeVar

from msgspec import UNSET, Struct
from msgspec.structs import replace

from gorilla import keep_old_names
from gorilla.client.calls import Call, locks
from gorilla.client.core.retry import WAIT_S_MIN, Answered, Requester
from gorilla.client.errors import (
    GorillaError,
    InvalidRequest,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
    WaitReplaced,
    WaitTimeout,
)
from gorilla.client.outer_holds import (
    HeldOutside,
    OuterHold,
    exported_token,
    holds_of,
    outer_holds,
    refuse_endless,
)
from gorilla.wire.fields import KEPT_PLACE_S_MAX
from gorilla.wire.lock_requests import AcquireAllBody, AcquireAnyBody, AcquireBody

T = TypeVar("T")
B = TypeVar("B", AcquireBody, AcquireAllBody, AcquireAnyBody)

WAIT_S: Final = 300.0
"""Longest wait of one request that keeps no place: the default bound of a cluster."""

PAUSE_S_MIN: Final = 0.1
PAUSE_S_MAX: Final = 5.0
"""First and longest pause between the calls of a wait while no node can serve (seconds)."""

KEEP_PLACE: Final = "keepPlace"

WAITED_S: Final = 0.1
"""A wait with no more time left than this counts as over (seconds)."""

SLICE_S_MIN: Final = 1.0
"""Answers that come early shorten the slices, but not below this (seconds)."""


class Slice(Struct, frozen=True):
    """The part of a wait that one request asks for.

    Attributes:
        wait_s: How long to stand in the queue (seconds).
        keep_s: How long the place is kept then (seconds); 0: not at all.
        outage_s: Time for retries, on top of what any call has: each may wait anew (seconds).

    """

    wait_s: float
    keep_s: int = 0
    outage_s: float = 0.0


AT_ONCE: Final = Slice(0.0)
"""No wait at all."""


class Slices:
    """A wait, one slice after the other."""

    def __init__(
        self, requester: Requester, wait_s: float | None, *, is_polling: bool = False
    ) -> None:
        """Begin a wait of ``wait_s`` seconds; None: as long as it takes.

        With ``is_polling``, the slices are as short as they may be.
        """
        self._requester = requester
        self._is_wait = wait_s != 0
        self._asked_s = requester.now_s()
        self.until_s = inf if wait_s is None else self._asked_s + wait_s
        """When it is over, on the client's own clock."""
        self._most_s = min(requester.settings.wait_slice_s, SLICE_S_MIN if is_polling else inf)
        self._slice = AT_ONCE
        self._lost = 0
        """Attempts of earlier slices that got no answer, and may come late."""

    def next(self) -> Slice:
        """Return the slice to ask for now."""
        self._asked_s = self._requester.now_s()
        self._slice = self._next(self.until_s - self._asked_s)
        return self._slice

    def _next(self, left_s: float) -> Slice:
        if not self._is_wait:
            return AT_ONCE
        if self._requester.endpoints.spares_places(self._asked_s):
            return Slice(max(WAIT_S_MIN, min(left_s, WAIT_S)))
        if left_s <= self._most_s:
            return Slice(max(WAIT_S_MIN, left_s))
        return Slice(self._most_s, KEPT_PLACE_S_MAX, max(0.0, min(left_s, WAIT_S) - self._most_s))

    async def through_outages(self, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat ``request`` while no node can serve it, until the wait is over.

        Raises:
            OutcomeUnknown: Any of the requests may have taken effect.
            Unavailable: None has.

        """
        unknown, pause_s = None, PAUSE_S_MIN
        while True:
            try:
                return await request()
            except (Unavailable, OutcomeUnknown) as error:
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
                now_s = self._requester.now_s()
                if now_s >= self.until_s:
                    raise unknown or error from None
                self._requester.endpoints.note_outage(now_s, str(error))
                await self._requester.pause(min(pause_s, self.until_s - now_s))
            pause_s = min(PAUSE_S_MAX, 2 * pause_s)

    def continues_after(self, error: GorillaError) -> bool:
        """Return whether ``error`` ends only a slice, and not the whole wait."""
        if isinstance(error, WaitTimeout):
            self._lost += error.refusal.lost
            now_s = self._requester.now_s()
            took_s = now_s - self._asked_s
            if took_s < self._slice.wait_s - WAITED_S:
                # The cluster, or a policy, has a lower limit for waits.
                self._most_s = min(self._most_s, max(SLICE_S_MIN, took_s))
            # A place that is kept is given up by one more slice, which keeps none.
            return self.until_s - now_s > WAITED_S or self._slice.keep_s > 0
        if isinstance(error, WaitReplaced) and self._lost:
            # An attempt of an earlier slice was given up, and came late.
            self._lost -= 1
            return True
        if isinstance(error, InvalidRequest) and self._slice.keep_s:
            # If the answer names the field, a node of an earlier release does not know it.
            is_unknown = any(fault.field == KEEP_PLACE for fault in error.errors)
            if is_unknown:
                self._requester.endpoints.spare_places(self._asked_s)
            return is_unknown
        return False


async def acquire_in_slices(
    requester: Requester, make: Callable[[B, str | None], Call[T]], body: B, key: str | None
) -> T:
    """Send the call that ``make`` returns for ``body``, in slices if it waits.

    With a key or ``keep_place`` of the caller's own, there is only one request.
    """
    if key is not None or body.wait is UNSET or body.keep_place is not UNSET:
        return await requester.value(make(body, key))
    slices = Slices(requester, float(body.wait))

    async def request() -> T:
        while True:
            one = slices.next()
            try:
                return (await ask_slice(requester, one, make(sliced(body, one), None))).value
            except (WaitTimeout, WaitReplaced, InvalidRequest) as error:
                if not slices.continues_after(error):
                    raise

    return await slices.through_outages(request)


async def ask_slice(
    requester: Requester,
    one: Slice,
    call: Call[T],
    on_send: Callable[[Call[Any]], None] | None = None,
) -> Answered[T]:
    """Ask for one slice; as :meth:`~gorilla.client.core.retry.Requester.ask`."""
    deadline_s = requester.settings.deadline_s + one.outage_s
    return await requester.ask(call, deadline_s=deadline_s, on_send=on_send)


async def refuse_endless_wait(
    requester: Requester, resources: Sequence[str], mode: str, *, is_any: bool
) -> None:
    """Refuse to wait for locks that can't become free before this program has ended.

    Raises:
        HeldOutside: A hold around this program is in the way; with ``is_any``, at every lock.

    """
    token, endless = exported_token(), []
    for name in resources:
        around = holds_of([name], outer_holds())
        if token and not around:
            with suppress(RequestRefused):  # it is the token of another lock
                lock = await requester.value(locks.status(name, token))
                around = [OuterHold.of(lock)]
        try:
            if around:
                refuse_endless(around, await requester.value(locks.show(name)), mode)
        except HeldOutside as error:
            endless.append(error)
    if len(endless) >= (len(resources) if is_any else 1):
        raise endless[0]


def sliced(body: B, one: Slice) -> B:
    return replace(body, wait=one.wait_s or UNSET, keep_place=one.keep_s or UNSET)


keep_old_names(__name__)
