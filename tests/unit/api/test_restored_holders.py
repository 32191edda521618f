"""A restored cluster confirms no hold that the lost cluster may have granted to another owner."""

import asyncio

import pytest

from tests.support.api.direct import ask, request_json
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time
from tests.support.service.restores import code, open_session, restore

ANNA = {"owner": "anna", "timeout": 100}
KINDS = pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("locks/x", {}),
        ("locks/x", {"wait": 5}),
        ("locks/x", {"mode": "shared"}),
        ("locks/e%CC%81", {}),
        ("locks", {"resources": ["x", "y"]}),
        ("any-lock", {"resources": ["x", "y"]}),
    ],
)


@KINDS
@pytest.mark.parametrize("key", [None, "first"])
@pytest.mark.parametrize("hold_s", [0, 300])
@on_virtual_time
async def test_a_repeated_acquire_neither_returns_nor_extends_a_restored_lease(
    path, fields, key, hold_s
):
    lost = Node()
    await request_json(lost, "POST", path, key=key, **ANNA, **fields)
    node = restore(lost, hold_s=hold_s)

    await asyncio.sleep(90)
    assert await code(node, "POST", path, key, **ANNA, **fields) == "recovering"
    await asyncio.sleep(11)
    assert node.replica.table.lease_count == 0


@pytest.mark.parametrize("level", [1, 2, 3])
@on_virtual_time
async def test_a_restored_holder_can_extend_during_the_hold_off_but_reacquire_only_afterwards(
    level,
):
    lost = Node(table=raised(level))
    held = await request_json(lost, "POST", "locks/x", **ANNA)
    node = restore(lost, outage_s=90)

    held = await request_json(node, "PUT", f"locks/x/{held['token']}", timeout=600)
    refused = await ask(node, "POST", "locks/x", **ANNA)
    assert (refused.json["code"], refused.headers["retry-after"]) == ("recovering", "5")
    assert await code(node, "POST", "locks/x", owner="bert", timeout=9) == "lock_held"
    await asyncio.sleep(301)
    assert (await request_json(node, "POST", "locks/x", **ANNA))["token"] == held["token"]


@on_virtual_time
async def test_reacquiring_a_restored_lease_without_a_quorum_returns_no_quorum():
    lost = Node()
    await request_json(lost, "POST", "locks/x", **ANNA)
    node = restore(lost)
    node.consensus.lose_leader()

    assert await code(node, "POST", "locks/x", **ANNA) == "no_quorum"


@on_virtual_time
async def test_a_restored_session_cannot_reacquire_its_lock_during_the_hold_off():
    lost = Node()
    request = {"owner": "anna", "session": await open_session(lost)}
    await request_json(lost, "POST", "locks/x", **request)

    assert await code(restore(lost), "POST", "locks/x", **request) == "recovering"


@pytest.mark.parametrize("restores", [1, 2])
@on_virtual_time
async def test_keepalives_cannot_extend_a_restored_session_beyond_the_hold_off(restores):
    node = Node()
    old = await open_session(node)
    await request_json(node, "POST", "locks/x", owner="anna", session=old)
    for _ in range(restores):
        node = restore(node, outage_s=10)
    new = await open_session(node)

    kept_s = []
    for now_s in range(0, 310, 10):
        if await code(node, "PUT", f"sessions/{old}") == 200:
            kept_s.append(now_s)
        assert await code(node, "PUT", f"sessions/{new}") == 200
        await asyncio.sleep(10)

    assert kept_s == list(range(0, 240, 10))
    assert await code(node, "GET", f"sessions/{old}") == "session_not_found"
    assert await code(node, "POST", "locks/x", owner="bert", timeout=9) == 200


@on_virtual_time
async def test_without_a_hold_off_a_restored_session_cannot_be_extended_and_expires_on_time():
    lost = Node()
    session = await open_session(lost)
    await request_json(lost, "POST", "locks/x", owner="anna", session=session)
    await request_json(lost, "PUT", f"sessions/{session}", key="beat")
    node = restore(lost, hold_s=0)

    for key in (None, "beat"):
        assert await code(node, "PUT", f"sessions/{session}", key) == "session_not_found"
    await asyncio.sleep(59)
    assert await code(node, "POST", "locks/x", owner="bert", timeout=9) == "lock_held"
    await asyncio.sleep(2)
    assert await code(node, "POST", "locks/x", owner="bert", timeout=9) == 200


@pytest.mark.parametrize("restores", [1, 2])
@pytest.mark.parametrize(("outage_s", "expected"), [(50, 200), (101, 404)])
@on_virtual_time
async def test_a_restored_lease_that_may_have_expired_cannot_be_verified_or_extended(
    outage_s, expected, restores
):
    lost = Node()
    session = await open_session(lost)
    inside = await request_json(lost, "POST", "locks/s", owner="anna", session=session)
    group = await request_json(lost, "POST", "locks", resources=["a", "b"], **ANNA)
    first = f"locks/x/{(await request_json(lost, 'POST', 'locks/x', **ANNA))['token']}"
    token = (await request_json(lost, "PUT", first, key="extend", timeout=100))["token"]
    node = restore(lost, hold_s=300, outage_s=outage_s)
    node = node if restores == 1 else restore(node)

    replayed = await request_json(node, "PUT", first, key="extend", timeout=100)
    responses = [
        await ask(node, "GET", f"locks/x/{token}"),
        await ask(node, "PUT", f"locks/x/{token}/checkpoint", checkpoint=1),
        await ask(node, "PUT", f"locks/x/{token}", timeout=200),
        await ask(node, "PUT", f"groups/{group['group']}", timeout=200),
        await ask(node, "PUT", f"locks/s/{inside['token']}", timeout=200),
        await ask(node, "PUT", f"sessions/{session}"),
    ]

    assert [response.status for response in responses] == [expected] * 6
    assert (replayed["timeout"] > 0) == (expected == 200)
    # The holder may have extended them instead, so they still exclude others.
    assert node.replica.table.lease_count == 4
