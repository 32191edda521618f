"""Every data directory is lost, and the cluster comes back from PostgreSQL."""

import asyncio
import re
import shutil
import time

import pytest

from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.cli.invoking import process
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.cluster.real_cluster import Reply, acquire, call, until_states_equal
from tests.support.storage.postgres import execute, with_parts
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

HOLD_S = 6
TIMEOUT_S = 600
PATH = "/api/v1/locks"


@pytest.fixture
def nodes(tmp_path, database):
    # Only what a test asks for, and the one that the first leader stores at its start.
    made = Nodes(
        tmp_path,
        GORILLA_DATABASE_URL=database,
        GORILLA_SNAPSHOTS_INTERVAL_S="3600",
        **QUICK_ELECTIONS,
    )
    yield made
    made.close()


def snapshot_now(nodes: Nodes) -> int:
    taken = call(nodes.url("n2"), "POST", "/api/v1/snapshots")
    assert taken.status == 201, taken
    return taken.body["id"]


def lose_everything(nodes: Nodes) -> None:
    nodes.kill(*nodes.names)
    nodes.forget()


def restore(nodes: Nodes, *arguments: str, hold_s: int = HOLD_S) -> str:
    options = ("--node", "n1", "--hold", str(hold_s), "--yes", *arguments)
    done = nodes.gorillad("restore", *options)
    assert (done.returncode, done.stderr) == (0, ""), done
    return done.stdout


def first_ready(nodes: Nodes) -> str:
    """Return the URL of the first node to become ready, while the hold-off still runs."""
    ready: list[str] = []

    def look() -> bool:
        ready.extend(name for name in nodes.names if nodes.is_ready(name))
        return bool(ready)

    until(look, "a node is ready", 60)
    return nodes.url(ready[0])


def acquire_after_hold_off(url: str, resource: str) -> dict:
    """Retry an acquire until it is granted; until then, every response must be 503 recovering."""
    deadline_s = time.monotonic() + HOLD_S + 30
    while time.monotonic() < deadline_s:
        reply = call(url, "POST", f"{PATH}/{resource}", {"owner": "new", "timeout": 5})
        if reply.status == 200:
            return reply.body
        assert (reply.status, reply.body["code"]) == (503, "recovering"), reply
        assert int(reply.headers["Retry-After"]) >= 1
        time.sleep(0.2)
    raise AssertionError(f"the hold of {HOLD_S} s does not end")


def start_with_locks(nodes: Nodes) -> tuple[list[dict], str]:
    """Start the nodes and acquire five locks; extend the last, and also return its old token."""
    nodes.start()
    asyncio.run(nodes.until_ready())
    locks = [acquire(nodes.url("n1"), f"kept-{n}", f"owner-{n}", TIMEOUT_S) for n in range(5)]
    dead_token = locks[4]["token"]
    locks[4] = call(nodes.url("n3"), "PUT", f"{PATH}/kept-4/{dead_token}", {"timeout": 900}).body
    return locks, dead_token


def acquire_once_for(url: str, label: str) -> Reply:
    return call(url, "POST", f"{PATH}/nightly", {"owner": "cron", "timeout": 60, "onceFor": label})


def run_once(url: str, label: str) -> None:
    """Complete a run for ``label``, and save the label as the checkpoint."""
    path = f"{PATH}/nightly/{acquire_once_for(url, label).body['token']}/checkpoint?exitCode=0"
    assert call(url, "PUT", path, {"checkpoint": label, "release": True}).status == 200


def start_lock_delay(url: str) -> None:
    call(url, "PUT", "/api/v1/policies?prefix=printer", {"lockDelay": TIMEOUT_S})
    acquire(url, "printer")
    call(url, "DELETE", f"{PATH}/printer?reason=stuck")


def check_results_and_delay(url: str) -> None:
    """The checkpoint is as in the snapshot; a label that was done after it is carried over."""
    done, undone = acquire_once_for(url, "tuesday"), acquire_once_for(url, "wednesday")
    delayed = call(url, "POST", f"{PATH}/printer", {"owner": "new", "timeout": 5})

    assert (done.body["code"], done.body["done"]["owner"]) == ("already_done", "cron")
    assert acquire_once_for(url, "monday").body["code"] == "already_done"
    assert (undone.status, undone.body["checkpoint"]) == (200, "monday")
    assert delayed.body["code"] == "cooling_down"


