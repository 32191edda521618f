"""The page shows whether the jobs ran and which devices are free, in a real browser."""

import asyncio
import re
import shlex
import urllib.request
from datetime import UTC, datetime, timedelta
from urllib.parse import quote

import pytest

from gorilla.cli.run.commands import run as run_command
from tests.support.api.job_sites import PAIR, JobMachines, at
from tests.support.api.jobs import JobApi
from tests.support.api.server import running_api
from tests.support.dashboard.browser import browser_page
from tests.support.dashboard.cases import (
    HOSTILE_NAME,
    ask,
    check_layout,
    console_errors,
    override_response,
    running_page,
)
from tests.support.dashboard.person import Person
from tests.support.dashboard.troubled_jobs import DESCRIPTION, LOST_MACHINE, make_troubled_jobs
from tests.support.network.path_proxy import below_a_path

pytestmark = pytest.mark.e2e

ICONS = "[...document.querySelectorAll('td .icon')].map((one) => one.classList[1])"


def daily():
    """Return a daily schedule whose next due time is hours away."""
    return f"0 {(datetime.now(UTC).hour + 12) % 24} * * *"


async def run(url, name, exit_code, days_ago=0, **fields):
    """Run a job; without an exit code, the run goes on."""
    path = f"locks/{quote(name, safe='')}"
    if days_ago:
        fields["startedAt"] = (datetime.now(UTC) - timedelta(days=days_ago)).isoformat()
    held = await ask(url, "POST", path, owner="cron-1", timeout=600, **fields)
    if exit_code is not None:
        await ask(url, "DELETE", f"{path}/{held['token']}?exitCode={exit_code}")


async def test_jobs_view_summarizes_lists_searches_pauses_and_retires_jobs(tmp_path):
    schedule, missed = daily(), f"cron/{HOSTILE_NAME}"
    async with running_page(tmp_path, 1) as (nodes, page):
        url, person = nodes.url("n1"), Person(page)
        await run(url, "cron/hangs", None, schedule="* * * * * *", grace=3600)
        await run(url, "cron/backup", 0, schedule=schedule)
        await run(url, "cron/load", 2, schedule=schedule)
        await run(url, "cron/load", None, schedule=schedule)
        await run(url, missed, 0, days_ago=3, schedule=schedule, grace=6 * 3600)
        await run(url, "legacy", 0, onceFor="2026-12-26")

        await page.open(f"{url}/")
        await page.until("3 jobs need attention", "#view h1")
        await page.until("1 of 4 scheduled jobs are on time", "#view .summary")
        assert await page.texts("#view .look .lock") == [missed, "cron/load", "cron/hangs"]

        await person.click("1 of 4")
        await page.until("Last success", "table[aria-label=Jobs]")
        assert await page.evaluate(ICONS) == ["missed", "failed", "overrun", "ok", "unscheduled"]
        assert len(await page.texts("tbody tr:first-child .strip .missed")) == 3
        await check_layout(page, tmp_path, "page-jobs")
        await person.click("Failed")
        await page.until_gone("cron/backup", "#view")
        await page.until("The run on cron-1 failed with exit code 2.", "#view td")
        await page.until("Running for", "#view td")
        await person.tab_to("prefix")
        await person.type("legacy")
        await person.press("Enter")
        await page.until("No job matches.", "#view")

        await page.type("#sought", "grüße")
        await page.until(missed, "table[aria-label=Jobs]")
        await person.press("Enter")
        await page.until("The job missed a run", "#view .concern")
        _, _, name, _, expression, _, zone, _, grace, _, due, *rest = shlex.split(
            await page.text("#view .command code")
        )
        assert (name, expression, grace, rest) == (missed, schedule, "6h", ["--", "COMMAND"])
        await run(url, name, 0, schedule=expression, timeZone=zone, startedAt=due)
        await page.until("On time", "#view .lead")

        await page.go("#/lock/cron/backup")
        await page.until("On time, done", "#view .lead")
        await person.click("Pause…")
        await person.type("31d")
        await page.until("Enter a duration of at most 30 days", "#act")
        await page.evaluate("document.activeElement.select()")
        await person.type("1d 30m")
        await person.tab_to("reason")
        await person.type("<i>moving</i>")
        await person.tab_to("by")
        await person.type("anna")
        await person.press("Enter")
        await page.until("by anna: “<i>moving</i>”", "#view .lead")
        job = await ask(url, "GET", "jobs/cron%2Fbackup")
        left = datetime.fromtimestamp(job["paused"]["untilMs"] / 1000, UTC) - datetime.now(UTC)
        assert timedelta(days=1) < left <= timedelta(days=1, minutes=31)
        await page.go("#/jobs?prefix=cron/backup")
        await page.until("Paused until", "#view td.job")
        await page.go("#/lock/cron/backup")
        await page.until("Resume…", "#view")
        await person.click("Resume…")
        await person.type("moved")
        await person.press("Enter")
        await page.until("On time", "#view .lead")

        await page.go("#/lock/cron/load")
        await page.until("the problem ends when a run succeeds.", "#view")
        await ask(url, "DELETE", "locks/cron%2Fload?reason=hangs")
        await person.tab_to("Retire this job…")
        await person.press("Enter")
        await person.type("moved")
        await person.press("Enter")
        await page.until("Retired cron/load.", "#done")
        assert not (await ask(url, "GET", "jobs?prefix=cron/load"))["jobs"]
        assert console_errors(page) == []


