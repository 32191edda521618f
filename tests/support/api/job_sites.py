"""Machines that start jobs at the API of one node, in virtual time."""

import asyncio
from datetime import datetime, timedelta
from typing import Any

from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from gorilla.service.jobs.states import JobStatus, compute_job_status
from gorilla.wire.job_provenance import JobProvenance, encode_provenance_headers
from tests.support.api.jobs import ChangeReader, JobApi
from tests.support.domain.builders import raised
from tests.support.service.node import Node

MINUTELY, HOURLY, DAILY = "* * * * *", "0 * * * *", "0 3 * * *"
PAIR = "web-1 web-2"


def at(hours: float = 0, minutes: float = 0) -> str:
    return str(datetime.fromisoformat("2027-03-01") + timedelta(hours=hours, minutes=minutes))


def stamp(hours: float = 0, minutes: float = 0) -> str:
    """Return the time of :func:`at` as a value of ``startedAt``."""
    return at(hours, minutes).replace(" ", "T") + "Z"


def retaining(successes: int) -> Node:
    """Return a node that drops a job's successes early."""
    return Node(table=LockTable(raised().freeze(), Bounds(labels_per_lock=successes)))


class JobMachines(JobApi):
    """Machines that name themselves, although their owners show no name, and a notifier."""

    def __init__(self, schedule: str, node: Node | None = None, **changes: Any) -> None:
        super().__init__(node, **changes)
        self.schedule, self.reader, self.is_crontab = schedule, ChangeReader(self), False
        self.description: str | None = None
        self.body: Any = None
        self.tokens: dict[str, str] = {}
        """The access tokens by machine. A request without a machine has the latest caller's."""
        self._authorization: dict[str, str] = {}

    async def send(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        return await super().send(method, path, body, **self._authorization, **headers)

    def identify(self, caller: str) -> dict[str, str]:
        user, _, machine = caller.rpartition("@")
        if token := self.tokens.get(machine):
            self._authorization = {"Authorization": f"Bearer {token}"}
        provenance = JobProvenance(
            machine=machine,
            user=user or "root",
            is_crontab=self.is_crontab,
            description=self.description,
        )
        return encode_provenance_headers(provenance)

    async def begin(self, time: str = "", caller: str = "web-1", job: str = "job", **fields) -> Any:
        if time:
            self.set_time(time)
        body = {"owner": caller.encode().hex(), "timeout": 300, "schedule": self.schedule}
        return await self.send("POST", f"locks/{job}", body | fields, **self.identify(caller))

    async def cron(self, time: str, callers: str = "web-1", code: int = 0, **fields) -> None:
        for caller in callers.split():
            if "token" in (grant := await self.begin(time, caller, **fields)):
                await self.finish(grant, f"exitCode={code}")

    async def extend(self, grant: Any, seconds: int) -> Any:
        """Let a run go on for so long, with an extension every 100 seconds."""
        for _ in range(seconds // 100):
            await asyncio.sleep(100)
            grant = await self.send("PUT", f"locks/job/{grant['token']}", {"timeout": 300})
        return grant

    async def play(self, outcomes: str, minute: int = 1, **fields) -> None:
        """Play a minute after 03:00 for each of ``s`` (success), ``F`` (failure) and ``-``."""
        for offset, outcome in enumerate(outcomes):
            if outcome != "-":
                await self.cron(at(3, minute + offset), code=int(outcome == "F"), **fields)

    async def block(self) -> Any:
        """Let a person hold the job's lock."""
        return await self.start(owner="anna")

    async def pause(self, time: str, seconds: int) -> None:
        self.set_time(time)
        await self.send("PUT", "jobs/job/pause", {"for": seconds})

    def read_status(self) -> JobStatus:
        table = self.node.replica.table
        return compute_job_status(table, table.results.runs.items["job"], self.node.clock.wall_ms())

    async def register(self, time: str, caller: str = "web-1", **fields) -> None:
        self.set_time(time)
        body = {"owner": "cron", "schedule": self.schedule, **fields}
        assert await self.send("PUT", "jobs/job", body, **self.identify(caller)) is None

    async def leave(self, time: str, machine: str, **fields) -> None:
        if time:
            self.set_time(time)
        body = {"owner": "cron", "machine": machine, **fields}
        assert (await self.send("POST", "jobs/job/leave", body, **self.identify(machine)))["left"]

    async def check(self, time: str = "", **query) -> list[str]:
        """Return the causes that a notifier is told."""
        self.body = await self.reader.read(time, **query)
        return [change["finding"]["cause"] for change in self.body["changes"]]

    @property
    def told(self) -> Any:
        (change,) = self.body["changes"]
        return change["finding"]

    async def causes(self, time: str = "") -> list[str]:
        """Return the causes in the job's findings, and check that the cached list agrees."""
        job = await self.show(time)
        listed = next(x for x in (await self.list())["jobs"] if x["resource"] == "job")
        assert [x["cause"] for x in listed["findings"]] == [x["cause"] for x in job["findings"]]
        return [one["cause"] for one in job["findings"]]


async def watch(schedule: str, callers: str = "web-1", node: Node | None = None) -> JobMachines:
    """Return a job that has succeeded three times, last at 03:00, and that a notifier has seen."""
    site, step_h = JobMachines(schedule, node), {MINUTELY: 1 / 60, HOURLY: 1, DAILY: 24}[schedule]
    for steps in (2, 1, 0):
        await site.cron(at(3 - steps * step_h), callers)
    assert await site.check(at(3, 0.1)) == []
    return site
