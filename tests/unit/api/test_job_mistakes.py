"""A job is healthy only on evidence of success, also when its schedule, zone or clock is wrong."""

import asyncio
from datetime import datetime, timedelta

import pytest

from gorilla.service.jobs.clock import LeaderClock
from tests.support.api.jobs import JobApi
from tests.support.domain.builders import raised, reloaded
from tests.support.service.node import Node, on_virtual_time

NIGHTLY = {"schedule": "0 22 * * *"}
OFTEN = {"schedule": "*/5 * * * *"}
DONE = "already_done"
MONDAY = datetime(2027, 3, 1)  # noqa: DTZ001  JobApi reads it as UTC


def at(**since_monday):
    return (MONDAY + timedelta(**since_monday)).isoformat()


async def flags(api, when=""):
    job = await api.show(when)
    names = ("running", "failing", "overrun", "offSchedule", "futureRun", "problem")
    return " ".join([job["state"], *(name for name in names if job.get(name))])


async def warning_of(api, when, **fields):
    api.set_time(when)
    response = await api.start(**fields)
    if "code" not in response:
        await api.finish(response)
    return response.get("locks", [response])[0].get("scheduleWarning", "")


# Only a success ends a problem.


@pytest.mark.parametrize("once", [OFTEN, {"onceFor": "v1"}])
@on_virtual_time
async def test_a_failed_job_stays_failed_while_its_next_run_is_in_progress(once):
    api = JobApi()
    await api.run(at(), code=1, **once)
    api.set_time(at(minutes=5))
    run = await api.start(**once)

    assert await flags(api, at(minutes=9)) == "failed running failing problem"
    assert (await api.list())["counts"]["onTime"] == 0
    await api.finish(run)
    assert await flags(api) in {"ok", "unscheduled"}


@on_virtual_time
async def test_a_failed_job_is_still_failing_when_it_becomes_missed():
    api = JobApi()
    await api.run(at(), code=1, **OFTEN)

    assert await flags(api, at(minutes=8)) == "missed failing problem"


@pytest.mark.parametrize("began", [8, 10])
@on_virtual_time
async def test_a_missed_job_stays_missed_until_its_run_succeeds(began):
    api = JobApi()
    await api.run(at(), **OFTEN)
    api.set_time(at(minutes=began))
    run = await api.start(**OFTEN)

    assert await flags(api) == "missed running problem"
    await api.finish(run)
    assert await flags(api) == "ok"


@on_virtual_time
async def test_a_run_that_began_within_its_grace_or_is_the_first_is_not_missed():
    api = JobApi()
    api.set_time(at(hours=12))
    first = await api.start(**NIGHTLY)
    assert await flags(api, at(hours=15)) == "running running"
    await api.finish(first)
    api.set_time(at(hours=22, minutes=59))
    await api.start(**NIGHTLY)

    assert await flags(api, at(hours=40)) == "running running"


@pytest.mark.parametrize("pause_min", [0, 3])
@on_virtual_time
async def test_a_job_that_is_always_too_slow_is_one_lasting_problem(pause_min):
    api, seen = JobApi(), []
    api.set_time(at())
    for _ in range(8):
        run = await api.start(**OFTEN)
        for minute in range(7 + pause_min):
            await asyncio.sleep(60.1)
            if minute == 6:
                await api.finish(run)
            job = await api.show()
            seen.append((job["overrun"], job["state"] == "missed"))

    assert set(seen[4:]) == {(True, False)}
    await api.finish(await api.start(**OFTEN))
    assert await flags(api) == "ok"


@on_virtual_time
async def test_a_slow_job_that_hangs_or_is_no_longer_started_is_missed():
    api = JobApi()
    api.set_time(at())
    runs = [await api.start(lock, **OFTEN) for lock in ("hangs", "stops")]
    await asyncio.sleep(420)
    for run in runs:
        await api.finish(run)
    await api.start("hangs", **OFTEN)

    assert await api.state(at(minutes=13), "stops") == "missed, overrun"
    assert await api.state(at(minutes=20), "hangs") == "running, overrun"
    assert await api.state(at(minutes=22), "hangs") == "missed, overrun"


