"""A client and a cluster of one node in memory, on virtual time: the real API without a socket.

A test can choose the fate of each attempt, such as a lost request or a lost response.
"""

import asyncio
import contextlib
import random
from enum import StrEnum
from functools import cache
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from multidict import CIMultiDict, CIMultiDictProxy
from typing_extensions import override

from gorilla.api.app import Api
from gorilla.api.http.request import Request
from gorilla.client._async.factory import AsyncHoldFactory
from gorilla.client._async.keeper import TaskLeaseKeeper
from gorilla.client._async.tasks import TaskCleanupRunner, TaskOwnerNameGenerator
from gorilla.client.calls import Call
from gorilla.client.calls.call import quote_segment
from gorilla.client.core.owners import ActiveHoldRegistry
from gorilla.client.core.ports import HttpResponse, Io, NotSent, OpenedStream, ResponseLost
from gorilla.client.core.retry import EndpointSelector, Requester
from gorilla.client.core.shutdown import release_all
from gorilla.client.settings import ClientSettings
from tests.support.api.direct import request_json
from tests.support.api.server import dependencies
from tests.support.service.node import Node

if TYPE_CHECKING:
    from collections.abc import Callable


class Fate(StrEnum):
    """The simulated result of one attempt."""

    SERVED = "served"
    NOT_SENT = "not_sent"
    LOST = "lost"
    """The request is lost, and the caller can't know that."""
    UNANSWERED = "unanswered"
    """The request takes effect, and its response is lost."""
    SILENT = "silent"
    """The request is lost, and the attempt times out."""
    SLOW = "slow"
    """The request takes effect at once, and its response takes most of the attempt's timeout."""
    LATE = "late"
    """The attempt times out, and then the request takes effect."""


HUNG_UP_S = 0.1
"""How long a node takes to notice that its caller has disconnected."""


class MemoryIo(Io):
    """An ``Io`` that sends requests to the API of a node in the same process."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.api = Api(dependencies(node))
        self._shared = self.api.create_server()._connections
        self.fate: Callable[[Call[Any]], Fate] = lambda _call: Fate.SERVED
        self.sent: list[Call[Any]] = []
        self.clock_skew_s = 0.0
        self._loop = asyncio.get_running_loop()
        self._late: set[asyncio.Task[None]] = set()

    @override
    def now_s(self) -> float:
        return self._loop.time() + self.clock_skew_s

    @override
    async def pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @override
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        self.sent.append(call)
        fate = self.fate(call)
        if fate is Fate.NOT_SENT:
            raise NotSent("refused")
        if fate is Fate.LOST:
            raise ResponseLost("broken off")
        if fate in {Fate.SILENT, Fate.LATE}:
            await asyncio.sleep(timeout_s)
            if fate is Fate.LATE:
                late = asyncio.ensure_future(self._serve_abandoned(call))
                self._late.add(late)
                late.add_done_callback(self._late.discard)
            raise ResponseLost("no response in time")
        try:
            async with asyncio.timeout(timeout_s):
                answer = await self._serve(call)
        except TimeoutError as error:
            raise ResponseLost("no response in time") from error
        if fate is Fate.SLOW:
            await asyncio.sleep(0.8 * timeout_s)
        if fate is Fate.UNANSWERED:
            raise ResponseLost("broken off")
        return answer

    @override
    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> OpenedStream:
        raise AssertionError("streams are tested on sockets")

    async def _serve_abandoned(self, call: Call[Any]) -> None:
        """Handle a request whose caller has disconnected, so that it does not wait for a lock."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HUNG_UP_S):
                await self._serve(call)

    async def _serve(self, call: Call[Any]) -> HttpResponse:
        headers = CIMultiDict({"Host": "memory", **(call.headers or {})})
        if call.body is not None:
            headers["Content-Type"] = "application/json"
            headers["Content-Length"] = str(len(call.body))
        if call.key is not None:
            headers["Idempotency-Key"] = call.key
        body = call.body or b""
        # A caller that gives up cancels the call instead of disconnecting.
        channel: Any = SimpleNamespace(
            read_s=self._loop.time(),
            disconnect_future=cache(self._loop.create_future),
            transport=SimpleNamespace(is_closing=bool, get_extra_info=lambda _: None),
        )
        request_id = self._shared.headers.new_request_id()
        head = (call.method, call.path, CIMultiDictProxy(headers), request_id)
        answer = await self.api.handle(Request(*head, body, None, channel, self._shared.shedding))
        more = {name.lower(): value for name, value in answer.more_headers}
        more |= {"content-type": answer.media_type, "x-gorilla-node": "n1"}
        return HttpResponse(answer.status, more, answer.content)


class MemoryClient(AsyncHoldFactory):
    """The lock and session methods of ``AsyncClient``, over a :class:`MemoryIo`."""

    def __init__(self, node: Node, **settings: Any) -> None:
        self.io = MemoryIo(node)
        known = ClientSettings(endpoints=("http://memory-1", "http://memory-2"), **settings)
        endpoints = EndpointSelector(known.endpoints, random.Random(1))
        self._requester = Requester(self.io, endpoints, known)
        self._runtimes: Any = None  # it has only one
        self._registry = ActiveHoldRegistry(
            TaskOwnerNameGenerator("test"), TaskLeaseKeeper(self._requester), TaskCleanupRunner()
        )
        self._registry.keeper._phase = 0.0  # so that every run is the same

    async def close(self) -> None:
        await release_all(self._requester, self._registry)
        await self._registry.keeper.close()


def client(**settings: Any) -> MemoryClient:
    """Return a client of a new in-memory node."""
    return MemoryClient(Node(), **settings)


def holders(one: MemoryClient, lock: str = "db") -> list[str]:
    """Return the owners that hold a lock at the client's node."""
    return [lease.holder for lease in one.io.node.replica.table.holders(lock)]


async def force(one: MemoryClient, lock: str = "db") -> None:
    """Force-release a lock."""
    await request_json(one.io.node, "DELETE", f"locks/{quote_segment(lock)}", reason="a test")


def tasks() -> set[asyncio.Task[Any]]:
    """Return all tasks except the current task."""
    return asyncio.all_tasks() - {asyncio.current_task()}
