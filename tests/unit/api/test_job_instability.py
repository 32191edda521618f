"""What makes a job unstable, and what is said when it settles."""

import asyncio

from gorilla.service.jobs.instability import STEADY_FAILURES, may_be_unstable
from tests.support.api.job_sites import HOURLY, MINUTELY, JobMachines, at, retaining, stamp, watch
from tests.support.api.jobs import wall_ms
from tests.support.service.node import on_virtual_time

UNSTABLE = ["unstable"]


async def watch_unstable() -> JobMachines:
    """Return a job that has failed at 03:01 and 03:03, and has been reported as unstable."""
    site = await watch(MINUTELY)
    await site.play("FsF")
    assert await site.check() == UNSTABLE
    return site


async def play_labels(outcomes: str) -> JobMachines:
    site = JobMachines(MINUTELY)
    for minute, outcome in enumerate(outcomes):
        await site.run(at(3, minute), code=int(outcome == "F"), onceFor=f"v{minute}")
    return site


@on_virtual_time
async def test_an_unstable_job_without_a_schedule_is_reported_and_recovers_with_time_alone():
    site = await play_labels("FsFs")

    assert await site.check(at(3, 10)) == UNSTABLE
    assert await site.check(at(3, 20)) == []
    assert await site.check(at(4, 20)) == ["recovered"]


@on_virtual_time
async def test_a_job_whose_last_failure_is_over_an_hour_old_is_not_examined_for_instability():
    runs = (await play_labels("FsFs")).read_status().runs

    assert [may_be_unstable(runs, wall_ms(at(4, minute))) for minute in (0, 10)] == [True, False]


@on_virtual_time
async def test_a_failed_catch_up_of_an_earlier_due_time_is_no_relapse():
    site = await watch(MINUTELY)
    await site.play("Fs")
    await site.cron(at(3, 2.2), code=1, startedAt=stamp(3, 1))
    await site.play("s", 3)

    assert await site.causes() == []


@on_virtual_time
async def test_many_standbys_that_fail_at_one_due_time_do_not_settle_an_unstable_job():
    site = await watch(MINUTELY)
    await site.play("Fs")
    await site.cron(at(3, 3), " ".join(f"pod-{n}" for n in range(STEADY_FAILURES)), code=1)

    assert "unstable" in await site.causes()


@on_virtual_time
async def test_the_success_after_nine_failures_does_not_count_as_the_tenth():
    site = await watch(MINUTELY)
    await site.play("Fs" + "F" * (STEADY_FAILURES - 1) + "s")

    assert await site.causes() == UNSTABLE


@on_virtual_time
async def test_a_job_is_not_said_to_have_only_failed_if_it_has_succeeded_since_the_last_check():
    site = await watch_unstable()
    await site.play("s" + "F" * STEADY_FAILURES, 4)

    assert (await site.check(), site.told["title"]) == (["exitCode"], "failed")


@on_virtual_time
async def test_the_overrun_of_an_unstable_job_does_not_end_the_instability():
    site = await watch_unstable()
    await site.begin(at(3, 4))
    await asyncio.sleep(70)

    assert await site.check() == ["unfinished"]
    assert "stable again" not in site.told["why"]


@on_virtual_time
async def test_the_failure_of_another_schedule_does_not_end_an_instability():
    site = await watch_unstable()
    await site.cron("", code=1, schedule=HOURLY)

    assert (await site.check(), site.told["title"]) == (["exitCode"], "failed")


@on_virtual_time
async def test_the_miss_of_another_schedule_does_not_hide_that_a_job_fails_steadily():
    site = await watch_unstable()
    await site.register("2027-03-01 03:03:10", schedule="5 * * * *", grace=60)
    await site.play("F" * STEADY_FAILURES, 4)

    assert await site.check() == ["notStarted"]
    assert "fails steadily" in site.told["why"]


async def count_reports_of_a_failure(site: JobMachines, minute: int) -> int:
    await site.play("F", minute)
    told = await site.check()
    await site.play("F", minute + 1)
    return len(told + await site.check())


@on_virtual_time
async def test_a_skipped_due_time_is_no_sign_of_a_relapse_if_no_run_was_dropped():
    site = await watch(MINUTELY)
    await site.play("-s")

    assert await count_reports_of_a_failure(site, 3) == 1


@on_virtual_time
async def test_dropped_runs_are_no_sign_of_a_relapse_without_a_gap_between_the_successes():
    site = await watch(MINUTELY, node=retaining(3))
    await site.play("s")

    assert await count_reports_of_a_failure(site, 2) == 1


@on_virtual_time
async def test_a_gap_between_the_successes_that_is_hours_old_is_no_sign_of_a_relapse():
    site = await watch(HOURLY, node=retaining(4))
    for hour in (5, 6, 7):
        await site.cron(at(hour))
    await site.cron(at(8), code=1)

    assert [await site.check(), await site.check()] == [["exitCode"], []]


@on_virtual_time
async def test_the_successes_of_another_schedule_are_no_gap_of_a_failing_one():
    site = await watch(MINUTELY, node=retaining(4))
    await site.cron("", schedule="0 0 1 * *")
    await site.play("ssss")

    assert await count_reports_of_a_failure(site, 5) == 1
