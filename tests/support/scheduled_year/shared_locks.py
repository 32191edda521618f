"""A year of correct jobs that share locks, on three machines in two zones, at one node's API.

The model knows which due time each start is meant for, from a cron daemon of its own. It judges
the node's grants, refusals and reports by that, and never by the node's labels.
"""

import asyncio
import random
from bisect import bisect_right
from collections import Counter
from datetime import datetime, timedelta
from functools import cache
from math import inf
from typing import Any, NamedTuple

from msgspec.structs import replace

from gorilla.domain.table import LockTable
from gorilla.wire.times import datetime_to_ms, format_timestamp
from tests.support.api.jobs import JobApi
from tests.support.cron import Line, starts
from tests.support.domain.builders import reloaded
from tests.support.scheduled_year.oracle import ViolationError
from tests.support.scheduled_year.timeline import BEGIN
from tests.support.scheduled_year.users import BERLIN, DAY_S, HOUR_S, NEW_YORK, at
from tests.support.service.node import Node

MACHINES = {"anna": BERLIN, "bert": BERLIN, "cleo": NEW_YORK}
GRACE_S, WAIT_S, TIMEOUT_S = HOUR_S, 2 * HOUR_S, 2 * HOUR_S


class Job(NamedTuple):
    locks: tuple[str, ...]
    line: Line
    zone: str | None = None
    """None: each machine starts it by its own zone."""

    def __str__(self) -> str:
        return f"{self.locks[0]} '{self.line.expression}'"


JOBS = [
    Job(("backup",), Line("0 22 * * *", at(22, 0)), BERLIN),
    Job(("backup",), Line("0 22 * * 0", at(22, 0, lambda t: t.weekday() == 6)), BERLIN),
    Job(("report", "db"), Line("30 2 * * 1-5", at(2, 30, lambda t: t.weekday() < 5))),
    Job(("export", "db"), Line("30 2 * * 1-5", at(2, 30, lambda t: t.weekday() < 5)), BERLIN),
    Job(("vacuum", "db"), Line("30 2 * * *", at(2, 30))),
    Job(("billing",), Line("0 0 1 * *", at(0, 0, lambda t: t.day == 1)), NEW_YORK),
]


@cache
def firings(job: Job, zone: str) -> list[tuple[float, datetime]]:
    """Return when a machine's cron starts a job (seconds into the year), and for which due time."""
    found = starts(job.line, job.zone or zone, BEGIN, BEGIN + timedelta(days=400))
    return [((moment - BEGIN).total_seconds(), due) for moment, due in found]


@cache
def moments(job: Job) -> dict[datetime, list[float]]:
    """Return the moments of each due time, in order: one for each zone."""
    found: dict[datetime, list[float]] = {}
    for at_s, due in sorted({one for zone in MACHINES.values() for one in firings(job, zone)}):
        found.setdefault(due, []).append(at_s)
    return found


@cache
def due_times(job: Job) -> dict[float, datetime]:
    return {at_s: due for due, each in moments(job).items() for at_s in each}


@cache
def deadlines(job: Job) -> list[tuple[float, datetime]]:
    """Return when the grace of each due time has passed in every zone."""
    return [(each[-1] + GRACE_S, due) for due, each in moments(job).items()]


