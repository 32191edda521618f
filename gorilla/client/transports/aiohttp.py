"""The transport of ``AsyncClient``: single attempts over aiohttp, with its retries disabled."""

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Final, TypeVar, cast
from weakref import WeakSet, finalize

from aiohttp import (
    ClientError,
    ClientResponse,
    ClientSession,
    ClientTimeout,
    DummyCookieJar,
    TraceConfig,
    TraceRequestHeadersSentParams,
)
from typing_extensions import override
from yarl import URL

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.core import clock
from gorilla.client.core.ports import (
    CONNECT_TIMEOUT_S,
    RESPONSE_BODY_BYTES_MAX,
    HttpResponse,
    Io,
    NotSent,
    OpenedStream,
    ResponseLost,
    Stream,
    Wakeup,
    WrongEventLoop,
)
from gorilla.client.errors import ClosedError, ForkedError
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import (
    CLIENT_CLOSED_MESSAGE,
    HTTP_UNAVAILABLE,
    HUNG_UP,
    NODE_DEAD_MESSAGE,
    READ_CHUNK_BYTES,
    RESPONSE_TOO_LARGE_MESSAGE,
    build_headers,
    describe_failure,
    first_probe_delay_s,
    probe_until_dead,
)
from gorilla.client.transports.connector import Connector, Route, following
from gorilla.client.transports.dns import Resolver
from gorilla.client.transports.tls import TlsFiles

T = TypeVar("T")

_TRANSPORT_ERRORS: Final = (ClientError, OSError, TimeoutError, ValueError, ResponseLost)
"""``ResponseLost`` comes from :meth:`InFlightRequest.mark_sent`."""

_BLOCKING_THREADS_MAX: Final = 4
"""Threads that replace access tokens; concurrent calls wait for the same token anyway."""


class InFlightRequest:
    """One request in flight, which another task may abort.

    Attributes:
        is_sent: Whether the node may have received any part of the request.
        aborted: Why another task aborted the request; None if it was not aborted.
        route: Where the request may go, and where it went.

    """

    def __init__(self, timeout_s: float) -> None:
        self.route = Route(timeout_s)
        self.timeout = asyncio.timeout(timeout_s)
        self.is_sent = False
        self.aborted: str | None = None

    def mark_sent(self) -> None:
        """Record that the first byte is about to leave; raise to prevent that.

        aiohttp retries a request by itself when a connection breaks, but only
        ``gorilla.client.core.retry`` may decide on retries.
        """
        if self.is_sent:
            raise ResponseLost(HUNG_UP)
        self.is_sent = True

    def abort(self, why: str) -> None:
        self.aborted = self.aborted or why
        # The timeout can't be rescheduled if it has just expired, or was interrupted while exiting.
        with contextlib.suppress(RuntimeError):
            self.timeout.reschedule(0.0)


