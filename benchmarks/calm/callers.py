"""Helpers for running many client connections in one process."""

import asyncio
import json
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

from benchmarks.calm.asker import HttpConnection
from gorilla.client.core.retry import LOCK_WAIT_S_MIN
from tests.support.cluster.nodes import Nodes

OPENED_A_SECOND: Final = 500
CROWD_WAIT_S: Final = 240

Address = tuple[str, int]


def addresses(nodes: Nodes) -> list[Address]:
    """Return each node's HTTP address."""
    return [("127.0.0.1", port) for port in nodes.http.values()]


@asynccontextmanager
async def crowded(nodes: Nodes, count: int) -> AsyncIterator[None]:
    """Let ``count`` clients wait across the nodes, for one held lock at each."""
    places = addresses(nodes)
    askers = [await connect_to(place) for place in places]
    waits = []
    try:
        for asker, place in zip(askers, places, strict=True):
            await _wait(asker, f"locks/{crowded_lock(place)}", 0, owner="holder", timeout=600)
        async for number in paced(count, count / OPENED_A_SECOND):
            place = places[number % len(places)]
            askers.append(await connect_to(place))
            wait = acquire(askers[-1], crowded_lock(place), f"waiter-{number}", CROWD_WAIT_S)
            waits.append(asyncio.create_task(wait))
        yield
    finally:
        for asker in askers:
            asker.transport.close()
        await asyncio.gather(*waits, return_exceptions=True)


def crowded_lock(address: Address) -> str:
    return f"crowded-{address[1]}"


async def connect_to(address: Address) -> HttpConnection:
    """Open a connection."""
    return (await asyncio.get_running_loop().create_connection(HttpConnection, *address))[1]


async def acquire(asker: HttpConnection, lock: str, owner: str, wait_s: int) -> tuple[str, str]:
    """Acquire a lock with a wait; return the code of a refusal, or "granted" and the token."""
    status, document = await _wait(asker, f"locks/{lock}", wait_s, owner=owner)
    return ("granted", document["token"]) if status == 200 else (document["code"], "")


async def acquire_several(
    asker: HttpConnection, route: str, locks: list[str], owner: str, wait_s: int
) -> tuple[str, str]:
    """Like :func:`acquire`, at ``any-lock`` or ``locks``; return the release path as well."""
    status, document = await _wait(asker, route, wait_s, resources=locks, owner=owner, timeout=600)
    if status != 200:
        return document["code"], ""
    if "group" in document:
        return "granted", f"groups/{document['group']}"
    return "granted", f"locks/{document['resource']}/{document['token']}"


async def _wait(
    asker: HttpConnection, route: str, wait_s: float, **fields: object
) -> tuple[int, Any]:
    """Acquire as the client does: in long polls, of which all but the last keep the place."""
    until_s, position = time.monotonic() + wait_s, 0
    while True:
        request = asker.requests.acquire_at(route, wait_s, position, **fields)
        status, content = await asker.ask(request.encode())
        document = json.loads(content)
        if document.get("code") != "wait_timeout" or b'"keepPlace"' not in (request.body or b""):
            return status, document
        position = document.get("place", {}).get("position", position)
        wait_s = max(LOCK_WAIT_S_MIN, until_s - time.monotonic())


async def release(asker: HttpConnection, lock: str, token: str) -> int:
    """Release a lock, and return the status."""
    return await delete(asker, f"locks/{lock}/{token}")


async def delete(asker: HttpConnection, path: str) -> int:
    return (await asker.ask(asker.requests.release_at(path).encode()))[0]


async def paced(count: int, seconds: float) -> AsyncIterator[int]:
    """Yield the numbers below ``count``, evenly spaced over ``seconds``."""
    began_s = time.monotonic()
    for number in range(count):
        await asyncio.sleep(max(0.0, began_s + number * seconds / count - time.monotonic()))
        yield number


def format_counts(counts: Counter[str]) -> str:
    """Format the counts, the most frequent first."""
    return ", ".join(f"{count:,} {what}" for what, count in counts.most_common())


def waiting(nodes: Nodes) -> int:
    """Return how many waits there are."""
    view = nodes.ask(nodes.names[0], "/api/v1/cluster", 10.0)
    return 0 if view is None else int(view["waiting"])
