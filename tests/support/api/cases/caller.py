"""The client and the assertions that the API cases use; ``catalogue.py`` lists the cases."""

import itertools
import re
import secrets
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote

import aiohttp

from gorilla.wire.problems import PROBLEMS, ProblemCode
from gorilla.wire.times import format_timestamp
from tests.support.api.server import ApiResponse, ask

Case = Callable[[aiohttp.ClientSession, str], Awaitable[None]]

CASES: list[Case] = []

LOCK_FIELDS = {
    "id", "owner", "resource", "token", "timeout", "metadata", "createdAt", "updatedAt",
    "expireAt", "fencingToken", "createdAtMs", "updatedAtMs", "expireAtMs",
}  # fmt: skip
TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")

_numbers = itertools.count()


def case(function: Case) -> Case:
    CASES.append(function)
    return function


class Caller:
    """An HTTP session to one node, with a lock name that no other case uses."""

    def __init__(self, session: aiohttp.ClientSession, base_url: str) -> None:
        self._session = session
        self._base_url = base_url
        self.resource = f"case-{secrets.token_hex(4)}-{next(_numbers)}"

    async def ask(self, method: str, path: str, **options: Any) -> ApiResponse:
        if "json" not in options:
            # By default, aiohttp would send bytes as application/octet-stream.
            options.setdefault("skip_auto_headers", ["Content-Type"])
        answered = await ask(self._session, self._base_url, method, path, **options)
        assert answered.headers["x-request-id"]
        assert answered.headers["x-gorilla-node"]
        if "json" in answered.headers.get("content-type", "") and answered.content:
            expect_milliseconds(answered.json)
        return answered

    def path(self, token: str | None = None, resource: str | None = None) -> str:
        path = "/api/v1/locks/" + quote(resource or self.resource, safe="")
        return path if token is None else f"{path}/{quote(token, safe='')}"

    async def acquire(
        self, body: Any = None, resource: str | None = None, **options: Any
    ) -> ApiResponse:
        if "data" not in options:
            options["json"] = {"owner": "anna", "timeout": 30} if body is None else body
        return await self.ask("POST", self.path(resource=resource), **options)

    async def held(self, resource: str | None = None, **fields: Any) -> dict[str, Any]:
        body = {"owner": "anna", "timeout": 30, **fields}
        return expect_lock(await self.acquire(body, resource))

    async def release(self, token: str, resource: str | None = None) -> ApiResponse:
        return await self.ask("DELETE", self.path(token, resource))

    async def status(self, token: str, resource: str | None = None) -> ApiResponse:
        return await self.ask("GET", self.path(token, resource))

    async def extend(self, token: str, body: Any = None, **options: Any) -> ApiResponse:
        if "data" not in options:
            options["json"] = {"timeout": 60} if body is None else body
        return await self.ask("PUT", self.path(token), **options)


def expect_milliseconds(told: Any) -> None:
    """Assert that every timestamp in a body has a matching field in milliseconds."""
    if isinstance(told, list):
        for one in told:
            expect_milliseconds(one)
    if isinstance(told, dict):
        for name in told.keys() - {"metadata", "examples"}:
            if isinstance(told[name], str) and TIMESTAMP.fullmatch(told[name]):
                assert format_timestamp(told[f"{name}Ms"]) == told[name]
            expect_milliseconds(told[name])


def expect_lock(answered: ApiResponse, status: int = 200) -> dict[str, Any]:
    assert answered.status == status, answered
    assert answered.headers["content-type"] == "application/json"
    lock = answered.json
    assert isinstance(lock, dict)
    assert set(lock) - {"repeated"} == LOCK_FIELDS
    assert lock.get("repeated", True) is True
    assert lock["fencingToken"] == lock["id"]
    assert all(TIMESTAMP.fullmatch(lock[name]) for name in ("createdAt", "updatedAt", "expireAt"))
    return lock


def expect_problem(answered: ApiResponse, code: ProblemCode) -> dict[str, Any]:
    assert answered.status == PROBLEMS[code].status, answered
    assert answered.headers["content-type"] == "application/problem+json"
    problem = answered.json
    assert isinstance(problem, dict)
    assert problem["code"] == code
    assert problem["status"] == answered.status
    assert problem["title"] == PROBLEMS[code].title
    assert problem["type"]
    assert problem["detail"] == problem["errorMessage"]
    assert problem["requestId"] == answered.headers["x-request-id"]
    return problem


def expect_bad_fields(answered: ApiResponse, *fields: str) -> None:
    problem = expect_problem(answered, ProblemCode.INVALID_REQUEST)
    assert [error["field"] for error in problem["errors"]] == list(fields)
    assert all(error["message"] for error in problem["errors"])


def seconds_between(earlier: str, later: str) -> float:
    points = (datetime.fromisoformat(text).replace(tzinfo=UTC) for text in (earlier, later))
    first, second = points
    return (second - first).total_seconds()
