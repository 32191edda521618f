"""An HTTP proxy between one client and its node, which records requests and injects faults."""

import asyncio
import contextlib
import json
import re
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any

from gorilla.api.http.responses import CLOSE_HEADER, problem_response
from gorilla.wire.problems import ProblemCode, ProblemError
from tests.support.conformance.history import Exchange

MOVED = "/moved"
BATCH = "/api/v1/batch"
PHASES = (
    ("acquire", r"POST /api/v1/(any-lock|locks|locks/[^/]+)"),
    ("save", r"PUT /api/v1/locks/[^/]+/[^/]+/checkpoint"),
    ("extension", r"PUT /api/v1/(locks/[^/]+|groups|sessions)/[^/]+"),
    ("release", r"DELETE /api/v1/(locks/[^/]+|groups)/[^/]+"),
)
ON_RESPONSE = {"delay response", "slow response", "lose response", "504"}
"""Faults that start at a successful response. All others start at a request."""
HANGING = "hanging address"
HOSTS = ("127.0.0.1", "127.0.0.2")
BROKEN = (OSError, asyncio.IncompleteReadError)

Calls = tuple[Exchange, ...]
"""What one request carries: a single call, or the operations of a batch."""


@dataclass
class Fault:
    """From the first request of ``phase`` on, ``action`` hits ``count`` requests."""

    action: str
    phase: str | None = None
    count: float = inf
    is_selective: bool = False
    """Whether requests of other phases are spared once it has begun."""
    body: str = ""
    delay_s: float = 0
    """How long a slow response takes. A delayed one waits until the proxy is healed."""
    only_batches: bool = False
    hits: int = 0

    def strikes(self, calls: Calls) -> bool:
        """Return whether it hits a request. One fitting operation brings it on a whole batch."""
        if self.only_batches and not calls[0].batch:
            return False
        is_due = (self.hits and not self.is_selective) or any(map(self._fits, calls))
        if is_due and self.hits < self.count:
            self.hits += 1
            for one in calls:
                one.fault = self.action
            return True
        return False

    def _fits(self, call: Exchange) -> bool:
        is_in_time = self.action not in ON_RESPONSE or call.took_effect
        return is_in_time and self.phase in (None, call.phase)


@dataclass
class Message:
    head: bytes
    body: bytes

    @classmethod
    async def read(cls, reader: asyncio.StreamReader) -> "Message":
        message = cls(await reader.readuntil(b"\r\n\r\n"), b"")
        message.body = await reader.readexactly(int(message.header("content-length") or 0))
        return message

    def header(self, name: str) -> str | None:
        found = re.search(rf"(?im)^{name}: *(.*?)\r$", self.head.decode("latin-1"))
        return found and found[1]

    @property
    def words(self) -> list[str]:
        return self.head.decode("latin-1").split(maxsplit=2)[:2]

    @property
    def json(self) -> Any:
        return json.loads(self.body) if self.body.startswith(b"{") else {}

    def __bytes__(self) -> bytes:
        return self.head + self.body


