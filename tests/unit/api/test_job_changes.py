"""What a notifier is told about jobs, and how pauses and lost standbys are shown."""

import asyncio
from datetime import datetime, timedelta

import pytest

from gorilla.domain import limits
from gorilla.domain.access import Right
from gorilla.service.jobs import calendar
from gorilla.service.locks.concerns import ConcernSettings
from gorilla.service.locks.overviews import OverviewService
from tests.support.api.access import grant, guarded_api
from tests.support.api.jobs import ChangeReader, JobApi, wall_ms
from tests.support.service.node import Node, on_virtual_time

HOURLY = {"schedule": "0 * * * *"}
MINUTELY = {"schedule": "* * * * *"}


def at(hours: float = 0, minutes: float = 0) -> str:
    return str(datetime.fromisoformat("2027-03-01") + timedelta(hours=hours, minutes=minutes))


async def watch_job(**terms) -> tuple[JobApi, ChangeReader]:
    """Return a job that has succeeded at midnight, and a reader that has seen that."""
    api = JobApi()
    reader = ChangeReader(api)
    await api.run(at(), **(terms or HOURLY))
    assert await reader.kinds(at(0, 0.1)) == []
    return api, reader


async def start_on(api: JobApi, time: str, *machines: str, failing: str = "", **terms) -> None:
    for machine in machines:
        owner = f"root@{machine}:7-0a1b2c"
        await api.run(time, code=int(machine == failing), owner=owner, **(HOURLY | terms))


# Changes


@on_virtual_time
async def test_a_job_that_alternates_between_failed_and_missed_is_one_problem():
    api, reader = await watch_job()
    api.set_time(at(1))
    started = await api.start(**HOURLY)
    await api.send("DELETE", f"locks/job/{started['token']}?exitCode=3", Gorilla_Failure="no%20db")

    (change,) = (await reader.read(at(1, 1)))["changes"]

    assert (change["kind"], change["run"]["failure"]) == ("failed", "no db")
    assert await reader.kinds(at(2, 45)) == []
    await api.run(at(3), code=1, **HOURLY)
    assert await reader.kinds(at(3, 1)) == []
    await api.run(at(4), **HOURLY)
    assert [await reader.kinds(at(4, 1)), await reader.kinds(at(4, 2))] == [["recovered"], []]


@on_virtual_time
async def test_a_late_run_that_fails_continues_the_problem_of_the_missed_job():
    api, reader = await watch_job()
    assert await reader.kinds(at(1, 40)) == ["missed"]

    await api.run(at(1, 45), code=1, **HOURLY)

    assert await reader.kinds(at(1, 46)) == []


@on_virtual_time
async def test_a_hang_is_one_overrun_although_the_job_becomes_missed():
    api, reader = await watch_job(**MINUTELY)
    await asyncio.sleep(54)
    hung, kinds = await api.start(timeout=3_600, **MINUTELY), []
    for _ in range(5):
        await asyncio.sleep(61)
        kinds += await reader.kinds()
    assert await api.state() == "missed, overrun"
    await api.finish(hung)
    kinds += await reader.kinds()
    await api.run(at(0, 7), **MINUTELY)

    assert kinds + await reader.kinds() == ["overrun", "recovered"]


@on_virtual_time
async def test_a_machine_whose_failures_a_standby_repairs_is_reported_once_until_it_succeeds():
    api, reader = await watch_job()
    told = []
    for hour, failing in enumerate(["web-1", "web-1", "", "web-1"], 1):
        await start_on(api, at(hour), "web-1", "web-2", failing=failing)
        told.append(await reader.kinds(at(hour, 1)))

    assert told == [["repaired"], [], [], ["repaired"]]


@pytest.mark.parametrize("kind", ["failed", "missed"])
@on_virtual_time
async def test_the_problem_of_one_schedule_does_not_hide_that_of_another(kind):
    api, reader = await watch_job()
    await api.run(at(0, 5), code=1, schedule="5 0 1 * *")
    await api.run(at(1), **HOURLY)
    assert await reader.kinds(at(1, 1)) == ["failed"]
    if kind == "failed":
        await api.run(at(2), code=1, **HOURLY)

    (change,) = (await reader.read(at(2, 40)))["changes"]

    assert (change["kind"], change["run"]["dueAtMs"]) == (kind, wall_ms(at(2)))
    assert await reader.kinds(at(3, 40)) == []


