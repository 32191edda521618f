"""HTTP connections, and the limit on their number. Each serves its requests sequentially.

An idle connection has no task and no timer. A sweep checks all deadlines once a second.

Near the limit, the server is *crowded*, and closes the connections that matter least. Beyond the
limit, it still serves one request on a connection if a holder, waiter or monitor may have sent it.
"""

import asyncio
from collections.abc import Callable
from enum import IntEnum
from operator import attrgetter
from typing import TYPE_CHECKING, Final, cast

from typing_extensions import override

from gorilla.api.http.channel import BUFFER_BYTES_MAX, WRITE_CHUNK_BYTES, ByteChannel
from gorilla.api.http.limits import REFUSED_CONNECTIONS_MAX, HttpLimits
from gorilla.api.http.metrics import UNKNOWN_ROUTE, RequestMetrics
from gorilla.api.http.parsing import (
    HEAD_END,
    AiohttpRequestParser,
    RequestHead,
    parse_fast_path_head,
    parser_factory,
)
from gorilla.api.http.request import BodyReader, Handler, Request
from gorilla.api.http.responses import (
    CLOSE_HEADER,
    KEEP_ALIVE_HEADER,
    BrokenRequestError,
    CommonHeaders,
    Response,
    format_idle_timeout_header,
    problem_response,
)
from gorilla.api.http.shedding import LoadShedder
from gorilla.api.http.streams import StreamResponse
from gorilla.service.background import RecurringTimer
from gorilla.service.replication.proposals import Proposals
from gorilla.wire.problems import ProblemCode, ProblemError

if TYPE_CHECKING:
    import socket

BODY_WAIT_S_MAX: Final = 0.5
"""Maximum time for which starting a fast-path request's handler is postponed until the body
arrives. Many clients send the body separately, and waiting inside the handler costs more."""

MAKE_ROOM_INTERVAL_S: Final = 0.05
"""Minimum time between two searches for connections to close."""

CLOSABLE_AFTER_IDLE_S: Final = 1.0
"""Idle time after which a connection may be closed to make room. Before that, the client's next
request is likely to be on its way, and would get no response."""

_ESSENTIAL_REQUEST_PREFIXES: Final = (
    b"PUT /api/",
    b"DELETE /api/",
    b"POST /api/v1/batch ",
    b"GET /_ready",
    b"GET /metrics",
)
"""How extensions, releases and the requests of monitors begin."""

_ACQUIRE_PREFIXES: Final = (b"POST /api/v1/locks", b"POST /api/v1/any-lock")

_FIRST_ERROR_STATUS: Final = 400
_READS: Final = frozenset({"GET", "HEAD", "OPTIONS"})


class _Importance(IntEnum):
    """The order in which connections are closed to make room."""

    PROBE = 0
    """Its latest request was for ``/_health``; a client that waits long has such a connection."""
    OTHER = 1
    HOLDER = 2
    """It has carried a successful write, such as an acquire or an extension."""


