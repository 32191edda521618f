"""Requests that go straight to the API of a node, without a socket: they work on virtual time."""

import asyncio
from types import SimpleNamespace
from typing import Any

import msgspec
from multidict import CIMultiDict

from gorilla.api.app import Api
from tests.support.api.server import ApiResponse, dependencies
from tests.support.service.node import Node


def make_request(method: str, target: str, body: object = None, key: str | None = None) -> Any:
    return SimpleNamespace(
        method=method,
        target=target,
        headers=CIMultiDict({} if key is None else {"Idempotency-Key": key}),
        body=b"" if body is None else msgspec.json.encode(body),
        request_id="direct",
        address=lambda: "",
        is_disconnected=lambda: False,
        admit_acquire=lambda may_wait: None,
        disconnect_future=lambda: asyncio.get_running_loop().create_future(),
    )


async def ask(
    node: Node, method: str, path: str, key: str | None = None, **body: Any
) -> ApiResponse:
    """Send a request for a path below /api/v1/."""
    request = make_request(method, f"/api/v1/{path}", body or None, key)
    answer = await Api(dependencies(node)).handle(request)
    headers = {name.lower(): value for name, value in answer.more_headers}
    return ApiResponse(answer.status, headers, answer.content)


async def request_json(node: Node, method: str, path: str, **body: Any) -> Any:
    """Send a request, assert that it succeeds, and return its JSON body."""
    answer = await ask(node, method, path, **body)
    assert answer.status < 300, answer
    return answer.json if answer.content else None
