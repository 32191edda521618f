"""Each due time of a job runs once, and a job that did not run is reported."""

import asyncio

import pytest

from gorilla.domain import limits
from gorilla.service.jobs.calendar import get_calendar
from gorilla.service.jobs.records import MissedRun
from gorilla.service.jobs.run_lists import recent_runs
from tests.support.api.jobs import JobApi, wall_ms
from tests.support.domain.builders import raised, reloaded
from tests.support.service.node import Node, on_virtual_time

NIGHTLY = {"schedule": "0 22 * * *"}
WEEKLY = {"schedule": "0 22 * * sun"}
DAY_S = 86_400
DONE = "already_done"

# Running once. 1 March 2027 is a Monday.


@on_virtual_time
async def test_a_morning_retry_of_a_nightly_job_does_not_count_as_the_next_nightly_run():
    api = JobApi()
    await api.run("2027-03-01 22:00", code=3, **NIGHTLY)

    assert await api.run("2027-03-02 09:10", **NIGHTLY) == "ran"
    assert await api.run("2027-03-02 09:20", **NIGHTLY) == DONE
    assert await api.run("2027-03-02 21:59:45", **NIGHTLY) == "ran"
    assert await api.run("2027-03-02 22:00:01", **NIGHTLY) == DONE


@on_virtual_time
async def test_a_monthly_success_is_not_evicted_by_runs_of_a_per_minute_schedule():
    api = JobApi()
    await api.run("2027-03-01 00:00", schedule="@monthly")
    for minute in range(limits.LABELS_PER_LOCK_MAX + 20):
        await api.run(f"2027-03-02 {minute // 60:02}:{minute % 60:02}", schedule="* * * * *")

    assert await api.run("2027-03-03 08:00", schedule="0 0 1 * *") == DONE


@on_virtual_time
async def test_catching_up_on_many_earlier_runs_does_not_evict_the_latest_success():
    api, hourly = JobApi(), {"schedule": "@hourly"}
    await api.run("2027-03-09 12:00", **hourly)
    for hour in range(limits.LABELS_PER_LOCK_MAX + 20):
        started = f"2027-03-0{1 + hour // 24}T{hour % 24:02}:00:00Z"
        assert await api.run("2027-03-09 12:01", startedAt=started, **hourly) == "ran"

    assert await api.run("2027-03-09 12:02", **hourly) == DONE
    assert await api.state() == "ok"


@on_virtual_time
async def test_two_schedules_on_one_lock_both_run_at_the_same_due_time():
    api = JobApi()

    ran = [await api.run("2027-03-07 22:00", **one) for one in (NIGHTLY, WEEKLY, NIGHTLY, WEEKLY)]

    assert ran == ["ran", "ran", DONE, DONE]


@pytest.mark.parametrize("once", [NIGHTLY, {"onceFor": "2027-03-01"}])
@on_virtual_time
async def test_jobs_that_share_a_second_lock_all_run_and_that_lock_is_not_listed_as_a_job(once):
    api = JobApi()
    api.set_time("2027-03-01 22:00")
    backup = await api.start(["backup", "db"], **once)
    waiting = [
        asyncio.ensure_future(api.start(locks, wait=60, **once))
        for locks in (["vacuum", "db"], ["backup", "db"], ["report", "backup"])
    ]
    await asyncio.sleep(0.1)
    await api.finish(backup)
    vacuum, standby = await asyncio.gather(*waiting[:2])
    await api.finish(vacuum)
    report = await waiting[2]

    assert standby["code"] == DONE
    assert ["onceFor" in lock for lock in report["locks"]] == [True, False]
    assert {job["resource"] for job in (await api.list())["jobs"]} == {"backup", "vacuum", "report"}


@on_virtual_time
async def test_daily_and_weekly_jobs_with_the_same_label_each_run_once():
    api, monday = JobApi(), {"onceFor": "2027-03-01"}
    day = await api.start(period=DAY_S, **monday)
    week = asyncio.ensure_future(api.start(period=7 * DAY_S, wait=60, **monday))
    await asyncio.sleep(0.1)
    await api.finish(day)
    await api.finish(await week)

    for period in (DAY_S, 7 * DAY_S, 0):
        assert (await api.start(period=period, **monday))["code"] == DONE


