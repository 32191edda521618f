"""One client process of the stress test for leaked locks, interrupted at random moments.

``python -m tests.support.stress.interrupts_program KIND SEED SECONDS URL…`` prints its counters of
outcomes at the end, and stays alive until its input closes. Any lock that its client still extends
then, although no block is running, has leaked.
"""

import asyncio
import contextlib
import itertools
import json
import math
import os
import random
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from gorilla.client import AsyncClient, Client, GorillaError, LockLost

LEASE_S = 2.0
WAIT_S = 1.0
FORKED_S = 20.0
THREADS = 4
TASKS = 6
PAUSE_S_MAX = 0.005


class Alarm(BaseException):
    """The exception that the signal handler raises."""


class Blocks:
    """Tracks the running blocks of one exclusive lock, and counts overlapping holds."""

    def __init__(self, ends: Counter[str]) -> None:
        self._ends = ends
        self._mutex = threading.Lock()
        self._held: dict[Any, float] = {}
        self._robbed_s = 0.0

    @contextlib.contextmanager
    def robs(self) -> Iterator[None]:
        """Mark a forced release, which the current holder notices only later."""
        self._robbed_s = math.inf
        try:
            yield
        finally:
            self._robbed_s = time.monotonic()

    @contextlib.contextmanager
    def certain(self, held: Any, asked_s: float) -> Iterator[None]:
        with self._mutex:
            others = [
                one
                for one, since_s in self._held.items()
                if not one._is_lost_or_released and since_s > self._robbed_s
            ]
            self._ends["WRONG two at once"] += not held._is_lost_or_released and bool(others)
            self._held[held] = asked_s
        try:
            yield
        finally:
            with self._mutex:
                del self._held[held]


def usual_hold_s(client: Client) -> float:
    """Return the usual duration of a hold here (seconds), within which interruptions must fall."""
    began_s = time.monotonic()
    for _ in range(10):
        with client.lock(f"cut/{os.getpid()}", timeout=LEASE_S):
            time.sleep(0)
    return (time.monotonic() - began_s) / 10


def choose_lock(client: Any, rng: random.Random, name: str) -> Any:
    """Return a random lock, group, semaphore, election or session."""
    return rng.choice([
        lambda: client.lock(name, timeout=LEASE_S),
        lambda: client.lock("cut/all", timeout=LEASE_S, wait=WAIT_S),
        lambda: client.locks([name, f"{name}-b"], timeout=LEASE_S),
        lambda: client.semaphore("cut/places", limit=3, timeout=LEASE_S, wait=WAIT_S),
        lambda: client.lock(name, timeout=LEASE_S, mode="shared"),
        lambda: client.election(name, timeout=LEASE_S),
        lambda: client.session(ttl=LEASE_S),
    ])()  # fmt: skip


def use(client: Any, rng: random.Random, name: str) -> None:
    """Acquire and release a random kind of lock once, through a random style of call."""
    wish, pause_s = choose_lock(client, rng, name), rng.uniform(0, PAUSE_S_MAX)
    if not hasattr(wish, "acquire"):
        with wish as session, session.lock(name):
            time.sleep(pause_s)
    elif rng.random() < 0.6:
        with wish:
            time.sleep(pause_s)
    elif rng.random() < 0.5:
        held = wish.acquire()
        try:
            time.sleep(pause_s)
        finally:
            held.release()
    elif wish.acquire():
        try:
            time.sleep(pause_s)
        finally:
            wish.release()


class InterruptTimer:
    """A timer whose signal handler raises at a random moment, and sometimes again soon after."""

    def __init__(self, rng: random.Random, within_s: float) -> None:
        self._rng = rng
        self._within_s = within_s
        self._left = 0
        signal.signal(signal.SIGALRM, self._ring)

    def start(self) -> None:
        self._left = 2 if self._rng.random() < 0.1 else 1
        signal.setitimer(signal.ITIMER_REAL, self._rng.uniform(1e-5, self._within_s))

    def stop(self) -> None:
        self._left = 0

    def _ring(self, *_what: object) -> None:
        if self._left:
            self._left -= 1
            if self._left:
                signal.setitimer(signal.ITIMER_REAL, self._rng.uniform(1e-5, self._within_s / 8))
            raise Alarm


def is_over(until_s: float, interruptions: int) -> bool:
    """Return whether to stop; on a busy machine, allow extra time for a first interruption."""
    return time.monotonic() > until_s + (0 if interruptions else 30)


def signals(url: str, rng: random.Random, until_s: float, ends: Counter[str]) -> object:
    """Let a signal handler raise at random moments."""
    client = Client(url)
    clock = InterruptTimer(rng, 2 * usual_hold_s(client))
    kept: list[BaseException] = []

    def one(name: str) -> None:
        try:
            clock.start()
            use(client, rng, name)
            clock.stop()
            ends["held"] += 1
        except Alarm as alarm:
            # Retain the last exception and its frames, as a notebook does.
            kept[:] = [alarm]
            ends["interrupted"] += 1
            time.sleep(0)
            clock.stop()
        except GorillaError as error:
            clock.stop()
            ends[type(error).__name__] += 1

    for number in itertools.count():
        if is_over(until_s, ends["interrupted"]):
            break
        try:
            one(f"cut/signals/{os.getpid()}/{number}")
        except Alarm:
            clock.stop()
            ends["interrupted twice"] += 1
    return client, kept


