"""Which runs, starts and machines are evidence for a schedule's state, now and in the past."""

import asyncio

from msgspec.structs import replace

from gorilla.service.jobs.past import compute_past_status, is_older_than_retained
from gorilla.service.jobs.states import JobState, compute_status_of_runs
from tests.support.api.job_sites import (
    DAILY,
    HOURLY,
    MINUTELY,
    PAIR,
    JobMachines,
    at,
    retaining,
    stamp,
    watch,
)
from tests.support.api.jobs import wall_ms
from tests.support.service.node import on_virtual_time

MONTHLY = "0 3 1 * *"
MISSED, FAILED = ["notStarted"], ["exitCode"]


async def watch_two(schedule: str, other: str) -> JobMachines:
    site = await watch(schedule)
    await site.cron(at(3, 0.2), schedule=other)
    await site.cron(at(3, 0.3))  # so the other schedule is no edit
    return site


# Failures and misses


@on_virtual_time
async def test_the_run_of_another_schedule_does_not_put_off_a_miss():
    site = await watch_two(HOURLY, "0 3,4 1 * *")
    await site.begin(at(4), schedule="0 3,4 1 * *")

    assert await site.state(at(4, 40)) == "missed"


@on_virtual_time
async def test_a_run_in_progress_for_a_future_due_time_does_not_put_off_a_miss():
    site = await watch(HOURLY)
    await site.begin(at(4, 10), startedAt=stamp(5))

    assert await site.state(at(4, 40)) == "missed"


@on_virtual_time
async def test_a_label_that_only_looks_like_a_due_time_is_no_run_of_the_schedule():
    site = await watch(HOURLY)
    await site.cron(at(3, 1), schedule=MONTHLY)
    await site.leave("", "web-1", schedule=MONTHLY)

    await site.run(at(3, 5), code=1, onceFor=f"2027-04-01T03:00 [{MONTHLY}]")

    assert await site.causes() == FAILED


@on_virtual_time
async def test_a_failed_catch_up_does_not_take_the_place_of_the_latest_failure():
    site = await watch(HOURLY)
    await site.cron(at(5), "web-1", code=1)
    await site.cron(at(5, 1), "web-2", code=1, startedAt=stamp(4))

    assert (await site.show())["findings"][0]["machines"] == ["web-1"]


@on_virtual_time
async def test_a_failed_catch_up_from_before_the_registration_is_a_failure():
    site = JobMachines(HOURLY)
    await site.register(at(3, 30))
    await site.cron(at(3, 35), code=1, startedAt=stamp(3))

    assert await site.causes() == FAILED


@on_virtual_time
async def test_a_pause_that_has_refused_another_schedule_excuses_no_earlier_due_time():
    site = await watch_two(HOURLY, "0 3,4 1 * *")
    await site.pause(at(4, 5), 600)
    await site.cron(at(4, 6), schedule="0 3,4 1 * *")

    assert await site.state(at(4, 40)) == "missed"


@on_virtual_time
async def test_a_holder_that_only_saves_a_checkpoint_is_no_run():
    site = await watch(HOURLY)
    holder = await site.block()
    await site.send(
        "PUT", f"locks/job/{holder['token']}/checkpoint", {"checkpoint": 1, "sequence": 1}
    )

    assert await site.state() == "ok"


@on_virtual_time
async def test_a_schedule_is_running_during_its_run():
    site = await watch(HOURLY)
    await site.begin(at(4))

    assert [schedule["state"] for schedule in (await site.show())["schedules"]] == ["running"]


@on_virtual_time
async def test_each_schedule_of_a_paused_job_is_pending():
    site = await watch(HOURLY)
    await site.pause(at(3, 5), 600)

    assert [schedule["state"] for schedule in (await site.show())["schedules"]] == ["pending"]


# Replaced schedules


@on_virtual_time
async def test_the_run_of_a_replaced_schedule_still_overruns():
    site = await watch(HOURLY)
    await site.begin(at(4))
    await site.begin(at(4, 10), schedule="10 4 * * *", grace=9_000)

    assert await site.state(at(5, 40)) == "running, overrun"


