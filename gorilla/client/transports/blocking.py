"""The transport of the blocking client: one attempt at one node."""

import contextlib
import os
import threading
from typing import Any, Final
from weakref import WeakSet

from typing_extensions import override

from gorilla.client.calls import Call
from gorilla.client.core import clock
from gorilla.client.core.ports import (
    HttpResponse,
    Io,
    NotSent,
    OpenedStream,
    ResponseLost,
    Stream,
    Wakeup,
    run_now,
)
from gorilla.client.errors import ClosedError, ForkedError
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import (
    CLIENT_CLOSED_MESSAGE,
    HTTP_OK,
    HTTP_UNAVAILABLE,
    NODE_DEAD_MESSAGE,
    build_headers,
    describe_failure,
    first_probe_delay_s,
    probe_until_dead,
    split_endpoint,
)
from gorilla.client.transports.connections import Connection, ConnectionPool
from gorilla.client.transports.dns import Resolver
from gorilla.client.transports.http1 import Response
from gorilla.client.transports.latches import Latch
from gorilla.client.transports.tls import TlsFiles

POOLS_MAX: Final = 64
"""Maximum number of endpoints with a connection pool."""

_TRANSPORT_ERRORS: Final = (OSError, ValueError)


class InFlightRequest:
    """One request in flight, which another thread may abort.

    Attributes:
        is_waiting: Whether the node may deliberately delay its response, as in a wait for a lock.
        is_sent: Whether the node may have received any part of the request.
        aborted: Why another thread aborted the request; None if it was not aborted.

    """

    def __init__(self, *, is_waiting: bool) -> None:
        self.is_waiting = is_waiting
        self.is_sent = False
        self.aborted: str | None = None
        self._mutex = threading.Lock()
        self._connection: Connection | None = None

    def attach(self, connection: Connection) -> None:
        with self._mutex:
            self._connection = connection
        if self.aborted is not None:
            raise ConnectionAbortedError

    def detach(self) -> Connection | None:
        """Detach and return the connection, so that other threads can no longer shut it down."""
        with self._mutex:
            connection, self._connection = self._connection, None
        return connection

    def abort(self, why: str) -> None:
        with self._mutex:
            self.aborted = self.aborted or why
            if self._connection is not None:
                self._connection.shut_down()

    def hang_up(self) -> None:
        """Close the connection, so that a node still handling the request sees the disconnect."""
        if (connection := self.detach()) is not None:
            connection.shut_down()
            connection.close()


