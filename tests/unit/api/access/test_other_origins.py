"""A page of another origin can't change anything without a CORS preflight."""

import re

import pytest

from tests.support.api.server import membership_api, running_api, send_raw

BODY = '{"owner":"page","timeout":30}'
FOREIGN = "Origin: http://other.example"
JSON = "Content-Type: application/json"


async def post(port: int, path: str, *headers: str, body: str = BODY):
    lines = [f"POST {path} HTTP/1.1", "Host: node:4000", f"Content-Length: {len(body)}", *headers]
    return await send_raw(port, "\r\n".join([*lines, "", body]).encode())


async def test_every_post_that_writes_refuses_another_origin():
    async with membership_api() as api:
        routes = [route for route in api.api.router.routes if route.method == "POST"]
        for route in routes:
            response = await post(
                api.port, re.sub(r"\{\w+\}", "a", route.template), FOREIGN, body=""
            )
            assert (response.status == 403) == route.writes, route.operation_id

        assert len(routes) > 10
        assert api.node.proposals.counts.submitted == 0


@pytest.mark.parametrize(
    "headers",
    [
        [FOREIGN],
        ["Origin: null"],
        ["Origin: http://node:4001"],
        ["Origin: http://node:4000", "Sec-Fetch-Site: cross-site"],
        [FOREIGN, "Sec-Fetch-Site: same-site"],
        [FOREIGN, "Content-Type: text/plain; application/json"],
        [FOREIGN, "Content-Type: application/json;,text/plain"],
        [FOREIGN, "Content-Type: text/ping"],
        [FOREIGN, "Authorization: Basic YTpi"],  # a browser adds a proxy's password by itself
    ],
    ids=str,
)
async def test_a_write_from_another_origin_without_a_preflight_is_refused(headers):
    async with running_api() as api:
        response = await post(api.port, "/api/v1/locks/db", *headers)

        assert (response.status, response.json["code"]) == (403, "forbidden")
        assert JSON in response.json["detail"]
        assert api.node.replica.table.lease("db") is None


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param([], id="a program"),
        pytest.param(["Sec-Fetch-Mode: cors"], id="Node.js"),
        pytest.param(["Origin: http://node:4000"], id="the same origin"),
        pytest.param([FOREIGN, "Sec-Fetch-Site: same-origin"], id="a proxy rewrites Host"),
        pytest.param([FOREIGN, JSON], id="a proxy rewrites Host, without TLS"),
        pytest.param([FOREIGN, "Sec-Fetch-Site: cross-site", f"{JSON}; charset=utf-8"], id="CORS"),
        pytest.param([FOREIGN, "Authorization: Bearer a"], id="CORS with a token"),
        pytest.param([FOREIGN, "Idempotency-Key: a"], id="CORS with a key"),
    ],
)
async def test_other_writes_are_served(headers):
    async with running_api() as api:
        assert (await post(api.port, "/api/v1/locks/db", *headers)).status == 200
