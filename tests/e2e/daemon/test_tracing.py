"""The spans that real nodes send to a collector."""

import asyncio
import json
import time
import urllib.request

import pytest
from opentelemetry.sdk.trace import TracerProvider

from gorilla.client import AsyncClient, Client
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.collector import running_collector
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
ONLY_SAMPLED = {"OTEL_TRACES_SAMPLER": "parentbased_always_off", "OTEL_BSP_SCHEDULE_DELAY": "100"}


def acquire_traced(url: str, lock: str, flags: str) -> str:
    """Acquire as a part of a trace; return the token."""
    request = urllib.request.Request(
        f"{url}/api/v1/locks/{lock}",
        data=json.dumps({"owner": "anna", "timeout": 60}).encode(),
        headers={
            "Content-Type": "application/json",
            "traceparent": f"00-{TRACE}-{SPAN}-{flags}",
        },
        method="POST",
    )
    with urllib.request.urlopen(request, timeout=20) as answer:
        return str(json.load(answer)["token"])


def test_sampled_request_has_commit_and_apply_spans(tmp_path):
    with running_collector() as collector:
        settings = {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, **ONLY_SAMPLED}
        with running_nodes(tmp_path, **settings) as nodes:
            follower = next(name for name in nodes.names if name != nodes.leader())
            acquire(nodes.url(follower), "without-a-trace")
            acquire_traced(nodes.url(follower), "unsampled", "00")
            token = acquire_traced(nodes.url(follower), "secret-lock", "01")
            until(lambda: len(collector.spans) >= 3, "the spans have come")

    spans = {span.name: span for span in collector.spans}
    assert len(collector.spans) == 3
    request = spans["POST /api/v1/locks/{resource}"]
    commit, apply = spans["commit"], spans["apply"]
    assert (request.trace, request.parent) == (TRACE, SPAN)
    assert {(one.trace, one.parent) for one in (commit, apply)} == {(TRACE, request.id)}
    assert request.begin_ns <= commit.begin_ns < commit.end_ns == apply.begin_ns
    assert apply.begin_ns < apply.end_ns <= request.end_ns
    term = request.attributes.pop("gorilla.term")
    assert term >= 1
    assert request.attributes == {
        "http.request.method": "POST",
        "http.route": "/api/v1/locks/{resource}",
        "http.response.status_code": 200,
        "gorilla.node": follower,
    }
    assert request.resource["service.name"] == "gorilla"
    assert request.resource["service.instance.id"] == follower
    assert token not in str(collector.spans)
    assert "secret-lock" not in str(collector.spans)


def test_each_operation_of_a_batch_has_its_own_span(tmp_path):
    body = {"owner": "anna", "timeout": 60}
    operations = [
        {"method": "POST", "path": "/api/v1/locks/secret-lock", "body": body},
        {"method": "DELETE", "path": "/api/v1/locks/other/secret-token"},
    ]
    with running_collector() as collector:
        settings = {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url}
        with running_nodes(tmp_path, count=1, **settings) as nodes:
            call(nodes.url("n1"), "POST", "/api/v1/batch", {"operations": operations})
            assert nodes.stop("n1") == [0]

    def children(parent):
        return {one.name: one for one in collector.spans if one.parent == parent.id}

    [batch] = [one for one in collector.spans if one.name == "POST /api/v1/batch"]
    spans = children(batch)
    assert {name: one.attributes["http.response.status_code"] for name, one in spans.items()} == {
        "POST /api/v1/locks/{resource}": 200,
        "DELETE /api/v1/locks/{resource}/{token}": 404,
    }
    assert [set(children(one)) for one in spans.values()] == [{"commit", "apply"}] * 2
    assert "secret" not in str(collector.spans)


def test_unresponsive_collector_delays_neither_requests_nor_shutdown(tmp_path):
    with running_collector() as collector:
        collector.answers.clear()
        settings = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
            "OTEL_BSP_SCHEDULE_DELAY": "10",
            "OTEL_BSP_MAX_QUEUE_SIZE": "8",
            "OTEL_BSP_MAX_EXPORT_BATCH_SIZE": "4",
            "OTEL_EXPORTER_OTLP_TIMEOUT": "60",
            "GORILLA_NODE_STOP_DEADLINE_S": "60",
        }
        with running_nodes(tmp_path, count=1, **settings) as nodes:
            acquire(nodes.url("n1"), "first")
            assert collector.asked.wait(20)
            began_s = time.monotonic()
            for number in range(50):
                acquire(nodes.url("n1"), f"lock-{number}")
            took_s = time.monotonic() - began_s
            began_s = time.monotonic()
            assert nodes.stop("n1") == [0]
            stopped_s = time.monotonic() - began_s
        collector.answers.set()

    assert took_s < 20  # a single attempt of the exporter takes 60
    assert stopped_s < 20


def test_sync_and_async_clients_propagate_the_callers_trace(tmp_path):
    tracer = TracerProvider(shutdown_on_exit=False).get_tracer("shop")

    async def hold_async(url: str) -> None:
        async with AsyncClient(url) as client, client.lock("async", timeout=30):
            pass

    with running_collector() as collector:
        settings = {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, **ONLY_SAMPLED}
        with running_nodes(tmp_path, count=1, **settings) as nodes:
            with (
                tracer.start_as_current_span("order") as first,
                Client(nodes.url("n1")) as client,
                client.lock("blocking", timeout=30),
            ):
                pass
            with tracer.start_as_current_span("order") as second:
                asyncio.run(hold_async(nodes.url("n1")))
            assert nodes.stop("n1") == [0]

    traces = [one.trace for one in collector.spans if one.name == "POST /api/v1/locks/{resource}"]
    assert traces == [f"{span.get_span_context().trace_id:032x}" for span in (first, second)]
