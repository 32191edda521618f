"""Pausing and resuming a job, as callers of the API see it."""

import asyncio

import pytest
from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.access import Right
from gorilla.domain.table import LockTable
from tests.support.api.access import grant, guarded_api
from tests.support.api.jobs import JobApi, wall_ms
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time

HOURLY = {"schedule": "0 * * * *"}
PAUSED = "job_paused"


async def pause(api: JobApi, at: str, seconds: object = 7_200, **fields):
    api.set_time(at)
    return await api.send("PUT", "jobs/job/pause", {"for": seconds, **fields})


@pytest.mark.parametrize("locks", ["job", ["job", "db"]])
@pytest.mark.parametrize("terms", [HOURLY, {"onceFor": "v1"}])
@on_virtual_time
async def test_starts_are_refused_until_the_pause_ends_even_if_their_work_is_done(locks, terms):
    api = JobApi()
    await api.run("2027-03-01 10:00", locks, **terms)

    paused = await pause(api, "2027-03-01 10:10", by="anna", reason="migration")

    problem = await api.start(locks, wait=60, **terms)
    assert (problem["status"], problem["code"], problem["paused"]) == (409, PAUSED, paused)
    assert "until 2027-03-01T12:10:00 UTC by 'anna' (migration)" in problem["detail"]
    assert await api.run("2027-03-01 12:09:59", locks, **terms) == PAUSED
    assert await api.run("2027-03-01 12:09:59", locks) == "ran"
    assert await api.run("2027-03-01 12:09:59", ["other", "job"], **terms) == "ran"
    then = "ran" if terms is HOURLY else "already_done"
    assert await api.run("2027-03-01 12:10:01", locks, **terms) == then


@pytest.mark.parametrize("locks", ["job", ["job", "db"]])
@on_virtual_time
async def test_a_pause_ends_the_waits_of_starts_and_the_run_in_progress_goes_on(locks):
    bounds = replace(limits.BOUNDS, entry_leaves=2)  # one of two groups leaves in a later entry
    api = JobApi(Node(table=LockTable(raised(5).freeze(), bounds)))
    api.set_time("2027-03-01 10:00")
    running = await api.start(locks, **HOURLY)
    standbys = [asyncio.create_task(api.start(locks, owner=x, wait=60, **HOURLY)) for x in "ab"]
    plain = asyncio.create_task(api.start(owner="person", wait=60))
    await asyncio.sleep(0.01)

    await pause(api, "2027-03-01 10:01")

    refusals = await asyncio.wait_for(asyncio.gather(*standbys), 1)
    assert [one["code"] for one in refusals] == [PAUSED, PAUSED]
    await api.finish(running)
    assert (await plain)["owner"] == "person"
    assert (await api.show())["lastSuccess"]["owner"] == "cron"


@on_virtual_time
async def test_the_holder_of_the_run_in_progress_can_repeat_its_request():
    api = JobApi()
    running = await api.start(onceFor="v1", reuse=True)
    await pause(api, "2027-03-01 10:01")

    assert (await api.start(onceFor="v1", reuse=True))["token"] == running["token"]
    assert (await api.start(onceFor="v2", reuse=True))["code"] == PAUSED


@on_virtual_time
async def test_adjoining_pauses_are_merged_and_only_the_latest_are_retained():
    api = JobApi()
    await api.run("2027-03-01 09:00", **HOURLY)
    for minute in range(limits.PAUSES_PER_LOCK_MAX + 2):
        await pause(api, f"2027-03-01 10:{minute:02}", 30)
    await pause(api, "2027-03-01 10:09:10")

    for at in ("2027-03-01 10:30", "2027-03-01 10:40"):
        api.set_time(at)
        assert await api.send("DELETE", "jobs/job/pause?by=anna&reason=done") is None

    pauses = api.node.replica.table.results.runs.items["job"].pauses
    seconds = [
        [
            round((ms - wall_ms("2027-03-01 10:00")) / 1_000)
            for ms in (x.from_wall_ms, x.until_wall_ms)
        ]
        for x in pauses
    ]
    assert seconds == [*([60 * one, 60 * one + 30] for one in range(2, 9)), [540, 1_800]]
    assert await api.run("2027-03-01 10:41", **HOURLY) == "ran"


