"""Connections, bounded in number: slow clients are cut off, and broken requests get a problem.

A sweep once a second checks all of them, so that a request needs no timer of its own.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sized
from typing import Any, Final

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong
from typing_extensions import override

from gorilla.api.http.answers import Answer, Stamp, answer_json
from gorilla.api.http.delayed_refusals import DelayedRefusals
from gorilla.api.http.excess import Excess
from gorilla.api.http.limits import (
    HEADER_BYTES_MAX,
    HEADERS_MAX,
    LINE_BYTES_MAX,
    REFUSALS_MAX,
    HttpLimits,
)
from gorilla.api.http.plain import BODY_S_MAX, BodyMissingError, read_plain
from gorilla.api.http.plain_connection import PlainServing
from gorilla.api.http.request_ids import RequestIds
from gorilla.api.http.shedding import Shedding
from gorilla.api.problem_answers import problem_answer, problem_of
from gorilla.api.requests import BrokenBodyError
from gorilla.service.background import Recurring
from gorilla.wire.cluster import HealthBody
from gorilla.wire.problems import ProblemCode

_HEAD_BYTES_MAX: Final = LINE_BYTES_MAX + HEADER_BYTES_MAX
_CLOSE: Final = "Connection: close\r\n"

RequestHandler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class Connection(PlainServing):
    """One client's connection."""

    __slots__ = (
        "_head_bytes",
        "_head_since_s",
        "_hung_up",
        "_is_coming",
        "_read_s",
        "_server",
        "held",
        "on_writable",
        "refused_s",
    )

    def __init__(
        self, server: "HttpServer", loop: asyncio.AbstractEventLoop, *, is_coming: bool
    ) -> None:
        """Take the server; ``is_coming`` if room for its acquire is already counted."""
        super().__init__(
            server,
            loop=loop,
            keepalive_timeout=server.limits.keep_alive_s,
            access_log=None,
            max_line_size=LINE_BYTES_MAX,
            max_field_size=LINE_BYTES_MAX,
            max_headers=HEADERS_MAX,
            lingering_time=server.limits.linger_s,
            # A compressed body is refused as a media type; nothing is ever inflated.
            auto_decompress=False,
        )
        self._server = server
        self._head_bytes = 0
        self._head_since_s: float | None = None
        self._read_s = 0.0
        self._is_coming = is_coming
        self.refused_s = float("-inf")
        self.held: bytes | None = None
        self._hung_up: asyncio.Future[None] | None = None
        self.on_writable: Callable[[], None] | None = None
        """Called when a client that had left too much unread has read most of it."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the time limit of the first request."""
        super().connection_made(transport)
        self._server.opening -= 1
        self._head_since_s = self._loop.time()

    @override
    def connection_lost(self, exc: BaseException | None) -> None:
        """Tell the call in progress; its handler goes on, and decides what to do."""
        if (self._request_in_progress or self.is_answering) and self._hung_up is None:
            self._server.given_up()
        super().connection_lost(exc)
        self.handled()
        self.held = None
        hung_up, self._hung_up = self._hung_up, None
        self.on_writable = None
        if hung_up is not None and not hung_up.done():
            hung_up.set_result(None)

    def hang_up(self) -> asyncio.Future[None]:
        """Return a future for the call in progress, which is done when the connection is lost.

        A client that closes only its own half counts as gone: its connection is closed. While
        reading is paused, because more requests are queued than aiohttp takes, a lost connection
        goes unnoticed.
        """
        hung_up = self._loop.create_future()
        if self.transport is None or self.transport.is_closing():
            hung_up.set_result(None)
        else:
            self._hung_up = hung_up
        return hung_up

    @override
    def resume_writing(self) -> None:
        """Resume sending to a client that reads again."""
        super().resume_writing()
        if self.on_writable is not None:
            self.on_writable()

    @override
    def data_received(self, data: bytes) -> None:
        """Serve a plain request, or pass the data to aiohttp."""
        self._read_s = self._loop.time()
        begun = self._begun
        if begun:
            data, self._begun = begun + data, b""
        if self.is_answering:
            self._put_off(data)
        elif not self._take(data, may_begin=not begun):
            self._parse(data)

    def _take(self, data: bytes, *, may_begin: bool) -> bool:
        """Refuse or serve a plain request, or wait for its body; return whether that was done.

        A request whose body comes in many pieces is left to aiohttp, which limits their time.
        """
        if self._server.shedding.admission.is_limiting and self._refuse(data):
            return True
        if self.held is not None:
            answer, self.held = self.held, None
            self.tell(answer)
        try:
            request = read_plain(data, self) if self._is_idle() else None
        except BodyMissingError:
            if not may_begin:
                return False
            self._begun = data
            self._head_since_s = None
            return True
        if request is None:
            return False
        self._head_since_s = None
        self._serve(request)
        return True

    def _parse(self, data: bytes) -> None:
        """Pass data to aiohttp, and count the bytes of an incomplete request head."""
        was_waiting = self._is_waiting()
        super().data_received(data)
        if self._messages or not was_waiting:
            self._break_off_body()
            self._head_bytes = 0
            if not (was_waiting and self._has_one_request(data)):
                # The next request may have begun: then aiohttp must read all of it, too.
                self._head_bytes = 1
            self._head_since_s = None
            return
        if self._head_since_s is None:
            self._head_since_s = self._loop.time()
        self._head_bytes += len(data)
        if self._head_bytes > _HEAD_BYTES_MAX:
            self._cut(f"The headers together exceed {HEADER_BYTES_MAX} bytes.")

    def _refuse(self, data: bytes) -> bool:
        """Refuse an acquire for which there is no room, unparsed; return whether that was done."""
        if not self._is_idle() or self._is_coming or self.held is not None:
            return False
        shedding = self._server.shedding
        if shedding.has_room():
            # It is counted only until it is served, so a request of another kind does no harm.
            self._is_coming = True
            shedding.admission.coming += 1
            return False
        refused = shedding.refusal(data, self._server.new_id)
        if refused is None or self.transport is None:
            return False
        self._server.held_back.refuse(self, refused)
        self._head_since_s = None
        self._next_keepalive_close_time = self._read_s + self._keepalive_timeout
        return True

    def _is_waiting(self) -> bool:
        """Return whether aiohttp waits for a request; the first one may come before it does."""
        if self._waiter is None:
            return not self._request_count
        return not self._waiter.done()

    def _is_idle(self) -> bool:
        """Return whether aiohttp waits for a request, has no part of it yet, and can take one."""
        return self._is_waiting() and not (
            self._head_bytes or self._force_close or self._close or self.writing_paused
        )

    def tell(self, answer: bytes) -> None:
        """Send a refusal."""
        if self.transport is not None:
            self.transport.write(answer)

    def handled(self) -> float:
        """Stop counting the request as coming; return when its bytes were read."""
        if self._is_coming:
            self._is_coming = False
            self._server.shedding.admission.coming -= 1
        return self._read_s

    def _break_off_body(self) -> None:
        """End the body that a handler waits for if the parser gave up on it.

        aiohttp reports this only to the next request, so the handler would wait in vain. A body is
        broken exactly when other data follows before it is complete.
        """
        request = self._current_request
        if request is not None and self._messages and not request.content.is_eof():
            request.content.set_exception(web.RequestPayloadError("broken transfer coding"))
            request.content.feed_eof()  # or aiohttp would wait for the rest, and log an error

    def sweep(self, now_s: float) -> None:
        """Cut the connection if its next request is not complete in time (``now_s``: loop time)."""
        if self._begun and now_s - self._read_s > BODY_S_MAX:
            # aiohttp waits for the rest, and reports the problem if it never comes.
            begun, self._begun = self._begun, b""
            self._parse(begun)
        since_s = self._head_since_s
        if since_s is None or now_s - since_s < self._server.limits.head_s_max:
            return
        if self._head_bytes:
            self._cut(f"The headers did not arrive within {self._server.limits.head_s_max:g} s.")
        else:
            self.force_close()

    def _cut(self, detail: str) -> None:
        self._head_since_s = None
        error = BrokenBodyError(ProblemCode.INVALID_REQUEST, detail)
        if self.transport is not None:
            self.transport.write(self._server.refusal(error))
        self.force_close()

    @override
    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Answer a request that could not be parsed; errors of handlers never get this far."""
        if isinstance(exc, LineTooLong):
            detail = f"The request line or a header exceeds {LINE_BYTES_MAX} bytes."
        else:
            detail = "This is not a well-formed HTTP/1.1 request."
        return self._server.problem(BrokenBodyError(ProblemCode.INVALID_REQUEST, detail))


class HttpServer(web.Server):
    """The HTTP server: it makes a bounded number of connections, and checks them regularly."""

    def __init__(
        self,
        handler: RequestHandler,
        *,
        stamp: Stamp,
        ids: RequestIds,
        limits: HttpLimits,
        shedding: Shedding,
    ) -> None:
        """Take the handler of all requests.

        Args:
            handler: Called with each request; it must not raise.
            stamp: Header lines of this node.
            ids: Source of request ids.
            limits: The limits for clients.
            shedding: Refuses acquires that can't be answered in time.

        """
        loop = asyncio.get_running_loop()
        super().__init__(handler, loop=loop)
        self._stamp = stamp
        self._ids = ids
        self.new_id = ids.next
        self.limits = limits
        self.shedding = shedding
        self.opening = 0
        """Connections that are being made: their protocol exists, and they do not yet."""
        self.held_back = DelayedRefusals(loop)
        self.outside: Sized = ()
        """Connections that are not opened yet, and count all the same."""
        self._refused: dict[Excess, float] = {}
        self._sweeping = Recurring(loop, "sweep of connections", self._sweep, limits.sweep_s)

    @override
    def __call__(self, *, is_coming: bool = False) -> Any:
        """Return the protocol of a new connection."""
        if self._count() >= self.limits.connections_max:
            self.shedding.admission.coming -= is_coming
            return Excess(self)
        self.opening += 1
        return Connection(self, self._loop, is_coming=is_coming)

    def _count(self) -> int:
        return len(self._connections) + self.opening + len(self.outside)

    def is_packed(self) -> bool:
        """Return whether there are so many connections that a new one is not even refused."""
        return self._count() >= self.limits.connections_max + REFUSALS_MAX

    def given_up(self) -> None:
        """Record that a client hung up on a request that was being served."""
        self.shedding.admission.given_up(self._loop.time())

    def given_up_at_door(self, count: int) -> None:
        """Record that ``count`` clients hung up before their connections were opened."""
        self.shedding.admission.given_up_at_door(self._loop.time(), count)

    def looks_outside(self, count: int) -> bool:
        """Return whether new connections go to the porch, which has ``count`` callers already."""
        connections = len(self._connections) + self.opening + count
        return self.shedding.admission.is_limiting and connections < self.limits.connections_max

    def health_of(self, data: bytes) -> bytes | None:
        """Return the answer if the request is a plain one for this node's health, or else None."""
        return self.health(is_last=False) if self.shedding.is_probe(data) else None

    def has_room(self) -> bool:
        """Return whether there is room for another acquire; if so, it is counted from now on."""
        if not self.shedding.has_room():
            return False
        self.shedding.admission.coming += 1
        return True

    def refusal_of(self, data: bytes) -> bytes | None:
        """Return the refusal of a request, judged by its first bytes, or None to let it in."""
        return self.shedding.refusal(data, self.new_id)

    def not_opened(self, *, is_coming: bool) -> None:
        """Record that a connection failed before it was made."""
        self.shedding.admission.coming = max(0, self.shedding.admission.coming - is_coming)
        self.opening = max(0, self.opening - 1)

    def start_sweeping(self) -> None:
        """Check all connections now and at regular intervals."""
        self._sweeping.start_now()

    def _sweep(self) -> None:
        now_s = self._loop.time()
        for connection in self.connections:
            assert isinstance(connection, Connection)
            connection.sweep(now_s)
        for refused, since_s in list(self._refused.items()):
            if now_s - since_s > self.limits.linger_s:
                refused.cut()

    def stop_sweeping(self) -> None:
        """Stop the checks, and cut the connections that were refused."""
        self._sweeping.stop()
        for refused in list(self._refused):
            refused.cut()

    def problem(self, error: Exception) -> Answer:
        """Return the answer to a request that could not be parsed or accepted."""
        request_id = self._ids.next()
        return self._stamped(problem_answer(problem_of(error, request_id), request_id), request_id)

    def refusal(self, error: Exception) -> bytes:
        """Return the bytes of a problem that ends the connection."""
        return self.problem(error).encoded(keep_alive=_CLOSE, with_body=True)

    def health(self, *, is_last: bool = True) -> bytes:
        """Return the answer to ``GET /_health``; ``is_last`` ends the connection with it."""
        answer = self._stamped(answer_json(HealthBody()), self._ids.next())
        return answer.encoded(keep_alive=_CLOSE if is_last else "", with_body=True)

    def _stamped(self, answer: Answer, request_id: str) -> Answer:
        answer.stamp(self._stamp.lines(request_id), self.limits.reader_s_max)
        return answer

    def admit_refused(self, refused: Excess) -> bool:
        """Keep a connection beyond the bound for a moment; return False if there are too many."""
        if len(self._refused) >= REFUSALS_MAX:
            return False
        self._refused[refused] = self._loop.time()
        return True

    def forget_refused(self, refused: Excess) -> None:
        """Forget a connection beyond the bound, which has ended."""
        self._refused.pop(refused, None)
