"""``gorilla bench`` on a real node: it measures, exits cleanly, and leaves nothing behind."""

import asyncio
import json
import re
import signal
import time
import urllib.request

import pytest

from gorilla.cli import bench as runner
from tests.support.cli.invoking import DEAD, at_terminal, gorilla, started
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import acquire, call
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.e2e

WORKLOADS = ("acquire-release", "contended", "extend", "sessions")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("bench"), 1)
    try:
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes
    finally:
        nodes.close()


@pytest.fixture
def url(node):
    yield node.url("n1")
    until(lambda: in_use(node.url("n1")) == (0, 0, 0), "nothing is left", 15)


def in_use(url):
    view = call(url, "GET", "/api/v1/cluster").body
    return view["held"], view["waiting"], view["sessions"]


def test_bench_measures_every_workload_and_cleans_up_afterwards(url):
    wanted = [part for name in WORKLOADS for part in ("--workload", name)]
    ran = gorilla(
        "bench", "--connections", "4", "--seconds", "2", *wanted, "-o", "json",
        GORILLA_ENDPOINTS=url,
    )  # fmt: skip

    assert ran.code == 0, ran.err
    runs = json.loads(ran.out)
    assert [(one["workload"], one["connections"]) for one in runs] == [
        (name, 4) for name in WORKLOADS
    ]
    for one in runs:
        assert one["operations"] > 5
        assert one["errors"] == {}
        assert one["complete"]
        assert 1.2 <= one["seconds"] < DEADLINE_S
        assert 0 < one["p50Ms"] <= one["p90Ms"] <= one["p99Ms"] <= one["p999Ms"] <= one["maxMs"]
    assert in_use(url) == (0, 0, 0)
    assert 0 < count_idempotency_keys(url) <= 2 * 4, "a few slots, however many operations"


def count_idempotency_keys(url):
    """Return the number of stored idempotency keys, for which a cluster has limited room."""
    time.sleep(1.1)  # the metric is taken once a second
    with urllib.request.urlopen(f"{url}/metrics", timeout=5) as answer:
        found = re.search(r"(?m)^gorilla_idempotency_keys (\S+)$", answer.read().decode())
    assert found
    return float(found[1])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.in_turn("number")
def test_interrupted_bench_prints_partial_results_and_releases_its_locks(url, number):
    bench = started(
        "bench", "--connections", "4", "--seconds", "60", "--workload", "extend", "-o", "json",
        GORILLA_ENDPOINTS=url,
    )  # fmt: skip
    until(lambda: in_use(url)[0] == 4, "the load holds locks")
    time.sleep(1)

    bench.send_signal(number)
    out, err = bench.communicate(timeout=45)

    (figures,) = json.loads(out)
    assert not figures["complete"]
    assert figures["operations"] > 0
    assert bench.returncode == 128 + number
    assert "the last run is incomplete" in err
    assert in_use(url) == (0, 0, 0)


def test_bench_generates_load_with_threads_if_aiohttp_is_missing(url, monkeypatch):
    monkeypatch.setattr(runner, "uses_asyncio", lambda: False)

    ran = gorilla(
        "bench", "--connections", "3", "--seconds", "2", "--workload", "contended", "-o", "json",
        GORILLA_ENDPOINTS=url,
    )  # fmt: skip

    (figures,) = json.loads(ran.out)
    assert figures["operations"] > 5
    assert figures["errors"] == {}
    assert "threads generate the load" in ran.err


def test_bench_on_a_cluster_in_use_requires_confirmation(url):
    lock = acquire(url, "mine")
    refused = gorilla("bench", "--seconds", "0.5", GORILLA_ENDPOINTS=url)
    allowed = gorilla(
        "bench", "--seconds", "0.5", "--connections", "1", "--yes", GORILLA_ENDPOINTS=url
    )
    call(url, "DELETE", f"/api/v1/locks/mine/{lock['token']}")

    assert (refused.code, refused.out) == (2, "")
    assert "it is in use (1 lock held, 0 waited for)" in refused.err
    assert allowed.code == 0


@pytest.mark.parametrize("columns", [80, 120])
def test_bench_result_table_fits_the_terminal_width(url, columns):
    text = at_terminal(
        "bench", "--seconds", "0.5", "--connections", "2", columns=columns, GORILLA_ENDPOINTS=url
    )

    lines = text[text.rindex("WORKLOAD") :].splitlines()
    assert len(lines) == 2
    assert max(map(len, lines)) <= columns
    assert "acquire-release, 2 clients:" in text


def test_bench_without_a_cluster_exits_as_unavailable():
    ran = gorilla("bench", "--deadline", "1", GORILLA_ENDPOINTS=DEAD)

    assert (ran.code, ran.out) == (69, "")


def test_bench_counts_failures_and_finishes_if_the_cluster_dies(node):
    before = node.ask("n1", "/api/v1/cluster")["fencingCounter"]
    bench = started(
        "bench",
        "--connections",
        "2",
        "--seconds",
        "5",
        "-o",
        "json",
        GORILLA_ENDPOINTS=node.url("n1"),
    )
    until(lambda: node.ask("n1", "/api/v1/cluster")["fencingCounter"] > before, "a load")
    time.sleep(1.2)
    node.kill("n1")
    out, err = bench.communicate(timeout=45)

    (figures,) = json.loads(out)
    assert bench.returncode == 0
    assert sum(figures["errors"].values()) >= 2
    assert "Traceback" not in err