@on_virtual_time
async def test_a_failed_schedule_is_not_replaced_by_one_that_has_yet_to_succeed():
    site = await watch(HOURLY)
    await site.cron(at(4), code=1)
    await site.begin(at(4, 10), schedule="10 4 * * *")

    assert await site.causes(at(5, 40)) == ["scheduleChanged", *FAILED]


@on_virtual_time
async def test_a_failed_schedule_is_replaced_after_a_success_although_a_third_runs_too():
    site = await watch_two(HOURLY, "0 3,4 1 * *")
    await site.cron(at(4), code=1)
    await site.cron(at(4, 1), schedule="0 3,4 1 * *")
    await site.cron(at(4, 10), schedule="10 4 * * *")

    assert await site.causes(at(5, 40)) == []


@on_virtual_time
async def test_a_missed_schedule_is_replaced_although_a_third_has_run_before_its_last_start():
    site = await watch_two(HOURLY, MONTHLY)
    await site.cron(at(5, 10), schedule="10 5 * * *")

    assert await site.causes() == []


@on_virtual_time
async def test_a_schedule_that_has_ended_before_a_miss_has_replaced_nothing():
    site = await watch(HOURLY)
    await site.cron(at(3, 10), schedule="10 3 * * *")
    await site.leave(at(3, 20), "web-1", schedule="10 3 * * *")

    assert await site.causes(at(4, 40)) == MISSED


# Misses that another problem explains


@on_virtual_time
async def test_a_late_run_that_overruns_explains_the_miss_of_its_schedule():
    site = await watch(MINUTELY)
    await site.begin(at(3, 2))
    await asyncio.sleep(70)

    assert await site.causes() == ["unfinished"]


@on_virtual_time
async def test_a_run_that_overruns_explains_the_miss_of_a_schedule_that_it_blocks():
    site = await watch_two(MINUTELY, "*/2 * * * *")
    await site.begin(at(3, 1))
    await asyncio.sleep(140)

    assert await site.causes() == ["unfinished"]


@on_virtual_time
async def test_a_short_failed_catch_up_explains_no_miss():
    site = await watch(HOURLY)
    await site.cron(at(5, 10), code=1, startedAt=stamp(4))

    assert await site.causes(at(5, 40)) == MISSED + FAILED


@on_virtual_time
async def test_a_job_whose_starts_off_schedule_have_never_got_the_lock_has_both_problems():
    site = JobMachines(DAILY)
    await site.block()
    for day in range(3):
        await site.begin(at(24 * day + 12))

    assert await site.causes() == ["blocked", "offSchedule"]


@on_virtual_time
async def test_a_late_scheduler_does_not_explain_a_run_that_begins_later_still():
    site = JobMachines(DAILY)
    for day in range(3):
        await site.cron(at(24 * day + 6))
    await site.begin(at(24 * 3 + 12))

    assert await site.causes() == [*MISSED, "offSchedule"]


@on_virtual_time
async def test_a_run_within_its_grace_does_not_put_off_the_miss_of_a_job_that_is_off_schedule():
    site = JobMachines(DAILY)
    for day in range(3):
        await site.cron(at(24 * day + 12), grace=600)
    await site.cron(at(24 * 3 + 3, 5), grace=600)

    assert await site.causes(at(24 * 4 + 3, 11)) == [*MISSED, "offSchedule"]


@on_virtual_time
async def test_a_long_run_that_has_failed_is_not_also_too_slow():
    site = await watch(MINUTELY)
    failing = await site.begin(at(3, 1))
    await asyncio.sleep(70)
    await site.finish(failing, "exitCode=1")

    assert await site.causes() == FAILED


