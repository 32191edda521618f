"""The keeper extends many holds together, without one hold affecting another."""

import asyncio
import contextvars
import random
import threading
import time
from collections.abc import Callable
from math import nan
from typing import Any

import pytest

from gorilla.client._sync.keeper import POOL_STALL_CHECK_INTERVAL_S, ThreadLeaseKeeper
from gorilla.client.calls import Call, locks
from gorilla.client.core.batch import BATCH_PATH, BatchBuilder, BatchSender
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S
from gorilla.client.core.extension import RELEASE_TIMEOUT_S
from gorilla.client.core.hold import HoldBase
from gorilla.client.core.keeper import BATCHES_IN_FLIGHT_MAX, UNBATCHED_CALLS_IN_FLIGHT_MAX
from gorilla.client.core.ports import HttpResponse, run_now
from gorilla.client.core.retry import EndpointSelector, Requester
from gorilla.client.errors import (
    InvalidRequest,
    LockLost,
    LossReason,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from gorilla.client.settings import ClientSettings
from gorilla.wire.fields import BODY_BYTES_MAX
from gorilla.wire.operations import OPERATIONS_MAX
from gorilla.wire.problems import ProblemCode
from tests.support.client.memory import Fate, MemoryClient, client, force, holders, tasks
from tests.support.client.scripted import ScriptedIo, lost, ok, page, problem, refused
from tests.support.service.node import on_virtual_time

HOLDS = 50


async def acquire_many(one: MemoryClient, count: int = HOLDS, over_s: float = 9.0) -> list[Any]:
    """Acquire ``count`` locks, spread evenly over ``over_s`` seconds."""
    held = []
    for number in range(count):
        held.append(await one.lock(f"shard/{number}", timeout=30, owner="me").acquire())
        await asyncio.sleep(over_s / count)
    one.io.sent.clear()
    return held


def sent(one: MemoryClient, what: str) -> int:
    return sum(
        call.path == BATCH_PATH if what == "batch" else call.method == what for call in one.io.sent
    )


@on_virtual_time
async def test_many_holds_are_extended_by_few_batch_requests():
    one = client()
    held = await acquire_many(one)

    await asyncio.sleep(300)

    assert all(lock.remaining() > 17 for lock in held)
    assert sent(one, "PUT") == 0
    assert sent(one, "batch") <= 30 * 5
    await release(held)
    assert tasks() == set()


async def release(held: list[HoldBase]) -> None:
    for lock in held:
        await lock._release_hold()


@on_virtual_time
async def test_single_hold_is_extended_without_a_batch():
    one = client()
    [held] = await acquire_many(one, 1)

    await asyncio.sleep(100)

    assert {call.method for call in one.io.sent} == {"PUT"}
    assert len(one.io.sent) in {9, 10, 11}
    await release([held])


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.LOST, Fate.UNANSWERED, Fate.SILENT])
@on_virtual_time
async def test_extensions_of_a_lost_batch_are_retried_and_no_lock_is_lost(fate: Fate):
    one = client()
    held = await acquire_many(one)
    numbers = [lock.fencing_token for lock in held]
    left = [6]

    def sometimes(call: Call[Any]) -> Fate:
        if call.path == BATCH_PATH and left[0]:
            left[0] -= 1
            return fate
        return Fate.SERVED

    one.io.fate = sometimes
    await asyncio.sleep(100)

    assert left == [0]
    assert [lock.fencing_token for lock in held] == numbers
    await release(held)


@on_virtual_time
async def test_loss_of_one_hold_is_reported_and_the_others_stay_held():
    one = client()
    held = await acquire_many(one)
    await force(one, "shard/7")

    await asyncio.sleep(60)

    lost = held.pop(7)
    assert lost.lost.reason is LossReason.NOT_FOUND
    with pytest.raises(LockLost):
        await lost.release()
    assert all(lock.remaining() > 17 for lock in held)
    await release(held)


