"""HTTP request counts and latencies, recorded with minimal overhead.

There are no locks and no label lookups, as everything runs on one event loop, which also serves
``/metrics``.
"""

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector
from typing_extensions import override

LATENCY_BUCKETS_S: Final = (
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
)
"""Upper bounds of the latency histogram (seconds)."""

UNKNOWN_ROUTE: Final = "unknown"
"""Label of requests without a route, so that made-up paths create no new series."""

_KNOWN_METHODS: Final = frozenset({"GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS"})
_OTHER_METHOD: Final = "other"
"""Label of all other methods, so that made-up methods create no new series."""

_BUCKET_LABELS: Final = (*(str(bound) for bound in LATENCY_BUCKETS_S), "+Inf")


class _LatencyHistogram:
    __slots__ = ("buckets", "total_s")

    def __init__(self) -> None:
        self.buckets = [0] * len(_BUCKET_LABELS)
        self.total_s = 0.0


class RequestMetrics(Collector):
    """Collects request counts and latencies by route, method and status."""

    def __init__(self) -> None:
        """Start empty; the first request creates each series (routes and methods are few)."""
        self._series: dict[tuple[str, str, int], _LatencyHistogram] = {}

    def observe(self, route: str, method: str, status: int, took_s: float) -> None:
        """Count one completed request and its latency."""
        try:
            series = self._series[route, method, status]
        except KeyError:
            known = method if method in _KNOWN_METHODS else _OTHER_METHOD
            series = self._series.setdefault((route, known, status), _LatencyHistogram())
        series.buckets[bisect_left(LATENCY_BUCKETS_S, took_s)] += 1
        series.total_s += took_s

    @override
    def collect(self) -> Iterable[Metric]:
        """Yield the counter and the histogram."""
        labels = ["route", "method", "status"]
        count = CounterMetricFamily(
            "gorilla_http_requests", "Requests served by this node.", labels=labels
        )
        latency = HistogramMetricFamily(
            "gorilla_http_request_seconds",
            "From the end of a request's headers to its response (seconds).",
            labels=labels,
        )
        for (route, method, status), series in self._series.items():
            values = [route, method, str(status)]
            cumulated = list(accumulate(series.buckets))
            count.add_metric(values, cumulated[-1])
            latency.add_metric(
                values, list(zip(_BUCKET_LABELS, cumulated, strict=True)), series.total_s
            )
        yield count
        yield latency
