"""``gorilla snapshot create`` waits long only for a node that can store one."""

import asyncio

import pytest

from gorilla.cli.failures import ExitCode
from tests.support.api.server import MemorySnapshots, running_api
from tests.support.cli.invoking import gorilla
from tests.support.service.node import Node

pytestmark = pytest.mark.integration


async def test_snapshot_create_fails_at_the_deadline_if_the_node_has_no_state():
    async with running_api(Node(elected=False), snapshots=MemorySnapshots()) as api:
        line = f"snapshot create --endpoint {api.base_url} --deadline 1"
        ran = await asyncio.to_thread(gorilla, *line.split())

    assert ran.code == ExitCode.UNAVAILABLE
    assert "this node has no state yet" in ran.err
