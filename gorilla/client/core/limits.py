"""Limits the number of requests that a client has in flight, and thus its connections.

Excess requests queue in the client, in arrival order. Each HTTP method has its own limit, so
acquires (POST), extensions (PUT), releases (DELETE) and reads (GET) never queue behind each other.
Requests that wait for a lock have a separate limit, and ``start_queue.py`` limits the starts of a
job that wait for a cluster.
"""

import contextlib
import resource
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final

from msgspec import Struct

from gorilla.client.calls import Call
from gorilla.client.core.ports import Io, Wakeup

REQUESTS_IN_FLIGHT_MAX: Final = 100
"""Maximum number of requests in flight for each HTTP method."""

WAITING_REQUESTS_MAX: Final = 2_048
"""Maximum number of requests waiting for locks: half of a node's default connection limit."""

_METHODS: Final = ("GET", "POST", "PUT", "DELETE")
_BATCH_PATH: Final = "/api/v1/batch"


class WaitingStart(Struct, frozen=True, eq=False):
    """A start of a scheduled job that waits for the cluster, for up to ``wait_s`` in all."""

    job: str
    started_wall_s: float
    wait_s: float


class WaitingStarts:
    """The waiting starts of one client; the command line substitutes those of the whole machine."""

    def __init__(self) -> None:
        self._own: set[WaitingStart] = set()

    def add(self, start: WaitingStart) -> None:
        self._own.add(start)

    def discard(self, start: WaitingStart) -> None:
        self._own.discard(start)

    def count(self, job: str, is_wanted: Callable[[WaitingStart], bool]) -> int:
        """Return how many starts of ``job`` are waiting and wanted."""
        return sum(start.job == job and is_wanted(start) for start in self._own.copy())


class Permit:
    """A call's claim to one slot of a :class:`ConcurrencyLimit`; it expires at ``until_s``."""

    __slots__ = ("is_wanted", "until_s", "wakeup")

    def __init__(self, until_s: float) -> None:
        self.until_s = until_s
        self.is_wanted = True
        self.wakeup: Wakeup | None = None


class ConcurrencyLimit:
    """A fair semaphore, for threads or for tasks.

    A signal handler may raise, or use the client, at any line. So there is no mutex, which means
    that the limit may be exceeded slightly, and a permit that is never released expires.
    """

    def __init__(self, io: Io, size: int) -> None:
        self.size = size
        self._io = io
        self._granted: set[Permit] = set()
        self._queue: OrderedDict[Permit, Wakeup] = OrderedDict()

    @property
    def granted(self) -> int:
        return len(self._granted)

    @property
    def queued(self) -> int:
        return len(self._queue)

    def try_acquire(self, permit: Permit) -> bool:
        is_free = len(self._granted) < self.size and not self._queue
        if is_free:
            self._granted.add(permit)
        return is_free

    def force(self, permit: Permit) -> None:
        """Grant ``permit`` immediately, even beyond the limit."""
        self._queue.pop(permit, None)
        self._granted.add(permit)

    async def acquire(self, permit: Permit, timeout_s: float, *, first: bool = False) -> bool:
        """Wait for ``permit``; return whether it was granted in time. If not, it stays queued."""
        if permit.wakeup is None:
            if self.try_acquire(permit):
                return True
            if not self._queue:
                self._drop_expired()
            self._queue[permit] = permit.wakeup = self._io.wakeup()
            if first:
                with contextlib.suppress(KeyError):  # granted already
                    self._queue.move_to_end(permit, last=False)
        self._grant_next()
        if permit not in self._granted:
            await permit.wakeup.wait(timeout_s)
        if permit not in self._granted:
            self._drop_expired()
            self._grant_next()
        return permit in self._granted

    def release(self, permit: Permit) -> None:
        """Release ``permit``, or remove it from the queue."""
        permit.is_wanted = False
        self._granted.discard(permit)
        if self._queue:
            self._queue.pop(permit, None)
            self._grant_next()

    def _grant_next(self) -> None:
        while len(self._granted) < self.size:
            try:
                permit, wakeup = self._queue.popitem(last=False)
            except KeyError:
                return
            self._granted.add(permit)
            if permit.is_wanted:
                wakeup.set()
            else:  # the waiting thread has just given up
                self._granted.discard(permit)

    def _drop_expired(self) -> None:
        now_s = self._io.now_s()
        self._granted -= {permit for permit in self._granted.copy() if permit.until_s < now_s}


class ConcurrencyLimits:
    """The concurrency limits of one client.

    Attributes:
        waits: The limit for requests that wait for a lock. They get at most half of the process's
            file descriptors, so that some remain for extensions.

    """

    def __init__(self, io: Io) -> None:
        self._io = io
        self._by_method = {
            method: ConcurrencyLimit(io, REQUESTS_IN_FLIGHT_MAX) for method in _METHODS
        }
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        is_ample = files == resource.RLIM_INFINITY or files >= 2 * WAITING_REQUESTS_MAX
        self.waits = ConcurrencyLimit(
            io, WAITING_REQUESTS_MAX if is_ample else max(REQUESTS_IN_FLIGHT_MAX, files // 2)
        )
        self._kept: dict[Permit, Hashable] = {}

    def for_call(self, call: Call[Any]) -> ConcurrencyLimit:
        """Return the limit for a call that does not wait for a lock; a batch counts as PUT."""
        return self._by_method["PUT" if call.path == _BATCH_PATH else call.method]

    def keep_place(self, waiter: Hashable, kept_s: float) -> None:
        """Reserve a slot of ``waits`` for a waiter, while the cluster keeps its place in the queue.

        The cluster keeps the place only for seconds, so the waiter's next call must not queue in
        the client.
        """
        kept = Permit(self._io.now_s() + kept_s)
        self._kept[kept] = waiter
        self.waits.force(kept)

    def take_place(self, waiter: Hashable, permit: Permit) -> bool:
        """Grant ``permit`` if a slot is reserved for the waiter; return whether it was."""
        now_s, is_taken = self._io.now_s(), False
        for kept, whose in self._kept.copy().items():
            is_own = not is_taken and whose == waiter and now_s <= kept.until_s
            if is_own:
                self.waits.force(permit)
                is_taken = True
            if is_own or kept.until_s < now_s:
                self._kept.pop(kept, None)
                self.waits.release(kept)
        return is_taken
