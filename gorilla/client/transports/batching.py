"""Sends the writes of one turn of the event loop as a batch (docs/adr/0019).

This is below the retries and the tokens: to them, a batched call is one attempt like any other,
with its own response, timeout and failure.
"""

import asyncio
import os
from collections import defaultdict
from collections.abc import Sequence
from contextvars import Context
from functools import partial
from math import inf
from typing import Any, Final

from typing_extensions import override

from gorilla.client.calls import Call
from gorilla.client.core.batch import (
    BATCHING_SUSPENSION_S,
    BatchBuilder,
    is_batch_refused,
    split_response,
)
from gorilla.client.core.ports import AttemptFailed, HttpResponse, NotSent, ResponseLost, Wakeup
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.aiohttp import AsyncIo, InFlightRequest, TaskWakeup
from gorilla.client.transports.common import add_trace_headers, describe_failure
from gorilla.client.transports.connector import BatchWithdrawnError

_CALLS_MAX: Final = 32
"""Maximum number of calls in a batch. With several batches in flight, the program works on one
while the cluster works on another; larger batches would save little more."""

_CREDENTIAL_HEADER: Final = "Authorization"

_Group = tuple[str, str | None, str | None]
"""What the calls of a batch have in common: the endpoint, the lane and the credential."""

_Outcome = HttpResponse | AttemptFailed | TimeoutError | None
"""The outcome of a call in a batch; None if nothing was done, and it must be sent alone."""


class _Member:
    """A call that waits for its batch; its outcome is done once the caller has stopped waiting."""

    __slots__ = ("batch", "call", "outcome", "until_s")

    def __init__(self, call: Call[Any], outcome: asyncio.Future[_Outcome], until_s: float) -> None:
        self.call = call
        self.outcome = outcome
        self.until_s = until_s
        self.batch: _Batch | None = None

    def settle(self, outcome: _Outcome) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)


class _Batch(InFlightRequest):
    """A batch in flight. It refers to its calls, so that their numbered slots stay in use."""

    task: asyncio.Task[list[HttpResponse] | None]

    def __init__(self, members: list[_Member], loop: asyncio.AbstractEventLoop) -> None:
        deadlines_s = [member.until_s for member in members]
        super().__init__(max(deadlines_s) - loop.time())
        self.members = members
        self.route.has_call_for_hold = any(member.call.is_for_hold for member in members)
        self.ended = TaskWakeup()
        self._loop = loop
        self._timer = loop.call_at(min(deadlines_s), self._expire_calls)

    def _expire_calls(self) -> None:
        """End each call at its own deadline; the batch lasts until the latest."""
        now_s = self._loop.time()
        for member in self.members:
            if member.until_s <= now_s:
                member.settle(TimeoutError())
        if later_s := [member.until_s for member in self.members if member.until_s > now_s]:
            self._timer = self._loop.call_at(min(later_s), self._expire_calls)

    @override
    def mark_sent(self) -> None:
        # Connecting may have taken long. A call that has ended meanwhile counts as not sent.
        if not self.is_sent and any(member.outcome.done() for member in self.members):
            raise BatchWithdrawnError
        super().mark_sent()

    def hang_up_if_abandoned(self) -> None:
        """Close the connection once no caller waits, so that the node can drop the calls."""
        if all(member.outcome.done() for member in self.members):
            self.task.cancel()

    def deliver_outcomes(self) -> None:
        """Give each call its outcome, however the task has ended."""
        self._timer.cancel()
        members, self.members = self.members, []
        for member, outcome in zip(members, self._read_outcomes(len(members)), strict=True):
            member.settle(outcome)
        self.ended.set()

    def _read_outcomes(self, count: int) -> Sequence[_Outcome]:
        error = asyncio.CancelledError() if self.task.cancelled() else self.task.exception()
        if error is None:
            return self.task.result() or [None] * count
        if isinstance(error, AttemptFailed):
            return [error] * count
        if self.is_sent:
            return [ResponseLost(describe_failure(error, is_sent=True))] * count
        return [None] * count


