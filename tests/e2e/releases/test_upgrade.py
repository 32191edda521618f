"""Real nodes of each release are upgraded to this build under load, rolled back, and finalised."""

import asyncio
import importlib.metadata
import itertools
import os
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from gorilla.domain.state.snapshot_format import SNAPSHOT_VERSION
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.wire.idempotency import IDEMPOTENCY_KEY_HEADER, REPLAYED_HEADER, number_key
from gorilla.wire.job_provenance import MACHINE_HEADER, JobProvenance, encode_provenance_headers
from tests.support.cli.runs import Gorilla, ended
from tests.support.cluster import forking
from tests.support.cluster.clients import Clients
from tests.support.cluster.nodes import QUICK_ELECTIONS, START_S_MAX, Nodes
from tests.support.cluster.real_cluster import Reply, acquire, call, until_states_equal
from tests.support.releases import released_client
from tests.support.releases.builds import NEWEST, OLDER, RELEASES, released_build
from tests.support.selection import long
from tests.support.storage.postgres import execute
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

LOCKS = "/api/v1/locks"
POLICIES = "/api/v1/policies"
LIFTING = {"owner": "anna", "reason": "the run failed"}
LATER_FORMAT = f"snapshot of format version {SNAPSHOT_VERSION}"
SLOT = "slot-of-the-upgrade-test"
TRANSIENT_REFUSALS = {"unreachable", "not_caught_up"}
THIS = importlib.metadata.version("gorilla-lock")
LAST_NEW_YEAR = f"{datetime.now(UTC).year}-01-01T00:00Z"
"""The machines of a yearly job count as gone a week after a due time that they didn't start."""


@pytest.fixture
def nodes(tmp_path, empty_database):
    settings = {
        "GORILLA_DATABASE_URL": empty_database,
        "GORILLA_SNAPSHOTS_INTERVAL_S": "3600",
        "GORILLA_JOURNAL_COMPACT_ENTRIES": "100",
        "GORILLA_JOURNAL_RETAIN_ENTRIES": "5",
    }
    made = Nodes(tmp_path, **settings, **QUICK_ELECTIONS)
    yield made
    made.close()


@pytest.fixture
def jobs(nodes, tmp_path):
    with Gorilla([nodes.url(name) for name in nodes.names], tmp_path) as gorilla:
        yield gorilla


def begin_jobs(jobs: Gorilla, old: Path) -> None:
    """Start a job of the release, one of this build in a session, and one that waits."""
    work = ("--", "sh", "-c", "until [ -e over ]; do sleep 0.5; done; echo $0 >> ended")
    jobs.start("run", "old-job", *work, "holder", build=old)
    jobs.start("run", "new-job", "--session", *work, "in-session")
    jobs.until_held("old-job")
    jobs.until_held("new-job")
    jobs.start("run", "old-job", "--quiet", "--", "sh", "-c", "echo waiter >> ended")
    jobs.until_queued("old-job")


def end_jobs(jobs: Gorilla) -> None:
    """Finish the jobs, and check that none lost its lock and the waiter ran after the holder."""
    assert not (jobs.directory / "ended").exists()
    (jobs.directory / "over").touch()
    done = [ended(job, START_S_MAX) for job in jobs.started]
    assert [job.returncode for job in done] == [0] * 3, done
    order = (jobs.directory / "ended").read_text().split()
    assert order.index("holder") < order.index("waiter")


def acquire_without_reuse(url: str) -> dict:
    """Ask for the lock ``kept`` without reuse, under the owner name that holds it."""
    owner = call(url, "GET", f"{LOCKS}/kept").body["holders"][0]["owner"]
    return call(url, "POST", f"{LOCKS}/kept", {"owner": owner, "timeout": 5, "reuse": False}).body