class ConnectionRegistry:
    """All connections of a server, and their shared state."""

    def __init__(
        self,
        handler: Handler,
        node: str,
        limits: HttpLimits,
        metrics: RequestMetrics,
        proposals: Proposals,
        keeps_places: Callable[[], bool],
    ) -> None:
        self.handler = handler
        self.keeps_places = keeps_places
        self.limits = limits
        self.metrics = metrics
        self.headers = CommonHeaders(node)
        self.idle_timeout_header = format_idle_timeout_header(limits.keep_alive_s)
        self.shedding = LoadShedder(proposals, metrics, self.headers)
        self.new_parser = parser_factory()
        self.requests = 0
        """Number of requests since the server started."""
        self.is_closing = False
        self.open: set[Connection] = set()
        self.unopened: set[socket.socket] = set()
        """Accepted sockets that have no protocol yet, because of overload or unfinished TLS setup.
        They count towards the connection limit."""
        self.refused: dict[RefusedConnection, float] = {}
        """Connections that are being refused, with the time at which each was opened."""
        # Of the room that waits and streams can't take, idle connections may use half.
        self._idle_max = max(0, limits.connections_max - limits.priority_waits_max) // 2
        self._made_room_s = float("-inf")
        self._loop = asyncio.get_running_loop()
        self._sweeping = RecurringTimer(
            self._loop, "sweep of connections", self._check_deadlines, limits.sweep_s
        )

    @property
    def count(self) -> int:
        return len(self.open) + len(self.unopened)

    @property
    def is_crowded(self) -> bool:
        return self.count >= self.limits.connections_max - self._idle_max

    def new_protocol(self, *, is_reserved: bool = False) -> asyncio.Protocol:
        """Create the protocol of a new connection, which is counted until ``connection_lost``.

        With ``is_reserved``, the connection owns a reservation made by
        :meth:`LoadShedder.reserve_capacity`.
        """
        if self.is_crowded:
            self._make_room()
            if self.count >= self.limits.connections_max:
                if is_reserved:
                    self.shedding.release_capacity()
                return _ExcessConnection(self, self._respond_over_limit)
        connection = Connection(self, is_reserved=is_reserved)
        self.open.add(connection)
        return connection

    def start_deadline_checks(self) -> None:
        self._sweeping.start_now()

    async def close(self, grace_s: float) -> None:
        """Give requests in flight ``grace_s`` seconds to finish, then cancel the rest."""
        self.is_closing = True
        self._sweeping.stop()
        for refused in list(self.refused):
            refused.abort()
        serving = {
            task: one for one in list(self.open) if (task := one.close_after_response()) is not None
        }
        if serving:
            _, late = await asyncio.wait(serving, timeout=grace_s)
            for task in late:
                task.cancel()
                serving[task].close()

    def _make_room(self) -> None:
        """Close the least important connections, until the server is no longer crowded."""
        now_s = self._loop.time()
        if not self._idle_max or now_s - self._made_room_s < MAKE_ROOM_INTERVAL_S:
            return
        self._made_room_s = now_s
        closable = [connection for connection in self.open if connection.is_closable]
        closable.sort(key=attrgetter("importance", "read_s"))
        # A burst of clients that will be refused must not cost the holders their connections.
        holders = sum(connection.importance is _Importance.HOLDER for connection in closable)
        del closable[len(closable) - min(holders, self._idle_max) :]
        # Closing a few more than needed leaves room for the arrivals until the next search.
        wanted_count = self.limits.connections_max - self._idle_max - self._idle_max // 4
        closing = sum(connection.is_closed for connection in self.open)
        for connection in closable[: max(0, self.count - closing + 1 - wanted_count)]:
            connection.close_to_make_room(now_s)

    def _respond_over_limit(self, request: bytes) -> bytes:
        if request.startswith(b"GET /_health "):
            return self.shedding.encode_health_response(CLOSE_HEADER)
        detail = "this node has reached its limit of connections"
        return self.headers.encode_refusal(ProblemError(ProblemCode.OVERLOADED, detail))

    def _check_deadlines(self) -> None:
        now_s = self._loop.time()
        for connection in [one for one in self.open if one.deadline_s <= now_s]:
            connection.handle_deadline()
        for refused, since_s in list(self.refused.items()):
            if now_s - since_s > self.limits.linger_s:
                refused.abort()
        if self.is_crowded:
            self._make_room()


