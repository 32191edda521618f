"""The shipped load balancer configurations, in the real programs, before misbehaving fake nodes."""

import asyncio
import json
import re
import subprocess
import time

import aiohttp
import pytest

from gorilla.api.declaration import RouteGroup
from gorilla.api.http.capacity import FILES_MAX, plan_capacity
from gorilla.api.routes.cluster import TAKE_SNAPSHOT_S_MAX
from gorilla.client.core.retry import AUTH_FAILURE_COUNT_HEADER
from gorilla.client.settings import ATTEMPT_TIMEOUT_S_DEFAULT, LONG_POLL_S_DEFAULT
from gorilla.config import load_config
from gorilla.wire.membership import CHANGE_S_MAX
from tests.support import needs
from tests.support.api.server import send_raw
from tests.support.network.balanced import DEADLINE_S, FLOOD_BYTES, HEARTBEAT_S, balancing, silent
from tests.support.network.balancers import HAPROXY, NGINX
from tests.support.tree import ROOT

SHORT_S = 1
"""The shortened timeout that tests give the balancer, for clients and nodes."""

SHORTENED_TIMEOUTS = {
    HAPROXY: ("timeout server 15s\n", "timeout client 60s\n"),
    NGINX: ("proxy_read_timeout 15s;",),
}
SETTINGS = {
    HAPROXY: (
        r"timeout server (\d+)s",
        r"set-timeout server (\d+)s",
        r"timeout http-keep-alive (\d+)s",
        r"fd-hard-limit (\d+)",
    ),
    NGINX: (
        r"proxy_read_timeout (\d+)s",
        r"@patient \{\s+proxy_read_timeout (\d+)s",
        r"upstream gorilla \{.*?keepalive_timeout (\d+)s",
        r"worker_connections (\d+)",
    ),
}
"""Patterns for the response timeout, long response timeout, idle timeout and limit of sockets."""

DISCONNECT_S_MAX = 4
"""Less than HAProxy's ``timeout client-fin``, which would also close the connection."""

WAITS_S = 2.5
LONG = "x" * 20_000


@pytest.fixture(params=[HAPROXY, NGINX], ids=lambda shipped: shipped.program)
def shipped(request):
    return request.param


@pytest.fixture
async def balanced(shipped, tmp_path):
    async with balancing(shipped, shipped.text(), tmp_path) as made:
        yield made


@pytest.fixture
def short_s():
    return SHORT_S


@pytest.fixture
async def short_timeouts(shipped, short_s, tmp_path):
    """A balancer whose timeouts of 15 s and 60 s are shortened to ``short_s``."""
    text = shipped.text()
    for setting in SHORTENED_TIMEOUTS[shipped]:
        assert text.count(f"    {setting}") == 1
        text = text.replace(setting, re.sub(r"\d+s", f"{short_s}s", setting))
    async with balancing(shipped, text, tmp_path) as made:
        yield made


async def statuses_from_slow_node(balanced, *requests, takes_s=WAITS_S):
    """Send requests concurrently to a slow node; return the statuses."""
    await balanced.start_nodes(1)
    balanced.nodes[0].takes_s = takes_s

    async def status_of(method, path, body):
        async with balanced.session.request(method, balanced.url + path, json=body) as answer:
            problem = await answer.json(content_type=None)
        assert answer.status == 200 or problem["code"] == "outcome_unknown"
        return answer.status

    return await asyncio.gather(*(status_of(*request) for request in requests))


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
async def test_write_without_a_response_is_not_retried(balanced, method):
    await balanced.start_nodes(3)
    for node in balanced.nodes:
        node.answers = False

    status, problem, headers = await balanced.ask(
        method, "/api/v1/locks/a", **{"X-Request-Id": "q"}
    )

    assert balanced.asked() == [(method, "/api/v1/locks/a", "q")]
    assert (status, problem["status"], problem["code"]) == (504, 504, "outcome_unknown")
    assert problem["requestId"] == "q"
    assert headers["Content-Type"] == "application/problem+json"


