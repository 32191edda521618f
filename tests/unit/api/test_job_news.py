"""Which beginnings, ends and lapses of a job's problems are news, and which are not."""

import asyncio

import pytest

from gorilla.domain.limits import PAUSES_PER_LOCK_MAX
from gorilla.service.jobs.comparisons import Period
from gorilla.service.jobs.news import News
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


async def run_slowly(site: JobMachines, minute: int, outcome: str = "exitCode=0") -> None:
    grant = await site.begin(at(3, minute))
    await asyncio.sleep(130)
    await site.finish(grant, outcome)


async def pause_often(site: JobMachines, hours: int, minute: int) -> None:
    for offset in range(PAUSES_PER_LOCK_MAX):
        await site.pause(at(hours, minute + offset), 10)


# Beginnings


@on_virtual_time
async def test_a_change_tells_a_problem_and_a_warning_once_each():
    site = await watch(DAILY, PAIR)
    await site.cron(at(27), "web-1", code=1)

    assert await site.check(at(28, 1)) == FAILED
    assert site.told["why"].count("exit code") == site.told["why"].count("has not started") == 1


@on_virtual_time
async def test_a_missed_first_run_is_not_reported_again_when_the_second_begins():
    site = JobMachines(HOURLY)
    await site.register(at(3, 30))
    assert await site.check(at(4, 40)) == MISSED

    await site.begin(at(5))

    assert await site.check(at(5, 1)) == []


@on_virtual_time
async def test_a_miss_is_not_reported_again_while_its_late_first_run_goes_on():
    site = JobMachines(HOURLY)
    await site.register(at(3, 30))
    await site.begin(at(4, 40))

    assert [await site.check(at(4, 41)), await site.check(at(4, 42))] == [MISSED, []]


@on_virtual_time
async def test_a_first_start_that_states_an_old_time_is_reported_although_another_has_followed():
    site = JobMachines(DAILY)
    await site.check(at(4, 30))
    await site.cron(at(5), "web-1", code=1, startedAt=stamp(3))
    await site.cron(at(5, 1), "web-1", code=1)

    assert await site.check(at(5, 2)) == FAILED


@on_virtual_time
async def test_a_timely_start_for_a_later_due_time_casts_no_doubt_on_a_reported_miss():
    site = await watch(HOURLY)
    holder = await site.block()
    await site.begin(at(5), grace=9_000)
    await site.finish(holder)
    assert await site.check(at(6, 40)) == ["blocked"]

    await site.cron(at(6, 45), code=1, startedAt=stamp(4), grace=9_000)

    assert await site.check(at(6, 46)) == []


@on_virtual_time
async def test_a_miss_after_all_remembered_pauses_is_not_reported_again_with_a_new_pause():
    site = await watch(HOURLY)
    await pause_often(site, 3, 10)
    assert await site.check(at(4, 40)) == MISSED

    await site.pause(at(4, 41), 10)

    assert await site.check(at(4, 42)) == []


@on_virtual_time
async def test_a_miss_before_all_remembered_pauses_is_not_reported_again_without_a_new_pause():
    site = await watch(HOURLY)
    await pause_often(site, 4, 40)

    assert [await site.check(at(4, 49)), await site.check(at(4, 50))] == [MISSED, []]


# Endings


@on_virtual_time
async def test_a_failure_that_an_operator_forgets_is_no_recovery():
    site = await watch(HOURLY)
    await site.cron(at(3, 5), code=1, schedule=MONTHLY)
    assert await site.check(at(3, 6)) == FAILED

    await site.send("DELETE", "jobs/job?schedule=0+3+1+*+*")

    assert await site.check(at(3, 7)) == []


@on_virtual_time
async def test_the_end_of_a_failing_schedule_is_no_recovery_although_another_has_succeeded():
    site = await watch(HOURLY)
    await site.cron(at(3, 5), code=1, schedule=MONTHLY)
    assert await site.check(at(3, 6)) == FAILED

    await site.leave(at(3, 7), "web-1", schedule=MONTHLY)
    await site.cron(at(4))

    assert await site.check(at(4, 1)) == ["scheduleEnded"]


