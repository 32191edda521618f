"""Calls that are sent together: what becomes of each is as if it had been sent by itself."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from typing_extensions import override

from gorilla.client._async.batching import TaskGathering
from gorilla.client._sync.batching import ThreadGathering
from gorilla.client._sync.parallel import Asked, SideBySide
from gorilla.client.calls import Call, locks
from gorilla.client.core.batch import BATCH, Batch, with_others
from gorilla.client.core.batching import LOOK_S
from gorilla.client.core.hold import HoldBase
from gorilla.client.core.ports import HttpAnswer, NotSent
from gorilla.client.errors import LockLost, LossReason
from gorilla.wire.fields import BODY_BYTES_MAX
from gorilla.wire.operations import OPERATIONS_MAX
from gorilla.wire.problems import ProblemCode
from tests.support.client.memory import Fate, MemoryClient, MemoryIo, client, force, holders, tasks
from tests.support.client.scripted import ScriptedIo, ok, problem
from tests.support.service.node import on_virtual_time

HOLDS = 50


def gathering(**settings: Any) -> MemoryClient:
    one = client(**settings)
    one._requester.io = TaskGathering(one.io)
    return one


async def hold(one: MemoryClient, count: int = HOLDS, over_s: float = 9.0) -> list[Any]:
    """Acquire locks, one after the other over some seconds."""
    held = []
    for number in range(count):
        held.append(await one.lock(f"shard/{number}", timeout=30, owner="me").acquire())
        await asyncio.sleep(over_s / count)
    one.io.sent.clear()
    return held


def sent(one: MemoryClient, what: str) -> int:
    return sum(
        call.path == BATCH if what == "batch" else call.method == what for call in one.io.sent
    )


@on_virtual_time
async def test_many_holds_are_kept_by_few_requests():
    one = gathering()
    held = await hold(one)

    await asyncio.sleep(300)

    assert all(lock.remaining() > 17 for lock in held)
    assert sent(one, "PUT") == 0
    assert sent(one, "batch") <= 30 * 5
    await release(held)
    assert tasks() == set()


async def release(held: list[HoldBase]) -> None:
    for lock in held:
        await lock.let_go()


@on_virtual_time
async def test_one_hold_alone_is_extended_by_the_single_call():
    one = gathering()
    [held] = await hold(one, 1)

    await asyncio.sleep(100)

    assert {call.method for call in one.io.sent} == {"PUT"}
    assert len(one.io.sent) in {9, 10, 11}
    await release([held])


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.LOST, Fate.UNANSWERED, Fate.SILENT])
@on_virtual_time
async def test_what_a_lost_request_asked_for_is_asked_again_under_the_same_keys(fate: Fate):
    one = gathering()
    held = await hold(one)
    numbers = [lock.fencing_token for lock in held]
    left = [6]

    def sometimes(call: Call[Any]) -> Fate:
        if call.path == BATCH and left[0]:
            left[0] -= 1
            return fate
        return Fate.SERVED

    one.io.fate = sometimes
    await asyncio.sleep(100)

    assert left == [0]
    assert [lock.fencing_token for lock in held] == numbers
    await release(held)


@on_virtual_time
async def test_one_that_is_gone_is_told_and_the_others_are_kept():
    one = gathering()
    held = await hold(one)
    await force(one, "shard/7")

    await asyncio.sleep(60)

    lost = held.pop(7)
    assert lost.lost.reason is LossReason.NOT_FOUND
    with pytest.raises(LockLost):
        await lost.release()
    assert all(lock.remaining() > 17 for lock in held)
    await release(held)


class OlderIo(MemoryIo):
    """Sends to a node of a release that knows no batches."""

    @override
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpAnswer:
        if call.path == BATCH:
            self.sent.append(call)
            return problem(ProblemCode.NOT_FOUND)
        return await super().send(endpoint, call, timeout_s)


@on_virtual_time
async def test_a_node_that_knows_no_batches_is_sent_single_calls():
    one = gathering()
    one.io = OlderIo(one.io.node)
    one._requester.io = TaskGathering(one.io)
    held = await hold(one)

    await asyncio.sleep(70)

    assert all(lock.remaining() > 17 for lock in held)
    # Each of the two endpoints is asked once in a minute, maybe first while locks were acquired.
    assert 1 <= sent(one, "batch") <= 4
    assert sent(one, "PUT") >= 4 * HOLDS
    await release(held)


@on_virtual_time
async def test_whoever_is_let_go_while_it_is_extended_with_others_leaves_them_alone():
    one = gathering()
    held = await hold(one, over_s=0.0)
    one.io.fate = lambda call: Fate.SLOW if call.path == BATCH else Fate.SERVED
    while not sent(one, "batch"):
        await asyncio.sleep(LOOK_S)

    gone, kept = held[::2], held[1::2]
    await asyncio.gather(*(lock.release() for lock in gone))
    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(40)

    assert [holders(one, lock.resource) for lock in gone] == [[]] * len(gone)
    assert all(lock.remaining() > 17 for lock in kept)
    await release(kept)
    assert tasks() == set()


# What goes into one request


def extension(number: int = 0, name: str = "a") -> Call[Any]:
    return with_others(locks.extend(f"{name}{number}", "token", 30))


def test_a_batch_has_no_more_than_a_node_takes():
    batch = Batch()
    numbers = [batch.add(extension(number)) for number in range(OPERATIONS_MAX + 1)]
    assert numbers == [*range(OPERATIONS_MAX), None]

    large = Batch()
    while large.add(extension(name="ü" * 200)) is not None:
        continue
    body = large.call().body
    assert body is not None
    assert BODY_BYTES_MAX - 3_000 < len(body) <= BODY_BYTES_MAX


def test_only_what_a_batch_serves_goes_into_one():
    assert extension().joins
    assert not with_others(Call(method="PUT", path="/api/v1/groups/g", decode=len)).joins


def run(coroutine: Any) -> Any:
    with pytest.raises(StopIteration) as stopped:
        coroutine.send(None)
    return stopped.value.value


def side_by_side(
    io: ScriptedIo, count: int, ask: Callable[[ThreadGathering, int], Any]
) -> list[Any]:
    together = ThreadGathering(io)
    given: list[Any] = [None] * count

    async def work(number: int) -> None:
        try:
            given[number] = await ask(together, number)
        except NotSent as error:
            given[number] = str(error)

    run(together.side_by_side([work(number) for number in range(count)]))
    return given


def test_one_thread_sends_together_what_it_does_side_by_side():
    results = ",".join(['{"status": 204}', '{"status": 503, "retryAfter": 2, "body": {}}'] * 2)
    io = ScriptedIo([ok(f'{{"results": [{results}]}}'.encode())])

    given = side_by_side(io, 4, lambda together, n: together.send("http://a", extension(n), 5.0))

    assert [answer.status for answer in given] == [204, 503] * 2
    assert given[1].headers["retry-after"] == "2"
    assert [attempt.call.path for attempt in io.attempts] == [BATCH]


def test_pauses_side_by_side_take_no_longer_than_the_longest():
    io = ScriptedIo([NotSent("refused")])
    began_s = io.now_s()

    async def ask(together: ThreadGathering, number: int) -> HttpAnswer:
        await together.pause(0.1 * number)
        return await together.send("http://a", extension(number), 5.0)

    assert side_by_side(io, 5, ask) == ["refused"] * 5
    assert io.now_s() - began_s == pytest.approx(0.4, abs=0.1)


@on_virtual_time
async def test_a_lease_much_shorter_than_was_asked_for_is_kept_with_few_requests():
    one = gathering()
    lock = await one.lock("short", timeout=3_600, owner="me").acquire()
    lock._hold.expires_s = lock._hold.sent_s + 5.0
    now_s = one.io.now_s()

    due_s = lock._extension.due_s()

    assert now_s < due_s < now_s + 5.0
    await lock.release()


@on_virtual_time
async def test_what_was_asked_for_when_a_thread_was_interrupted_is_sent_once():
    one = client()
    sent = []

    async def send(_endpoint, batch, _timeout_s):
        sent.append(len(batch))
        if len(sent) == 1:
            raise KeyboardInterrupt
        return [None] * len(batch)

    async def work(number):
        await Asked("http://memory-1", locks.release(f"shard/{number}", "s" * 24), 1.0)

    with pytest.raises(KeyboardInterrupt):
        await SideBySide(one.io, send, [work(number) for number in range(3)]).run()

    assert sent == [3, 3]