async def make_mistakes(jobs):
    """Leave jobs whose problems are flags, by setting the node's clock."""
    now = datetime.now(UTC)
    then = now - timedelta(days=4, minutes=5)
    weekly = f"{then.minute} {then.hour} * * {then.isoweekday() % 7}"
    for day in range(5):
        await jobs.run((then + timedelta(days=day)).isoformat(), "edited", schedule=weekly)
    await jobs.run((now + timedelta(days=365)).isoformat(), "-ahead", schedule=daily())
    await jobs.run(now.isoformat(), "-mail", 1, schedule=daily(), attempts=1)


async def test_each_problem_of_a_job_is_counted_and_shown_with_its_remedy(tmp_path):
    async with running_api() as api, browser_page() as page:
        await make_mistakes(JobApi(api.node))

        await page.open(f"{api.base_url}/")
        await page.until("3 jobs need attention", "#view h1")
        await page.until("0 of 3 jobs are on time", "#view .summary")
        await page.go("#/jobs?state=problem")
        await page.until("starts every day, but is due every week", "table[aria-label=Jobs]")
        await check_layout(page, tmp_path, "page-job-problems")
        await page.go("#/lock/edited")
        await page.until("say what its scheduler does", "#view .remedy")
        await page.go("#/lock/-ahead")
        await page.until("gorilla label forget -- -ahead '", "#view .concern")
        await page.until("dated in the future", "#view .concern")
        await page.go("#/lock/-mail")
        await page.until("No attempt is left, so --attempts 2", "#view .remedy")
        repeat = shlex.split(await page.text("#view .command code"))

    parsed = run_command.make_context("run", repeat[2:]).params
    assert (parsed["resource"], parsed["command"], parsed["attempts"]) == ("-mail", ("COMMAND",), 2)


FAILURE = f"Traceback:\n\tconnect({'x' * 400})\n<b>password</b> authentication failed"


async def run_on_machines(jobs, at, name, schedule, *owners, failure=""):
    jobs.set_time(at.isoformat())
    for owner in owners:
        if token := (await jobs.start(name, schedule=schedule, owner=owner)).get("token"):
            path = f"locks/{name}/{token}?exitCode={int(bool(failure))}"
            await jobs.send("DELETE", path, Gorilla_Failure=quote(failure))


async def test_failed_and_missed_runs_are_folded_and_named_by_due_time_and_machine(tmp_path):
    last = datetime.now(UTC).replace(second=0, microsecond=0) - timedelta(minutes=1)
    hourly = f"{last.minute} * * * *"
    owners = ("root@web-1:41-9f3a2c1b", "js/web-2:7/0a1b2c3d4e")
    async with running_api() as api, browser_page() as page:
        jobs = JobApi(api.node)
        for hours in range(8, -1, -1):
            at = last - timedelta(hours=hours)
            await run_on_machines(jobs, at, "mail", hourly, *owners[: 1 + (hours > 3)])
            if hours < 3:
                await run_on_machines(jobs, at, "sync", hourly, *owners, failure=FAILURE)
            if hours not in {1, 2}:
                await run_on_machines(jobs, at, "warm", hourly, owners[0])
        await run_on_machines(jobs, last, "once", hourly, *owners, failure="disk full")
        jobs.set_time(datetime.now(UTC).isoformat())

        await page.open(f"{api.base_url}/#/past")
        await page.send("Emulation.setTimezoneOverride", timezoneId="UTC")
        await page.until("Missed: warm, 2 times between", ".timeline")
        await page.until("Failed: sync, run by web-1 and web-2 (exit code 1), 6 times", ".timeline")
        once = f"{last:%H:%M}, run by web-1 and web-2 (exit code 1).\ndisk full"
        await page.until(once, ".timeline")
        assert len(await page.texts(".timeline > li")) == 3

        await page.go("#/lock/sync")
        await page.until("The job failed (at ", "#view .lead")
        assert await page.texts("#view pre") == [FAILURE]
        assert (
            await page.texts("#view .runs .what") == ["Failed (exit code 1) · web-1 and web-2"] * 3
        )
        assert await page.text("#views [aria-current]") == "Jobs"
        await check_layout(page, tmp_path, "page-job-failure")

        await page.go("#/jobs")
        await page.until("<b>password</b> authentication failed", "table[aria-label=Jobs]")
        await page.until("on web-1; missing: web-2", "table[aria-label=Jobs]")
        await page.until("gorilla crontab install --prefix PREFIX --webhook-file", "#view .note")


