"""Programs that use the shipped client: holders that must keep their locks, and other load."""

import asyncio
import contextlib
import itertools
import math
from dataclasses import dataclass
from functools import partial

from gorilla.client import AsyncClient, GorillaError
from tests.support.promised_timeouts import COMMAND_TIMEOUT_S, TIMEOUT_S, compute_sigterm_lead_s
from tests.support.virtual.clients import BALANCER
from tests.support.virtual.limping import LimpingCluster

LOOK_INTERVAL_S = 0.1
"""How often a holder checks its lock."""


@dataclass(frozen=True, slots=True)
class Loss:
    """A lock that its holder's client reported as lost, or whose command would be stopped."""

    at: float
    holder: str
    reason: str


class Holders:
    """Clients that each hold a lock for good; every second client uses the balancer.

    For every two programs, a further client holds its lock as ``gorilla run`` does, and counts the
    time of SIGTERM as a loss. Half of these commands have a session, as with ``--owner``.

    Attributes:
        losses: The locks that were lost. Their holders acquire them again.
        margin_s: The shortest time for which a program's lock was still guaranteed.
        command_margin_s: The shortest time that was left until a command's SIGTERM.

    """

    def __init__(
        self,
        cluster: LimpingCluster,
        count: int = 8,
        timeout_s: float = TIMEOUT_S,
        command_timeout_s: float = COMMAND_TIMEOUT_S,
    ) -> None:
        """Start ``count`` programs and the commands; advance time until all have their locks."""
        self.losses: list[Loss] = []
        self.margin_s = self.command_margin_s = math.inf
        self._cluster = cluster
        self._timeout_s, self._command_timeout_s = timeout_s, command_timeout_s
        self._holding: set[str] = set()
        kinds = [self._hold] * count + [
            partial(self._hold_for_command, has_session=number >= count // 4)
            for number in range(count // 2)
        ]
        for number, hold in enumerate(kinds):
            is_balanced = number % 2
            name = f"{'balanced' if is_balanced else 'direct'}-{number}"
            client = cluster.client(name, [BALANCER] if is_balanced else [])
            cluster.outside.supervise(hold(client, name))
        assert cluster.wait(30, lambda: len(self._holding) == len(kinds))

    async def _hold(self, client: AsyncClient, name: str) -> None:
        for number in itertools.count():
            try:
                held = await client.lock(f"{name}-{number}", timeout=self._timeout_s).acquire()
            except GorillaError:
                continue
            self._holding.add(name)
            while held.lost is None:
                self.margin_s = min(self.margin_s, held.remaining())
                await asyncio.sleep(LOOK_INTERVAL_S)
            self.losses.append(Loss(self._cluster.now, name, str(held.lost)))

    async def _hold_for_command(self, client: AsyncClient, name: str, *, has_session: bool) -> None:
        timeout_s = self._command_timeout_s
        lead_s = compute_sigterm_lead_s(timeout_s)
        for number in itertools.count():
            try:
                scope = await client.session(timeout_s).open() if has_session else client
                lock = scope.lock(f"{name}-{number}", timeout=None if has_session else timeout_s)
                held = await lock.acquire()
            except GorillaError:
                continue
            self._holding.add(name)
            while held.lost is None and held.remaining() > lead_s:
                self.command_margin_s = min(self.command_margin_s, held.remaining() - lead_s)
                await asyncio.sleep(LOOK_INTERVAL_S)
            self.losses.append(Loss(self._cluster.now, name, str(held.lost or "SIGTERM")))


class Writers:
    """Clients of the balancer that acquire and release locks of their own.

    Attributes:
        grants: The true time of each grant, and how long its acquire took.

    """

    def __init__(self, cluster: LimpingCluster, count: int = 4, pause_s: float = 0.2) -> None:
        """Start writers that each pause for ``pause_s`` on average between two locks."""
        self.grants: list[tuple[float, float]] = []
        self._cluster, self._pause_s = cluster, pause_s
        self._is_stopped = False
        for number in range(count):
            cluster.outside.supervise(self._write(f"writer-{cluster.now:.0f}-{number}"))

    def stop(self) -> None:
        """Let each writer finish after its current lock."""
        self._is_stopped = True

    async def _write(self, name: str) -> None:
        cluster = self._cluster
        client, rng = cluster.client(name, [BALANCER]), cluster.scheduler.random(name)
        for number in itertools.count():
            await asyncio.sleep(rng.uniform(0, 2 * self._pause_s))
            if self._is_stopped:
                return
            began = cluster.now
            with contextlib.suppress(GorillaError):
                async with client.lock(f"{name}-{number}", timeout=30):
                    self.grants.append((cluster.now, cluster.now - began))


class Contenders:
    """Clients that wait for one lock and hold it briefly; every second client uses the balancer.

    Attributes:
        holds: The fencing token of each hold, its start, and until when its holder relied on it.

    """

    def __init__(self, cluster: LimpingCluster, count: int = 3, hold_s: float = 0.3) -> None:
        self.holds: list[tuple[int, float, float]] = []
        self._cluster, self._hold_s = cluster, hold_s
        for number in range(count):
            client = cluster.client(f"contender-{number}", [BALANCER] if number % 2 else [])
            cluster.outside.supervise(self._contend(client))

    async def _contend(self, client: AsyncClient) -> None:
        while True:
            with contextlib.suppress(GorillaError):
                async with client.lock("contended", timeout=10, wait=60) as held:
                    began = self._cluster.now
                    await asyncio.sleep(min(self._hold_s, held.remaining()))
                    self.holds.append((held.fencing_token, began, self._cluster.now))