class AsyncIo(Io):
    """An :class:`Io` over aiohttp, bound to the event loop in which it is first used.

    Raises:
        ValueError: A file named in the settings can't be used.

    """

    def __init__(self, settings: ClientSettings) -> None:
        self._settings = settings
        self._tls = TlsFiles(settings)
        self._pid = os.getpid()
        self._closing = asyncio.Event()
        self._is_waiting_over = False
        self._waits: set[InFlightRequest] = set()
        self._probers: dict[str, _LivenessProber] = {}
        self._streams: WeakSet[_AsyncStream] = WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._sessions: dict[ssl.SSLContext | None, ClientSession] = {}
        """One aiohttp session per TLS context; a session with outdated certificates may still have
        requests in flight."""
        self._resolver = Resolver()
        # Not the loop's default executor: the program's work may occupy all its threads.
        self._executor = ThreadPoolExecutor(_BLOCKING_THREADS_MAX, "gorilla-token")
        self._in_flight = 0
        self._loop_end: AsyncGenerator[None, None] | None = None
        self._is_loop_ending = False

    now_s = staticmethod(clock.now_s)

    @override
    async def pause(self, seconds: float) -> None:
        self.check()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._closing.wait()
        self.check()

    @override
    def wakeup(self) -> Wakeup:
        return TaskWakeup()

    @override
    async def run_blocking(self, work: Callable[[], T]) -> T:
        self.check()
        return await asyncio.get_running_loop().run_in_executor(self._executor, work)

    @override
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        self.check()
        attempt = InFlightRequest(timeout_s)
        return (await self._exchange(endpoint, call, attempt, is_stream=False)).response

    @override
    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> OpenedStream:
        self.check()
        return await self._exchange(endpoint, call, InFlightRequest(timeout_s), is_stream=True)

    @property
    def is_outdated(self) -> bool:
        """Whether the transport is open, but belongs to another process or a closed event loop."""
        is_left = os.getpid() != self._pid or (self._loop is not None and self._loop.is_closed())
        if not is_left or self._closing.is_set():
            return False
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return False  # also in a forked child that continues a task of its parent
        return True

    def check(self) -> None:
        """Check that the transport may be used in this process and event loop.

        Raises:
            ForkedError: The transport was created by another process.
            ClosedError: The transport was closed.
            WrongEventLoop: The transport was first used in another event loop.

        """
        if os.getpid() != self._pid:
            raise ForkedError
        if self._closing.is_set():
            raise ClosedError
        loop = asyncio.get_running_loop()
        if self._loop is None:
            self._loop = loop
        elif self._loop.is_closed():
            raise WrongEventLoop(
                "this was begun in an event loop that is closed: what was held there is no longer "
                "extended, and expires; acquire and release within one asyncio.run"
            )
        elif self._loop is not loop:
            raise WrongEventLoop(
                "this AsyncClient was first used in another event loop, and its connections "
                "belong to that one: create a client in each loop"
            )

    def abort_waits(self) -> None:
        """Abort all requests that wait for locks, before closing; other requests continue."""
        if os.getpid() != self._pid:
            return
        self._is_waiting_over = True
        for attempt in self._waits:
            attempt.abort(CLIENT_CLOSED_MESSAGE)

    async def close(self) -> None:
        """Abort the requests in flight, and close all connections; safe to call repeatedly.

        In a forked process this does nothing, because the connections belong to the parent.
        """
        if os.getpid() != self._pid:
            return
        self._closing.set()
        self._executor.shutdown(wait=False)
        for stream in list(self._streams):
            await stream.close()
        await self._close_sessions()
        loop_end, self._loop_end = self._loop_end, None
        if loop_end is not None and not self._is_loop_ending:
            await loop_end.aclose()

    def translate_error(self, attempt: InFlightRequest, error: Exception) -> Exception:
        """Translate the error of a failed attempt into the exception to raise."""
        if self._closing.is_set() or attempt.aborted == CLIENT_CLOSED_MESSAGE:
            return ClosedError()
        self._tls.reload()
        self._demote_address(attempt)
        if attempt.is_sent and attempt.aborted is None:
            # A firewall that has forgotten this connection has forgotten those to other nodes too.
            for session in self._sessions.values():
                cast("Connector", session.connector).retire_connections()
        why = attempt.aborted or describe_failure(error, is_sent=attempt.is_sent)
        return ResponseLost(why) if attempt.is_sent else NotSent(why)

    def _demote_address(self, attempt: InFlightRequest) -> None:
        if attempt.route.address is not None:
            self._resolver.demote(attempt.route.address)

    async def _exchange(
        self, endpoint: str, call: Call[Any], attempt: InFlightRequest, *, is_stream: bool
    ) -> OpenedStream:
        probing = None
        try:
            self._in_flight += 1
            async with attempt.timeout:
                if call.wait_s:
                    self._waits.add(attempt)
                    if self._is_waiting_over:
                        raise ClosedError
                if (probe_s := first_probe_delay_s(call)) is not None:
                    loop = asyncio.get_running_loop()
                    probing = loop.call_later(probe_s, self._start_probing, endpoint, attempt)
                tls = self._tls.context() if endpoint.startswith("https:") else None
                response = await self._request(endpoint, call, attempt, tls)
                headers = {name.lower(): value for name, value in response.headers.items()}
                if is_stream and response.status == HTTPStatus.OK:
                    stream = _AsyncStream(self, attempt, response)
                    self._streams.add(stream)
                    return OpenedStream(HttpResponse(response.status, headers, b""), stream)
                async with response:
                    answer = HttpResponse(response.status, headers, await _read_body(response))
        except _TRANSPORT_ERRORS as error:
            raise self.translate_error(attempt, error) from error
        finally:
            self._in_flight -= 1
            self._waits.discard(attempt)
            if probing is not None:
                probing.cancel()
                await self._stop_probing_for(endpoint, attempt)
            if self._is_loop_ending and not self._in_flight:
                await self._close_sessions()
        if answer.status == HTTP_UNAVAILABLE and headers.get("connection") == "close":
            self._demote_address(attempt)
        self._tls.check(answer, tls)
        return OpenedStream(answer, None)

    async def _request(
        self, endpoint: str, call: Call[Any], attempt: InFlightRequest, tls: ssl.SSLContext | None
    ) -> ClientResponse:
        if self._loop_end is None:
            self._loop_end = self._close_at_loop_shutdown()
            await anext(self._loop_end)
        session = self._sessions.get(tls)
        if session is None:
            session = self._sessions[tls] = _make_session(Connector(tls, self._resolver))
        attempt.route.is_for_hold = call.is_for_hold
        with following(attempt.route):
            return await session.request(
                call.method,
                URL(endpoint + call.path, encoded=True),
                data=call.body,
                headers=build_headers(self._settings, call),
                allow_redirects=False,
                trace_request_ctx=attempt,
            )

    def _start_probing(self, endpoint: str, attempt: InFlightRequest) -> None:
        prober = self._probers.get(endpoint)
        if prober is None or prober.task.done():
            prober = self._probers[endpoint] = _LivenessProber(self, endpoint)
        prober.attempts.add(attempt)

    async def _stop_probing_for(self, endpoint: str, attempt: InFlightRequest) -> None:
        prober = self._probers.get(endpoint)
        if prober is not None and attempt in prober.attempts:
            prober.attempts.remove(attempt)
            if not prober.attempts:
                del self._probers[endpoint]
                prober.task.cancel()
                await asyncio.wait([prober.task])

    async def _close_sessions(self) -> None:
        while self._sessions:
            await self._sessions.popitem()[1].close()

    async def _close_at_loop_shutdown(self) -> AsyncGenerator[None, None]:
        """Close the connections at loop shutdown, when asyncio closes all async generators.

        Other generators may still be releasing their locks; the last request then closes the
        connections.
        """
        try:
            yield
        finally:
            self._is_loop_ending = True
            if not self._in_flight and os.getpid() == self._pid:
                await self._close_sessions()


