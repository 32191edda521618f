"""Holders that keep a lock for a whole round, with the shipped clients in default settings."""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Self

from gorilla.client import AsyncClient, Client, GorillaError, LockLost
from tests.support.promised_timeouts import COMMAND_TIMEOUT_S, TIMEOUT_S, compute_sigterm_lead_s
from tests.support.selection import sized

OUTLASTS_TIMEOUT_S = TIMEOUT_S + 1
"""A fault of this duration costs every holder its lock, if the fault prevents extensions."""
EXTENSION_INTERVAL_S = TIMEOUT_S / 3
HOLDERS_OF_EACH_KIND = 3
POLL_S = 0.1


class CommandStoppedError(Exception):
    """So little of a lease is left that ``gorilla run`` would send SIGTERM."""


class Holders:
    """Blocking and asynchronous clients; half know all nodes, and half only the balancer.

    Some hold their locks as ``gorilla run`` does, and count the time of SIGTERM as a loss.
    A holder that loses its lock acquires another.
    """

    def __init__(self, balancer: str, nodes: Sequence[str], *, prefix: str) -> None:
        """Prepare the holders; ``balancer`` and ``nodes`` are URLs."""
        self.kept = 0
        """Holders that released the lock which they had acquired first."""
        self.losses: list[tuple[float, str]] = []
        """When each loss was noticed, and its description."""
        self._endpoints = {"the balancer": [balancer], "all nodes": list(nodes)}
        self._prefix = prefix
        self._numbers = itertools.count(1)
        self._stop = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        """Start the holders one by one, so that a fault meets every phase of their extensions."""
        # Commands start first, so that their later extensions are due early in the fault.
        lead_s = compute_sigterm_lead_s(COMMAND_TIMEOUT_S)
        for has_session, route in itertools.product((False, True), self._endpoints):
            hold = partial(_hold_blocking, timeout_s=COMMAND_TIMEOUT_S, has_session=has_session)
            self._tasks.append(asyncio.create_task(self._run_holder(hold, route, lead_s)))
            await asyncio.sleep(sized(0, 1))
        kinds = list(itertools.product((_hold_blocking, _hold_async), self._endpoints))
        kinds *= HOLDERS_OF_EACH_KIND
        for hold, route in kinds:
            self._tasks.append(asyncio.create_task(self._run_holder(hold, route)))
            await asyncio.sleep(EXTENSION_INTERVAL_S / len(kinds))
        return self

    async def __aexit__(self, *_error: object) -> None:
        self._stop.set()
        await asyncio.gather(*self._tasks)

    async def _run_holder(self, hold, route: str, sigterm_lead_s: float = 0.0) -> None:
        has_lost = False
        while not self._stop.is_set():
            resource = f"{self._prefix}/held-{next(self._numbers)}"
            try:
                async with hold(self._endpoints[route], resource) as held:
                    while not self._stop.is_set():
                        await asyncio.sleep(POLL_S)
                        _check_hold(held, sigterm_lead_s)
            except (LockLost, CommandStoppedError) as error:
                has_lost = True
                cause = f"; last error: {error.__cause__}" if error.__cause__ else ""
                self.losses.append((time.monotonic(), f"through {route}: {error}{cause}"))
            except GorillaError:  # an acquire or a release was not served, which loses no lock
                await asyncio.sleep(POLL_S)
            else:
                self.kept += not has_lost


def _check_hold(held, sigterm_lead_s: float) -> None:
    held.check()
    if held.remaining() < sigterm_lead_s:
        raise CommandStoppedError(f"the command of {held.resource} gets SIGTERM") from held.trouble


@contextlib.asynccontextmanager
async def _hold_async(endpoints: list[str], resource: str) -> AsyncIterator:
    async with AsyncClient(*endpoints) as client:
        held = await client.lock(resource, timeout=TIMEOUT_S).acquire()
        yield held
        await held.release()


@contextlib.asynccontextmanager
async def _hold_blocking(
    endpoints: list[str], resource: str, timeout_s: float = TIMEOUT_S, *, has_session: bool = False
) -> AsyncIterator:
    client = Client(*endpoints)
    try:
        scope = await asyncio.to_thread(client.session(timeout_s).open) if has_session else client
        lock = scope.lock(resource, timeout=None if has_session else timeout_s)
        held = await asyncio.to_thread(lock.acquire)
        yield held
        await asyncio.to_thread(held.release)
    finally:
        await asyncio.to_thread(client.close)
