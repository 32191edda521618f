"""The transport of the client for asyncio: one attempt over aiohttp, whose own retries are off."""

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncGenerator, Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakSet, finalize

from aiohttp import (
    ClientError,
    ClientResponse,
    ClientSession,
    ClientTimeout,
    DummyCookieJar,
    TCPConnector,
    TraceConfig,
    TraceRequestHeadersSentParams,
)
from typing_extensions import override
from yarl import URL

from gorilla.client.core import clock
from gorilla.client.core.ports import (
    BODY_BYTES_MAX,
    CONNECT_S_MAX,
    AnswerLost,
    HttpAnswer,
    Io,
    NotSent,
    Opened,
    OtherLoop,
    Stream,
)
from gorilla.client.errors import ClosedError, ForkedError
from gorilla.client.transports.common import (
    DEAD,
    HUNG_UP,
    KEPT_S,
    PROBED_WAIT_S,
    headers_of,
    reason_of,
    socket_options,
    until_dead,
)
from gorilla.client.transports.tls import TlsFiles

if TYPE_CHECKING:
    from gorilla.client.calls import Call
    from gorilla.client.settings import ClientSettings

T = TypeVar("T")

_PIECE_BYTES: Final = 64 * 1024
_FAILURES: Final = (ClientError, OSError, TimeoutError, ValueError)


class Attempt:
    """One request under way; ``is_sent`` once the node may have received any of it."""

    def __init__(self) -> None:
        """Begin without a connection."""
        self.is_sent = False


