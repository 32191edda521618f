"""A leader and a follower with clocks of their own, cheap enough to run for a year.

Each has the whole service and API. The follower offers its batches to the leader's log, and applies
each entry at once; there is no Raft between them.
"""

from itertools import count

from msgspec.structs import replace

from gorilla.daemon.node.metrics import METRICS, MetricSources, _Collector
from gorilla.domain.limits import BOUNDS, WAIT_MS_MAX
from gorilla.domain.table import LockTable
from gorilla.service.settings import LockSettings
from tests.support.api.jobs import JobApi
from tests.support.domain.builders import raised, reloaded
from tests.support.service.node import Node, member, turns

TIMEOUT_S = 100 * 86_400
"""Long enough that no run needs an extension."""

HEARTBEAT_INTERVAL_S = 1_200
"""Tests must set this for waits: one heartbeat a second would be most of the work."""

_SETTINGS = LockSettings(max_timeout_ms=TIMEOUT_S * 1_000, max_wait_ms=WAIT_MS_MAX)
_BOUNDS = replace(
    BOUNDS,
    waiter_origin_idle_ms=3 * HEARTBEAT_INTERVAL_S * 1_000,
    origin_idle_ms=6 * HEARTBEAT_INTERVAL_S * 1_000,
)

Metrics = dict[tuple[str, str], float]
"""Values by the metric's name and its labels."""


class ReplicaPair:
    """``apis`` are those of the leader and of the follower."""

    def __init__(self) -> None:
        self._generations = count()
        self._start(LockTable(raised().freeze(), _BOUNDS))

    def _start(self, table: LockTable) -> None:
        number = next(self._generations)
        leader, follower = (
            Node(elected=False, settings=_SETTINGS, table=reloaded(table), origin=f"{x}/{number}")
            for x in ("gorilla-1", "gorilla-2")
        )
        link, log, apply = follower.consensus, leader.consensus, leader.replica.apply
        link.me, link.leader, link.term, link.caught_up = member("gorilla-2"), log.me, 1, True
        link.submit_batch, link.read_point = log.submit_batch, log.read_point

        def apply_on_both(index: int, payload: bytes) -> int:
            follower.replica.apply(index, payload)
            return apply(index, payload)

        leader.replica.apply = apply_on_both
        log.elect()
        self.apis = (JobApi(leader), JobApi(follower))

    async def restart(self) -> None:
        """Restart both nodes from a snapshot, in no time; waiting requests get 503."""
        old = [api.node for api in self.apis]
        for node in old:
            node.locks.waits.drain()
        if old[0].replica.table.lease_count:
            old[0].proposals.send_heartbeat()  # a real leader has marked the time within 2 s
        await turns(20)
        old[0].consensus.lose_leader()
        self._start(old[0].replica.table)
        for api, node in zip(self.apis, old, strict=True):
            api.node.clock.wall_step_ms += node.clock.wall_ms() - api.node.clock.wall_ms()

    async def scrape(self, names: set[str]) -> Metrics:
        """Let each node sweep its jobs and locks, and return the values of these metrics."""
        found: Metrics = {}
        for number, api in enumerate(self.apis, 1):
            await api.node.overviews.concerns.sweep()
            await api.node.overviews.jobs.sweep()
            unused = dict.fromkeys(MetricSources.__struct_fields__)
            sources = MetricSources(**unused | {"services": api.node})
            for declared in METRICS:
                if f"gorilla_{declared.name}" in names:
                    for sample in _Collector(declared, sources, None).collect()[0].samples:
                        labels = sample.labels | {"instance": f"gorilla-{number}"}
                        text = ",".join(f'{key}="{value}"' for key, value in labels.items())
                        found[sample.name, text] = sample.value
        return found