@on_virtual_time
async def test_a_run_reported_without_a_period_marks_only_the_shortest_matching_period_as_done():
    api, monday = JobApi(), {"onceFor": "2027-03-01"}
    await api.run("2027-03-01 02:00", "both", period=3_600, onceFor="2027-03-01T02:00Z")
    for lock in ("weekly", "both"):
        await api.run("2027-03-01 03:00", lock, **monday)

    assert await api.run("2027-03-01 03:00", "weekly", period=7 * DAY_S, **monday) == DONE
    assert await api.run("2027-03-01 03:00", "both", period=DAY_S, **monday) == DONE
    assert await api.run("2027-03-07 01:00", "both", period=7 * DAY_S, **monday) == "ran"


@on_virtual_time
async def test_a_grant_shows_whether_the_checkpoint_belongs_to_the_same_scheduled_run():
    api = JobApi()
    api.set_time("2027-03-01 22:00")
    first = await api.start(timeZone="Europe/Lisbon", **NIGHTLY)
    path = f"locks/job/{first['token']}/checkpoint"
    await api.send("PUT", path, {"checkpoint": 7, "sequence": 1})
    await api.finish(first, "exitCode=1")
    again = await api.start(**NIGHTLY)
    await api.finish(again)
    api.set_time("2027-03-02 22:00")
    next_day = await api.start(**NIGHTLY)

    assert (again["dueAt"], again["onceFor"]) == ("2027-03-01T22:00:00", first["onceFor"])
    assert again["checkpointLabel"] == again["onceFor"] == "2027-03-01T22:00 [0 22 * * *]"
    assert next_day["checkpointLabel"] != next_day["onceFor"]


@pytest.mark.parametrize(
    ("fields", "field", "words"),
    [
        ({"schedule": "0 22 * *"}, "schedule", "wrong number of fields"),
        ({"schedule": "0 25 * * *"}, "schedule", "bad hour"),
        ({"schedule": "@reboot"}, "schedule", "@daily"),
        ({"schedule": "0 0 */31 * 1#5"}, "schedule", "only with * as its day"),
        ({"schedule": "0 0 * 2 1#5"}, "schedule", "#1 to #4"),
        (NIGHTLY | {"timeZone": "europe/berlin"}, "timeZone", "capitals"),
        (NIGHTLY | {"timeZone": "localtime"}, "timeZone", "IANA"),
        (NIGHTLY | {"timeZone": "Europe"}, "timeZone", "IANA"),
        (NIGHTLY | {"startedAt": "2027-03-01T23:00:01Z"}, "startedAt", "ahead of the cluster"),
        (NIGHTLY | {"startedAt": "2027-03-01"}, "startedAt", "a date and a time"),
        (NIGHTLY | {"startedAt": "0001-01-01T00:00+05:00"}, "startedAt", "since 1970"),
        (NIGHTLY | {"grace": 0}, "grace", "0"),
        (NIGHTLY | {"onceFor": "v1"}, "schedule", "leave out onceFor"),
        (NIGHTLY | {"mode": "shared"}, "schedule", "exclusive"),
        ({"grace": 60}, "grace", "requires schedule"),
    ],
)
@on_virtual_time
async def test_an_invalid_schedule_is_refused_with_its_cause(fields, field, words):
    api = JobApi()
    api.set_time("2027-03-01 22:00")

    (error,) = (await api.start(**fields))["errors"]

    assert (error["field"], words in error["message"]) == (field, True), error
    assert (await api.list())["jobs"] == []


