"""Plays a site: machines that start jobs, an operator, and the product's planner as a notifier."""

import asyncio
import random
from collections.abc import Coroutine
from itertools import count
from math import inf
from typing import Any, NamedTuple
from urllib.parse import urlencode

import msgspec

from gorilla.cli.jobs.notifier.plans import Planner
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.domain.lease_clock import deadline_ms
from gorilla.wire.job_changes import JobChangesBody
from gorilla.wire.job_provenance import JobProvenance, encode_provenance_headers
from gorilla.wire.jobs import JobCountsBody
from tests.support.scheduled_year.cluster import ReplicaPair
from tests.support.scheduled_year.facts import (
    EXIT_CODE,
    EXPIRED,
    FORCED,
    STOPPED,
    SUCCEEDED,
    Due,
    Line,
    Run,
)
from tests.support.scheduled_year.reader import Reader
from tests.support.scheduled_year.timeline import BEGIN, moment

_RELEASE_QUERIES = {SUCCEEDED: "exitCode=0", EXIT_CODE: "exitCode=1", STOPPED: ""}


class Pace(NamedTuple):
    """How often the two lasting jobs of a site are due, and the timeout of their leases."""

    period_s: int
    rare_period_s: int
    lease_s: int


class SimulatedSite:
    """Times are seconds since 1970, and no clock is wrong."""

    def __init__(self, pace: Pace, chance: random.Random) -> None:
        self.pace, self.chance = pace, chance
        self.lines: list[Line] = []
        self.reader = Reader(self.lines, pace.lease_s)
        self.machines = ["web-1", "web-2", "web-3"]
        self.numbers = count(4)
        self.can_deliver = True
        self.tasks = asyncio.TaskGroup()
        self._off_until_s: dict[str, float] = {}
        self._requests = 0
        self._loop = asyncio.get_running_loop()
        self._offset_s = BEGIN.timestamp() + 1 - self._loop.time()
        self._cluster = ReplicaPair()
        for api in self._cluster.apis:
            api.set_time(moment(1).isoformat())
        self._endless: list[asyncio.Task] = []

    @property
    def now_s(self) -> float:
        return self._loop.time() + self._offset_s

    def keep_running(self, work: Coroutine) -> None:
        self._endless.append(self.tasks.create_task(work))

    def close(self) -> None:
        for task in self._endless:
            task.cancel()

    async def _send(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        self._requests += 1
        response = await self.chance.choice(self._cluster.apis).send(method, path, body, **headers)
        self._requests -= 1
        return response

    # What people do

    async def install(self, line: Line, machine: str) -> None:
        """Register a line on a machine, whose cron starts it from now on."""
        await self.register(line, machine)
        line.machines.append(machine)

    async def register(self, line: Line, machine: str) -> None:
        body = {"owner": "cron", "schedule": line.expression}
        assert await self._send("PUT", f"jobs/{line.job}", body, **_name(machine)) is None
        if line not in self.lines:
            self.lines.append(line)
            self.keep_running(self._run_cron(line))

    async def remove(self, line: Line, machine: str, *, is_dismissal: bool = False) -> None:
        line.machines = [one for one in line.machines if one != machine]
        if is_dismissal:
            query = urlencode({"schedule": line.expression, "by": "anna", "reason": "scrapped"})
            response = await self._send("DELETE", f"jobs/{line.job}/machines/{machine}?{query}")
        else:
            body = {"owner": "cron", "machine": machine, "schedule": line.expression}
            response = await self._send("POST", f"jobs/{line.job}/leave", body, **_name(machine))
        assert "left" in response, response
        line.left_s[machine] = self.now_s

    def switch_off(self, machine: str, length_s: float = inf) -> None:
        self._off_until_s[machine] = max(self._off_until_s.get(machine, 0), self.now_s + length_s)
        for run in (x for line in self.lines for x in line.list_runs()):
            if run.machine == machine and not run.end:
                run.died_s = min(run.died_s, self.now_s)

    def is_on(self, machine: str) -> bool:
        return self.now_s >= self._off_until_s.get(machine, 0)

    # The machines

    async def _run_cron(self, line: Line) -> None:
        while (at_s := line.due_after(self.now_s + 0.01)) < line.ended_s:
            await asyncio.sleep(at_s - self.now_s)
            if at_s >= line.ended_s:
                return
            due = Due(round(at_s), line.fates.pop(0) if line.fates else "succeeds")
            line.dues.append(due)
            if due.fate == "is blocked":
                await self._send("POST", f"locks/{line.job}", {"owner": "anna", "timeout": 200})
            callers = [(one, "root") for one in line.machines if due.fate != "is not started"]
            callers += [(one, "bob") for one, _ in callers if one == line.second_user_on]
            for machine, user in callers:
                self.tasks.create_task(self._start(line, due, machine, user))

    async def _start(self, line: Line, due: Due, machine: str, user: str) -> None:
        await asyncio.sleep(self.chance.uniform(0.1, 2))
        if not self.is_on(machine) or machine not in line.machines:
            return
        due.starters.add(machine)
        due.second_user_on = machine if user == "bob" else due.second_user_on
        # The owner shows no machine, so only the header can name the right one.
        body = {"owner": f"{machine}{user}".encode().hex(), "schedule": line.expression}
        body |= {"timeout": self.pace.lease_s, "wait": 100}
        body |= {"attempts": line.attempts} if line.attempts else {}
        grant = await self._send("POST", f"locks/{line.job}", body, **_name(machine, user))
        if "token" in grant:
            due.runs.append(run := Run(machine, self.now_s))
            run.died_s = inf if self.is_on(machine) else self.now_s
            end = await self._run(line, due, run, grant["token"])
            run.end, run.ended_s = end, self.now_s

    async def _run(self, line: Line, due: Due, run: Run, token: str) -> str:
        """Play a run until its lock is free, and return how the run ended."""
        is_for_all = due.fate in {"fails", "is stopped"}
        fate = due.fate if is_for_all or run is due.runs[0] else "succeeds"
        lease_s, length_s = self.pace.lease_s, self.chance.uniform(3, 20)
        if fate.startswith("hangs"):
            length_s = line.period_s + lease_s + self.chance.uniform(0.2, 0.8) * line.period_s
        extended_s, until_s = run.began_s, run.began_s + length_s
        while extended_s + lease_s / 3 < until_s and run.died_s == inf:
            await asyncio.sleep(lease_s / 3)
            if run.died_s == inf:
                grant = await self._send("PUT", f"locks/{line.job}/{token}", {"timeout": lease_s})
                token, extended_s = grant["token"], self.now_s
        if run.died_s == inf:
            await asyncio.sleep(until_s - self.now_s)
            if fate.endswith("dies"):
                self.switch_off(run.machine, lease_s)
        if run.died_s < inf:
            await asyncio.sleep(extended_s + deadline_ms(0, lease_s * 1_000) / 1_000 - self.now_s)
            return EXPIRED
        if fate == "is forced":
            await self._send("DELETE", f"locks/{line.job}?by=anna&reason=stuck")
            return FORCED
        ends = {"fails": EXIT_CODE, "fails once": EXIT_CODE, "is stopped": STOPPED}
        end = ends.get(fate, SUCCEEDED)
        path = f"locks/{line.job}/{token}?{_RELEASE_QUERIES[end]}"
        assert await self._send("DELETE", path) is None
        return end

    # The notifier

    async def notify(self) -> None:
        """Look at random times, often just after a due time; restart the cluster now and then."""
        chance, checkpoint = self.chance, None
        counts = msgspec.convert((await self._send("GET", "jobs"))["counts"], JobCountsBody)
        while True:
            soon_s = self.lines[0].due_after(self.now_s) - self.now_s + chance.uniform(0, 40)
            await asyncio.sleep(min(soon_s, chance.uniform(0.1, 1.2) * self.pace.period_s))
            if not self._requests and chance.random() < 0.01:
                await self._cluster.restart()
                self.reader.seen["restarts"] += 1
            since = f"?since={checkpoint['since']}" if checkpoint else ""
            body = msgspec.convert(await self._send("GET", f"job-changes{since}"), JobChangesBody)
            plan = Planner(
                scope=Scope("", "http://127.0.0.1"),
                fetch_changes=lambda _, body=body: body,
                fetch_counts=lambda: counts,
            ).plan_check(checkpoint)
            if plan.messages and not self.can_deliver:
                self.reader.seen["failed deliveries"] += 1
                continue
            self.reader.read(body.until_ms / 1_000, plan.messages)
            checkpoint = msgspec.to_builtins(plan.progress) or checkpoint


def _name(machine: str, user: str = "root") -> dict[str, str]:
    return encode_provenance_headers(JobProvenance(machine=machine, user=user, is_crontab=True))
