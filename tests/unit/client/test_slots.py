"""The client numbers its writes, and uses a slot for one call at a time; on virtual time."""

import asyncio
import contextlib
import gc
import os
import re
import sys
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from gorilla.client.calls import Call, call as calls, locks
from gorilla.client.core.batch import BATCH_PATH
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import send_with_retries
from gorilla.client.errors import GorillaError, LockLost, OutcomeUnknown, Unavailable
from gorilla.wire.idempotency import number_key
from gorilla.wire.lock_requests import AcquireBody
from gorilla.wire.problems import ProblemCode as Code
from tests.support.client.memory import Fate, MemoryClient, client, force, holders
from tests.support.client.scripted import ScriptedIo, lost, ok, problem
from tests.support.service.node import on_virtual_time
from tests.unit.client.test_retry import KEY_TABLE_FULL, A, endpoints, send_call, write


@pytest.fixture(autouse=True)
def _new_pool_without_garbage_collection() -> Iterator[None]:
    """A busy program collects old garbage rarely, so no slot may depend on that."""
    calls._forget_slots()
    gc.disable()
    yield
    gc.enable()


class Unrecorded(list[Call[Any]]):
    """Stands in for the record of sent calls, which would keep their slots in use."""

    def append(self, _call: Call[Any], /) -> None:  # type: ignore[explicit-override]
        pass


def new_client(**settings: Any) -> MemoryClient:
    one = client(**settings)
    one.io.sent = Unrecorded()
    return one


def records(one: MemoryClient) -> int:
    return one.io.node.replica.table.idempotency_key_count


def slot_of(call: Call[Any]) -> tuple[str, int]:
    found = re.search(r";slot=(.+);seq=(\d+)$", call.key or "")
    assert found
    return found[1], int(found[2])


async def write_other_calls(one: MemoryClient, count: int = 5) -> None:
    """Use the most recently freed slots for other calls."""
    for call in [write() for _ in range(count)]:
        with contextlib.suppress(GorillaError):
            await one._requester.value(call)


async def overtake_as_a_clone(one: MemoryClient) -> None:
    """Use every slot of this process with a higher number."""
    for slot in list(calls._slots):
        with contextlib.suppress(GorillaError):
            await one._requester.value(locks.release("a", "t", number_key("clone", slot, 10**6)))


def test_key_has_the_instance_then_a_random_part_then_the_slot_and_its_next_number():
    def key(**options: Any) -> str:
        return str(locks.acquire("a", AcquireBody(owner="o", timeout=1), **options).key)

    first = re.fullmatch(r"([\w-]{12});slot=([\w-]{24});seq=1", key())
    second = re.fullmatch(r"instance=i;([\w-]{12});slot=([\w-]{24});seq=2", key(instance="i"))

    assert first
    assert second
    assert first[1] != second[1]
    assert first[2] == second[2]
    assert key(key="mine", instance="i") == "mine"


def test_most_recently_freed_slot_is_reused_first_and_few_are_retained(monkeypatch):
    monkeypatch.setattr(calls, "_FREE_SLOTS_MAX", 3)
    burst = [write() for _ in range(10)]
    slots = [slot_of(call)[0] for call in burst]
    while burst:
        del burst[0]

    burst = [write() for _ in range(4)]

    assert [slot_of(call) for call in burst[:3]] == [(slot, 2) for slot in slots[:-4:-1]]
    assert slot_of(burst[3])[1] == 1
    assert len(calls._slots) == 4


def test_threads_never_share_a_slot_or_a_number():
    used: list[tuple[str, int]] = []
    in_use: dict[str, object] = {}
    shared = []

    def work() -> None:
        for _ in range(2_000):
            call = write()
            used.append(found := slot_of(call))
            shared.append(in_use.setdefault(found[0], call) is not call)
            del in_use[found[0]], call

    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        sys.setswitchinterval(interval_s)

    assert not any(shared)
    assert len(set(used)) == 8_000
    assert len(dict(used)) <= 4


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_uses_no_slot_of_its_parent():
    inherited = [write() for _ in range(4)]
    parents = {slot_of(call)[0] for call in inherited}
    del inherited[:2]

    if (child := os.fork()) == 0:
        try:
            own = [write()]
            inherited.clear()
            own += [write() for _ in range(4)]
            os._exit(len(parents & {slot_of(call)[0] for call in own}))
        finally:
            os._exit(99)

    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


@on_virtual_time
async def test_records_do_not_grow_with_calls_even_if_the_program_keeps_holds_and_errors():
    one, kept = new_client(), list[object]()
    await one._requester.value(locks.acquire("busy", AcquireBody(owner="rival", timeout=3_000)))

    for _ in range(10):
        async with one.lock("db", timeout=3) as held:
            await asyncio.sleep(5)
            await held.save_checkpoint(1)
        async with one.session(3) as session, session.lock("db"), one.locks(["a", "b"], timeout=3):
            await asyncio.sleep(5)
        await one._requester.value(locks.acquire("db", AcquireBody(owner="me", timeout=9)))
        async with one.lock("db", timeout=9, owner="me", reuse=True):
            pass
        with pytest.raises(LockLost) as loss:
            async with one.lock("db", timeout=9):
                await force(one)
        kept += [held, session, loss]
        for wait in (0, 100):
            with pytest.raises(GorillaError) as refusal:
                await one.lock("busy", timeout=9, wait=wait).acquire()
            kept.append(refusal)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(one.lock("busy", timeout=9, wait=9).acquire(), 2)
        await asyncio.sleep(2 * CLEANUP_TIMEOUT_S)

    assert records(one) <= 4