class Framework:
    """Runs the two halves of a request in any of its threads."""

    def __init__(self, client: Client, ends: Counter[str]) -> None:
        self.name = f"cut/threads/{os.getpid()}"
        self.lock = client.lock(self.name, timeout=LEASE_S, wait=WAIT_S)
        self.places = client.semaphore(f"{self.name}-places", limit=3, timeout=LEASE_S, wait=WAIT_S)
        self.pools = [ThreadPoolExecutor(1) for _ in range(THREADS)]
        self._client = client
        self._blocks = Blocks(ends)
        self._ends = ends

    def _request(self, lock: Any) -> Iterator[None]:
        asked_s = time.monotonic()
        with lock as held, contextlib.ExitStack() as stack:
            if lock is self.lock:
                stack.enter_context(self._blocks.certain(held, asked_s))
            yield

    @staticmethod
    def _half(work: Iterator[None]) -> str:
        try:
            return "half" if next(work, 0) is None else "held"
        except GorillaError as error:
            return type(error).__name__

    def serve(self, rng: random.Random, until_s: float) -> None:
        """Serve requests in a loop, and force the release of some requests' locks."""
        while time.monotonic() < until_s:
            work = self._request(rng.choice([self.lock, self.places]))
            while (end := rng.choice(self.pools).submit(self._half, work).result()) == "half":
                time.sleep(rng.uniform(0, PAUSE_S_MAX))
                if rng.random() < 0.05:
                    with contextlib.suppress(GorillaError), self._blocks.robs():
                        self._client.force_release(self.name, reason="a test")
            self._ends[end] += 1


def threads(url: str, rng: random.Random, until_s: float, ends: Counter[str]) -> object:
    """Enter and exit the blocks of two shared lock objects in random threads."""
    framework = Framework(Client(url), ends)
    requests = [
        threading.Thread(target=framework.serve, args=[random.Random(rng.random()), until_s])
        for _ in range(THREADS - 1)
    ]
    for one in requests:
        one.start()
    for one in requests:
        one.join()
    return framework


def forks(url: str, rng: random.Random, until_s: float, ends: Counter[str]) -> object:
    """Fork while a lock is held; the child releases it, takes another lock, or just exits."""
    client = Client(url)
    for number in itertools.count():
        if time.monotonic() > until_s:
            break
        try:
            with client.lock(f"cut/forks/{os.getpid()}/{number}", timeout=FORKED_S) as held:
                child = os.fork()
                if child == 0:
                    _end_child(client.settings, f"cut/forks/{os.getpid()}", rng.randrange(3), held)
                os.waitpid(child, 0)
                held.extend()
            ends["held"] += 1
        except LockLost:
            ends["WRONG lost by a fork"] += 1
        except GorillaError as error:
            ends[type(error).__name__] += 1
    return client


def _end_child(settings: Any, name: str, how: int, held: Any) -> None:
    with contextlib.suppress(BaseException):
        if how == 0:
            held.release()
        if how == 1:
            with Client(settings=settings) as own, own.lock(name, timeout=LEASE_S):
                time.sleep(0)
    os._exit(0)


async def tasks(url: str, rng: random.Random, until_s: float, ends: Counter[str]) -> object:
    """Cancel tasks at random moments; some share one lock object."""
    with Client(url) as first:
        cut_s = 3 * TASKS * usual_hold_s(first)
    client, blocks = AsyncClient(url), Blocks(ends)
    name = f"cut/tasks/{os.getpid()}"
    shared = client.lock(name, timeout=LEASE_S, wait=WAIT_S)

    async def one(number: int) -> None:
        wish = shared if rng.random() < 0.4 else choose_lock(client, rng, f"{name}/{number}")
        pause_s = rng.uniform(0, PAUSE_S_MAX)
        if not hasattr(wish, "acquire"):
            async with wish as session, session.lock(f"{name}/{number}"):
                await asyncio.sleep(pause_s)
        elif rng.random() < 0.6:
            asked_s = time.monotonic()
            async with wish as held:
                with blocks.certain(held, asked_s) if wish is shared else contextlib.nullcontext():
                    await asyncio.sleep(pause_s)
        else:
            held = await wish.acquire()
            try:
                await asyncio.sleep(pause_s)
            finally:
                await held.release()

    async def one_after_the_other(actor: int) -> None:
        number = actor
        while not is_over(until_s, ends["cancelled"]):
            number += TASKS
            try:
                async with asyncio.timeout(rng.uniform(0, cut_s)):
                    await one(number)
                ends["held"] += 1
            except TimeoutError:
                ends["cancelled"] += 1
            except GorillaError as error:
                ends[type(error).__name__] += 1

    await asyncio.gather(*map(one_after_the_other, range(TASKS)))
    return client, shared


KINDS: dict[str, Callable[..., object]] = {"signals": signals, "threads": threads, "forks": forks}


async def run_tasks(*what: Any) -> None:
    kept = await tasks(*what)
    print(json.dumps(what[-1]), flush=True)
    await asyncio.to_thread(sys.stdin.read)
    os._exit(0 if kept else 1)


def main(kind: str, seed: str, seconds: str, url: str) -> None:
    ends: Counter[str] = Counter()
    what = (url, random.Random(f"{kind}-{seed}"), time.monotonic() + float(seconds), ends)
    if kind == "tasks":
        asyncio.run(run_tasks(*what))
    kept = KINDS[kind](*what)
    print(json.dumps(ends), flush=True)
    sys.stdin.read()
    # Exit without closing the client, which would release its locks.
    os._exit(0 if kept else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
