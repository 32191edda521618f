"""Extensions with ``leaveGroup``, from the request to the lock table."""

import asyncio

import pytest

from gorilla.domain.access import Right
from gorilla.domain.versions import LEAVE_GROUP_LEVEL
from tests.support.api.access import grant, guarded_api
from tests.support.api.direct import ask, request_json
from tests.support.domain.builders import raised, reloaded
from tests.support.service.node import Node, on_virtual_time

WORKER = {"owner": "worker", "timeout": 30}
LEAVE = {"timeout": 600, "leaveGroup": True}


async def acquire_group(node, **more):
    """Acquire a and b; return the paths of the group and of a."""
    group = await request_json(node, "POST", "locks", resources=["a", "b"], **WORKER | more)
    return f"groups/{group['group']}", f"locks/a/{group['locks'][0]['token']}"


def held_locks(node):
    return [lease.lock for lease in node.replica.table.leases("", "", 10)]


@on_virtual_time
async def test_a_lock_that_left_is_not_extended_or_released_with_its_group():
    node = Node(table=raised())
    group, lock = await acquire_group(node)
    before = await request_json(node, "GET", lock)

    left = await request_json(node, "PUT", lock, **LEAVE)

    assert (left["fencingToken"], left["timeout"]) == (before["fencingToken"], 600)
    assert (await ask(node, "GET", lock)).status == 404
    in_snapshot = reloaded(node.replica.table).group_leases(group.removeprefix("groups/"))
    assert [lease.lock for lease in in_snapshot] == ["b"]
    rest = await request_json(node, "PUT", group, timeout=60)  # less than a has left
    assert [member["resource"] for member in rest["locks"]] == ["b"]
    await request_json(node, "DELETE", f"groups/{rest['group']}")
    assert held_locks(node) == ["a"]
    await request_json(node, "DELETE", f"locks/a/{left['token']}")


@pytest.mark.parametrize("more", [{}, {"leaveGroup": False}, {"leaveGroup": None}])
@on_virtual_time
async def test_a_lock_stays_in_its_group_by_default(more):
    node = Node()  # any cluster version will do
    group, lock = await acquire_group(node)

    await request_json(node, "PUT", lock, timeout=60, **more)
    await request_json(node, "DELETE", group)

    assert held_locks(node) == []


@on_virtual_time
async def test_a_group_ends_when_its_last_lock_leaves():
    node = Node(table=raised())
    group, lock = await acquire_group(node)
    await request_json(node, "PUT", lock, **LEAVE)
    rest = await request_json(node, "POST", "locks", resources=["b"], **WORKER)
    assert f"groups/{rest['group']}" == group

    await request_json(node, "PUT", f"locks/b/{rest['locks'][0]['token']}", **LEAVE)

    assert (await ask(node, "DELETE", group)).json["code"] == "lock_not_found"
    together = await ask(node, "POST", "locks", resources=["a", "b"], **WORKER)
    assert together.json["code"] == "mode_conflict"
    assert held_locks(node) == ["a", "b"]


@on_virtual_time
async def test_a_lock_that_left_its_group_still_ends_with_its_session():
    node = Node(table=raised())
    session = (await request_json(node, "POST", "sessions", owner="worker", ttl=60))["id"]
    group, lock = await acquire_group(node, session=session, timeout=None)

    await request_json(node, "PUT", lock, timeout=1, leaveGroup=True)
    await request_json(node, "DELETE", group)
    await asyncio.sleep(30)

    assert (await request_json(node, "GET", "locks/a"))["holders"]
    await request_json(node, "DELETE", f"sessions/{session}")
    assert held_locks(node) == []


@on_virtual_time
async def test_the_late_success_of_a_group_does_not_finish_the_label_of_a_lock_that_left():
    node = Node(table=raised())
    group, lock = await acquire_group(node, onceFor="night")
    left = await request_json(node, "PUT", lock, **LEAVE)

    await request_json(node, "DELETE", f"{group}?outcome=succeeded")
    await request_json(node, "DELETE", f"locks/a/{left['token']}?outcome=failed")

    await request_json(node, "POST", "locks/a", onceFor="night", **WORKER)


@on_virtual_time
async def test_a_retry_gets_the_new_token_in_a_batch_too_and_the_key_covers_the_field():
    node = Node(table=raised())
    group, lock = await acquire_group(node)
    operation = {"method": "PUT", "path": f"/api/v1/{lock}", "body": LEAVE, "idempotencyKey": "k"}

    [first] = (await request_json(node, "POST", "batch", operations=[operation]))["results"]
    retry = await ask(node, "PUT", lock, "k", **LEAVE)
    plain = await ask(node, "PUT", lock, "k", timeout=600)

    assert retry.json["token"] == first["body"]["token"]
    assert plain.json["code"] == "idempotency_conflict"
    await request_json(node, "DELETE", group)
    assert held_locks(node) == ["a"]


@pytest.mark.parametrize(
    ("version", "more", "code"),
    [
        (LEAVE_GROUP_LEVEL - 1, {}, "upgrade_unfinished"),
        (LEAVE_GROUP_LEVEL, {"keepToken": True}, "invalid_request"),
        (LEAVE_GROUP_LEVEL, {"leaveGroup": "yes"}, "invalid_request"),
        (LEAVE_GROUP_LEVEL, {"timeout": 1}, "timeout_too_short"),
        (LEAVE_GROUP_LEVEL, {"owner": "another"}, "not_owner"),
    ],
)
@on_virtual_time
async def test_a_refused_extension_leaves_the_token_and_the_group_unchanged(version, more, code):
    node = Node(table=raised(version))
    group, lock = await acquire_group(node)

    assert (await ask(node, "PUT", lock, **LEAVE | more)).json["code"] == code

    await request_json(node, "GET", lock)
    await request_json(node, "DELETE", group)
    assert held_locks(node) == []


@on_virtual_time
async def test_a_whole_group_cannot_leave():
    node = Node(table=raised())
    group, _ = await acquire_group(node)

    refused = await ask(node, "PUT", group, **LEAVE)

    assert [error["field"] for error in refused.json["errors"]] == ["leaveGroup"]
    await request_json(node, "PUT", group, **LEAVE | {"leaveGroup": False})


async def test_leaving_a_group_needs_the_right_on_that_lock_alone():
    async with guarded_api(node=Node(table=raised())) as api:
        await api.allow("both", grant(Right.LOCK))
        for lock in ("a", "b"):
            await api.allow(f"only-{lock}", grant(Right.LOCK, prefixes=(lock,)))
        request = {"resources": ["a", "b"], **WORKER}
        group = (await api.ask("both", "POST", "/api/v1/locks", json=request)).json
        lock = f"/api/v1/locks/a/{group['locks'][0]['token']}"

        callers = (None, "only-b", "only-a")
        statuses = [(await api.ask(who, "PUT", lock, json=LEAVE)).status for who in callers]
        released = await api.ask("only-b", "DELETE", f"/api/v1/groups/{group['group']}")

        assert (statuses, released.status) == ([401, 403, 200], 204)
        assert held_locks(api.node) == ["a"]
        # The lock still belongs to the identity that acquired it.
        assert (await api.acquire("only-a", "a", "worker")).json["code"] == "lock_held"
        assert (await api.acquire("both", "a", "worker")).json["repeated"]
