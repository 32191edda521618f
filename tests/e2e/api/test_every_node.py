"""The documented API on a real cluster: through every node, and through the load balancers."""

import contextlib
import functools
import urllib.request

import aiohttp
import pytest

from tests.support.api.cases.catalogue import CASES, Case
from tests.support.cluster.real_cluster import (
    CALL_S_MAX,
    acquire,
    call,
    running_balancer,
    running_nodes,
)
from tests.support.network.balancers import HAPROXY, NGINX, Shipped

pytestmark = pytest.mark.e2e

NAMES = ["n1", "n2", "n3"]

SINGLE_NODE_CASES = {"the_node_reports_health_and_readiness", "documents_are_served"}
"""Cases whose requests must all reach the same node, so they skip the load balancers."""

SKIPPED_CASES_BY_BALANCER = {
    HAPROXY: SINGLE_NODE_CASES,
    # nginx rejects such paths itself, with 400 and its own error page.
    NGINX: SINGLE_NODE_CASES | {"paths_that_can_not_be_decoded_are_refused"},
}
ENTRY_POINTS = [
    pytest.param(
        case,
        way,
        id=f"{case.__name__}-{getattr(way, 'program', way)}",
        marks=[pytest.mark.needs(way.program)] if isinstance(way, Shipped) else [],
    )
    for case in CASES
    for way in (*NAMES, HAPROXY, NGINX)
    if case.__name__ not in SKIPPED_CASES_BY_BALANCER.get(way, ())
]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("cluster")) as running:
        yield running


@pytest.fixture(scope="module")
def url_of(nodes):
    """Return a function that gives the URL of a node, or of a lazily started load balancer."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def url(way: str | Shipped) -> str:
            if isinstance(way, Shipped):
                return stack.enter_context(running_balancer(nodes, way)).url
            return nodes.url(way)

        yield url


@pytest.fixture
def url(url_of, way):
    return url_of(way)


@pytest.mark.in_turn("way")
@pytest.mark.parametrize(("case", "way"), ENTRY_POINTS)
async def test_each_documented_case_passes_at_every_node_and_through_the_balancers(
    case: Case, url: str
) -> None:
    async with aiohttp.ClientSession() as session:
        await case(session, url)


@pytest.mark.needs("haproxy", "nginx")
@pytest.mark.parametrize("way", [HAPROXY, NGINX], ids=lambda shipped: shipped.program)
def test_load_balancer_serves_the_web_pages_but_not_the_metrics(url):
    with urllib.request.urlopen(f"{url}/", timeout=CALL_S_MAX) as page:
        kind = page.headers["Content-Type"]

    assert kind.startswith("text/html")
    assert call(url, "GET", "/openapi.json").status == 200
    refused = call(url, "GET", "/metrics")
    assert (refused.status, refused.body["code"]) == (404, "not_found")
    assert refused.headers["X-Request-Id"] == refused.body["requestId"]


@pytest.mark.parametrize("writer", NAMES)
def test_a_write_at_one_node_is_visible_at_every_node_at_once(writer, nodes):
    lock = acquire(nodes.url(writer), f"written-at-{writer}")
    path = f"/api/v1/locks/written-at-{writer}"

    for name in nodes.names:
        status = call(nodes.url(name), "GET", f"{path}/{lock['token']}")
        looked = call(nodes.url(name), "GET", path)
        refused = call(nodes.url(name), "POST", path, {"owner": "bert", "timeout": 1})

        assert (status.status, status.body["id"]) == (200, lock["id"])
        assert [holder["owner"] for holder in looked.body["holders"]] == ["anna"]
        assert (refused.status, refused.body["holder"]["fencingToken"]) == (409, lock["id"])


def test_lock_token_is_valid_on_every_node_until_an_extension_replaces_it(nodes):
    path = "/api/v1/locks/handed-round"
    tokens = [acquire(nodes.url("n1"), "handed-round")["token"]]

    for name in ("n2", "n3", "n1"):
        extended = call(nodes.url(name), "PUT", f"{path}/{tokens[-1]}", {"timeout": 900})
        assert extended.status == 200
        tokens.append(extended.body["token"])

    assert len(set(tokens)) == 4
    for name in nodes.names:
        seen = [call(nodes.url(name), "GET", f"{path}/{token}").status for token in tokens]
        assert seen == [404, 404, 404, 200]
    assert call(nodes.url("n2"), "DELETE", f"{path}/{tokens[-1]}").status == 204
    assert [call(nodes.url(n), "GET", f"{path}/{tokens[-1]}").status for n in nodes.names] == [
        404
    ] * 3


def test_fencing_tokens_increase_whichever_node_grants_the_lock(nodes):
    given = [
        acquire(nodes.url(NAMES[n % 3]), f"number-{n}", owner=f"owner-{n}")["fencingToken"]
        for n in range(30)
    ]

    assert given == sorted(set(given))
