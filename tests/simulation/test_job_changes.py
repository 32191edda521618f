"""Whatever jobs do and whenever a notifier looks, the changes add up to the job list."""

import asyncio
import random
from collections import Counter, defaultdict
from datetime import UTC, datetime

import pytest

from gorilla.service.locks.overviews import OverviewService
from tests.support.api.jobs import ChangeReader, JobApi
from tests.support.selection import sized
from tests.support.service.node import Node, on_virtual_time

PERIOD_S = 600
PERIODS = 36
START = datetime(2027, 3, 1, tzinfo=UTC)
START_MS = int(START.timestamp()) * 1_000
MOODS = ["well"] * 6 + ["fails", "fails once", "dead", "late", "slow", "killed", "paused"]
MOODS += ["alone"] * 3
JOBS = {
    "plain": {"schedule": "*/10 * * * *"},
    "patient": {"schedule": "*/10 * * * *", "grace": 1_500},
    "strict": {"schedule": "*/10 * * * *", "grace": 30},
    "labelled": {},
}
PROBLEMS = {"missed": "broken", "failed": "broken", "overrun": "overrun", "offSchedule": "off"}


class Standby:
    """The periods in which web-1 has started each scheduled job."""

    def __init__(self) -> None:
        self.periods: dict[str, set[int]] = {job: {-1} for job in JOBS if JOBS[job]}

    def note_start(self, job: str, period: int) -> None:
        if job in self.periods:
            self.periods[job].add(period)

    def list_returns(self, job: str) -> list[int]:
        """Return when web-1 came back to the other jobs that missed it at the same time."""
        skipped = max(self.periods[job]) + 1
        return [
            min(period for period in periods if period > skipped)
            for periods in self.periods.values()
            if skipped not in periods and max(periods) > skipped
        ]

    def may_be_tolerated(self, job, now_ms: int) -> bool:
        """Return whether web-1 is back elsewhere, and has skipped no run of this job since."""
        returns = self.list_returns(job["resource"])
        if not returns:
            return False
        back_ms = START_MS + max(returns) * PERIOD_S * 1_000
        overdue_ms = now_ms - job["schedules"][0]["grace"] * 1_000
        successes = [run for run in job["runs"] if run["outcome"] == "succeeded"]
        return not any(back_ms < run["dueAtMs"] < overdue_ms for run in successes)


async def start_job(
    api: JobApi,
    rng: random.Random,
    job: str,
    period: int,
    machine: int,
    mood: str,
    standby: Standby,
):
    await asyncio.sleep(machine + rng.uniform(0, 0.9) + (mood == "late") * rng.uniform(30, 500))
    if mood == "dead" or (mood == "alone" and machine):
        return
    if mood == "paused" and not machine:
        await api.send("PUT", f"jobs/{job}/pause", {"for": rng.randint(10, 2_000)})
    elif rng.random() < 0.1:
        await api.send("DELETE", f"jobs/{job}/pause")
    if machine:
        standby.note_start(job, period)
    is_killed = mood == "killed"
    grant = await api.start(
        job,
        owner=f"root@web-{machine}:{period}-0a1b2c",
        timeout=60 if is_killed else 3_600,
        wait=45,
        **(JOBS[job] or {"onceFor": f"v{period}"}),
    )
    if "code" not in grant and not is_killed:
        await asyncio.sleep(rng.uniform(650, 1_500) if mood == "slow" else rng.uniform(1, 30))
        has_failed = mood == "fails" or (mood == "fails once" and not machine)
        await api.finish(grant, f"exitCode={int(has_failed)}")


async def run_cron(api: JobApi, rng: random.Random, moods: list[str], standby: Standby) -> None:
    current = dict.fromkeys(JOBS, "well")
    async with asyncio.TaskGroup() as starts:
        for period in range(PERIODS):
            for job in JOBS:
                # A job remembers only a few pauses, so they don't follow each other for long.
                lasts = rng.random() < (0.2 if current[job] == "paused" else 0.5)
                current[job] = current[job] if lasts else rng.choice(moods)
                for machine in range(2):
                    start = start_job(api, rng, job, period, machine, current[job], standby)
                    starts.create_task(start)
            await asyncio.sleep(PERIOD_S)


def may_be_taken_over(job, now_ms: int) -> bool:
    """Return whether a due time has failed once, just now or with another machine running it."""
    if job["state"] != "failed" or job["overrun"] or not job["schedules"]:
        return False
    due_ms = job["schedules"][0]["dueAtMs"]
    *running, failure = (run for run in job["runs"] if run.get("dueAtMs") == due_ms)
    if not running:
        return now_ms - failure["atMs"] < 5_000
    machines = {run["owner"].partition(":")[0] for run in (*running, failure)}
    return [run["outcome"] for run in running] == ["running"] and len(machines) == 2


def name_problem(finding) -> str | None:
    return "unstable" if finding["cause"] == "unstable" else PROBLEMS.get(finding["kind"])


