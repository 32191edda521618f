"""What ``gorilla job show``, ``job list`` and ``lock top`` make of the bodies of a real node."""

import asyncio
import re

import msgspec
import pytest
from msgspec import UNSET
from msgspec.structs import replace

from gorilla.cli.jobs.remedies import suggest_remedies
from gorilla.cli.jobs.views import format_job, format_job_row, summarize_findings
from gorilla.cli.lock.views import describe_job_condition, format_job_counts, format_job_state
from gorilla.cli.terminal.tables import render_view
from gorilla.wire.jobs import JobBody, JobListBody
from tests.support.api.job_sites import HOURLY, MINUTELY, JobMachines, at
from tests.support.service.node import on_virtual_time


async def read_job(site: JobMachines) -> JobBody:
    return msgspec.convert(await site.show(), JobBody)


async def read_summary(site: JobMachines) -> str:
    page = msgspec.convert(await site.list(), JobListBody)
    return format_job_counts(page.counts, page.jobs)


def show(job: JobBody) -> str:
    views = [*format_job(job), *suggest_remedies(job)]
    return "\n".join(line for view in views for line in render_view(view, None))


def as_of_0_5_0(job: JobBody) -> JobBody:
    schedules = tuple(replace(one, machines=UNSET) for one in job.schedules)
    runs = tuple(replace(one, machine=UNSET) for one in job.runs)
    return replace(job, findings=UNSET, description=UNSET, schedules=schedules, runs=runs)


@pytest.mark.parametrize(
    ("is_alive", "name", "words"),
    [(True, "hanging", "hangs"), (False, "lost contact", "No extension from web-1 for 3m")],
)
@on_virtual_time
async def test_stuck_run_has_one_name_in_every_view_and_no_catch_up_command(is_alive, name, words):
    site = JobMachines(MINUTELY)
    await site.cron(at(3))
    grant = await site.begin(at(3, 1))
    await asyncio.sleep(200)
    if is_alive:
        await site.send("PUT", f"locks/job/{grant['token']}", {"timeout": 300})
    job = await read_job(site)

    assert job.state == "missed"
    assert format_job_state(job) == format_job_state(job, job.schedules[0]) == (name, "bad")
    assert await read_summary(site) == f"0 of 1 job is on time; 1 {name}"
    for text in (show(job), describe_job_condition(job), *[*summarize_findings([job])][:1]):
        assert words in text
        assert not re.search("gorilla run job|too slow|overrun|missed the|missed a", text)
    assert "gorilla run" not in show(as_of_0_5_0(job))


@on_virtual_time
async def test_skipped_start_of_a_standby_is_not_shown_as_if_that_had_run_the_job():
    site = JobMachines(HOURLY)
    await site.cron(at(3), "web-2", owner="root@web-2:7")
    await site.cron(at(3, 1), "web-1", owner="root@web-1:7")

    shown = show(await read_job(site))

    assert re.search("last start +by root@web-1:7, whether it ran or was skipped", shown)


@on_virtual_time
async def test_job_shows_its_description_and_the_machines_of_schedules_and_runs():
    site = JobMachines(HOURLY)
    site.description, site.is_crontab = "Copy the \u202eorders", True
    for hour in range(8):
        await site.cron(at(hour), "root@web-1 root@web-2" if hour < 4 else "root@web-1")
    body = {"owner": "cron", "schedule": "0 * * * *"}
    await site.send("PUT", "jobs/job", body, **site.identify("www@web-3"))
    job = await read_job(site)

    shown = show(job)

    assert format_job_row(job.runs[0].at, job)[1] == "job (Copy the \ufffdorders)"
    assert re.search("description +Copy the \ufffdorders", shown)
    assert re.findall("machines +(.*)", shown) == [
        "web-1 (crontab of root); web-2 (crontab of root): missing; "
        "web-3 (crontab of www): registered, no start yet"
    ]
    assert re.search(r"MACHINE\n.* succeeded .* web-1\n", shown)
    assert re.search("warning +The job has lost a standby. web-2 has not started", shown)
    assert shown.endswith("\ngorilla job dismiss web-2 job --reason WHY")
    assert re.search("warning +started by 1 machine; usually 2", show(as_of_0_5_0(job)))