async def open_job(page, name):
    await page.go(f"#/lock/{name}")
    await page.until(name, "#view h1")
    await page.until("Machines", "#view .plan")


async def test_each_finding_is_shown_in_the_words_of_the_node():
    async with running_api() as api, browser_page() as page:
        jobs = JobApi(api.node)
        await make_troubled_jobs(jobs)
        listed = {job["resource"]: job["findings"] for job in (await jobs.list())["jobs"]}
        assert {name: [x["cause"] for x in found] for name, found in listed.items()} == {
            "dead": ["silentMachine"],
            "edited": ["scheduleChanged"],
            "expired": ["leaseExpired"],
            "hangs": ["hanging"],
            "shared": ["sharedByUsers"],
            "standby": ["lostStandby"],
            "stopped": ["stopped"],
            "unstable": ["unstable"],
            "unstarted": ["notStarted"],
        }

        await page.open(f"{api.base_url}/")
        await page.until("1 shared by users", "#view .summary")
        assert await page.texts("#view .look .description") == [DESCRIPTION] * 6
        await page.type("#sought", "dump OF <b")
        await page.until("unstable", "table[aria-label=Jobs]")
        rows = dict(zip(listed, await page.texts("#view td.job"), strict=True))
        for name, (finding,) in listed.items():
            await open_job(page, name)
            told = await page.text("#view .finding")
            assert finding["remedy"] in told
            for text in (f"The job {finding['title']}", finding["why"]):
                assert text in told
                assert text in rows[name]
            assert DESCRIPTION in rows[name]
            assert await page.text("#view .description") == DESCRIPTION
            commands = await page.texts("#view .command code")
            if name in {"expired", "stopped", "unstarted"}:
                assert commands == [f"gorilla job run {name}"]
            else:
                has_command = name in {"edited", "standby"}
                assert commands == ([finding["command"]] if has_command else [])


async def test_schedules_that_differ_are_a_warning_under_a_name_of_their_own(tmp_path):
    async with running_api() as api, browser_page() as page:
        site = JobMachines("0 3 * * *", api.node)
        site.is_crontab = True
        await site.cron(at(3), PAIR)
        await site.register(at(12), "web-1", schedule="0 4 * * *")
        await site.leave("", "web-1", schedule="0 3 * * *")
        site.set_time(at(14))

        await page.open(f"{api.base_url}/")
        await page.until("1 with schedules that differ", "#view .summary")
        assert "standby" not in await page.text("#view .summary")
        await page.go("#/jobs")
        await page.until("But web-2 still starts it at 03:00", "#view td.job")
        assert await page.evaluate(ICONS) == ["differing"]
        await check_layout(page, tmp_path, "page-schedules-differ")
        await open_job(page, "job")
        await page.until("Make the same edit in the crontab on web-2", "#view .finding")


async def test_a_run_that_hangs_or_has_lost_contact_is_never_called_missed_or_slow():
    async with running_api() as api, browser_page() as page:
        await make_troubled_jobs(JobApi(api.node))

        await page.open(f"{api.base_url}/")
        await page.until("Missed: unstarted", ".timeline")
        assert not re.search("Missed: (hangs|dead)", await page.text(".timeline"))
        counts = await page.texts("#view .summary > span")
        assert counts[:4] == ["2 missed", "2 failed", "1 hanging", "1 lost contact"]
        await page.go("#/jobs?state=missed")
        await page.until("Missed 2", "#view .tabs")
        assert await page.texts("#view td .lock") == ["edited", "unstarted"]
        for name, state in (("hangs", "Hanging"), ("dead", "Lost contact")):
            await page.go("#/jobs?state=ok")
            await page.until("unstable", "table[aria-label=Jobs]")
            await Person(page).click(f"{state} 1")
            await page.until(name, "#view td .lock")
            assert await page.texts("#view td .lock") == [name]
            await open_job(page, name)
            assert await page.text("#view .runs .what") == f"{state} · web-1"
            assert not re.search("(?i)missed|too slow|speed", await page.text("#view"))