@on_virtual_time
async def test_a_new_schedule_ends_a_miss_only_with_its_first_success():
    api = JobApi()
    await api.run(at(hours=22), **NIGHTLY)
    api.set_time(at(days=3, hours=9))
    run = await api.start(schedule="0 9 * * *")

    assert await flags(api) == "missed running problem"
    await api.finish(run)
    assert await flags(api) == "ok"


@on_virtual_time
async def test_editing_one_line_does_not_end_the_miss_of_another_on_the_same_lock():
    api = JobApi()
    await api.run(at(hours=-15), schedule="0 9 * * *")
    await api.run(at(hours=1), schedule="0 1 * * 1")
    for day in range(9):
        await api.run(at(days=day, hours=9), schedule="0 9 * * *")
    for day in (8, 9):
        await api.run(at(days=day, hours=10), schedule="0 10 * * *")
        missed = [x for x in (await api.show())["schedules"] if "replacedBy" not in x]
        assert [x["schedule"] for x in missed if x["state"] == "missed"] == ["0 1 * * 1"]
    await api.send("DELETE", "jobs/job?schedule=0+9+*+*+*")

    assert await flags(api) == "missed problem"


@pytest.mark.parametrize("fields", [{"timeZone": "America/Los_Angeles"}, {"grace": 86_400}])
@on_virtual_time
async def test_a_late_start_that_runs_nothing_does_not_move_the_deadline(fields):
    api, morning = JobApi(), {"schedule": "0 9 * * *"}
    await api.run(at(hours=9), **morning)

    assert await api.run(at(hours=34 if "timeZone" in fields else 12), **morning, **fields) == DONE
    assert await flags(api, at(hours=34.5)) == "missed problem"


# Scheduler and schedule disagree.


@pytest.mark.parametrize(("hosts", "is_off"), [("aa", True), ("ab", False)])
@on_virtual_time
async def test_a_long_grace_excuses_a_late_standby_but_not_a_second_start_of_one_host(
    hosts, is_off
):
    api, daily = JobApi(), {"schedule": "@daily", "grace": 20 * 3_600}
    for number in range(8):
        owner = f"cron@{hosts[number % 2]}:{number}-abcdef"
        warning = await warning_of(api, at(hours=12 * number), owner=owner, **daily)
        assert bool(warning) == (is_off and number % 2 == 1)

    assert ("offSchedule" in await flags(api)) == is_off


@on_virtual_time
async def test_a_standby_that_gives_the_wrong_zone_is_named_as_the_cause():
    api = JobApi()
    for day in range(4):
        for second, zone in enumerate(("UTC", "Asia/Tokyo")):
            await api.run(at(days=day, hours=22, seconds=second), timeZone=zone, **NIGHTLY)

    assert "gives another time zone than UTC" in (await api.show())["offSchedule"]


@pytest.mark.parametrize(
    ("schedule", "starts_h", "cause"),
    [
        ("0 0 * * 1", [24 * day for day in range(4)], "starts every day, but is due every week"),
        ("0 5 * * *", [0, 24, 48], "always starts 5h 00m early: is the time zone wrong?"),
        ("0 5 * * *", [10.5, 34.5, 58.5], "always starts 5h 30m late: is the time zone wrong?"),
        ("0 0 * * 1", [24, 24 * 8, 24 * 15], "always starts 1d 00h late: is the day wrong?"),
        ("0 0 * * 1,4", [24 * day for day in range(5)], "starts at times that are not due"),
        ("3 5 * * *", [5, 29, 53], "always starts 2m 59s early: does the scheduler have another"),
        ("0 0 * * *", [5, 28.999, 77], "starts at times that are not due, like Thursday 05:00"),
        (
            "0 0 * * *",
            [0, 6.1, 12, 18.15, 24.1, 30.05],
            "starts every 5h 54m, but is due every day",
        ),
        ("0 0 * * *", range(5), "starts at least every hour, but is due every day"),
        ("0 0 * * 1", [0, 24.6, 48.1, 72.7, 96.3], "starts every day, but is due every week"),
        (
            "0 0 * * 1-5",
            [24 * day for day in range(20) if day % 7 < 6],
            "starts at times that are not due, like Saturday 00:00",
        ),
    ],
)
@on_virtual_time
async def test_starts_that_recur_off_schedule_are_a_problem_with_a_cause(schedule, starts_h, cause):
    api = JobApi()
    for hours in starts_h:
        assert not (await api.show()).get("offSchedule")
        for second in (1, 2, 4):  # three machines
            await api.run(at(hours=hours, seconds=second), schedule=schedule)

    job = await JobApi(Node(table=reloaded(api.node.replica.table))).show(at(hours=hours + 0.1))
    assert job["offSchedule"].startswith(cause)
    assert job["problem"]
    listed = await api.list(state="problem")
    assert (len(listed["jobs"]), listed["counts"]["offSchedule"]) == (1, 1)


