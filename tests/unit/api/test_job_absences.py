"""What the jobs of one machine tell each other about its absence."""

import pytest

from tests.support.api.job_sites import DAILY, HOURLY, MINUTELY, PAIR, JobMachines, at, watch
from tests.support.service.node import on_virtual_time

NOON, LOST = "0 12 * * *", ["lostStandby"]


async def watch_nightly_and_hourly(hourly_job: str = "often") -> JobMachines:
    """Return a site at 02:01 of the second day, with a job for 03:00 and one for each hour."""
    site = JobMachines(DAILY)
    for day in (-2, -1, 0):
        await site.cron(at(24 * day + 3), PAIR)
    for hour in (24, 25, 26):
        await site.cron(at(hour), PAIR, job=hourly_job, schedule=HOURLY)
    assert await site.check(at(26, 1)) == []
    return site


async def play_downtime(site: JobMachines, hourly_job: str = "often") -> None:
    """Let web-2 be down from 02:30 until it starts the hourly job at 06:00."""
    await site.cron(at(27), "web-1")
    for hour in (27, 28, 29):
        await site.cron(at(hour), "web-1", job=hourly_job, schedule=HOURLY)
    await site.check(at(29, 1))
    await site.cron(at(30), PAIR, job=hourly_job, schedule=HOURLY)
    await site.send("PUT", f"jobs/{hourly_job}/pause", {"for": 48 * 3600})  # saves playing it


async def skip_the_next_night(site: JobMachines) -> list[str]:
    await site.cron(at(51), "web-1")
    return await site.check(at(52, 1))


@on_virtual_time
async def test_a_machine_is_not_back_while_it_leaves_out_another_schedule_of_the_same_job():
    site = await watch_nightly_and_hourly("job")
    await play_downtime(site, "job")

    assert (await site.check(at(30, 1)), site.body["warnings"]) == ([], 1)


@on_virtual_time
async def test_only_a_run_of_the_skipped_schedule_renews_the_warning_about_a_returned_machine():
    site = await watch_nightly_and_hourly()
    await play_downtime(site)
    await site.cron(at(30, 5), "web-1", schedule="5 6 1,2 * *")

    assert (await site.check(at(31, 10)), site.body["warnings"]) == (["recovered"], 0)
    assert await skip_the_next_night(site) == LOST
    assert (site.told["schedule"], site.told["why"].count("has not started")) == (DAILY, 1)


@on_virtual_time
async def test_a_return_does_not_end_the_warning_of_a_job_that_was_left_out_before_the_downtime():
    site = JobMachines(DAILY)
    for day in (-3, -2, -1, 0):
        await site.cron(at(24 * day + 3), PAIR if day else "web-1")
    for hour in (24, 25, 26):
        await site.cron(at(hour), PAIR, job="often", schedule=HOURLY)
    await play_downtime(site)

    assert (await site.check(at(30, 1)), site.body["warnings"]) == (["recovered"], 1)


@on_virtual_time
async def test_a_downtime_of_last_week_does_not_hide_the_return_from_the_latest_one():
    site = await watch_nightly_and_hourly()
    for day in range(-5, 1):
        await site.cron(
            at(24 * day + 12), "web-1" if day == -1 else PAIR, job="noon", schedule=NOON
        )
    await play_downtime(site)

    assert (await site.check(at(30, 1)), site.body["warnings"]) == (["recovered"], 0)


@on_virtual_time
async def test_a_downtime_and_a_further_skip_between_two_checks_are_one_warning():
    site = await watch_nightly_and_hourly()
    since_ms = site.reader.since_ms
    await play_downtime(site)
    site.reader.since_ms = since_ms

    assert await skip_the_next_night(site) == LOST
    assert site.told["why"].count("has not started") == 1


async def reboot_at_the_nightly_due_time(site: JobMachines) -> None:
    for day in (-3, -2, -1):
        await site.cron(at(24 * day + 3), PAIR)
    for minute in (-3, -2, -1):
        await site.cron(at(3, minute), PAIR, job="often", schedule=MINUTELY)
    await site.check()
    await site.cron(at(3), "web-1")


@pytest.mark.parametrize(
    "runs",
    [
        pytest.param([], id="no machine has run the frequent job"),
        pytest.param([MINUTELY], id="the machine has made the second run itself"),
        pytest.param([MINUTELY, DAILY], id="the second run was for another schedule"),
    ],
)
@on_virtual_time
async def test_a_gap_that_was_no_warning_does_not_count_as_a_reported_downtime(runs):
    site = JobMachines(DAILY)
    await reboot_at_the_nightly_due_time(site)
    for schedule in runs:
        await site.cron("", "web-1", job="often", schedule=schedule)
    await site.cron(at(3, 1.7), "web-2 web-1", job="often", schedule=MINUTELY)
    await site.send("PUT", "jobs/often/pause", {"for": 48 * 3600})

    await site.check(at(4, 1))

    assert site.body["warnings"] == 1


@on_virtual_time
async def test_a_second_missing_machine_is_reported_without_the_first_which_is_only_busy():
    site = await watch(HOURLY, "web-1 web-2 web-3")
    for hour, machines in enumerate(["web-1 web-3"] * 2 + ["web-1"] * 2, 4):
        await site.cron(at(hour), machines)
        await site.cron("", "web-2", job="other")
        await site.check(at(hour, 40))

    assert site.told["machines"] == ["web-3"]


@on_virtual_time
async def test_a_limit_does_not_cut_off_another_warning_behind_the_jobs_of_a_machine():
    site = JobMachines(HOURLY)
    site.is_crontab = True
    for hour in range(1, 6):
        for job in ("a", "b"):
            await site.cron(at(hour), PAIR if hour < 4 else "web-1", job=job)
        if hour == 3:
            await site.cron("", PAIR, schedule=DAILY)
            await site.register(at(3, 5), "web-1", schedule=NOON)
            await site.leave("", "web-1", schedule=DAILY)

    assert await site.check(at(5, 1), limit=2) == ["lostStandby", "schedulesDiffer"]