class Load(Clients):
    """Clients that ask all nodes in turn, while nodes are being replaced."""

    def __init__(self, nodes: Nodes) -> None:
        super().__init__("", count=3)
        self.nodes = nodes
        self._urls = itertools.cycle([nodes.url(name) for name in nodes.names])
        self._going = asyncio.Event()

    async def call(self, method: str, path: str, body: object = None) -> tuple[int, dict]:
        await self._going.wait()
        self.url = next(self._urls)
        return await super().call(method, path, body)

    async def __aexit__(self, *error: object) -> None:
        self._going.set()
        await super().__aexit__(*error)

    async def roll(self, build: Path, version: str, *names: str) -> None:
        """Start nodes as ``build``, one by one; then all must have the same table."""
        nodes = self.nodes
        self._going.set()
        for name in names or nodes.names:
            assert await asyncio.to_thread(nodes.stop, name) == [0]
            nodes.builds[name] = build
            nodes.start(name)
            await nodes.until_ready(name)
            assert await asyncio.to_thread(version_of, nodes, name) == version
            await self._grants(3)
        self._going.clear()
        await until_states_equal(nodes)

    async def _grants(self, count: int) -> None:
        wanted = len(self.holds) + count
        await asyncio.to_thread(until, lambda: len(self.holds) >= wanted, "locks are granted")


def version_of(nodes: Nodes, name: str) -> str:
    members = call(nodes.url(name), "GET", "/api/v1/cluster").body["members"]
    return next(member["version"] for member in members if member["name"] == name)


def versions(nodes: Nodes) -> set[int | None]:
    views = [nodes.ask(name, "/api/v1/cluster") for name in nodes.names]
    return {view and view["clusterVersion"] for view in views}


def complete_failed_run(url: str, lock: str) -> None:
    """Acquire and release a lock as failed, under a policy with a gap of an hour."""
    call(url, "PUT", f"{POLICIES}?prefix={lock}", {"minGap": 3600})
    token = acquire(url, lock)["token"]
    assert call(url, "DELETE", f"{LOCKS}/{lock}/{token}?failed=true").status == 204


def acquire_error_code(url: str, lock: str) -> str | None:
    return call(url, "POST", f"{LOCKS}/{lock}", {"owner": "bert", "timeout": 5}).body.get("code")


def take_snapshot(nodes: Nodes) -> str:
    taken = call(nodes.url("n1"), "POST", "/api/v1/snapshots")
    assert taken.status == 201, taken
    return str(taken.body["id"])


