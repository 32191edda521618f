"""The present client at real nodes of the releases."""

import asyncio

import pytest

from tests.support.client.older import refuses_what_is_new
from tests.support.cluster.nodes import Nodes
from tests.support.releases.builds import RELEASES, released_build

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.parametrize("version", RELEASES)
async def test_what_a_release_lacks_is_named_and_costs_no_lock(version, tmp_path, tmp_path_factory):
    nodes = Nodes(tmp_path, 1)
    try:
        nodes.builds["n1"] = released_build(version, tmp_path_factory)
        nodes.start()
        await nodes.until_ready()

        await asyncio.to_thread(refuses_what_is_new, nodes.url("n1"), "upgrade all nodes")
    finally:
        nodes.close()