@on_virtual_time
async def test_hold_that_is_lost_in_a_batch_does_not_keep_the_slots_of_that_batch():
    one = new_client()
    held = [await one.lock(f"shard/{number}", timeout=30).acquire() for number in range(20)]

    for number in range(10):
        await force(one, f"shard/{number}")
        await asyncio.sleep(15)

    assert [bool(lock.lost) for lock in held] == [True] * 10 + [False] * 10
    assert records(one) <= 20 + 10
    await one.close()


@pytest.mark.parametrize("count", [1, 3], ids=["alone", "in a batch"])
@on_virtual_time
async def test_unanswered_extension_keeps_its_slot_until_it_is_resent(count):
    one = new_client()
    held = [
        await one.lock(f"shard/{n}", timeout=30, extend=count > 1).acquire() for n in range(count)
    ]
    one.io.fate = lambda call: Fate.SERVED if call.method == "DELETE" else Fate.UNANSWERED
    if count == 1:
        with pytest.raises(OutcomeUnknown):
            await held[0].extend()
    else:
        await asyncio.sleep(15)
    assert all(lock._extension.unanswered for lock in held)

    await write_other_calls(one)
    one.io.fate = lambda _call: Fate.SERVED

    for lock in held:
        await lock.extend()
        await lock.release()


@on_virtual_time
async def test_failed_release_keeps_its_slot_until_the_program_repeats_it():
    one = new_client()
    held = await one.lock("db", timeout=600).acquire()
    one.io.fate = lambda _call: Fate.UNANSWERED
    with contextlib.suppress(OutcomeUnknown):
        await held.release()
    gc.collect()
    one.io.fate = lambda _call: Fate.SERVED

    await write_other_calls(one)

    await held.release()
    assert held.lost is None


@on_virtual_time
async def test_cancelled_acquire_keeps_its_slot_until_it_is_undone():
    one, keys = new_client(), list[str | None]()

    def fate(call: Call[Any]) -> Fate:
        if call.method != "POST":
            return Fate.SERVED
        keys.append(call.key)
        return {1: Fate.SLOW, 2: Fate.SILENT}.get(len(keys), Fate.SERVED)

    one.io.fate = fate
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(one.lock("db", timeout=600).acquire(), 1)
    gc.collect()

    others = [write() for _ in range(5)]

    assert not any(slot_of(call)[0] in str(keys[0]) for call in others)
    await asyncio.sleep(2 * CLEANUP_TIMEOUT_S)
    assert keys[1] == keys[0]
    assert holders(one) == []


@on_virtual_time
async def test_calls_and_batches_that_a_clone_overtakes_go_on_in_new_slots():
    one = new_client()
    await write_other_calls(one)
    await overtake_as_a_clone(one)

    held = [await one.lock(f"shard/{number}", timeout=30).acquire() for number in range(3)]
    await asyncio.sleep(15)
    await overtake_as_a_clone(one)
    one.io.fate = lambda _call: Fate.NOT_SENT
    await asyncio.sleep(8)
    assert all(isinstance(lock.trouble, Unavailable) for lock in held)
    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(60)

    for lock in held:
        await lock.release()


@on_virtual_time
async def test_superseded_release_that_an_earlier_request_may_have_done_stays_unknown():
    one = new_client()
    held = await one.lock("db", timeout=600).acquire()
    one.io.fate = lambda _call: Fate.UNANSWERED
    with pytest.raises(OutcomeUnknown):
        await held.release()
    one.io.fate = lambda _call: Fate.SERVED

    await overtake_as_a_clone(one)

    with pytest.raises(OutcomeUnknown, match="request_superseded"):
        await held.release()


@on_virtual_time
async def test_superseded_extension_that_an_earlier_batch_may_have_done_stays_unknown():
    one = new_client()
    held = [await one.lock(f"shard/{number}", timeout=30).acquire() for number in range(3)]
    one.io.fate = lambda call: Fate.UNANSWERED if call.path == BATCH_PATH else Fate.SERVED
    await asyncio.sleep(12)
    await overtake_as_a_clone(one)
    one.io.fate = lambda _call: Fate.SERVED

    await asyncio.sleep(10)

    assert all(isinstance(lock.trouble, OutcomeUnknown) and not lock.lost for lock in held)
    await one.close()


def test_renumbered_call_is_resent_under_its_new_key_and_keeps_its_instance():
    call = locks.acquire("a", AcquireBody(owner="o", timeout=1), instance="i")
    io = ScriptedIo([problem(Code.REQUEST_SUPERSEDED), lost()])

    for _ in range(2):
        with pytest.raises(OutcomeUnknown):
            send_call(io, call)  # type: ignore[arg-type]

    [key] = {attempt.call.key for attempt in io.attempts[1:]}
    assert str(key).startswith("instance=i;")
    assert slot_of(call)[0] not in str(key)


def test_with_a_full_key_table_only_calls_in_new_slots_lose_their_keys():
    nodes, io = endpoints(A), ScriptedIo([KEY_TABLE_FULL, ok()])
    earlier, unanswered = write(), write()
    with pytest.raises(OutcomeUnknown):
        send_call(ScriptedIo([lost()]), unanswered)
    run_now(send_with_retries(io, nodes, write(), 15.0))
    del earlier

    for call in (write(), write(), unanswered):
        run_now(send_with_retries(io, nodes, call, 15.0))

    assert [bool(attempt.call.key) for attempt in io.attempts[2:]] == [True, False, True]
