"""The shipped ``AsyncClient`` on a simulated machine; only aiohttp is replaced."""

import asyncio
import io
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, Self

from typing_extensions import override

from gorilla.client import AsyncClient
from gorilla.client._async import client as async_client
from gorilla.client.calls import Call, call as calls
from gorilla.client.core import clock, hold
from gorilla.client.core.ports import CONNECT_TIMEOUT_S, HttpResponse
from gorilla.client.settings import ClientSettings
from gorilla.client.transports import http1
from gorilla.client.transports.aiohttp import InFlightRequest
from gorilla.client.transports.batching import BatchingIo
from gorilla.client.transports.common import build_headers, split_endpoint
from tests.support.sim.machine.scheduler import Scheduler
from tests.support.sim.patching import replaced
from tests.support.virtual.balancer import Balancer
from tests.support.virtual.http import ConnectionPool

BALANCER: Final = "balancer"
"""The host name at which clients reach the balancer."""


class _Response:
    """The parts of aiohttp's response that the client's transport uses."""

    def __init__(self, response: HttpResponse) -> None:
        self.status, self.headers, self.content = response.status, response.headers, self
        self._body = io.BytesIO(response.body)

    async def read(self, size: int) -> bytes:
        return self._body.read(size)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Do nothing: the connection is already back in its pool."""


class _VirtualIo(BatchingIo):
    """The client's transport with its timeouts, probes and batches, over simulated sockets."""

    def __init__(self, settings: ClientSettings, balancer: Balancer) -> None:
        super().__init__(settings)
        self._balancer = balancer
        self._pool = ConnectionPool()

    @override
    async def _request(
        self, endpoint: str, call: Call[Any], attempt: InFlightRequest, tls: object
    ) -> Any:
        host, headers = split_endpoint(endpoint).host, build_headers(self._settings, call)
        request = http1.encode_request(call.method, call.path, host, headers, call.body)
        if host == BALANCER:
            attempt.mark_sent()
            return _Response(await self._balancer.forward(request, may_wait=bool(call.wait_s)))
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            connection = await self._pool.connect(host)
        attempt.mark_sent()
        return _Response(await self._pool.exchange(host, connection, request))


def make_client(name: str, hosts: Sequence[str], balancer: Balancer) -> AsyncClient:
    """Return a client with default settings, for use within :func:`simulated_clients`."""
    settings = ClientSettings(endpoints=tuple(f"http://{host}" for host in hosts), name=name)
    with replaced(async_client, BatchingIo=lambda settings: _VirtualIo(settings, balancer)):
        return AsyncClient(settings=settings)


@contextmanager
def simulated_clients(scheduler: Scheduler) -> Iterator[None]:
    """Give clients the simulation's time and randomness, and slots of their own."""
    calls._forget_slots()
    try:
        with (
            replaced(clock._clock, _read=lambda _clock_id: scheduler.now, _seen=(0.0, 0.0, 0.0)),
            # The clients' machine is killed in the end, so they leave holds behind.
            replaced(hold, _abandon_collected_hold=lambda *_: None),
            replaced(os, urandom=scheduler.random("clients").randbytes),
        ):
            yield
    finally:
        calls._forget_slots()