def test_restored_locks_retain_their_tokens_and_new_fencing_tokens_are_higher(nodes, database):
    locks, dead_token = start_with_locks(nodes)
    run_once(nodes.url("n1"), "monday")
    start_lock_delay(nodes.url("n1"))
    snapshot = snapshot_now(nodes)
    run_once(nodes.url("n1"), "tuesday")
    stored = "SELECT 1 FROM history_holds WHERE once_for = 'tuesday' AND outcome = 'succeeded'"
    until(lambda: execute(database, stored), "the run is in the history")
    lost = [acquire(nodes.url("n1"), f"lost-{n}", timeout_s=3) for n in range(20)]
    acknowledged_s = time.monotonic()
    lose_everything(nodes)

    listed = nodes.gorillad("snapshots", "list").stdout
    verified = nodes.gorillad("snapshots", "verify", str(snapshot)).stdout
    said = restore(nodes)
    until(lambda: time.monotonic() > acknowledged_s + 1, "the locks are a second old", 10)
    started_s = time.monotonic()
    nodes.start()
    url = first_ready(nodes)
    held_off = call(url, "POST", f"{PATH}/lost-0", {"owner": "new", "timeout": 5})
    again = call(url, "POST", f"{PATH}/kept-0", {"owner": "owner-0", "timeout": 1})
    shown = [call(url, "GET", f"{PATH}/kept-{n}/{lock['token']}") for n, lock in enumerate(locks)]
    looked_s = time.monotonic()
    after_extension = call(url, "PUT", f"{PATH}/kept-1/{locks[1]['token']}", {"timeout": 700})
    after_release = call(url, "DELETE", f"{PATH}/kept-2/{locks[2]['token']}")
    asyncio.run(nodes.until_ready())

    assert re.search(rf"(?m)^{snapshot} +20\d\d-", listed)
    assert f"snapshot {snapshot} is intact: 5 locks" in verified
    assert "5 locks" in said
    assert f"No new lock is granted for {HOLD_S}s" in " ".join(said.split())
    assert (held_off.status, held_off.body["code"]) == (503, "recovering")
    assert (again.status, again.body["code"]) == (503, "recovering")
    assert [reply.status for reply in shown] == [200] * 5
    for name in ("id", "owner", "resource", "token", "metadata"):
        assert [reply.body[name] for reply in shown] == [lock[name] for lock in locks]
    # The timeouts restart in full, although the locks were acquired long before the restore.
    assert shown[3].body["timeout"] > TIMEOUT_S - (looked_s - started_s) - 1
    assert call(url, "GET", f"{PATH}/kept-4/{dead_token}").status == 404
    assert (after_extension.status, after_extension.body["id"]) == (200, locks[1]["id"])
    assert after_release.status == 204
    everywhere = {"kept-1": (after_extension.body["token"], 200), "lost-0": (lost[0]["token"], 404)}
    for resource, (token, status) in everywhere.items():
        path = f"{PATH}/{resource}/{token}"
        assert [call(nodes.url(n), "GET", path).status for n in nodes.names] == [status] * 3
    given = acquire_after_hold_off(nodes.url("n2"), "lost-0")
    assert given["id"] > max(lock["id"] for lock in [*locks, *lost])
    check_results_and_delay(nodes.url("n2"))
    asyncio.run(until_states_equal(nodes))


def test_restoring_a_snapshot_twice_never_repeats_a_fencing_token(nodes):
    nodes.start()
    asyncio.run(nodes.until_ready())
    acquire(nodes.url("n1"), "kept")
    snapshot = snapshot_now(nodes)
    given = [acquire(nodes.url("n1"), "after")["id"]]

    for number in range(2):
        lose_everything(nodes)
        restore(nodes, "--snapshot", str(snapshot), hold_s=1)
        nodes.start()
        asyncio.run(nodes.until_ready())
        first = acquire_after_hold_off(nodes.url("n3"), f"first-{number}")["id"]
        given += [first, acquire(nodes.url("n1"), f"second-{number}")["id"]]

    assert given == sorted(set(given))


def start_and_wait(nodes: Nodes, why: str) -> None:
    """Start the nodes; the first one says why it forms no cluster."""
    nodes.start()
    until(lambda: why in nodes.log_since_start("n1"), f"n1 says {why!r}", 120)


def start_recorded_cluster(nodes: Nodes, database: str) -> dict:
    """Start a cluster and take a lock; the database knows the cluster, but has no snapshot."""
    nodes.start()
    asyncio.run(nodes.until_ready())
    until(lambda: execute(database, "SELECT name FROM clusters"), "the cluster is recorded")
    return acquire(nodes.url("n1"), "deploy")


