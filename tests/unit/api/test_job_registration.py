"""A registered job is missed after its next due time, and nothing else about it changes."""

import pytest

from gorilla.domain.limits import SCHEDULES_PER_LOCK_MAX, Bounds
from gorilla.domain.table import LockTable
from tests.support.api.jobs import JobApi
from tests.support.domain.builders import raised, reloaded
from tests.support.service.node import Node, on_virtual_time

NIGHTLY = {"schedule": "0 22 * * *"}


async def register(api, at="2027-03-01 12:00", lock="job", **fields):
    api.set_time(at)
    return await api.send("PUT", f"jobs/{lock}", {"owner": "cron", **NIGHTLY, **fields})


@pytest.mark.parametrize(
    "fields", [{"timeZone": "Europe/Berlin"}, {"schedule": "CRON_TZ=Europe/Berlin 0 22 * * *"}]
)
@on_virtual_time
async def test_a_job_that_never_starts_is_missed_after_its_next_due_time(fields):
    api = JobApi()

    assert await register(api, grace=600, **fields) is None

    job, table = await api.show("2027-03-01 21:09"), api.node.replica.table
    assert (job["state"], job["runs"], table.lease("job")) == ("pending", [], None)
    assert reloaded(table).results.runs.items == table.results.runs.items
    await register(api, "2027-03-01 21:09", **fields)
    assert await api.state("2027-03-01 21:11") == "missed"


@on_virtual_time
async def test_the_past_and_the_next_due_time_still_run():
    api = JobApi()
    await register(api, "2027-03-01 22:05")

    assert await api.run("2027-03-01 22:06", **NIGHTLY) == "ran"
    api.set_time("2027-03-02 22:00")
    grant = await api.start(**NIGHTLY)
    await api.finish(grant)

    assert "scheduleWarning" not in grant
    assert await api.state("2027-03-03 12:00") == "ok"


@pytest.mark.parametrize("schedule", ["0 22 * * *", "0 22 * * 0-6"])
@on_virtual_time
async def test_a_known_schedule_stays_as_it_is_however_it_is_spelled(schedule):
    api = JobApi(Node(table=raised(5)))  # from version 6 on, the machine is recorded
    await api.run("2027-02-26 22:00", code=1, **NIGHTLY)
    before = api.node.replica.table.results.runs.items["job"]

    assert await register(api, schedule=schedule, timeZone="Asia/Tokyo") is None

    assert api.node.replica.table.results.runs.items["job"] == before


@on_virtual_time
async def test_a_registered_schedule_hides_no_other_that_is_missed():
    api = JobApi()
    await api.run("2027-02-28 22:00", **NIGHTLY)
    await register(api, schedule="0 0 1 1 *")

    assert await api.state("2027-03-02 12:00") == "missed"


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"schedule": "0 25 * * *"}, "schedule"),
        ({"schedule": "0 0 31 2 *"}, "schedule"),
        ({"timeZone": "Berlin"}, "timeZone"),
        ({"schedule": "TZ=Berlin @daily"}, "schedule"),
    ],
)
@on_virtual_time
async def test_an_invalid_schedule_is_refused(fields, field):
    problem = await register(JobApi(), **fields)

    assert [error["field"] for error in problem["errors"]] == [field]


@on_virtual_time
async def test_limits_policies_and_the_cluster_version_apply():
    api = JobApi(Node(table=LockTable(raised().freeze(), bounds=Bounds(labelled_locks=1))))
    for minute in range(SCHEDULES_PER_LOCK_MAX):
        assert await register(api, schedule=f"{minute} 1 * * *") is None

    assert (await register(api))["bound"] == "schedules_per_lock_max"
    assert (await register(api, lock="other"))["bound"] == "labelled_locks_max"
    await api.send("PUT", "policies?prefix=job", {"owners": ["ops"]})
    assert (await register(api))["code"] == "forbidden"
    older = JobApi(Node(table=raised(4)))
    assert (await register(older))["code"] == "upgrade_unfinished"
