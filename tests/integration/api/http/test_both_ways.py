"""Generated requests get the same answers the shorter way and aiohttp's."""

import asyncio
import random
import re

import pytest
import uvloop

from tests.support.api.server import RawAnswer, RunningApi, running_api, send_raw

LONG_WAY = "Connection: keep-alive, x"
"""What makes a request one for aiohttp, and means nothing else."""

NAMES = ("a", "b", "a%2Fb", "a%2fb", "%C3%A4", "x+y", "a;b", "..", "%2E%2E", "%00", "%zz", "a#b")
ODD_NAMES = ('a"b', "a|b", "a\\b", "a{b}", "a^b", "a`b", "<x>", "a" * 300, "a:b@c,d=e&f", "%7F")
PLACES = (
    *("/locks/{name}", "/locks/{name}/{token}") * 4,
    *("/locks", "/locks/{name}/explain", "/locks/{name}/a/b", "/locksmith", "/locks/", "/locks//x"),
    *("/sessions", "/sessions/{token}", "/batch", "/batch/"),
)
SENSIBLE = (
    ("POST", "/locks/a", b'{"owner":"anna","timeout":30}'),
    ("POST", "/locks/a", b'{"owner":"bert","timeout":30}'),
    ("PUT", "/locks/a/{token}", b'{"timeout":60}'),
    ("GET", "/locks/a/{token}", b""),
    ("DELETE", "/locks/a/{token}", b""),
)
QUERIES = ("", "", "", "?", "?a=b", "?limit=1", "?limit=x", "?limit=1&limit=2", "?%zz", "#f")
HEADERS = (
    *("X-Request-Id: abc", "x-request-id: a b", "X-REQUEST-ID:", "X-Request-Id: a\tb"),
    *("Idempotency-Key: k1", "idempotency-key:  k2 ", "IDEMPOTENCY-KEY:"),
    *("Content-Type: application/json", "CONTENT-TYPE: APPLICATION/JSON", "Content-Type:"),
    *("Content-Type: text/plain", "Content-Type: application/x+json", "Content-Encoding: gzip"),
    *("Accept: text/html", "If-None-Match: *", "Range: bytes=0-1", "x_y.z!: ~", "TE: trailers"),
    *("Forwarded: for=x", "Keep-Alive: timeout=5", "Authorization: Bearer x", "Date: x"),
)
BODIES = (
    *(b'{"owner":"anna","timeout":30}', b'{"owner":"bert","timeout":9}', b'{"timeout":60}') * 3,
    *(b"{", b"", b"[]", b"null", b"\xff", b'{"owner":"anna","timeout":0}', b'{"ttl":5}'),
    *(
        b' {"owner":"anna","timeout":30}\r\n\r\n',
        b'{"resources":["a","b"],"owner":"o","timeout":5}',
    ),
)
CHANGING = re.compile(r'"token":"[^"]*"|[0-9a-f]{12}-[0-9a-f]+|[\d.:]+|"estimate".*')
"""Secrets, request ids, times, and what follows from them: no two moments have the same."""


def generated(dice: random.Random) -> tuple[str, list[str], bytes]:
    """Return a request's line, without its version, its headers, and its body."""
    if dice.random() < 0.3:
        method, path, body = dice.choice(SENSIBLE)
    else:
        method = dice.choice(("GET", "POST", "PUT", "DELETE"))
        name = dice.choice(dice.choice((NAMES[:2], NAMES, ODD_NAMES)))
        path = dice.choice(PLACES).replace("{name}", name) + dice.choice(QUERIES)
        body = b"" if method == "GET" else dice.choice(BODIES)
    headers = dice.sample(HEADERS, dice.choice((0, 0, 1, 3)))
    headers += [dice.choice(("Host: x", "host: x", "HOST:"))]
    headers += [f"{dice.choice(('Content-Length', 'content-length'))}: {len(body)}"]
    headers += [f"X-{number}: 1" for number in range(dice.choice((0,) * 20 + (90, 120)))]
    dice.shuffle(headers)
    return f"{method} /api/v1{path}", headers, body


async def answered(
    api: RunningApi, token: str, line: str, headers: list[str], body: bytes
) -> RawAnswer:
    head = "\r\n".join([f"{line.replace('{token}', token)} HTTP/1.1", *headers])
    return await send_raw(api.port, f"{head}\r\n\r\n".encode() + body)


def lasting(answer: RawAnswer) -> tuple[int, dict[str, str], str]:
    headers = {name: CHANGING.sub("", value) for name, value in answer.headers.items()}
    del headers["date"]
    headers.pop("content-length", None)
    return answer.status, headers, CHANGING.sub("", answer.content.decode())


async def compared(dice: random.Random) -> set[int]:
    """Compare answers to some hundred requests; return which statuses they had."""
    tokens = ["none", "none"]
    seen: set[int] = set()
    async with running_api() as one, running_api() as other:
        for _ in range(400):
            line, headers, body = generated(dice)
            plain = await answered(one, tokens[0], line, headers, body)
            long = await answered(other, tokens[1], line, [*headers, LONG_WAY], body)
            assert lasting(plain) == lasting(long), (line, headers, body)
            seen.add(plain.status)
            if plain.status == 200 and plain.json.get("resource") == "a":
                tokens = [one_of.json.get("token", "none") for one_of in (plain, long)]
    return seen


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.in_turn("seed")
def test_generated_requests_get_the_same_answers_both_ways(seed) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        assert runner.run(compared(random.Random(seed))) >= {200, 204, 400, 404, 405, 409, 415}