@on_virtual_time
async def test_before_the_upgrade_is_finalised_a_schedule_is_refused_and_a_period_ignored():
    api = JobApi(Node(table=raised(3)))

    assert await api.run("2027-03-01 22:00", **NIGHTLY) == "upgrade_unfinished"
    assert await api.run("2027-03-01 22:00", code=1, period=DAY_S, onceFor="v1") == "ran"
    assert [run["outcome"] for run in (await api.show())["runs"]] == ["failed"]
    assert await api.send("DELETE", "jobs/job") is None


# States


@on_virtual_time
async def test_a_job_is_reported_as_missed_from_the_end_of_its_grace_period_until_it_runs():
    api = JobApi()
    await api.run("2027-03-01 22:00", **NIGHTLY)

    assert await api.state("2027-03-02 22:59:59") == "ok"
    assert await api.state("2027-03-02 23:00:00") == "missed"
    (schedule,) = (await api.show("2027-03-04 08:00"))["schedules"]
    assert (schedule["dueAt"], schedule["nextDueAt"]) == (
        "2027-03-02T22:00:00",
        "2027-03-04T22:00:00",
    )
    assert (schedule["description"], schedule["grace"]) == ("At 22:00 every day", 3600)

    await api.run("2027-03-04 08:00", **NIGHTLY)
    job = await api.show()
    assert job["state"] == "ok"
    assert [run["outcome"] for run in job["runs"]] == ["succeeded", "missed", "succeeded"]


@pytest.mark.parametrize(
    ("fields", "ok_until", "missed_from"),
    [({}, "00:07:29", "00:07:30"), ({"grace": 1200}, "00:24:59", "00:25:00")],
)
@on_virtual_time
async def test_grace_period_is_half_of_a_short_interval_unless_specified(
    fields, ok_until, missed_from
):
    api = JobApi()
    await api.run("2027-03-01 00:00", schedule="*/5 * * * *", **fields)

    assert await api.state(f"2027-03-01 {ok_until}") == "ok"
    assert await api.state(f"2027-03-01 {missed_from}") == "missed"


@on_virtual_time
async def test_a_failed_job_stays_failed_until_a_success_or_a_missed_due_time():
    api = JobApi()
    await api.run("2027-03-01 22:00", code=3, **NIGHTLY)
    await api.finish(await api.start(**NIGHTLY), "")

    assert await api.state("2027-03-02 22:30") == "failed"
    assert await api.state("2027-03-02 23:00") == "missed"


@on_virtual_time
async def test_job_is_missed_if_its_run_reports_no_outcome_or_is_refused_the_lock():
    api = JobApi()
    api.set_time("2027-03-01 22:00")
    await api.finish(await api.start("silent", **NIGHTLY), "")
    await api.start("blocked", owner="other")
    assert await api.run("2027-03-01 22:00", "blocked", **NIGHTLY) == "lock_held"

    for lock in ("silent", "blocked"):
        assert await api.state("2027-03-01 22:59", lock) == "pending"
        assert await api.state("2027-03-01 23:00", lock) == "missed"


@on_virtual_time
async def test_a_hanging_run_is_flagged_as_an_overrun_and_the_next_run_as_missed():
    api = JobApi()
    api.set_time("2027-03-01 22:00")
    await api.start(**NIGHTLY)

    assert await api.state("2027-03-02 21:59") == "running"
    assert await api.state("2027-03-02 22:00") == "running, overrun"
    assert (await api.list(state="problem"))["counts"]["onTime"] == 0
    assert await api.state("2027-03-02 23:00") == "missed, overrun"


@on_virtual_time
async def test_rerun_for_an_earlier_due_time_is_not_flagged_as_late_and_keeps_the_grace_period():
    api = JobApi()
    await api.run("2027-03-01 22:00", code=1, **NIGHTLY)
    await api.run("2027-03-02 22:00", grace=60, **NIGHTLY)
    await api.start(startedAt="2027-03-01T22:00:00", **NIGHTLY)

    assert await api.state("2027-03-03 09:00") == "running"
    assert (await api.show())["schedules"][0]["grace"] == 60


