"""A load balancer in front of virtual nodes, with the rules of ``deploy/haproxy.cfg``."""

import asyncio
import contextlib
import json
from collections import Counter
from collections.abc import Sequence
from typing import Final

from gorilla.client.core.ports import HttpResponse
from tests.support.virtual.http import ConnectionPool, HttpConnection
from tests.support.virtual.machines import Machine

CHECK_INTERVAL_S: Final = 0.25
"""``inter`` and ``downinter``; also the timeout of a check."""
FAST_CHECK_INTERVAL_S: Final = 0.1
FAILED_CHECKS_MAX: Final = 2
"""``fall``; a single successful check brings a node back."""
CONNECT_TIMEOUT_S: Final = 0.5
RETRIES: Final = 3
SERVER_TIMEOUT_S, WAIT_SERVER_TIMEOUT_S = 15.0, 315.0

_CHECK_REQUEST: Final = b"GET /_ready HTTP/1.1\r\nHost: gorilla\r\n\r\n"


class Balancer:
    """Sends each request to the ready node with the fewest requests in flight."""

    def __init__(self, machine: Machine, nodes: Sequence[str]) -> None:
        self._nodes = list(nodes)
        """The node that was chosen longest ago comes first."""
        self._failed_checks: Counter[str] = Counter()
        self._in_flight: Counter[str] = Counter()
        self._pool = ConnectionPool()
        for node in nodes:
            machine.supervise(self._keep_checking(node))

    async def forward(self, request: bytes, *, may_wait: bool) -> HttpResponse:
        """Return a node's response; only a request that was not sent goes to another node."""
        node = ""
        for _ in range(1 + RETRIES):
            node = self._choose_node(failed=node)
            self._in_flight[node] += 1
            try:
                if (connection := await self._connect(node)) is not None:
                    return await self._exchange(node, connection, request, may_wait=may_wait)
            finally:
                self._in_flight[node] -= 1
        return _problem(503, "no_quorum")

    def _choose_node(self, failed: str) -> str:
        ready = [node for node in self._nodes if self._failed_checks[node] < FAILED_CHECKS_MAX]
        # If no node is ready, all are used as backups.
        chosen = min(ready or self._nodes, key=lambda node: (node == failed, self._in_flight[node]))
        self._nodes.remove(chosen)
        self._nodes.append(chosen)
        return chosen

    async def _connect(self, node: str) -> HttpConnection | None:
        with contextlib.suppress(ConnectionError, TimeoutError):
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                return await self._pool.connect(node)
        return None

    async def _exchange(
        self, node: str, connection: HttpConnection, request: bytes, *, may_wait: bool
    ) -> HttpResponse:
        with contextlib.suppress(ConnectionError, TimeoutError):
            async with asyncio.timeout(WAIT_SERVER_TIMEOUT_S if may_wait else SERVER_TIMEOUT_S):
                return await self._pool.exchange(node, connection, request)
        return _problem(504, "outcome_unknown")

    async def _keep_checking(self, node: str) -> None:
        while True:
            failed = 0 if await _is_ready(node) else self._failed_checks[node] + 1
            self._failed_checks[node] = failed
            is_undecided = 0 < failed < FAILED_CHECKS_MAX
            await asyncio.sleep(FAST_CHECK_INTERVAL_S if is_undecided else CHECK_INTERVAL_S)


async def _is_ready(node: str) -> bool:
    with contextlib.suppress(ConnectionError, TimeoutError):
        async with asyncio.timeout(CHECK_INTERVAL_S):
            with contextlib.closing(await ConnectionPool().connect(node)) as connection:
                return (await connection.exchange(_CHECK_REQUEST)).status == 200
    return False


def _problem(status: int, code: str) -> HttpResponse:
    text = "The balancer got no response from a node."
    body = {"type": f"urn:gorilla:problem:{code}", "title": code, "status": status, "code": code}
    body |= {"detail": text, "errorMessage": text, "requestId": "balancer"}
    headers = {"content-type": "application/problem+json"}
    if status == 503:
        headers["retry-after"] = "1"
    return HttpResponse(status, headers, json.dumps(body).encode())
