"""Sends the shipped client's requests with common HTTP libraries."""

import http.client
from typing import Any

import aiohttp
import msgspec

from tests.support.costs.requests import Request


def exchange(connection: http.client.HTTPConnection, request: Request) -> Any:
    """Send a request that must succeed, and return its decoded response."""
    connection.request(request.method, request.target, request.body, request.headers)
    response = connection.getresponse()
    content = response.read()
    assert response.status in {200, 204}, content
    return msgspec.json.decode(content) if content else None


async def send(session: aiohttp.ClientSession, request: Request, url: str = "") -> tuple[int, Any]:
    """Send a request to ``url`` or the session's; return the status and the decoded response."""
    async with session.request(
        request.method, url + request.target, data=request.body, headers=request.headers
    ) as response:
        content = await response.read()
        return response.status, msgspec.json.decode(content) if content else None
