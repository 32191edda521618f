"""An interrupted call leaves nothing behind in the cluster; on virtual time.

Real signals and closed sockets are tested in ``tests/integration/client/test_interrupts.py``.
"""

import asyncio
import gc
import logging
import warnings
from typing import Any

import pytest

from gorilla.client._async.calls import AsyncPlainCalls
from gorilla.client.calls import Call
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S
from gorilla.client.errors import ClosedError, LockLost, LossReason, ModeConflict, OutcomeUnknown
from tests.support.client.memory import Fate, MemoryClient, client, holders, tasks
from tests.support.service.node import Node, on_virtual_time


class Program(MemoryClient, AsyncPlainCalls):
    """An in-memory client that also has the low-level calls."""


def waiting(one: MemoryClient, lock: str = "db") -> int:
    return len(one.io.node.replica.table._state.waiters.queue(lock))


async def cancel_and_wait(task: "asyncio.Task[Any]") -> None:
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@pytest.mark.parametrize(("wait", "after_s", "keys"), [(0, 2, 1), (20, 0.5, 3), (20, 2, 2)])
@on_virtual_time
async def test_grant_to_a_cancelled_acquire_is_released(wait: float, after_s: float, keys: int):
    one = MemoryClient(Node())
    one.io.fate = lambda _call: Fate.SLOW
    task = asyncio.ensure_future(one.lock("db", timeout=600, wait=wait).acquire())
    await asyncio.sleep(after_s)
    assert len(holders(one)) == 1

    one.io.fate = lambda _call: Fate.SERVED
    await cancel_and_wait(task)

    await one._registry.cleanup.wait()
    assert holders(one) == []
    assert tasks() == set()
    assert len({call.key for call in one.io.sent if call.method == "POST"}) == keys
    await (await one.lock("db", timeout=600).acquire()).release()


@on_virtual_time
async def test_cleanup_does_not_release_a_lock_that_the_same_owner_reacquires_at_once():
    """The owner is the same, so the cluster returns one hold for both requests."""
    one = MemoryClient(Node())
    one.io.fate = lambda _call: Fate.SLOW
    lock = one.lock("db", timeout=600)
    task = asyncio.ensure_future(lock.acquire())
    await asyncio.sleep(1)
    owner = one._registry.owners._tasks[task].identity
    one.io.fate = lambda _call: Fate.SLOW
    await cancel_and_wait(task)

    held = await one.lock("db", timeout=600, owner=owner).acquire()

    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(60)
    assert holders(one) == [owner]
    held.check()
    await held.release()


@on_virtual_time
async def test_delayed_release_does_not_end_the_next_hold_of_the_same_owner():
    one = MemoryClient(Node())
    lock = one.lock("db", timeout=600)
    first = await lock.acquire()
    number = first.fencing_token
    one.io.fate = lambda call: Fate.SILENT if call.method == "DELETE" else Fate.SERVED
    with pytest.raises(OutcomeUnknown):
        await first.release()
    late = [call for call in one.io.sent if call.method == "DELETE"][-1]
    one.io.fate = lambda _call: Fate.SERVED

    again = await lock.acquire()
    await one.io._serve(late)

    assert holders(one) == [again.owner]
    assert again.fencing_token > number
    await again.status()
    await again.release()


@on_virtual_time
async def test_delayed_group_release_does_not_end_a_reacquired_lock():
    one = MemoryClient(Node())
    both = await one.locks(["a", "db"], timeout=600).acquire()
    one.io.fate = lambda call: Fate.SILENT if call.method == "DELETE" else Fate.SERVED
    with pytest.raises(OutcomeUnknown):
        await both.release()
    late = one.io.sent[-1]
    one.io.fate = lambda _call: Fate.SERVED

    again = await one.lock("db", timeout=600).acquire()
    await one.io._serve(late)

    assert holders(one) == [again.owner]
    await again.release()


