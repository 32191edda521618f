"""Forced releases, requests for a release, and policies, on virtual time."""

from gorilla.domain.commands import SHARED
from tests.support.api.direct import ask, request_json
from tests.support.service.node import Node, acquired, on_virtual_time


@on_virtual_time
async def test_a_forced_release_ends_every_hold():
    node = Node()
    leases = [(await acquired(node, holder, slots=SHARED)).lease for holder in ("ann", "bob")]

    forced = await request_json(node, "DELETE", "locks/db", reason="stuck", by="carla")
    again = await ask(node, "DELETE", "locks/db", reason="stuck", by="carla")

    assert forced["released"] == [
        {"owner": lease.holder, "fencingToken": lease.fencing_token} for lease in leases
    ]
    assert (again.status, again.json["detail"]) == (404, "Nobody holds the lock.")
    assert node.replica.table.holders("db") == ()


@on_virtual_time
async def test_a_release_request_is_recorded_on_the_holder_with_its_requester_and_reason():
    node = Node()
    free = await ask(node, "POST", "locks/db/request-release", owner="bob")
    await acquired(node, "ann")

    asked = await request_json(
        node, "POST", "locks/db/request-release", owner="bob", reason="a fix"
    )

    assert (free.status, asked) == (404, {"holders": ["ann"]})
    [holder] = (await request_json(node, "GET", "locks/db"))["holders"]
    assert (holder["releaseRequested"]["by"], holder["releaseRequested"]["reason"]) == (
        "bob",
        "a fix",
    )


@on_virtual_time
async def test_a_refusal_replayed_for_an_idempotency_key_has_the_idempotency_replayed_header():
    node = Node()

    first, again = [await ask(node, "DELETE", "locks/db/secret", key="k") for _ in range(2)]

    assert (first.status, first.headers) == (404, {})
    assert (again.status, again.headers) == (404, {"idempotency-replayed": "true"})


@on_virtual_time
async def test_policies_are_set_listed_and_dropped():
    node = Node()
    every, deploy = {"prefix": "", "maxTimeout": 90}, {"prefix": "deploy/", "owners": ["ci-*"]}

    async def listed(query=""):
        return (await request_json(node, "GET", f"policies?{query}"))["policies"]

    for _ in range(2):
        assert await request_json(node, "PUT", "policies?prefix=deploy/", owners=["ci-*"]) == deploy
        assert await request_json(node, "PUT", "policies?prefix=", maxTimeout=90) == every

    assert await listed() == [every, deploy]
    assert (await listed("resource=deploy/shop"), await listed("resource=x")) == ([deploy], [every])
    dropped = [await ask(node, "DELETE", "policies?prefix=deploy/") for _ in range(2)]
    assert [answer.status for answer in dropped] == [204, 404]
    assert await listed() == [every]


@on_virtual_time
async def test_policies_can_be_read_stale_without_a_leader():
    node = Node()
    await request_json(node, "PUT", "policies?prefix=a", maxWait=1)
    node.consensus.lose_leader()

    stale = await ask(node, "GET", "policies?consistency=stale")

    assert stale.json["policies"] == [{"prefix": "a", "maxWait": 1}]
    assert "x-gorilla-age-ms" in stale.headers