async def take_over(
    api: JobApi, reader: ChangeReader, hour: int, code: int = 0, minutes: int = 10
) -> list[tuple[list[str], int]]:
    """Let web-1 fail; return what is told before, during and after the takeover by web-2."""
    await start_on(api, at(hour), "web-1", failing="web-1")
    looks = [await reader.read(at(hour, 0.02))]
    held = await api.start(owner="root@web-2:7-0a1b2c", timeout=7_200, **HOURLY)
    await asyncio.sleep(60 * minutes)
    looks.append(await reader.read())
    await api.finish(held, f"exitCode={code}")
    looks.append(await reader.read(at(hour, minutes + 1)))
    return [(list(body["counts"]), body["problems"]) for body in looks]


async def watch_hourly_standby() -> tuple[JobApi, ChangeReader]:
    api, reader = await watch_job()
    for hour in range(1, 4):
        await start_on(api, at(hour), "web-1", "web-2")
    assert await reader.kinds(at(3, 1)) == []
    return api, reader


@on_virtual_time
async def test_a_failure_is_not_reported_while_a_standby_takes_over():
    api, reader = await watch_hourly_standby()
    well, broken = ([], 0), ([], 1)

    assert await take_over(api, reader, 4) == [well, well, (["repaired"], 0)]
    assert await take_over(api, reader, 5) == [well, well, well]
    assert await take_over(api, reader, 6, code=1) == [well, well, (["failed"], 1)]
    assert await take_over(api, reader, 7) == [broken, broken, (["recovered"], 0)]
    assert await take_over(api, reader, 8, 1, minutes=61) == [well, (["failed"], 1), broken]


@on_virtual_time
async def test_a_failure_that_no_standby_takes_over_is_reported_after_a_few_seconds():
    api, reader = await watch_hourly_standby()
    await start_on(api, at(4), "web-1", failing="web-1")

    assert [await reader.kinds(at(4, x)) for x in (0.05, 0.1, 1)] == [[], ["failed"], []]


@on_virtual_time
async def test_a_failed_takeover_is_reported_although_it_seems_to_have_begun_late():
    api, reader = await watch_hourly_standby()

    # Setting the clock does not age the lease, and neither does an outage.
    await start_on(api, at(4), "web-1", failing="web-1")
    held = await api.start(owner="root@web-2:7-0a1b2c", **HOURLY)
    assert await reader.kinds(at(4, 1)) == []
    api.set_time(at(4, 5))
    await api.finish(held, "exitCode=1")

    assert await reader.kinds(at(4, 6)) == ["failed"]


@pytest.mark.parametrize(("minute", "kinds"), [(1.7, ["failed"]), (2.1, [])])
@on_virtual_time
async def test_dropped_failures_are_reported_unless_the_job_had_a_problem_for_sure(minute, kinds):
    api, reader = await watch_job(**MINUTELY)
    api.set_time(at(0, 1))
    held = await api.start(**MINUTELY)
    await asyncio.sleep(42)
    assert await reader.kinds() == []
    await api.finish(held, "exitCode=1")
    if minute > 2:
        assert await reader.kinds(at(0, minute)) == ["failed"]
    for later in range(3, limits.UNSUCCESSFUL_RUNS_MAX + 5):
        await api.run(at(0, later), code=1, **MINUTELY)

    assert await reader.kinds() == kinds


@on_virtual_time
async def test_a_skipped_due_time_is_reported_although_the_job_is_well_again():
    api, reader = await watch_job()
    await api.run(at(2), **HOURLY)

    (change,) = (await reader.read(at(2, 1)))["changes"]

    assert (change["kind"], change["run"]["dueAtMs"]) == ("skipped", wall_ms(at(1)))


@on_virtual_time
async def test_a_job_that_always_starts_late_is_off_schedule_until_that_has_ended():
    api, reader = await watch_job()
    told = []
    for hour in range(1, 14):
        minute = 45 if hour < 8 else 0
        told += await reader.kinds(at(hour, minute - 1))
        await api.run(at(hour, minute), **HOURLY)
        told += await reader.kinds(at(hour, minute + 1))

    assert told == ["missed", "recovered"] * 3 + ["missed", "offSchedule", "recovered"]


@on_virtual_time
async def test_a_retirement_is_no_recovery():
    api, reader = await watch_job()
    assert await reader.kinds(at(2)) == ["missed"]

    await api.send("DELETE", "jobs/job")

    assert await reader.kinds(at(2, 1)) == []


