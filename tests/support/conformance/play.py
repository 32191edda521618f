"""What a cell and a life share: waiting for events, plain rivals, and the cluster's final state."""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from tests.support.conformance.clusters import ScenarioCluster, UndecidedError
from tests.support.conformance.history import Grant, History
from tests.support.conformance.proxy import Proxy

STEP_S_MAX = 45
START_S_MAX = 10
QUIET_S = 1.5
"""How long a client gets for what it must not do. A slow machine can only hide a fault here."""


def path_of(resource: str, kind: str = "locks") -> str:
    return f"{kind}/{quote(resource, safe='')}"


def given(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def command(verb: str, program: str, **fields: Any) -> dict[str, Any]:
    return {"do": verb, "program": program, **fields}


class Play:
    """Fills one history, with lock names and a proxy of its own."""

    def __init__(
        self, history: History, cluster: ScenarioCluster, stranded: int, scale: float = 1
    ) -> None:
        self.history, self._cluster, self._scale = history, cluster, scale
        self._changed = asyncio.Event()
        self._proxy = Proxy(cluster.port, stranded, history.exchanges, self._changed.set)

    def _record_grant(self, body: dict, sent: float) -> tuple[Grant, str]:
        now = time.monotonic()
        grant = Grant(body["resource"], body["fencingToken"], now, max(now, sent + body["timeout"]))
        self.history.rivals.append(grant)
        return grant, body["token"]

    async def _give_up(self, grants: list[tuple[Grant, str]]) -> None:
        for grant, _ in grants:
            grant.until = min(grant.until, time.monotonic())
        while grants:
            grant, token = grants.pop()
            await self._cluster.call("DELETE", f"{path_of(grant.resource)}/{token}")

    async def _read_labels(self, resource: str) -> None:
        _, runs = await self._cluster.call("GET", path_of(resource, "runs"))
        self.history.labels_done |= {one["label"] for one in runs.get("done", ())}

    async def _read_checkpoint(self, resource: str) -> Any:
        _, saved = await self._cluster.call("GET", path_of(resource, "checkpoints"))
        return saved.get("checkpoint")

    async def _within(self, seconds: float, condition: Callable[[], object]) -> bool:
        deadline = time.monotonic() + seconds
        while not condition():
            if (left_s := deadline - time.monotonic()) < 0:
                return False
            self._changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left_s, QUIET_S)):  # a condition may read the time
                    await self._changed.wait()
        return True

    async def _until(self, condition: Callable[[], object], what: str) -> None:
        if not await self._within(seconds := STEP_S_MAX * self._scale, condition):
            raise UndecidedError(f"waited {seconds} s for {what}")