@on_virtual_time
async def test_delayed_cleanup_does_not_end_the_next_hold_of_the_same_owner():
    one = MemoryClient(Node())
    one.io.fate = lambda _call: Fate.SLOW
    lock = one.lock("db", timeout=600)
    asyncio.get_running_loop().call_later(
        0.5, setattr, one.io, "fate", lambda c: Fate.SILENT if c.method == "DELETE" else Fate.SERVED
    )
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await lock.acquire()
    await one._registry.cleanup.wait()
    late = one.io.sent[-1]
    assert late.method == "DELETE"
    one.io.fate = lambda _call: Fate.SERVED

    again = await lock.acquire()
    await one.io._serve(late)

    assert holders(one) == [again.owner]
    await again.release()


@on_virtual_time
async def test_group_and_session_of_cancelled_calls_are_released():
    one = MemoryClient(Node())
    one.io.fate = lambda _call: Fate.SLOW
    both = asyncio.ensure_future(one.locks(["a", "b"], timeout=600).acquire())
    opened = asyncio.ensure_future(one.session(ttl=600).open())
    await asyncio.sleep(1)
    assert len(holders(one, "a") + holders(one, "b")) == 2

    one.io.fate = lambda _call: Fate.SERVED
    await cancel_and_wait(both)
    await cancel_and_wait(opened)

    await asyncio.sleep(CLEANUP_TIMEOUT_S)
    assert holders(one, "a") == holders(one, "b") == []
    ended = [call for call in one.io.sent if call.method == "DELETE" and "sessions" in call.path]
    assert len(ended) == 1
    assert tasks() == set()


@on_virtual_time
async def test_cancelled_waiter_leaves_the_queue_and_is_granted_nothing():
    one = MemoryClient(Node())
    first = await one.lock("db", timeout=60).acquire()
    second = asyncio.ensure_future(one.lock("db", timeout=600, wait=30).acquire())
    await asyncio.sleep(1)
    assert waiting(one) == 1

    await cancel_and_wait(second)

    await asyncio.sleep(0.1)
    assert waiting(one) == 0
    await first.release()
    assert holders(one) == []
    assert tasks() == set()


@on_virtual_time
async def test_cancellation_during_the_status_read_after_a_wait_releases_the_grant():
    one = MemoryClient(Node())
    first = await one.lock("db", timeout=60).acquire()
    second = asyncio.ensure_future(one.lock("db", timeout=30, wait=60).acquire())
    await asyncio.sleep(3.5)
    one.io.fate = lambda call: Fate.SILENT if call.method == "GET" else Fate.SERVED
    await first.release()
    await asyncio.sleep(1)
    assert len(holders(one)) == 1

    await cancel_and_wait(second)

    await asyncio.sleep(CLEANUP_TIMEOUT_S)
    assert holders(one) == []


@on_virtual_time
async def test_delayed_cleanup_of_a_cancelled_wait_spares_the_next_hold_of_its_task():
    one = MemoryClient(Node())
    first = await one.lock("db", timeout=60, owner="first").acquire()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.3):
            await one.lock("db", timeout=30, wait=60).acquire()
    await first.release()
    # The pause between the cleanup's requests ends late, as in an event loop that was blocked.
    one.io.pause = lambda seconds: asyncio.sleep(seconds + 2 * CLEANUP_TIMEOUT_S)

    async with one.lock("db", timeout=30) as held:
        await asyncio.sleep(2 * CLEANUP_TIMEOUT_S)
        assert holders(one) == [held.owner]


@on_virtual_time
async def test_cancelled_release_is_completed_in_the_background():
    one = MemoryClient(Node())
    held = await one.lock("db", timeout=600).acquire()

    def first_is_silent(call: Call[Any]) -> Fate:
        one.io.fate = lambda _call: Fate.SERVED
        return Fate.SILENT

    one.io.fate = first_is_silent
    releasing = asyncio.ensure_future(held.release())
    await asyncio.sleep(0.5)
    assert len(holders(one)) == 1
    await cancel_and_wait(releasing)

    await asyncio.sleep(CLEANUP_TIMEOUT_S)
    assert holders(one) == []
    assert tasks() == set()
    with pytest.raises(LockLost) as after:
        held.check()
    assert after.value.reason is LossReason.RELEASED