@on_virtual_time
async def test_a_first_start_that_states_an_old_time_is_reported_when_it_fails():
    api, reader = await watch_job()

    await api.run(at(0, 5), "new", code=1, startedAt="2027-02-27T10:00:00Z", **HOURLY)

    assert await reader.kinds(at(0, 6)) == ["failed"]


@on_virtual_time
async def test_a_failure_is_reported_once_if_it_has_the_same_stamp_as_a_look():
    api, reader = await watch_job()
    await api.run(at(1), code=1, **HOURLY)
    first = await api.send("GET", f"job-changes?since={reader.since_ms}")
    await api.run(at(1), "other", code=1, **HOURLY)
    reader.since_ms = first["untilMs"]

    assert (first["counts"], (await reader.read())["counts"]) == ({}, {"failed": 2})


@pytest.mark.parametrize("setback_s", [1, 30, 86_400])
@on_virtual_time
async def test_a_failure_is_not_lost_if_a_new_leader_has_an_earlier_clock(setback_s):
    api, reader = await watch_job(onceFor="v1")
    await asyncio.sleep(600)
    await reader.read()
    api.node.clock.wall_step_ms -= 1_000 * setback_s
    api.node.consensus.elect()
    await api.finish(await api.start(onceFor="v2"), "exitCode=1")
    await asyncio.sleep(60)

    assert await reader.kinds() == ["failed"]


@pytest.mark.parametrize(("code", "kinds"), [(0, []), (1, ["failed"])])
@on_virtual_time
async def test_a_look_after_more_runs_than_are_retained_reports_only_real_problems(code, kinds):
    api, reader = await watch_job(**MINUTELY)
    await reader.read(at(0, 0.9))
    await api.run(at(0, 1), **MINUTELY)
    await reader.read(at(0, 1.9))
    last = limits.LABELS_PER_LOCK_MAX + 10
    for minute in range(2, last + 1):
        await api.run(at(0, minute), code=code * (minute == last), **MINUTELY)

    assert await reader.kinds() == kinds


@pytest.mark.parametrize("since_ms", [None, 0, wall_ms("2030-01-01 00:00")])
@on_virtual_time
async def test_without_a_usable_time_all_problems_are_new_and_the_counts_ignore_the_limit(since_ms):
    api, reader = await watch_job()
    for lock, code in (("a", 1), ("b", 1), ("c", 0)):
        await api.run(at(2), lock, code, **HOURLY)
    reader.since_ms = since_ms

    body = await reader.read(limit=2)

    assert [x["job"]["resource"] for x in body["changes"]] == ["job", "a"]
    assert (body["counts"], body["problems"]) == ({"missed": 1, "failed": 2}, 3)


@on_virtual_time
async def test_without_a_leader_the_changes_are_refused():
    api, _ = await watch_job()
    api.node.consensus.lose_leader()

    assert (await api.send("GET", "job-changes"))["status"] == 503


@on_virtual_time
async def test_a_job_in_which_nothing_happens_costs_no_calendar_work():
    _, reader = await watch_job()
    await reader.read(at(0, 5))
    before = calendar._find_due_ms.cache_info()

    assert await reader.kinds(at(0, 6)) == []
    assert calendar._find_due_ms.cache_info() == before


async def test_a_caller_sees_only_the_changes_of_its_own_jobs():
    async with guarded_api() as api:
        await api.allow("team", grant(Right.LOOK, prefixes=("a-",)))
        for lock in ("a-1", "b-1"):
            token = (await api.acquire("root", lock, onceFor="v1")).json["token"]
            await api.ask("root", "DELETE", f"/api/v1/locks/{lock}/{token}?exitCode=1")
        api.node.clock.wall_step_ms += 10

        body = (await api.ask("team", "GET", "/api/v1/job-changes")).json

    assert [x["job"]["resource"] for x in body["changes"]] == ["a-1"]
    assert (body["counts"], body["problems"]) == ({"failed": 1}, 1)


# Pauses


async def pause(api: JobApi, time: str, hours: float) -> None:
    api.set_time(time)
    await api.send("PUT", "jobs/job/pause", {"for": hours * 3_600, "by": "anna", "reason": "move"})


