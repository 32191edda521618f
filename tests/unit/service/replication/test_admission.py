"""Admission control: an overloaded node still does useful work at nearly full capacity."""

import asyncio
from collections import Counter
from collections.abc import Callable

import pytest

from gorilla.domain import codec
from gorilla.service.replication.admission import (
    ADMISSION_LIMIT_MIN,
    DISCONNECTS_PER_S_THRESHOLD,
    MEASUREMENT_INTERVAL_S,
    OVERLOAD_DURATION_S,
    OVERLOAD_INITIAL_ADMISSION_LIMIT,
    AdmissionControl,
)
from tests.support.service.node import Node, acquired, on_virtual_time

CAPACITY = 200
"""Commands per second that the simulated leader can write."""

CLIENT_TIMEOUT_S = 0.4
SETTLED_S = 5.0
COUNTED_S = 5.0


class SlowLeader:
    """A leader that accepts every batch immediately, and writes at ``CAPACITY``."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._hand_over = node.consensus.submit_batch
        self._free_s = 0.0
        self.written = 0
        node.consensus.submit_batch = self.submit_batch  # type: ignore[method-assign]

    def submit_batch(self, offer: int, batch: bytes) -> bool:
        count = len(codec.decode_batch(batch).commands)
        loop = self._node.loop
        self._free_s = max(self._free_s, loop.time()) + count / CAPACITY
        loop.call_at(self._free_s, self._write, offer, batch, count)
        return True

    def _write(self, offer: int, batch: bytes, count: int) -> None:
        self.written += count
        self._hand_over(offer, batch)


async def load(node: Node, times: float, count: Callable[[str], None]) -> None:
    """Send ``times`` the leader's capacity, from clients that disconnect on a timeout."""
    loop, number = node.loop, 0
    admission = node.proposals.admission
    ends_s = loop.time() + SETTLED_S + COUNTED_S

    async def ask(name: str) -> None:
        if not admission.can_admit(node.proposals.pending, loop.time()):
            count("refused")
            return
        # As in the API, a disconnect does not cancel a command that has started.
        call = asyncio.ensure_future(acquired(node, name, name))
        done, _ = await asyncio.wait([call], timeout=CLIENT_TIMEOUT_S)
        if not done:
            admission.record_hang_up(loop.time())
        count("done" if done else "given up")
        await call

    async with asyncio.TaskGroup() as group:
        while loop.time() < ends_s:
            group.create_task(ask(f"n{number}"))
            number += 1
            await asyncio.sleep(1 / (times * CAPACITY))


@pytest.mark.parametrize("times", [0.8, 2, 4, 10])
def test_useful_throughput_stays_near_capacity_under_overload(times: float) -> None:
    @on_virtual_time
    async def test() -> None:
        node = Node()
        leader = SlowLeader(node)
        counts: Counter[str] = Counter()
        counted_from_s = node.loop.time() + SETTLED_S

        def count(what: str) -> None:
            if node.loop.time() >= counted_from_s:
                counts[what] += 1

        await load(node, times, count)

        possible = min(times, 1) * CAPACITY * COUNTED_S
        assert counts["done"] >= 0.9 * possible, counts
        if times < 1:
            assert not counts["refused"] + counts["given up"]
        # Refused requests cause no writes.
        assert leader.written <= CAPACITY * (SETTLED_S + COUNTED_S + 1)

    test()


def admission_after(moments: list[tuple[float, float, int]]) -> AdmissionControl:
    admission = AdmissionControl(10_000)
    for now_s, took_s, pending in moments:
        admission.record_latency(now_s, took_s, pending)
    return admission


def test_infrequent_commands_do_not_lower_the_concurrency_limit() -> None:
    rare = [(10.0 * n, 0.01, pending) for n in range(100) for pending in (3, 2, 1)]
    assert not admission_after(rare).is_limiting


def test_a_single_latency_spike_does_not_lower_the_concurrency_limit() -> None:
    quick = [(n / 1_000, 0.005, 10) for n in range(1_000)]
    after = [(3.0, 2.0 - n / 1_000, 200 - n) for n in range(190)]
    quick_again = [(3.0 + n / 1_000, 0.005, 10) for n in range(1_000)]
    assert not admission_after(quick + after + quick_again).is_limiting


def test_sustained_high_latency_lowers_the_concurrency_limit_until_latency_recovers() -> None:
    slow = [(n / 100, 1.0, 100) for n in range(300)]
    quick = [(3 + n / 100, 0.01, 2) for n in range(10_000)]
    assert admission_after(slow).limit == 49
    assert admission_after(slow + quick[:20]).is_limiting
    assert not admission_after(slow + quick).is_limiting


def test_an_idle_period_resets_the_concurrency_limit() -> None:
    stood = admission_after([(n / 100, 1.0, 100 if n < 299 else 1) for n in range(300)])
    assert not stood.can_admit(500, 3.0)
    # Slots reserved by slow clients don't count as work.
    stood.reserved = 100
    assert stood.can_admit(0, 4.0)
    assert stood.can_admit(500, 4.0)


def test_a_burst_after_an_idle_period_does_not_lower_the_concurrency_limit() -> None:
    alone = [(0.0, 0.01, 1)]
    # The first outcomes arrive after all requests were sent, mostly at once.
    slow = [(10.05, 0.05, 500)] + [(10.3 + n / 1_000, 0.3, 499 - n) for n in range(30)]
    quick = [(10.4 + n / 2_000, 0.4, 469 - n) for n in range(469)]
    assert not admission_after(alone + slow + quick).is_limiting


def test_disconnecting_clients_lower_the_target_latency() -> None:
    admission = AdmissionControl(10_000)
    for _ in range(DISCONNECTS_PER_S_THRESHOLD):
        admission.record_hang_up(0.0)
    for n in range(300):
        admission.record_latency(n * MEASUREMENT_INTERVAL_S / 10, 0.2, 20)
    assert admission.limit == ADMISSION_LIMIT_MIN


def test_many_clients_disconnecting_unserved_lower_the_concurrency_limit_temporarily() -> None:
    admission = AdmissionControl(10_000)
    admission.record_disconnects_before_read(5.0, DISCONNECTS_PER_S_THRESHOLD - 1)
    assert not admission.is_limiting
    admission.record_disconnects_before_read(5.0, DISCONNECTS_PER_S_THRESHOLD)
    assert admission.can_admit(OVERLOAD_INITIAL_ADMISSION_LIMIT - 1, 5.5)
    assert not admission.can_admit(OVERLOAD_INITIAL_ADMISSION_LIMIT, 5.5)
    # An idle period proves nothing here: all requests may still be unread.
    assert admission.can_admit(0, 5.5)
    assert admission.is_limiting
    assert admission.can_admit(0, 5.0 + OVERLOAD_DURATION_S + 2 * MEASUREMENT_INTERVAL_S)
    assert not admission.is_limiting


def test_occasional_disconnects_do_not_lower_the_target_latency() -> None:
    admission = AdmissionControl(10_000)
    for n in range(100):
        admission.record_hang_up(n / 2)
    assert admission.clients_await_responses(50.0)


def test_last_tenth_of_the_capacity_is_reserved_for_lock_holders() -> None:
    admission = AdmissionControl(100)
    assert admission.can_admit(89, 0.0)
    assert not admission.can_admit(90, 0.0)
