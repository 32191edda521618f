"""Leaving a block takes a bounded time, whatever the cluster does; on virtual time."""

import asyncio
import random

import pytest
from msgspec import Raw

from gorilla.client import Client, ClientSettings
from gorilla.client._async.keeper import JOIN_TIMEOUT_S
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S
from gorilla.client.core.extension import RELEASE_TIMEOUT_S, HoldExtender, SingleLockCallBuilder
from gorilla.client.core.lease import Hold
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import EndpointSelector, Requester
from gorilla.client.errors import ClosedError, LockLost
from gorilla.wire.bodies import LockBody
from gorilla.wire.problems import ProblemCode
from tests.support.client.memory import Fate, MemoryClient, client, force, holders, tasks
from tests.support.client.scripted import ScriptedIo, Step, ok, problem
from tests.support.service.node import Node, on_virtual_time


async def took_s(block: "asyncio.Task[None]") -> float:
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await asyncio.wait([block])
    return loop.time() - began_s


@on_virtual_time
async def test_block_exits_within_the_release_deadline_when_the_cluster_is_silent(
    caplog: pytest.LogCaptureFixture,
):
    """This holds even with an unanswered extension, which is resent before the release."""
    one = MemoryClient(Node())
    may_end = asyncio.Event()

    async def job() -> None:
        async with one.lock("db", timeout=60):
            await may_end.wait()

    block = asyncio.ensure_future(job())
    await asyncio.sleep(1)
    one.io.fate = lambda _call: Fate.SILENT
    await asyncio.sleep(25)
    may_end.set()

    assert await took_s(block) == pytest.approx(RELEASE_TIMEOUT_S, abs=0.2)
    await block
    [said] = [record.message for record in caplog.records]
    assert "could not be released" in said
    assert "expires in about" in said


@pytest.mark.parametrize("urls", [("http://balancer",), ("http://a", "http://b")])
def test_release_is_retried_during_a_leader_election(urls: tuple[str, ...]):
    busy = Step(problem(ProblemCode.NO_QUORUM, retry_after=1), 2.1)
    io = ScriptedIo([busy, ok()])
    known = ClientSettings(endpoints=urls)
    requester = Requester(io, EndpointSelector(urls, random.Random(1)), known)
    hold = Hold("db", "secret", 1, timeout_s=30, sent_s=io.now_s(), expires_s=io.now_s() + 30)
    at = "2025-05-04T10:11:12"
    body = LockBody(
        id=1, owner="o", resource="db", token="secret", timeout=30, metadata=Raw(b"[]"),
        created_at=at, updated_at=at, expire_at=at, fencing_token=1,
    )  # fmt: skip

    run_now(HoldExtender(requester, hold, SingleLockCallBuilder(body)).release())

    assert len(io.attempts) == 2


@on_virtual_time
async def test_block_with_a_lost_lock_attempts_its_cleanup_only_briefly():
    one = MemoryClient(Node())
    lost = asyncio.Event()

    async def job() -> None:
        async with one.lock("db", timeout=6, on_lost=lambda _error: lost.set()):
            await lost.wait()

    block = asyncio.ensure_future(job())
    await asyncio.sleep(1)
    one.io.fate = lambda _call: Fate.SILENT
    await lost.wait()

    assert await took_s(block) <= CLEANUP_TIMEOUT_S + 0.1
    with pytest.raises(LockLost):
        await block


@on_virtual_time
async def test_group_that_lost_one_lock_releases_the_others_after_an_unanswered_extension():
    one = MemoryClient(Node())
    extended: list[object] = []
    wanted = one.locks(["a", "b"], timeout=60, on_extended=extended.append)
    may_end = asyncio.Event()

    async def job() -> None:
        async with wanted:
            await may_end.wait()

    block = asyncio.ensure_future(job())
    await asyncio.sleep(1)
    one.io.fate = lambda _call: Fate.UNANSWERED
    await asyncio.sleep(20)
    await force(one, "a")
    may_end.set()
    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.wait([block])

    table = one.io.node.replica.table
    assert table.holders("a") == table.holders("b") == ()
    assert extended == []
    assert tasks() == set()


@on_virtual_time
async def test_hanging_callback_does_not_prevent_the_block_from_exiting():
    one = MemoryClient(Node())
    may_end = asyncio.Event()

    async def on_lost(_error: LockLost) -> None:
        while not may_end.is_set():
            try:
                await may_end.wait()
            except asyncio.CancelledError:
                continue

    async def job() -> None:
        async with one.lock("db", timeout=6, on_lost=on_lost):
            await force(one, "db")
            await asyncio.sleep(5)

    block = asyncio.ensure_future(job())
    await asyncio.sleep(4)
    assert await took_s(block) <= 1 + 2 * JOIN_TIMEOUT_S + 0.1
    with pytest.raises(LockLost):
        await block
    may_end.set()
    await asyncio.wait(tasks())


def test_close_succeeds_after_the_client_hung_up_with_an_acquire_pending():
    """The thread that waited for a lock notices late; that must not make ``close()`` fail."""
    client = Client("http://127.0.0.1:1")
    client._registry.reserve(("db",), "anna")

    client.hang_up()
    client.close()

    with pytest.raises(ClosedError):
        client.show("db")


@on_virtual_time
async def test_release_has_time_for_a_second_attempt_after_a_silent_one():
    one = client()
    held = await one.lock("db", timeout=60).acquire()
    fates = iter([Fate.SILENT])
    one.io.fate = lambda _: next(fates, Fate.SERVED)

    await held.release()

    assert holders(one) == []
