"""The witness: a process that measures how a load affects nodes and their other clients.

``python -m benchmarks.calm.witness WHAT HOST:PORT/PID…`` watches nodes until its input closes, and
prints one JSON document. It continuously requests ``/_health`` from each node. If WHAT is
``clients``, it also acts as unrelated clients of each node, which acquire and release their own
locks on a fixed schedule. An acquire's latency counts from when it was due, so it includes any wait
for the previous response.
"""

import asyncio
import contextlib
import json
import os
import secrets
import sys
import time
from pathlib import Path
from typing import Final

import msgspec
import uvloop

from benchmarks.calm.asker import HttpConnection

CLIENTS: Final = "clients"
PROBE_S: Final = 0.02
CLIENTS_EACH: Final = 5
CYCLE_S: Final = 0.25
"""The interval at which each client starts a cycle of acquire and release."""
ANSWER_S_MAX: Final = 30.0
RETRY_DELAY_S: Final = 0.02
NICENESS: Final = -15
"""A high priority, so that the witness's own scheduling delays don't distort the figures."""


class Observations(msgspec.Struct):
    """What a witness saw; times in milliseconds."""

    pause_ms: float = 0.0
    """The longest response time of ``/_health``."""
    own_ms: float = 0.0
    """The same, without the time in which the node waited for a processor."""
    acquires_ms: list[float] = []
    refused: int = 0
    failed: int = 0


class Witness:
    """Probes one node, and uses it as an unrelated client."""

    def __init__(self, address: str, seen: Observations, stop: asyncio.Event) -> None:
        """Prepare to record observations of the node at ``HOST:PORT/PID`` in ``seen``."""
        address, _, pid = address.partition("/")
        self.host, _, self.port = address.partition(":")
        self.scheduling = Path(f"/proc/{pid}/schedstat")
        self.seen = seen
        self.stop = stop

    async def connected(self) -> HttpConnection:
        """Open a connection, retrying while a starting node refuses it."""
        while True:
            with contextlib.suppress(OSError):
                loop = asyncio.get_running_loop()
                return (await loop.create_connection(HttpConnection, self.host, int(self.port)))[1]
            await asyncio.sleep(RETRY_DELAY_S)

    def waited_ms(self) -> float:
        """Return the total time that the node's event loop has waited for a processor."""
        try:
            return int(self.scheduling.read_text().split()[1]) / 1e6
        except OSError:  # the process has exited, or this is not Linux
            return 0.0

    async def probe(self) -> None:
        asker = await self.connected()
        while not self.stop.is_set():
            waited_ms, asked_s = self.waited_ms(), time.perf_counter()
            try:
                async with asyncio.timeout(ANSWER_S_MAX):
                    await asker.ask(b"GET /_health HTTP/1.1\r\nHost: x\r\n\r\n")
            except OSError:
                asker.transport.close()
                asker = await self.connected()
            took_ms = (time.perf_counter() - asked_s) * 1e3
            self.seen.pause_ms = max(self.seen.pause_ms, took_ms)
            own_ms = took_ms - (self.waited_ms() - waited_ms)
            self.seen.own_ms = max(self.seen.own_ms, own_ms)
            await asyncio.sleep(PROBE_S)
        asker.transport.close()

    async def use(self, number: int) -> None:
        """Acquire and release one lock again and again, as somebody else would."""
        asker, lock = await self.connected(), f"unrelated-{secrets.token_hex(4)}"
        due_s = time.perf_counter() + number * CYCLE_S / CLIENTS_EACH
        while not self.stop.is_set():
            await asyncio.sleep(max(0.0, due_s - time.perf_counter()))
            try:
                async with asyncio.timeout(ANSWER_S_MAX):
                    await self.cycle(asker, lock, due_s)
            except OSError:
                self.seen.failed += 1
                asker.transport.close()
                asker = await self.connected()
            due_s += CYCLE_S
        asker.transport.close()

    async def cycle(self, asker: HttpConnection, lock: str, due_s: float) -> None:
        request = asker.requests.acquire(lock, owner="unrelated", timeout=30)
        status, answer = await asker.ask(request.encode())
        if status != 200:
            self.seen.refused += 1
            return
        self.seen.acquires_ms.append((time.perf_counter() - due_s) * 1e3)
        token = json.loads(answer)["token"]
        await asker.ask(asker.requests.release(lock, token).encode())


async def watch(what: str, addresses: list[str]) -> Observations:
    """Watch until the input closes."""
    seen, stop = Observations(), asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for address in addresses:
            witness = Witness(address, seen, stop)
            group.create_task(witness.probe())
            if what == CLIENTS:
                for number in range(CLIENTS_EACH):
                    group.create_task(witness.use(number))
        await asyncio.to_thread(sys.stdin.read)
        stop.set()
    return seen


def main() -> None:
    with contextlib.suppress(OSError):  # only root may
        os.nice(NICENESS)
    sys.stdout.buffer.write(msgspec.json.encode(uvloop.run(watch(sys.argv[1], sys.argv[2:]))))


if __name__ == "__main__":
    main()