@on_virtual_time
async def test_a_failed_catch_up_run_for_an_earlier_due_time_leaves_the_job_ok():
    api = JobApi()
    await api.run("2027-03-02 22:00", **NIGHTLY)
    await api.run("2027-03-03 09:00", code=1, startedAt="2027-03-01T22:00:00", **NIGHTLY)

    assert await api.state() == "ok"
    assert "concern" not in await api.send("GET", "locks/job")


@on_virtual_time
async def test_a_job_is_still_reported_as_missed_after_its_run_records_are_deleted():
    api = JobApi()
    for day in (1, 2):
        await api.run(f"2027-03-0{day} 22:00", **NIGHTLY)

    assert await api.send("DELETE", "runs/job") is None

    assert [run["outcome"] for run in (await api.show("2027-03-03 09:00"))["runs"]] == ["missed"]


@on_virtual_time
async def test_a_batch_evaluates_one_schedule_per_loop_iteration():
    api, seen = JobApi(), []
    bodies = [{"owner": "a", "timeout": 9, "schedule": f"{n} 3 17 5 *"} for n in range(20)]
    operations = [{"method": "POST", "path": "/api/v1/locks/job", "body": one} for one in bodies]
    get_calendar.cache_clear()

    batch = asyncio.ensure_future(api.send("POST", "batch", {"operations": operations}))
    while not batch.done():
        seen.append(get_calendar.cache_info().misses)
        await asyncio.sleep(0)

    assert set(seen) == set(range(21))


@on_virtual_time
async def test_a_job_without_a_schedule_is_reported_as_unscheduled_rather_than_on_time():
    api = JobApi()
    await api.run("2027-03-01 22:00", onceFor="v1")
    job = await api.show("2027-04-01 00:00")

    assert (job["state"], job["lastSuccess"]["at"]) == ("unscheduled", "2027-03-01T22:00:00")
    assert (await api.list())["counts"]["onTime"] == 0


@on_virtual_time
async def test_successful_daily_runs_do_not_mask_a_failed_or_missed_weekly_run():
    api = JobApi()
    await api.run("2027-03-06 22:00", **NIGHTLY)
    await api.run("2027-03-07 22:00", code=1, **WEEKLY)
    for day in range(7, 14):
        await api.run(f"2027-03-{day:02} 22:01", **NIGHTLY)
        assert await api.state() == "failed"
    await api.run("2027-03-07 22:00", **WEEKLY)
    await api.run("2027-03-14 22:00", **NIGHTLY)

    job = await api.show("2027-03-14 23:00")
    assert [(one["schedule"], one["state"]) for one in job["schedules"]] == [
        ("0 22 * * 0", "missed"),
        ("0 22 * * *", "ok"),
    ]
    assert await api.send("DELETE", "jobs/job?schedule=0+22+*+*+SUN") is None
    assert await api.state() == "ok"
    assert await api.run("2027-03-14 23:00", **NIGHTLY) == DONE


@on_virtual_time
async def test_a_schedule_can_be_changed_and_changed_back_without_an_alarm():
    api, earlier = JobApi(), {"schedule": "0 21 * * *"}
    for day, fields, hour in ((1, NIGHTLY, 22), (2, earlier, 21), (3, earlier, 21)):
        await api.run(f"2027-03-0{day} {hour}:00", **fields)
        assert await api.state(f"2027-03-0{day} 23:30") == "ok"
    replaced = [one.get("replacedBy") for one in (await api.show())["schedules"]]
    assert replaced == [None, "0 21 * * *"]
    assert (await api.list())["jobs"][0]["schedules"][1]["replacedBy"] == "0 21 * * *"

    await api.run("2027-03-04 22:00", **NIGHTLY)

    assert await api.state("2027-03-04 23:30") == "ok"
    assert await api.state("2027-03-05 23:30") == "missed"


