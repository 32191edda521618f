"""``gorilla job``, and jobs in the other commands, on the real API."""

import asyncio
import json
import re
import shlex
from urllib.parse import quote

import msgspec
import pytest

from gorilla.api.routes import jobs as job_routes
from gorilla.api.routes.jobs import JobRoutes
from gorilla.cli import bulk
from gorilla.cli.failures import ExitCode
from gorilla.cli.jobs import states as state_commands
from gorilla.cli.run.commands import run
from gorilla.cli.terminal import notices
from gorilla.domain.access import Right
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from tests.support.api.access import grant, guarded_api
from tests.support.api.job_sites import JobMachines, at
from tests.support.api.jobs import JobApi
from tests.support.cli.invoking import DEAD, Terminal, gorilla
from tests.support.cli.shell import Shell
from tests.support.domain.builders import raised
from tests.support.service.node import Node

NIGHTLY = {"schedule": "0 22 * * *", "timeZone": "Europe/Berlin"}
WEEKLY = {"schedule": "0 3 * * 0"}


class Jobs:
    """Runs jobs at chosen times on the node that the shell uses. 1 March 2027 is a Monday."""

    def __init__(self, served):
        self._served = served

        async def connect():
            return JobApi(served.past.api.node)

        self._api = served.run(connect)

    def run(self, at, lock, code=0, **fields):
        assert self._served.run(lambda: self._api.run(at, lock, code, **fields)) == "ran"

    def skip(self, at, lock, **fields):
        assert self._served.run(lambda: self._api.run(at, lock, **fields)) == "already_done"

    def start(self, at, lock, **fields):
        self.set_time(at)
        self._served.run(lambda: self._api.start(lock, **fields))

    def fail(self, at, lock, text, **fields):
        self.set_time(at)
        grant = self._served.run(lambda: self._api.start(lock, **fields))
        path = f"locks/{lock}/{grant['token']}?exitCode=1"
        self._served.run(lambda: self._api.send("DELETE", path, Gorilla_Failure=quote(text)))

    def set_time(self, at):
        self._api.set_time(at)
        self._served.run(self._api.node.concerns.sweep)


@pytest.fixture
def jobs(served):
    return Jobs(served)


@pytest.fixture
def night(jobs):
    """The morning after a night with one job in each state."""
    jobs.run("2027-03-01 21:00", "cron/stopped", **NIGHTLY)
    jobs.run("2027-03-02 08:00", "migration", onceFor="v1")
    jobs.run("2027-03-03 21:00", "cron/backup", **NIGHTLY)
    jobs.run("2027-03-03 21:00", "cron/report", 3, **NIGHTLY)
    jobs.start("2027-03-04 07:00", "cron/slow", schedule="@hourly")
    jobs.set_time("2027-03-04 08:10")
    return jobs


def rows(text):
    return [re.split(r"  +", line) for line in text.splitlines()]


@pytest.mark.usefixtures("night")
def test_job_list_shows_the_worst_first_and_summarizes_all_jobs(shell, monkeypatch):
    monkeypatch.setattr(state_commands, "PAGE_SIZE_MAX", 2)
    listed = shell("job", "list")
    cut = shell("job", "list", "--limit", "1", "--state", "problem")

    assert [(*row[:2], row[3]) for row in rows(listed.out)[1:]] == [
        ("missed", "cron/stopped", "2d 11h ago"),
        ("failed", "cron/report", "none"),
        ("running, overrun", "cron/slow", "none"),
        ("ok", "cron/backup", "11h 10m ago"),
        ("unscheduled", "migration", "2d 00h ago"),
    ]
    assert "(Europe/Berlin)" in rows(listed.out)[1][2]
    assert rows(listed.out)[1][4] == "2027-03-04 21:00:00"
    summary = "1 of 4 jobs is on time; 1 missed, 1 failed, 1 overrun; 1 job without a schedule.\n"
    *explained, pointer, last = listed.err.splitlines(keepends=True)
    assert (listed.code, last) == (ExitCode.OK, summary)
    assert [line.split()[0] for line in explained] == ["cron/stopped", "cron/report", "cron/slow"]
    assert "exit code 3" in explained[1]
    assert pointer.endswith("gorilla job show cron/stopped\n")
    assert cut.err.endswith(f"These are the first 1; --limit N or --all shows more.\n{summary}")
    assert shell("job", "list", "-o", "json").err == summary
    assert [one["state"] for one in shell.json("job", "list", "--state", "ok")] == ["ok"]