async def test_a_missing_machine_is_dismissed_from_its_schedule():
    async with running_api() as api, browser_page() as page:
        await make_troubled_jobs(JobApi(api.node))
        person = Person(page)

        await page.open(f"{api.base_url}/#/lock/standby")
        await page.until(f"{LOST_MACHINE}: missing\ncrontab of root", "#view .machines")
        await person.click("Dismiss…")
        await person.type("scaled in")
        await person.tab_to("by")
        await person.type("anna")
        await person.press("Enter")

        await page.until(f"Dismissed {LOST_MACHINE} from standby.", "#done")
        await page.until_gone("has lost a standby", "#view")
        assert await page.texts("#view .machines li > bdi") == ["web-1", "web-2"]


def as_from_release_0_5(body):
    """Return a job or a list of jobs without the fields that later releases added."""
    if isinstance(body, list):
        return [*map(as_from_release_0_5, body)]
    if not isinstance(body, dict):
        return body
    newer = {"findings", "machines", "machine", *(["description"] if "runs" in body else [])}
    return {name: as_from_release_0_5(one) for name, one in body.items() if name not in newer}


async def test_problems_stay_visible_if_a_node_of_0_5_responds_behind_a_load_balancer():
    async with running_api() as api, browser_page() as page:
        jobs = JobApi(api.node)
        await make_troubled_jobs(jobs)
        older = as_from_release_0_5((await jobs.list())["jobs"])
        await page.open(f"{api.base_url}/#/jobs")
        await page.until("The job hangs", "#view")

        await override_response(page, "jobs", jobs=older)
        await page.until("This node runs an earlier release", "#view td.job")
        assert await page.evaluate(ICONS) == [
            *["missed"] * 4,
            *["failed"] * 2,
            "ok",
            "standby",
            "ok",
        ]
        async with below_a_path(api.base_url, {"api/v1/jobs/dead": older[0]}) as address:
            await page.open(f"{address}#/lock/dead")
            await page.until("The job has run past its next due time", "#view .concern")
            assert (
                await page.text("#view .runs .what") == f"Running · {older[0]['runs'][0]['owner']}"
            )


async def test_summary_says_unknown_when_the_node_reports_no_job_status(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/a", owner="anna", timeout=600)
        overview = {**await ask(url, "GET", "overview"), "concerns": [], "concernCount": 0}
        overview.pop("jobs", None)
        async with below_a_path(url, {"api/v1/overview": overview}) as address:
            await page.open(address)
            await page.until("can't tell whether jobs are on time", "#view .summary")
            assert await page.text("#view h1") == "Locks"


async def test_pool_view_lists_free_locks_and_counts_a_waiter_for_several_locks_once(tmp_path):
    phones = [f"phones/{number}" for number in range(4)]
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        for name in ("gpu/10", "gpu/2", "staging/eu"):
            await run(url, name, 0)
        for name in (*phones, "gpu/1"):
            await run(url, name, None)
        wait = {"resources": phones, "owner": "ben", "timeout": 60, "wait": 60}
        waiting = asyncio.create_task(ask(url, "POST", "any-lock", **wait))

        await page.open(f"{url}/")
        await page.until("any of 4 in phones/", "table[aria-label^=Most]")
        await page.until("staging/ 0 held, 1 free", "#view .tabs")
        assert [text for text in await page.texts("#view td.few") if text] == ["1"]
        await Person(page).click("gpu/ 1 held, 2 free")
        await page.until("1 held, 2 free", "#view .pool")
        assert await page.texts("#view .names a") == ["gpu/2", "gpu/10"]
        await run(url, "gpu/2", None)
        await page.until("2 held, 1 free", "#view .pool")
        await ask(url, "DELETE", "locks/phones%2F0?reason=done")
        await waiting

        held = await ask(url, "POST", "locks/release", owner="anna", timeout=600)
        save = urllib.request.Request(
            f"{url}/api/v1/locks/release/{held['token']}/checkpoint",
            data=b'{"checkpoint": 4.10}',
            headers={"Content-Type": "application/json"},
            method="PUT",
        )
        (await asyncio.to_thread(urllib.request.urlopen, save)).close()
        await page.go("#/lock/release")
        await page.until("4.10", "#view pre")
        assert console_errors(page) == []
