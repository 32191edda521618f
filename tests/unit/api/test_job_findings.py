"""A job's report names the true cause, and no problem hides behind another."""

import asyncio

import pytest
from msgspec.structs import replace

from gorilla.api.job_bodies import job_change_body
from gorilla.domain.restore import build_restored_state
from gorilla.domain.state.results import PausedStart
from gorilla.domain.table import LockTable
from gorilla.service.jobs.instability import STEADY_FAILURES, STEADY_SUCCESSES
from gorilla.service.jobs.states import compute_job_status
from gorilla.service.jobs.views import build_job_view
from gorilla.wire.schedules import ATTEMPTS_MAX
from tests.support.api.job_sites import DAILY, HOURLY, MINUTELY, PAIR, JobMachines, at, watch
from tests.support.api.jobs import wall_ms
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time


async def collect(site: JobMachines, seconds: int, step_s: int = 20) -> list[str]:
    told = []
    for _ in range(seconds // step_s):
        await asyncio.sleep(step_s)
        told += await site.check()
    return told


# Repeated runs


@on_virtual_time
async def test_a_failure_that_is_repeated_later_on_another_machine_is_reported_once():
    site = await watch(DAILY, PAIR)
    await site.cron(at(27), "web-1", code=1)
    assert await site.check(at(27, 1)) == ["exitCode"]

    await site.cron(at(27, 20), "web-2", code=1)

    assert await site.check(at(27, 21)) == []


@on_virtual_time
async def test_a_failed_repeat_whose_machine_stores_the_limit_again_is_reported_once():
    site = await watch(DAILY, PAIR)
    await site.cron(at(27), "web-1", code=1, attempts=1)
    assert await site.check(at(27, 1)) == ["exitCode"]

    # As gorilla job run does it: the second start is refused, and only restores the limit.
    repeat = await site.begin(at(27, 20), "web-2", owner="root@web-2:71-a1b2c3", attempts=2)
    await site.begin("", "web-2", owner="root@web-2:71-d4e5f6", attempts=1)
    await site.finish(repeat, "exitCode=1")

    assert await site.check(at(27, 21)) == []


# Overruns


@on_virtual_time
async def test_a_dead_machine_is_named_when_its_extension_is_overdue_and_when_its_lease_expires():
    site = await watch(MINUTELY)
    await site.begin(at(3, 1))

    assert await collect(site, 140) == ["unfinished"]
    assert await collect(site, 20) == ["silentMachine"]
    assert "No extension from web-1 for 2m 40s; it may be down or cut off." in site.told["why"]
    assert (await site.state(), await site.causes()) == ("missed, overrun", ["silentMachine"])
    assert await collect(site, 160) == ["leaseExpired"]
    assert await site.causes() == ["leaseExpired"]
    assert await collect(site, 200) == []


@on_virtual_time
async def test_a_hang_has_one_name_and_no_command_that_would_only_queue():
    site = await watch(MINUTELY)
    hanging = asyncio.create_task(site.extend(await site.begin(at(3, 1)), 1_000))

    assert await collect(site, 120) == ["unfinished"]
    assert await site.causes() == ["hanging"]
    assert await collect(site, 900) == ["hanging"]

    (finding,) = (job := await site.show())["findings"]
    assert (job["state"], finding["title"], finding["machines"]) == ("missed", "hangs", ["web-1"])
    assert "--max-runtime" in finding["remedy"]
    assert "process id" not in finding["remedy"]  # this owner name has none
    assert finding["command"] == "gorilla lock show job"
    await site.finish(await hanging)
    assert (await site.check(), await site.causes()) == ([], ["slow"])


@on_virtual_time
async def test_a_long_run_hangs_at_once_and_a_later_silence_is_news():
    site = await watch(HOURLY)
    await site.extend(await site.begin(at(4)), 3_600)

    assert await collect(site, 20) == ["hanging"]
    assert await collect(site, 200) == ["silentMachine"]


@on_virtual_time
async def test_the_keepalives_of_a_session_count_as_extensions():
    site = await watch(MINUTELY)
    site.set_time(at(3, 1))
    session = await site.send("POST", "sessions", {"owner": "cron", "ttl": 300})
    body = {"owner": "cron", "session": session["id"], "schedule": MINUTELY}
    assert "token" in await site.send("POST", "locks/job", body)
    told = []
    for _ in range(4):
        told += await collect(site, 100)
        await site.send("PUT", f"sessions/{session['id']}", {})

    assert told == ["unfinished", "hanging"]
    assert await collect(site, 200) == ["silentMachine"]


@on_virtual_time
async def test_time_without_a_leader_shows_neither_a_silent_machine_nor_a_hang():
    site = await watch(MINUTELY)
    await site.begin(at(3, 1))

    # Setting the clock does not age the lease, and neither does an outage.
    assert await site.check(at(3, 30)) == ["unfinished"]


@on_virtual_time
async def test_a_restored_lease_shows_no_hang():
    site = await watch(MINUTELY)
    await site.extend(await site.begin(at(3, 1)), 400)
    assert await site.causes() == ["hanging"]

    restored = JobMachines(
        MINUTELY, Node(table=LockTable(build_restored_state(site.node.replica.table, 0, 0)))
    )

    assert await restored.causes(at(3, 20)) == ["unfinished"]


@on_virtual_time
async def test_a_recovery_says_that_the_lease_expired_before_it():
    site = await watch(MINUTELY)
    await site.begin(at(3, 1))
    assert await collect(site, 290, 290) == ["silentMachine"]
    await asyncio.sleep(20)
    await site.cron("", "web-2")

    assert await site.check() == ["leaseExpired"]
    assert site.told["kind"] == "recovered"
    assert site.told["why"].startswith("The lease of the run on web-1 expired")


@pytest.mark.parametrize(("version", "cause"), [(6, "forced"), (5, "lost")])
@on_virtual_time
async def test_a_forced_run_is_not_said_to_have_expired(version, cause):
    site = await watch(HOURLY, node=Node(table=raised(version)))
    await site.begin(at(4))

    await site.send("DELETE", "locks/job?by=anna&reason=stuck")

    assert await site.check() == [cause]


@on_virtual_time
async def test_a_hang_and_its_expiry_are_reported_although_the_job_was_failing():
    site = await watch(MINUTELY)
    await site.cron(at(3, 1), code=1)
    assert await site.check() == ["exitCode"]
    await site.extend(await site.begin(at(3, 2)), 300)

    assert await collect(site, 400) == ["hanging", "silentMachine", "leaseExpired"]


@on_virtual_time
async def test_a_job_whose_every_run_is_killed_after_its_next_due_time_is_reported_once():
    site, told = await watch(MINUTELY), []
    for minute in range(1, 20, 5):
        running = asyncio.create_task(site.extend(await site.begin(at(3, minute)), 200))
        told += await collect(site, 280)
        await site.finish(await running, "signal=SIGTERM")

    assert told == ["unfinished", "hanging", "exitCode"]


# Misses


@pytest.mark.parametrize(("attempts", "kinds"), [(1, ["failed", None]), (2, [None, "missed"])])
@on_virtual_time
async def test_a_stopped_run_fails_at_once_unless_an_attempt_is_left(attempts, kinds):
    site = await watch(HOURLY)
    await site.finish(await site.begin(at(4), attempts=attempts), "")

    for minute, kind in zip((1, 40), kinds, strict=True):
        assert await site.check(at(4, minute)) == (["stopped"] if kind else [])
        if kind:
            assert (await site.state(), site.told["kind"]) == (kind, kind)
            assert "The run on web-1 began" in site.told["why"]
            assert ("--attempts 2" in site.told["remedy"]) == (attempts == 1)


@on_virtual_time
async def test_a_stopped_run_is_reported_although_a_later_due_time_has_succeeded():
    site = await watch(HOURLY)
    await site.finish(await site.begin(at(4)), "")
    await site.cron(at(5))

    assert await site.check(at(5, 1)) == ["stopped"]
    assert site.told["kind"] == "skipped"
    assert "The run on web-1 began" in site.told["why"]


@on_virtual_time
async def test_a_job_that_was_started_but_never_got_its_lock_is_blocked():
    site = await watch(HOURLY)
    await site.start(owner="anna")
    assert (await site.begin(at(4)))["code"] == "lock_held"

    assert await site.check(at(4, 40)) == ["blocked"]
    assert (site.told["machines"], site.told["command"]) == (["web-1"], "gorilla lock explain job")


@pytest.mark.parametrize(("caller", "cause"), [("web-1", "blocked"), ("", "notStarted")])
@on_virtual_time
async def test_a_miss_keeps_its_cause_while_the_next_due_time_runs(caller, cause):
    site = await watch(HOURLY)
    held = await site.start(owner="anna")
    await site.cron(at(4), caller)
    await site.finish(held, "")

    await site.begin(at(5))

    assert await site.check(at(5, 1)) == [cause]


@pytest.mark.parametrize(("age_days", "cause"), [(0, "scheduleChanged"), (3, "notStarted")])
@on_virtual_time
async def test_a_missed_schedule_is_named_and_has_the_cure_if_a_new_one_has_just_come(
    age_days, cause
):
    site, last = await watch(HOURLY), 4 + 24 * age_days
    for hour in range(3, last + 1):
        await site.cron(at(hour), "web-2")
        await site.cron(at(hour, 20), schedule="20 * * * *")
    await site.cron(at(last + 1, 20), schedule="20 * * * *")

    assert await site.check(at(last + 1, 40)) == [cause]
    assert site.told["schedule"] == HOURLY
    assert f"'{HOURLY}' (every hour)" in site.told["why"]
    assert ("gorilla job leave" in site.told["command"]) == (cause == "scheduleChanged")


@pytest.mark.parametrize("is_crontab", [False, True])
@on_virtual_time
async def test_the_remedy_says_how_to_repeat_the_latest_missed_run(is_crontab):
    site = JobMachines(HOURLY)
    site.is_crontab = is_crontab
    await site.cron(at(), PAIR)

    assert await site.check(at(2, 40)) == ["notStarted"]

    assert "the first of several was due" in site.told["why"]
    assert ("job run command below on web-1 or web-2" in site.told["remedy"]) == is_crontab
    options = "--time-zone UTC --grace 30m --started-at 2027-03-01T02:00:00Z"
    command = f"gorilla run job --schedule '{HOURLY}' {options} -- COMMAND"
    assert site.told.get("command") == ("gorilla job run job" if is_crontab else command)


@pytest.mark.parametrize(("on_time", "quiet_h"), [("web-1", 0.9), ("", 2.9)])
@on_virtual_time
async def test_off_schedule_explains_a_miss_only_until_its_late_start_is_overdue(on_time, quiet_h):
    site = await watch(DAILY)
    for day in range(1, 5):
        await site.cron(at(24 * day + 3), on_time)
        await site.cron(at(24 * day + 5), "web-2")
    assert await site.check(at(24 * 4 + 9)) == ["offSchedule"]
    assert site.told["why"].startswith("A machine always starts the job 2h 00m late")

    assert await site.check(at(24 * 5 + 3 + quiet_h)) == []
    assert await site.check(at(24 * 5 + 3.2 + quiet_h)) == ["notStarted"]


@on_virtual_time
async def test_a_problem_that_remains_after_a_worse_one_has_ended_is_no_recovery():
    site = await watch(DAILY)
    for day, code in enumerate([0, 0, 0, 1, 0], 1):
        await site.cron(at(24 * day + 3), code=code)
        await site.cron(at(24 * day + 5), code=code)
        told = await site.check(at(24 * day + 6))

    assert told == ["offSchedule"]
    assert site.told["why"].startswith("The job no longer fails. Another problem remains.")


@on_virtual_time
async def test_two_changes_in_one_period_are_both_told():
    site = await watch(HOURLY, PAIR)
    await site.cron(at(4))
    await site.cron(at(5), code=1)

    assert await site.check(at(5, 1)) == ["exitCode"]
    assert "Apart from that, the job has lost a standby. web-2 has not" in site.told["why"]


def view_job(site, now_ms):
    table = site.node.replica.table
    status = compute_job_status(table, table.results.runs.items["job"], now_ms)
    return build_job_view(table, status, now_ms, 10)


@pytest.mark.parametrize("has_ended", [False, True])
@on_virtual_time
async def test_a_change_advises_no_repetition_if_the_jobs_body_has_a_later_run(has_ended):
    site = JobMachines(MINUTELY)
    site.is_crontab = True

    def view():
        return view_job(site, wall_ms(at(3, 2)) - 1)

    await site.cron(at(3, 1), code=1, attempts=1)
    findings = view().findings
    before = job_change_body(view(), findings).finding
    assert 0 < before.remedy.index("To repeat the run") < before.remedy.index("--attempts 2")

    grant = await site.begin(at(3, 2), attempts=1)
    if has_ended:
        await site.finish(grant)

    after = job_change_body(view(), findings).finding
    assert ("A later run has just succeeded." in after.why) == has_ended
    assert ("--attempts" in after.remedy, bool(after.command)) == (False, False)


@on_virtual_time
async def test_a_remedy_advises_no_more_attempts_than_a_job_may_have():
    site = JobMachines(DAILY)
    site.is_crontab = True
    for minute in range(ATTEMPTS_MAX):
        await site.cron(at(3, minute), code=1, attempts=ATTEMPTS_MAX)

    view = view_job(site, wall_ms(at(4)))
    remedy = job_change_body(view, view.findings).finding.remedy

    assert "--attempts" not in remedy
    assert "The operator's command is: gorilla label forget job " in remedy


# Registrations


@pytest.mark.parametrize(("code", "causes"), [(0, []), (1, ["exitCode"])])
@on_virtual_time
async def test_a_registered_job_had_no_problem_before_its_first_start(code, causes):
    site = JobMachines(DAILY)
    await site.register(at())
    assert await site.check(at(0, 1)) == []

    await site.cron(at(3), code=code)

    assert await site.check(at(3, 1)) == causes


@on_virtual_time
async def test_of_two_schedules_that_were_registered_together_the_dead_one_is_missed():
    site = JobMachines(DAILY)
    await site.register(at())
    await site.register(at(), schedule="0 2 * * *")
    await site.cron(at(2), schedule="0 2 * * *")

    assert await site.check(at(5)) == ["notStarted"]
    assert "has never been started" in site.told["why"]
    assert site.body["changes"][0]["job"]["schedules"][0]["machines"] == [
        {"name": "web-1", "state": "registered", "users": ["root"], "crontab": False}
    ]


@pytest.mark.parametrize("paused_at", [at(1), at(3, 10)])
@on_virtual_time
async def test_a_registration_in_a_pause_record_of_release_0_5_excuses_no_miss(paused_at):
    site = JobMachines(DAILY)
    await site.register(at())
    site.set_time(paused_at)
    await site.send("PUT", "jobs/job/pause", {"for": 60})
    results = site.node.replica.table.results
    (pause,) = (runs := results.runs.items["job"]).pauses
    starts = (PausedStart(DAILY, wall_ms(at(3)), pause.from_wall_ms),)
    results.set_runs("job", replace(runs, pauses=(replace(pause, starts=starts),)))

    assert await site.state(at(5)) == "missed"
    await site.cron(at(27))
    if paused_at == at(1):
        assert [run["outcome"] for run in (await site.show())["runs"]] == ["succeeded", "missed"]


# Machines and users


@on_virtual_time
async def test_each_further_missing_machine_and_each_return_is_reported():
    site, told = await watch(HOURLY, "web-1 web-2 web-3"), []
    for hour, machines in enumerate(2 * [PAIR] + 3 * ["web-1"] + 2 * ["web-1 web-3"], 4):
        await site.cron(at(hour), machines)
        if await site.check(at(hour, 50)):
            told.append((site.told["kind"], *site.told["machines"], site.body["warnings"]))

    assert told == [
        ("lostStandby", "web-3", 1),
        ("lostStandby", "web-2", 1),
        ("recovered", "web-3", 1),
    ]
    machines = (await site.show())["schedules"][0]["machines"]
    assert [one["state"] for one in machines] == ["starting", "missing", "starting"]


@on_virtual_time
async def test_a_missing_machine_is_named_with_the_schedule_that_it_has_dropped():
    site, told = JobMachines(HOURLY), []
    for hour in range(9):
        await site.cron(at(hour), PAIR if hour < 6 else "web-2")
        await site.cron(at(hour, 20), PAIR if hour < 3 else "web-1", schedule="20 * * * *")
        if await site.check(at(hour, 55)):
            told.append((*site.told["machines"], site.told["schedule"]))
            assert f"'{site.told['schedule']}'" in site.told["why"]

    assert told == [("web-2", "20 * * * *"), ("web-1", HOURLY)]


@on_virtual_time
async def test_the_return_of_a_machine_does_not_headline_a_skipped_run():
    site = await watch(HOURLY, PAIR)
    await site.cron(at(4))
    assert await site.check(at(5, 1)) == ["lostStandby"]

    await site.cron(at(6), PAIR)

    assert await site.check(at(6, 1)) == ["skipped"]
    assert "web-2 started the job again" in site.told["why"]


@on_virtual_time
async def test_a_new_machine_keeps_the_place_that_it_took():
    site, missing = await watch(HOURLY, "web-1 web-2 web-3"), set()
    for hour, machines in enumerate(2 * [PAIR] + 4 * ["web-1 web-4"], 4):
        await site.cron(at(hour), machines)
        missing |= {
            x for one in (await site.show(at(hour, 50)))["findings"] for x in one["machines"]
        }

    assert missing == {"web-3"}


@on_virtual_time
async def test_a_schedule_ends_when_all_machines_that_it_lists_have_left():
    site = await watch(HOURLY, "web-1 web-2 web-3")
    for hour, machines in enumerate(2 * [PAIR] + 2 * ["web-1"] + 3 * ["web-1 web-4"], 4):
        await site.cron(at(hour), machines)

    for machine in (await site.show(at(10, 5)))["schedules"][0]["machines"]:
        await site.leave(at(10, 10), machine["name"])

    assert await site.state() == "unscheduled"


@on_virtual_time
async def test_a_machine_that_has_left_is_no_lost_standby_and_no_recovery():
    site = await watch(HOURLY, "web-1 web-2 web-3")
    await site.leave(at(3, 10), "web-3")
    await site.cron(at(4))
    await site.cron(at(5))
    assert await site.check(at(5, 1)) == ["lostStandby"]
    assert site.told["machines"] == ["web-2"]

    await site.leave(at(5, 10), "web-2")

    assert (await site.check(at(5, 11)), site.body["problems"]) == ([], 0)
    assert [x["name"] for x in (await site.show())["schedules"][0]["machines"]] == ["web-1"]


async def play_two_jobs(often: dict[int, str], rarely: dict[int, str]) -> list[tuple[str, str]]:
    """Return what is told if, from the given hours on, only these machines start each job."""
    site, told, machines = JobMachines(HOURLY), [], [PAIR, PAIR]
    for hour in range(48):
        machines = [often.get(hour, machines[0]), rarely.get(hour, machines[1])]
        await site.cron(at(hour), machines[0], job="often")
        if hour % 6 == 0:
            await site.cron(at(hour), machines[1], job="rarely", schedule="0 */6 * * *")
        await site.check(at(hour, 40))
        told += [(x["job"]["resource"], x["kind"]) for x in site.body["changes"]]
    return told


@pytest.mark.parametrize("back_h", [25, 32])
@on_virtual_time
async def test_a_machine_that_stops_and_returns_is_reported_once_for_all_jobs(back_h):
    downtime = {19: "web-1", back_h: PAIR}

    told = await play_two_jobs(downtime, downtime)

    assert told == [("often", "lostStandby"), ("often", "recovered")]


@on_virtual_time
async def test_a_machine_that_had_dropped_one_job_is_reported_again_when_it_stops_altogether():
    told = await play_two_jobs({32: "web-1"}, {19: "web-1"})

    assert told == [("rarely", "lostStandby"), ("often", "lostStandby")]


@on_virtual_time
async def test_a_machine_that_is_back_but_leaves_out_a_job_is_reported_for_that_job():
    site, told = JobMachines(HOURLY), []
    for hour in range(8):
        await site.cron(at(hour), "web-1" if hour in {3, 4} else PAIR, job="back")
        await site.cron(at(hour, 1), PAIR if hour < 4 else "web-1", grace=9_000)
        await site.check(at(hour, 40))
        told += [(x["job"]["resource"], x["kind"]) for x in site.body["changes"]]

    assert told == [("back", "lostStandby"), ("back", "recovered"), ("job", "lostStandby")]


@on_virtual_time
async def test_a_warning_outside_the_prefix_does_not_count_as_reported():
    site, told = JobMachines(HOURLY), []
    for hour in range(9):
        await site.cron(at(hour), PAIR if hour < 5 else "web-1", job="theirs")
        if hour % 2 == 0:
            await site.cron(at(hour), PAIR if hour < 5 else "web-1", schedule="0 */2 * * *")
        told += await site.check(at(hour, 40), prefix="job")

    assert told == ["lostStandby"]


@on_virtual_time
async def test_a_limit_does_not_cut_off_a_machine_behind_the_jobs_of_another():
    site = JobMachines(HOURLY)
    for hour in range(5):
        for job, standby in (("a", "web-2"), ("b", "web-2"), ("c", "web-3")):
            await site.cron(at(hour), f"web-1 {standby * (hour < 3)}", job=job)

    await site.check(at(4, 1), limit=2)

    assert [x["finding"]["machines"] for x in site.body["changes"]] == [["web-2"], ["web-3"]]
    assert site.body["counts"] == {"lostStandby": 3}


@on_virtual_time
async def test_two_users_of_one_machine_are_a_warning_that_is_reported_once():
    site, told = await watch(HOURLY, "ann@web-1"), []
    for hour, users in enumerate(2 * ["ann@web-1 bob@web-1"] + 3 * ["ann@web-1"], 4):
        await site.cron(at(hour), users)
        told.append((await site.check(at(hour, 1)), site.body["problems"], site.body["warnings"]))
        if hour == 4:
            assert "ann and bob on web-1" in site.told["why"]
            assert not (await site.show())["problem"]

    assert (told[:2], told[-1]) == ([(["sharedByUsers"], 1, 1), ([], 1, 1)], ([], 0, 0))
    assert not any(causes for causes, *_ in told[1:])


# Ended schedules


@pytest.mark.parametrize("code", [0, 1])
@on_virtual_time
async def test_an_ended_schedule_is_reported_once_and_leaves_no_problem(code):
    site = await watch(HOURLY)
    await site.cron(at(4), code=code)
    await site.check(at(4, 1))

    await site.leave(at(4, 10), "web-1")

    assert (await site.check(at(4, 11)), site.body["problems"]) == (["scheduleEnded"], 0)
    assert ("failed with exit code 1" in site.told["why"]) == bool(code)
    assert (await site.check(at(9)), await site.state()) == ([], "unscheduled")


@on_virtual_time
async def test_a_replaced_schedule_that_ends_beside_its_successor_was_not_missed():
    site = await watch(DAILY)
    for day in (1, 2):
        await site.cron(at(24 * day + 2), schedule="0 2 * * *")

    await site.leave(at(24 * 2 + 9), "web-1")

    assert await site.check(at(24 * 2 + 10)) == ["scheduleEnded"]
    assert site.told["why"].count("No machine starts the schedule") == 2
    assert "missed" not in site.told["why"]
    assert "Apart from" not in site.told["why"]


@on_virtual_time
async def test_a_run_that_fails_after_the_end_of_its_schedule_is_reported():
    site = await watch(HOURLY)
    grant = await site.begin(at(4))
    await site.leave(at(4, 1), "web-1")
    assert await site.check(at(4, 2)) == ["scheduleEnded"]

    await site.finish(grant, "exitCode=1")

    assert [await site.check(at(4, 3)), await site.check(at(9))] == [["exitCode"], []]


@pytest.mark.parametrize("registers", [False, True])
@pytest.mark.parametrize(("code", "causes"), [(0, []), (1, ["exitCode"])])
@on_virtual_time
async def test_a_schedule_that_comes_back_leaves_its_old_failure_behind(registers, code, causes):
    site = await watch(HOURLY)
    await site.cron(at(4), code=1)
    await site.leave(at(4, 10), "web-1")
    assert await site.check(at(4, 11)) == ["scheduleEnded"]
    if registers:
        await site.register(at(8, 10))
        assert (await site.check(at(8, 11)), await site.causes()) == ([], [])

    grant = await site.begin(at(9))
    assert (await site.check(), await site.causes()) == ([], [])
    await site.finish(grant, f"exitCode={code}")

    assert await site.check(at(9, 1)) == causes


@on_virtual_time
async def test_off_schedule_is_reported_again_if_a_new_schedule_was_no_remedy():
    site = await watch(DAILY)
    for day in range(1, 4):
        await site.cron(at(24 * day + 5))
    assert await site.check(at(24 * 3 + 6)) == ["offSchedule"]
    await site.cron(at(24 * 3 + 9), schedule="0 9 * * *")
    assert await site.check(at(24 * 3 + 10)) == ["recovered"]

    await site.cron(at(24 * 4 + 5))

    assert await site.check(at(24 * 4 + 6)) == ["offSchedule"]


@on_virtual_time
async def test_a_replaced_schedule_is_not_missed_when_its_successor_ends():
    site = await watch(DAILY)
    for day in (1, 2):
        await site.cron(at(24 * day + 2), schedule="0 2 * * *")

    await site.leave(at(24 * 2 + 9), "web-1", schedule="0 2 * * *")

    assert await site.causes(at(24 * 5)) == []


# Unstable jobs


async def play_minutes(site: JobMachines, outcomes: str) -> dict[int, str]:
    """Let a job fail (F), succeed (s) or not start (-) each minute; return the titles by minute."""
    told, has_problem = {}, False
    for minute, outcome in enumerate(outcomes, 1):
        await site.cron(at(3, minute), "web-1" * (outcome != "-"), code=int(outcome == "F"))
        if await site.check(at(3, minute + 0.6)):
            told[minute], has_problem = site.told["title"], site.told["kind"] != "recovered"
        assert site.body["problems"] == has_problem
    return told


@pytest.mark.parametrize(
    ("ending", "minutes", "title"),
    [
        ("s", STEADY_SUCCESSES, "has recovered"),
        ("F", STEADY_FAILURES - 1, "fails steadily"),
        ("-", 1, "missed a run"),
    ],
)
@on_virtual_time
async def test_a_job_that_keeps_changing_is_reported_once_and_again_when_it_has_settled(
    ending, minutes, title
):
    site, changing = await watch(MINUTELY), "Fs" * 25 + "F"

    told = await play_minutes(site, changing + ending * 70)

    first = {1: "failed", 2: "has recovered", 3: "is unstable"}
    assert told == first | {len(changing) + minutes: title}


@pytest.mark.parametrize(("last", "title"), [(0, "has recovered"), (1, "fails steadily")])
@on_virtual_time
async def test_an_unstable_job_with_few_runs_settles_after_about_an_hour(last, title):
    site, told = JobMachines("*/20 * * * *"), {}
    for step, code in enumerate([0, 1, 0, 1, *[last] * 5]):
        await site.cron(at(0, 20 * step), code=code)
        if await site.check(at(0, 20 * step + 6)):
            told[step] = site.told["title"]

    assert told == {1: "failed", 2: "has recovered", 3: "is unstable", 6: title}


@pytest.mark.parametrize(
    ("machines", "look_minutes"), [("web-1 web-2 web-3", 1), (PAIR, 12), ("web-1", 30)]
)
@on_virtual_time
async def test_an_unstable_job_that_only_fails_is_reported_although_its_failures_are_dropped(
    machines, look_minutes
):
    site, told = await watch(MINUTELY, machines), []
    for minute, code in enumerate([1, 0, *[1] * 63], -4):
        await site.cron(at(3, minute + 5), machines, code=code)
        if minute >= 0 and minute % look_minutes == 0:
            told += await site.check(at(3, minute + 5.4))

    assert told == ["unstable", "exitCode"]


@on_virtual_time
async def test_each_failure_of_a_daily_job_is_reported():
    site, told = await watch(DAILY), []
    for day in range(1, 6):
        await site.cron(at(24 * day + 3), code=day % 2)
        told += await site.check(at(24 * day + 4))

    assert told == ["exitCode", "recovered"] * 2 + ["exitCode"]


@on_virtual_time
async def test_failures_that_a_standby_repairs_every_second_minute_are_reported_once():
    site, told = await watch(MINUTELY, PAIR), []
    for minute in range(1, 9):
        await site.cron(at(3, minute), "web-1", code=minute % 2)
        await site.cron(at(3, minute + 0.01), "web-2")
        told += await site.reader.kinds(at(3, minute + 0.5))

    assert told == ["repaired"]


@on_virtual_time
async def test_a_failure_whose_work_nobody_did_is_reported_although_its_machine_failed_before():
    site, told = await watch(HOURLY, PAIR), []
    for hour in (4, 6):
        await site.cron(at(hour), "web-1 web-2", code=1, attempts=1)
        await site.cron(at(hour + 1), "web-2 web-1")
        told += await site.reader.kinds(at(hour + 1, 1))

    assert told == ["repaired", "repaired"]


@on_virtual_time
async def test_a_job_has_its_description_and_each_run_the_machine_that_its_start_named():
    site = await watch(HOURLY, "web-7")
    site.set_time(at(4))
    body = {"owner": "root@web-9:7-0a1b2c", "timeout": 60, "schedule": HOURLY}
    await site.send("POST", "locks/job", body, Gorilla_Description="Nightly%20backup")

    job = await site.show()

    assert (job["description"], job["findings"]) == ("Nightly backup", [])
    assert [run["machine"] for run in job["runs"][:2]] == ["web-9", "web-7"]
