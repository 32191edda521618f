"""Writes the reference page of the metrics from their declarations."""

from typing import Final

from prometheus_client import Counter, Gauge, Histogram

from gorilla.observability import Metrics
from tools.docs.markdown import page_of, table

HEAD: Final = """\
# Metrics

`make docs` writes this page from `gorilla/observability.py`; change it there.

`GET /metrics` on every node returns these metrics in the text format of Prometheus. It also returns
the `process_…` metrics (memory, processor, open files). There are [alerts and a
dashboard](../operations/alerts.md) for them.

Each operation of a [batch](../guides/batches.md) counts as a request to the route of the single
call. The batch itself counts under `/api/v1/batch`.
"""

OF_REQUESTS: Final = (
    ("`gorilla_http_requests_total`", "counter", "route, method, status", "Answered requests."),
    ("`gorilla_http_request_seconds`", "histogram", "route, method, status", "Time to the answer."),
)
"""What the API declares (``gorilla.api.http.metrics``)."""


def page() -> str:
    """Return ``docs/reference/metrics.md``."""
    metrics = Metrics()
    declared = [m for m in vars(metrics).values() if isinstance(m, Counter | Gauge | Histogram)]
    labels = {next(iter(m.describe())).name: _labels_of(m) for m in declared}
    rows = [
        (
            f"`{f.name}{'_total' if f.type == 'counter' else ''}`",
            f.type,
            labels[f.name],
            f.documentation,
        )
        for f in metrics.registry.collect()
        if f.name.startswith("gorilla_")
    ]
    return page_of([HEAD, table(("metric", "type", "labels", "meaning"), [*OF_REQUESTS, *rows])])


def _labels_of(metric: Counter | Gauge | Histogram) -> str:
    return ", ".join(metric._labelnames)  # noqa: SLF001 - there is no public way to ask
