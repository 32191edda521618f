"""Holders that are paused past their timeout lose updates, unless the store checks fencing tokens.

This is the experiment that Jepsen made with the locks of etcd 3.4.3. Processes add numbers to a set
by reading it, working a little, and writing it back, all under a lock. Now and then, one is stopped
between its read and its write. ``make test-paused-holders`` prints the table of docs/safety.md.
"""

import asyncio
import contextlib
import json
import os
import signal
import sys

import pytest

from gorilla.client import AsyncClient
from gorilla.client.fencing import FencingGuard
from tests.support.cluster.nodes import Nodes

# Long: repeats pauses until it has figures; the conformance suite pauses holders, too.
pytestmark = [pytest.mark.e2e, pytest.mark.long]

PAUSES = int(os.environ.get("GORILLA_TEST_ROUNDS", "2"))
WORKERS, TIMEOUT_S, PAUSE_S, DELAY_S = 5, 2, 4, 5
READS_BETWEEN_PAUSES = 10

WORKER = f"""
import itertools, json, logging, os, sys, time
from gorilla.client import Client, GorillaError

def store(*request):
    print(json.dumps(request), flush=True)
    return json.loads(sys.stdin.readline())

logging.disable(logging.WARNING)
lock, *endpoints = sys.argv[1:]
with Client(endpoints) as client:
    for number in itertools.count():
        try:
            with client.lock(lock, timeout={TIMEOUT_S}, wait=60) as held:
                token = held.fencing_token
                numbers = store(token, None)
                time.sleep(0.1)
                if numbers is not None:
                    store(token, [*numbers, f"{{os.getpid()}}-{{number}}"])
        except GorillaError:
            continue  # it learns of the loss only after its write
"""


class Store:
    """The set, which the workers read and write through their pipes; it also pauses them."""

    def __init__(self, guard: FencingGuard | None) -> None:
        self.numbers: list[str] = []
        self.acknowledged: set[str] = set()
        self.refused = 0
        self.is_over = asyncio.Event()
        self._guard = guard
        self._reads = self._pauses = 0
        self._is_pausing = False

    async def serve(self, worker: asyncio.subprocess.Process) -> None:
        was_paused = False
        while line := await worker.stdout.readline():
            token, written = json.loads(line)
            worker.stdin.write(json.dumps(self._answer(token, written)).encode() + b"\n")
            if was_paused:  # this is its late write
                was_paused = self._is_pausing = False
                if self._pauses == PAUSES:
                    self.is_over.set()
            elif written is None and not self._is_pausing:
                self._reads += 1
                was_paused = self._reads % READS_BETWEEN_PAUSES == 0
                if was_paused:
                    await self._pause(worker)

    def _answer(self, token: int, written: list[str] | None) -> list[str] | None:
        if self._guard is not None and not self._guard.try_admit("set", token):
            self.refused += 1
            return None
        if written is not None:
            self.numbers = written
            self.acknowledged.add(written[-1])
        return self.numbers

    async def _pause(self, worker: asyncio.subprocess.Process) -> None:
        self._is_pausing = True
        self._pauses += 1
        worker.send_signal(signal.SIGSTOP)
        await asyncio.sleep(PAUSE_S)
        worker.send_signal(signal.SIGCONT)


async def experiment(lock: str, urls: list[str], guard: FencingGuard | None) -> tuple[int, int]:
    """Return the number of acknowledged updates that are lost, and that of refused requests."""
    store, pipes = (
        Store(guard),
        {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE},
    )
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(WORKERS):
            command = (sys.executable, "-c", WORKER, lock, *urls)
            worker = await asyncio.create_subprocess_exec(*command, **pipes)
            stack.push_async_callback(worker.communicate)
            stack.callback(worker.kill)
            serving = asyncio.ensure_future(store.serve(worker))
            stack.push_async_callback(asyncio.gather, serving, return_exceptions=True)
            stack.callback(serving.cancel)
        await asyncio.wait_for(store.is_over.wait(), 60 + 30 * PAUSES)
    lost = len(store.acknowledged - set(store.numbers))
    print(f"| {lock} | {PAUSES} | {len(store.acknowledged)} | {lost} | {store.refused} |")
    return lost, store.refused


async def test_paused_holders_lose_updates_without_fencing_or_a_lock_delay(tmp_path):
    nodes = Nodes(tmp_path)
    urls = [nodes.url(name) for name in nodes.names]
    try:
        nodes.start()
        await nodes.until_ready()
        async with AsyncClient(urls) as client:
            await client.policies.set("lock delay", lock_delay=DELAY_S)
        print("\n| protection | pauses | acknowledged updates | lost | refused |")
        unprotected = await experiment("none", urls, None)
        fenced = await experiment("fencing tokens", urls, FencingGuard())
        delayed = await experiment("lock delay", urls, None)
    finally:
        nodes.close()

    assert unprotected[0] > 0
    assert fenced[0] == 0 < fenced[1]
    assert delayed[0] == 0