class Connection(ByteChannel):
    """One client's connection. A task serves one request; later bytes wait in the buffer."""

    __slots__ = (
        "_has_written",
        "_head",
        "_is_last",
        "_is_new",
        "_is_probe",
        "_is_reserved",
        "_is_waiting_for_body",
        "_parser",
        "_shared",
        "_task",
        "deadline_s",
        "delayed",
        "refused_s",
    )

    def __init__(self, connections: ConnectionRegistry, *, is_reserved: bool) -> None:
        super().__init__(connections.limits)
        self.deadline_s = self.loop.time() + self.limits.head_s_max
        """When the connection's idle timeout expires (loop time); a serving task has its own
        timeouts."""
        self.read_s = self.loop.time()
        self.delayed: bytes | None = None
        self.refused_s = float("-inf")
        self._shared = connections
        self._is_reserved = is_reserved
        self._is_new = True
        """Whether no request has been served yet; the header timeout then counts from the time of
        connecting."""
        self._is_last = self.limits.keep_alive_s <= 0
        """Whether the connection is closed after the next response."""
        self._is_waiting_for_body = self._is_probe = self._has_written = False
        self._task: asyncio.Task[None] | None = None
        self._head: RequestHead | None = None
        """The head of the request in flight."""
        self._parser: AiohttpRequestParser | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._shared.is_closing:
            self.close()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Signal the disconnect to the request in flight, without cancelling its handler."""
        if self._head is not None and self._hung_up is None:
            self._shared.shedding.admission.record_hang_up(self.loop.time())
        super().connection_lost(exc)
        self._release_reserved_capacity()
        self.delayed = None
        # Commands in flight have their own limit. Other work is bounded by the connection limit.
        if self._parser is None:
            self._shared.open.discard(self)

    @override
    def data_received(self, data: bytes) -> None:
        if self._task is not None or self.is_closed:
            super().data_received(data)
            return
        self.read_s = self.loop.time()
        self.buffer += data
        self._start_next_request()

    @property
    def importance(self) -> _Importance:
        if self._has_written:
            return _Importance.HOLDER
        return _Importance.PROBE if self._is_probe else _Importance.OTHER

    @property
    def is_closable(self) -> bool:
        """Whether closing could make room soon. Only waits and streams watch for a disconnect."""
        return self._hung_up is None and not self.is_closed

    def close_to_make_room(self, now_s: float) -> None:
        """Close now if no request is to be expected, and otherwise after the next response."""
        self._is_last = True
        is_idle = self._task is None and not self.buffer and self.delayed is None
        is_quiet = now_s - self.read_s >= CLOSABLE_AFTER_IDLE_S
        if is_idle and (is_quiet or self.importance is _Importance.PROBE):
            self.close()

    def serve_only_request(self, transport: asyncio.Transport, data: bytes) -> None:
        """Take over a transport to serve the request that begins with ``data``, and then close."""
        self._is_last = True
        self._shared.open.add(self)
        transport.set_protocol(self)
        self.connection_made(transport)
        self.data_received(data)

    def handle_deadline(self) -> None:
        """Handle the deadline: close an idle connection, or start a request whose body is late."""
        if self._is_waiting_for_body and not self.is_disconnected():
            self._is_waiting_for_body = False
            self._task = self.loop.create_task(
                self._serve_request(parse_fast_path_head(self.buffer))
            )
        elif self._task is None and self.is_closed:
            self.abort()  # the client does not read the rest of its last response
        elif self._task is None:
            self.close()

    @override
    def close(self) -> None:
        self.deadline_s = self.loop.time() + self.limits.reader_s_max
        super().close()

    def close_after_response(self) -> asyncio.Task[None] | None:
        """Close after the current response, or at once if idle; return the serving task, if any."""
        self._is_last = True
        if self._task is None or (self._head is None and HEAD_END not in self.buffer):
            self.close()
        return self._task

    def _start_next_request(self) -> None:
        """Start serving the request at the beginning of the buffer."""
        buffer = self.buffer
        if buffer[0] in b"\r\n":  # RFC 9112 allows empty lines before a request
            buffer[:] = buffer.lstrip(b"\r\n")
            if not buffer:
                return
        if self.delayed is not None:
            refusal, self.delayed = self.delayed, None
            self.write(refusal)
        elif self._shared.shedding.admission.is_limiting and self._shed_if_overloaded():
            return
        head = parse_fast_path_head(buffer)
        is_whole = head is None or head.size + (head.body_size or 0) <= len(buffer)
        if is_whole or self._is_waiting_for_body:
            self._is_waiting_for_body = False
            self._task = self.loop.create_task(self._serve_request(head))
        else:
            self._is_waiting_for_body = True
            self.deadline_s = self.loop.time() + BODY_WAIT_S_MAX

    def _shed_if_overloaded(self) -> bool:
        """At capacity, refuse an acquire without parsing it; return True if it was refused."""
        if self._is_reserved or self.is_full:
            return False
        if self._is_last and self.limits.keep_alive_s > 0:  # it is being closed to make room
            return False
        shedding = self._shared.shedding
        # Reserving for a request that is not an acquire is harmless: the reservation ends when the
        # handler starts.
        self._is_reserved = shedding.reserve_capacity()
        refusal = None if self._is_reserved else shedding.encode_overload_response(self.buffer)
        if refusal is None:
            return False
        self.buffer.clear()
        self._is_new = self._is_waiting_for_body = False
        self.deadline_s = self.read_s + self.limits.keep_alive_s
        shedding.send_or_delay_refusal(self, refusal)
        return True

    def _release_reserved_capacity(self) -> None:
        if self._is_reserved:
            self._is_reserved = False
            self._shared.shedding.release_capacity()

    async def _serve_request(self, head: RequestHead | None) -> None:
        """Serve one request; if ``head`` is None, aiohttp parses it first."""
        shared, buffer, is_reusable = self._shared, self.buffer, False
        try:
            if head is None:
                head = await self._parse_head()
            self._head = head
            shared.requests += 1
            if self._is_reserved:
                self._release_reserved_capacity()
            body = reader = None
            end = head.size + (head.body_size or 0)
            if head.body_size == 0 or (self._parser is None and len(buffer) >= end):
                body = bytes(buffer[head.size : end])
                del buffer[:end]
            else:
                reader = BodyReader(head, self, self._parser)
                del buffer[: head.size]
            if self._is_reading_paused:
                self.resume_reading_if_room()
            request_id = head.request_id or shared.headers.new_request_id()
            if head.error is None:
                method, target, shedding = head.method, head.target, shared.shedding
                response = await shared.handler(
                    Request(method, target, head.headers, request_id, body, reader, self, shedding)
                )
            else:
                response = problem_response(BrokenRequestError(head.error), request_id)
                shared.metrics.observe(UNKNOWN_ROUTE, head.method, response.status, 0.0)
            common = shared.headers.format_lines(request_id)
            if type(response) is StreamResponse:
                await response.run(self, head, common)
            elif (rest := self._send_response(response, head, common)) or self.is_full:
                await self.drain(rest)
            self._head = None
            is_read = reader is None or await reader.discard()
            is_reusable = is_read and head.keep_alive and not response.is_last
        except BrokenRequestError as error:
            self.write(shared.headers.encode_refusal(error))
        except ConnectionError:
            is_reusable = False  # the client disconnected, which is not a server error
        finally:
            self._finish_request(is_reusable=is_reusable)

    async def _parse_head(self) -> RequestHead:
        deadline_s = self.deadline_s if self._is_new else self.read_s + self.limits.head_s_max
        self._parser = AiohttpRequestParser(self._shared.new_parser(), self)
        return await self._parser.read_head(deadline_s)

    def _send_response(
        self, response: Response, head: RequestHead, common_header_lines: str
    ) -> bytes:
        """Write a response. A long body is returned instead, to be sent with flow control."""
        self._is_probe = head.target == "/_health"
        self._has_written |= response.status < _FIRST_ERROR_STATUS and head.method not in _READS
        if self._is_last or response.is_last or not head.keep_alive:
            connection = CLOSE_HEADER
        elif head.is_http_1_0:
            connection = KEEP_ALIVE_HEADER + self._shared.idle_timeout_header
        else:
            connection = self._shared.idle_timeout_header
        data = response.encode_head(common_header_lines, connection)
        content = b"" if head.method == "HEAD" else response.content
        if content and len(content) > WRITE_CHUNK_BYTES:
            self.write(data)
            return content
        self.write(data + content)
        return b""

    def _finish_request(self, *, is_reusable: bool) -> None:
        """Clean up after a request, then serve the next one or close the connection."""
        self._task = self._head = self._hung_up = None
        self._is_new = False
        if self._parser is not None:
            self._parser.stop_aiohttp_handler()
            self._parser = None
        if self.transport is None:
            self._shared.open.discard(self)
        elif self._is_last or not is_reusable or self.transport.is_closing():
            self.close()
        else:
            self.read_s = now_s = self.loop.time()
            self.deadline_s = now_s + self.limits.keep_alive_s
            if self.buffer:
                self._start_next_request()
            if self._is_reading_paused and (
                self._is_waiting_for_body or len(self.buffer) <= BUFFER_BYTES_MAX
            ):
                self._resume_reading()


class RefusedConnection(asyncio.Protocol):
    """A connection whose first request gets a response without being parsed; it is then closed.

    Further data is read and dropped for a moment: closing with unread bytes would reset the
    connection, and the client might lose the response.
    """

    def __init__(self, connections: ConnectionRegistry, respond: Callable[[bytes], bytes]) -> None:
        self._refused = connections.refused
        self._respond = respond
        self._transport: asyncio.Transport | None = None
        self._has_responded = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if len(self._refused) < REFUSED_CONNECTIONS_MAX:
            self._refused[self] = asyncio.get_running_loop().time()
        else:
            self.abort()

    @override
    def data_received(self, data: bytes) -> None:
        if self._has_responded or self._transport is None or self._transport.is_closing():
            return
        self._has_responded = True
        self._transport.write(self._respond(data))
        if self._transport.can_write_eof():
            self._transport.write_eof()
        else:
            self._transport.close()  # TLS has no half-close; later data is dropped

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._refused.pop(self, None)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()


class _ExcessConnection(RefusedConnection):
    """A connection beyond the limit: it is refused, unless its first request is essential."""

    def __init__(self, connections: ConnectionRegistry, respond: Callable[[bytes], bytes]) -> None:
        super().__init__(connections, respond)
        self._connections = connections

    @override
    def data_received(self, data: bytes) -> None:
        connections, transport = self._connections, self._transport
        is_first = not self._has_responded and transport is not None and not transport.is_closing()
        room = 0
        if data.startswith(_ESSENTIAL_REQUEST_PREFIXES):
            room = REFUSED_CONNECTIONS_MAX
        elif data.startswith(_ACQUIRE_PREFIXES) and connections.keeps_places():
            room = REFUSED_CONNECTIONS_MAX // 2  # it may resume a wait, or be one of a crowd
        if is_first and room and connections.count < connections.limits.connections_max + room:
            assert transport is not None
            del self._refused[self]
            Connection(connections, is_reserved=False).serve_only_request(transport, data)
        else:
            super().data_received(data)
