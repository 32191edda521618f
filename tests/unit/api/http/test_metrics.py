"""The labels of the request metrics, and the coalescing of requests for /metrics."""

import asyncio

from prometheus_client import CollectorRegistry
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from gorilla.api.http.metrics import UNKNOWN_ROUTE, RequestMetrics
from gorilla.api.routes.monitoring import MonitoringRoutes


def test_unknown_http_methods_create_no_new_metric_series():
    metrics = RequestMetrics()
    for method in ("PROPFIND", "REPORT", "PROPFIND", "GET"):
        metrics.observe(UNKNOWN_ROUTE, method, 405, 0.001)

    [count, _] = metrics.collect()
    found = {sample.labels["method"]: sample.value for sample in count.samples}
    assert found == {"other": 3, "GET": 1}


class CountingCollector(Collector):
    """A collector that counts how often it is collected."""

    count = 0

    def collect(self):
        self.count += 1
        for number in range(1_000):
            yield GaugeMetricFamily(f"looks_{number}", "Looks.", self.count)


async def test_concurrent_metrics_requests_share_one_fresh_collection():
    registry, looks = CollectorRegistry(auto_describe=False), CountingCollector()
    registry.register(looks)
    *_, metrics = MonitoringRoutes(None, registry).bound_routes()
    looks.count = 0

    first = await metrics.handler(None)
    answers = await asyncio.gather(*(metrics.handler(None) for _ in range(50)))
    last = await metrics.handler(None)

    assert looks.count == 3
    assert b"looks_7 1.0" in first.content
    assert all(b"looks_7 2.0" in answer.content for answer in answers)
    assert b"looks_7 3.0" in last.content
