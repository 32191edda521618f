"""Releases the locks that interrupted calls leave behind, and tracks those that may remain.

A cancelled request may still take effect, and its unread response may grant a lock. So an
interrupted call is cleaned up: the client finds out whether a lock was granted, and releases it.
That cleanup is brief. Whatever may remain after it, after an unknown outcome or after a failed
release is a *leftover*, which the keeper goes on removing in the background.
"""

import _thread
import contextlib
import enum
import threading
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable, Sequence
from math import inf
from operator import attrgetter
from typing import Any, Final, TypeVar

from msgspec import Struct

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.core.lease import RemoteHold
from gorilla.client.core.ports import WrongEventLoop, run_now
from gorilla.client.core.retry import Requester
from gorilla.client.errors import (
    ClosedError,
    CoolingDown,
    GorillaError,
    LockHeld,
    OutcomeUnknown,
    RateLimited,
    RequestRefused,
    ServerError,
    Unauthenticated,
    Unavailable,
    UnexpectedAnswer,
    WaitTimeout,
)
from gorilla.client.log import log
from gorilla.wire.names import to_nfc

T = TypeVar("T")

CLEANUP_TIMEOUT_S: Final = 1.5
"""Seconds allowed for finding an interrupted call's grant, and again for releasing it; short, so
that Ctrl-C exits quickly."""

ENDED_HOLDS_MAX: Final = 4096
"""Number of remote holds that a table retains, besides those of current holds."""

UNRESOLVED_ACQUIRE_S: Final = 660.0
"""Seconds, on top of the lock's timeout, for which an acquire without a response counts as
unresolved: as long as the cluster retains its idempotency key."""

LEFTOVERS_MAX: Final = 4096
"""Number of leftovers that a client works on; beyond it, the oldest of the least urgent is left to
expire."""

LEFTOVER_DELAY_S: Final = 1.0
"""Seconds before the first attempt on a leftover, which lets the program retry first. After a
failed or routine attempt, all leftovers pause for this long."""

LEFTOVER_INTERVAL_S_MIN: Final = 0.01
"""Seconds between any other two attempts on leftovers."""

TEMPORARY_ERRORS: Final = (
    Unavailable, OutcomeUnknown, RateLimited, ServerError, Unauthenticated, UnexpectedAnswer,
)  # fmt: skip

RemoveLeftover = Callable[[], Awaitable[float | None]]
"""One attempt on a leftover; it returns the seconds until the next, or None if it is the last."""

JobCoroutine = Coroutine[Any, Any, None]
LockKeys = frozenset[tuple[str, str]]
"""A set of (lock name, owner) pairs."""


def lock_keys(resources: Iterable[str], owner: str) -> LockKeys:
    return frozenset([(to_nfc(resource), owner) for resource in resources])


class _RemoteHoldTable:
    """The latest remote hold for each lock and owner."""

    def __init__(self) -> None:
        self.by_key: dict[tuple[str, str], RemoteHold] = {}
        self._mutex = threading.Lock()
        self._sweep_at = 2 * ENDED_HOLDS_MAX

    def add(self, keys: LockKeys, remote: RemoteHold, now_s: float) -> None:
        remote.lock_count = len(keys)
        with self._mutex:
            for key in keys:
                earlier = self.by_key.pop(key, None)
                # Under a policy without reuse, another thread's request is another holder's.
                if earlier is not None and earlier.requested_by == remote.requested_by:
                    earlier.settle_one_lock()
                self.by_key[key] = remote
            if len(self.by_key) > self._sweep_at:
                self._sweep(now_s)

    def settle(self, keys: Iterable[tuple[str, str]]) -> None:
        for key in keys:
            if (remote := self.by_key.pop(key, None)) is not None:
                remote.settle_one_lock()

    def _sweep(self, now_s: float) -> None:
        """Forget the ended holds beyond the limit: first the settled ones, then the oldest."""
        ended = [
            (key, remote)
            for key, remote in self.by_key.copy().items()
            if remote.is_given_up or not remote.fencing_token or not remote.is_open(now_s)
        ]
        ended.sort(key=lambda entry: not entry[1].is_settled)
        self.settle(key for key, _ in ended[:-ENDED_HOLDS_MAX])
        self._sweep_at = 2 * max(len(self.by_key), ENDED_HOLDS_MAX)


