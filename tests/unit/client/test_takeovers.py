"""A restarted worker takes over single locks of the group that it held; on virtual time."""

import pytest

from gorilla.client.errors import LockLost, OutcomeUnknown
from gorilla.domain.versions import LEAVE_GROUP_LEVEL
from tests.support.api.direct import ask, request_json
from tests.support.client.memory import Fate, MemoryClient, holders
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
