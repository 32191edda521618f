"""Connections of ``AsyncClient``: aiohttp's pool, with the resolver of the blocking transport.

aiohttp's own resolver uses the loop's default executor, where a lookup for an extension would queue
behind the program's work.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from aiohttp import TCPConnector
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.connector import Connection
from typing_extensions import override

from gorilla.client.transports.common import IDLE_TIMEOUT_S, socket_options
from gorilla.client.transports.dns import Address, Fallback, Lookup, Resolver

_RETIRED: Final = -1
"""A generation that is never the current one."""


class BatchWithdrawnError(Exception):
    """A batch was not sent; its remaining calls must be sent alone."""


class Route:
    """Where one request may go, and where it went.

    Attributes:
        is_for_hold: Whether the request may go to its host's last address in a DNS outage.
        has_call_for_hold: Whether the request is a batch, and that is true of any of its calls.
        fallback: Set when the name is looked up, if either of those is true.
        tried: The IP addresses and ports to which connecting was begun.
        address: The IP address and port of the request's connection, once it has a connection.

    """

    is_for_hold = False
    has_call_for_hold = False
    fallback: Fallback | None = None
    tried: tuple[object, ...] = ()
    address: object = None

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s


_route: Final[ContextVar[Route]] = ContextVar("route")
"""aiohttp passes nothing about a request to its resolver and its socket factory."""


@contextlib.contextmanager
def following(route: Route) -> Iterator[None]:
    """Make ``route`` that of the request which is sent within the block."""
    token = _route.set(route)
    try:
        yield
    finally:
        # A coroutine that is garbage-collected is closed in another context.
        with contextlib.suppress(ValueError):
            _route.reset(token)


class Connector(TCPConnector):
    """A pool whose connections can be retired; closing it would also end the requests in flight."""

    def __init__(self, tls: ssl.SSLContext | None, resolver: Resolver) -> None:
        super().__init__(
            # Set no connection limit, because extensions would then queue behind waits for locks.
            # gorilla.client.core.limits limits the requests instead.
            limit=0,
            keepalive_timeout=IDLE_TIMEOUT_S,
            ssl=tls or True,
            socket_factory=_make_socket,
            resolver=_ResolverAdapter(resolver),
            use_dns_cache=False,  # the cache would give an extension's fallback to an acquire
        )
        self._demote = resolver.demote
        self._generation = 0
        self._generations: WeakKeyDictionary[object, int] = WeakKeyDictionary()
        """For each connection's protocol, the generation in which it was opened."""

    def retire_connections(self) -> None:
        """Send no further request on any connection that is open now."""
        self._generation += 1

    @override
    async def connect(self, *args: Any, **kwargs: Any) -> Connection:
        route = _route.get()
        try:
            connection = await self._skip_retired(partial(super().connect, *args, **kwargs))
            peer = connection.transport and connection.transport.get_extra_info("peername")
            route.address = peer[:2] if peer else None
        finally:
            for address in route.tried:
                if address != route.address:
                    self._demote(address)
        if route.fallback is not None and route.fallback.is_used:
            self._generations[connection.protocol] = _RETIRED
        return connection

    async def _skip_retired(self, connect: Callable[[], Awaitable[Connection]]) -> Connection:
        while True:
            connection = await connect()
            opened_in = self._generations.setdefault(connection.protocol, self._generation)
            if opened_in == self._generation:
                return connection
            if connection.transport is not None:
                connection.transport.abort()  # closing TLS would wait for the peer
            connection.close()


class _ResolverAdapter(AbstractResolver):
    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver

    @override
    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        route = _route.get()
        fallback = Fallback() if route.is_for_hold or route.has_call_for_hold else None
        route.fallback = fallback
        lookup = self._resolver.start_lookup(host, port)
        await _wait_for_lookup(lookup, lookup.wait_s(route.timeout_s, fallback))
        addresses = self._resolver.choose_addresses(lookup, fallback)
        if fallback is not None and fallback.is_used and not route.is_for_hold:
            raise BatchWithdrawnError
        return [_convert_address(host, address) for address in addresses]

    @override
    async def close(self) -> None:
        """Do nothing: a lookup can't be interrupted, and its thread is a daemon."""


async def _wait_for_lookup(lookup: Lookup, timeout_s: float) -> None:
    loop, done = asyncio.get_running_loop(), asyncio.Event()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(done.set)

    try:
        lookup.listeners.add(wake)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                if not lookup.is_done.is_set():
                    await done.wait()
    finally:
        lookup.listeners.discard(wake)


def _convert_address(host: str, address: Address) -> ResolveResult:
    family, _, protocol, _, (ip, port, *ipv6_fields) = address
    scope = f"%{ipv6_fields[-1]}" if ipv6_fields and ipv6_fields[-1] else ""
    flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
    return ResolveResult(
        hostname=host, host=ip + scope, port=port, family=family, proto=protocol, flags=flags
    )


def _make_socket(
    address: tuple[int | socket.AddressFamily, int | socket.SocketKind, int, str, tuple[Any, ...]],
) -> socket.socket:
    family, kind, protocol, _, place = address
    _route.get().tried += (place[:2],)
    made = socket.socket(family, kind, protocol)
    for option in socket_options():
        made.setsockopt(*option)
    return made
