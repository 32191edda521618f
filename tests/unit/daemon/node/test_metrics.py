"""The metrics of a node's components."""

import asyncio
import errno
import math
import re
import shutil
from types import SimpleNamespace

import pytest

from gorilla.api.http.metrics import RequestMetrics
from gorilla.consensus.disk import DirectoryDisk
from gorilla.domain.access import AccessToken
from gorilla.service.access.rights import UnauthenticatedError
from gorilla.service.audit.trail import OUTCOME_DONE
from gorilla.service.time import SystemClock
from tests.support.api.jobs import JobApi, wall_ms
from tests.support.daemon.parts import NodeParts
from tools.docs.metrics import page


async def test_metrics_of_two_nodes_in_one_process_are_independent():
    async with NodeParts("n1") as first, NodeParts("n2") as second:
        first.raft.elections = 3

        assert "gorilla_raft_elections_total 3.0" in first.scrape()
        assert "gorilla_raft_elections_total 0.0" in second.scrape()
        assert 'gorilla_node_info{node="n2",version="1.0.0"} 1.0' in second.scrape()


async def test_metric_names_are_unique_and_match_the_reference_page():
    requests = RequestMetrics()
    requests.observe("/api/v1/locks", "GET", 200, 0.001)
    async with NodeParts() as node:
        node.registry.register(requests)
        families = re.findall(r"(?m)^# TYPE (\S+)", node.scrape())

    assert len(families) == len(set(families))
    ours = {n for n in families if n.startswith("gorilla_") and not n.endswith("_created")}
    assert ours == set(re.findall(r"(?m)^\| `(gorilla_\w+)` \|", page()))


async def test_clock_metrics_are_read_at_scrape_time():
    now_s = 5.0
    clock = SimpleNamespace(monotonic=lambda: now_s, wall_ms=lambda: int(1e6 + 1e3 * now_s))
    async with NodeParts(clock=clock) as node:
        now_s = 7.5

        assert node.metric("clock_wall_seconds") == 1007.5
        assert node.metric("clock_steady_seconds") == 7.5
        assert node.metric("raft_elections_created") == 1005


async def test_prometheus_disable_created_series_is_honoured(monkeypatch):
    monkeypatch.setenv("PROMETHEUS_DISABLE_CREATED_SERIES", "True")
    async with NodeParts() as node:
        assert "_created" not in node.scrape()


async def test_sync_histogram_buckets_are_cumulative():
    async with NodeParts() as node:
        for seconds in (0.001, 0.25, 3):
            node.raft.syncs.observe(seconds)

        bounds = ("0.0005", "0.001", "0.5", "1.0", "+Inf")
        counts = [node.metric("journal_sync_seconds_bucket", le=bound) for bound in bounds]
        assert counts == [0, 1, 2, 2, 3]
        assert node.metric("journal_sync_seconds_sum") == 3.251
        assert node.metric("journal_sync_seconds_count") == node.metric("journal_syncs_total") == 3


async def read_metric(free_bytes, prepare=lambda _services: None, read=None):
    async with NodeParts(free_bytes=free_bytes) as node:
        prepare(node.services)
        return read(node) if read else node.metric("data_free_bytes")


async def test_the_free_space_of_the_data_directory_is_shown(tmp_path):
    with DirectoryDisk(tmp_path / "data") as disk:
        told = await read_metric(disk.free_bytes)

    assert abs(told - shutil.disk_usage(tmp_path).free) < 1024**3


async def test_free_space_is_nan_when_the_disk_fails():
    def refused():
        raise OSError(errno.EIO, "Input/output error")

    assert math.isnan(await asyncio.wait_for(read_metric(refused), 5))


async def test_refusals_and_audited_actions_are_counted_without_identifying_callers():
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
        for outcome in (OUTCOME_DONE, "lock_not_found"):
            services.audit.trail.add(
                "forceRelease", target="orders/7", outcome=outcome, request_id="", **act
            )

    text = await read_metric(lambda: 0, prepare, NodeParts.scrape)

    assert 'access_refusals_total{kind="refused",operation="acquireLock"} 2.0' in text
    assert 'access_refusals_total{kind="warned",operation="acquireLock"} 1.0' in text
    assert 'access_acts_total{operation="forceRelease",outcome="done"} 1.0' in text
    assert 'access_acts_total{operation="forceRelease",outcome="failed"} 1.0' in text
    for private in ("anna-1", "10.9.8.7", "orders/7", "secret reason"):
        assert private not in text