class BlockingIo(Io):
    """An :class:`Io` that never suspends, but blocks the calling thread.

    It is thread-safe. Closing it aborts the requests in flight.

    Raises:
        ValueError: A file named in the settings can't be used.

    """

    def __init__(self, settings: ClientSettings) -> None:
        self._settings = settings
        self._tls = TlsFiles(settings)
        self._pid = os.getpid()
        self._closing = Latch()
        self._is_waiting_over = False
        self._mutex = threading.Lock()
        self._resolver = Resolver()
        self._pools: dict[str, ConnectionPool] = {}
        self._probers: dict[str, _LivenessProber] = {}
        self._attempts: set[InFlightRequest] = set()
        self._streams: WeakSet[_BlockingStream] = WeakSet()

    now_s = staticmethod(clock.now_s)

    @override
    async def pause(self, seconds: float) -> None:
        self.check()
        self._closing.wait(max(0.0, seconds))
        self.check()

    @override
    def wakeup(self) -> Wakeup:
        return _ThreadWakeup()

    @override
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        return self._exchange(endpoint, call, timeout_s, is_stream=False).response

    @override
    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> OpenedStream:
        return self._exchange(endpoint, call, timeout_s, is_stream=True)

    @property
    def is_outdated(self) -> bool:
        """Whether the transport is open, but belongs to another process."""
        return os.getpid() != self._pid and not self._closing.is_set()

    def check(self) -> None:
        """Check that the transport may be used in this process.

        Raises:
            ForkedError: The transport was created by another process.
            ClosedError: The transport was closed.

        """
        if os.getpid() != self._pid:
            raise ForkedError
        if self._closing.is_set():
            raise ClosedError

    def abort_waits(self) -> None:
        """Abort all requests that wait for locks, before closing; other requests continue."""
        if os.getpid() != self._pid:
            return
        self._is_waiting_over = True
        for attempt in self._attempts.copy():
            if attempt.is_waiting:
                attempt.abort(CLIENT_CLOSED_MESSAGE)

    def close(self) -> None:
        """Abort the requests in flight, and close all connections; safe to call repeatedly.

        In a forked process this does nothing, because the connections belong to the parent.
        """
        if os.getpid() != self._pid:
            return
        self._closing.set()
        for attempt in self._attempts.copy():
            attempt.abort(CLIENT_CLOSED_MESSAGE)
        with self._mutex:
            streams, pools = list(self._streams), list(self._pools.values())
        for stream in streams:
            stream.hang_up(CLIENT_CLOSED_MESSAGE)
        for pool in pools:
            pool.close()

    def translate_error(self, attempt: InFlightRequest, error: Exception) -> Exception:
        """Translate the error of a failed attempt into the exception to raise."""
        if attempt.aborted == CLIENT_CLOSED_MESSAGE:
            return ClosedError()
        self._tls.reload()
        if attempt.is_sent and attempt.aborted is None:
            # A firewall that has forgotten this connection has forgotten those to other nodes too.
            for pool in self._pools.copy().values():
                pool.close_idle()
        why = attempt.aborted or describe_failure(error, is_sent=attempt.is_sent)
        return ResponseLost(why) if attempt.is_sent else NotSent(why)

    def _exchange(
        self, endpoint: str, call: Call[Any], timeout_s: float, *, is_stream: bool
    ) -> OpenedStream:
        attempt = InFlightRequest(is_waiting=call.wait_s > 0)
        stream = connection = None
        try:
            # Register first, so that a ``close()`` after the checks finds the attempt.
            self._attempts.add(attempt)
            self.check()
            if attempt.is_waiting and self._is_waiting_over:
                raise ClosedError
            pool = self._pools.get(endpoint) or self._add_pool(endpoint)
            connection = self._send(pool, call, attempt, clock.now_s() + timeout_s)
            response = self._wait_for_response(endpoint, call, attempt, connection)
            if is_stream and response.status == HTTP_OK:
                made = _BlockingStream(self, attempt, connection, response)
                with self._mutex:
                    self._streams.add(made)
                self.check()
                stream = made
                return OpenedStream(HttpResponse(response.status, response.headers, b""), stream)
            answer = HttpResponse(response.status, response.headers, response.read())
            attempt.detach()
            is_last = call.headers and call.headers.get("Connection") == "close"
            if is_last or not response.leaves_connection_usable:
                connection.close()
                if response.status == HTTP_UNAVAILABLE:
                    pool.demote_address(connection.address)
            else:
                pool.put(connection)
        except _TRANSPORT_ERRORS as error:
            if connection is not None:
                self._resolver.demote(connection.address)
            raise self.translate_error(attempt, error) from error
        finally:
            if stream is None:
                attempt.hang_up()
            self._attempts.discard(attempt)
        self._tls.check(answer, connection.tls)
        return OpenedStream(answer, None)

    def _send(
        self, pool: ConnectionPool, call: Call[Any], attempt: InFlightRequest, until_s: float
    ) -> Connection:
        tls = self._tls.context() if pool.url.is_tls else None
        connection = pool.take(tls, until_s, is_for_hold=call.is_for_hold)
        attempt.attach(connection)
        connection.set_deadline(until_s)
        headers = build_headers(self._settings, call)
        request = connection.prepare(call.method, pool.url.path + call.path, call.body, headers)
        attempt.is_sent = True
        connection.send(request)
        return connection

    def _wait_for_response(
        self, endpoint: str, call: Call[Any], attempt: InFlightRequest, connection: Connection
    ) -> Response:
        """Wait for the response head; during a long wait, abort if the node stops responding."""
        probe_s = first_probe_delay_s(call)
        if probe_s is None or connection.responds_within(probe_s):
            return connection.response()
        try:
            self._start_probing(endpoint, attempt)
            return connection.response()
        finally:
            self._stop_probing_for(endpoint, attempt)

    def _start_probing(self, endpoint: str, attempt: InFlightRequest) -> None:
        with self._mutex:
            prober = self._probers.get(endpoint)
            if prober is not None and not prober.is_over.is_set():
                prober.attempts.add(attempt)
                return
            prober = self._probers[endpoint] = _LivenessProber(attempt)
            threading.Thread(
                target=self._probe, args=(endpoint, prober), name="gorilla-watch", daemon=True
            ).start()

    def _stop_probing_for(self, endpoint: str, attempt: InFlightRequest) -> None:
        with self._mutex:
            prober = self._probers.get(endpoint)
            if prober is not None and attempt in prober.attempts:
                prober.attempts.remove(attempt)
                if not prober.attempts:
                    prober.is_over.set()
                    del self._probers[endpoint]

    def _probe(self, endpoint: str, prober: "_LivenessProber") -> None:
        with contextlib.suppress(ClosedError):
            run_now(probe_until_dead(self, endpoint, prober.pause))
            with self._mutex:
                prober.is_over.set()
                for attempt in prober.attempts:
                    attempt.abort(NODE_DEAD_MESSAGE)

    def _add_pool(self, endpoint: str) -> ConnectionPool:
        with self._mutex:
            pool = self._pools.setdefault(
                endpoint, ConnectionPool(split_endpoint(endpoint), self._resolver)
            )
            if len(self._pools) > POOLS_MAX:
                self._pools.pop(next(iter(self._pools))).close()
        self.check()
        return pool