@on_virtual_time
async def test_a_job_stays_off_schedule_through_successes_until_the_scheduler_is_corrected():
    api, weekly = JobApi(), {"schedule": "0 0 * * 1"}
    for day in (day for day in range(26) if day % 7 < 5):
        await api.run(at(days=day), **weekly)
        for hours in (1, 70) if day % 7 == 4 else (1,):
            assert ("offSchedule" in await flags(api, at(days=day, hours=hours))) == (day >= 3)
    for day in (28, 35, 42):
        await api.run(at(days=day), **weekly)

    assert await flags(api) == "ok"


@on_virtual_time
async def test_weekly_starts_off_schedule_are_a_pattern_across_a_change_of_summer_time():
    api = JobApi()
    for tuesday in ("03-16 03:00+01:00", "03-23 03:00+01:00", "03-30 03:00+02:00"):
        await api.run(f"2027-{tuesday}", schedule="0 3 * * 1", timeZone="Europe/Berlin")

    assert await flags(api) == "ok offSchedule problem"


@on_virtual_time
async def test_daily_starts_whose_random_delays_coincide_do_not_prolong_the_problem():
    api, weekly = JobApi(), {"schedule": "0 0 * * 1"}
    for day, minutes in ((1, 5), (2, 5), (3, 20), (4, 12), (5, 28), (6, 17), (8, 5), (14, 0)):
        await api.run(at(days=day, minutes=minutes), **weekly)

    assert await flags(api, at(days=18)) == "ok offSchedule problem"
    assert await flags(api, at(days=19, hours=2)) == "ok"


@on_virtual_time
async def test_catch_ups_that_are_evenly_spaced_but_far_apart_are_no_problem():
    api = JobApi()
    for boot in range(4):
        await api.run(at(days=11 * boot, hours=15 - boot), **NIGHTLY)

    assert await flags(api) == "ok"


@on_virtual_time
async def test_correcting_the_schedule_ends_the_problem_at_once():
    api = JobApi()
    for day in range(5):
        await api.run(at(days=day), schedule="0 0 * * 1")
    await api.run(at(days=5), schedule="0 0 * * *")

    assert await flags(api) == "ok"


@on_virtual_time
async def test_catch_ups_retries_deliberate_starts_and_delays_within_the_grace_are_no_problem():
    api, explicit = JobApi(), {"owner": "cron", "timeout": 60, **NIGHTLY}
    for day in range(9):
        await api.run(at(days=day, hours=22, minutes=50), code=1, **NIGHTLY)
        await api.run(at(days=day + 1, hours=9), **NIGHTLY)
        api.set_time(at(days=day + 1, hours=12))
        refusal = await api.send("POST", "locks/job", explicit, Gorilla_Start="explicit")
        assert (refusal["code"], "scheduleWarning" in refusal) == (DONE, False)
        for minute in range(0, 40, 4) if day % 4 == 0 else ():  # ten machines reboot
            await api.run(at(days=day + 1, hours=13 + day / 2, minutes=minute), **NIGHTLY)
        assert await flags(api) == "ok"


@pytest.mark.parametrize("locks", ["job", ["job", "db"]])
@on_virtual_time
async def test_each_start_far_from_its_due_time_gets_a_warning_whether_it_runs_or_not(locks):
    api = JobApi()

    assert await warning_of(api, at(hours=22, minutes=59), locks=locks, **NIGHTLY) == ""
    for when in (at(hours=23), at(days=2, hours=3)):
        assert "after its due time" in await warning_of(api, when, locks=locks, **NIGHTLY)


