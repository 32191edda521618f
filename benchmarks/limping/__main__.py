"""Measures what one limping node costs the clients of the other two: ``make bench-limping``.

Each row gets three new nodes on this machine, with their default settings. One of them then limps:
each of its syncs takes 0.6 s longer, or its link to the other nodes carries only 4 kB/s in one
direction. Both services are slowed by the same means, from outside.

At each of the other two nodes, a client starts an acquire and release of a fresh lock every 40 ms,
without waiting for earlier ones. Twenty holders, which know only those two nodes, keep locks with a
timeout of 10 s. Six clients, two at each of the three nodes, take turns at one lock and hold it for
20 ms; they move to another node if theirs fails them. Only the grants of the four that began at
the other nodes count.

All figures cover the whole time of the fault, from its start.
"""

import argparse
import asyncio
import contextlib
import logging
import math
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple

import aiohttp

from benchmarks.limping.disks import Disk, build_program
from benchmarks.limping.links import Links
from benchmarks.limping.services import TIMEOUT_S, LimpingEtcd, LimpingGorilla, Service
from benchmarks.machine import description, fdatasync_ms
from benchmarks.peers.clusters import NODES, READY_S_MAX, find_etcd
from benchmarks.started import add_directory_option, defer_interrupts, run_in_directory, say

SYNC_DELAY_S = 0.6
LINK_BYTES_PER_S = 4_000
BEGIN_S = 0.04
ACQUIRE_S_MAX = 5.0
"""An acquire that takes longer counts as failed."""
HOLDERS = 20
CONTENDERS_PER_NODE = 2

SERVICES = {"gorilla": ("Gorilla", LimpingGorilla), "etcd": ("etcd", LimpingEtcd)}
HEADINGS = (
    "what limps", "service", "acquire, median", "99th percentile", "failed acquires",
    "grants of one lock per second", "locks lost",
)  # fmt: skip

Spawn = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]


class Fault(NamedTuple):
    title: str
    hits_leader: bool = False
    part: Literal["disk", "downlink", "uplink"] | None = None


FAULTS = {
    "none": Fault("nothing"),
    "follower-disk": Fault("a follower's disk", part="disk"),
    "follower-link": Fault("the link to a follower", part="downlink"),
    "leader-disk": Fault("the leader's disk", hits_leader=True, part="disk"),
    "leader-link": Fault("the link from the leader", hits_leader=True, part="uplink"),
}


@dataclass
class Result:
    """What the clients of the other nodes saw during the fault."""

    begun: int = 0
    latencies_s: list[float] = field(default_factory=list)
    """Of the acquires that succeeded."""
    grants_per_s: float = 0.0
    lost: int = 0

    def format_cells(self) -> list[str]:
        return [
            self._format_percentile(0.5),
            self._format_percentile(0.99),
            f"{100 * (1 - len(self.latencies_s) / self.begun):.1f} %",
            f"{self.grants_per_s:.1f}",
            f"{self.lost} of {HOLDERS}",
        ]

    def _format_percentile(self, share: float) -> str:
        """Failed acquires rank last, so that a service can't look fast by failing."""
        rank, ordered = math.ceil(share * self.begun), sorted(self.latencies_s)
        return f"{ordered[rank - 1] * 1e3:,.0f} ms" if rank <= len(ordered) else "failed"


def main() -> int:
    """Measure and print; returns the exit code."""
    arguments = parse()
    if "etcd" in arguments.services:
        find_etcd()
    logging.getLogger("gorilla.client").setLevel(logging.CRITICAL)  # lost locks are counted
    return run_in_directory(partial(measure, arguments), arguments.directory)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.limping",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    parser.add_argument("--services", nargs="+", choices=SERVICES, default=list(SERVICES))
    parser.add_argument("--seconds", type=float, default=20, help="of each fault (default 20)")
    add_directory_option(parser)
    arguments = parser.parse_args()
    if not 1 <= arguments.seconds <= 300:
        parser.error("--seconds must be from 1 to 300")
    return arguments