@on_virtual_time
async def test_a_node_that_lacks_the_time_zone_still_shows_a_failure():
    site = await watch(HOURLY)
    await site.cron(at(4), code=1)
    runs = site.read_status().runs
    runs = runs.with_schedule(replace(runs.schedules[0], zone="Mars/Olympus"))

    assert compute_status_of_runs(runs, None, wall_ms(at(4, 1))).state is JobState.FAILED


@on_virtual_time
async def test_an_edit_replaces_a_schedule_that_is_stored_in_two_spellings():
    site = await watch(DAILY)
    await site.cron(at(4), schedule="0 4 * * *")
    await site.cron(at(28), schedule="0 4 * * *")
    runs = site.read_status().runs
    former = replace(runs.schedules[0], expression="0 3 * * 0-6")
    runs = replace(runs, schedules=(former, *runs.schedules))

    assert compute_status_of_runs(runs, None, wall_ms(at(30))).state is JobState.OK


@on_virtual_time
async def test_the_status_of_a_missed_job_can_be_cached():
    site = await watch(HOURLY)
    assert await site.causes(at(5)) == MISSED

    assert site.read_status().is_valid_at(wall_ms(at(6)))


@on_virtual_time
async def test_a_job_without_a_schedule_is_paused_again_when_the_clock_is_set_back():
    site = JobMachines(HOURLY)
    await site.run(at(3), onceFor="v1")
    await site.pause(at(4), 3600)
    assert await site.state(at(6)) == "unscheduled"

    assert await site.state(at(4, 30)) == "pending"


# Machines


@on_virtual_time
async def test_a_machine_that_two_schedules_miss_is_one_warning():
    site = JobMachines(DAILY)
    for day in range(4):
        for hour in (3, 4):
            machines = PAIR if day < 3 else "web-1"
            await site.cron(at(24 * day + hour), machines, schedule=f"0 {hour} * * *")

    assert await site.causes(at(24 * 3 + 6)) == ["lostStandby"]


@on_virtual_time
async def test_a_machine_that_comes_after_a_gap_replaces_a_missing_one_when_it_is_regular():
    site, causes = await watch(HOURLY, PAIR), []
    await site.cron(at(4), "web-1")
    for hour in (5, 6, 7):
        await site.cron(at(hour), "web-1 web-3")
        causes.append(await site.causes(at(hour, 40)))

    assert causes == [["lostStandby"], ["lostStandby"], []]


@on_virtual_time
async def test_a_machine_that_has_started_a_job_only_once_is_not_missed():
    site = await watch(DAILY)
    await site.cron(at(27), "web-1 laptop")
    await site.cron(at(51), "web-1")

    assert await site.causes(at(53)) == []


@on_virtual_time
async def test_a_due_time_within_a_pause_is_not_the_beginning_of_an_absence():
    site = await watch(HOURLY, PAIR)
    await site.pause(at(3, 30), 2 * 3600)
    await site.cron(at(6), "web-1")

    assert await site.check(at(7, 1)) == ["lostStandby"]
    assert "for 1h 01m" in site.told["why"]


@on_virtual_time
async def test_a_pause_after_the_first_skipped_due_time_does_not_shorten_an_absence():
    site = await watch(HOURLY, PAIR)
    await site.cron(at(4), "web-1")
    await site.pause(at(4, 30), 2 * 3600)

    assert await site.check(at(5, 1)) == ["lostStandby"]
    assert "for 1h 01m" in site.told["why"]


@on_virtual_time
async def test_the_warning_counts_the_present_and_the_missing_machines():
    site = await watch(DAILY, "web-1 web-2 web-3 web-4")
    await site.cron(at(27), PAIR)

    warning = (await site.show(at(29)))["lostStandby"]
    assert warning == "started by 2 machines; usually 4 (web-3, web-4 are missing)"


@on_virtual_time
async def test_a_machine_that_has_only_registered_takes_the_place_of_none():
    site = await watch(DAILY, PAIR)
    await site.register(at(20), "web-3")
    await site.cron(at(27), "web-1")

    assert await site.causes(at(29)) == ["lostStandby"]


