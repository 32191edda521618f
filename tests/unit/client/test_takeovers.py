"""A worker takes over single locks of its earlier group, or a longer lease; on virtual time."""

import asyncio

import pytest

from gorilla.client.errors import LockLost, LossReason, OutcomeUnknown
from gorilla.domain.versions import LEAVE_GROUP_LEVEL
from tests.support.api.direct import ask, request_json
from tests.support.client.memory import Fate, MemoryClient, force, holders
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time

WORKER = {"owner": "worker", "reuse": True}


async def restart_worker(version=LEAVE_GROUP_LEVEL):
    """Return a new client, and the group of a and b that its owner still holds."""
    node = Node(table=raised(version))
    group = await request_json(node, "POST", "locks", resources=["a", "b"], timeout=30, **WORKER)
    return MemoryClient(node), group


async def release_late(client, group):
    await ask(client.io.node, "DELETE", f"groups/{group['group']}")


@on_virtual_time
async def test_the_locks_of_a_group_are_taken_over_in_nested_blocks():
    client, _ = await restart_worker()

    async with client.lock("a", timeout=3_600, **WORKER) as first:
        [other] = (await request_json(client.io.node, "GET", "locks/b"))["holders"]
        assert other["timeout"] <= 30
        async with client.lock("b", timeout=30, **WORKER):
            await first.extend()

    assert holders(client, "a") == holders(client, "b") == []


@pytest.mark.parametrize("version", [LEAVE_GROUP_LEVEL - 1, LEAVE_GROUP_LEVEL])
@pytest.mark.parametrize("fate", [Fate.SERVED, Fate.UNANSWERED, Fate.LOST, Fate.LATE])
@on_virtual_time
async def test_a_late_release_of_the_group_spares_the_lock_whatever_befalls_its_extension(
    version, fate
):
    client, group = await restart_worker(version)
    fates = iter([fate])
    client.io.fate = lambda call: next(fates, Fate.SERVED) if call.method == "PUT" else Fate.SERVED

    async with client.lock("a", timeout=60, **WORKER) as held:
        await release_late(client, group)

        assert (await held.status()).fencing_token == group["locks"][0]["fencingToken"]
    has_extended_group = any("/groups/" in call.path for call in client.io.sent)
    assert has_extended_group is (version < LEAVE_GROUP_LEVEL)


@on_virtual_time
async def test_no_work_starts_while_it_is_unknown_whether_the_lock_has_left_its_group():
    client, group = await restart_worker()
    client.io.fate = lambda call: Fate.LOST if call.method == "PUT" else Fate.SERVED

    with pytest.raises(OutcomeUnknown, match="its token could not be replaced"):
        await client.lock("a", timeout=600, **WORKER).acquire()

    assert not any("/groups/" in call.path for call in client.io.sent)
    client.io.fate = lambda _call: Fate.SERVED
    async with client.lock("a", timeout=600, **WORKER) as held:
        await release_late(client, group)
        await held.status()


@pytest.mark.parametrize("next_call", ["extend", "release"])
@on_virtual_time
async def test_a_holder_that_is_still_alive_learns_that_a_lock_has_left_its_group(next_call):
    node = Node(table=raised())
    former, successor = MemoryClient(node), MemoryClient(node)
    group = await former.locks(["a", "b"], timeout=30, **WORKER).acquire()

    async with successor.lock("a", timeout=30, **WORKER) as held:
        with pytest.raises(LockLost):
            await getattr(group, next_call)()

        await held.status()


# -- a lease that is longer than the worker's timeout

SHAPES = pytest.mark.parametrize(
    "shape", [["a"], ["ab"], ["a", "b"]], ids=["lock", "group", "batch"]
)


async def take_over(shape, lease_s=3_600, **options):
    """Return a worker and its holds; each string of ``shape`` has the lock names of one hold."""
    worker, holds = MemoryClient(Node(table=raised())), []
    for names in shape:
        if len(names) == 1:
            path, fields, lock = f"locks/{names}", {}, worker.lock
        else:
            path, fields, lock = "locks", {"resources": list(names)}, worker.locks
        await request_json(worker.io.node, "POST", path, timeout=lease_s, **WORKER, **fields)
        wanted = fields.get("resources", names)
        holds.append(await lock(wanted, timeout=6, **WORKER, **options).acquire())
    return worker, holds


@SHAPES
@pytest.mark.parametrize("max_lifetime", [None, 600])
@pytest.mark.parametrize("is_forced", [True, False], ids=["forced", "second delivery"])
@on_virtual_time
async def test_a_loss_is_noticed_within_a_third_of_the_own_timeout(shape, max_lifetime, is_forced):
    worker, holds = await take_over(shape, max_lifetime=max_lifetime)
    worker.io.sent.clear()
    await asyncio.sleep(20)
    assert len(worker.io.sent) <= 22

    if is_forced:
        await force(worker, "a")
    else:
        await MemoryClient(worker.io.node).lock("a", timeout=6, extend=False, **WORKER).acquire()
    await asyncio.sleep(2.1)

    assert holds[0].lost.reason is LossReason.NOT_FOUND
    await worker.close()


@SHAPES
@on_virtual_time
async def test_the_longer_lease_covers_an_outage_and_is_extended_at_its_end(shape):
    worker, holds = await take_over(shape, lease_s=40)
    worker.io.fate = lambda _call: Fate.SILENT
    await asyncio.sleep(25)
    worker.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(35)

    for held in holds:
        assert 3 < held.remaining() <= 6
        await held.release()


@SHAPES
@pytest.mark.parametrize("lease_s", [1, 3_600])
@pytest.mark.parametrize(("max_lifetime", "lasts_s"), [(20, 20), (2, 6)])
@on_virtual_time
async def test_max_lifetime_ends_any_lease_but_not_before_the_own_timeout(
    shape, lease_s, max_lifetime, lasts_s
):
    losses = []
    worker, holds = await take_over(
        shape, lease_s, max_lifetime=max_lifetime, on_lost=losses.append
    )
    await asyncio.sleep(lasts_s - 0.5)
    assert holds[0].remaining() < 1
    await asyncio.sleep(1)

    assert [lost.reason for lost in losses] == [LossReason.LIFETIME] * len(holds)
    assert bool(holders(worker, "a")) is (lease_s > lasts_s), "the work may still be running"
    with pytest.raises(LockLost):
        await holds[0].release()
    assert holders(worker, "a") == []


@pytest.mark.parametrize("lease_s", [1, 3_600])
@on_virtual_time
async def test_the_programs_own_extension_counts_beyond_max_lifetime(lease_s):
    _, [held] = await take_over(["a"], lease_s, max_lifetime=10)

    await held.extend(60)

    await asyncio.sleep(59)
    held.check()
    await asyncio.sleep(2)
    assert held.lost.reason is LossReason.LIFETIME
