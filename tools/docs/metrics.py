"""Writes the reference page of the metrics from their declarations."""

from typing import Final

from gorilla.daemon.node.metrics import METRICS
from tools.docs.markdown import page_of, table

HEAD: Final = """\
# Metrics

`make docs` generates this page from `gorilla/daemon/node/metrics.py`.

`GET /metrics` on every node returns these metrics in the text format of Prometheus. It also returns
the `process_…` metrics (memory, CPU, open files). There are [alerts and a
dashboard](../operations/alerts.md) for them. Every node has its own copy of the *lock table*, the
replicated state with all locks, waiters and sessions.

Each operation of a [batch](../guides/http.md#batches) is counted as one request, under the route
that it would have used on its own. The batch itself is counted under the route `/api/v1/batch`.

The [reference for jobs](jobs.md#problems) has the exact rules of the problems that the metrics
about jobs count.
"""

OF_REQUESTS: Final = (
    ("`gorilla_http_requests_total`", "counter", "route, method, status", "Requests served."),
    ("`gorilla_http_request_seconds`", "histogram", "route, method, status", "Response time."),
)
"""The metrics that ``gorilla.api.http.metrics`` declares."""


def page() -> str:
    """Return ``docs/reference/metrics.md``."""
    rows = [
        (
            f"`gorilla_{one.name}{'_total' if one.kind == 'counter' else ''}`",
            one.kind,
            ", ".join(one.labels),
            one.help,
        )
        for one in METRICS
    ]
    return page_of([HEAD, table(("metric", "type", "labels", "meaning"), [*OF_REQUESTS, *rows])])