async def test_request_id_is_derived_from_the_traceparent_header(balanced):
    await balanced.start_nodes(1)
    trace = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7"

    await balanced.ask("GET", "/a", traceparent=f"00-{trace}-01")
    await balanced.ask("GET", "/b", traceparent=f"00-{trace}-01", **{"X-Request-Id": "mine"})
    await balanced.ask("GET", "/c", traceparent="00-no-trace-01")

    first, second, third = (request_id for _, _, request_id in balanced.asked())
    assert (first, second) == (trace, "mine")
    assert len(third) >= 32


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
async def test_write_without_a_response_on_a_keep_alive_connection_is_not_retried(balanced, method):
    await balanced.start_nodes(3)
    reader, writer = await asyncio.open_connection("127.0.0.1", balanced.port)
    head = "HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n"
    writer.write(f"{method} /first {head}\r\n".encode())
    assert b"200 OK" in await reader.readuntil(b"\r\n\r\n{}")
    for node in balanced.nodes:
        node.answers = False

    writer.write(f"{method} /second {head}Connection: close\r\n\r\n".encode())
    async with asyncio.timeout(DEADLINE_S):
        await reader.read()

    assert sorted(path for _, path, _ in balanced.asked()) == ["/first", "/second"]
    writer.close()
    await writer.wait_closed()


async def test_balancer_returns_503_no_quorum_without_a_ready_node(balanced):
    await balanced.until(503)

    status, problem, headers = await balanced.ask("POST", "/api/v1/locks/a")

    assert (status, problem["code"], headers["Retry-After"]) == (503, "no_quorum", "1")


@pytest.mark.parametrize("shipped", [HAPROXY], ids=["haproxy"])
async def test_requests_are_still_forwarded_when_all_health_checks_time_out(balanced):
    await balanced.start_nodes(3)
    for node in balanced.nodes:
        node.ready_takes_s = 0.6
    async with asyncio.timeout(DEADLINE_S):
        while sum(node.late_checks for node in balanced.nodes) < 12:
            await asyncio.sleep(0.02)

    answers = [await balanced.ask("POST", f"/api/v1/locks/{number}") for number in range(10)]

    assert [status for status, _, _ in answers] == [200] * 10


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
async def test_node_that_refuses_connections_is_skipped_immediately(balanced, method):
    await balanced.start_nodes(3)
    await balanced.nodes[0].runner.cleanup()

    answers = [await balanced.ask(method, f"/api/v1/locks/{number}") for number in range(10)]

    assert [status for status, _, _ in answers] == [200] * 10
    assert len(balanced.asked()) == 10


async def test_unreachable_machine_delays_a_request_only_briefly(shipped, tmp_path):
    unnoticed = shipped.text().replace(" fall 2 ", " fall 1000 ")
    async with balancing(shipped, unnoticed, tmp_path) as balanced:
        await balanced.start_nodes(3)
        async with asyncio.timeout(DEADLINE_S):
            while not balanced.nodes[0].asked:
                await balanced.ask("POST", "/api/v1/locks/a")
        await balanced.nodes[0].runner.cleanup()
        with silent(balanced.ports[0]):
            began_s = time.monotonic()
            asked = (balanced.ask("POST", "/api/v1/locks/a") for _ in range(9))
            answers = await asyncio.gather(*asked)
            took_s = time.monotonic() - began_s

    assert [status for status, _, _ in answers] == [200] * 9
    assert 0.4 < took_s < DEADLINE_S, "without a connect timeout, it takes a minute or more"


async def test_balancer_announces_its_own_idle_timeout_to_clients(balanced, shipped):
    await balanced.start_nodes(1)
    idle_s = re.findall(r"(?:timeout http-keep-alive|keepalive_timeout) (\d+)s", shipped.text())[-1]

    async with aiohttp.ClientSession() as session, session.get(f"{balanced.url}/a") as response:
        assert response.headers.getall("Keep-Alive", []) == [f"timeout={idle_s}"]


async def test_encoded_slash_is_forwarded_unchanged_with_a_request_id(balanced):
    await balanced.start_nodes(1)

    async with aiohttp.ClientSession() as session:
        path = aiohttp.client.URL(f"{balanced.url}/api/v1/locks/team%2Fa", encoded=True)
        async with session.post(path) as answer:
            assert answer.status == 200

    ((_, path, request_id),) = balanced.asked()
    assert path == "/api/v1/locks/team%2Fa"
    assert len(request_id) >= 32


async def test_waiting_acquires_get_the_long_timeout(short_timeouts):
    routes = [
        route for subject in RouteGroup.__subclasses__() for route in subject.declared_routes()
    ]
    waits = [
        (route.method, route.template.format(resource="a"), {"owner": "o", "wait": 30})
        for route in routes
        if "wait" in route.rules
    ]
    assert len(waits) >= 3
    waits += [
        ("POST", "/api/v1/locks/a", {"owner": "o", "timeout": 9, "wait": "1.5"}),
        ("POST", "/api/v1/locks", {"resources": ["a", "b"], "owner": "o", "wait": 0.5}),
        ("POST", "/api/v1/locks/a", {"metadata": [LONG], "owner": "o", "wait": 30}),
        ("POST", "/api/v1/locks/a", {"metadata": [LONG], "owner": "o"}),
    ]

    assert await statuses_from_slow_node(short_timeouts, *waits) == [200] * len(waits)
    assert len(short_timeouts.asked()) == len(waits)