@on_virtual_time
async def test_before_the_upgrade_is_finalised_a_start_off_schedule_runs_with_a_warning():
    api = JobApi(Node(table=raised(4)))

    assert "after its due time" in await warning_of(api, at(hours=12), **NIGHTLY)
    assert await api.run(at(hours=22), skipOverdue=True, **NIGHTLY) == "upgrade_unfinished"


# Zones and edits


@pytest.mark.parametrize(
    ("fields", "offset", "due_at"),
    [
        ({"timeZone": "Asia/Kolkata"}, "+05:30", "2027-03-01T16:30:00"),
        ({"timeZone": "America/St_Johns"}, "-03:30", "2027-03-02T01:30:00"),
        ({"timeZone": "Etc/UTC"}, "+05:30", None),
        ({"timeZone": "Asia/Kolkata"}, "+00:00", None),
        ({"schedule": "CRON_TZ=Asia/Kolkata 0 22 * * *"}, "+00:00", "2027-03-01T16:30:00"),
    ],
)
@on_virtual_time
async def test_a_guessed_zone_is_checked_against_the_machines_offset(fields, offset, due_at):
    api, body = JobApi(), {"owner": "cron", "timeout": 60, **NIGHTLY, **fields}
    api.set_time(at(hours=30))

    response = await api.send("POST", "locks/job", body, Gorilla_Utc_Offset=offset)

    assert response.get("dueAt") == due_at
    assert due_at or response["errors"][0]["field"] == "timeZone"


@on_virtual_time
async def test_a_repeat_from_another_zone_says_that_it_is_for_another_due_time():
    api = JobApi()
    await api.run(at(hours=27), code=1, timeZone="America/New_York", **NIGHTLY)

    warning = await warning_of(api, at(hours=48), timeZone="Europe/Berlin", **NIGHTLY)

    assert "last started in the time zone America/New_York" in warning


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("0 0 * * *", "0 0 ? * 0-6"),
        ("*/15 * * * *", "0,15,30,45 * * * *"),
        ("@daily", "0 0 0 * * *"),
    ],
)
@on_virtual_time
async def test_a_respelled_schedule_repeats_no_work_and_stays_one_schedule(old, new):
    api = JobApi()
    await api.run(at(), schedule=old)

    assert await api.run(at(seconds=5), schedule=new) == DONE
    assert await api.run(at(days=1), schedule=new) == "ran"
    assert await api.run(at(days=1, seconds=5), schedule=old) == DONE
    assert len((await api.show())["schedules"]) == 1
    assert (
        await api.send("DELETE", f"jobs/job?schedule={new.replace(' ', '+').replace('?', '%3F')}")
        is None
    )
    assert (await api.show())["schedules"] == []


@on_virtual_time
async def test_a_moved_schedule_warns_once_that_it_repeats_the_days_work():
    api, later = JobApi(), {"schedule": "0 10 * * *"}
    for lock in ("job", "moved at night"):
        await api.run(at(hours=9), lock, schedule="0 9 * * *")

    warning = await warning_of(api, at(hours=10), **later)
    assert "already succeeded for the due time 2027-03-01 09:00:00 UTC (0 9 * * *)." in warning
    for lock in ("job", "moved at night"):
        assert await warning_of(api, at(hours=34), locks=lock, **later) == ""


@pytest.mark.parametrize(
    "earlier",
    [
        pytest.param([(22, -2), (9, 9), (9, 33)], id="moved back"),
        pytest.param([(9, 9), (9, 33), (22, 36)], id="after a catch-up for the day before"),
    ],
)
@on_virtual_time
async def test_each_run_that_repeats_the_days_work_after_a_move_gets_a_warning(earlier):
    api, moved = JobApi(), {"schedule": "0 22 * * *"}
    for due_h, started_h in earlier:
        await api.run(at(hours=started_h), schedule=f"0 {due_h} * * *")

    assert "due time 2027-03-02 09:00:00 UTC" in await warning_of(api, at(hours=46), **moved)
    assert await warning_of(api, at(hours=70), **moved) == ""