def test_empty_nodes_grant_nothing_until_the_lost_cluster_is_restored(nodes, database):
    held = start_recorded_cluster(nodes, database)
    snapshot_now(nodes)
    lose_everything(nodes)

    start_and_wait(nodes, "gorillad restore --node n1")
    rival = call(nodes.url("n1"), "POST", f"{PATH}/deploy", {"owner": "new", "timeout": 5})
    unready = call(nodes.url("n1"), "GET", "/_ready?verbose=1")
    follower = call(nodes.url("n2"), "GET", "/_ready")
    endpoints = ",".join(map(nodes.url, reversed(nodes.names)))
    status, doctor = (
        process(*words, "-o", "json", GORILLA_ENDPOINTS=endpoints).out
        for words in (("cluster", "status"), ("doctor",))
    )
    beside_another = nodes.gorillad("restore", "--node", "n2", "--yes")
    said = restore(nodes, hold_s=0)
    asyncio.run(nodes.until_ready())

    assert (rival.status, rival.body["code"]) == (503, "starting")
    for told in (rival.body["detail"], unready.body["detail"], status, doctor):
        assert "`gorillad restore` or `gorillad begin-anew` on n1" in told
    assert (unready.body["code"], unready.body["reason"]) == ("starting", "restore_needed")
    assert "reason" not in follower.body, "only the first member asks the database"
    assert beside_another.returncode == 2
    assert "n2 is running: stop it" in beside_another.stderr
    assert "cluster replace" not in doctor
    assert "load balancer" not in doctor
    assert re.match(r"snapshot \d+ of cluster \w+ \(gorilla\),", said)
    assert call(nodes.url("n2"), "GET", f"{PATH}/deploy/{held['token']}").status == 200


@pytest.fixture
def single(tmp_path, database):
    made = Nodes(tmp_path, 1, GORILLA_DATABASE_URL=database)
    yield made
    made.close()


def test_begin_anew_command_forms_an_empty_cluster_with_higher_fencing_tokens(single, database):
    first = start_recorded_cluster(single, database)
    lose_everything(single)

    start_and_wait(single, "gorillad begin-anew --node n1")
    done = single.gorillad("begin-anew", "--node", "n1", "--hold", "0", "--yes")
    assert (done.returncode, done.stderr) == (0, "")
    asyncio.run(single.until_ready())
    second = acquire(single.url("n1"), "deploy", "bert")
    version = call(single.url("n1"), "GET", "/api/v1/cluster").body["clusterVersion"]
    lose_everything(single)
    single.environment["GORILLA_CLUSTER_DISPOSABLE"] = "true"
    single.start()
    asyncio.run(single.until_ready())

    assert first["id"] < second["id"] < acquire(single.url("n1"), "deploy", "carl")["id"]
    assert version == FEATURE_LEVEL


def test_node_without_a_cluster_reports_why_it_waits_even_if_access_is_enforced(single, database):
    execute(database, "INSERT INTO clusters VALUES ('lost', 'gorilla')")
    single.environment["GORILLA_ACCESS_MODE"] = "enforce"
    start_and_wait(single, "no cluster is formed")
    settings = {"GORILLA_ENDPOINTS": single.url("n1"), "GORILLA_TOKEN": f"gorilla_{'a' * 24}"}

    status, doctor = process("cluster", "status", **settings), process("doctor", **settings)

    assert (status.code, doctor.code) == (69, 3)
    for ran in (status, doctor):
        assert "`gorillad restore` or `gorillad begin-anew` on n1" in " ".join(ran.out.split())
        assert "No node responds" not in ran.out + ran.err


def test_first_start_of_a_cluster_waits_until_the_database_is_reachable(
    single, postgres_server, database
):
    single.environment["GORILLA_DATABASE_URL"] = with_parts(database, database="made_late")

    start_and_wait(single, "does not exist on the server")
    told = call(single.url("n1"), "GET", "/_ready").body["detail"]
    assert "waiting for the database" in told
    assert "made_late" not in told, "anybody may read this"
    execute(postgres_server.url(), "CREATE DATABASE made_late")

    asyncio.run(single.until_ready())


def test_wiped_first_member_waits_to_be_added_to_the_running_cluster(nodes, database):
    nodes.environment["GORILLA_CLUSTER_DISPOSABLE"] = "true"
    held = start_recorded_cluster(nodes, database)
    nodes.kill("n1")
    shutil.rmtree(nodes.data("n1"))

    start_and_wait(nodes, "is waiting to be added")
    assert "gorilla cluster replace n1" in call(nodes.url("n1"), "GET", "/_ready").body["detail"]
    member = {
        "name": "n1",
        "http": f"127.0.0.1:{nodes.http['n1']}",
        "peer": f"127.0.0.1:{nodes.peer['n1']}",
        "replaces": "n1",
    }
    asyncio.run(nodes.until_ready("n2", "n3"))
    call(nodes.url("n2"), "POST", "/api/v1/cluster/members", member)
    asyncio.run(nodes.until_ready())

    assert call(nodes.url("n1"), "GET", f"{PATH}/deploy/{held['token']}").status == 200


def test_restore_into_a_nonempty_directory_is_refused_and_changes_nothing(nodes):
    journal = nodes.data("n1") / "journal-0000000000000001.log"
    journal.parent.mkdir(parents=True)
    journal.write_bytes(b"of a member")

    over_data = nodes.gorillad("restore", "--node", "n1", "--yes")

    assert over_data.returncode == 1
    assert "holds the data of a node" in over_data.stderr
    assert "move their data directories away" in over_data.stderr
    assert "--from" in over_data.stderr
    assert [path.name for path in journal.parent.iterdir()] == [journal.name]
    assert journal.read_bytes() == b"of a member"