@on_virtual_time
async def test_cleanup_gives_up_quickly_without_a_response(caplog: pytest.LogCaptureFixture):
    one = MemoryClient(Node())
    one.io.fate = lambda _call: Fate.SILENT
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    task = asyncio.ensure_future(one.lock("db", timeout=600, wait=30).acquire())
    await asyncio.sleep(1)
    with caplog.at_level(logging.WARNING):
        await cancel_and_wait(task)
        await one._registry.cleanup.wait()

    assert tasks() == set()
    assert loop.time() - began_s == pytest.approx(1 + CLEANUP_TIMEOUT_S, abs=0.1)
    assert caplog.records == []


@on_virtual_time
async def test_closing_a_client_waits_for_pending_cleanups_and_closes_its_sessions():
    one = MemoryClient(Node())
    one.io.fate = lambda _call: Fate.SLOW
    task = asyncio.ensure_future(one.lock("db", timeout=600, wait=30).acquire())
    await asyncio.sleep(1)
    one.io.fate = lambda _call: Fate.SERVED
    session = await one.session(ttl=600).open()
    inside = await session.lock("a").acquire()
    await cancel_and_wait(task)

    await one.close()

    assert holders(one) == holders(one, "a") == []
    assert tasks() == set()
    for held in (session, inside):
        with pytest.raises(LockLost) as after:
            held.check()
        assert after.value.reason is LossReason.RELEASED


@on_virtual_time
async def test_lock_granted_while_the_client_is_closing_is_released():
    one = MemoryClient(Node())
    one.io.fate = lambda call: Fate.SLOW if call.method == "POST" else Fate.SERVED
    task = asyncio.ensure_future(
        MemoryClient.lock(one, "db", timeout=600).acquire(),
    )
    await asyncio.sleep(4)
    await one.close()

    assert holders(one) == []
    held = await task
    assert not held._hold.is_held


@on_virtual_time
async def test_lock_granted_after_close_began_releasing_raises_and_is_released():
    one = MemoryClient(Node())
    held = await one.lock("other", timeout=600).acquire()
    one.io.fate = lambda call: Fate.SLOW
    task = asyncio.ensure_future(one.lock("db", timeout=600).acquire())
    await asyncio.sleep(1)

    await one.close()

    with pytest.raises(ClosedError):
        await task
    assert holders(one) == holders(one, held.resource) == []


@on_virtual_time
async def test_unreleased_lock_ends_with_its_session_without_a_warning():
    one = MemoryClient(Node())
    async with one.session(ttl=15) as session:
        held = await session.lock("a", timeout=10).acquire()
    assert holders(one, "a") == []

    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        del held
        gc.collect()

    assert warned == []
    await asyncio.sleep(11)
    assert tasks() == set()


@pytest.mark.parametrize("lose", ["forgotten", "lost", "unreleased"])
@on_virtual_time
async def test_reacquiring_a_lock_that_was_never_released_gets_a_new_fencing_token(lose: str):
    """The earlier holder may still be writing somewhere with the old fencing token."""
    one = MemoryClient(Node())
    lock = one.lock("db", timeout=30)
    held = await lock.acquire()
    number, owner = held.fencing_token, held.owner
    if lose == "forgotten":
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            del held
            gc.collect()
    elif lose == "lost":
        one.io.fate = lambda call: Fate.UNANSWERED if call.method == "PUT" else Fate.SILENT
        await asyncio.sleep(31)
        assert held.lost is not None
    else:
        one.io.fate = lambda _call: Fate.SILENT
        with pytest.raises(OutcomeUnknown):
            await held.release()
    one.io.fate = lambda _call: Fate.SERVED
    assert holders(one) == [owner], "it is left over"

    again = await lock.acquire()

    assert again.owner == owner
    assert again.fencing_token > number
    assert holders(one) == [owner]
    await again.release()


@pytest.mark.parametrize("after_s", [0.2, 3])
@on_virtual_time
async def test_cancelled_waiter_does_not_block_the_next_acquire(after_s: float):
    one = MemoryClient(Node())
    first = await one.lock("db", timeout=60).acquire()
    second = asyncio.ensure_future(one.lock("db", timeout=600, wait=30).acquire())
    await asyncio.sleep(after_s)
    await cancel_and_wait(second)
    await asyncio.sleep(0.05)

    await first.release()
    third = await asyncio.ensure_future(one.lock("db", timeout=60).acquire())

    await asyncio.sleep(CLEANUP_TIMEOUT_S)
    assert holders(one) == [third.owner]
    await third.release()
    assert tasks() == set()