@pytest.mark.usefixtures("night")
def test_job_list_check_ignores_the_state_filter_and_fails_without_a_scheduled_job(shell):
    def check(*options):
        return shell("job", "list", "--check", *options).code

    assert check("--state", "ok", "--limit", "1") == ExitCode.CONFLICT
    assert (
        check("--prefix", "cron/stopped") == check("--prefix", "cron/report") == ExitCode.CONFLICT
    )
    assert check("--prefix", "cron/backup") == ExitCode.OK
    assert check("--prefix", "crno/") == check("--prefix", "migration") == ExitCode.NOT_FOUND
    dead = gorilla("job", "list", "--check", GORILLA_ENDPOINTS=DEAD, GORILLA_DEADLINE="0.2")
    assert dead.code == ExitCode.UNAVAILABLE


@pytest.mark.usefixtures("night")
def test_every_prefix_counts_and_a_job_below_two_counts_once(shell):
    def given(*prefixes):
        return [f"--prefix={prefix}" for prefix in prefixes]

    listed = shell("job", "list", "--check", *given("cron/s", "cron/stopped", "cron/b", "cron/r"))
    mistyped = shell("job", "list", "--check", *given("crno/", "cron/backup"))
    retired = shell("job", "retire", *given("cron/s", "cron/slow", "mig"), "--reason", "r", "-y")

    names = ["cron/stopped", "cron/report", "cron/slow", "cron/backup"]
    assert (listed.code, [row[1] for row in rows(listed.out)[1:]]) == (ExitCode.CONFLICT, names)
    assert listed.err.endswith("\n1 of 4 jobs is on time; 1 missed, 1 failed, 1 overrun.\n")
    assert (mistyped.code, "below crno/" in mistyped.err) == (ExitCode.NOT_FOUND, True)
    assert retired.code == ExitCode.OK
    left = {one["resource"] for one in shell.json("job", "list")}
    assert left - {"cron/slow"} == {"cron/report", "cron/backup"}


@pytest.fixture
def mistakes(jobs):
    """Jobs that look healthy at first sight, each with a problem."""
    for day in (1, 2, 3, 4):
        start = jobs.skip if day > 1 else jobs.run
        start(f"2027-03-0{day} 09:00", "edited", schedule="0 9 * * 1")
    jobs.run("2028-03-01 21:00", "ahead", **NIGHTLY)
    jobs.run("2027-03-04 09:00", "fails", 3, schedule="@hourly")
    jobs.start("2027-03-04 10:00", "fails", schedule="@hourly")
    jobs.set_time("2027-03-04 10:01")
    return jobs


@pytest.mark.usefixtures("mistakes")
def test_every_view_reports_a_problem_beside_a_run_in_progress_or_a_success(shell):
    states = {row[1]: row[0] for row in rows(shell.done("job", "list"))[1:]}
    top = shell.done("lock", "top", "--once")
    findings = {about: text for _, about, text in doctor_on_jobs(shell)}

    assert states == {
        "fails": "failed, running",
        "edited": "ok, off schedule",
        "ahead": "missed, future run",
    }
    assert findings["jobs"].startswith("0 of 3 jobs are on time; 1 missed, 1 failed, 1 off")
    for name, cause in {
        "fails": "exit code 3",
        "edited": "starts every day, but is due every week",
        "ahead": "before its due time",
    }.items():
        assert shell("job", "list", "--check", "--prefix", name).code == ExitCode.CONFLICT
        assert cause in " ".join(shell.done("job", "show", name).split())
        [worst, *_] = json.loads(shell.done("job", "show", name, "-o", "json"))["findings"]
        assert worst["title"] in findings[name].lower()
        assert len(re.findall(rf"(?m)^{name} +(missed|ran before|failed|is started off)", top)) == 1


