"""What ``gorilla lock top`` learns from a node, with an overview of all locks and without one."""

import asyncio
import re

import pytest

from gorilla.api.routes.overviews import OverviewRoutes
from gorilla.cli.lock import top, views
from gorilla.cli.terminal.tables import render_view
from gorilla.service.locks import overviews
from gorilla.service.locks.concerns import ConcernSettings
from gorilla.service.locks.overviews import OverviewStatistics
from tests.support.api.server import running_api
from tests.support.client.faces import open_client
from tests.support.waiting import eventually


@pytest.fixture
def _without_overview(monkeypatch):
    """Have nodes respond as those of 0.1.0, which lack the overview route."""
    monkeypatch.setattr(OverviewRoutes, "bound_routes", lambda _self: ())


async def collect_page(prefix=None, **options):
    """Hold some locks, wait for two of them, and return a page."""
    async with running_api() as api, open_client("blocking", api.base_url, **options) as face:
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
        found = await face(lambda c: top.TopPageCollector(c, prefix).collect())
        for wait in waits:
            wait.cancel()
    contended = [(one.resource, one.waiting) for one in found.contended]
    return contended, sorted(one.resource for one in found.holds)


async def test_top_covers_all_locks_beyond_the_listing_limit(monkeypatch):
    monkeypatch.setattr(top, "LOCKS_LISTED_MAX", 1)

    assert await collect_page() == ([("z/busy", 2), ("a", 1)], ["a", "b", "z/busy", "z/old"])
    assert await collect_page("z/") == ([("z/busy", 2)], ["z/busy", "z/old"])


@pytest.mark.usefixtures("_without_overview")
async def test_top_falls_back_to_the_lock_list_on_a_node_without_an_overview():
    assert await collect_page() == ([("z/busy", 2), ("a", 1)], ["a", "b", "z/busy", "z/old"])
    assert await collect_page("z/") == ([("z/busy", 2)], ["z/busy", "z/old"])


async def test_top_falls_back_to_the_lock_list_if_the_overview_is_not_ready(monkeypatch):
    monkeypatch.setattr(overviews, "SCAN_TIMEOUT_S", 0)
    monkeypatch.setattr(OverviewStatistics, "step", lambda _figures: False)

    expected = [("z/busy", 2), ("a", 1)], ["a", "b", "z/busy", "z/old"]
    assert await collect_page(deadline_s=3.0) == expected


async def test_top_and_lock_show_say_why_a_lock_needs_attention():
    async with running_api() as api, open_client("blocking", api.base_url) as face:
        api.node.concerns.settings = ConcernSettings(after_ms=1)
        waits = []
        for _ in range(3):
            held = await face(lambda c: c.acquire("deploy", owner="anna", timeout=60))
            await api.ask("DELETE", f"/api/v1/locks/deploy/{held.token}")
        for lock, timeout in (("deploy", 60), ("quiet", 8)):
            await api.ask(
                "POST", f"/api/v1/locks/{lock}", json={"owner": "anna", "timeout": timeout}
            )
            asked = {"owner": "ben", "timeout": 60, "wait": 60}
            waits.append(asyncio.create_task(api.ask("POST", f"/api/v1/locks/{lock}", json=asked)))
            await eventually(lambda: len(api.node.replica.table.waiters) == len(waits))
        api.node.clock.skew_s += 4.1
        run = await face(lambda c: c.acquire("cron", owner="carla", timeout=60, once_for="night"))
        await api.ask("DELETE", f"/api/v1/locks/cron/{run.token}?exitCode=3")
        await api.node.concerns.sweep()
        content = await face(lambda c: top.TopPageCollector(c, None).collect())
        state = await face(lambda c: c.show("quiet"))
        for wait in waits:
            wait.cancel()

    lines = top.render_page(content, 200, rows=40, color=False)
    assert lines[3] == "Need attention"
    assert re.fullmatch(r"deploy +anna has held it for \S+, usually .*s; 1 waiting", lines[5])
    assert re.fullmatch(r"quiet +no sign of life from anna for \S+; 1 waiting", lines[6])
    assert re.fullmatch(
        r"cron +failed. The run for night on \S+ failed with exit code 3.", lines[7]
    )
    assert "no sign of life from anna" in "".join(
        render_view(views.format_lock_state(state)[0], 200)
    )


async def test_top_shows_a_wait_for_any_of_several_locks_only_once():
    pool = [f"gpu/{number}" for number in range(4)]
    async with running_api() as api, open_client("blocking", api.base_url) as face:
        for lock in pool:
            await face(lambda c, lock=lock: c.acquire(lock, owner="anna", timeout=60))
        wait = {"timeout": 60, "wait": 30}
        requests = [
            ("/api/v1/any-lock", {"owner": "ben", "resources": pool}),
            ("/api/v1/any-lock", {"owner": "carla", "resources": pool}),
            ("/api/v1/locks/gpu%2F2", {"owner": "dora"}),
        ]
        waits = []
        for path, body in requests:
            waits.append(asyncio.create_task(api.ask("POST", path, json=body | wait)))
            await eventually(lambda: len(api.node.replica.table.waiters) == len(waits))
        content = await face(lambda c: top.TopPageCollector(c, None).collect())
        for task in waits:
            task.cancel()

    assert sorted(one.owner for one in content.waits) == ["ben", "carla", "dora"]
    assert [(one.resource, one.waiting) for one in content.contended] == [("gpu/2", 3)]
    assert (
        "\n".join(top.render_page(content, 200, rows=40, color=False)).count("gpu/2 or 3 more") == 2
    )


async def test_top_says_why_requests_wait_for_locks_that_nobody_holds():
    async with running_api() as api, open_client("blocking", api.base_url) as face:
        await face(lambda c: c.policies.set("delayed", lock_delay=600))
        await face(lambda c: c.policies.set("rare", min_gap=600))
        for lock in ("delayed", "rare", "held"):
            await face(lambda c, lock=lock: c.acquire(lock, owner="anna", timeout=600))
        for lock in ("delayed", "rare"):
            await api.ask("DELETE", f"/api/v1/locks/{lock}?reason=hangs")
        requests = [
            ("locks/delayed", {"owner": "ben"}),
            ("locks/rare", {"owner": "carla"}),
            ("locks", {"owner": "dora", "resources": ["held", "part/a", "part/b"]}),
        ]
        waits = []
        for path, body in requests:
            sent = api.ask("POST", f"/api/v1/{path}", json={"timeout": 60, "wait": 300, **body})
            waits.append(asyncio.create_task(sent))
            await eventually(lambda: len(api.node.replica.table.waiters) == len(waits))

        async def render(prefix):
            content = await face(lambda c: top.TopPageCollector(c, prefix).collect())
            return "\n".join(top.render_page(content, 200, rows=40, color=False))

        whole, part, other = [await render(prefix) for prefix in (None, "part/", "other/")]
        for task in waits:
            task.cancel()

    assert re.search(r"delayed +1 +lock delay for .+ more, after anna lost the lock", whole)
    assert re.search(r"rare +1 +minimum gap between grants for ", whole)
    assert [whole.count(owner) for owner in ("ben", "carla", "dora")] == [1, 1, 1]
    assert part.count("reserved for dora, who also needs other locks") == 1
    assert "Nobody waits" not in whole + part + other
    assert "No lock is held" not in other
    assert "can't tell now which locks need attention" in whole, "there has been no sweep"