async def send(port: int, request: bytes) -> Message:
    """Send one request on a connection of its own."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(request)
        return await Message.read(reader)
    finally:
        writer.transport.abort()


class Proxy:
    def __init__(
        self, port: int, stranded: int, exchanges: list[Exchange], notify: Callable[[], None]
    ) -> None:
        """Forward to the node at ``port``; the node at ``stranded`` has no quorum."""
        self.faults: list[Fault] = []
        self.swallowed: dict[Calls, bytes] = {}
        self._port, self._stranded = port, stranded
        self._exchanges, self._notify = exchanges, notify
        self._healed = asyncio.Event()
        self._tasks: set[asyncio.Task] = set()
        self._forgotten_at = -inf
        self._idle: set[asyncio.StreamWriter] = set()
        self._latest_host = self._hanging_host = ""
        self._servers: list[asyncio.Server] = []
        self._socket = socket.socket()  # refuses connections until it listens
        self._socket.bind((HOSTS[0], 0))
        self.port = self._socket.getsockname()[1]
        self.address = f"{HOSTS[0]}:{self.port}"
        self.location = f"http://{self.address}{MOVED}"

    async def listen(self, tls: ssl.SSLContext | None = None) -> None:
        self._servers.append(await asyncio.start_server(self._accept, sock=self._socket, ssl=tls))

    async def listen_at_second_host(self) -> None:
        self._servers.append(await asyncio.start_server(self._accept, HOSTS[1], self.port))

    def heal(self) -> None:
        """End the faults, and deliver what they have delayed."""
        self.faults, self._hanging_host = [], ""
        self._healed.set()
        self._healed = asyncio.Event()

    def forget_connections(self) -> None:
        """Drop all further requests on the open connections, as a firewall does; new ones work."""
        self._forgotten_at = time.monotonic()

    def close_idle_connections(self) -> None:
        """Do as a balancer does, so that the client's next request needs a lookup."""
        for writer in self._idle:
            writer.close()

    def hang_latest_host(self) -> None:
        """Let the address of the latest request accept connections, but respond to nothing."""
        self._hanging_host = self._latest_host

    async def deliver_swallowed(self, calls: Calls) -> None:
        """Let a swallowed request reach the node, long after its client has given it up."""
        _record_response(calls, await send(self._port, self.swallowed.pop(calls)))

    async def record_arrived_requests(self) -> None:
        """Catch up with the clients, for which a busy event loop may need seconds.

        Connections are served in order, so an empty one that has been closed again is the proof.
        """
        for listener in self._servers:
            reader, writer = await asyncio.open_connection(*listener.sockets[0].getsockname())
            with contextlib.closing(writer):
                writer.write_eof()
                await reader.read()

    async def close(self) -> None:
        for listener in self._servers or [self._socket]:
            listener.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._serve(reader, writer))
        self._tasks.add(task)
        task.add_done_callback(lambda _: writer.close())

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        port, is_used, opened = self._port, False, time.monotonic()
        with contextlib.suppress(*BROKEN):
            while True:
                request = await self._read_request(reader, writer, is_used)
                calls = self._record(request, is_used, self._connection_fault(opened))
                fault = None if calls[0].fault else self._strike(calls, on_response=False)
                is_used = True
                self._notify()
                if response := self._respond_instead(fault, request):
                    writer.write(response)
                    continue
                if not await self._lets_through(request, calls, reader):
                    return
                if calls[0].fault == "strand connection":  # as a balancer that chooses once does
                    port = self._stranded
                target = self._stranded if calls[0].fault == "no quorum" else port
                if not await self._forward(target, request, calls, reader, writer):
                    return

    async def _read_request(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_used: bool
    ) -> Message:
        if is_used:
            self._idle.add(writer)
        try:
            request = await Message.read(reader)
        finally:
            self._idle.discard(writer)
        self._latest_host = writer.get_extra_info("sockname")[0]
        return request

    def _connection_fault(self, opened: float) -> str | None:
        """Return the fault of the connection that has carried the latest request."""
        if opened < self._forgotten_at:
            return "forgotten"
        return HANGING if self._latest_host == self._hanging_host else None

    def _respond_instead(self, fault: Fault | None, request: Message) -> bytes | None:
        match fault and fault.action:
            case "redirect":
                location = f"Location: {self.location}{request.words[1]}"
                return _response("301 Moved Permanently", location, "")
            case "foreign 200":
                return _response("200 OK", "Content-Type: application/json", fault.body)
            case "refuse":
                return _response("403 Forbidden", "Content-Type: text/plain", "Forbidden")
        return None

    async def _lets_through(
        self, request: Message, calls: Calls, client: asyncio.StreamReader
    ) -> bool:
        """Apply the fault of a request; return whether a node is to get it now."""
        match calls[0].fault:
            case "forgotten" | "hanging address":
                await client.read()
            case "swallow request":
                self.swallowed[calls] = bytes(request)
            case "swallow in silence":
                self.swallowed[calls] = bytes(request)
                await client.read()
            case "delay request":
                await self._healed.wait()
                return True
            case "no route":
                request.head = request.head.replace(b"/api/v1/", b"/api/v1/unknown-", 1)
                return True
            case _:
                return True
        return False

    def _strike(self, calls: Calls, *, on_response: bool) -> Fault | None:
        fitting = (one for one in self.faults if (one.action in ON_RESPONSE) == on_response)
        return next((one for one in fitting if one.strikes(calls)), None)

    def _record(self, request: Message, is_used: bool, connection_fault: str | None) -> Calls:
        calls, fault = read_calls(request), None
        if request.words[1].startswith(MOVED):
            fault = "followed"
            request.head = request.head.replace(MOVED.encode(), b"", 1)
        for one in calls:
            one.is_on_used_connection, one.fault = is_used, connection_fault or fault
        self._exchanges.extend(calls)
        return calls

    async def _forward(
        self,
        port: int,
        request: Message,
        calls: Calls,
        client: asyncio.StreamReader,
        to_client: asyncio.StreamWriter,
    ) -> bool:
        """Pass on a request and its response; return whether the connection stays open."""
        node, to_node = await asyncio.open_connection("127.0.0.1", port)
        # The node must see a hang-up: it ends a wait or a stream.
        hang_up = asyncio.create_task(_close_after(client, to_node))
        try:
            to_node.write(bytes(request))
            response = await Message.read(node)
            _record_response(calls, response)
            if fault := self._strike(calls, on_response=True):
                self._notify()
                match fault.action:
                    case "504":
                        to_client.write(_outcome_unknown(response))
                        return False
                    case "lose response":
                        return False
                    case "slow response":
                        await asyncio.sleep(fault.delay_s)
                    case "delay response":
                        await self._healed.wait()
            if hang_up.done():
                return False
            to_client.write(bytes(response))
            _record_delivery(calls)
            self._notify()
            if response.header("content-length") is None and response.words[1] != "204":
                while chunk := await node.read(65536):
                    to_client.write(chunk)
                return False
            return response.header("connection") != "close"
        finally:
            to_node.transport.abort()
            hang_up.cancel()
            await asyncio.wait([hang_up])


