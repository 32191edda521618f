"""Scheduled jobs at the API of one node whose wall clock the test sets."""

import asyncio
from datetime import datetime
from itertools import cycle
from typing import Any
from urllib.parse import quote, urlencode

from gorilla.api.app import Api
from gorilla.wire.times import datetime_to_ms
from tests.support.api.direct import make_request
from tests.support.api.server import ApiResponse, dependencies
from tests.support.service.node import Node


def wall_ms(text: str) -> int:
    """Parse a time like ``2027-03-01 22:00``; it is UTC unless it has an offset."""
    moment = datetime.fromisoformat(text)
    return datetime_to_ms(moment if moment.tzinfo else datetime.fromisoformat(f"{text}Z"))


class JobApi:
    def __init__(self, node: Node | None = None, **changes: Any) -> None:
        self.node = node or Node()
        self._api = Api(dependencies(self.node, **changes))

    def set_time(self, text: str) -> None:
        """Set the wall clock, which does not age leases."""
        self.node.clock.wall_step_ms += wall_ms(text) - self.node.clock.wall_ms()

    async def send(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        request = make_request(method, f"/api/v1/{path}", body)
        request.headers.update({name.replace("_", "-"): text for name, text in headers.items()})
        response = await self._api.handle(request)
        return ApiResponse(response.status, {}, response.content).json if response.content else None

    async def start(self, locks: str | list[str] = "job", period: int = 0, **fields: Any) -> Any:
        """Request a lock or a group, and return the grant or the problem."""
        body = {"owner": "cron", "timeout": 600, **fields}
        headers = {"Gorilla_Period": str(period)} if period else {}
        if isinstance(locks, str):
            return await self.send("POST", f"locks/{quote(locks, safe='')}", body, **headers)
        return await self.send("POST", "locks", body | {"resources": locks}, **headers)

    async def finish(self, grant: Any, query: str = "exitCode=0") -> None:
        if "group" in grant:
            path = f"groups/{grant['group']}"
        else:
            path = f"locks/{quote(grant['resource'], safe='')}/{grant['token']}"
        assert await self.send("DELETE", f"{path}?{query}") is None

    async def run(self, at: str, locks: str | list[str] = "job", code: int = 0, **fields) -> str:
        """Start a job at a time; return ``ran``, or the code of the refusal."""
        self.set_time(at)
        response = await self.start(locks, **fields)
        if "code" in response:
            return response["code"]
        await self.finish(response, f"exitCode={code}")
        return "ran"

    async def show(self, at: str = "", lock: str = "job") -> Any:
        """Return a job, and check that the list, which caches states, agrees."""
        if at:
            self.set_time(at)
        job = await self.send("GET", f"jobs/{quote(lock, safe='')}")
        listed = {one["resource"]: one for one in (await self.list(prefix=lock))["jobs"]}
        assert listed.get(lock, {}).get("state") == job.get("state")
        return job

    async def state(self, at: str = "", lock: str = "job") -> str:
        job = await self.show(at, lock)
        return job["state"] + (", overrun" if job["overrun"] else "")

    async def list(self, **query: Any) -> Any:
        return await self.send("GET", f"jobs?{urlencode(query)}")


class ChangeReader:
    """Reads the changes of jobs as a notifier does, from one API after the other."""

    def __init__(self, *apis: JobApi) -> None:
        self._apis = cycle(apis)
        self.since_ms: int | None = None

    async def read(self, at: str = "", **query: Any) -> Any:
        api = next(self._apis)
        if at:
            api.set_time(at)
        await asyncio.sleep(0.002)  # the period ends just before the request
        since = {} if self.since_ms is None else {"since": self.since_ms}
        body = await api.send("GET", f"job-changes?{urlencode(since | query)}")
        self.since_ms = body["untilMs"]
        return body

    async def kinds(self, at: str = "") -> list[str]:
        return [change["kind"] for change in (await self.read(at))["changes"]]
