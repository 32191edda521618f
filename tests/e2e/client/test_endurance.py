"""Stress tests with many holds: no lock is ever held twice, and nothing leaks.

What is promised, and which test shows it: ``BEHAVIOURS.md``. `make
test-client-stress` and `make test-client-soak` run the same for longer.
"""

import asyncio
import threading
import time
from pathlib import Path

import pytest
import uvloop

from gorilla.client import AsyncClient, LockHeld
from tests.support.client.cluster import Place, cluster, extended, face, new_name, place
from tests.support.client.faces import open_client
from tests.support.cluster.nodes import Nodes
from tests.support.selection import sized
from tests.support.stress.double_holds import (
    CertainSpan,
    find_falling_tokens,
    overlaps,
    run_stress_test,
)
from tests.support.stress.interrupts import run_stress_test as run_interrupt_test
from tests.support.stress.soak import FACES, Figures, leaks
from tests.support.waiting import eventually

__all__ = ["cluster", "face", "place"]
pytestmark = pytest.mark.e2e

STRESS_S = sized(8.0, 12.0)
INTERRUPTS_S = sized(3.0, 6.0)
CYCLES = sized(150, 300)
MANY = 10_000
MANY_LEASE_S = 30


async def test_mutual_exclusion_holds_under_injected_faults(place: Place, tmp_path: Path):
    found = await run_stress_test(place, tmp_path, STRESS_S, seed=5)

    print(f"\n{found.holds} holds; ends {dict(found.ends)}; faults {dict(found.faults)}")
    assert found.wrong == []
    assert found.holds > 10
    assert {one.actor.split("-")[0] for spans in found.spans.values() for one in spans} == {
        "blocking",
        "async",
    }
    assert any(found.admitted.values())


async def test_no_lock_stays_held_whenever_a_program_is_interrupted(place: Place):
    urls = [place.nodes.url(name) for name in place.names]

    found = await asyncio.to_thread(run_interrupt_test, urls, INTERRUPTS_S, 5)

    print(f"\n{found.ends}; {len(found.late)} ran out by themselves")
    assert found.wrong == []
    assert found.ends["signals"]["interrupted"] > 0
    assert found.ends["tasks"]["cancelled"] > 0


def test_checkers_detect_overlapping_holds_and_falling_fencing_tokens():
    one = CertainSpan("anna", 1, 10.0, 12.0)
    two = CertainSpan("bert", 2, 11.0, 11.5)
    later = CertainSpan("carla", 2, 12.5, 13.0)

    assert len(list(overlaps("db", [two, one], 1))) == 1
    assert list(overlaps("db", [one, two], 2)) == list(overlaps("db", [one, later], 1)) == []
    assert len(list(overlaps("db", [one, two, CertainSpan("d", 3, 11.1, 14.0)], 2))) == 1
    assert len(list(find_falling_tokens("db", [one, two, later]))) == 1
    assert list(find_falling_tokens("db", [one, two])) == []


@pytest.mark.in_turn("face")
async def test_many_holds_leak_no_resources(face: str, place: Place):
    urls = [place.nodes.url(name) for name in place.names]

    _, warm, end = await asyncio.to_thread(FACES[face], urls, CYCLES)

    print(f"\n{warm}\n{end}")
    assert leaks(warm, end) == []


@pytest.mark.long  # a large size
async def test_ten_thousand_locks_are_kept_alive_by_few_threads_and_released_on_close(
    face: str, tmp_path: Path
):
    def acquire(client, number: int):
        return client.lock(f"many/{number}", timeout=MANY_LEASE_S).acquire()

    nodes = Nodes(tmp_path, 1)
    try:
        nodes.start()
        await nodes.until_ready()
        url, before = nodes.url(nodes.names[0]), Figures.now(0, 0.0, 0)
        async with open_client(face, url, attempt_s=None, deadline_s=None) as one:
            began_s = time.monotonic()
            held = [await one(lambda c, n=n: acquire(c, n)) for n in range(MANY)]
            acquired_s, cpu_s = time.monotonic(), time.process_time()
            threads = tasks = 0
            while time.monotonic() < acquired_s + 1.2 * MANY_LEASE_S:
                own = [thread for thread in threading.enumerate() if "gorilla" in thread.name]
                threads = max(threads, len(own))
                tasks = max(tasks, len(asyncio.all_tasks()))
                await asyncio.sleep(0.1)
            cpu_share = (time.process_time() - cpu_s) / (time.monotonic() - acquired_s)
            lost = sum(lock.lost is not None for lock in held)
            end = Figures.now(MANY, 0.0, 0)  # idle connections are kept for longer than this
            sockets = end.sockets - before.sockets
            closing_s = time.monotonic()
        print(
            f"\n{face}: acquired in {acquired_s - began_s:.0f} s; {threads} threads, "
            f"{tasks} tasks, {sockets} connections, {end.resident_kib - before.resident_kib} KiB, "
            f"{cpu_share:.0%} of a core; closed in {time.monotonic() - closing_s:.1f} s"
        )
        assert lost == 0
        assert max(threads, tasks, sockets) <= 20
        assert nodes.ask(nodes.names[0], "/api/v1/locks", 10.0)["locks"] == []
    finally:
        nodes.close()


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
async def test_async_client_works_on_asyncio_and_uvloop(loop: object, place: Place):
    lock, urls = new_name(), place.urls

    async def run() -> None:
        assert type(asyncio.get_running_loop()).__module__.startswith(loop.__module__[:6])
        async with AsyncClient(*urls) as client:
            events = client.events(prefix=lock)
            first = asyncio.ensure_future(anext(events))
            async with client.lock(lock, timeout=1) as held:
                await extended(held)
                refused = asyncio.ensure_future(client.lock(lock, timeout=1).acquire())
                with pytest.raises(LockHeld):
                    await refused
                waits = asyncio.ensure_future(client.lock(lock, timeout=9, wait=9).acquire())
                await place.until_waiting(lock)
                waits.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waits
                await eventually(first.done, "an event")
            several = [lock, f"{lock}-b"]
            # The cancelled waiter may hold the lock briefly, until its cleanup releases it.
            async with client.session(ttl=9) as one, one.locks(several, wait=9) as both:
                assert len(both.fencing_tokens) == 2
            await events.close()
        assert asyncio.all_tasks() == {asyncio.current_task()}

    def in_a_thread() -> None:
        with asyncio.Runner(loop_factory=loop) as runner:
            runner.run(run())

    await asyncio.to_thread(in_a_thread)
    assert await place.owners(lock) == []