@pytest.mark.usefixtures("mistakes")
def test_the_suggested_command_removes_a_future_run(shell):
    [line] = re.findall(r"gorilla (label forget .*)", shell.done("job", "show", "ahead"))
    assert "in the future" in shell.done("job", "list", "--prefix", "ahead")

    shell.done(*shlex.split(line))

    assert "futureRun" not in shell.json("job", "show", "ahead")


def test_check_finds_the_problems_that_a_node_of_0_4_0_lists_as_on_time(
    shell, mistakes, monkeypatch
):
    job_body, counts_body = job_routes.job_body, job_routes.job_counts_body
    replace, unset = msgspec.structs.replace, msgspec.UNSET

    def released_job(view):
        body = job_body(view)
        latest_ms = body.runs[0].due_at_ms
        schedules = tuple(replace(one, due_at_ms=latest_ms) for one in body.schedules)
        return replace(body, state="running" if body.running else "ok", schedules=schedules)

    monkeypatch.setattr(job_routes, "job_body", released_job)
    monkeypatch.setattr(
        job_routes, "job_counts_body", lambda x: replace(counts_body(x), failed=0, problems=unset)
    )
    mistakes.run("2027-03-04 10:02", "fine", schedule="@hourly")

    checked = [shell("job", "list", "--check", "--prefix", x) for x in ("fails", "ahead", "fine")]

    assert [one.code for one in checked] == [ExitCode.CONFLICT, ExitCode.CONFLICT, ExitCode.OK]
    assert "fails is listed as running, but its previous run failed" in checked[0].err


@pytest.fixture
def _without_jobs(monkeypatch):
    """Have nodes respond as those of 0.3.0, which lack these routes."""
    monkeypatch.setattr(JobRoutes, "bound_routes", lambda _self: ())


@pytest.mark.usefixtures("_without_jobs")
def test_job_check_fails_against_a_node_without_job_routes(shell, jobs):
    jobs.run("2027-03-01 21:00", "old", 3, onceFor="v1")

    checked = shell("job", "list", "--check")
    retired = shell("job", "retire", "--prefix", "o", "--reason", "unused", "--yes")
    failed = shell("label", "list", "--failed")

    assert (checked.code, retired.code) == (ExitCode.REFUSED, ExitCode.REFUSED)
    assert "Upgrade all nodes" in checked.err
    assert (failed.code, failed.err, rows(failed.out)[1][0]) == (ExitCode.OK, "", "old")
    assert [grade for grade, _, _ in doctor_on_jobs(shell)] == ["note"]


def repeat(shell, jobs, lock, at):
    """Run the job with the options that ``job show`` suggests, and return those options."""
    [line] = re.findall(r"(?m)^gorilla run .*", shell.done("job", "show", lock))
    _, _, name, *options, _, _ = shlex.split(line)
    fields = {"--time-zone": "timeZone", "--started-at": "startedAt", "--schedule": "schedule"}
    given = dict(zip(options[::2], options[1::2], strict=True))
    jobs.run(at, name, **{fields[key]: text for key, text in given.items() if key in fields})
    return given


def test_running_the_suggested_command_returns_a_missed_or_failed_job_to_state_ok(shell, night):
    night.run("2027-03-03 21:00", "it's *", 1, grace=7200, **NIGHTLY)
    night.set_time("2027-03-04 08:10")

    for lock in ("cron/stopped", "cron/report", "it's *"):
        given = repeat(shell, night, lock, "2027-03-04 08:10")

        assert given["--started-at"] == "2027-03-03T21:00:00Z"
        assert shell.json("job", "show", lock)["state"] == "ok"
        assert "gorilla run" not in shell.done("job", "show", lock)
    assert given["--grace"] == "2h"


