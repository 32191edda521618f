"""What ``gorilla job show``, ``job list`` and ``lock top`` make of the bodies of a real node."""

import asyncio
import re
from typing import Any

import msgspec
import pytest
from msgspec import UNSET
from msgspec.structs import replace

from gorilla.cli.jobs.remedies import suggest_remedies
from gorilla.cli.jobs.views import format_job, format_job_row, summarize_findings
from gorilla.cli.lock.views import describe_job_condition, format_job_counts, format_job_state
from gorilla.cli.terminal.tables import render_view
from gorilla.wire.job_provenance import JobProvenance, encode_provenance_headers
from gorilla.wire.jobs import JobBody, JobListBody
from tests.support.api.jobs import JobApi
from tests.support.service.node import on_virtual_time


class Site(JobApi):
    """One job, on machines whose names the owners don't show. Times are on 1 March 2027."""

    def __init__(self, schedule: str = "* * * * *", **provenance: Any) -> None:
        super().__init__()
        self._schedule, self._provenance = schedule, provenance

    def name(self, caller: str) -> dict[str, str]:
        user, _, machine = caller.rpartition("@")
        return encode_provenance_headers(
            JobProvenance(machine=machine, user=user, **self._provenance)
        )

    async def begin(self, at: str, caller: str = "root@web-1", **fields: Any) -> Any:
        self.set_time(f"2027-03-01 {at}")
        body = {"owner": caller.encode().hex(), "timeout": 300, "schedule": self._schedule}
        return await self.send("POST", "locks/job", body | fields, **self.name(caller))

    async def cron(self, at: str, callers: str = "root@web-1", code: int = 0, **fields) -> None:
        for caller in callers.split():
            if "token" in (grant := await self.begin(at, caller, **fields)):
                await self.finish(grant, f"exitCode={code}")

    async def job(self) -> JobBody:
        return msgspec.convert(await self.show(), JobBody)

    async def summary(self) -> str:
        page = msgspec.convert(await self.list(), JobListBody)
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
    site = Site()
    await site.cron("03:00")
    grant = await site.begin("03:01")
    await asyncio.sleep(200)
    if is_alive:
        await site.send("PUT", f"locks/job/{grant['token']}", {"timeout": 300})
    job = await site.job()

    assert job.state == "missed"
    assert format_job_state(job) == format_job_state(job, job.schedules[0]) == (name, "bad")
    assert await site.summary() == f"0 of 1 job is on time; 1 {name}"
    for text in (show(job), describe_job_condition(job), *[*summarize_findings([job])][:1]):
        assert words in text
        assert not re.search("gorilla run job|too slow|overrun|missed the|missed a", text)
    assert "gorilla run" not in show(as_of_0_5_0(job))


@on_virtual_time
async def test_job_shows_its_description_and_the_machines_of_schedules_and_runs():
    site = Site("0 * * * *", description="Copy the \u202eorders", is_crontab=True)
    for hour in range(8):
        await site.cron(f"0{hour}:00", "root@web-1 root@web-2" if hour < 4 else "root@web-1")
    body = {"owner": "cron", "schedule": "0 * * * *"}
    await site.send("PUT", "jobs/job", body, **site.name("www@web-3"))
    job = await site.job()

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
    site = Site("0 * * * *", is_crontab=True)
    await site.cron("03:00", code=3, attempts=1)

    shown = " ".join(show(await site.job()).split())

    assert shown.endswith("crontab line, with --attempts 2. gorilla job run job")
    assert "label forget" not in shown


@on_virtual_time
async def test_job_of_a_crontab_is_repeated_on_the_named_machines():
    site = Site("0 * * * *", is_crontab=True)
    await site.cron("03:00", "root@web-1 root@web-2", code=3)

    shown = show(await site.job())

    assert "job run command below on web-1 or web-2" in shown
    assert "type the command of the job's crontab line." in shown
    assert "gorilla run" not in shown


@on_virtual_time
async def test_unstable_job_and_shared_job_are_warnings_while_the_state_is_ok():
    site = Site()
    for minute in range(8):
        await site.cron(f"03:0{minute}", "ann@web-1 bob@web-1", code=1 - minute % 2)
    job = await site.job()

    shown = show(job)

    assert format_job_state(job) == ("ok, unstable, shared by users", "warn")
    assert re.findall(r"(?m)^(\w+) +The job (.*?)\.", shown) == [
        ("warning", "is unstable"),
        ("warning", "is shared by several users"),
    ]
    assert "gorilla job show" not in shown


@on_virtual_time
async def test_ended_schedule_says_when_and_by_whom_until_it_is_started_again():
    site = Site()
    await site.cron("03:00")
    body = {"owner": "anna", "machine": "web-1"}
    await site.send("POST", "jobs/job/leave", body, **site.name("root@web-1"))

    ended = show(await site.job())
    await site.cron("03:05")

    assert re.search(r"ended +\* \* \* \* \*, at 2027-03-01 03:00:00 UTC, by web-1\n", ended)
    assert ", by web-1" not in show(await site.job())


@on_virtual_time
async def test_remedy_for_several_users_fits_the_terminal():
    site = Site()
    await site.cron("03:00", "anna@web-1 ben@web-1")
    await site.cron("03:01", "anna@web-1 ben@web-1")

    [remedy] = suggest_remedies(await site.job())

    assert max(map(len, render_view(remedy, 60))) <= 60


@on_virtual_time
async def test_node_of_0_5_0_still_gets_a_problem_and_the_commands_that_end_it():
    site = Site("0 * * * *")
    await site.cron("03:00", code=3, attempts=1)
    failed = show(as_of_0_5_0(await site.job()))
    site.set_time("2027-03-01 05:45")
    missed = show(as_of_0_5_0(await site.job()))

    assert re.search("problem +the run for .* failed with exit code 3", failed)
    assert "MACHINE" in failed
    assert "gorilla label forget job '2027-03-01T03:00" in failed
    assert re.search("problem +missed the run due at 2027-03-01 04:00", missed)
    assert "--attempts 1 --started-at 2027-03-01T05:00:00Z -- COMMAND\n" in missed
    assert missed.endswith("gorilla job retire job --reason WHY")


@on_virtual_time
async def test_job_run_is_proposed_once_even_if_the_node_does_not_know_it():
    site = Site("0 * * * *", is_crontab=True)
    await site.cron("03:00", code=3)
    job = await site.job()
    remedy = "To repeat the run, type the command of its crontab line on web-1."
    of_0_6_0 = replace(job, findings=(replace(job.findings[0], remedy=remedy, command=UNSET),))

    assert [show(body).count("gorilla job run job") for body in (job, of_0_6_0)] == [1, 1]
