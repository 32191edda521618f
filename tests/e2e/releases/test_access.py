"""Enforced access on the state of 0.1.0: every caller is refused, with a remedy that works."""

import pytest

from gorilla.client import Client
from gorilla.domain.versions import ACCESS_LEVEL
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.cluster.real_cluster import acquire, call
from tests.support.releases.builds import released_build
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

REMEDY = f"cluster.finalise_level to {ACCESS_LEVEL}"


@pytest.fixture
async def nodes(tmp_path, tmp_path_factory, empty_database):
    """Nodes of 0.1.0 with a held lock."""
    made = Nodes(tmp_path, GORILLA_DATABASE_URL=empty_database, **QUICK_ELECTIONS)
    try:
        assert made.gorillad("migrate").returncode == 0
        made.builds = dict.fromkeys(made.names, released_build("0.1.0", tmp_path_factory))
        made.start()
        await made.until_ready()
        acquire(made.url("n1"), "kept")
        yield made
    finally:
        made.close()


def assert_refuses_anonymous_callers(nodes: Nodes, name: str) -> None:
    refused = call(nodes.url(name), "DELETE", "/api/v1/locks/kept?reason=mine")
    assert refused.status == 401
    assert REMEDY in refused.body["detail"]


async def restart(nodes: Nodes, name: str) -> None:
    assert nodes.stop(name) == [0]
    nodes.builds[name] = ROOT
    nodes.start(name)
    await nodes.until_ready()


async def follow_remedy(nodes: Nodes) -> None:
    nodes.environment["GORILLA_CLUSTER_FINALISE_LEVEL"] = str(ACCESS_LEVEL)
    for name in nodes.names:
        await restart(nodes, name)
    until(lambda: f"cluster version is now {ACCESS_LEVEL}" in nodes.log("n1"), "it is finalised")
    made = nodes.gorillad("token", "bootstrap", "--node", "n1")
    assert made.returncode == 0, made
    with (
        Client(nodes.url("n2"), token=made.stdout.strip()) as client,
        client.lock("new", timeout=60),
    ):
        assert [one.owner for one in client.show("kept").holders] == ["anna"]


async def test_enforcing_access_during_a_rolling_upgrade_refuses_callers_until_finalised(nodes):
    for name in nodes.names:
        nodes.own[name] = {"GORILLA_ACCESS_MODE": "enforce"}
        await restart(nodes, name)
        assert_refuses_anonymous_callers(nodes, name)

    await follow_remedy(nodes)


async def test_cluster_restored_from_an_old_snapshot_refuses_callers_until_it_is_finalised(nodes):
    assert call(nodes.url("n1"), "POST", "/api/v1/snapshots").status == 201
    nodes.kill(*nodes.names)
    nodes.forget()
    nodes.builds.clear()
    nodes.environment["GORILLA_ACCESS_MODE"] = "enforce"

    restored = nodes.gorillad("restore", "--node", "n1", "--hold", "0", "--yes")
    assert REMEDY in " ".join(restored.stdout.split()), restored
    nodes.start()
    await nodes.until_ready()

    assert_refuses_anonymous_callers(nodes, "n2")
    await follow_remedy(nodes)
