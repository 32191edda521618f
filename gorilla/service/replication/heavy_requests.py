"""The queue that throttles requests for many locks at once.

A burst of such requests is seconds of work for every node. The burst waits here, before its lock
names are parsed, rather than in the leader's queue, so that other requests can overtake it.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from operator import call
from typing import Final

from gorilla.domain import limits
from gorilla.domain.weights import estimate_weight
from gorilla.service.errors import OverloadedError
from gorilla.service.pacing import ThrottledQueue
from gorilla.service.replication.proposals import Proposals
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import CommandSubmitter
from gorilla.service.time import EventLoop

UNTHROTTLED_WEIGHT_MAX: Final = 16
"""Requests with at most this weight (estimated cost) bypass the queue."""

IN_FLIGHT_WEIGHT_MAX: Final = limits.ENTRY_WEIGHT_MAX // 2
"""Total weight of a node's in-flight heavy commands at which further requests are queued."""

THROTTLE_PAUSE_S: Final = 0.005

QUEUE_TIME_S_MAX: Final = 30.0
"""Maximum queue time, even for a request with a long wait; another node may be less busy."""


def create_heavy_queue(
    loop: EventLoop, name: str, replica: LockReplica, proposals: Proposals
) -> ThrottledQueue[Callable[[], None]]:
    """Return a queue of callbacks that run only while few heavy commands are in flight."""

    def available_weight() -> int:
        weights = (estimate_weight(replica.table, each) for each in proposals.pending_commands())
        return IN_FLIGHT_WEIGHT_MAX - sum(
            weight for weight in weights if weight > UNTHROTTLED_WEIGHT_MAX
        )

    return ThrottledQueue(loop, name, call, available_weight, THROTTLE_PAUSE_S)


class HeavyRequestThrottle:
    def __init__(self, commands: CommandSubmitter) -> None:
        self._commands = commands
        self._queue = create_heavy_queue(
            commands.loop, "heavy requests", commands.replica, commands.proposals
        )

    async def admit(
        self, weight: int, wait_ms: int, hung_up: "Callable[[], asyncio.Future[None]]"
    ) -> int:
        """Wait, in FIFO order, until a request of this weight may proceed.

        Returns:
            The remainder of ``wait_ms``, the time that the request is willing to wait for locks.

        Raises:
            OverloadedError: The request timed out in the queue, or its caller disconnected. Nothing
                was done.

        """
        if weight <= UNTHROTTLED_WEIGHT_MAX:
            return wait_ms
        loop = self._commands.loop
        admitted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        handle = self._queue.add(partial(admitted.set_result, None), weight)
        if admitted.done():
            return wait_ms
        began_s, deadline_s = loop.time(), self._commands.settings.request_deadline_s
        timeout_s = max(deadline_s, min(wait_ms / 1_000, QUEUE_TIME_S_MAX))
        try:
            first = asyncio.FIRST_COMPLETED
            await asyncio.wait([admitted, hung_up()], timeout=timeout_s, return_when=first)
        finally:
            self._queue.discard(handle)
        if not admitted.done():
            raise OverloadedError(
                "earlier requests for many locks are still waiting at this node; nothing was done"
            )
        return wait_ms and max(1, wait_ms - int((loop.time() - began_s) * 1_000))