@on_virtual_time
async def test_a_paused_job_is_pending_and_is_missed_only_at_its_first_due_time_afterwards():
    api, reader = await watch_job()
    await pause(api, at(1, 10), 3)  # within the grace of one o'clock
    assert await api.run(at(1, 11), **HOURLY) == "job_paused"

    job, counts = await api.show(at(4, 9)), (await api.list())["counts"]

    assert (job["state"], job["problem"], job["paused"]["reason"]) == ("pending", False, "move")
    assert job["schedules"][0]["nextDueAtMs"] == wall_ms(at(5))
    assert (counts["paused"], counts["onTime"]) == (1, 0)
    assert (await api.state(at(4, 11)), await reader.kinds(at(5, 29))) == ("ok", [])
    job = await api.show(at(5, 31))
    assert "paused" not in job
    assert [run["dueAtMs"] for run in job["runs"]] == [wall_ms(at(5)), wall_ms(at(0))]
    assert await reader.kinds() == ["missed"]


@on_virtual_time
async def test_a_pause_that_is_extended_more_often_than_is_remembered_misses_no_due_time():
    api, reader = await watch_job()

    for hour in range(limits.PAUSES_PER_LOCK_MAX + 3):
        await pause(api, at(hour, 50), 2)

        assert (await api.state(), await reader.kinds()) == ("pending", [])


@pytest.mark.parametrize("state", ["failed", "missed"])
@on_virtual_time
async def test_a_pause_does_not_end_a_problem(state):
    api, reader = await watch_job()
    if state == "failed":
        await api.run(at(1), code=1, **HOURLY)
    assert await reader.kinds(at(1, 40)) == [state]

    await pause(api, at(1, 41), 5)

    assert (await api.state(at(4)), await reader.kinds()) == (state, [])


@pytest.mark.parametrize("late_start", [False, True])
@on_virtual_time
async def test_a_pause_does_not_excuse_an_earlier_due_time_that_nobody_started_in_time(late_start):
    api, reader = await watch_job()
    await pause(api, at(1, 25), 3 if late_start else 0.01)
    assert await reader.kinds(at(1, 31)) == ["missed"]

    if late_start:
        assert await api.run(at(1, 35), **HOURLY) == "job_paused"
        assert await api.run(at(2), **HOURLY) == "job_paused"

    job = await api.show(at(2, 10))
    assert (job["state"], await reader.kinds()) == ("missed", [])
    assert [run["dueAtMs"] for run in job["runs"]] == [wall_ms(at(1)), wall_ms(at(0))]


@on_virtual_time
async def test_a_start_whose_wait_a_pause_has_ended_stays_excused_after_later_starts():
    api, reader = await watch_job()
    api.set_time(at(1))
    person = await api.start(owner="person")
    waiting = asyncio.create_task(api.start(wait=60, **HOURLY))
    await asyncio.sleep(0.01)

    await pause(api, at(1, 10), 0.1)

    assert (await waiting)["code"] == "job_paused"
    await api.finish(person)
    assert (await api.state(at(1, 45)), await reader.kinds()) == ("ok", [])
    await api.run(at(2), **HOURLY)
    assert await reader.kinds(at(2, 10)) == []
    assert [run["dueAtMs"] for run in (await api.show())["runs"]] == [
        wall_ms(at(x)) for x in (2, 0)
    ]


@on_virtual_time
async def test_more_pauses_than_are_remembered_do_not_end_a_miss():
    api, _ = await watch_job()

    for minute in range(limits.PAUSES_PER_LOCK_MAX + 2):
        await pause(api, at(1, 35 + minute), 0.01)

        assert await api.state() == "missed"


@on_virtual_time
async def test_a_miss_that_appears_when_its_pause_is_forgotten_is_reported():
    api, reader = await watch_job()
    await pause(api, at(0, 55), 0.2)
    told = []

    for minute in range(limits.PAUSES_PER_LOCK_MAX):
        await pause(api, at(1, 35 + minute), 0.01)
        told.append(await reader.kinds())

    assert told == [[]] * (limits.PAUSES_PER_LOCK_MAX - 1) + [["missed"]]


# Lost standbys


async def watch_two_machines() -> tuple[JobApi, ChangeReader]:
    api, reader = await watch_job(**MINUTELY)
    for minute in range(1, 4):
        await start_on(api, at(0, minute), "web-1", "web-2", **MINUTELY)
    return api, reader


