"""A node that enforces access without the cluster version for it, or without any state."""

import contextlib

import pytest

from gorilla.domain.table import LockTable
from gorilla.domain.versions import ACCESS_LEVEL
from gorilla.service.access.authentication import (
    AccessMode,
    ConfiguredTokens,
    VerifiedProof,
    digest_of,
)
from gorilla.service.access.rights import EVERYTHING
from tests.support.api.access import GuardedApi, first_version
from tests.support.api.server import changeable_api
from tests.support.service.node import Node, acquired

TOKEN = "gorilla_of_the_settings"
REMEDY = "set cluster.finalise_level to 2"


@contextlib.asynccontextmanager
async def enforcing(node: Node):
    known = ConfiguredTokens(
        {digest_of(TOKEN): VerifiedProof(identity="ops", permissions=EVERYTHING)}
    )
    access = node.access(AccessMode.ENFORCE, verifiers=[known])
    made = {"access": access, "tokens": node.tokens, "audit": node.audit(access)}
    async with changeable_api(node=node, **made) as api:
        yield GuardedApi(api)


@pytest.mark.parametrize("is_formed", [True, False])
async def test_no_call_is_served_without_a_proof(is_formed):
    node = Node(table=first_version() if is_formed else LockTable(), elected=is_formed)
    async with enforcing(node) as api:
        answers = {
            route.operation_id: await api.ask(
                None, route.method, route.template.replace("{", "").replace("}", "")
            )
            for route in api.api.api.router.routes
            if route.template.startswith("/api/")
        }

    assert {"acquireLock", "getCluster", "listFindings", "getCaller"} <= set(answers)
    assert {name: one.status for name, one in answers.items()} == dict.fromkeys(answers, 401)
    assert {REMEDY in one.json["detail"] for one in answers.values()} == {is_formed}


async def test_with_a_proof_holds_go_on_and_new_ones_wait_for_the_upgrade():
    node = Node(table=first_version())
    held = await acquired(node, "w")
    wish = {"owner": "w", "timeout": 30}
    batch = {"operations": [{"method": "POST", "path": "/api/v1/locks/new", "body": wish}]}
    async with enforcing(node) as api:
        refused = [
            await api.acquire(TOKEN, "new"),
            await api.ask(TOKEN, "POST", "/api/v1/locks", json={**wish, "resources": ["a", "b"]}),
            await api.ask(TOKEN, "POST", "/api/v1/sessions", json=wish),
        ]
        batched = await api.ask(TOKEN, "POST", "/api/v1/batch", json=batch)
        path = f"/api/v1/locks/db/{held.lease.secret}"
        extended = await api.ask(TOKEN, "PUT", path, json={"timeout": 60})
        looked = await api.ask(TOKEN, "GET", "/api/v1/cluster")
        node.replica.raise_to(ACCESS_LEVEL)
        released = await api.ask(TOKEN, "DELETE", f"/api/v1/locks/db/{extended.json['token']}")
        granted = await api.acquire(TOKEN, "new")

    assert [(one.status, REMEDY in one.json["detail"]) for one in refused] == [(503, True)] * 3
    assert batched.json["results"][0]["status"] == 503
    assert [one.status < 300 for one in (extended, looked, released, granted)] == [True] * 4