class _LivenessProber:
    """Tracks the long waits at one node; a thread probes its liveness while any remain."""

    def __init__(self, first: InFlightRequest) -> None:
        self.attempts = {first}
        self.is_over = Latch()

    async def pause(self, seconds: float) -> None:
        if self.is_over.wait(seconds):
            raise ClosedError


class _BlockingStream(Stream):
    """The body of a streaming response; one thread reads it, and any thread may close it."""

    def __init__(
        self, io: BlockingIo, attempt: InFlightRequest, connection: Connection, response: Response
    ) -> None:
        self._io = io
        self._attempt = attempt
        self._connection = connection
        self._wait_for_response = response
        self._reading = threading.Lock()

    @override
    async def read(self, timeout_s: float) -> bytes:
        self._io.check()
        try:
            with self._reading:
                self._connection.set_deadline(clock.now_s() + timeout_s)
                return self._wait_for_response.read_some()
        except _TRANSPORT_ERRORS as error:
            raise self._io.translate_error(self._attempt, error) from error
        finally:
            if self._attempt.aborted is not None:
                self._close_unless_reading()

    @override
    async def close(self) -> None:
        self.hang_up("the stream was closed")

    def hang_up(self, why: str) -> None:
        self._attempt.abort(why)
        self._close_unless_reading()

    def _close_unless_reading(self) -> None:
        """Close the connection, or leave that to the thread that is reading it."""
        if self._reading.acquire(blocking=False):
            try:
                self._attempt.hang_up()
            finally:
                self._reading.release()


class _ThreadWakeup(Wakeup):
    def __init__(self) -> None:
        self._latch = Latch()

    @override
    def set(self) -> None:
        self._latch.set()

    @override
    async def wait(self, timeout_s: float) -> None:
        self._latch.wait(max(0.0, timeout_s))