def test_job_show_says_how_to_run_a_due_time_whose_attempts_are_used_up(shell, jobs):
    jobs.run("2027-03-01 21:00", "mail", 3, attempts=1, **NIGHTLY)

    shown = shell.done("job", "show", "mail")

    assert re.search("attempts +1 for each due time", shown)
    assert " --attempts 2 --started-at " in shown
    assert "stores the higher limit" in " ".join(shown.split())


def test_suggested_commands_do_not_take_a_jobs_name_for_an_option(shell, jobs):
    name = "--prefix=cron/"
    jobs.run("2027-03-01 21:00", name, **NIGHTLY)
    jobs.run("2027-03-03 21:00", "cron/backup", **NIGHTLY)
    jobs.set_time("2027-03-04 08:00")

    shown = shell.done("job", "show", "--", name)
    [rerun] = re.findall(r"(?m)^gorilla run (.*)", shown)
    [retire] = re.findall(r"gorilla job retire (.*)", shown)
    shell.done("job", "retire", "--yes", *shlex.split(retire))

    parsed = run.make_context("run", shlex.split(rerun)).params
    assert (parsed["resource"], parsed["command"]) == (name, ("COMMAND",))
    assert [one["resource"] for one in shell.json("job", "list")] == ["cron/backup"]


def test_job_show_suggests_rerunning_an_unscheduled_job_by_its_label(shell, jobs):
    jobs.run("2027-03-01 21:00", "migration", 3, onceFor="-v 1")

    shown = shell.done("job", "show", "migration")

    assert "a run that is missing is not reported" in shown
    assert "failed with exit code 3" in shown
    assert "\ngorilla run migration '--once-for=-v 1' -- COMMAND\n" in shown
    assert shell("job", "list", "--check").code == ExitCode.CONFLICT


def test_retiring_a_jobs_missed_schedule_does_not_affect_its_active_schedule(shell, jobs):
    jobs.run("2027-03-06 21:00", "backup", **NIGHTLY)
    jobs.run("2027-03-07 03:00", "backup", **WEEKLY)
    jobs.run("2027-03-07 21:00", "backup", **NIGHTLY)
    jobs.run("2027-03-14 03:00", "backup", **WEEKLY)
    jobs.set_time("2027-03-14 08:00")

    [line] = re.findall(r"gorilla (job retire .* WHY)", shell.done("job", "show", "backup"))
    retired = shell(*shlex.split(line), "--yes")

    assert retired.err == "Retired the schedule '0 22 * * *' of backup.\n"
    assert shell.json("job", "show", "backup")["state"] == "ok"
    assert re.search("remembered until +it is retired", shell.done("label", "show", "backup"))


def test_job_show_marks_a_replaced_schedule(shell, jobs):
    jobs.run("2027-03-01 21:00", "backup", **NIGHTLY)
    jobs.run("2027-03-07 03:00", "backup", **WEEKLY)

    shown = shell.done("job", "show", "backup")

    assert re.search(r"replaced by +0 3 \* \* 0", shown)
    assert "gorilla run" not in shown


@pytest.mark.usefixtures("night")
def test_jobs_are_retired_by_prefix_after_a_confirmation(shell, monkeypatch):
    monkeypatch.setattr(bulk, "CONCURRENT_REQUESTS", 3)
    line = ("job", "retire", "--prefix", "cron/", "--reason", "moved")
    terminal = Terminal(*line, **shell.environment)
    terminal.wait_for(re.escape("Retire 4 jobs below cron/ (4 with a schedule)?"))
    terminal.type("n\n")
    assert terminal.end() == ExitCode.CONFLICT
    assert len(shell.json("job", "list")) == 5

    assert shell(*line, "--yes").err == "Retired 4 of 4 jobs.\n"
    assert "missed" not in shell.done("job", "list")
    assert "migration" in shell.done("job", "list")
    assert shell("job", "retire", "--prefix", "x", "--reason", "r", "-y").code == ExitCode.NOT_FOUND


