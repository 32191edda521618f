"""Loads that consist of many clients."""

import asyncio
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Final

import uvloop

from benchmarks.calm.asker import HttpConnection
from benchmarks.calm.callers import (
    Address,
    acquire,
    acquire_several,
    addresses,
    connect_to,
    crowded,
    crowded_lock,
    delete,
    format_counts,
    paced,
    release,
    waiting,
)
from benchmarks.calm.watching import Watch
from benchmarks.overload.crowd import Crowd
from tests.support.cluster.nodes import Nodes
from tests.support.waiting import until

RIVALS: Final = 10
WANTED: Final = 1_000
IMPATIENT: Final = 4_000
TIMEOUT_S: Final = 0.4
JOBS: Final = 1_000
POOL: Final = 64
BURST_WAIT_S: Final = 240
RETRIED: Final = ("overloaded", "no_quorum", "outcome_unknown")
WAITERS: Final = 10_000
CONNECTIONS_MAX: Final = 4_096
"""The default of ``http.max_connections``."""
TOO_MANY: Final = 1_000
RETRY_AFTER_S: Final = 1.0
"""The ``Retry-After`` of an overloaded node's refusal."""
SECONDS: Final = 10.0
WAIT_S: Final = 50
REST_S: Final = 3.0
"""How long nodes are watched before and after a sudden event."""


def nothing(_nodes: Nodes, watch: Watch) -> str:
    """Apply no load, as a baseline."""
    watch.begin()
    time.sleep(SECONDS)
    return "for comparison"


def rivals(nodes: Nodes, watch: Watch) -> str:
    """Queue ten owners for each of a thousand held locks, and then release the locks."""
    counts: Counter[str] = Counter()
    places, locks = addresses(nodes), [f"wanted-{n}" for n in range(WANTED)]

    async def want(number: int) -> None:
        asker, lock = await connect_to(places[number % len(places)]), locks[number // RIVALS]
        what, token = await acquire(asker, lock, f"rival-{number % RIVALS}", WAIT_S)
        counts[what] += 1
        if token:
            await release(asker, lock, token)
        asker.transport.close()

    async def go() -> None:
        first = await connect_to(places[0])
        tokens = [(await acquire(first, lock, "first", 0))[1] for lock in locks]
        watch.begin()
        async with asyncio.TaskGroup() as group:
            async for number in paced(RIVALS * WANTED, SECONDS):
                group.create_task(want(number))
            async for number in paced(WANTED, SECONDS):
                await release(first, locks[number], tokens[number])

    uvloop.run(go())
    return format_counts(counts)


def burst(route: str, nodes: Nodes, watch: Watch) -> str:
    """A thousand jobs request 64 held locks at once: any one of them, or all as a group.

    When all have queued, the holder releases the locks, and each job releases what it is granted.
    """
    counts: Counter[str] = Counter()
    places, locks = addresses(nodes), [f"{route}-pool-{n}" for n in range(POOL)]

    async def work(asker: HttpConnection, owner: str) -> None:
        while True:
            what, path = await acquire_several(asker, route, locks, owner, BURST_WAIT_S)
            counts[what] += 1
            if what not in RETRIED:
                break
            await asyncio.sleep(RETRY_AFTER_S)
        if path:
            await delete(asker, path)
        asker.transport.close()

    async def go() -> str:
        first = await connect_to(places[0])
        _, path = await acquire_several(first, "locks", locks, "first", 0)
        askers = [await connect_to(places[number % len(places)]) for number in range(JOBS)]
        watch.begin()
        began_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            jobs = [group.create_task(work(one, f"job-{n}")) for n, one in enumerate(askers)]

            def have_all_queued() -> bool:
                return waiting(nodes) + sum(job.done() for job in jobs) >= JOBS

            await asyncio.to_thread(until, have_all_queued, "all have queued", BURST_WAIT_S)
            queued_s = time.monotonic() - began_s
            await delete(first, path)
        return f"{format_counts(counts)}; all had queued after {queued_s:.1f} s"

    return uvloop.run(go())


def impatient(nodes: Nodes, watch: Watch) -> str:
    """Run thousands of clients whose timeout is shorter than the cluster can meet for all."""
    with tempfile.TemporaryDirectory() as directory:
        crowd = Crowd(Path(directory), list(nodes.http.values()), SECONDS)
        watch.begin()
        found = crowd.ask(IMPATIENT, 0, TIMEOUT_S)
    kinds = ("done", "refused", "given_up", "errors")
    each_second = Counter({what: round(found[what] / SECONDS) for what in kinds if found[what]})
    return f"{format_counts(each_second)} a second".replace("_", " ")


def connections(nodes: Nodes, watch: Watch) -> str:
    """Fill the nodes with waiters, while more of them retry each second."""
    counts: Counter[str] = Counter()

    async def insist(address: Address, number: int) -> None:
        await asyncio.sleep(number / TOO_MANY)
        until_s = time.monotonic() + SECONDS
        while time.monotonic() < until_s:
            try:
                asker = await connect_to(address)
                lock = crowded_lock(address)
                code, _ = await acquire(asker, lock, f"excess-{number}-at-{lock}", 1)
                counts[code] += 1
                asker.transport.close()
            except OSError:
                counts["reset"] += 1
            await asyncio.sleep(RETRY_AFTER_S)

    async def go() -> None:
        places = addresses(nodes)
        async with crowded(nodes, len(places) * CONNECTIONS_MAX):
            await asyncio.sleep(SECONDS)  # until the first, short polls are over
            watch.begin()
            insisting = [insist(place, n) for place in places for n in range(TOO_MANY)]
            await asyncio.gather(*insisting)

    uvloop.run(go())
    return format_counts(counts)


def hang_ups(nodes: Nodes, watch: Watch) -> str:
    """Queue ten thousand waiters for one lock, and disconnect them at the same moment."""
    places = addresses(nodes)

    async def go() -> str:
        await acquire(await connect_to(places[0]), "one", "holder", 0)
        askers, waits = [], []
        async for number in paced(WAITERS, SECONDS):
            askers.append(await connect_to(places[number % len(places)]))
            wait = acquire(askers[-1], "one", f"waiter-{number}", WAIT_S)
            waits.append(asyncio.create_task(wait))
        queued = await asyncio.to_thread(waiting, nodes)
        watch.begin()
        await asyncio.sleep(REST_S)
        began_s = time.monotonic()
        for asker in askers:
            asker.transport.close()
        await asyncio.gather(*waits, return_exceptions=True)
        await asyncio.to_thread(until, lambda: not waiting(nodes), "all waits are over")
        took_s = time.monotonic() - began_s
        await asyncio.sleep(REST_S)
        return f"{queued:,} waited; gone after {took_s:.1f} s"

    return uvloop.run(go())