@on_virtual_time
async def test_job_of_a_crontab_without_attempts_left_is_repeated_with_one_more():
    site = JobMachines(HOURLY)
    site.is_crontab = True
    await site.cron(at(3), code=3, attempts=1)

    shown = " ".join(show(await read_job(site)).split())

    assert shown.endswith("crontab line, with --attempts 2. gorilla job run job")
    assert "label forget" not in shown


@on_virtual_time
async def test_job_of_a_crontab_is_repeated_on_the_named_machines():
    site = JobMachines(HOURLY)
    site.is_crontab = True
    await site.cron(at(3), "root@web-1 root@web-2", code=3)

    shown = show(await read_job(site))

    assert "job run command below on web-1 or web-2" in shown
    assert "type the command of the job's crontab line." in shown
    assert "gorilla run" not in shown


@on_virtual_time
async def test_unstable_job_and_shared_job_are_warnings_while_the_state_is_ok():
    site = JobMachines(MINUTELY)
    for minute in range(8):
        await site.cron(at(3, minute), "ann@web-1 bob@web-1", code=1 - minute % 2)
    job = await read_job(site)

    shown = show(job)

    assert format_job_state(job) == ("ok, unstable, shared by users", "warn")
    assert re.findall(r"(?m)^(\w+) +The job (.*?)\.", shown) == [
        ("warning", "is unstable"),
        ("warning", "is shared by several users"),
    ]
    assert "gorilla job show" not in shown


@on_virtual_time
async def test_ended_schedule_says_when_and_by_whom_until_it_is_started_again():
    site = JobMachines(MINUTELY)
    await site.cron(at(3))
    body = {"owner": "anna", "machine": "web-1"}
    await site.send("POST", "jobs/job/leave", body, **site.identify("root@web-1"))

    ended = show(await read_job(site))
    await site.cron(at(3, 5))

    assert re.search(r"ended +\* \* \* \* \*, at 2027-03-01 03:00:00 UTC, by web-1\n", ended)
    assert ", by web-1" not in show(await read_job(site))


@on_virtual_time
async def test_remedy_for_several_users_fits_the_terminal():
    site = JobMachines(MINUTELY)
    await site.cron(at(3), "anna@web-1 ben@web-1")
    await site.cron(at(3, 1), "anna@web-1 ben@web-1")

    [remedy] = suggest_remedies(await read_job(site))

    assert max(map(len, render_view(remedy, 60))) <= 60


@on_virtual_time
async def test_node_of_0_5_0_still_gets_a_problem_and_the_commands_that_end_it():
    site = JobMachines(HOURLY)
    await site.cron(at(3), code=3, attempts=1)
    failed = show(as_of_0_5_0(await read_job(site)))
    site.set_time("2027-03-01 05:45")
    missed = show(as_of_0_5_0(await read_job(site)))

    assert re.search("problem +the run for .* failed with exit code 3", failed)
    assert "MACHINE" in failed
    assert "gorilla label forget job '2027-03-01T03:00" in failed
    assert re.search("problem +missed the run due at 2027-03-01 04:00", missed)
    assert "--attempts 1 --started-at 2027-03-01T05:00:00Z -- COMMAND\n" in missed
    assert missed.endswith("gorilla job retire job --reason WHY")


@on_virtual_time
async def test_job_run_is_proposed_once_even_if_the_node_does_not_know_it():
    site = JobMachines(HOURLY)
    site.is_crontab = True
    await site.cron(at(3), code=3)
    job = await read_job(site)
    remedy = "To repeat the run, type the command of its crontab line on web-1."
    of_0_6_0 = replace(job, findings=(replace(job.findings[0], remedy=remedy, command=UNSET),))

    assert [show(body).count("gorilla job run job") for body in (job, of_0_6_0)] == [1, 1]