@on_virtual_time
async def test_a_standby_is_lost_after_the_grace_of_its_second_due_time_and_is_reported_once():
    api, reader = await watch_two_machines()
    told = {}
    for minute, has_standby in enumerate([False, True, False, False, False, True, True], 4):
        await start_on(api, at(0, minute), "web-1", **MINUTELY)
        told[minute + 0.1] = await reader.kinds(at(0, minute + 0.1))
        await start_on(api, at(0, minute + 0.2), *["web-2"] * has_standby, **MINUTELY)
        told[minute + 0.6] = await reader.kinds(at(0, minute + 0.6))
        if minute == 8:
            job, counts = await api.show(), (await api.list())["counts"]
            assert (await reader.read())["problems"] == 1

    assert {x: y for x, y in told.items() if y} == {7.6: ["lostStandby"], 9.6: ["recovered"]}
    assert job["lostStandby"] == "started by 1 machine; usually 2 (web-2 is missing)"
    assert (job["problem"], counts["lostStandby"], counts["onTime"]) == (False, 1, 1)


@on_virtual_time
async def test_a_daily_standby_is_lost_after_one_due_time_and_forgotten_after_a_week():
    api, daily = JobApi(), {"schedule": "@daily"}
    reader, warned, told = ChangeReader(api), [], []
    for day in range(12):
        await start_on(api, at(24 * day), "web-1", *["web-2"] * (day < 3), **daily)
        warned += [day] * ("lostStandby" in await api.show(at(24 * day + 2)))
        told += await reader.kinds()

    assert (warned, told) == (list(range(3, 10)), ["lostStandby"])


@on_virtual_time
async def test_pods_with_new_names_and_a_job_that_stops_everywhere_lose_no_standby():
    api, _ = await watch_two_machines()
    assert "lostStandby" not in await api.show(at(2))

    for hour in range(3, 9):
        await start_on(api, at(hour), f"pod-{hour}", locks="pods", **HOURLY)
        assert "lostStandby" not in await api.show(at(hour, 59), "pods")


@on_virtual_time
async def test_machines_that_are_replaced_by_as_many_new_ones_are_no_lost_standbys():
    api, reader = await watch_two_machines()
    told = []
    for machines in (["b-1", "b-2"], ["c-1", "c-2"], ["d-1"]):
        for minute in range(4 + 4 * len(told), 8 + 4 * len(told)):
            await start_on(api, at(0, minute), *machines, **MINUTELY)
        told.append(await reader.kinds(at(0, minute + 0.9)))

    assert told == [[], [], ["lostStandby"]]
    assert (await api.show())["lostStandby"].startswith("started by 1 machine; usually 2")


# Jobs without a notifier


@on_virtual_time
async def test_scheduled_jobs_are_unwatched_unless_a_notifier_of_their_prefix_has_looked_lately():
    api = JobApi()
    for lock in ("db/a", "db/b/c", "web/a"):
        await api.run(at(), lock, **HOURLY)
    await api.run(at(), "unscheduled", onceFor="v1")
    found = [(await api.list())["counts"]["unwatched"]]
    for time, prefix in (
        (at(), "db/"),
        (at(), "db/b/"),
        (at(1), "db/b/"),
        (at(2), "x"),
        (at(2), ""),
    ):
        api.set_time(time)
        held = await api.start(f"{prefix}.notify/0a")
        path = f"locks/{held['resource'].replace('/', '%2F')}/{held['token']}"
        await api.send("PUT", f"{path}/checkpoint", {"checkpoint": {"since": 1}})
        await api.send("DELETE", path)
        found.append((await api.list())["counts"]["unwatched"])

    assert found == [3, 1, 1, 1, 2, 0]


@on_virtual_time
async def test_the_checkpoint_of_an_ordinary_lock_shows_no_notifier():
    api = JobApi()
    await api.run(at(), **HOURLY)
    held = await api.start("import")
    await api.send("PUT", f"locks/import/{held['token']}/checkpoint", {"checkpoint": {"row": 1}})

    assert (await api.list())["counts"]["unwatched"] == 1


@on_virtual_time
async def test_no_job_is_unwatched_if_prometheus_alerts():
    node = Node()
    node.concerns.settings = ConcernSettings(alerts_from_prometheus=True)
    node.overviews = OverviewService(
        node.locks, node.reads, node.event_log, node.loop, node.concerns
    )
    api = JobApi(node)
    await api.run(at(), **HOURLY)

    assert (await api.list())["counts"]["unwatched"] == 0