async def test_membership_changes_and_snapshots_get_the_long_timeout(short_timeouts):
    changes = [
        ("POST", "/api/v1/cluster/members?timeout=300", {"name": "n4"}),
        ("PUT", "/api/v1/cluster/members/n4", {"peer": "10.0.0.8:4100"}),
        ("DELETE", "/api/v1/cluster/members/n4", None),
        ("POST", "/api/v1/cluster/leader", None),
        ("DELETE", "/api/v1/cluster/members/n4/drain", None),
        ("POST", "/api/v1/snapshots", None),
    ]

    assert await statuses_from_slow_node(short_timeouts, *changes) == [200] * len(changes)
    assert len(short_timeouts.asked()) == len(changes)


@pytest.mark.parametrize("shipped", [HAPROXY], ids=["haproxy"])
async def test_haproxy_gives_a_non_waiting_acquire_the_short_timeout(
    short_timeouts,
):
    acquire = ("POST", "/api/v1/locks/a", {"owner": "wait", "timeout": 9})

    assert await statuses_from_slow_node(short_timeouts, acquire, takes_s=DEADLINE_S) == [504]


async def test_other_requests_get_the_short_timeout(short_timeouts):
    quick = [
        ("POST", "/api/v1/sessions", {"owner": "o", "wait": 30}),
        ("PUT", "/api/v1/locks/a/t", {"timeout": 9, "wait": 30}),
        ("GET", "/api/v1/locks/wait", None),
        ("GET", "/api/v1/cluster", None),
        ("GET", "/api/v1/snapshots", None),
    ]

    statuses = await statuses_from_slow_node(short_timeouts, *quick, takes_s=DEADLINE_S)

    assert statuses == [504] * len(quick)


def test_haproxy_accepts_its_configuration_without_warnings(tmp_path):
    path = HAPROXY.write(HAPROXY.text(), tmp_path, 4080, ())
    command = [needs.program("haproxy"), "-c", "-dW", "-f", path]

    checked = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert checked.returncode == 0, checked.stderr


async def test_disconnect_of_a_waiting_client_reaches_the_node_immediately(balanced):
    await balanced.start_nodes(1)
    (node,) = balanced.nodes
    node.takes_s = DEADLINE_S
    body = json.dumps({"owner": "o", "timeout": 9, "wait": 60}).encode()
    _, writer = await asyncio.open_connection("127.0.0.1", balanced.port)
    writer.write(b"POST /api/v1/locks/a HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n")
    writer.write(b"Content-Length: %d\r\n\r\n%b" % (len(body), body))
    async with asyncio.timeout(DEADLINE_S):
        while not node.asked:
            await asyncio.sleep(0.01)
    assert node.gone == 0

    writer.close()
    await writer.wait_closed()

    async with asyncio.timeout(DISCONNECT_S_MAX):
        while not node.gone:
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("short_s", [3])  # a busy machine delays heartbeats
async def test_event_stream_stays_open_on_heartbeats_and_closes_with_the_client(
    short_timeouts, short_s
):
    await short_timeouts.start_nodes(1)
    (node,) = short_timeouts.nodes
    stream = await short_timeouts.session.get(f"{short_timeouts.url}/api/v1/events")
    for _ in range(int(2 * short_s / HEARTBEAT_S)):
        async with asyncio.timeout(short_s):
            assert await stream.content.readuntil(b"\n\n") == b": still here\n\n"
    assert node.gone == 0

    stream.close()

    async with asyncio.timeout(DISCONNECT_S_MAX):
        while not node.gone:
            await asyncio.sleep(0.01)


async def test_balancer_does_not_buffer_events_for_a_stalled_client(balanced):
    await balanced.start_nodes(1)
    (node,) = balanced.nodes
    node.piece, node.pause_s = b":" + b"x" * 65_533 + b"\n\n", 0
    _, writer = await asyncio.open_connection("127.0.0.1", balanced.port, limit=1)
    writer.write(b"GET /api/v1/events HTTP/1.1\r\nHost: x\r\n\r\n")

    async with asyncio.timeout(DEADLINE_S):
        sent_bytes = -1
        while node.sent_bytes != sent_bytes or not sent_bytes:
            sent_bytes = node.sent_bytes
            await asyncio.sleep(0.5)

    assert sent_bytes < FLOOD_BYTES
    writer.transport.abort()


