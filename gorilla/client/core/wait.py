"""Splits a long wait into slices, each of which keeps its place in the queue for the next.

One request can't last as long as people are ready to wait: a cluster limits it, and most of what
may stand in between (balancers, proxies, the address translation of a cloud) cuts a connection that
was silent for a minute. So a wait is split into slices of ``ClientSettings.wait_slice_s``, with one
request each. All but the last one say ``keepPlace``, and the last one ends with the wait itself.
"""

from collections.abc import Callable
from math import inf
from typing import Any, Final, TypeVar

from msgspec import UNSET, Struct
from msgspec.structs import replace

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.core.retry import WAIT_S_MIN, Answered, Requester
from gorilla.client.errors import (
    GorillaError,
    InvalidRequest,
    WaitReplaced,
    WaitTimeout,
)
from gorilla.wire.fields import KEPT_PLACE_S_MAX
from gorilla.wire.lock_requests import AcquireAllBody, AcquireAnyBody, AcquireBody

T = TypeVar("T")
B = TypeVar("B", AcquireBody, AcquireAllBody, AcquireAnyBody)

WAIT_S: Final = 300.0
"""Longest wait of one request that keeps no place: the default bound of a cluster. It is also how
long an outage may last in the middle of a longer wait."""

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
        outage_s: Time for retries, on top of what any call has (seconds).

    """

    wait_s: float
    keep_s: int = 0
    outage_s: float = 0.0


AT_ONCE: Final = Slice(0.0)
"""No wait at all."""


class Slices:
    """A wait, one slice after the other."""

    def __init__(self, requester: Requester, wait_s: float | None) -> None:
        """Begin a wait of ``wait_s`` seconds; None: as long as it takes."""
        self._requester = requester
        self._is_wait = wait_s != 0
        self._asked_s = requester.now_s()
        self.until_s = inf if wait_s is None else self._asked_s + wait_s
        """When it is over, on the client's own clock."""
        self._most_s = requester.settings.wait_slice_s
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
        outage_s = 0.0 if left_s == inf else max(0.0, min(left_s, WAIT_S) - self._most_s)
        return Slice(self._most_s, KEPT_PLACE_S_MAX, outage_s)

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
    while True:
        one = slices.next()
        try:
            return (await ask_slice(requester, one, make(sliced(body, one), None))).value
        except (WaitTimeout, WaitReplaced, InvalidRequest) as error:
            if not slices.continues_after(error):
                raise


async def ask_slice(
    requester: Requester,
    one: Slice,
    call: Call[T],
    on_send: Callable[[Call[Any]], None] | None = None,
) -> Answered[T]:
    """Ask for one slice; as :meth:`~gorilla.client.core.retry.Requester.ask`."""
    deadline_s = requester.settings.deadline_s + one.outage_s
    return await requester.ask(call, deadline_s=deadline_s, on_send=on_send)


def sliced(body: B, one: Slice) -> B:
    return replace(body, wait=one.wait_s or UNSET, keep_place=one.keep_s or UNSET)


keep_old_names(__name__)
