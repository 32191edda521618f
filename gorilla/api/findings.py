"""The call that examines a node and its cluster, as ``gorilla doctor`` does from outside."""

from collections.abc import Iterator
from typing import Final

import msgspec
from prometheus_client import CollectorRegistry

from gorilla.api.answers import Answer, answer_json
from gorilla.api.cluster import cluster_body
from gorilla.api.requests import Call
from gorilla.api.router import Route, Success
from gorilla.diagnosis.examination import examine
from gorilla.diagnosis.node import NodeReport
from gorilla.service.access.control import AccessControl
from gorilla.service.cluster import ClusterService
from gorilla.wire.findings import FindingsBody

_FIGURES: Final = (
    "gorilla_background_failing",
    "gorilla_data_free_bytes",
    "gorilla_journal_sync_seconds_count",
    "gorilla_journal_sync_seconds_sum",
    "process_open_fds",
    "process_max_fds",
)
"""The metrics that the checks need."""


class FindingCalls:
    """Handler of ``/api/v1/cluster/findings``."""

    def __init__(
        self, cluster: ClusterService, access: AccessControl | None, registry: CollectorRegistry
    ) -> None:
        """Examine what these say."""
        self._cluster = cluster
        self._access = access
        self._registry = registry

    async def list(self, _call: Call) -> Answer:
        """``GET /api/v1/cluster/findings``: from this node's memory alone."""
        readiness = self._cluster.readiness()
        failed = [check.detail for check in readiness.checks if not check.ok]
        view = cluster_body(self._cluster.view(), self._access)
        report = NodeReport(
            about=view.node,
            view=view,
            ready=readiness.ready,
            unready=f"{'; '.join(failed)}.",
            figures=dict(self._figures()),
        )
        return answer_json(msgspec.convert(examine(report), FindingsBody, from_attributes=True))

    def _figures(self) -> Iterator[tuple[str, float]]:
        for metric in self._registry.restricted_registry(_FIGURES).collect():
            yield from ((one.name, one.value) for one in metric.samples if not one.labels)


def finding_routes(calls: FindingCalls) -> tuple[Route, ...]:
    """Return the route of the findings."""
    return (
        Route(
            method="GET",
            template="/api/v1/cluster/findings",
            operation_id="listFindings",
            handler=calls.list,
            while_starting=True,
            tag="cluster",
            summary="Find out what is wrong",
            description="The findings of gorilla doctor, as far as the node that answers can have "
            "them: about itself, and about the cluster as it sees it. The command also asks the "
            "other nodes, and compares them.",
            success=Success(status=200, description="The findings.", body=FindingsBody),
        ),
    )
