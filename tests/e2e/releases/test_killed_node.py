"""A release and this build each start from the journal that the other left when it was killed."""

import pytest

from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import acquire, call
from tests.support.consensus.journals import FIRST, without_padding
from tests.support.releases.builds import NEWEST, RELEASES, released_build
from tests.support.selection import long
from tests.support.tree import ROOT

pytestmark = pytest.mark.e2e

LAST_WITHOUT_PADDING = "0.4.0"
"""This release takes the zeros after a newer build's journal for a torn frame."""


@pytest.mark.parametrize(
    "version", [one if one in {LAST_WITHOUT_PADDING, NEWEST} else long(one) for one in RELEASES]
)
async def test_killed_node_keeps_its_locks_through_an_upgrade_and_a_rollback(
    version, tmp_path, tmp_path_factory
):
    old = released_build(version, tmp_path_factory)
    nodes = Nodes(tmp_path, count=1)
    url, held = nodes.url("n1"), []
    try:
        for step, build in enumerate((old, ROOT, old)):
            nodes.builds["n1"] = build
            nodes.start()
            await nodes.until_ready()
            held += [acquire(url, f"lock-{step}-{number}") for number in range(3)]
            for lock in held:
                path = f"/api/v1/locks/{lock['resource']}/{lock['token']}"
                assert call(url, "GET", path).status == 200
            nodes.kill("n1")
            journal = (nodes.data("n1") / FIRST).read_bytes()
            assert journal != without_padding(journal) or build == old
    finally:
        nodes.close()
    assert "the disk has lost data" not in nodes.log("n1")