class BatchingIo(AsyncIo):
    """An :class:`AsyncIo` that combines concurrent calls.

    A call is sent at once if no other call of its lane is in progress. Otherwise it waits for the
    end of the turn, but never for a response or a timer.
    """

    def __init__(self, settings: ClientSettings) -> None:
        super().__init__(settings)
        self._calls_by_lane: defaultdict[str | None, int] = defaultdict(int)
        self._gathered: dict[_Group, list[_Member]] = {}
        self._batches: set[_Batch] = set()
        self._unbatched_until_s: dict[str, float] = {}

    @override
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        self.check()  # before another thread or process touches the state of this loop
        lane, counts = call.batch_lane, self._calls_by_lane
        others = counts[lane]
        try:
            counts[lane] = others + 1
            if others and _fits_batch(call) and self._accepts_batches(endpoint):
                return await self._send_with_others(endpoint, call, timeout_s)
            attempt = InFlightRequest(timeout_s)
            return (await self._exchange(endpoint, call, attempt, is_stream=False)).response
        finally:
            counts[lane] -= 1

    @override
    def find_batch_end(self, call: Call[Any], /) -> Wakeup | None:
        for batch in self._batches:
            if any(member.call.key == call.key for member in batch.members):
                return batch.ended
        return None

    @override
    async def close(self) -> None:
        await super().close()
        is_own = os.getpid() == self._pid and self._loop is asyncio.get_running_loop()
        if is_own and (tasks := [batch.task for batch in self._batches if batch.task.cancel()]):
            await asyncio.wait(tasks)

    def _accepts_batches(self, endpoint: str) -> bool:
        refusals = self._unbatched_until_s
        return not refusals or self.now_s() >= refusals.get(endpoint, -inf)

    async def _send_with_others(
        self, endpoint: str, call: Call[Any], timeout_s: float
    ) -> HttpResponse:
        loop = asyncio.get_running_loop()
        member = _Member(call, loop.create_future(), loop.time() + timeout_s)
        if not self._gathered:
            # An empty context, so that a batch does not become part of one caller's trace.
            loop.call_soon(self._send_gathered, context=Context())
        credential = call.headers[_CREDENTIAL_HEADER] if call.headers else None
        self._gathered.setdefault((endpoint, call.batch_lane, credential), []).append(member)
        try:
            outcome = await member.outcome
        finally:
            if member.batch is not None and member.batch.members:
                member.batch.hang_up_if_abandoned()
        if isinstance(outcome, HttpResponse):
            return outcome
        if outcome is None and (left_s := member.until_s - loop.time()) > 0:
            return await super().send(endpoint, call, left_s)
        raise self._make_error(member, outcome) from outcome

    def _make_error(
        self, member: _Member, outcome: AttemptFailed | TimeoutError | None
    ) -> Exception:
        """Return the error of one call; a shared exception would collect all their tracebacks."""
        self.check()
        if isinstance(outcome, AttemptFailed):
            return type(outcome)(outcome.silence or str(outcome))
        if outcome is None or member.batch is None:
            return NotSent("no time was left to send it")
        # As for a single request, this also retires the connections that may be dead.
        return self.translate_error(member.batch, outcome)

    def _send_gathered(self) -> None:
        gathered, self._gathered = self._gathered, {}
        for (endpoint, _, _), members in gathered.items():
            waiting = [member for member in members if not member.outcome.done()]
            while waiting:
                waiting = waiting[self._start_batch(endpoint, waiting[:_CALLS_MAX]) :]

    def _start_batch(self, endpoint: str, members: list[_Member]) -> int:
        """Send as many of the first ``members`` as fit into one request; return their number."""
        builder = BatchBuilder()
        for member in members:
            if not builder.add(member.call):
                break
        members = members[: len(builder.calls)]
        if len(members) == 1:
            members[0].settle(None)
            return 1
        loop = asyncio.get_running_loop()
        batch, call = _Batch(members, loop), builder.call(members[0].call.headers)
        for member in members:
            member.batch = batch
        batch.task = loop.create_task(self._send_batch(endpoint, call, batch), name="gorilla-batch")
        batch.task.add_done_callback(partial(self._end_batch, batch))
        self._batches.add(batch)
        return len(members)

    async def _send_batch(
        self, endpoint: str, call: Call[Any], batch: _Batch
    ) -> list[HttpResponse] | None:
        """Return the response to each call, or None if the endpoint takes no batches."""
        self.check()
        response = (await self._exchange(endpoint, call, batch, is_stream=False)).response
        if is_batch_refused(response):
            self._suspend_batches(endpoint)
            return None
        try:
            return split_response(response, len(batch.members))
        except ResponseLost:
            self._suspend_batches(endpoint)  # a proxy may have a default page for unknown paths
            raise

    def _suspend_batches(self, endpoint: str) -> None:
        self._unbatched_until_s[endpoint] = self.now_s() + BATCHING_SUSPENSION_S

    def _end_batch(self, batch: _Batch, _task: object) -> None:
        self._batches.discard(batch)
        batch.deliver_outcomes()


def _fits_batch(call: Call[Any]) -> bool:
    """Return whether a call loses nothing in a batch."""
    # Only a key lets an undo overtake its call, and a caller's invalid key would fail the batch.
    if call.batch_lane is None or call.numbered is None:
        return False
    headers = dict(call.headers or ())
    add_trace_headers(headers)
    headers.pop(_CREDENTIAL_HEADER, None)
    return not headers