@pytest.mark.parametrize("is_resumed", [False, True])
@on_virtual_time
async def test_an_early_start_for_a_due_time_after_the_pause_is_not_missed(is_resumed):
    api = JobApi()
    await api.run("2027-03-01 03:00", **HOURLY)
    await pause(api, "2027-03-01 03:29:50", 7_200 if is_resumed else 1_800)

    assert await api.run("2027-03-01 03:59:45", **HOURLY) == (PAUSED if is_resumed else "ran")
    api.set_time("2027-03-01 03:59:50")
    await api.send("DELETE", "jobs/job/pause")

    assert await api.state("2027-03-01 04:59") == "ok"
    assert await api.state("2027-03-01 05:59") == "missed"


@on_virtual_time
async def test_a_pause_made_under_a_wrong_clock_can_be_ended():
    api = JobApi()
    await api.run("2027-03-01 09:00", **HOURLY)
    await pause(api, "2037-03-01 10:00")
    api.set_time("2027-03-01 10:00")

    await api.send("DELETE", "jobs/job/pause")

    assert await api.run("2027-03-01 10:00", **HOURLY) == "ran"


@pytest.mark.parametrize(("removal", "then"), [("runs/job", PAUSED), ("jobs/job", "ran")])
@on_virtual_time
async def test_a_pause_outlasts_forgotten_labels_but_not_the_job(removal, then):
    api = JobApi()
    await api.run("2027-03-01 09:00", onceFor="v1")
    await pause(api, "2027-03-01 10:00")

    assert await api.send("DELETE", removal) is None

    assert await api.run("2027-03-01 10:01", onceFor="v1") == then


@pytest.mark.parametrize("seconds", [None, 0, -1, "2h", 30 * 86_400 + 1])
@on_virtual_time
async def test_a_pause_needs_an_end_within_30_days(seconds):
    api = JobApi()
    await api.run("2027-03-01 09:00", **HOURLY)

    problem = await pause(api, "2027-03-01 10:00", seconds)

    assert [error["field"] for error in problem["errors"]] == ["for"]
    assert (await pause(api, "2027-03-01 10:00", 30 * 86_400))["until"] == "2027-03-31T10:00:00"


@pytest.mark.parametrize(("version", "code"), [(4, "upgrade_unfinished"), (5, "not_found")])
@on_virtual_time
async def test_a_pause_needs_a_known_job_and_cluster_version_5(version, code):
    api = JobApi(Node(table=raised(version)))

    assert (await pause(api, "2027-03-01 10:00"))["code"] == code
    assert (await api.send("DELETE", "jobs/job/pause"))["code"] == code


async def test_a_pause_needs_the_right_to_break_and_is_audited_with_its_duration():
    async with guarded_api() as api:
        await api.allow("team", grant(Right.LOOK, Right.LOCK))
        await api.acquire("team", "job", onceFor="v1")
        path, body = "/api/v1/jobs/job/pause", {"for": 60, "by": "anna", "reason": "why"}

        refused = [
            await api.ask("team", "PUT", path, json=body),
            await api.ask("team", "DELETE", path),
        ]
        paused = await api.ask("root", "PUT", path, json=body)
        audit = await api.ask("root", "GET", "/api/v1/access/audit?kind=act")

    assert [one.status for one in refused] == [403, 403]
    assert paused.json["by"] == "anna (root)"
    (record,) = audit.json["records"]
    assert (record["operation"], record["target"]) == ("pauseJob", "job")
    assert record["reason"] == "[for 60] why"