@on_virtual_time
async def test_a_failure_is_not_attributed_to_another_schedule_that_has_ended():
    site = await watch(HOURLY)
    await site.cron(at(3, 5), schedule=MONTHLY)
    await site.leave(at(3, 7), "web-1", schedule=MONTHLY)
    await site.check(at(3, 8))
    await site.cron(at(4), code=1)

    assert (await site.check(at(4, 1)), site.told["why"].count("exit code")) == (FAILED, 1)


@on_virtual_time
async def test_a_first_run_that_fails_on_a_machine_whose_clock_is_ahead_is_reported_once():
    site = await watch(HOURLY)
    await site.cron(at(3, 5), code=1, schedule="5 3 * * *", startedAt=stamp(3, 5.5))

    assert [*await site.check(at(3, 5.2)), *await site.check(at(3, 6))] == FAILED


@on_virtual_time
async def test_the_end_of_a_lesser_problem_is_no_news_while_the_worst_goes_on():
    site = await watch(MINUTELY)
    await site.cron("", code=1, schedule=MONTHLY)
    await run_slowly(site, 1)
    await site.check()
    assert await site.causes() == ["exitCode", "slow"]

    await site.cron(at(3, 4))

    assert (await site.check(), await site.causes()) == ([], FAILED)


@on_virtual_time
async def test_the_return_of_a_machine_is_no_recovery_while_the_job_fails():
    site = await watch(DAILY, PAIR)
    await site.cron(at(27), "web-1", code=1)
    await site.check(at(28, 1))

    await site.cron(at(51), PAIR, code=1)

    assert await site.check(at(51, 1)) == []


@on_virtual_time
async def test_an_overrun_that_has_exited_is_not_said_to_have_lost_its_lease_as_an_earlier_run():
    site = await watch(MINUTELY)
    await site.begin(at(3, 1), timeout=5)
    await asyncio.sleep(10)
    await site.play("s", 2)
    grant = await site.begin(at(3, 3))
    await asyncio.sleep(70)
    await site.check()
    await site.finish(grant, "exitCode=1")
    await site.play("s" * 70, 5)

    assert await site.check() == ["recovered"]
    assert "lease" not in site.told["why"]


@on_virtual_time
async def test_a_lost_overrun_is_told_once_in_the_recovery():
    site = await watch(MINUTELY)
    await site.begin(at(3, 1), timeout=100)
    await asyncio.sleep(70)
    await site.check()
    await asyncio.sleep(40)
    await site.play("s", 3)

    assert (await site.check(), site.told["why"].count("expired")) == (["leaseExpired"], 1)
    assert "skipped" not in site.told["why"]


# Lapses


@on_virtual_time
async def test_a_run_that_is_lost_after_a_check_and_then_repeated_is_a_repair():
    site = await watch(HOURLY)
    await site.begin(at(4), timeout=30)
    assert await site.check() == []
    await asyncio.sleep(60)
    await site.cron("", "web-2")

    assert (await site.check(), site.told["kind"]) == (["leaseExpired"], "repaired")


@on_virtual_time
async def test_a_slow_job_can_have_a_repair():
    site = await watch(MINUTELY)
    await run_slowly(site, 1)
    assert await site.check() == ["slow"]
    await site.play("F", 4)
    await run_slowly(site, 5)

    assert (await site.check(), site.told["kind"]) == (FAILED, "repaired")


@on_virtual_time
async def test_a_repair_is_reported_although_the_start_of_the_period_is_forgotten():
    site = await watch(HOURLY, node=retaining(3))
    await site.cron(at(4), code=1)
    for hour in range(4, 8):
        await site.cron(at(hour, 1))

    assert (await site.check(), site.told["kind"]) == (FAILED, "repaired")


async def fail_over(site: JobMachines, hours: int, failing: str, standby: str) -> list[str]:
    await site.cron(at(hours), failing, code=1)
    await site.cron("", standby)
    return await site.check()


@on_virtual_time
async def test_the_repaired_failure_of_one_machine_does_not_make_that_of_another_routine():
    site = await watch(HOURLY, PAIR)

    assert await fail_over(site, 4, "web-1", "web-2") == FAILED
    assert await fail_over(site, 5, "web-2", "web-1") == FAILED