async def leave_unconfirmed_hold(one: MemoryClient, wanted: Any) -> int:
    """Acquire and then release with an unknown outcome; return the leftover's fencing token."""
    held = await wanted.acquire()
    number: int = held.fencing_token
    one.io.fate = lambda _call: Fate.SILENT
    with pytest.raises(OutcomeUnknown):
        await held.release()
    one.io.fate = lambda _call: Fate.SERVED
    return number


@on_virtual_time
async def test_leftover_lock_can_be_reacquired_as_part_of_a_group():
    one = client()
    number = await leave_unconfirmed_hold(one, one.lock("a", timeout=600))
    assert len(holders(one, "a")) == 1

    async with one.locks(["a", "b"], timeout=30) as both:
        assert both.fencing_tokens["a"] > number
        assert holders(one, "a") == holders(one, "b") == [both.owner]

    assert holders(one, "a") == holders(one, "b") == []
    assert tasks() == set()


@on_virtual_time
async def test_locks_of_an_interrupted_group_can_be_reacquired_singly_or_in_another_group():
    one = client()
    await leave_unconfirmed_hold(one, one.locks(["a", "b", "c"], timeout=600))

    async with one.locks(["c", "b"], timeout=30) as two:
        assert set(two.fencing_tokens) == {"b", "c"}
        async with one.lock("a", timeout=30) as last:
            assert last.fencing_token > 0
    assert holders(one, "a") == holders(one, "b") == holders(one, "c") == []


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"mode": "shared"}, {}),
        ({}, {"mode": "shared"}),
        ({"limit": 3}, {"limit": 3, "wait": 1}),
    ],
)
@on_virtual_time
async def test_own_leftover_hold_in_another_mode_causes_no_conflict(
    before: dict[str, Any], after: dict[str, Any]
):
    one = client()
    number = await leave_unconfirmed_hold(one, one.lock("a", timeout=600, **before))

    async with one.lock("a", timeout=30, **after) as held:
        assert held.fencing_token > number
        assert holders(one, "a") == [held.owner]
    assert holders(one, "a") == []


@on_virtual_time
async def test_unreleased_lock_of_an_explicitly_named_owner_causes_a_mode_conflict():
    """Another program may hold the lock under that owner name."""
    one = client()
    await leave_unconfirmed_hold(one, one.lock("a", timeout=600, owner="anna"))
    with pytest.raises(ModeConflict):
        await one.lock("a", timeout=30, owner="anna", mode="shared").acquire()
    assert holders(one, "a") == ["anna"]


@on_virtual_time
async def test_hold_of_another_owner_with_another_limit_still_conflicts():
    one = client()
    async with one.lock("a", timeout=60, limit=2):
        with pytest.raises(ModeConflict):
            await asyncio.ensure_future(one.lock("a", timeout=60, limit=3).acquire())


@pytest.mark.parametrize("kind", ["generated owner", "named owner", "plain call"])
@on_virtual_time
async def test_wait_that_is_cancelled_between_two_polls_leaves_the_queue(kind):
    one = Program(Node(), wait_slice_s=1)
    first = await one.lock("db", timeout=60).acquire()
    options = {"timeout": 30, "wait": 60} | ({} if kind == "generated owner" else {"owner": "job"})
    second = asyncio.ensure_future(
        one.acquire("db", **options)
        if kind == "plain call"
        else one.lock("db", **options).acquire()
    )
    await asyncio.sleep(0.5)
    one.io.fate = lambda _call: Fate.NOT_SENT
    await asyncio.sleep(1)
    assert waiting(one) == 1

    one.io.fate = lambda _call: Fate.SERVED
    await cancel_and_wait(second)
    await asyncio.sleep(0.1)

    assert waiting(one) == 0
    await first.release()
    await one._registry.cleanup.wait()
    assert holders(one) == []
