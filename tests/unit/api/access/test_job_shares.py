"""No identity's jobs can stall a node, or take another's time, places for jobs or metrics."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from gorilla.api.app import Api
from gorilla.domain.limits import SCHEDULES_PER_LOCK_MAX
from gorilla.service.access.authentication import AccessMode
from tests.support.api.access import ALL, grant
from tests.support.api.direct import make_request
from tests.support.api.jobs import wall_ms
from tests.support.api.server import ApiResponse, dependencies
from tests.support.costs.work import counted_calls
from tests.support.service.node import Node, on_virtual_time

CALLS_AT_ONCE_MAX = 100_000
"""About 50 ms of work."""
DAILY = {"schedule": "@daily"}
MISSED = DAILY | {"startedAt": "2027-01-01T00:00Z"}


class Teams:
    """An API with enforced access; each team has a token, and locks named like ``a-1``."""

    def __init__(self, **limits: int) -> None:
        self.node = Node()
        self.node.clock.wall_step_ms += wall_ms("2027-03-01 00:00") - self.node.clock.wall_ms()
        access = self.node.access(AccessMode.ENFORCE, **limits)
        self._api = Api(dependencies(self.node, access=access))
        self._tokens: dict[str, str] = {}

    async def send(self, team: str, method: str, path: str, body: Any = None) -> Any:
        if team not in self._tokens:
            made = await self.node.tokens.create(team, (grant(ALL),), by="test", ttl_ms=0)
            self._tokens[team] = made.token
        request = make_request(method, f"/api/v1/{path}", body)
        request.headers["Authorization"] = f"Bearer {self._tokens[team]}"
        response = await self._api.handle(request)
        return ApiResponse(response.status, {}, response.content).json if response.content else {}

    async def start(self, lock: str, **fields: Any) -> Any:
        body = {"owner": "cron", "timeout": 600, **fields}
        return await self.send(lock[0], "POST", f"locks/{lock}", body)

    async def run(self, lock: str, **fields: Any) -> None:
        token = (await self.start(lock, **fields))["token"]
        await self.send(lock[0], "DELETE", f"locks/{lock}/{token}?exitCode=0")


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param("0 31 1,2,4,6,9,11 */7", id="years apart"),
        pytest.param("2 25-31 3 */7", id="skipped by daylight saving since 1981"),
    ],
)
@on_virtual_time
async def test_jobs_with_the_rarest_schedules_never_hold_the_event_loop_for_long(fields):
    teams = Teams()
    await teams.run("a-first", **DAILY)
    start = {"timeZone": "Europe/Berlin", "startedAt": "1980-01-01T00:00Z"}
    starts = [
        teams.start(f"a-{job}", schedule=f"*/60,{job + 30},{n} {fields}", **start)
        for job in range(4)
        for n in range(SCHEDULES_PER_LOCK_MAX)
    ]

    with counted_calls() as work:
        await asyncio.gather(*starts)
        shown = await asyncio.gather(*(teams.send("a", "GET", f"jobs/a-{n}") for n in range(4)))
        await teams.node.overviews.jobs.sweep()
        listed = await teams.send("a", "GET", "jobs")

    assert {len(job["schedules"]) for job in shown} == {SCHEDULES_PER_LOCK_MAX}
    assert len(listed["jobs"]) == 5
    assert work.calls_at_once < CALLS_AT_ONCE_MAX < work.calls / 2


@pytest.mark.parametrize("path", ["", "jobs/b-1", "jobs", "overview?limit={}", "search?q=1"])
@on_virtual_time
async def test_an_identity_does_not_wait_for_all_the_calendar_work_of_another(path):
    teams, finished = Teams(), []
    for lock in ("a-1", "b-1"):
        await teams.run(lock, schedule="0 0 29 2 *", startedAt="2020-03-01T00:00Z")

    async def request(team: str, number: int) -> None:
        if path:
            response = await teams.send(team, "GET", path.format(number))
        else:
            response = await teams.start(f"{team}-new-{number}", **DAILY)
        assert "code" not in response
        finished.append(team)

    await asyncio.gather(*(request("a", n) for n in range(1, 40)), request("b", 40))

    assert finished.index("b") < 10


@on_virtual_time
async def test_max_jobs_refuses_only_new_jobs_of_that_identity_until_one_is_retired():
    teams = Teams(jobs=2)
    await teams.run("a-1", **MISSED)
    await teams.run("a-2", onceFor="v1")

    refused = await teams.start("a-3", **DAILY)
    group = {"owner": "cron", "timeout": 1, "resources": ["a-3", "a-1"], "onceFor": "v1"}

    assert (refused["status"], refused["bound"]) == (429, "access.max_jobs")
    assert "gorilla job retire" in refused["detail"]
    assert (await teams.send("a", "POST", "locks", group))["bound"] == "access.max_jobs"
    await teams.run("a-1", **DAILY)
    await teams.run("a-no-job")
    await teams.run("b-1", **DAILY)
    await teams.send("a", "DELETE", "jobs/a-2")
    await teams.run("a-3", **DAILY)


@on_virtual_time
async def test_max_jobs_counts_jobs_whose_first_run_has_not_ended():
    teams = Teams(jobs=2)

    starts = [await teams.start(f"a-{n}", onceFor="v1") for n in range(3)]

    assert [one.get("bound") for one in starts] == [None, None, "access.max_jobs"]


@on_virtual_time
async def test_max_jobs_counts_registered_jobs():
    teams, body = Teams(jobs=1), {"owner": "cron", **DAILY}

    assert await teams.send("a", "PUT", "jobs/a-1", body) == {}

    assert (await teams.send("a", "PUT", "jobs/a-2", body))["bound"] == "access.max_jobs"
    assert (await teams.start("a-2", **DAILY))["bound"] == "access.max_jobs"
    assert await teams.send("a", "PUT", "jobs/a-1", body | {"schedule": "@weekly"}) == {}


@on_virtual_time
async def test_max_jobs_counts_concurrent_and_waiting_starts_once_for_each_job():
    teams = Teams(jobs=3)
    await teams.start("a-1")
    waits = [
        asyncio.ensure_future(teams.start("a-1", wait=30, **fields))
        for fields in (DAILY, DAILY, {"onceFor": "v1"})
    ]
    await asyncio.sleep(1)

    starts = await asyncio.gather(*(teams.start(f"a-{n}", **DAILY) for n in range(2, 12)))

    assert Counter(one.get("bound") for one in starts) == {None: 2, "access.max_jobs": 8}
    assert {one["status"] for one in await asyncio.gather(*waits)} == {409}


@pytest.mark.parametrize(
    ("places", "expected"),
    [
        (2, {"a missed": 1, "b missed": 1}),
        (8, {"a missed": 6, "b missed": 1, "c ok": 1}),
        (20, {"a missed": 10, "b missed": 1, "c ok": 9}),
    ],
)
@on_virtual_time
async def test_identities_share_the_named_series_and_problems_come_first(places, expected):
    teams = Teams()
    for number in range(10):
        await teams.run(f"a-{number}", **MISSED)
        await teams.run(f"c-{number}", **DAILY)
    await teams.run("b-1", **MISSED)
    await teams.node.overviews.jobs.sweep()

    named = teams.node.overviews.jobs.choose_named_jobs(places)

    assert Counter(f"{job.runs.lock[0]} {job.state}" for job in named) == expected