@pytest.mark.parametrize(
    "words",
    [
        *("", "a --prefix a", "--prefix ''", "''", "a --schedule ''"),
        *("--prefix a --schedule @daily", "--prefix '' --prefix a"),
    ],
)
def test_retire_with_ambiguous_or_empty_selectors_is_a_usage_error(words):
    line = shlex.split(f"job retire {words} --reason unused --yes")

    assert gorilla(*line, GORILLA_ENDPOINTS=DEAD).code == ExitCode.USAGE


async def test_removal_by_prefix_that_is_refused_halfway_reports_its_progress():
    async with guarded_api() as api:
        rights = grant(Right.LOOK), grant(Right.BREAK, prefixes=("a/own",))
        token = await api.allow("team", *rights)
        for lock in ("a/own-1", "a/own-2", "a/shared", "b"):
            path = quote(lock, safe="")
            held = (await api.acquire("root", path, onceFor="v1")).json
            saving = f"/api/v1/locks/{path}/{held['token']}/checkpoint?outcome=succeeded"
            await api.ask("root", "PUT", saving, json={"checkpoint": 1, "release": True})
        shell = Shell(api.api.base_url)
        options = ("--prefix", "a/", "--reason", "unused", "--yes", "--token", token)
        retired = await asyncio.to_thread(shell, "job", "retire", *options)
        deleted = await asyncio.to_thread(shell, "checkpoint", "delete", *options)
        results = api.node.replica.table.results

    assert (retired.code, deleted.code) == (ExitCode.DENIED, ExitCode.DENIED)
    assert "Retired 2 of 3 jobs. The others may remain" in retired.err
    assert "Deleted 2 of 3 checkpoints. The others may remain" in deleted.err
    assert list(results.runs.items) == list(results.checkpoints.items) == ["a/shared", "b"]


def doctor_on_jobs(shell):
    found = json.loads(shell("doctor", "--seconds", "0.5", "--no-lock", "-o", "json").out)
    on_jobs = (one for one in found["findings"] if one["check"] == "jobs")
    return [(one["grade"], one["about"], one["text"]) for one in on_jobs]


@pytest.mark.usefixtures("night")
def test_top_doctor_and_lock_show_report_each_problem_job_once(shell):
    [finding] = shell.json("job", "show", "cron/stopped")["findings"]
    missed = f"{finding['title']}. {finding['why']}"

    top = shell.done("lock", "top", "--once")
    found = doctor_on_jobs(shell)

    assert "1 of 4 jobs is on time" in top
    needing = rows(top.partition("Need attention\n")[2].partition("\n\n")[0])[1:]
    assert [row[0] for row in needing] == ["cron/stopped", "cron/report", "cron/slow"]
    assert needing[0][1] == missed
    assert [one[:2] for one in found] == [
        *(("warning", about) for about in ("jobs", "cron/stopped", "cron/report", "cron/slow")),
        ("note", "notifier"),
    ]
    assert found[2][2] == "Failed. The run on cron failed with exit code 3."
    assert missed in shell.done("lock", "show", "cron/stopped")
    assert "see gorilla job list\n" in shell("label", "list", "--failed").err
    assert shell("label", "list", "--failed", "--prefix", "cron/report").err == ""


def test_the_doctor_says_when_it_can_not_tell_whether_jobs_ran(shell, served, jobs):
    jobs.run("2027-03-01 21:00", "backup", **NIGHTLY)
    assert doctor_on_jobs(shell)[0] == ("ok", "jobs", "1 of 1 job is on time.")

    async def lose_leader():
        served.past.api.node.consensus.lose_leader()

    served.run(lose_leader)
    assert doctor_on_jobs(shell) == [
        ("warning", "jobs", "Can't tell whether scheduled jobs ran: no node knows a leader.")
    ]


