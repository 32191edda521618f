"""An hourly job whose starts say which machine and user they come from."""

from typing import Any

from msgspec.structs import replace

from gorilla.domain.state.results import RunHistory, Starter
from gorilla.wire.job_provenance import JobProvenance, encode_provenance_headers
from tests.support.api.jobs import JobApi
from tests.support.domain.builders import entry
from tests.support.service.node import Node

HOURLY = "0 * * * *"


def at(hour: int, rest: str = "00:00") -> str:
    return f"2027-03-{1 + hour // 24:02} {hour % 24:02}:{rest}"


def headers_of(caller: str, description: str | None = None) -> dict[str, str]:
    """Return the headers of a caller like ``web-1`` or ``ann@web-1``."""
    user, _, machine = caller.rpartition("@")
    provenance = JobProvenance(machine=machine, user=user or "root", description=description)
    return encode_provenance_headers(provenance)


def raise_to_6(node: Node) -> None:
    table = node.replica.table
    table.apply(replace(entry(table.now_ms), raises_to=6))


class MachineApi(JobApi):
    @property
    def runs(self) -> RunHistory:
        return self.node.replica.table.results.runs.items["job"]

    @property
    def starters(self) -> dict[str, Starter]:
        (schedule,) = self.runs.schedules
        return {one.machine: one for one in schedule.starters}

    async def start_as(self, caller: str, when: str, *, by_hand: bool = False, **fields) -> Any:
        """Start the job, and let a run succeed; return the grant or the problem."""
        self.set_time(when)
        headers = headers_of(caller, fields.pop("description", None))
        headers |= {"Gorilla-Start": "explicit"} if by_hand else {}
        body = {"owner": "cron", "timeout": 600, "schedule": HOURLY, **fields}
        response = await self.send("POST", "locks/job", body, **headers)
        if "token" in response:
            await self.finish(response)
        return response

    async def start_hourly(self, hours: range, *callers: str) -> None:
        for hour in hours:
            for caller in callers:
                await self.start_as(caller, at(hour))

    async def register(self, caller: str, when: str, **fields) -> Any:
        self.set_time(when)
        headers = headers_of(caller, fields.pop("description", None))
        body = {"owner": "cron", "schedule": HOURLY, **fields}
        return await self.send("PUT", "jobs/job", body, **headers)

    async def leave(self, caller: str, when: str = "", **fields) -> Any:
        if when:
            self.set_time(when)
        body = {"owner": "cron", "machine": caller.rpartition("@")[2], **fields}
        return await self.send("POST", "jobs/job/leave", body, **headers_of(caller))