@on_virtual_time
async def test_a_machine_that_fails_every_night_is_reported_once_despite_its_earlier_successes():
    site = await watch(DAILY, PAIR)

    assert await fail_over(site, 27, "web-1", "web-2") == FAILED
    assert await fail_over(site, 51, "web-1", "web-2") == []


@on_virtual_time
async def test_a_repaired_failure_is_not_routine_if_the_machines_success_may_have_been_dropped():
    site = await watch(HOURLY, PAIR, retaining(3))
    await fail_over(site, 4, "web-1", "web-2")
    for hour, machines in enumerate([PAIR, *["web-2 web-1"] * 3], 5):
        await site.cron(at(hour), machines)
    await site.check()

    assert await fail_over(site, 9, "web-1", "web-2") == FAILED


@on_virtual_time
async def test_an_earlier_success_does_not_repair_a_failure_that_awaits_its_takeover():
    site = await watch(HOURLY, PAIR)
    await site.cron(at(4), PAIR)
    await site.cron(at(5), "web-1", code=1)

    assert await site.check() == []


@on_virtual_time
async def test_a_late_schedulers_failure_is_no_news_after_the_miss_of_that_due_time():
    site = JobMachines(DAILY)
    for day in range(3):
        await site.cron(at(24 * day + 6))
    assert await site.check(at(24 * 3 + 11)) == MISSED

    await site.cron(at(24 * 3 + 12), code=1)

    assert await site.check() == []


@on_virtual_time
async def test_a_lost_lease_without_an_overrun_is_no_news_for_a_failing_job():
    site = await watch(HOURLY)
    await site.cron(at(4), code=1)
    assert await site.check(at(4, 1)) == FAILED

    await site.begin(at(5))
    await asyncio.sleep(400)

    assert (await site.check(), await site.causes()) == ([], ["leaseExpired"])


@on_virtual_time
async def test_the_end_of_the_only_schedule_is_reported_long_after_its_last_run():
    site = await watch(DAILY)
    assert await site.check(at(10)) == []

    await site.leave(at(11), "web-1")

    assert await site.check(at(12)) == ["scheduleEnded"]


@on_virtual_time
async def test_a_skipped_due_time_is_reported_once():
    site = await watch(MINUTELY)
    await site.play("-s")

    assert [await site.check(), await site.check()] == [["skipped"], []]


@on_virtual_time
async def test_a_reported_miss_is_not_reported_again_as_a_skipped_due_time():
    site = await watch(HOURLY)
    assert await site.check(at(4, 40)) == MISSED
    await site.cron(at(5))

    assert await site.check() == ["recovered"]
    assert "skipped" not in site.told["why"]


@on_virtual_time
async def test_the_failure_of_one_schedule_does_not_hide_a_skipped_due_time_of_another():
    site = await watch(MINUTELY)
    await site.cron("", code=1, schedule=MONTHLY)
    await site.cron(at(3, 0.3))  # so the other schedule is no edit
    await site.check()
    await site.play("-s")

    assert await site.check() == ["skipped"]


@on_virtual_time
async def test_a_due_time_within_a_pause_is_not_skipped():
    site = await watch(HOURLY)
    await site.pause(at(3, 30), 3600)
    await site.cron(at(5))

    assert await site.check() == []


# Jobs that need no comparison


@pytest.mark.parametrize("is_slow", [False, True], ids=["running", "slow"])
@on_virtual_time
async def test_a_job_that_is_only_running_or_only_slow_is_not_compared_again(is_slow):
    site = await watch(MINUTELY)
    await (run_slowly(site, 1) if is_slow else site.begin(at(3, 1)))
    later_ms = wall_ms(at(4))
    news = News(Period(later_ms, later_ms + 1), successes_max=100)

    assert not news.add_job(site.read_status(), None, later_ms + 1)


@on_virtual_time
async def test_without_a_missing_machine_each_job_is_passed_once_more():
    site = await watch(HOURLY)
    now_ms = site.node.clock.wall_ms()
    news = News(Period(None, now_ms), successes_max=100)
    news.add_job(site.read_status(), None, now_ms)

    assert len(list(news.finish())) == 1
