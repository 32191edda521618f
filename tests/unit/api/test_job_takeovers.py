"""When the report of a failure waits for a standby, and when it does not."""

import asyncio

from tests.support.api.job_sites import HOURLY, MINUTELY, PAIR, JobMachines, at, stamp, watch
from tests.support.service.node import on_virtual_time

MONTHLY, FAILED = "0 3 1 * *", ["exitCode"]


async def watch_failure() -> JobMachines:
    """Return a job with a standby, which has just failed on web-1 at 04:00."""
    site = await watch(HOURLY, PAIR)
    await site.cron(at(4), "web-1", code=1)
    return site


@on_virtual_time
async def test_a_retry_on_the_same_machine_is_no_takeover():
    site = await watch_failure()
    await site.begin("", "web-1")

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_run_for_another_due_time_is_no_takeover():
    site = await watch_failure()
    await site.begin("", "web-2", schedule=MONTHLY)

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_retry_minutes_later_is_no_takeover():
    site = await watch_failure()
    await site.begin(at(4, 5), "web-2")

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_failed_takeover_is_reported_after_an_outage_of_less_than_a_minute():
    site = await watch_failure()
    takeover = await site.begin("", "web-2")
    assert await site.check(at(4, 0.3)) == []

    site.set_time(at(4, 0.7))  # this does not age the lease, and neither does an outage
    await site.finish(takeover, "exitCode=1")

    assert await site.check() == FAILED


@on_virtual_time
async def test_the_start_of_the_next_due_time_does_not_hide_a_failed_takeover():
    site = await watch(MINUTELY, PAIR)
    await site.cron(at(3, 1.3), "web-1", code=1)
    takeover = await site.begin("", "web-2")
    assert await site.check(at(3, 1.45)) == []

    site.set_time(at(3, 1.8))
    await site.finish(takeover, "exitCode=1")
    await site.begin(at(3, 2), "web-2")

    assert await site.check(at(3, 2.1)) == FAILED


@on_virtual_time
async def test_a_late_start_on_a_third_machine_does_not_hide_a_failed_takeover():
    site = await watch_failure()
    takeover = await site.begin("", "web-2")
    assert await site.check(at(4, 0.3)) == []

    await site.begin(at(4, 4.9), "web-3")
    site.set_time(at(4, 5))
    await site.finish(takeover, "exitCode=1")

    assert await site.check(at(4, 6)) == FAILED


@on_virtual_time
async def test_a_later_start_by_the_same_owner_does_not_hide_a_failed_takeover():
    site = await watch_failure()
    takeover = await site.begin("", "web-2")
    assert await site.check(at(4, 0.3)) == []

    site.set_time(at(4, 5))
    await site.finish(takeover, "exitCode=1")
    await site.cron(at(4, 5.1), "web-2", code=1)

    assert await site.check(at(4, 6)) == FAILED


@on_virtual_time
async def test_a_failed_takeover_is_reported_although_its_machines_clock_is_ahead():
    site = await watch_failure()
    takeover = await site.begin("", "web-2", startedAt=stamp(4, 0.4))
    await asyncio.sleep(18)
    assert await site.check() == []

    site.set_time(at(4, 0.8))
    await site.finish(takeover, "exitCode=1")

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_failure_after_a_stopped_attempt_waits_for_no_standby():
    site = await watch(HOURLY, PAIR)
    await site.finish(await site.begin(at(4), "web-2"), "")
    await site.cron("", "web-1", code=1)

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_failure_does_not_wait_for_a_machine_that_has_left():
    site = await watch(HOURLY, PAIR)
    await site.leave(at(3, 30), "web-2")
    await site.cron(at(4), "web-1", code=1)

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_failure_does_not_wait_for_a_machine_that_is_regular_only_since_that_due_time():
    site = await watch(HOURLY)
    for hour in (4, 5):
        await site.cron(at(hour), PAIR)
    failing = await site.begin(at(6), "web-1")
    await site.begin("", "web-2")
    await site.finish(failing, "exitCode=1")

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_failure_waits_for_no_standby_if_a_run_without_a_schedule_has_just_failed():
    site = await watch(HOURLY, PAIR)
    await site.run(at(3, 30), code=1, onceFor="v1")
    await site.check()
    await site.cron(at(4), "web-1", code=1)

    assert (await site.check(), site.body["problems"]) == (FAILED, 1)


@on_virtual_time
async def test_a_takeover_hides_no_problem_of_another_schedule():
    site = await watch(HOURLY, PAIR)
    await site.cron(at(3, 5), code=1, schedule=MONTHLY)
    await site.cron(at(4), "web-1", code=1)

    assert (await site.check(), site.told["schedule"]) == (FAILED, MONTHLY)
    assert site.told["why"].count("exit code") == 1


@on_virtual_time
async def test_a_takeover_hides_no_overrun_of_another_schedule():
    site = await watch(HOURLY, PAIR)
    slow = await site.begin(at(3, 58), schedule="58,59 3 * * *")
    await asyncio.sleep(90)
    await site.finish(slow)
    await site.cron(at(4), "web-1", code=1)

    assert await site.check() == ["slow"]


@on_virtual_time
async def test_a_stopped_last_attempt_waits_for_no_standby():
    site = await watch(HOURLY, PAIR)
    await site.finish(await site.begin(at(4), attempts=1), "")

    assert await site.check() == ["stopped"]


@on_virtual_time
async def test_a_failure_waits_for_its_standby_although_another_schedule_failed_at_that_due_time():
    site, daily = await watch(HOURLY, PAIR), "0 4 * * *"
    await site.cron(at(4), code=1, schedule=daily)
    assert await site.check(at(4, 0.5)) == FAILED
    failing = await site.begin(at(4, 1))
    await site.begin("", "web-2", schedule=daily)
    await site.finish(failing, "exitCode=1")

    assert await site.check() == []


@on_virtual_time
async def test_the_takeover_of_a_catch_up_hides_no_failure_of_a_later_due_time():
    site = await watch_failure()
    await site.cron("", "web-1", code=1, startedAt=stamp(0))
    await site.begin("", "web-2", startedAt=stamp(0))

    assert await site.check() == FAILED


@on_virtual_time
async def test_a_failure_does_not_wait_for_a_machine_that_has_only_registered():
    site = await watch(MINUTELY)
    # Until this start's due time has come, the schedule forgets no machine.
    blocker = await site.block()
    await site.begin(startedAt=stamp(3, 30))
    await site.finish(blocker)
    await site.register(at(3, 0.5), "web-2")
    await site.play("sssF")

    assert await site.check() == FAILED
