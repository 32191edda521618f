"""Programs with one owner name, against the real API in memory and on virtual time."""

import asyncio

import pytest

from gorilla.client._async.calls import AsyncPlainCalls
from gorilla.client.errors import AlreadyHeld, Deadlock, LockHeld
from gorilla.domain.commands import PolicyV3, SetPolicyV3
from tests.support.client.memory import Fate, MemoryClient, MemoryIo, client, holders
from tests.support.service.node import Node, on_virtual_time


class Program(MemoryClient, AsyncPlainCalls):
    """An in-memory client that also has the low-level calls."""


def two_programs() -> tuple[Program, Program]:
    node = Node()
    return Program(node), Program(node)


async def without_reuse(one: MemoryClient, how: str) -> dict:
    """Return the options of a lock that is not reused, by its request or by a policy."""
    if how == "request":
        return {"owner": "job", "timeout": 30, "reuse": False}
    await one.io.node.commands.submit(SetPolicyV3(PolicyV3("", reuse=False)), None)
    return {"owner": "job", "timeout": 30}


HOW = pytest.mark.parametrize("how", ["request", "policy"])


@pytest.mark.parametrize(("reuse", "warnings"), [(None, 3), (True, 0)])
@on_virtual_time
async def test_taking_over_a_hold_of_the_same_owner_warns_unless_reuse_is_true(
    reuse, warnings, caplog
):
    one, other = two_programs()
    options = {"owner": "job", "timeout": 30, "reuse": reuse}
    held = await one.lock("db", extend=False, **options).acquire()
    await one.acquire_all(["a", "b"], **options)
    assert caplog.messages == []

    shared = await other.lock("db", extend=False, **options).acquire()
    await other.acquire("db", **options)
    await other.acquire_all(["a", "b"], **options)

    assert shared.fencing_token == held.fencing_token
    assert ["'job' already held" in one for one in caplog.messages] == [True] * warnings
    assert not any(b"reuse" in call.body for call in other.io.sent)


@HOW
@on_virtual_time
async def test_without_reuse_a_second_program_is_refused_but_a_retry_is_not(how, caplog):
    one, other = two_programs()
    options = await without_reuse(one, how)
    one.io.fate = lambda _: Fate.UNANSWERED if len(one.io.sent) == 1 else Fate.SERVED

    async with one.lock("db", **options):
        with pytest.raises(LockHeld, match="Another job with the owner name 'job'"):
            await other.lock("db", **options).acquire()
        with pytest.raises(LockHeld):
            await one.acquire("db", **options)
        with pytest.raises(AlreadyHeld):
            await one.lock("db", **options).acquire()

    assert holders(one) == []
    assert caplog.messages == []


@on_virtual_time
async def test_without_reuse_tasks_with_one_owner_name_are_separate_holders():
    one = client()
    lock = one.lock("db", owner="job", timeout=30, limit=2, reuse=False)

    held = await asyncio.gather(*(lock.acquire() for _ in range(3)), return_exceptions=True)

    assert isinstance(held.pop(), LockHeld)
    assert len(holders(one)) == 2
    for each in held:
        await each.release()
    assert holders(one) == []


@HOW
@on_virtual_time
async def test_waiters_with_one_owner_name_keep_their_order_across_long_polls(how):
    one, other = two_programs()
    options = await without_reuse(one, how)
    held = await one.lock("db", **options).acquire()
    first = asyncio.ensure_future(other.lock("db", wait=None, **options).acquire())
    await asyncio.sleep(20)
    second = asyncio.ensure_future(one.acquire("db", wait=1_000, **options))
    await asyncio.sleep(0.1)
    tickets = list(one.io.node.replica.table.waiters.queue("db"))

    await asyncio.sleep(200)

    assert list(one.io.node.replica.table.waiters.queue("db")) == tickets
    await held.release()
    await (await first).release()
    assert (await second).fencing_token == 3


@on_virtual_time
async def test_interrupted_acquire_releases_its_own_grant_but_not_another_programs():
    one, other = two_programs()
    options = await without_reuse(one, "request")
    async with one.lock("theirs", **options):
        other.io.fate = lambda call: Fate.SLOW if call.wait_s else Fate.SERVED
        for name in ("db", "theirs"):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(other.lock(name, wait=10, **options).acquire(), 2)
            await other._registry.cleanup.wait()

        assert (len(holders(one)), len(holders(one, "theirs"))) == (0, 1)


@HOW
@on_virtual_time
async def test_deadlock_between_programs_with_one_owner_name_is_detected(how):
    one, other = two_programs()
    options = await without_reuse(one, how)

    async def work(program: Program, first: str, second: str, pause_s: float) -> None:
        async with program.lock(first, **options):
            await asyncio.sleep(pause_s)
            async with program.lock(second, wait=10, **options):
                pass

    ends = await asyncio.gather(
        work(one, "a", "b", 1), work(other, "b", "a", 2), return_exceptions=True
    )

    assert list(map(type, ends)) == [type(None), Deadlock]


@on_virtual_time
async def test_grant_from_a_reset_cluster_is_accepted_although_its_fencing_token_repeats():
    one = client()
    async with one.lock("db", timeout=30) as before:
        number = before.fencing_token
    anew = MemoryIo(Node())
    one.io.node, one.io.api = anew.node, anew.api

    async with one.lock("db", timeout=30) as held:
        assert held.fencing_token == number