async def test_access_exposed_metric_is_1_for_a_public_address_without_access_control():
    async with NodeParts() as local, NodeParts(GORILLA_MEMBER_N1_BIND_HTTP="0.0.0.0:1") as public:
        assert (local.metric("access_exposed"), public.metric("access_exposed")) == (0, 1)


async def test_snapshot_age_and_history_lag_are_nan_without_a_database():
    def read(node):
        names = ("snapshot_age_seconds", "history_behind")
        return [node.metric(name) for name in names]

    assert all(map(math.isnan, await read_metric(lambda: 0, read=read)))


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

    def read(node):
        return node.metric("access_tokens_expiring")

    assert await read_metric(lambda: 0, prepare, read) == 1


async def test_job_metrics_are_nan_while_the_job_status_is_unknown():
    async with NodeParts(GORILLA_HTTP_METRICS_NAMED_JOBS="5") as node:
        for problem in ("missed", "failed", "overrun", "off_schedule", "future_run"):
            assert math.isnan(node.metric(f"jobs_{problem}"))
        assert math.isnan(node.metric("jobs", state="failed"))


@pytest.mark.parametrize(
    ("named", "states"), [(0, {}), (2, {"stopped": "missed", "report": "failed"})]
)
async def test_jobs_are_counted_and_only_the_worst_get_labelled_series_if_enabled(named, states):
    api, nightly = JobApi(), {"schedule": "0 22 * * *"}
    await api.run("2027-03-01 22:00", "stopped", **nightly)
    await api.run("2027-03-02 22:00", "backup", **nightly)
    await api.run("2027-03-02 22:00", "report", code=3, **nightly)
    await api.run("2027-03-02 22:01", "report", schedule="1 22 * * *")
    api.set_time("2027-03-03 07:00")
    await api.start("slow", schedule="@hourly")
    api.set_time("2027-03-03 08:10")
    async with NodeParts(GORILLA_HTTP_METRICS_NAMED_JOBS=str(named)) as node:
        node.services.overviews.jobs = api.node.overviews.jobs
        await api.node.overviews.jobs.sweep()
        text = node.scrape()

        assert (node.metric("jobs_missed"), node.metric("jobs_overrun")) == (1, 1)
        assert [node.metric("jobs", state=one) for one in ("failed", "ok", "pending")] == [1, 1, 0]
        success_s = node.metric("job_last_success_seconds", resource="stopped")

    assert dict(re.findall(r'resource="(\w+)",state="(\w+)"', text)) == states
    assert success_s == (
        pytest.approx(wall_ms("2027-03-01 22:00") / 1e3, abs=30) if named else None
    )
    assert "backup" not in text


async def test_each_problem_of_a_job_has_a_count_and_a_series_that_a_new_run_does_not_change():
    api, nightly = JobApi(), {"schedule": "0 22 * * *"}
    await api.run("2028-03-01 22:00", "future", **nightly)
    await api.run("2027-03-01 22:00", "stopped", code=1, **nightly)
    for day in "1234":
        await api.run(f"2027-03-0{day} 17:00", "early", **nightly)
    await api.run("2027-03-04 22:00", "failing", code=1, **nightly)
    api.set_time("2027-03-04 22:05")
    async with NodeParts(GORILLA_HTTP_METRICS_NAMED_JOBS="5") as node:
        node.services.overviews.jobs = api.node.overviews.jobs
        for _ in ("idle", "running"):
            await api.node.overviews.jobs.sweep()

            assert set(re.findall(r'problem="(\w+)",resource="(\w+)"', node.scrape())) == {
                ("missed", "stopped"),
                ("failed", "stopped"),
                ("failed", "failing"),
                ("off_schedule", "early"),
                ("missed", "future"),  # its first start is dated in the future too
                ("future_run", "future"),
            }
            counts = [node.metric(f"jobs_{x}") for x in ("failed", "off_schedule", "future_run")]
            assert counts == [2, 1, 1]
            await api.start("failing", **nightly)
            await api.start("stopped", **nightly)
