"""The services and the metrics of a node that does not take part in a cluster yet."""

from collections.abc import Callable
from typing import Self

from prometheus_client import CollectorRegistry, generate_latest

from gorilla.config import load_config
from gorilla.consensus.gate import ConsensusGate
from gorilla.daemon.node.metrics import (
    BackgroundErrorHandler,
    MetricSources,
    RaftMetrics,
    register_metrics,
)
from gorilla.daemon.node.services import NodeServices
from gorilla.service.ports import Clock
from gorilla.service.time import SystemClock
from tests.support.service.membership import founder


class NodeParts:
    """A node's services and metrics without any listener; ``async with`` closes them."""

    def __init__(
        self,
        name: str = "n1",
        free_bytes: Callable[[], int] = lambda: 0,
        clock: Clock | None = None,
        denied_paths: Callable[[], int] = lambda: 0,
        **variables: str,
    ) -> None:
        members = {"GORILLA_MEMBERS": f"{name}=127.0.0.1:1/127.0.0.1:2"}
        config, clock = load_config(None, members | variables), clock or SystemClock()
        gate = ConsensusGate(founder(1))
        self.services = NodeServices(config, name, gate, clock, "1.0.0", print)
        self.raft, self.registry = RaftMetrics(), CollectorRegistry()
        sources = MetricSources(
            name=name,
            version="1.0.0",
            clock=clock,
            consensus=gate,
            services=self.services,
            raft=self.raft,
            errors=BackgroundErrorHandler(clock.monotonic),
            connections=lambda: 0,
            journal_bytes=lambda: 0,
            free_bytes=free_bytes,
            denied_paths=denied_paths,
            named_jobs_max=config.http.metrics_named_jobs,
        )
        register_metrics(self.registry, sources)

    def metric(self, name: str, **labels: str) -> float | None:
        return self.registry.get_sample_value(f"gorilla_{name}", labels)

    def scrape(self) -> str:
        return generate_latest(self.registry).decode()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.services.close()