async def test_doctor_names_the_lock_prefix_that_uses_most_of_a_limit():
    node = Node(table=LockTable(raised().freeze(), Bounds(labelled_locks=5)))
    async with guarded_api(node=node) as api:
        for number in range(4):
            await api.acquire("root", f"orders%2F{number}", onceFor="v1")
        options = ("--seconds", "0.5", "--no-lock", "--token", api.tokens["root"])
        ran = await asyncio.to_thread(Shell(api.api.base_url), "doctor", *options)

    assert re.search(r"warning +limits +locks with labels +4 of at most 5 .* is orders/", ran.out)


PAUSE = ("job", "pause", "--for", "2d", "--reason", "new disks", "--by", "eve")


@pytest.mark.usefixtures("night")
def test_a_pause_is_shown_with_the_job_and_neither_is_nor_hides_a_problem(shell):
    paused = [shell(*PAUSE, name) for name in ("cron/backup", "cron/report")]
    listed = shell("job", "list", "--state", "paused")
    checked = shell("job", "list", "--check", "--prefix", "cron/backup")

    assert paused[0].err.startswith("Paused cron/backup for 2d")
    assert [row[:2] for row in rows(listed.out)[1:]] == [
        ["failed, paused", "cron/report"],
        ["paused", "cron/backup"],
    ]
    assert "paused until 2027-03-06 08:1" in listed.out
    assert (checked.code, checked.err) == (
        0,
        "0 of 1 job is on time; 1 pending (1 of these paused).\n",
    )
    assert shell("job", "list", "--check", "--prefix", "cron/report").code == ExitCode.CONFLICT
    for line in ("job show cron/backup", "lock show cron/backup", "lock top --once"):
        shown = shell.done(*line.split())
        assert re.search(r"paused +until 2027-03-06 08:1\S+ UTC, by eve: new disks", shown)

    [line] = re.findall(r"gorilla (job resume .*)", shell.done("job", "show", "cron/backup"))
    assert shell(*line.split()).err == "Resumed cron/backup.\n"
    assert shell(*line.split()).err == "cron/backup was not paused.\n"
    assert shell.json("job", "show", "cron/backup")["state"] == "ok"
    assert shell(*PAUSE, "typo").code == shell("job", "resume", "typo").code == ExitCode.NOT_FOUND


@pytest.mark.usefixtures("night")
def test_jobs_are_paused_and_resumed_by_prefix_only_after_a_confirmation(shell):
    prefixes = ("--prefix", "cron/s", "--prefix", "cron/slow", "--prefix", "mig")
    resume = ("job", "resume", "--prefix", "cron/")

    def paused():
        return {one["resource"] for one in shell.json("job", "list") if "paused" in one}

    assert (shell(*PAUSE, *prefixes).code, paused()) == (ExitCode.USAGE, set())
    assert shell(*PAUSE, *prefixes, "--yes").err == "Paused 3 of 3 jobs.\n"
    assert shell(*resume).code == ExitCode.USAGE
    assert paused() == {"cron/slow", "cron/stopped", "migration"}
    assert shell(*resume, "--yes").err == "Resumed 2 of 2 jobs.\n"
    assert paused() == {"migration"}
    assert (shell(*resume).code, "nothing was done" in shell(*resume).err) == (0, True)
    for line in (PAUSE, ("job", "resume")):
        assert shell(*line, "--prefix", "crno/", "--yes").code == ExitCode.NOT_FOUND


@pytest.mark.parametrize(
    "words",
    [
        *("pause a --reason r", "pause a --reason r --for 0", "pause a --reason r --for 31d"),
        *("pause --reason r --for 1h --prefix ''", "resume --prefix ''", "resume a --prefix a"),
    ],
)
def test_a_pause_needs_an_end_and_an_unambiguous_selection(words):
    line = shlex.split(f"job {words} --yes")

    assert gorilla(*line, GORILLA_ENDPOINTS=DEAD).code == ExitCode.USAGE