async def test_only_event_streams_are_retried_on_another_node_after_a_503(balanced):
    await balanced.start_nodes(2)
    balanced.nodes[0].status = 503

    for _ in range(6):
        async with balanced.session.get(f"{balanced.url}/api/v1/events") as stream:
            assert stream.status == 200
    assert balanced.nodes[0].asked

    for method, path in (("POST", "/api/v1/locks/a"), ("GET", "/api/v1/locks/a")):
        for node in balanced.nodes:
            node.asked.clear()
        answers = [await balanced.ask(method, path) for _ in range(6)]
        assert 503 in [status for status, _, _ in answers]
        assert len(balanced.asked()) == 6


async def test_haproxy_picks_the_node_by_the_auth_failure_count_header(tmp_path):
    async with balancing(HAPROXY, HAPROXY.text(), tmp_path) as balanced:
        await balanced.start_nodes(2)
        async with asyncio.timeout(DEADLINE_S):
            while not all(node.asked for node in balanced.nodes[:2]):
                await balanced.ask("GET", "/3")

        for denials in "112223":
            status, _, _ = await balanced.ask(
                "GET", f"/{denials}", **{AUTH_FAILURE_COUNT_HEADER: denials}
            )
            assert status == 200  # also if the third node is down

    first, second = ({path for _, path, _ in node.asked} - {"/3"} for node in balanced.nodes[:2])
    assert (first, second) == ({"/1"}, {"/2"})


def test_reload_grace_period_exceeds_the_longest_waiting_request(shipped):
    locks = load_config(ROOT / "cluster.example.toml", {}).locks
    [limit] = re.findall(
        r"(?m)^ *(?:hard-stop-after|worker_shutdown_timeout) (\d+)s", shipped.text()
    )

    assert int(limit) > LONG_POLL_S_DEFAULT + ATTEMPT_TIMEOUT_S_DEFAULT
    assert int(limit) > locks.max_wait_s + locks.request_deadline_s + locks.leader_grace_s


def count_connections_of_full_nodes() -> int:
    example = load_config(ROOT / "cluster.example.toml", {})
    capacity = plan_capacity(example.http.max_connections, FILES_MAX)
    return len(example.members) * capacity.connections_max


@pytest.mark.parametrize("file", ["envoy.yaml", "gateway.yaml"])
def test_the_circuit_breakers_of_envoy_do_not_fill_before_the_nodes(file):
    text = (ROOT / "deploy" / "envoy" / file).read_text()
    limits = re.findall(r"(?i)\bmax\w*(?:connections|requests|retries): (\d+)", text)

    assert len(limits) == 4
    assert min(map(int, limits)) > count_connections_of_full_nodes()


@pytest.mark.parametrize("shipped", [HAPROXY], ids=["haproxy"])
async def test_a_crowded_haproxy_keeps_no_connection_for_a_probe_or_after_a_refusal(
    shipped, tmp_path
):
    text = shipped.text().replace("fe_conn gt 8192", "fe_conn gt 0")
    async with balancing(shipped, text, tmp_path) as balanced:

        async def ask(method: str, path: str) -> tuple[int, bool]:
            request = f"{method} {path} HTTP/1.1\r\nHost: x\r\n\r\n"
            response = await send_raw(balanced.port, request.encode(), DEADLINE_S)
            return response.status, response.closed

        await balanced.until(503)
        assert await ask("POST", "/api/v1/locks/a") == (503, True)
        assert await ask("GET", "/_health") == (200, True)
        await balanced.start_nodes(3)

        assert await ask("PUT", "/api/v1/locks/a/token") == (200, False)


def test_balancer_timeouts_and_connection_limits_fit_those_of_the_nodes(shipped):
    text, example = shipped.text(), load_config(ROOT / "cluster.example.toml", {})
    answer_s, long_s, idle_s, sockets = (
        int(re.search(pattern, text, re.DOTALL).group(1)) for pattern in SETTINGS[shipped]
    )

    node_s = example.locks.request_deadline_s + example.locks.leader_grace_s
    assert answer_s > node_s
    assert long_s > max(example.locks.max_wait_s, CHANGE_S_MAX, TAKE_SNAPSHOT_S_MAX) + node_s
    assert idle_s < example.http.keepalive_s
    assert sockets > 2 * count_connections_of_full_nodes()
    assert not re.search("maxconn|max_conns", re.sub(r"#.*", "", text))
    assert re.findall(r"(?m)^ +server (?:n\d )?([\d.:]+)", text) == [
        member.http for member in example.members
    ]