@on_virtual_time
async def test_a_moved_schedule_that_was_registered_warns_too_and_replaces_the_old_one():
    api, later = JobApi(), {"schedule": "0 10 * * *"}
    await api.run(at(hours=9), schedule="0 9 * * *")
    await api.send("PUT", "jobs/job", {"owner": "cron", **later})

    assert "already succeeded" in await warning_of(api, at(hours=10), **later)
    await api.run(at(hours=34), **later)
    assert await flags(api, at(hours=36)) == "ok"


@on_virtual_time
async def test_an_expression_that_schedulers_read_differently_warns_at_its_first_due_time():
    api, odd_mondays = JobApi(), {"schedule": "0 0 */2 * 1"}

    assert "Kubernetes" in await warning_of(api, at(), **odd_mondays)
    assert await warning_of(api, at(days=14), **odd_mondays) == ""


# Clocks


@on_virtual_time
async def test_a_run_that_is_due_in_the_future_is_a_problem_and_hides_no_other():
    api = JobApi()
    await api.run(at(hours=22), **NIGHTLY)
    await api.run(at(days=365, hours=22), **NIGHTLY)  # the leader's clock jumps, and is repaired

    assert await flags(api, at(hours=23)) == "ok futureRun problem"
    assert await flags(api, at(hours=47)) == "missed futureRun problem"
    await api.run(at(hours=70), code=1, **NIGHTLY)
    job = await api.show()
    assert (job["state"], job["futureRun"]) == ("failed", "2028-02-29T22:00 [0 22 * * *]")


@on_virtual_time
async def test_a_job_whose_only_start_was_dated_in_the_future_is_missed_until_it_succeeds():
    api = JobApi()
    await api.run(at(days=365, hours=22), **NIGHTLY)
    api.set_time(at(hours=12))
    assert await api.send("DELETE", "runs/job") is None

    assert await flags(api) == "missed problem"
    await api.run(at(hours=22), **NIGHTLY)
    assert await flags(api) == "ok"


@on_virtual_time
async def test_a_machine_whose_clock_is_minutes_ahead_is_warned_and_is_one_lasting_problem():
    api = JobApi()
    ahead = {"startedAt": at(hours=22), **NIGHTLY}

    assert "10m 00s ahead" in await warning_of(api, at(hours=21, minutes=50), **ahead)
    assert await flags(api, at(hours=30)) == "ok futureRun problem"
    await api.run(at(hours=46), **NIGHTLY)
    assert await flags(api) == "ok"


@on_virtual_time
async def test_a_start_that_is_dropped_because_its_clock_is_days_behind_gets_a_warning():
    api, behind = JobApi(), {"startedAt": at(hours=22), **NIGHTLY}
    await api.run(at(hours=22), **NIGHTLY)

    assert await warning_of(api, at(hours=28), **behind) == "", "a standby that has waited"
    assert "behind the cluster's clock" in await warning_of(api, at(days=3, hours=22), **behind)


class Follower:
    """What ``LeaderClock`` uses of a follower whose leader stamps each entry with its clock."""

    is_leading = False
    make_secret = staticmethod(lambda: "secret")

    def __init__(self, own_ms, stamped_ms, leader_ms):
        self.loop, self.replica, self.table, self.entries = (
            asyncio.get_running_loop(),
            self,
            self,
            0,
        )
        self.wall_ms, self.now_ms = lambda: own_ms, lambda: 0
        self.wall_offset_ms, self._leader_ms = stamped_ms, leader_ms

    async def submit(self, _command, _key):
        self.wall_offset_ms, self.entries = self._leader_ms, self.entries + 1


@pytest.mark.parametrize(
    ("own_ms", "stamped_ms", "entries"),
    [(10**7, 10**7, 0), (10**7, 0, 1), (0, 10**7, 2), (10**11, 0, 2)],
    ids=["agree", "stamp from before an outage", "behind", "ahead"],
)
@on_virtual_time
async def test_a_follower_judges_by_the_leaders_clock_and_rarely_asks(own_ms, stamped_ms, entries):
    follower = Follower(own_ms, stamped_ms, leader_ms=10**7)
    clock = LeaderClock(follower)

    for _ in range(4):
        assert await clock.now_ms() == clock.estimate_ms() == 10**7
        await asyncio.sleep(4)

    assert follower.entries == entries