@on_virtual_time
async def test_a_missed_weekly_run_is_reported_after_the_daily_schedule_changed_twice():
    api = JobApi()
    await api.run("2027-03-06 22:00", **NIGHTLY)
    await api.run("2027-03-07 22:00", **WEEKLY)
    await api.run("2027-03-07 22:01", **NIGHTLY)
    await api.run("2027-03-08 21:00", schedule="0 21 * * *")
    await api.run("2027-03-09 20:00", schedule="0 20 * * *")
    assert await api.state("2027-03-10 08:00") == "ok"

    await api.run("2027-03-14 20:00", schedule="0 20 * * *")

    worst, *_ = (await api.show("2027-03-14 23:00"))["schedules"]
    assert (worst["schedule"], worst["state"], "replacedBy" in worst) == (
        "0 22 * * 0",
        "missed",
        False,
    )


@on_virtual_time
async def test_a_missed_job_stays_listed_across_time_and_restarts_until_it_is_retired():
    api = JobApi()
    await api.run("2027-03-01 22:00", **NIGHTLY)
    await api.run("2027-03-01 22:00", "unscheduled", onceFor="v1")
    await asyncio.sleep(2 * limits.RUNS_RETENTION_MS / 1_000)
    await api.start("any entry")
    restarted = JobApi(Node(table=reloaded(api.node.replica.table)))

    assert await restarted.state("2027-09-01 00:00") == "missed"
    assert await api.send("DELETE", "jobs/job?reason=gone") is None
    assert (await api.list())["jobs"] == []
    assert (await api.send("DELETE", "jobs/job"))["code"] == "not_found"


@on_virtual_time
async def test_successes_evicted_from_the_run_list_are_not_shown_as_missed():
    api = JobApi()
    for minute in range(60):
        for hours in ("*", "0-9", "0-8", "0-7"):
            await api.run(f"2027-03-01 03:{minute:02}", schedule=f"* {hours} * * *")
    view = await api.node.overviews.jobs.show("job", wall_ms("2027-03-01 03:59"))

    entries = recent_runs(view.status, view.now_wall_ms, 240, limits.LABELS_PER_LOCK_MAX)

    assert len(entries) == limits.LABELS_PER_LOCK_MAX
    assert not any(isinstance(entry, MissedRun) for entry in entries)


@on_virtual_time
async def test_jobs_are_listed_worst_first_over_pages_and_in_the_overview_and_the_search():
    api = JobApi()
    await api.run("2027-03-01 22:00", "cron/z-missed", **NIGHTLY)
    await api.run("2027-03-02 22:00", "cron/y-failed", code=1, **NIGHTLY)
    await api.run("2027-03-02 22:00", "cron/a-label", onceFor="v1")
    for name in ("cron/b-ok", "cron/c-ok", "other"):
        await api.run("2027-03-02 22:00", name, **NIGHTLY)
    await api.start("cron/x-running", **NIGHTLY)
    api.set_time("2027-03-03 08:00")

    names, page = [], {"cursor": "0:!"}
    while page["cursor"]:
        page = await api.list(prefix="cron/", limit=2, cursor=page["cursor"])
        names += [job["resource"][7:] for job in page["jobs"]]
    summary = (await api.send("GET", "overview?prefix=cron/"))["jobs"]
    found = (await api.send("GET", "search?q=C-OK"))["jobs"]

    assert names == ["missed", "failed", "running", "ok", "ok", "label"]
    assert (page["counts"]["onTime"], page["counts"]["scheduled"]) == (3, 5)
    assert page["asOfMs"] == wall_ms("2027-03-03 08:00")
    assert summary["counts"] == page["counts"]
    assert [job["state"] for job in summary["problems"]] == ["missed", "failed"]
    assert [job["resource"] for job in found] == ["cron/c-ok"]


@on_virtual_time
async def test_node_without_a_leader_reports_no_job_states():
    api = JobApi()
    await api.run("2027-03-01 22:00", **NIGHTLY)
    await api.node.overviews.jobs.sweep()
    assert api.node.overviews.jobs.statuses()["job"].state == "ok"

    api.node.consensus.leader = None

    assert "jobs" not in await api.send("GET", "overview")
    assert api.node.overviews.jobs.statuses() is None
    assert (await api.list())["status"] == 503