def read_calls(request: Message) -> Calls:
    """Return the call of a request, or each operation of a batch as if it were sent alone."""
    (method, path), now = request.words, time.monotonic()
    if path != BATCH:
        return (_call(now, method, path, request.json, request.header("idempotency-key")),)
    calls = tuple(
        _call(now, one["method"], one["path"], one.get("body", {}), one.get("idempotencyKey"))
        for one in request.json["operations"]
    )
    for one in calls:
        one.batch = calls
    return calls


def _call(at: float, method: str, path: str, body: Any, key: str | None) -> Exchange:
    line = f"{method} {path.partition('?')[0]}"
    phase = next((name for name, form in PHASES if re.fullmatch(form, line)), "other")
    return Exchange(at, phase, method, path, body, key=key)


def _record_response(calls: Calls, response: Message) -> None:
    whole, now = {"status": int(response.words[1]), "body": response.json}, time.monotonic()
    has_results = calls[0].batch and whole["status"] == 200
    results = whole["body"]["results"] if has_results else [whole] * len(calls)
    for one, result in zip(calls, results, strict=True):
        one.status, one.response, one.responded = result["status"], result.get("body", {}), now


def _record_delivery(calls: Calls) -> None:
    now = time.monotonic()
    for one in calls:
        one.delivered = now


async def _close_after(client: asyncio.StreamReader, to_node: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        await client.read(1)
    to_node.transport.abort()


def _outcome_unknown(success: Message) -> bytes:
    """Return what the node would have sent if its command had been committed too late."""
    problem = problem_response(ProblemError(ProblemCode.OUTCOME_UNKNOWN), "late")
    node = f"X-Gorilla-Node: {success.header('x-gorilla-node')}\r\n"
    return problem.encode_head(node, CLOSE_HEADER) + problem.content


def _response(status: str, header: str, body: str) -> bytes:
    return f"HTTP/1.1 {status}\r\n{header}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