class Year:
    """One seeded year of jobs. ``seen`` counts what happened, so that tests can check coverage."""

    def __init__(self, seed: int, days: int = 365) -> None:
        self.seen: Counter[str] = Counter()
        self._chance = random.Random(seed)
        self._end_s = days * DAY_S
        self._loop = asyncio.get_running_loop()
        self._begin_s = self._loop.time()
        self._api: JobApi | None = self._start_node(None)
        self._off = {name: self._downtimes(14, 30 * HOUR_S) for name in MACHINES}
        for downtime in self._downtimes(5, 3 * DAY_S):  # of all machines at once
            for own in self._off.values():
                own.append(downtime)
        self._succeeded: set[tuple[Job, datetime]] = set()
        self._failed: set[tuple[Job, datetime]] = set()
        self._running: dict[tuple[Job, datetime], float] = {}
        """When each run in progress began."""
        self._reported: set[tuple[Job, datetime]] = set()
        self._first: dict[Job, datetime] = {}
        """The due time of the first start that reached the node."""

    async def play(self) -> None:
        """Play the year, and raise :class:`ViolationError` at the first broken promise."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                self._tasks.create_task(self._outages())
                self._tasks.create_task(self._observe())
                for job in JOBS:
                    for machine in MACHINES:
                        self._tasks.create_task(self._cron(job, machine))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        for job in JOBS:
            for due, at_s in moments(job).items():
                if at_s[-1] < self._end_s and due >= self._first[job]:
                    is_success = (job, due) in self._succeeded
                    self.seen["due times"] += 1
                    self.seen["due times with one success"] += is_success
                    self._require(is_success or (job, due) in self._reported, "silent", job, due)

    def _require(self, holds: Any, broken: str, job: Job, due: datetime) -> None:
        if not holds:
            now = BEGIN + timedelta(seconds=self._now_s)
            raise ViolationError(f"{broken}: {job} for {due}, at {now}")

    # Time and faults

    @property
    def _now_s(self) -> float:
        return self._loop.time() - self._begin_s

    async def _sleep_until(self, at_s: float) -> None:
        await asyncio.sleep(max(0, at_s - self._now_s))

    def _downtimes(self, count: int, longest_s: float) -> list[tuple[float, float]]:
        begins = sorted(self._chance.uniform(0, 365 * DAY_S) for _ in range(count))
        return [(at_s, at_s + self._chance.uniform(60, longest_s)) for at_s in begins]

    def _start_node(self, table: LockTable | None) -> JobApi:
        api = JobApi(Node(table=table))
        api.set_time((BEGIN + timedelta(seconds=self._now_s)).isoformat())
        return api

    async def _outages(self) -> None:
        """Stop the node, and start another from its snapshot."""
        for begin_s, end_s in self._downtimes(25, 8 * HOUR_S):
            if self._now_s < begin_s < self._end_s:
                await self._sleep_until(begin_s)
                frozen = reloaded(self._api.node.replica.table).freeze()
                self._api = None
                await self._sleep_until(end_s)
                self._api = self._start_node(LockTable(replace(frozen, origins=[])))
                self.seen["outages"] += 1

    async def _send(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request as soon as a node is there, and return its response."""
        while True:
            if (api := self._api) is not None:
                response = await api.send(method, path, body)
                if api is self._api:
                    return response
            await asyncio.sleep(300)

    # The machines

    async def _cron(self, job: Job, machine: str) -> None:
        chance, times = self._chance, firings(job, MACHINES[machine])
        planned: list[tuple[float, str, datetime | None]] = []
        for at_s, due in times:
            kind, delay_s = chance.choices(
                [("on time", 1), ("early", -25), ("late", 1_800), ("very late", 5 * HOUR_S)],
                [80, 10, 8, 2],
            )[0]
            planned.append((at_s + chance.random() * delay_s, kind, due))
            if chance.random() < 0.03:
                planned.append((at_s + chance.uniform(8, 14) * HOUR_S, "repeated", due))
        planned += [(end_s + 1, "catch-up", None) for _, end_s in self._off[machine]]
        for at_s, kind, meant in sorted(planned, key=lambda one: one[0]):
            place = bisect_right(times, at_s + 30, key=lambda one: one[0]) - 1
            is_off = any(begin_s <= at_s <= end_s for begin_s, end_s in self._off[machine])
            if at_s < self._end_s and place >= 0 and not is_off:
                await self._sleep_until(at_s)
                self.seen[f"starts: {kind}"] += 1
                self._tasks.create_task(self._start(job, machine, meant or times[place][1]))

    async def _start(self, job: Job, machine: str, due: datetime) -> None:
        started_s = self._now_s
        request = {
            "resources": job.locks,
            "owner": machine,
            "timeout": TIMEOUT_S,
            "schedule": job.line.expression,
            "timeZone": job.zone or MACHINES[machine],
            "startedAt": (BEGIN + timedelta(seconds=started_s)).isoformat(),
            "wait": 10,
        }
        while self._now_s < started_s + WAIT_S:
            if self._api is not None:
                self._first.setdefault(job, due)
                response = await self._send("POST", "locks", request)
                self._judge_warning(job, machine, due, started_s, response)
                if "group" in response:
                    await self._run(job, due, response["group"])
                    return
                if response["code"] == "already_done":
                    await asyncio.sleep(0.01)  # the holder hears of its success at the same moment
                    self._require((job, due) in self._succeeded, "skipped", job, due)
                    return
                is_waiting = response["code"] in {"wait_timeout", "lock_held"}
                self._require(is_waiting, f"refused with {response['code']}", job, due)
                request.pop("wait", None)  # hours of heartbeats would take too long
            await asyncio.sleep(600)
        self.seen["gave up"] += 1

    def _judge_warning(
        self, job: Job, machine: str, due: datetime, started_s: float, response: Any
    ) -> None:
        due_s = next(at_s for at_s, one in firings(job, MACHINES[machine]) if one == due)
        # A second schedule on a lock looks like an edit at first.
        is_expected = started_s >= due_s + GRACE_S or due == self._first[job]
        has_warning = "scheduleWarning" in response.get("locks", [response])[0]
        self.seen["warnings"] += has_warning
        self._require(is_expected or not has_warning, "false warning", job, due)

    async def _run(self, job: Job, due: datetime, group: str) -> None:
        self._require((job, due) not in self._succeeded, "ran twice", job, due)
        self._running[job, due] = began_s = self._now_s
        fate = self._chance.choices(["succeeds", "fails", "dies", "hangs"], [850, 130, 16, 4])[0]
        self.seen[f"runs: {fate}"] += 1
        for _ in range(27 if fate == "hangs" else 0):
            await asyncio.sleep(HOUR_S)
            extended = await self._send("PUT", f"groups/{group}", {"timeout": TIMEOUT_S})
            group = extended["group"]
        await asyncio.sleep(self._chance.uniform(0.2, 2))
        if fate != "succeeds":
            self._failed.add((job, due))
        if fate == "dies":
            while any(lock == job.locks[0] for lock in await self._locks_of(group)):
                await asyncio.sleep(300)
        else:
            code = int(fate != "succeeds")
            assert await self._send("DELETE", f"groups/{group}?exitCode={code}") is None
            if not code:
                self._succeeded.add((job, due))
        if self._running.get((job, due)) == began_s:  # a standby may have taken over
            del self._running[job, due]

    async def _locks_of(self, group: str) -> list[str]:
        while self._api is None:
            await asyncio.sleep(300)
        return [lease.lock for lease in self._api.node.replica.table.group_leases(group)]

    # The reports

    async def _observe(self) -> None:
        """Check the job list just before and after each grace period ends, and at random times."""
        ends = {at_s + GRACE_S for job in JOBS for each in moments(job).values() for at_s in each}
        times = {at_s + shift_s for at_s in ends for shift_s in (-60.5, 60.5)}
        times |= {self._chance.uniform(0, 365 * DAY_S) for _ in range(300)}
        for at_s in sorted(at_s for at_s in times if at_s < self._end_s + DAY_S):
            await self._sleep_until(at_s)
            listed = (await self._send("GET", "jobs"))["jobs"]
            self.seen["looks"] += 1
            for job in self._first:
                self._judge(job, next((x for x in listed if x["resource"] == job.locks[0]), None))

    def _judge(self, job: Job, listed: Any) -> None:
        schedules = listed["schedules"] if listed else []
        shown = next((one for one in schedules if one["schedule"] == job.line.expression), None)
        self._require(shown, "unlisted", job, self._first[job])
        state, due = shown["state"], self._due_at(job, shown["dueAtMs"])
        self.seen[f"states: {state}"] += 1
        self.seen["states: overrun"] += shown["overrun"]
        self._require("futureRun" not in shown, "false alarm", job, due)
        self.seen["looks off schedule"] += "offSchedule" in shown
        if state in {"missed", "failed"}:
            self._require(listed["state"] in {"missed", "failed"}, "hidden", job, due)
            self._report(job, due, state)
        for run in listed["runs"]:
            if run.get("schedule") == job.line.expression and run["outcome"] == "missed":
                self._report(job, self._due_at(job, run["dueAtMs"]), "missed")
            elif run.get("schedule") == job.line.expression and run["outcome"] in {
                "failed",
                "lost",
            }:
                self._reported.add((job, self._due_at(job, run["dueAtMs"])))
        if state == "ok":
            self._require((job, due) in self._succeeded, "false all-clear", job, due)
        passed = bisect_right(deadlines(job), self._now_s, key=lambda one: one[0])
        latest = deadlines(job)[passed - 1][1] if passed else due
        if state != "missed" and latest > max(due, self._first[job]):
            is_covered = self._running.get((job, latest), inf) < moments(job)[latest][-1] + GRACE_S
            is_done = (job, latest) in self._succeeded
            self._require(is_done or is_covered, "false all-clear", job, latest)

    def _report(self, job: Job, due: datetime, state: str) -> None:
        is_late = moments(job)[due][0] + GRACE_S <= self._running.get((job, due), self._now_s)
        is_true = (job, due) in self._failed if state == "failed" else is_late
        self._require(is_true and (job, due) not in self._succeeded, "false alarm", job, due)
        self._reported.add((job, due))

    def _due_at(self, job: Job, wall_ms: int) -> datetime:
        at_s = (wall_ms - datetime_to_ms(BEGIN)) / 1_000
        due = due_times(job).get(at_s)
        if due is None:
            raise ViolationError(f"no due time: {job} at {format_timestamp(wall_ms)}")
        return due
