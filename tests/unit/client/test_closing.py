"""A block never succeeds after its lock was lost, or its client closed; on virtual time."""

import asyncio
import sys
from contextlib import AsyncExitStack, suppress
from typing import Any
from unittest.mock import Mock

import pytest

from gorilla.client.core.lease import Hold, LeaseState
from gorilla.client.core.shutdown import defer_cancellation_of_caller
from gorilla.client.errors import ClosedError, LockLost, LossReason, SessionLost
from tests.support.api.direct import request_json
from tests.support.client.memory import Fate, client, holders, tasks
from tests.support.service.node import on_virtual_time


async def run_block(lock: Any, form: str, may_end: asyncio.Event) -> None:
    if form == "with":
        async with lock:
            await may_end.wait()
    elif form == "decorator":
        await lock(may_end.wait)()
    elif form == "stack":
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(lock)
            await may_end.wait()
    else:
        await lock.__aenter__()
        await may_end.wait()
        await lock.__aexit__(None, None, None)


async def start_block(lock: Any, form: str = "with") -> tuple[asyncio.Task[None], asyncio.Event]:
    may_end = asyncio.Event()
    block = asyncio.ensure_future(run_block(lock, form, may_end))
    await asyncio.sleep(1)
    return block, may_end


@pytest.mark.parametrize("form", ["with", "decorator", "stack", "explicit"])
@on_virtual_time
async def test_close_fails_an_open_block_and_leaves_its_lock_until_the_block_ends(form):
    one, losses = client(), []
    lock = one.lock("db", timeout=30, once_for="today", on_lost=losses.append)
    block, may_end = await start_block(lock, form)
    other = await one.lock("other", timeout=30).acquire()

    await one.close()
    await asyncio.sleep(1)

    assert other.lost is None
    assert [loss.reason for loss in losses] == [LossReason.CLOSED]
    assert (len(holders(one)), holders(one, "other")) == (1, [])
    may_end.set()
    with pytest.raises(LockLost, match="closed"):
        await block
    assert holders(one) == []
    assert not (await request_json(one.io.node, "GET", "runs/db"))["done"]
    assert tasks() == set()


@on_virtual_time
async def test_close_cancels_the_block_of_an_election():
    one = client()
    block, _ = await start_block(one.election("db", cancel_on_lost=True))

    await one.close()

    with pytest.raises(LockLost, match="closed"):
        await asyncio.wait_for(block, 1)
    assert await one.leader("db") is None


@pytest.mark.parametrize("block_of", ["lock", "session"])
@on_virtual_time
async def test_close_ends_no_session_with_an_open_block(block_of):
    one, may_end = client(), asyncio.Event()

    async def work() -> None:
        if block_of == "session":
            async with one.session(ttl=30) as session:
                await session.lock("db").acquire()
                await may_end.wait()
        else:
            session = await one.session(ttl=30).open()
            other = await session.lock("other").acquire()
            async with session.lock("db"):
                await may_end.wait()
                assert other.lost is None

    block = asyncio.ensure_future(work())
    await asyncio.sleep(1)

    await one.close()
    await one.close()

    assert (len(holders(one)), holders(one, "other")) == (1, [])
    may_end.set()
    with pytest.raises(SessionLost if block_of == "session" else LockLost, match="closed"):
        await block
    assert holders(one) == []


@on_virtual_time
async def test_close_calls_on_lost_itself_if_no_thread_can_be_started_at_exit(monkeypatch):
    one, losses = client(), []
    block, may_end = await start_block(one.lock("db", timeout=30, on_lost=losses.append))
    monkeypatch.setattr(one._registry.keeper, "_start_job", Mock(side_effect=RuntimeError))

    await one.close()

    assert [loss.reason for loss in losses] == [LossReason.CLOSED]
    may_end.set()
    with pytest.raises(LockLost):
        await block


@on_virtual_time
async def test_no_block_starts_while_its_client_is_closing():
    one = client()
    one.io.fate = lambda call: Fate.SLOW if call.method == "POST" else Fate.SERVED
    block, _ = await start_block(one.lock("db", timeout=600))
    await asyncio.sleep(3)

    await one.close()

    assert holders(one) == []
    with pytest.raises(ClosedError):
        await asyncio.wait_for(block, 1)


def run_with_step_between_lines(action: Any, step: Any, line_number: int) -> bool:
    """Run ``step`` before a line of ``action``, as another thread may; False if there is none."""
    lines, earlier = iter(range(1_000)), sys.gettrace()

    def trace(frame: Any, event: str, _argument: object) -> Any:
        is_line = event == "line" and frame.f_code.co_filename.endswith("lease.py")
        if is_line and next(lines) == line_number:
            step()
        return trace

    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(earlier)
    return next(lines) > line_number