class _LivenessProber:
    """A task that checks one node's liveness while any long wait at that node is in flight."""

    def __init__(self, io: AsyncIo, endpoint: str) -> None:
        self.attempts: set[InFlightRequest] = set()
        self.task = asyncio.create_task(self._run(io, endpoint))

    async def _run(self, io: AsyncIo, endpoint: str) -> None:
        with contextlib.suppress(ClosedError, ForkedError):
            await probe_until_dead(io, endpoint, io.pause)
            for attempt in self.attempts:
                attempt.abort(NODE_DEAD_MESSAGE)


class TaskWakeup(Wakeup):
    def __init__(self) -> None:
        self._event = asyncio.Event()

    @override
    def set(self) -> None:
        self._event.set()

    @override
    async def wait(self, timeout_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._event.wait()


class _AsyncStream(Stream):
    """The body of a streaming aiohttp response."""

    def __init__(self, io: AsyncIo, attempt: InFlightRequest, response: ClientResponse) -> None:
        self._io = io
        self._response = response
        self._attempt = attempt
        # Close the response on garbage collection: an exception in a loop over the events leaves
        # the stream open.
        self._dropped = finalize(self, _close_later, asyncio.get_running_loop(), response)
        self._dropped.atexit = False

    @override
    async def read(self, timeout_s: float) -> bytes:
        self._io.check()
        try:
            async with asyncio.timeout(timeout_s):
                return await self._response.content.readany()
        except _TRANSPORT_ERRORS as error:
            raise self._io.translate_error(self._attempt, error) from error

    @override
    async def close(self) -> None:
        self._dropped.detach()
        self._response.close()


def _close_later(loop: asyncio.AbstractEventLoop, response: ClientResponse) -> None:
    """Close the response in its own loop: the garbage collector may run in another thread."""
    if not loop.is_closed():
        loop.call_soon_threadsafe(response.close)


def _make_session(connector: Connector) -> ClientSession:
    tracing = TraceConfig()
    tracing.on_request_headers_sent.append(_on_sending)
    return ClientSession(
        connector=connector,
        cookie_jar=DummyCookieJar(),
        auto_decompress=False,
        timeout=ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S),
        trace_configs=[tracing],
    )


async def _on_sending(
    _session: ClientSession, context: SimpleNamespace, _params: TraceRequestHeadersSentParams
) -> None:
    attempt: InFlightRequest = context.trace_request_ctx
    attempt.mark_sent()


async def _read_body(response: ClientResponse) -> bytes:
    body = bytearray()
    while piece := await response.content.read(READ_CHUNK_BYTES):
        body += piece
        if len(body) > RESPONSE_BODY_BYTES_MAX:
            raise OSError(RESPONSE_TOO_LARGE_MESSAGE)
    return bytes(body)


keep_old_names(__name__)
