"""The transport of the client for asyncio: one attempt over aiohttp, whose own retries are off."""

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import AsyncGenerator, Callable
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Final, TypeVar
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

from gorilla.client.calls import Call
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
    Wakeup,
)
from gorilla.client.errors import ClosedError, ForkedError
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import (
    CLOSED,
    DEAD,
    HUNG_UP,
    KEPT_S,
    PIECE_BYTES,
    TOO_LARGE,
    first_probe_s,
    headers_of,
    reason_of,
    socket_options,
    until_dead,
)
from gorilla.client.transports.tls import TlsFiles

T = TypeVar("T")

_FAILURES: Final = (ClientError, OSError, TimeoutError, ValueError)


class Attempt:
    """One request under way, which another task may abort.

    Attributes:
        is_sent: Whether the node may have received any of it.
        aborted: Why another task aborted it; None: none did.

    """

    def __init__(self, timeout_s: float) -> None:
        self.timeout = asyncio.timeout(timeout_s)
        self.is_sent = False
        self.aborted: str | None = None

    def abort(self, why: str) -> None:
        self.aborted = self.aborted or why
        # It can't be changed if it has just run out, or was interrupted as it ended.
        with contextlib.suppress(RuntimeError):
            self.timeout.reschedule(0.0)


class AsyncIo(Io):
    """An :class:`Io` for one event loop: the one in which it is used first.

    Raises:
        ValueError: A file of the settings can't be used.

    """

    def __init__(self, settings: ClientSettings) -> None:
        self._settings = settings
        self._tls = TlsFiles(settings)
        self._pid = os.getpid()
        self._closing = asyncio.Event()
        self._is_waiting_over = False
        self._waits: set[Attempt] = set()
        self._probers: dict[str, _Prober] = {}
        self._streams: WeakSet[_AsyncStream] = WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._sessions: dict[ssl.SSLContext | None, ClientSession] = {}
        """By TLS context. In those of earlier certificates, requests may still be under way."""
        self._under_way = 0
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
    async def aside(self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work)

    @override
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpAnswer:
        return (await self._exchange(endpoint, call, timeout_s, is_stream=False)).answer

    @override
    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> Opened:
        return await self._exchange(endpoint, call, timeout_s, is_stream=True)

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

    def end_waits(self) -> None:
        """End all waits for locks, since it is about to be closed. Everything else goes on."""
        if os.getpid() != self._pid:
            return
        self._is_waiting_over = True
        for attempt in self._waits:
            attempt.abort(CLOSED)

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

    def failure(self, attempt: Attempt, error: Exception) -> Exception:
        """Return the error that a failed attempt is raised as."""
        if self._closing.is_set() or attempt.aborted == CLOSED:
            return ClosedError()
        self._tls.reload()
        why = attempt.aborted or reason_of(error, is_sent=attempt.is_sent)
        return AnswerLost(why) if attempt.is_sent else NotSent(why)

    async def _exchange(
        self, endpoint: str, call: Call[Any], timeout_s: float, *, is_stream: bool
    ) -> Opened:
        self.check()
        attempt = Attempt(timeout_s)
        probing = None
        try:
            self._under_way += 1
            async with attempt.timeout:
                if call.wait_s:
                    self._waits.add(attempt)
                    if self._is_waiting_over:
                        raise ClosedError
                if (probe_s := first_probe_s(call)) is not None:
                    loop = asyncio.get_running_loop()
                    probing = loop.call_later(probe_s, self._probe_for, endpoint, attempt)
                tls = self._tls.context() if endpoint.startswith("https:") else None
                response = await self._request(endpoint, call, attempt, tls)
                headers = {name.lower(): value for name, value in response.headers.items()}
                if is_stream and response.status == HTTPStatus.OK:
                    stream = _AsyncStream(self, attempt, response)
                    self._streams.add(stream)
                    return Opened(HttpAnswer(response.status, headers, b""), stream)
                async with response:
                    answer = HttpAnswer(response.status, headers, await _read(response))
        except _FAILURES as error:
            raise self.failure(attempt, error) from error
        finally:
            self._under_way -= 1
            self._waits.discard(attempt)
            if probing is not None:
                probing.cancel()
                await self._stop_probing_for(endpoint, attempt)
            if self._is_loop_ending and not self._under_way:
                await self._close_sessions()
        self._tls.check(answer, tls)
        return Opened(answer, None)

    async def _request(
        self, endpoint: str, call: Call[Any], attempt: Attempt, tls: ssl.SSLContext | None
    ) -> ClientResponse:
        if self._loop_end is None:
            self._loop_end = self._until_loop_ends()
            await anext(self._loop_end)
        session = self._sessions.get(tls)
        if session is None:
            session = self._sessions[tls] = _make_session(tls)
        return await session.request(
            call.method,
            URL(endpoint + call.path, encoded=True),
            data=call.body,
            headers=headers_of(self._settings, call),
            allow_redirects=False,
            trace_request_ctx=attempt,
        )

    def _probe_for(self, endpoint: str, attempt: Attempt) -> None:
        prober = self._probers.get(endpoint)
        if prober is None or prober.task.done():
            prober = self._probers[endpoint] = _Prober(self, endpoint)
        prober.attempts.add(attempt)

    async def _stop_probing_for(self, endpoint: str, attempt: Attempt) -> None:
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


class _Prober:
    """A task that probes one node for all long waits there, until the last one is over."""

    def __init__(self, io: AsyncIo, endpoint: str) -> None:
        self.attempts: set[Attempt] = set()
        self.task = asyncio.create_task(self._run(io, endpoint))

    async def _run(self, io: AsyncIo, endpoint: str) -> None:
        with contextlib.suppress(ClosedError, ForkedError):
            await until_dead(io, endpoint, io.pause)
            for attempt in self.attempts:
                attempt.abort(DEAD)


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
    """An answer without an end."""

    def __init__(self, io: AsyncIo, attempt: Attempt, response: ClientResponse) -> None:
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


def _make_session(tls: ssl.SSLContext | None) -> ClientSession:
    tracing = TraceConfig()
    tracing.on_request_headers_sent.append(_on_sending)
    # No limit here, where extensions would queue behind waits: see gorilla.client.core.limits.
    connector = TCPConnector(
        limit=0, keepalive_timeout=KEPT_S, ssl=tls or True, socket_factory=_socket_of
    )
    return ClientSession(
        connector=connector,
        cookie_jar=DummyCookieJar(),
        auto_decompress=False,
        timeout=ClientTimeout(total=None, sock_connect=CONNECT_S_MAX),
        trace_configs=[tracing],
    )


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
    while piece := await response.content.read(PIECE_BYTES):
        body += piece
        if len(body) > BODY_BYTES_MAX:
            raise OSError(TOO_LARGE)
    return bytes(body)