@pytest.mark.parametrize("interrupted", ["loss", "release"])
def test_loss_and_release_in_two_threads_agree_on_how_the_hold_ended(interrupted):
    def race(line_number: int) -> bool:
        hold, seen = Hold("db", "secret", 1, timeout_s=30, sent_s=0, expires_s=30), {}

        def lose() -> None:
            seen["loss"] = hold.lose(LossReason.NOT_FOUND)

        def release() -> None:
            hold.released()
            seen["release"] = hold.error

        action, step = (lose, release) if interrupted == "loss" else (release, lose)
        if not run_with_step_between_lines(action, step, line_number):
            return False
        assert seen["loss"] is seen["release"] is hold.error
        assert hold.standing is (LeaseState.LOST if hold.error else LeaseState.RELEASED)
        return True

    assert sum(map(race, range(30))) > 1


@on_virtual_time
async def test_close_that_is_interrupted_before_any_loss_does_not_cancel_its_own_block():
    """The block would take that cancellation for a loss, and mark its label as done."""
    one, steps = client(), []
    async with one.lock("db", timeout=30, once_for="today", cancel_on_lost=True):
        with suppress(TimeoutError), defer_cancellation_of_caller(one._registry):
            raise TimeoutError
        await asyncio.sleep(1)
        steps.append("work")

    assert steps == ["work"]


@pytest.mark.parametrize("form", ["with", "decorator", "stack", "explicit"])
@pytest.mark.parametrize("timeout_s", [None, 20])
@on_virtual_time
async def test_end_of_a_session_fails_its_open_blocks_and_leaves_only_their_locks(form, timeout_s):
    program, losses = client(), []
    options = {"timeout": timeout_s, "on_lost": losses.append}
    async with program.session(ttl=30) as session:
        first = await start_block(session.lock("db", once_for="today", **options), form)
        second = await start_block(session.locks(["a", "b"], **options), form)
        retained = await session.lock("retained", **options).acquire()
        await session.lock("forgotten").acquire()
    await asyncio.sleep(1)

    assert sorted((loss.resource, loss.reason) for loss in losses) == [
        ("a, b", LossReason.SESSION),
        ("db", LossReason.SESSION),
    ]
    assert holders(program, retained.resource) == holders(program, "forgotten") == []
    with pytest.raises(SessionLost):
        await session.lock("late").acquire()
    for name, (block, may_end) in (("db", first), ("a", second)):
        assert len(holders(program, name)) == 1
        may_end.set()
        with pytest.raises(LockLost, match="session has ended"):
            await block
        assert holders(program, name) == []
    assert not (await request_json(program.io.node, "GET", "runs/db"))["done"]
    assert not (await request_json(program.io.node, "GET", "sessions"))["sessions"]
    assert tasks() == set()


@pytest.mark.parametrize("is_own_task", [False, True])
@on_virtual_time
async def test_end_of_a_session_cancels_a_block_before_its_lock_is_free(is_own_task):
    program, holders_at_cancellation = client(), []
    session = await program.session(ttl=30).open()
    await session.lock("other").acquire()

    async def work() -> None:
        async with session.lock("db", cancel_on_lost=True):
            try:
                if is_own_task:
                    await session.end()
                await asyncio.sleep(20)
            finally:
                holders_at_cancellation.extend(holders(program))

    block = asyncio.ensure_future(work())
    await asyncio.sleep(1)
    await session.end()

    with pytest.raises(LockLost):
        await asyncio.wait_for(block, 1)
    assert holders_at_cancellation == [session.owner]
    assert holders(program) == holders(program, "other") == []


@on_virtual_time
async def test_session_of_a_closed_client_does_not_end_under_another_block():
    program = client()
    with pytest.raises(SessionLost):
        async with program.session(ttl=30) as session:
            block, may_end = await start_block(session.lock("db"))
            await session.lock("other").acquire()
            await program.close()

    assert (holders(program), holders(program, "other")) == ([session.owner], [])
    may_end.set()
    with pytest.raises(LockLost):
        await block
    assert holders(program) == []


@pytest.mark.parametrize("ending", ["session", "session with a block", "close"])
@on_virtual_time
async def test_hold_without_a_block_ends_in_silence_but_saves_nothing_afterwards(ending, caplog):
    program, losses = client(), []
    session = await program.session(ttl=30).open()
    lock = session.lock("db", timeout=20, once_for="today", on_lost=losses.append)
    held = await lock.acquire()
    if ending == "session with a block":
        block, may_end = await start_block(session.lock("other"))

    await (program.close() if ending == "close" else session.end())
    await asyncio.sleep(10)

    assert (holders(program), losses) == ([], [])
    assert "'db'" not in caplog.text
    for values in ({"checkpoint": 1}, {"outcome": "succeeded"}, {"failed": True}):
        with pytest.raises(LockLost, match="closed" if ending == "close" else "session"):
            await held.release(**values)
    with pytest.raises(LockLost):
        await held.save_checkpoint(1)
    await held.release()
    await lock.release()
    if ending == "session with a block":
        may_end.set()
        await asyncio.gather(block, return_exceptions=True)