def gorillad(nodes: Nodes, build: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return forking.run([*forking.GORILLAD, *arguments], build, nodes.environment, START_S_MAX)


def verify_snapshot(nodes: Nodes, build: Path, snapshot: str) -> subprocess.CompletedProcess[str]:
    """Run ``gorillad snapshots verify`` of the given build."""
    return gorillad(nodes, build, "snapshots", "verify", snapshot)


def migrate_with_build(nodes: Nodes, build: Path) -> None:
    """Let a build migrate the database, which then has that build's last revision."""
    done = gorillad(nodes, build, "migrate")
    assert done.returncode == 0, done
    last = max(path.name[:4] for path in (build / "migrations" / "versions").glob("0*.py"))
    url = nodes.environment["GORILLA_DATABASE_URL"]
    assert execute(url, "SELECT version_num FROM alembic_version") == [(last,)]


def assert_refuses_level_2(nodes: Nodes, kept: dict) -> None:
    """Check that level 2 features are refused by two new nodes and a third, old one."""
    first, second, third = map(nodes.url, nodes.names)
    force = f"{LOCKS}/kept?reason=why&fencingToken={kept['id']}"
    refused = [
        call(first, "POST", f"{LOCKS}/dropped/lift-gap", LIFTING),
        call(second, "DELETE", force),
        call(first, "PUT", f"{POLICIES}?prefix=x", {"minGap": 9, "failedRunsCount": False}),
    ]
    assert [reply.body["code"] for reply in refused] == ["upgrade_unfinished"] * 3
    assert all("gorilla cluster finalise" in reply.body["detail"] for reply in refused)
    assert call(third, "DELETE", force).status == 400


def use_level_2_features(nodes: Nodes) -> None:
    first, _, third = map(nodes.url, nodes.names)
    assert (
        acquire_error_code(third, "dropped") is None
    )  # its policy is gone, and now the gap with it
    complete_failed_run(third, "lifted")
    assert acquire_error_code(first, "lifted") == "cooling_down"
    assert call(first, "POST", f"{LOCKS}/lifted/lift-gap", LIFTING).status == 204
    assert acquire_error_code(first, "lifted") is None


def acquire_nightly(url: str) -> dict:
    return call(
        url, "POST", f"{LOCKS}/nightly", {"owner": "a", "timeout": 60, "onceFor": "v1"}
    ).body


def assert_refuses_level_3(nodes: Nodes) -> None:
    first, _, third = map(nodes.url, nodes.names)
    assert acquire_without_reuse(first)["code"] == "upgrade_unfinished"
    assert [fault["field"] for fault in acquire_without_reuse(third)["errors"]] == ["reuse"]
    assert acquire_nightly(first)["code"] == "upgrade_unfinished"
    assert [fault["field"] for fault in acquire_nightly(third)["errors"]] == ["onceFor"]
    for url in (first, third):
        lease = f"{LOCKS}/ended/{acquire(url, 'ended')['token']}"
        assert call(url, "PUT", f"{lease}/checkpoint", {"checkpoint": 1}).status in {404, 409}
        assert call(url, "DELETE", f"{lease}?exitCode=0").status == 204


def use_level_3_features(nodes: Nodes) -> None:
    """Leave a label, a checkpoint and a lock delay, each written through two nodes."""
    first, _, third = map(nodes.url, nodes.names)
    assert {acquire_without_reuse(nodes.url(name))["code"] for name in nodes.names} == {"lock_held"}
    saving = f"{LOCKS}/nightly/{acquire_nightly(first)['token']}/checkpoint?exitCode=0"
    assert call(third, "PUT", saving, {"checkpoint": 7, "release": True}).status == 200
    assert call(third, "PUT", f"{POLICIES}?prefix=printer", {"lockDelay": 3600}).status == 200
    acquire(third, "printer")
    assert call(first, "DELETE", f"{LOCKS}/printer?reason=why").status == 200


def assert_retains_level_3_state(url: str) -> None:
    assert acquire_nightly(url)["code"] == "already_done"
    assert call(url, "GET", "/api/v1/checkpoints/nightly").body["checkpoint"] == 7
    assert acquire_error_code(url, "printer") == "cooling_down"


def acquire_scheduled(url: str) -> dict:
    request = {"owner": "a", "timeout": 60, "schedule": "@daily", "startedAt": "2026-01-01T00:00Z"}
    return call(url, "POST", f"{LOCKS}/scheduled", request).body


def use_level_4_features(nodes: Nodes) -> None:
    """Leave a job whose only run was long ago."""
    first, _, third = map(nodes.url, nodes.names)
    lease = f"{LOCKS}/scheduled/{acquire_scheduled(first)['token']}"
    assert call(third, "DELETE", f"{lease}?exitCode=0").status == 204


def assert_retains_level_4_state(url: str) -> None:
    assert acquire_scheduled(url)["code"] == "already_done"
    jobs = call(url, "GET", "/api/v1/jobs").body["jobs"]
    states = {job["resource"]: job["state"] for job in jobs}
    assert (states["scheduled"], states["nightly"]) == ("missed", "unscheduled")


def acquire_numbered(url: str, lock: str, number: int) -> Reply:
    """Send an attempt of the call with this number, as a shipped client does."""
    key = {IDEMPOTENCY_KEY_HEADER: number_key(f"call-{number}", SLOT, number)}
    request = {"owner": "anna", "timeout": 600, "reuse": False}
    return call(url, "POST", f"{LOCKS}/{lock}", request, headers=key)


def assert_replays(url: str, first: Reply, number: int) -> None:
    again = acquire_numbered(url, first.body["resource"], number)
    assert (again.status, again.headers[REPLAYED_HEADER]) == (200, "true"), again
    assert again.body["token"] == first.body["token"]


def acquire_paused(url: str, label: str) -> dict:
    request = {"owner": "a", "timeout": 600, "onceFor": label}
    return call(url, "POST", f"{LOCKS}/paused", request).body


def use_level_5_features(nodes: Nodes) -> None:
    """Leave a slot whose latest call is number 3, and a paused job; extend a group in place."""
    first, _, third = map(nodes.url, nodes.names)
    assert acquire_numbered(first, "numbered", 3).status == 200
    assert acquire_numbered(third, "late", 2).body["code"] == "request_superseded"
    request = {"resources": ["left", "right"], "owner": "a", "timeout": 600}
    group = call(first, "POST", LOCKS, request).body["group"]
    for url in (first, third):
        extended = call(url, "PUT", f"/api/v1/groups/{group}", {"timeout": 600, "keepToken": True})
        assert extended.body["group"] == group
    lease = f"{LOCKS}/paused/{acquire_paused(first, 'v1')['token']}"
    assert call(first, "DELETE", f"{lease}?exitCode=0").status == 204
    assert call(third, "PUT", "/api/v1/jobs/paused/pause", {"for": 3600}).status == 200


def assert_retains_level_5_state(url: str) -> None:
    assert acquire_numbered(url, "late", 2).body["code"] == "request_superseded"
    again = acquire_numbered(url, "numbered", 3)
    assert (again.status, again.headers[REPLAYED_HEADER]) == (200, "true"), again
    assert call(url, "GET", f"{LOCKS}/numbered/{again.body['token']}").status == 200
    assert acquire_paused(url, "v2")["code"] == "job_paused"


def start_on_machine(url: str, machine: str) -> dict:
    """Start a job whose owner shows another name than its headers, as in a container."""
    request = {"owner": f"root@host-of-{machine}:7", "timeout": 60, "schedule": "@yearly"}
    provenance = encode_provenance_headers(
        JobProvenance(machine=machine, user="root", description="Backs up")
    )
    request["startedAt"] = LAST_NEW_YEAR
    started = call(url, "POST", f"{LOCKS}/moved", request, headers=provenance).body
    if "token" in started:
        assert call(url, "DELETE", f"{LOCKS}/moved/{started['token']}?exitCode=0").status == 204
    return started


def leave(url: str, machine: str) -> dict:
    request, provenance = {"owner": "a", "machine": machine}, {MACHINE_HEADER: machine}
    return call(url, "POST", "/api/v1/jobs/moved/leave", request, headers=provenance).body


def assert_drops_level_6(nodes: Nodes) -> None:
    first, _, third = map(nodes.url, nodes.names)
    assert "token" in start_on_machine(first, "web-1")
    assert start_on_machine(third, "web-2")["code"] == "already_done"
    assert leave(first, "web-1")["code"] == "upgrade_unfinished"


def use_level_6_features(nodes: Nodes) -> None:
    """Leave a job whose schedule has ended, because both of its machines have left."""
    first, _, third = map(nodes.url, nodes.names)
    start_on_machine(first, "web-1")
    start_on_machine(third, "web-2")
    assert leave(third, "web-1") == {"left": ["0 0 1 1 *"], "ended": []}
    assert leave(first, "web-2") == {"left": ["0 0 1 1 *"], "ended": ["0 0 1 1 *"]}


def assert_retains_level_6_state(url: str) -> None:
    assert call(url, "GET", "/api/v1/jobs/moved").body["schedules"] == []
    assert start_on_machine(url, "web-1")["code"] == "already_done"


def run_released_client(url: str, old: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-P", released_client.__file__, url],
        env={**os.environ, "PYTHONPATH": str(old)},
        capture_output=True, text=True, timeout=START_S_MAX, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith(str(old))


def check_mixed_cluster(nodes: Nodes, level: int, kept: dict) -> None:
    """The first two nodes are of this build, the third of the release."""
    first, _, third = map(nodes.url, nodes.names)
    if level < 3:
        assert_refuses_level_3(nodes)
    else:
        use_level_3_features(nodes)
    if level < 4:
        assert acquire_scheduled(first)["code"] == "upgrade_unfinished"
        assert "schedule" in {fault["field"] for fault in acquire_scheduled(third)["errors"]}
    else:
        use_level_4_features(nodes)
    if level >= 5:
        use_level_5_features(nodes)
    if 4 <= level < 6:
        assert_drops_level_6(nodes)
    if level >= 6:
        use_level_6_features(nodes)
    complete_failed_run(first, "by-new")
    complete_failed_run(third, "by-old")
    assert call(third, "DELETE", f"{POLICIES}?prefix=dropped").status == 204
    if level == 1:
        assert {acquire_error_code(nodes.url(name), "dropped") for name in nodes.names} == {
            "cooling_down"
        }
        assert_refuses_level_2(nodes, kept)
    else:
        use_level_2_features(nodes)


def assert_rollback_is_refused(nodes: Nodes, old: Path) -> None:
    """Check that the old release refuses a new snapshot and data directory, and says why."""
    verdict = verify_snapshot(nodes, old, take_snapshot(nodes))
    assert verdict.returncode != 0
    assert LATER_FORMAT in verdict.stderr + verdict.stdout
    assert list(nodes.data("n2").glob("snapshot-*"))
    assert nodes.stop("n2") == [0]
    nodes.builds["n2"] = old
    nodes.start("n2")
    assert nodes.processes["n2"].wait(START_S_MAX) not in {0, None}
    log = nodes.log_since_start("n2")
    assert LATER_FORMAT in log
    assert "start one that knows it" in log
    assert "Traceback" not in log


def assert_still_held(nodes: Nodes, kept: dict) -> None:
    seen = call(nodes.url("n1"), "GET", f"{LOCKS}/kept/{kept['token']}")
    assert seen.body["id"] == kept["id"]


def transfer_when_caught_up(nodes: Nodes, name: str) -> None:
    """Make a node the leader; a new leader refuses that until it has heard from the node."""

    def is_leader() -> bool:
        if nodes.leader() == name:
            return True
        reply = call(nodes.url("n1"), "POST", "/api/v1/cluster/leader", {"to": name})
        assert reply.status == 200 or reply.body.get("reason") in TRANSIENT_REFUSALS, reply
        return reply.status == 200

    until(is_leader, f"{name} leads", START_S_MAX)


def finalise_when_connected(jobs: Gorilla, url: str) -> subprocess.CompletedProcess[str]:
    """Run ``cluster finalise``, and repeat it while the leader has no link to a member."""
    attempts = []

    def is_decided() -> bool:
        attempts.append(ended(jobs.start("cluster", "finalise", "--yes", urls=[url])))
        jobs.started.pop()
        return "is not connected" not in attempts[-1].stderr

    until(is_decided, "the leader is connected to every member", START_S_MAX)
    return attempts[-1]


def assert_refuses_to_finalise(nodes: Nodes, jobs: Gorilla, level: int) -> None:
    """Check that an old third node blocks finalising: as follower, as leader, and as endpoint."""
    first, _, third = map(nodes.url, nodes.names)
    behind = "n3 supports feature level"
    cases = [("n2", first, behind)]
    if level < 4:
        cases.append(("n3", first, "The leader, n3, runs an older release"))
        cases.append(("n3", third, "does not know how to finalise"))
    else:
        cases += [("n3", first, behind), ("n3", third, "runs an older release than n1, n2")]
    for leader, url, obstacle in cases:
        transfer_when_caught_up(nodes, leader)
        refused = finalise_when_connected(jobs, url)
        assert (refused.returncode, obstacle in refused.stderr) == (3, True), refused


async def finalise(load: Load, jobs: Gorilla, old: Path, level: int) -> None:
    """Upgrade again; the command raises the version only once the last node has come."""
    nodes = load.nodes
    await load.roll(ROOT, THIS, "n1", "n2")
    await asyncio.to_thread(assert_refuses_to_finalise, nodes, jobs, level)
    assert versions(nodes) == {level}
    # The old node stores this key as a plain one. The call's next attempt follows the finalising.
    pending = acquire_numbered(nodes.url("n3"), "pending", 1) if 3 <= level < 5 else None
    await load.roll(ROOT, THIS, "n3")
    leader = nodes.leader()
    follower = next(nodes.url(name) for name in nodes.names if name != leader)
    done = await asyncio.to_thread(finalise_when_connected, jobs, follower)
    assert done.returncode == 0, done
    assert FEATURE_LEVEL in versions(nodes)
    until(lambda: versions(nodes) == {FEATURE_LEVEL}, "every node has applied the new version")
    if pending:
        assert_replays(follower, pending, 1)
    if level < 3:
        use_level_3_features(nodes)
    if level == 1:
        use_level_2_features(nodes)
    if level < 4:
        use_level_4_features(nodes)
    if level < 5:
        use_level_5_features(nodes)
    if level < 6:
        use_level_6_features(nodes)
    for number in range(120):  # so that every node has a snapshot of the new version
        acquire(nodes.url("n1"), f"more-{number}")
    await until_states_equal(nodes)
    assert_rollback_is_refused(nodes, old)
    nodes.builds["n2"] = ROOT
    nodes.start("n2")
    await nodes.until_ready("n2")
    await until_states_equal(nodes)
    assert_retains_level_5_state(nodes.url("n2"))
    assert_retains_level_6_state(nodes.url("n2"))


async def start_release(nodes: Nodes, old: Path, version: str) -> None:
    level = RELEASES[version].level
    migrate_with_build(nodes, old)
    nodes.builds = dict.fromkeys(nodes.names, old)
    nodes.start()
    await nodes.until_ready()
    until(lambda: versions(nodes) == {level}, "the cluster has the version of its release")
    assert {version_of(nodes, name) for name in nodes.names} == {version}


@pytest.mark.parametrize("version", [*map(long, OLDER), NEWEST])
async def test_cluster_of_an_earlier_release_is_upgraded_and_rolled_back_under_load(
    version, nodes, jobs, tmp_path_factory
):
    old, level = released_build(version, tmp_path_factory), RELEASES[version].level
    await start_release(nodes, old, version)
    kept = acquire(nodes.url("n1"), "kept")
    complete_failed_run(nodes.url("n1"), "dropped")
    of_old = take_snapshot(nodes)
    begin_jobs(jobs, old)
    if level >= 3:
        await asyncio.to_thread(released_client.use_locks, nodes.url("n1"))

    async with Load(nodes) as load:
        await load.roll(ROOT, THIS, "n1", "n2")
        check_mixed_cluster(nodes, level, kept)
        await until_states_equal(nodes)

        # All nodes are upgraded, but the cluster version stays until the operator finalises.
        await load.roll(ROOT, THIS, "n3")
        migrate_with_build(nodes, ROOT)
        assert versions(nodes) == {level}
        assert "is intact" in verify_snapshot(nodes, ROOT, of_old).stdout
        of_new = take_snapshot(nodes)

        await load.roll(old, version)
        assert verify_snapshot(nodes, old, of_new).returncode == 0
        assert_still_held(nodes, kept)

        if level < FEATURE_LEVEL:
            await finalise(load, jobs, old, level)
        assert_still_held(nodes, kept)
        assert_retains_level_3_state(nodes.url("n2"))
        assert_retains_level_4_state(nodes.url("n2"))
        assert_retains_level_5_state(nodes.url("n2"))
        assert_retains_level_6_state(nodes.url("n2"))
        assert acquire(nodes.url("n2"), "nightly")["checkpoint"] == 7
        if level >= 3:
            await asyncio.to_thread(run_released_client, nodes.url("n2"), old)

    assert load.check() == []
    end_jobs(jobs)


async def test_cluster_of_the_previous_feature_level_is_finalised_under_load(
    nodes, jobs, tmp_path_factory
):
    """The upgrade from the newest release finalises only if this build has a higher level."""
    version = next(one for one in RELEASES if RELEASES[one].level == FEATURE_LEVEL - 1)
    old, level = released_build(version, tmp_path_factory), RELEASES[version].level
    await start_release(nodes, old, version)
    kept = acquire(nodes.url("n1"), "kept")
    use_level_5_features(nodes)
    use_level_6_features(nodes)

    async with Load(nodes) as load:
        await finalise(load, jobs, old, level)
        assert_still_held(nodes, kept)

    assert load.check() == []
