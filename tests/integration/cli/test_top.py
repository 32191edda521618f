"""What ``gorilla lock top`` learns from a node, with an overview of all locks and without one."""

import asyncio

import pytest

from gorilla.api.routes.overviews import OverviewRoutes
from gorilla.cli.lock import top
from gorilla.service.locks import overviews
from gorilla.service.locks.overviews import OverviewFigures
from tests.support.api.server import running_api
from tests.support.client.faces import face_of


@pytest.fixture
def _without_overview(monkeypatch):
    """Have nodes answer as those of 0.1.0, which do not know the call."""
    monkeypatch.setattr(OverviewRoutes, "bound", lambda _self: ())


async def looked(prefix=None, **options):
    """Hold some locks, wait for two of them, and return a page."""
    async with running_api() as api, face_of("blocking", api.base_url, **options) as face:
        for lock in ("z/old", "a", "b", "z/busy"):
            await face(lambda c, lock=lock: c.acquire(lock, owner="anna", timeout=60))
        body = {"timeout": 60, "wait": 30}
        waits = [
            asyncio.create_task(
                api.ask("POST", f"/api/v1/locks/{lock}", json={"owner": owner, **body})
            )
            for lock, owner in (("z%2Fbusy", "bob"), ("z%2Fbusy", "cay"), ("a", "bob"))
        ]
        while len(api.node.replica.table.waiters) < len(waits):
            await asyncio.sleep(0.01)
        found = await face(lambda c: top.Collector(c, prefix).collect())
        for wait in waits:
            wait.cancel()
    contended = [(one.resource, one.waiting) for one in found.contended]
    return contended, sorted(one.resource for one in found.holds)


async def test_a_page_counts_all_locks_however_many_there_are(monkeypatch):
    monkeypatch.setattr(top, "LOCKS_MAX", 1)

    assert await looked() == ([("z/busy", 2), ("a", 1)], ["a", "b", "z/busy", "z/old"])
    assert await looked("z/") == ([("z/busy", 2)], ["z/busy", "z/old"])


@pytest.mark.usefixtures("_without_overview")
async def test_a_node_of_an_earlier_release_is_asked_for_its_list():
    assert await looked() == ([("z/busy", 2), ("a", 1)], ["a", "b", "z/busy", "z/old"])
    assert await looked("z/") == ([("z/busy", 2)], ["z/busy", "z/old"])


async def test_a_node_that_is_still_counting_is_asked_for_its_list(monkeypatch):
    monkeypatch.setattr(overviews, "LOOK_S_MAX", 0)
    monkeypatch.setattr(OverviewFigures, "step", lambda _figures: False)

    expected = [("z/busy", 2), ("a", 1)], ["a", "b", "z/busy", "z/old"]
    assert await looked(deadline_s=1.0) == expected