def answer_batches(one: MemoryClient, answer: HttpResponse) -> None:
    """Respond to all batch requests with a fixed response, bypassing the node."""
    send = one.io.send

    async def send_others(endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        if call.path != BATCH_PATH:
            return await send(endpoint, call, timeout_s)
        one.io.sent.append(call)
        return answer

    one.io.send = send_others


@pytest.mark.parametrize("answer", [problem(ProblemCode.NOT_FOUND), page(403)])
@on_virtual_time
async def test_node_or_proxy_without_batch_support_gets_individual_requests(answer: HttpResponse):
    one = client()
    answer_batches(one, answer)
    held = await acquire_many(one)

    await asyncio.sleep(70)

    assert all(lock.remaining() > 17 for lock in held)
    # A batch is tried once a minute, perhaps first while the locks were acquired.
    assert 1 <= sent(one, "batch") <= 4
    assert sent(one, "PUT") >= 4 * HOLDS
    await one.close()
    assert [holders(one, lock.resource) for lock in held] == [[]] * HOLDS


@on_virtual_time
async def test_holds_fall_back_to_single_calls_when_batches_fail_with_internal_errors():
    one = client()
    answer_batches(one, problem(ProblemCode.INTERNAL))
    held = await acquire_many(one, 2, over_s=0.0)

    await asyncio.sleep(70)

    assert all(lock.remaining() > 17 for lock in held)
    await release(held)


@pytest.mark.parametrize("timeout_s", [0, -1, nan])
@on_virtual_time
async def test_extension_with_an_invalid_timeout_loses_no_lock(timeout_s: float):
    one = client()
    held = await acquire_many(one, 2, over_s=0.0)

    with pytest.raises(InvalidRequest):
        await held[0].extend(timeout_s)
    await asyncio.sleep(70)

    assert all(lock.remaining() > 17 for lock in held)
    await release(held)


@on_virtual_time
async def test_internal_error_for_one_hold_stops_neither_other_holds_nor_its_on_lost(
    caplog: pytest.LogCaptureFixture,
):
    one, losses = client(), list[LockLost]()
    broken = await one.lock("broken", timeout=30, on_lost=losses.append).acquire()
    other = await one.lock("other", timeout=30).acquire()
    broken._hold.timeout_s = 0.0

    await asyncio.sleep(31)

    assert [error.resource for error in losses] == ["broken"]
    assert other.remaining() > 17
    assert "ZeroDivisionError" in caplog.text
    await other.release()


@on_virtual_time
async def test_releasing_a_hold_during_its_batch_does_not_affect_the_other_holds():
    one = client()
    held = await acquire_many(one, over_s=0.0)
    one.io.fate = lambda call: Fate.SLOW if call.path == BATCH_PATH else Fate.SERVED
    while not sent(one, "batch"):
        await asyncio.sleep(0.01)

    gone, kept = held[::2], held[1::2]
    await asyncio.gather(*(lock.release() for lock in gone))
    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(40)

    assert [holders(one, lock.resource) for lock in gone] == [[]] * len(gone)
    assert all(lock.remaining() > 17 for lock in kept)
    await release(kept)
    assert tasks() == set()


@on_virtual_time
async def test_a_short_hold_costs_two_requests_and_no_task():
    one = client()
    for _ in range(100):
        async with one.lock("db", timeout=3_600):
            assert tasks() == set()
            await asyncio.sleep(0.1)

    assert [call.method for call in one.io.sent] == ["POST", "DELETE"] * 100
    assert len(one._registry.keeper._heap) <= 2


@on_virtual_time
async def test_holds_that_exceed_one_batch_are_all_extended_and_released_on_close():
    one = client()
    held = await acquire_many(one, OPERATIONS_MAX + 50, over_s=0.0)
    await asyncio.sleep(15)
    assert all(lock.remaining() > 17 for lock in held)

    await one.close()

    assert [call.path for call in one.io.sent] == [BATCH_PATH] * 4
    assert not any(holders(one, lock.resource) for lock in held)
    assert tasks() == set()


@on_virtual_time
async def test_time_that_close_needs_to_stop_very_many_holds_does_not_count_as_silence():
    one = client()
    held = await acquire_many(one, over_s=0.0)
    remove = one._registry.keeper.remove

    def remove_as_slowly_as_thousands(scheduled_hold: Any) -> None:
        one.io.clock_skew_s += 1.2 * RELEASE_TIMEOUT_S / HOLDS
        remove(scheduled_hold)

    one._registry.keeper.remove = remove_as_slowly_as_thousands

    await one.close()

    assert not any(holders(one, lock.resource) for lock in held)


@on_virtual_time
async def test_hanging_requests_of_long_leases_are_bounded_and_do_not_delay_a_short_lease():
    one = client()
    long = [await one.locks([f"long/{n}"], timeout=300).acquire() for n in range(HOLDS)]
    short = await one.locks(["short"], timeout=1).acquire()
    hanging = {lock.token for lock in long}
    one.io.fate = lambda call: (
        Fate.SILENT if call.path.rpartition("/")[2] in hanging else Fate.SERVED
    )

    await asyncio.sleep(120)

    short.check()
    assert (
        UNBATCHED_CALLS_IN_FLIGHT_MAX <= len(tasks()) <= UNBATCHED_CALLS_IN_FLIGHT_MAX + 1 < HOLDS
    )
    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(10)
    assert all(lock.remaining() > 280 for lock in long)
    await one.close()


@on_virtual_time
async def test_every_loss_is_reported_on_time_while_no_node_responds():
    one, loop = client(), asyncio.get_running_loop()
    told: list[float] = []

    async def on_lost(_error: LockLost) -> None:
        told.append(loop.time())
        await asyncio.sleep(60)

    began_s = loop.time()
    held = [
        await one.locks([f"{n}"], timeout=30, on_lost=on_lost).acquire()
        for n in range(UNBATCHED_CALLS_IN_FLIGHT_MAX + BATCHES_IN_FLIGHT_MAX)
    ]
    one.io.fate = lambda _call: Fate.SILENT
    await asyncio.sleep(100)

    assert told == [pytest.approx(began_s + 30, abs=0.1)] * len(held)
    assert tasks() == set()


@on_virtual_time
async def test_slow_on_extended_delays_no_extension_and_missed_calls_are_coalesced():
    one = client()
    calls, may_end = [], asyncio.Event()

    async def on_extended(_held: object) -> None:
        calls.append(1)
        await may_end.wait()

    slow = await one.lock("slow", timeout=30, on_extended=on_extended).acquire()
    other = await one.lock("other", timeout=30).acquire()
    await asyncio.sleep(105)
    assert min(slow.remaining(), other.remaining()) > 17
    assert len(calls) == 1

    may_end.set()
    await asyncio.sleep(0.01)
    assert len(calls) == 2
    await one.close()


@on_virtual_time
async def test_a_callback_sees_the_context_of_the_task_that_acquired():
    one, job = client(), contextvars.ContextVar[str]("job")
    seen = []

    async def acquire(name: str) -> Any:
        job.set(name)
        return await one.lock(
            name, timeout=30, on_extended=lambda _: seen.append(job.get())
        ).acquire()

    held = await asyncio.gather(acquire("a"), acquire("b"))
    await asyncio.sleep(11)

    assert sorted(seen) == ["a", "b"]
    await release(held)


@on_virtual_time
async def test_an_explicit_extension_waits_for_an_in_flight_batch_that_extends_the_same_lock():
    one = client()
    held = await acquire_many(one, 2, over_s=0.0)
    one.io.fate = lambda call: Fate.SLOW if call.path == BATCH_PATH else Fate.SERVED
    while not sent(one, "batch"):
        await asyncio.sleep(0.01)

    await held[0].extend(timeout=100)
    await asyncio.sleep(10)

    assert (await held[0].status()).timeout == pytest.approx(90, abs=1)
    assert sent(one, "PUT") <= 2, "nothing was repeated"
    await release(held)


@on_virtual_time
async def test_close_releases_holds_with_unanswered_extensions():
    one = client()
    held = await acquire_many(one, over_s=0.0)
    one.io.fate = lambda _call: Fate.UNANSWERED
    while not sent(one, "batch"):
        await asyncio.sleep(0.01)
    one.io.fate = lambda _call: Fate.SERVED

    await one.close()

    assert not any(holders(one, lock.resource) for lock in held)
    assert sent(one, "DELETE") == 0


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.SILENT])
@on_virtual_time
async def test_close_without_a_cluster_takes_one_release_deadline_for_all_holds(
    fate: Fate, caplog: pytest.LogCaptureFixture
):
    one, loop = client(), asyncio.get_running_loop()
    held = await acquire_many(one, over_s=0.0)
    one.io.fate = lambda _call: fate
    began_s = loop.time()

    await one.close()

    assert loop.time() - began_s == pytest.approx(RELEASE_TIMEOUT_S, abs=0.1)
    assert caplog.text.count("could not be released when its client was closed") == len(held)


