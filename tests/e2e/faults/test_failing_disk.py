"""One node's disk fails a write or a sync: it stops and names the file; the others continue.

A preloaded library makes the system calls of the real process fail. Its counter shows that the node
did not retry: after a failed sync, the system may report success for data that is lost.
"""

import asyncio

import pytest

from tests.support.chaos.native import DiskFault, Shim, compiled
from tests.support.cluster.nodes import QUICK_ELECTIONS, STOP_S_MAX, Nodes
from tests.support.cluster.real_cluster import acquire, call
from tests.support.selection import long
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

FAIL_STOP_CODE = 70
EIO, EROFS = "Input/output error", "Read-only file system"


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return compiled("shim", tmp_path_factory.mktemp("shim"))


@pytest.fixture
def cluster(tmp_path, library):
    """Three running nodes, each with a shim that can inject disk errors."""
    nodes = Nodes(tmp_path, **QUICK_ELECTIONS)
    shims = {name: Shim(tmp_path / f"{name}.shim") for name in nodes.names}
    for name, shim in shims.items():
        nodes.own[name] = {"LD_PRELOAD": str(library), "CHAOS_SHIM": str(shim.path)}
    try:
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes, shims
    finally:
        nodes.close()


@pytest.mark.parametrize(
    ("what", "role", "error", "doing", "remedy"),
    [
        (
            DiskFault.SYNCS,
            "leader",
            EIO,
            "syncing all up to byte",
            "If the disk is lost, replace it",
        ),
        long(
            DiskFault.SYNCS,
            "follower",
            EIO,
            "syncing all up to byte",
            "repair it, and start the node",
        ),
        long(DiskFault.WRITES_BROKEN, "leader", EIO, "bytes at byte", "the machine's log"),
        (DiskFault.WRITES, "follower", EROFS, "bytes at byte", "mount the file system for writing"),
    ],
)
def test_node_stops_itself_on_a_disk_error_without_retrying(
    cluster, what, role, error, doing, remedy
):
    nodes, shims = cluster
    name = next(n for n in nodes.names if (n == nodes.leader()) == (role == "leader"))
    others = [other for other in nodes.names if other != name]
    kept = [acquire(nodes.url(others[0]), f"kept-{n}") for n in range(20)]

    shims[name].refuse(what)
    kept += [acquire(nodes.url(n), f"meanwhile-at-{n}") for n in others]
    code = nodes.processes[name].wait(STOP_S_MAX)
    until(lambda: nodes.leader() in others, "one of the others leads")
    kept += [acquire(nodes.url(n), f"after-at-{n}") for n in others]

    assert code == FAIL_STOP_CODE
    # Writing the sync mark of the previous iteration may fail too; it is not needed.
    marks = nodes.log(name).count("synced.marks can't be written")
    assert shims[name].refused == 1 + marks
    line = nodes.log(name).splitlines()[-1]
    assert "Traceback" not in nodes.log(name)
    assert "this node stops itself: the journal can't be written: " in line
    journal = max(nodes.data(name).glob("journal-*.log"))
    assert f"{journal}: {error} (" in line
    assert doing in line
    assert remedy in line

    shims[name].refuse(DiskFault.NOTHING)
    nodes.start(name)
    asyncio.run(nodes.until_ready(name))
    for lock in kept:
        path = f"/api/v1/locks/{lock['resource']}/{lock['token']}"
        assert call(nodes.url(name), "GET", path).status == 200