@on_virtual_time
async def test_the_warning_about_a_missing_machine_expires_between_two_runs():
    site = JobMachines(MONTHLY)
    for month in (3, 4, 5):
        await site.cron(f"2027-0{month}-01 03:00", PAIR)
    await site.cron("2027-06-01 03:00", "web-1")
    assert await site.causes("2027-06-03 03:00") == ["lostStandby"]

    assert await site.causes("2027-06-09 03:00") == []


# The past


@on_virtual_time
async def test_a_past_status_has_the_first_start_of_a_registered_job():
    site = JobMachines(HOURLY)
    await site.register(at(3, 30))
    await site.cron(at(4))

    past = compute_past_status(site.read_status(), wall_ms(at(4, 10)), wall_ms(at(4, 20)))

    assert past.schedules[0].schedule.has_started


@on_virtual_time
async def test_a_stopped_run_does_not_hide_the_failure_that_a_recovery_ends():
    site = JobMachines(HOURLY)
    await site.run(at(3), code=1, onceFor="v1")
    await site.finish(await site.start(onceFor="v1"), "")
    assert await site.check(at(3, 1)) == FAILED

    await site.run(at(3, 2), onceFor="v1")

    assert await site.check() == ["recovered"]


@on_virtual_time
async def test_a_past_status_has_no_later_pause():
    site = await watch(HOURLY)
    await site.pause(at(3, 30), 600)

    past = compute_past_status(site.read_status(), wall_ms(at(3, 20)), wall_ms(at(3, 31)))

    assert past.pause is None


@on_virtual_time
async def test_a_past_status_has_no_later_run_although_the_record_is_the_same():
    site = JobMachines(HOURLY)
    site.set_time(at(3))
    await site.start(onceFor="v1")

    past = compute_past_status(site.read_status(), wall_ms(at(2)), wall_ms(at(3, 1)))

    assert not past.is_running


@on_virtual_time
async def test_an_old_monthly_success_does_not_show_that_the_hourly_ones_are_retained():
    site = await watch(HOURLY, node=retaining(4))
    await site.cron(at(3, 5), schedule=MONTHLY)
    for hour in range(4, 9):
        await site.cron(at(hour))

    assert is_older_than_retained(site.read_status().runs, wall_ms(at(4, 30)), successes_max=4)


@on_virtual_time
async def test_a_miss_is_reported_although_a_wrong_clock_has_dated_the_first_start():
    site = JobMachines(HOURLY)
    await site.cron(at(24 * 365))

    assert await site.check(at(3, 30)) == MISSED


@on_virtual_time
async def test_a_schedule_whose_starts_were_blocked_does_not_seem_to_have_been_replaced():
    site = await watch(DAILY)
    await site.cron(at(3, 5), schedule=MONTHLY)
    blocker = await site.block()
    await site.begin(at(27))
    assert await site.check(at(30)) == ["blocked"]

    await site.finish(blocker)
    await site.cron(at(51))

    assert await site.check() == ["recovered"]


@on_virtual_time
async def test_a_blocked_job_that_is_off_schedule_is_reported_once_beside_a_newer_schedule():
    site = JobMachines(DAILY)
    for day in range(3):
        await site.cron(at(24 * day + 12))
    await site.cron(at(24 * 2 + 13), schedule=MONTHLY)
    await site.block()
    await site.begin(at(24 * 3 + 3))
    assert await site.check(at(24 * 3 + 20)) == ["blocked"]

    await site.begin(at(24 * 4 + 3))

    assert await site.check() == []


@on_virtual_time
async def test_an_old_run_without_a_schedule_does_not_hide_that_successes_were_dropped():
    site = JobMachines(HOURLY, retaining(4))
    await site.run(at(0), onceFor="v1")
    for hour in range(1, 4):
        await site.cron(at(hour))
    assert await site.check(at(3, 30)) == []
    for hour in range(4, 10):
        await site.cron(at(hour))
    await site.cron(at(10), code=1)

    assert await site.check() == FAILED
