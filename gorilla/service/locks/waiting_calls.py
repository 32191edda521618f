"""The state of a call that waits for a lock, on the node of its caller, and the ways it can end."""

from math import ceil
from typing import TYPE_CHECKING

import msgspec

from gorilla.domain.commands import Acquire, AcquireAll
from gorilla.domain.events import WaitEndReason
from gorilla.domain.outcomes import Outcome
from gorilla.domain.state.waiters import Waiter

if TYPE_CHECKING:
    import asyncio

    from gorilla.service.time import TimerHandle


class QueuePosition(msgspec.Struct, frozen=True):
    """The position in the queue at the end of a wait."""

    position: int
    """Counted from 1; with several locks the largest."""
    kept_ms: int = 0
    """Time for which the place is kept for the owner's next request; 0: it is given up."""
    kept_until_wall_ms: int = 0


class WaitEnded(msgspec.Struct, frozen=True):
    """The end of a call that got no lock."""

    why: WaitEndReason
    waited_ms: int
    """Time that its place has spent in the queue, earlier calls included."""
    place: QueuePosition | None = None
    """Its position, if it ended by timeout and the position is known."""


class WaitResult(msgspec.Struct, frozen=True):
    """The result of a call that could wait, and the time at which the deciding command was sent."""

    outcome: Outcome | WaitEnded
    asked_s: float
    """Loop time (seconds) of the request or of the claim."""


class WaitingCall:
    """A call that may wait, from its first command to its end."""

    __slots__ = (
        "asked_s",
        "command",
        "future",
        "has_key",
        "is_claiming",
        "is_left",
        "is_over",
        "keep_ms",
        "since_s",
        "ticket",
        "timer",
        "wait_ms",
        "waited_before_ms",
    )

    def __init__(
        self,
        command: Acquire | AcquireAll,
        future: "asyncio.Future[Outcome | WaitEnded]",
        now_s: float,
        *,
        keep_ms: int,
        has_key: bool,
    ) -> None:
        """Start the call.

        Args:
            command: The command; its wait includes ``keep_ms``.
            future: Done at the end of the call.
            now_s: Loop time (seconds).
            keep_ms: Time for which its place is kept after its wait.
            has_key: Whether it has an idempotency key.

        """
        self.command = command
        self.future = future
        self.since_s = now_s
        self.asked_s = now_s
        self.has_key = has_key
        self.keep_ms = keep_ms
        self.wait_ms = command.wait_ms - keep_ms
        """Time for which its caller waits."""
        self.waited_before_ms = 0
        """Time that its place spent in the queue before this call."""
        self.ticket: int | None = None
        self.timer: TimerHandle | None = None
        self.is_claiming = False
        self.is_left = False
        """Whether its caller has gone."""
        self.is_over = False
        """Whether its caller's wait is over, and its place is to be kept."""

    @property
    def secret(self) -> str:
        """The secret of its command, which identifies the call."""
        return self.command.secret

    @property
    def locks(self) -> tuple[str, ...]:
        """The locks that it waits for."""
        command = self.command
        return command.locks if isinstance(command, AcquireAll) else (command.lock,)

    @property
    def ends_s(self) -> float:
        """Loop time (seconds) at which its caller's wait is over."""
        return self.since_s + self.wait_ms / 1_000

    def waited_ms(self, now_s: float) -> int:
        """Return the time that its place has spent in the queue at loop time ``now_s``."""
        return self.waited_before_ms + round((now_s - self.since_s) * 1_000)

    def queued(self, waiter: Waiter, cluster_ms: int, now_s: float) -> None:
        """Take over from the table when its place in the queue began, and when it ends.

        A policy may have lowered the time in the queue. Then both the wait and the time for which
        the place is kept are shorter, the latter at most half of the whole: otherwise the caller
        would be told at once that its wait is over.
        """
        passed_ms = ceil((now_s - self.since_s) * 1_000)
        self.waited_before_ms = max(0, cluster_ms - waiter.since_ms - passed_ms)
        whole_ms = waiter.until_ms - cluster_ms + passed_ms
        if whole_ms < self.command.wait_ms:
            self.wait_ms = max(whole_ms - self.keep_ms, whole_ms // 2)
            self.keep_ms = min(self.keep_ms, whole_ms - self.wait_ms)
