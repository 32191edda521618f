"""Clients of simulated nodes that send what the shipped client sends."""

import zlib

from typing_extensions import override

from tests.support.costs.requests import Keys, Request, Requests
from tests.support.virtual.callers import Caller, Reply
from tests.support.virtual.machines import Machine


class ShippedCaller(Caller):
    """A caller whose acquires and releases are a shipped client's, and the same in every run."""

    def __init__(
        self,
        machine: Machine,
        name: str,
        keys: Keys = "numbered",
        client: type[Requests] = Requests,
    ) -> None:
        """Callers of one cluster need different names, or they would share a slot."""
        super().__init__(machine, name)
        self.requests = client(keys, seed=zlib.crc32(name.encode()))

    @override
    async def acquire(self, lock: str, wait_s: float = 0.0, **more: object) -> Reply:
        return await self.send(self.requests.acquire(lock, wait_s, **more))

    @override
    async def release(self, lock: str, token: str) -> Reply:
        return await self.send(self.requests.release(lock, token))

    async def send(self, request: Request) -> Reply:
        """Send any request, and return the response."""
        if self._transport is None:
            raise ConnectionResetError("there is no connection")
        self._reply = self.machine.loop.create_future()
        self._transport.write(self.requests.encode(request))
        return await self._reply
