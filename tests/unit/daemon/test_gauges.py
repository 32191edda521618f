"""What the metrics show of the parts of a node."""

import asyncio
import errno
import math
import shutil

from prometheus_client import generate_latest

from gorilla.config import load_config
from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.gate import ConsensusGate
from gorilla.daemon.node.metrics import Gauges
from gorilla.daemon.node.services import build_services
from gorilla.domain.access import AccessToken
from gorilla.observability import Metrics
from gorilla.service.access.rights import UnauthenticatedError
from gorilla.service.audit.trail import DONE
from gorilla.service.time import SystemClock
from tests.support.service.membership import founder


def free_shown(metrics):
    return metrics.registry.get_sample_value("gorilla_data_free_bytes")


async def shown(free_bytes, prepare=lambda _services: None, read=free_shown):
    """What is shown once the gauges have looked, twice."""
    gate, metrics = ConsensusGate(founder(1)), Metrics("n1", "1.0.0")
    config = load_config(None, {"GORILLA_MEMBERS": "n1=127.0.0.1:4001/127.0.0.1:4101"})
    services = build_services(config, "n1", gate, SystemClock(), "1.0.0", print)
    assert math.isnan(free_shown(metrics))
    gauges = Gauges(metrics, gate, services, lambda: 0, free_bytes)
    prepare(services)
    for _ in range(2):
        gauges.start()
        gauges.stop()
    await services.close()
    return read(metrics)


async def test_the_free_space_of_the_data_directory_is_shown(tmp_path):
    with DirectoryDisk(tmp_path / "data") as disk:
        told = await shown(disk.free_bytes)

    assert abs(told - shutil.disk_usage(tmp_path).free) < 1024**3


async def test_free_space_that_cannot_be_had_is_not_a_number_and_stops_nobody():
    def refused():
        raise OSError(errno.EIO, "Input/output error")

    assert math.isnan(await asyncio.wait_for(shown(refused), 5))


async def test_refusals_and_acts_are_counted_by_operation_and_name_nobody():
    def prepare(services):
        refused = {
            "why": "no",
            "identity": "anna-1",
            "address": "10.9.8.7",
            "operation": "acquireLock",
            "request_id": "",
        }
        for is_enforced in (True, True, False):
            services.access.refusals.add(
                UnauthenticatedError("no"), is_enforced=is_enforced, **refused
            )
        act = {"identity": "anna-1", "address": "10.9.8.7", "by": "", "reason": "secret reason"}
        for outcome in (DONE, "lock_not_found"):
            services.history.audit.trail.add(
                "forceRelease", target="orders/7", outcome=outcome, request_id="", **act
            )

    text = await shown(lambda: 0, prepare, lambda metrics: generate_latest(metrics.registry))

    assert b'access_refusals_total{kind="refused",operation="acquireLock"} 2.0' in text
    assert b'access_refusals_total{kind="warned",operation="acquireLock"} 1.0' in text
    assert b'access_acts_total{operation="forceRelease",outcome="done"} 1.0' in text
    assert b'access_acts_total{operation="forceRelease",outcome="failed"} 1.0' in text
    for private in (b"anna-1", b"10.9.8.7", b"orders/7", b"secret reason"):
        assert private not in text


async def test_a_node_that_everybody_can_use_raises_an_alarm():
    def exposed(metrics):
        return metrics.registry.get_sample_value("gorilla_access_exposed")

    def reachable(services):
        services.access.is_public = True

    assert await shown(lambda: 0, read=exposed) == 0
    assert await shown(lambda: 0, reachable, exposed) == 1


async def test_without_a_database_no_snapshot_seems_new_and_no_history_complete():
    def read(metrics):
        names = ("gorilla_snapshot_age_seconds", "gorilla_history_behind")
        return [metrics.registry.get_sample_value(name) for name in names]

    assert all(map(math.isnan, await shown(lambda: 0, read=read)))


async def test_tokens_that_expire_soon_are_counted():
    day_ms, now_ms = 86_400_000, SystemClock().wall_ms()
    # Days of its lifetime, and days that are left.
    tokens = {"soon": (90, 6), "later": (90, 8), "over": (90, -1), "short": (2, 1)}

    def prepare(services):
        access = services.replica.table.access
        access.set(AccessToken("endless", b"endless", (), "root", 0))
        for name, (ttl, left) in tokens.items():
            ends_ms = now_ms + left * day_ms
            access.set(AccessToken(name, name.encode(), (), "root", 0, ttl * day_ms, ends_ms))

    def read(metrics):
        return metrics.registry.get_sample_value("gorilla_access_tokens_expiring")

    assert await shown(lambda: 0, prepare, read) == 1