@on_virtual_time
async def test_close_returns_within_its_deadline_when_the_cluster_responds_slowly():
    one, loop = client(), asyncio.get_running_loop()
    held = [await one.locks([f"{n}"], timeout=600).acquire() for n in range(HOLDS)]
    send = one.io.send

    async def send_slowly(endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        await asyncio.sleep(0.5)
        return await send(endpoint, call, timeout_s)

    async def gather_as_the_blocking_client(works: Any) -> None:
        for work in works:
            await work()

    one.io.send = send_slowly
    one._registry.keeper.gather = gather_as_the_blocking_client
    began_s = loop.time()

    await one.close()

    assert loop.time() - began_s == pytest.approx(2 * RELEASE_TIMEOUT_S, abs=1.0)
    assert all(lock._is_lost_or_released for lock in held)


@on_virtual_time
async def test_cancelled_close_still_releases_all_locks():
    one = client()
    held = await acquire_many(one, over_s=0.0)
    one.io.fate = lambda _call: Fate.SILENT
    closing = asyncio.ensure_future(one.close())
    await asyncio.sleep(1)
    one.io.fate = lambda _call: Fate.SERVED

    closing.cancel()
    await asyncio.sleep(CLEANUP_TIMEOUT_S)

    assert closing.cancelled()
    assert not any(holders(one, lock.resource) for lock in held)


@on_virtual_time
async def test_lease_much_shorter_than_requested_is_due_for_extension_before_it_expires():
    one = client()
    lock = await one.lock("short", timeout=3_600, owner="me").acquire()
    lock._hold.expires_s = lock._hold.sent_s + 5.0
    now_s = one.io.now_s()

    due_s = one._registry.keeper._extension_due_s(lock._kept)

    assert now_s < due_s < now_s + 5.0
    await lock.release()


@on_virtual_time
async def test_sessions_are_batched_but_groups_are_not():
    one = client()
    held = [await one.locks([name], timeout=30).acquire() for name in "ab"]
    held += [await one.session(30).open() for _ in range(2)]
    one.io.sent.clear()

    await asyncio.sleep(11)

    assert (sent(one, "PUT"), sent(one, "batch")) == (2, 1)
    await release(held)


# The threads of the blocking client


def run_jobs(count: int, work: Callable[[], object]) -> None:
    """Make a keeper run ``count`` callbacks that are due at once."""
    urls = ("http://a",)
    endpoints = EndpointSelector(urls, random.Random(1))
    keeper = ThreadLeaseKeeper(Requester(ScriptedIo([]), endpoints, ClientSettings(endpoints=urls)))
    ended = threading.Semaphore(0)

    async def job() -> None:
        work()

    for _ in range(count):
        keeper._start_job(job, ended.release, None, is_callback=True)
    assert all(ended.acquire(timeout=30) for _ in range(count))
    run_now(keeper.close())


def test_thread_pool_grows_for_many_briefly_blocking_jobs():
    threads = set()

    def block_briefly() -> None:
        threads.add(threading.current_thread())
        time.sleep(POOL_STALL_CHECK_INTERVAL_S / 4)

    run_jobs(400, block_briefly)

    assert len(threads) >= 8


def test_context_variables_do_not_leak_between_callbacks_on_the_same_thread():
    job, seen = contextvars.ContextVar("job", default="none"), []

    def look_and_set() -> None:
        seen.append(job.get())
        job.set("another's")

    run_jobs(20, look_and_set)

    assert seen == ["none"] * 20


# One batch


def test_batch_respects_the_operation_and_size_limits():
    batch = BatchBuilder()
    fitted = [batch.add(locks.extend(f"a{n}", "token", 30)) for n in range(OPERATIONS_MAX + 1)]
    assert fitted == [True] * OPERATIONS_MAX + [False]

    large = BatchBuilder()
    while large.add(locks.extend("ü" * 200, "token", 30)):
        continue
    body = large.call().body
    assert body is not None
    assert BODY_BYTES_MAX - 3_000 < len(body) <= BODY_BYTES_MAX


def outcomes(answer: Any, count: int) -> tuple[list[Any], bool]:
    """Batch ``count`` releases; return their outcomes, and whether the endpoint was demoted."""
    urls = ("http://a", "http://b")
    endpoints = EndpointSelector(urls, random.Random(1))
    first = endpoints.order()[0]
    sender = BatchSender(Requester(ScriptedIo([answer]), endpoints, ClientSettings(endpoints=urls)))
    calls = [locks.release(f"a{number}", "token") for number in range(count)]
    return list(run_now(sender.send(calls, 5.0))), endpoints.order()[0] != first


def test_each_call_of_a_batch_has_its_own_outcome():
    answers = [
        problem(ProblemCode.LOCK_NOT_FOUND),
        problem(ProblemCode.NO_QUORUM),
        problem(ProblemCode.OUTCOME_UNKNOWN),
        problem(ProblemCode.FORBIDDEN),
    ]
    results = [b'{"status":%d,"retryAfter":2,"body":%b}' % (x.status, x.body) for x in answers]

    found, moves_on = outcomes(ok(b'{"results":[{"status":204},%b]}' % b",".join(results)), 5)

    done, gone, not_done, unknown, to_repeat_alone = found
    assert done.value is None
    assert isinstance(gone, NotFound)
    assert isinstance(not_done, Unavailable)
    assert not_done.refusal.retry_after_s == 2
    assert isinstance(unknown, OutcomeUnknown)
    assert to_repeat_alone is None
    assert moves_on


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        (refused(), Unavailable),
        (problem(ProblemCode.NO_QUORUM), Unavailable),
        (lost(), OutcomeUnknown),
        (page(503), OutcomeUnknown),
        (ok(b'{"results":[{"status":204}]}'), OutcomeUnknown),
    ],
)
def test_failed_batch_has_an_unknown_outcome_unless_it_certainly_had_no_effect(
    answer: Any, kind: type
):
    found, moves_on = outcomes(answer, 2)

    assert [type(outcome) for outcome in found] == [kind] * 2
    assert moves_on
