"""A crowd that waits for one lock: ``python -m tests.support.chaos.crowd KIND COUNT LOCK ROUTE…``.

A route is a comma-separated list of URLs, and the waiters take the routes in turn. The crowd has
its own process, so that its work doesn't delay the holders. It prints a line when all have arrived,
and a line for each waiter that was served or failed.
"""

import asyncio
import contextlib
import itertools
import logging
import sys

import aiohttp

from gorilla.client import AsyncClient, GorillaError

ARRIVED, SERVED = "arrived", "served"
WAIT_S = 240
ARRIVAL_S = 5.0
BURST = 30
RETRY_S = 5.0


async def wait_with_client(urls: list[str], resource: str, _owner: str) -> None:
    """Wait as a program with the shipped client does, and release the lock at once."""
    try:
        async with AsyncClient(*urls) as client, client.lock(resource, timeout=10, wait=WAIT_S):
            print(SERVED, flush=True)
    except GorillaError as error:
        print(f"failed: {error!r}", flush=True)


async def wait_with_plain_http(urls: list[str], resource: str, owner: str) -> None:
    """Occupy a connection until the process ends; thousands of these waiters are cheap."""
    body = {"owner": owner, "timeout": 1, "wait": WAIT_S}
    while True:
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            async with aiohttp.request("POST", f"{urls[0]}/api/v1/locks/{resource}", json=body):
                pass
        await asyncio.sleep(RETRY_S)


WAITERS = {"client": wait_with_client, "plain": wait_with_plain_http}


async def run_crowd(kind: str, count: int, resource: str, routes: list[str]) -> None:
    loop = asyncio.get_running_loop()
    began = loop.time()
    async with asyncio.TaskGroup() as waiters:
        for number, route in zip(range(count), itertools.cycle(routes)):
            waiters.create_task(WAITERS[kind](route.split(","), resource, f"crowd-{number}"))
            if number % BURST == 0:
                await asyncio.sleep(began + ARRIVAL_S * number / count - loop.time())
        print(ARRIVED, flush=True)


if __name__ == "__main__":
    logging.getLogger("gorilla").setLevel(logging.CRITICAL)
    asyncio.run(run_crowd(sys.argv[1], int(sys.argv[2]), sys.argv[3], sys.argv[4:]))