class RemoteHolds:
    """The locks that the cluster may hold for a client, by lock and owner.

    An ended hold is remembered, so that it does not come back with its fencing token.
    """

    def __init__(self) -> None:
        self._granted = _RemoteHoldTable()
        self._unresolved = _RemoteHoldTable()

    def add_grant(self, keys: LockKeys, remote: RemoteHold, now_s: float) -> None:
        """Record a grant that the program receives; it resolves earlier acquires of its locks."""
        self._granted.add(keys, remote, now_s)
        if self._unresolved.by_key:
            self._unresolved.settle(keys)

    def add_unresolved(self, keys: LockKeys, remote: RemoteHold, now_s: float) -> None:
        """Record an acquire that may have been granted, without the program getting the hold."""
        remote.has_label = remote.has_label or self.has_unresolved_label(keys)
        self._unresolved.add(keys, remote, now_s)

    def resolve(self, keys: LockKeys) -> None:
        """Record that no acquire of these locks has left a grant behind."""
        self._unresolved.settle(keys)

    def is_unresolved(self, key: tuple[str, str]) -> bool:
        return key in self._unresolved.by_key

    def has_unresolved_label(self, keys: Iterable[tuple[str, str]]) -> bool:
        return any(remote and remote.has_label for remote in map(self._unresolved.by_key.get, keys))

    def find_grant(self, key: tuple[str, str], fencing_token: int) -> RemoteHold | None:
        """Return the remote hold if the program has had this grant of a lock, or a later grant."""
        remote = self._granted.by_key.get(key)
        return remote if remote is not None and fencing_token <= remote.fencing_token else None


class Urgency(enum.IntEnum):
    """How likely a leftover is to block others; the more urgent are served first, and retained."""

    ROUTINE = enum.auto()
    """The undo got all its responses, but can't prevent a late arrival of the request."""
    RECHECK = enum.auto()
    """A request got no response, and the latest read has shown no grant."""
    URGENT = enum.auto()
    """A failed release, or a grant that no read has ruled out."""


class _Leftover(Struct, eq=False):
    key: Hashable
    remove: RemoveLeftover
    due_s: float
    urgency: Urgency