class Replay:
    """What a notifier has been told."""

    def __init__(self) -> None:
        self.problems: defaultdict[str, set[str]] = defaultdict(set)
        self.warned: set[str] = set()
        self.is_machine_missing = False
        self.standby = Standby()
        self.renewals: set[tuple[str, int]] = set()
        self.told: Counter[tuple[str, str, str]] = Counter()

    def add_look(self, body, since_ms: int, jobs) -> None:
        changes = {change["job"]["resource"]: change for change in body["changes"]}
        assert len(changes) == len(body["changes"]) == sum(body["counts"].values())
        for job in jobs:
            name = job["resource"]
            if name in changes:
                self._add_change(job, changes[name], since_ms)
            self._compare_problems(job, changes.get(name), body["untilMs"])
            if "lostStandby" in job and name not in self.warned:
                is_known = self.is_machine_missing or self.standby.list_returns(name)
                assert name in changes or is_known, job
        self.warned = {job["resource"] for job in jobs if "lostStandby" in job}
        self.is_machine_missing |= bool(self.warned)
        troubled = {name for name, problems in self.problems.items() if problems}
        assert body["problems"] == len(troubled) + body["warnings"]
        only_warned = self.warned - troubled
        tolerable = {
            job["resource"]
            for job in jobs
            if "lostStandby" in job and self.standby.may_be_tolerated(job, body["untilMs"])
        }
        assert len(only_warned - tolerable) <= body["warnings"] <= len(only_warned)

    def _compare_problems(self, job, change, now_ms: int) -> None:
        """Check that each listed problem has been told, and that the last one ends with a word."""
        known, listed = self.problems[job["resource"]], set(map(name_problem, job["findings"]))
        listed -= {None}
        assert job["problem"] == bool(listed - {"unstable"}), job
        if "unstable" in listed and "missed" not in {one["kind"] for one in job["findings"]}:
            listed -= {"broken"}
        if change and "Apart from that" in change["finding"]["why"]:
            known |= listed
        assert listed <= known or may_be_taken_over(job, now_ms), (job, change)
        assert listed or not known, (job, change)
        if known:
            self.problems[job["resource"]] = listed

    def _add_change(self, job, change, since_ms: int) -> None:
        name, kind, run = job["resource"], change["kind"], change.get("run", {})
        finding, known = change["finding"], self.problems[name]
        if problem := name_problem(finding):
            is_clearer = finding["cause"] in {"hanging", "silentMachine", "leaseExpired"}
            is_left = "Another problem remains" in finding["why"]
            assert problem not in known or is_clearer or is_left or "unstable" in known, change
            known.add(problem)
        elif kind == "recovered":
            assert known or name in self.warned, change
            is_by_time = not known or known & {"off", "unstable"}
            assert is_by_time or job["lastSuccess"]["atMs"] > since_ms, change
            known.clear()
        elif kind == "lostStandby":
            assert "lostStandby" in job
            if name in self.warned:
                # The warning is renewed at most once after each return.
                returns = {(name, period) for period in self.standby.list_returns(name)}
                assert returns - self.renewals, change
                self.renewals.add(min(returns - self.renewals))
        else:
            assert not known & {"broken", "unstable"}, change
        fact = run.get("fencingToken") or run.get("label") or since_ms
        self.told[name, kind, f"{finding['cause']} {fact}"] += 1


async def replay_history(seed: int, moods: list[str]) -> Replay:
    rng, node = random.Random(seed), Node()
    api = JobApi(node)
    node.overviews = OverviewService(
        node.locks, node.reads, node.event_log, node.loop, node.concerns
    )
    reader, replay = ChangeReader(api, JobApi(node)), Replay()
    api.set_time(f"{START:%Y-%m-%d %H:%M}")
    cron = asyncio.ensure_future(run_cron(api, rng, moods, replay.standby))
    while not cron.done():
        since_ms = reader.since_ms or 0
        body = await reader.read()
        replay.add_look(body, since_ms, (await api.list())["jobs"])
        await asyncio.sleep(rng.expovariate(1 / rng.choice([20, 200, 1_200])))
    await cron
    return replay


@on_virtual_time
async def test_replayed_changes_are_the_listed_problems_and_nothing_is_told_twice():
    kinds = set()
    for seed in range(sized(3, 100)):
        try:
            told = (await replay_history(seed, MOODS)).told
        except AssertionError as error:
            pytest.fail(f"seed {seed}: {error}")
        assert [x for x, count in told.items() if count > 1] == [], seed
        kinds |= {kind for _, kind, _ in told}

    assert kinds >= {"failed", "missed", "overrun", "lostStandby", "recovered", "repaired"}


@pytest.mark.parametrize("moods", [["well"], ["well", "paused"]])
@on_virtual_time
async def test_healthy_hours_and_pauses_are_no_changes(moods):
    assert (await replay_history(1, moods)).told == {}
