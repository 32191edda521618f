"""The audit trail of a real cluster: any node returns all records, also after a restart."""

import asyncio
import hashlib
import json
import secrets
import urllib.error
import urllib.request

from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import acquire, call
from tests.support.waiting import until

TOKEN = "gorilla_" + secrets.token_urlsafe(18)


def records(nodes: Nodes, name: str) -> list[tuple]:
    """Fetch the whole audit trail from one node."""
    request = urllib.request.Request(
        f"{nodes.url(name)}/api/v1/access/audit?limit=1000",
        headers={"Authorization": f"Bearer {TOKEN}"},
    )
    with urllib.request.urlopen(request, timeout=20) as answer:
        body = json.load(answer)
    assert body["source"] == "database", body
    return [(one["node"], one["kind"], one.get("target"), one["count"]) for one in body["records"]]


def is_access_ready(nodes: Nodes) -> bool:
    """Return whether access is controlled, and every node knows the token."""
    request = {"headers": {"Authorization": f"Bearer {TOKEN}"}}
    urls = [f"{nodes.url(name)}/api/v1/access/audit" for name in nodes.names]
    try:
        for url in urls:
            urllib.request.urlopen(urllib.request.Request(url, **request), timeout=20).close()
    except urllib.error.HTTPError:
        return False
    return True


def test_any_node_returns_the_audit_records_of_all_nodes_also_after_a_restart(tmp_path, database):
    nodes = Nodes(
        tmp_path,
        3,
        GORILLA_DATABASE_URL=database,
        GORILLA_ACCESS_MODE="warn",
        SEEDED_TOKEN_DIGEST=hashlib.sha256(TOKEN.encode()).hexdigest(),
    )
    nodes.module = "tests.support.cluster.seeded_node"
    try:
        nodes.start()
        asyncio.run(nodes.until_ready())
        until(lambda: is_access_ready(nodes), "every node knows the cluster version and the token")
        for name in nodes.names:
            acquire(nodes.url(name), f"of-{name}")
            call(nodes.url(name), "DELETE", f"/api/v1/locks/of-{name}?reason=stuck")
        wanted = {
            (name, kind, f"of-{name}", 1) for name in nodes.names for kind in ("act", "warned")
        }
        until(lambda: wanted <= set(records(nodes, "n1")), "every node stored its records")
        assert nodes.stop() == [0, 0, 0]
        nodes.start()
        asyncio.run(nodes.until_ready())
        found = records(nodes, "n2")
    finally:
        nodes.close()

    assert wanted <= set(found)