class AsyncIo(Io):
    """An :class:`Io` for one event loop: the one in which it is used first."""

    def __init__(self, settings: "ClientSettings") -> None:
        """Connect to nothing yet.

        Raises:
            ValueError: A file of the settings can't be used.

        """
        self._settings = settings
        self._pid = os.getpid()
        self._closing = asyncio.Event()
        self._is_waiting_over = False
        self._waits: set[asyncio.Timeout] = set()
        self._streams: WeakSet[_AsyncStream] = WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._session: ClientSession | None = None
        self._outdated: list[ClientSession] = []
        """Sessions with earlier certificates, in which requests may still be under way."""
        self._under_way = 0
        self._loop_end: AsyncGenerator[None, None] | None = None
        self._is_loop_ending = False
        self._tls: TlsFiles | None = None
        if any(endpoint.startswith("https:") for endpoint in settings.endpoints):
            self._tls = TlsFiles(settings, self._end_session)

    @override
    def now_s(self) -> float:
        """Return the client's own time (seconds)."""
        return clock.now_s()

    @override
    async def pause(self, seconds: float) -> None:
        """Pause for ``seconds``, or until the client is closed."""
        self.check()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._closing.wait()
        self.check()

    @override
    async def send(self, endpoint: str, call: "Call[Any]", timeout_s: float) -> HttpAnswer:
        """Ask one node once."""
        if call.wait_s <= PROBED_WAIT_S:
            return await self._send(endpoint, call, timeout_s)
        sending = asyncio.create_task(self._send(endpoint, call, timeout_s))
        watching = asyncio.create_task(until_dead(self, endpoint))
        try:
            await asyncio.wait({sending, watching}, return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                return sending.result()
            watching.result()
            raise AnswerLost(DEAD)
        finally:
            sending.cancel()
            watching.cancel()
            await asyncio.gather(sending, watching, return_exceptions=True)

    async def _send(self, endpoint: str, call: "Call[Any]", timeout_s: float) -> HttpAnswer:
        self.check()
        attempt = Attempt()
        waiting = asyncio.timeout(timeout_s)
        try:
            self._under_way += 1
            async with waiting:
                if call.wait_s:
                    self._waits.add(waiting)
                    if self._is_waiting_over:
                        raise ClosedError
                tls = None if self._tls is None else self._tls.context
                response = await self._request(endpoint, call, attempt, timeout_s)
                async with response:
                    answer = HttpAnswer(response.status, _lower(response), await _read(response))
        except _FAILURES as error:
            if call.wait_s and self._is_waiting_over:
                raise ClosedError from error
            raise self.failure(attempt, error) from error
        finally:
            self._waits.discard(waiting)
            self._under_way -= 1
            if self._is_loop_ending and not self._under_way:
                await self._close_sessions()
        if self._tls is not None and tls is not None:
            self._tls.check(answer, tls)
        return answer

    def end_waits(self) -> None:
        """End all waits for locks, since it is about to be closed. Everything else goes on."""
        if os.getpid() != self._pid:
            return
        self._is_waiting_over = True
        for waiting in self._waits:
            # It can't be changed if it has just run out, or was interrupted as it ended.
            with contextlib.suppress(RuntimeError):
                waiting.reschedule(0.0)

    @override
    async def open(self, endpoint: str, call: "Call[Any]", timeout_s: float) -> Opened:
        """Ask one node once for a stream."""
        self.check()
        attempt = Attempt()
        tls = None if self._tls is None else self._tls.context
        try:
            async with asyncio.timeout(timeout_s):
                response = await self._request(endpoint, call, attempt, timeout_s)
                headers = _lower(response)
                if response.status == 200:  # noqa: PLR2004  of HTTP
                    stream = _AsyncStream(self, response, attempt)
                    self._streams.add(stream)
                    return Opened(HttpAnswer(response.status, headers, b""), stream)
                async with response:
                    answer = HttpAnswer(response.status, headers, await _read(response))
        except _FAILURES as error:
            raise self.failure(attempt, error) from error
        if self._tls is not None and tls is not None:
            self._tls.check(answer, tls)
        return Opened(answer, None)

    @override
    async def aside(self, work: Callable[[], T]) -> T:
        """Call ``work`` in a thread."""
        return await asyncio.to_thread(work)

    @property
    def is_outdated(self) -> bool:
        """Whether it is open, but belongs to another process or to an event loop that is closed."""
        is_left = os.getpid() != self._pid or (self._loop is not None and self._loop.is_closed())
        if not is_left or self._closing.is_set():
            return False
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return False  # also in a child that goes on with a task of its parent
        return True

    def check(self) -> None:
        """Check that it may be used here.

        Raises:
            ForkedError: This is another process than the one that made it.
            ClosedError: It was closed.
            OtherLoop: This is another event loop than the first one.

        """
        if os.getpid() != self._pid:
            raise ForkedError
        if self._closing.is_set():
            raise ClosedError
        loop = asyncio.get_running_loop()
        if self._loop is None:
            self._loop = loop
        elif self._loop.is_closed():
            raise OtherLoop(
                "this was begun in an event loop that is closed: what was held there is no longer "
                "extended, and expires; acquire and release within one asyncio.run"
            )
        elif self._loop is not loop:
            raise OtherLoop(
                "this AsyncClient was first used in another event loop, and its connections "
                "belong to that one: create a client in each loop"
            )

    async def close(self) -> None:
        """End what is under way, and close all connections; may be called again.

        In another process than the one that made it, nothing is done: the connections are not its.
        """
        if os.getpid() != self._pid:
            return
        self._closing.set()
        for stream in list(self._streams):
            await stream.close()
        await self._close_sessions()
        loop_end, self._loop_end = self._loop_end, None
        if loop_end is not None and not self._is_loop_ending:
            await loop_end.aclose()

    async def _close_sessions(self) -> None:
        self._end_session()
        while self._outdated:
            await self._outdated.pop().close()

    async def _until_loop_ends(self) -> AsyncGenerator[None, None]:
        """Close the connections while their loop still can: at its end, it closes all generators.

        Other generators may just be releasing their locks; the last request closes them then.
        """
        try:
            yield
        finally:
            self._is_loop_ending = True
            if not self._under_way and os.getpid() == self._pid:
                await self._close_sessions()

    async def _request(
        self, endpoint: str, call: "Call[Any]", attempt: Attempt, timeout_s: float
    ) -> ClientResponse:
        if self._loop_end is None:
            self._loop_end = self._until_loop_ends()
            await anext(self._loop_end)
        if self._tls is None and endpoint.startswith("https:"):  # only this call names it
            self._tls = TlsFiles(self._settings, self._end_session)
            self._end_session()
        if self._session is None:
            self._session = self._make_session()
        return await self._session.request(
            call.method,
            URL(endpoint + call.path, encoded=True),
            data=call.body,
            headers=headers_of(self._settings, call),
            allow_redirects=False,
            timeout=ClientTimeout(total=None, sock_connect=min(timeout_s, CONNECT_S_MAX)),
            trace_request_ctx=attempt,
        )

    def _end_session(self) -> None:
        """Use other connections for the next requests."""
        if self._session is not None:
            self._outdated.append(self._session)
        self._session = None

    def _make_session(self) -> ClientSession:
        tracing = TraceConfig()
        tracing.on_request_headers_sent.append(_on_sending)
        tls = True if self._tls is None else self._tls.context
        connector = TCPConnector(
            limit=0, keepalive_timeout=KEPT_S, ssl=tls, socket_factory=_socket_of
        )
        return ClientSession(
            connector=connector,
            cookie_jar=DummyCookieJar(),
            auto_decompress=False,
            trace_configs=[tracing],
        )

    def failure(self, attempt: Attempt, error: Exception) -> Exception:
        """Return the error that a failed attempt is raised as."""
        if self._closing.is_set():
            return ClosedError()
        if self._tls is not None:
            self._tls.follow()
        why = reason_of(error, is_sent=attempt.is_sent)
        return AnswerLost(why) if attempt.is_sent else NotSent(why)


class _AsyncStream(Stream):
    """An answer without an end."""

    def __init__(self, io: AsyncIo, response: ClientResponse, attempt: Attempt) -> None:
        self._io = io
        self._response = response
        self._attempt = attempt
        # A program that leaves a loop over events by an exception does not close the stream.
        self._dropped = finalize(self, _close_later, asyncio.get_running_loop(), response)
        self._dropped.atexit = False

    @override
    async def read(self, timeout_s: float) -> bytes:
        self._io.check()
        try:
            async with asyncio.timeout(timeout_s):
                return await self._response.content.readany()
        except _FAILURES as error:
            raise self._io.failure(self._attempt, error) from error

    @override
    async def close(self) -> None:
        self._dropped.detach()
        self._response.close()


def _close_later(loop: asyncio.AbstractEventLoop, response: ClientResponse) -> None:
    """Close the answer in its loop: the garbage collector may run in another thread."""
    if not loop.is_closed():
        loop.call_soon_threadsafe(response.close)


async def _on_sending(
    _session: ClientSession, context: SimpleNamespace, _params: TraceRequestHeadersSentParams
) -> None:
    """Note that an attempt is about to be sent; stop it if it was sent before.

    aiohttp repeats a request by itself when a connection breaks. But whether and when to repeat one
    is decided by ``gorilla.client.core.retry``.
    """
    attempt: Attempt = context.trace_request_ctx
    if attempt.is_sent:
        raise AnswerLost(HUNG_UP)
    attempt.is_sent = True


def _socket_of(
    address: tuple[int | socket.AddressFamily, int | socket.SocketKind, int, str, tuple[Any, ...]],
) -> socket.socket:
    family, kind, protocol, _, _ = address
    made = socket.socket(family, kind, protocol)
    for option in socket_options():
        made.setsockopt(*option)
    return made


async def _read(response: ClientResponse) -> bytes:
    body = bytearray()
    while piece := await response.content.read(_PIECE_BYTES):
        body += piece
        if len(body) > BODY_BYTES_MAX:
            raise OSError(f"the answer has more than {BODY_BYTES_MAX} bytes")
    return bytes(body)


def _lower(response: ClientResponse) -> dict[str, str]:
    return {name.lower(): value for name, value in response.headers.items()}
