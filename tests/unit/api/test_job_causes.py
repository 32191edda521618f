"""The cause of a miss or an overrun is named only by evidence that is about it."""

import asyncio

import pytest

from gorilla.service.jobs.extensions import read_extensions
from tests.support.api.job_sites import DAILY, HOURLY, MINUTELY, at, stamp, watch
from tests.support.service.node import on_virtual_time

MISSED = ["notStarted"]

# Misses


@on_virtual_time
async def test_the_late_run_of_a_new_machine_does_not_show_that_the_missed_one_was_blocked():
    site = await watch(HOURLY)
    await site.begin(at(5), "web-3")

    assert await site.causes() == MISSED


@on_virtual_time
async def test_a_missed_job_whose_later_start_does_not_get_the_lock_is_blocked():
    site = await watch(HOURLY)
    await site.block()
    await site.begin(at(5))

    assert await site.causes() == ["blocked"]


@on_virtual_time
async def test_a_run_that_has_waited_for_the_lock_past_its_grace_was_blocked():
    site = await watch(HOURLY)
    holder = await site.block()
    waiting = asyncio.create_task(site.begin(at(4), grace=20, wait=50))
    await asyncio.sleep(30)
    await site.finish(holder)
    await waiting

    assert await site.causes() == ["blocked"]


@on_virtual_time
async def test_a_newer_schedule_that_is_missed_too_is_no_edit():
    site = await watch(DAILY)
    await site.cron(at(4), schedule="0 4 * * *")
    await site.cron(at(27))

    assert await site.causes(at(60)) == MISSED * 2


@pytest.mark.parametrize(
    ("terms", "outcome"),
    [
        pytest.param({"startedAt": stamp(0)}, "", id="stopped at an earlier due time"),
        pytest.param({"schedule": "0 4 1 * *", "grace": 9_000}, "", id="of another schedule"),
        pytest.param({"grace": 60, "startedAt": stamp(5)}, "exitCode=1", id="failed in the future"),
    ],
)
@on_virtual_time
async def test_only_a_stopped_run_for_a_missed_due_time_is_its_cause(terms, outcome):
    site = await watch(HOURLY)
    await site.register(at(3, 1), schedule="0 4 1 * *", grace=9_000)
    await site.cron(at(3, 2))  # so the new schedule is no edit
    await site.finish(await site.begin(at(4, 1), **terms), outcome)

    assert "stopped" not in (causes := await site.causes(at(4, 40)))
    assert causes


@on_virtual_time
async def test_a_hold_whose_work_has_not_begun_is_no_stopped_run():
    site = await watch(HOURLY)
    await site.finish(await site.begin(at(4)), "started=false")

    assert await site.causes(at(4, 40)) == ["blocked"]


# Overruns


@on_virtual_time
async def test_a_long_failure_within_the_interval_does_not_put_off_the_hang_of_the_next_run():
    site = await watch(MINUTELY)
    failing = await site.begin(at(3, 1))
    await asyncio.sleep(55)
    await site.finish(failing, "exitCode=1")
    await site.extend(await site.begin(at(3, 2)), 100)

    assert await site.causes() == ["exitCode", "hanging"]


@on_virtual_time
async def test_a_silent_machine_is_not_named_before_the_run_of_a_slow_job_overruns():
    site = await watch(MINUTELY)
    await site.finish(await site.extend(await site.begin(at(3, 1)), 100))
    await site.begin(at(3, 3), timeout=20)
    await asyncio.sleep(15)

    assert await site.causes() == ["slow"]


@pytest.mark.parametrize("has_next_run", [False, True])
@on_virtual_time
async def test_a_run_that_has_ended_since_its_status_has_no_extensions(has_next_run):
    site = await watch(MINUTELY)
    grant = await site.begin(at(3, 1))
    active = site.read_status().active
    await site.finish(grant)
    if has_next_run:
        await site.begin(at(3, 2))

    assert read_extensions(site.node.replica.table, active, site.node.clock.wall_ms()) is None


# Remedies


@on_virtual_time
async def test_the_run_of_another_schedule_is_no_reason_to_wait_with_a_repetition():
    site = await watch(HOURLY)
    await site.cron(at(4), code=1)
    await site.begin(at(4, 1), schedule="0 4 1 * *")

    (finding,) = (await site.show())["findings"]
    assert finding["command"].startswith("gorilla run job --schedule")


@on_virtual_time
async def test_a_missing_machine_is_named_for_a_repetition_if_no_other_has_a_crontab_line():
    site = await watch(DAILY, "web-1 web-2")
    site.is_crontab = True
    await site.cron(at(27), "web-2")
    site.is_crontab = False
    await site.cron(at(27), "web-1")
    await site.cron(at(51), "web-1", code=1)

    failure, _ = (await site.show(at(53)))["findings"]
    assert "job run command below on web-2" in failure["remedy"]