def measure(arguments: argparse.Namespace, directory: Path) -> None:
    program = build_program(directory)
    print(f"{description()}; fdatasync {fdatasync_ms(directory):.2f} ms (median)", flush=True)
    rows = [HEADINGS, ("---", "---", *["---:"] * (len(HEADINGS) - 2))]
    for fault in (FAULTS[name] for name in arguments.faults):
        for title, kind in (SERVICES[name] for name in arguments.services):
            place = directory / str(len(rows))
            place.mkdir()
            disks = [Disk(program, place / f"syncs-{node}") for node in range(NODES)]
            links = Links(NODES)
            service = kind(place, disks, links)
            result = asyncio.run(measure_fault(service, disks, links, fault, arguments.seconds))
            rows.append((fault.title, title, *result.format_cells()))
            say(", ".join(rows[-1]))
    print("", *(f"| {' | '.join(row)} |" for row in rows), sep="\n")


async def measure_fault(
    service: Service, disks: list[Disk], links: Links, fault: Fault, seconds: float
) -> Result:
    result, grants_s = Result(), []
    async with running(service, links) as spawn:
        leader = await service.leader()
        follower = next(name for name in service.names if name != leader)
        victim = leader if fault.hits_leader else follower
        others = [name for name in service.names if name != victim]
        contenders = [
            spawn(service.contend(name, partial(record_time, grants_s if name in others else [])))
            for name in service.names * CONTENDERS_PER_NODE
        ]
        holders = await start_holders(service, others, spawn)

        node, began_s = service.names.index(victim), time.monotonic()
        count_effects = begin_fault(fault, disks[node], links, node)
        session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))
        async with session, asyncio.TaskGroup() as cycles:
            while time.monotonic() < began_s + seconds:
                for name in others:
                    cycles.create_task(run_cycle(service, session, name, result))
                await asyncio.sleep(BEGIN_S)
            result.grants_per_s = sum(at_s > began_s for at_s in grants_s) / seconds
            result.lost = sum(holder.done() for holder in holders)

        for client in (*holders, *contenders):
            if client.done():
                client.result()  # a client that crashed must not count as a result
        if fault.part and not count_effects():
            raise SystemExit(f"{fault.title} was not slowed down, so there is no result")
    return result


@contextlib.asynccontextmanager
async def running(service: Service, links: Links) -> AsyncIterator[Spawn]:
    """Run the nodes and their links; yield a function that starts a client for as long."""
    clients: list[asyncio.Task[None]] = []

    def spawn(client: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        clients.append(asyncio.create_task(client))
        return clients[-1]

    async with links.serve(lambda: [process.pid for process in service.processes.values()]):
        try:
            with defer_interrupts():
                for name in service.names:
                    service.start(name)
            yield spawn
        finally:
            for client in clients:
                client.cancel()
            for name in service.processes:
                service.kill(name)
            await asyncio.gather(*clients, return_exceptions=True)


async def start_holders(
    service: Service, names: list[str], spawn: Spawn
) -> list[asyncio.Task[None]]:
    """Start the holders, spread over the interval at which they extend their locks."""
    holders = []
    for number in range(HOLDERS):
        acquired = asyncio.Event()
        holders.append(spawn(service.hold(names[:: 1 if number % 2 else -1], acquired.set)))
        await asyncio.wait_for(acquired.wait(), READY_S_MAX)
        await asyncio.sleep(TIMEOUT_S / 3 / HOLDERS)
    return holders


def begin_fault(fault: Fault, disk: Disk, links: Links, node: int) -> Callable[[], int]:
    """Let a node limp; return a function that counts the syncs or bytes that were delayed."""
    if fault.part is None:
        return lambda: 0
    if fault.part == "disk":
        disk.set_delay(SYNC_DELAY_S)
        return disk.count_delayed_syncs
    line = (links.uplinks if fault.part == "uplink" else links.downlinks)[node]
    line.bytes_per_s = LINK_BYTES_PER_S
    return lambda: line.delayed_bytes


async def run_cycle(
    service: Service, session: aiohttp.ClientSession, name: str, result: Result
) -> None:
    """Acquire and release a fresh lock, and record the acquire's latency if it succeeds."""
    began_s, successes_s = time.monotonic(), []
    result.begun += 1
    with contextlib.suppress(aiohttp.ClientError, TimeoutError):
        async with asyncio.timeout(ACQUIRE_S_MAX):
            await service.cycle(session, name, partial(record_time, successes_s))
    if successes_s:
        result.latencies_s.append(successes_s[0] - began_s)


def record_time(times_s: list[float]) -> None:
    times_s.append(time.monotonic())


if __name__ == "__main__":
    sys.exit(main())