class Leftovers:
    """The grants of a client that nobody uses, and when to try to remove each.

    Only one attempt runs at a time, so an outage costs one call in flight however many there are.
    Each step is atomic, because any thread may add a leftover at any moment.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.by_key: dict[Hashable, _Leftover] = {}
        self.next_look_s = 0.0
        """When to look for a due leftover; ``inf`` during an attempt."""
        self._now_s = now_s
        self._pause_s = LEFTOVER_DELAY_S
        self._is_closed = False

    def add(self, key: Hashable, remove: RemoveLeftover, urgency: Urgency) -> None:
        """Add a leftover, in place of any with the same key."""
        if (earlier := self.by_key.pop(key, None)) is not None:
            urgency = max(urgency, earlier.urgency)
        self.by_key[key] = _Leftover(key, remove, self._now_s() + LEFTOVER_DELAY_S, urgency)
        if self._is_closed:
            self.by_key.clear()
        elif len(self.by_key) > LEFTOVERS_MAX:
            by_urgency = sorted(self.by_key.copy().values(), key=attrgetter("urgency"))
            self.discard(leftover.key for leftover in by_urgency[:-LEFTOVERS_MAX])

    def set_urgency(self, key: Hashable, urgency: Urgency) -> None:
        if (leftover := self.by_key.get(key)) is not None:
            leftover.urgency = urgency

    def has(self, key: Hashable, remove: RemoveLeftover) -> bool:
        leftover = self.by_key.get(key)
        return leftover is not None and leftover.remove is remove

    def discard(self, keys: Iterable[Hashable]) -> None:
        for key in keys:
            self.by_key.pop(key, None)

    def close(self) -> None:
        """Let all leftovers expire, including later ones."""
        self._is_closed = True
        self.by_key.clear()

    def take_due(self, now_s: float) -> _Leftover | None:
        """Return the leftover whose attempt begins now, if any."""
        if now_s < self.next_look_s:
            return None
        by_due_time = sorted(self.by_key.copy().values(), key=attrgetter("due_s"))
        due = [leftover for leftover in by_due_time if leftover.due_s <= now_s]
        if not due:
            # A leftover that is added from now on is not due any earlier.
            first_due_s = by_due_time[0].due_s if by_due_time else inf
            self.next_look_s = min(first_due_s, now_s + LEFTOVER_DELAY_S)
            return None
        self.next_look_s, self._pause_s = inf, LEFTOVER_DELAY_S
        return max(due, key=attrgetter("urgency"))

    async def attempt(self, leftover: _Leftover) -> None:
        again_s: float | None = None
        try:
            again_s = await leftover.remove()
            if leftover.urgency is not Urgency.ROUTINE:
                self._pause_s = LEFTOVER_INTERVAL_S_MIN
        except TEMPORARY_ERRORS:
            again_s = LEFTOVER_DELAY_S
        finally:
            if again_s is not None:
                leftover.due_s = self._now_s() + again_s
            elif self.has(leftover.key, leftover.remove):
                self.discard([leftover.key])

    def end_attempt(self) -> None:
        self.next_look_s = self._now_s() + self._pause_s


class CleanupRunner:
    """Runs the cleanups of interrupted calls; this base class blocks the calling thread."""

    def start(self, work: JobCoroutine, _keys: LockKeys, /) -> None:
        """Run a cleanup of the given locks; if it fails, the locks expire instead."""
        run_now(run_and_log_errors(work))

    def start_from_finalizer(self, make: Callable[[], JobCoroutine], _keys: LockKeys, /) -> None:
        """Run a cleanup in the background, on behalf of a finalizer.

        The garbage collector may call this at any moment, so it takes no mutex, not even inside
        ``threading``.
        """
        with contextlib.suppress(RuntimeError):  # the program is ending, and its locks expire
            _thread.start_new_thread(lambda: run_now(run_and_log_errors(make())), ())

    async def wait(self, _keys: LockKeys | None = None, /) -> None:
        """Wait for pending cleanups (of the given locks only), which could undo a new acquire."""


async def run_and_log_errors(work: JobCoroutine) -> None:
    """Run a cleanup and log its errors, since no caller receives them."""
    try:
        await work
    except GorillaError as error:
        log.debug("cleanup failed, and what it should have released expires: %s", error)
    except Exception:
        log.exception("cleanup failed, and what it should have released expires")


def is_interruption(error: BaseException) -> bool:
    """Return whether ``error`` interrupted a call locally, so that its response goes unread."""
    return not isinstance(error, GorillaError | WrongEventLoop) or isinstance(error, ClosedError)


async def undo_interrupted_call(
    requester: Requester,
    calls: Sequence[Call[T]],
    release: Callable[[T], JobCoroutine],
    pause_s: float = 0.0,
    on_no_response: Callable[[], None] | None = None,
) -> bool:
    """Send ``calls`` to find out which grant an interrupted call received, and release it.

    The next call is sent only if the previous call gets no response. With ``pause_s``, during which
    a request in flight may take effect, all calls are sent.

    Returns:
        Whether the last response shows that no grant is left.

    """
    share_s, is_undone = CLEANUP_TIMEOUT_S / len(calls), False
    for number, call in enumerate(calls):
        if number and pause_s:
            await requester.pause(pause_s)
        try:
            # Alone, so that the node drops a request that is given up.
            result = await requester.request(
                call.alone(), deadline_s=share_s, attempt_s=CLEANUP_TIMEOUT_S / 2
            )
        except (Unavailable, OutcomeUnknown) as error:
            log.debug("an interrupted request got no response, and is checked again: %s", error)
            is_undone = False
            if on_no_response is not None:
                on_no_response()
            continue
        except RequestRefused as error:
            is_undone = isinstance(error, LockHeld | WaitTimeout | CoolingDown)
        else:
            await release(result.value)
            is_undone = True
        if not pause_s:
            break
    return is_undone


keep_old_names(__name__)