async def test_a_pause_that_is_refused_halfway_reports_its_progress_and_is_audited():
    async with guarded_api() as api:
        token = await api.allow("team", grant(Right.LOOK), grant(Right.BREAK, prefixes=("own",)))
        for lock in ("own", "other"):
            await api.acquire("root", lock, schedule="@daily")
        shell = Shell(api.api.base_url)
        paused = await asyncio.to_thread(shell, *PAUSE, "--prefix", "o", "-y", "--token", token)
        audit = await asyncio.to_thread(
            shell.done, "token", "audit", "--acts", "--token", api.tokens["root"]
        )

    assert paused.code == ExitCode.DENIED
    assert "Paused 1 of 2 jobs. The others may remain" in paused.err
    assert re.search(r"team .* pauseJob +own +done +\[for 172800\] new disks", audit)


@pytest.mark.usefixtures("night")
def test_a_quiet_check_prints_only_problems(shell, monkeypatch):
    def check(*options):
        ran = shell("job", "list", "--check", "--quiet", *options)
        return ran.code, ran.out, ran.err

    code, out, _ = check()
    assert code == ExitCode.CONFLICT
    assert [row[1] for row in rows(out)[1:]] == ["cron/stopped", "cron/report", "cron/slow"]
    assert "nothing was checked" in check("--prefix", "crno/")[2]
    monkeypatch.setattr(notices, "NO_RESPONSE_NOTICE_DELAY_S", 0)
    assert check("--prefix", "cron/backup") == (0, "", "")
    shell.done(*PAUSE, "cron/backup")
    assert check("--prefix", "cron/backup", "-o", "json") == (0, "", "")


def test_a_lost_standby_a_pause_and_a_missing_notifier_are_shown_but_fail_no_check(shell, jobs):
    for hour in range(8):
        at = f"2027-03-01 0{hour}:00"
        jobs.run(at, "sync", owner="root@web-1", schedule="@hourly")
        if hour < 4:
            jobs.skip(at, "sync", owner="root@web-2", schedule="@hourly")
    jobs.run("2027-03-01 07:00", "other", schedule="@hourly")
    shell.done(*PAUSE, "other")

    listed = shell("job", "list", "--check", "--state", "lost-standby")

    assert (listed.code, [row[0] for row in rows(listed.out)[1:]]) == (0, ["ok, lost standby"])
    assert re.search("warning +The job has lost a standby", shell.done("job", "show", "sync"))
    assert "1 with a lost standby" in shell.done("lock", "top", "--once")
    assert [one[:2] for one in doctor_on_jobs(shell)] == [
        ("note", about) for about in ("pauses", "standbys", "notifier")
    ]


def test_a_failure_text_is_shown_once_and_can_not_pass_for_the_commands_own_output(
    shell, served, jobs
):
    text = f"{'x' * 300}\n\n\tgorilla run evil\n\x1b[2Jpassword \u200bfailed\n"
    for hour in (1, 2):
        jobs.fail(f"2027-03-01 0{hour}:00", "dump", text, schedule="@hourly")

    shown = shell.done("job", "show", "dump")
    served.write_history()
    history = shell.done("history", "dump")

    assert len(re.findall(r"(?m)^failure +2027", shown)) == 2
    assert re.findall(r"(?m)^ +\| (.*)", shown) == [
        "x" * 300,
        "    gorilla run evil",
        r"password \u200bfailed",
    ]
    assert len(history.splitlines()) == 3
    assert re.search(r"exit code 1: …x+ \| gorilla run evil \| password \\u200bfailed;", history)


def test_doctor_names_the_job_that_only_some_machines_have_moved(served, shell):
    async def move_on_one_machine():
        site = JobMachines("0 3 * * *", served.past.api.node)
        site.is_crontab = True
        for machine in ("web-1", "web-2"):
            await site.register(at(1), machine)
        await site.cron(at(3), "web-1 web-2")
        await site.register(at(20), "web-1", schedule="0 4 * * *")
        await site.leave("", "web-1", schedule="0 3 * * *")
        site.set_time(at(22))

    served.run(move_on_one_machine)

    report = shell("doctor", "--seconds", "0.5", "--no-lock", "-o", "json").out

    assert "See which machines differ: gorilla job show job" in report
