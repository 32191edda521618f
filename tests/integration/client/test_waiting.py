"""Retried waits on a real lock table: their place in the queue, and their grant.

Two API servers share one table, each behind a line that the test can cut.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from tests.support.api.server import RunningApi, running_api
from tests.support.client.faces import FACES, Face, open_client
from tests.support.network.lines import Line, State, line_to
from tests.support.service.node import Node
from tests.support.waiting import eventually


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


class TwoServers:
    """Two API servers, a line to each, and a client that prefers the first server."""

    def __init__(self, one: RunningApi, lines: tuple[Line, Line], face: Face) -> None:
        self.api = one
        self.first, self.second = lines
        self.face = face

    def queue(self) -> list[str]:
        waiters = self.api.node.replica.table.waiters.queue("job").values()
        return [waiter.holder for waiter in waiters]


@contextlib.asynccontextmanager
async def two_servers(kind: str) -> AsyncIterator[TwoServers]:
    node = Node()
    async with contextlib.AsyncExitStack() as stack:
        apis = [await stack.enter_async_context(running_api(node)) for _ in range(2)]
        lines = [await stack.enter_async_context(line_to(api.port)) for api in apis]
        face = await stack.enter_async_context(open_client(kind, lines[0].url, lines[1].url))
        face.client._requester.endpoints.mark_good(lines[0].url)
        yield TwoServers(apis[0], (lines[0], lines[1]), face)


async def held_by_anna(setting: TwoServers) -> str:
    answered = await setting.api.ask(
        "POST", "/api/v1/locks/job", json={"owner": "anna", "timeout": 60}
    )
    token = answered.json["token"]
    assert isinstance(token, str)
    return token


async def release(setting: TwoServers, token: str) -> None:
    assert (await setting.api.ask("DELETE", f"/api/v1/locks/job/{token}")).status == 204


async def test_wait_continues_at_another_node_when_its_connection_breaks(kind):
    async with two_servers(kind) as setting:
        token = await held_by_anna(setting)
        asking = setting.face(lambda c: c.acquire("job", owner="bert", timeout=30, wait=30))
        waiting = asyncio.create_task(asking)
        await eventually(lambda: setting.queue() == ["bert"])

        await setting.first.set(State.SHUT)
        await eventually(lambda: setting.second.connections > 0)
        await eventually(lambda: setting.queue() == ["bert"])
        await release(setting, token)

        assert (await waiting).fencing_token == 2


async def test_grant_with_a_lost_response_is_returned_to_the_retry(kind):
    async with two_servers(kind) as setting:
        token = await held_by_anna(setting)
        asking = setting.face(lambda c: c.acquire("job", owner="bert", timeout=30, wait=30))
        waiting = asyncio.create_task(asking)
        await eventually(lambda: setting.queue() == ["bert"])
        await setting.first.set(State.SILENT)
        await release(setting, token)
        await eventually(lambda: setting.api.node.replica.table.fencing_counter == 2)

        await setting.first.set(State.SHUT)
        lock = await waiting

        assert (lock.owner, lock.fencing_token) == ("bert", 2)
        assert setting.api.node.replica.table.fencing_counter == 2
