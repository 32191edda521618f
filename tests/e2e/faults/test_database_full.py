"""PostgreSQL's disk is full: locks keep working, alarms are raised, and it catches up later.

The disk is a small file system of the server's own, for its tables or for its write-ahead log.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from gorilla.storage import migrating
from tests.e2e.api.test_history import all_rows, is_complete
from tests.e2e.faults.test_database_down import locks_in_newest, metric
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.machine.small_disk import SmallDisk
from tests.support.storage.postgres import execute, reachable_directory
from tests.support.storage.servers import Server, every_version
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

ALARMS = ("gorilla_history_failing", "gorilla_snapshot_failing")
DISK = "96m"
CATCH_UP_S_MAX = 90


@pytest.fixture(params=every_version().items(), ids=lambda one: str(one[0]))
def programs(request) -> Path:
    return request.param[1]


@contextmanager
def server_with_small_disk(name: str, programs: Path) -> Iterator[tuple[Server, SmallDisk]]:
    """Start a server whose directory of that name, ``data`` or ``wal``, is a disk of its own."""
    with reachable_directory() as directory:
        (directory / name).mkdir()
        try:
            mounted = SmallDisk(directory / name, DISK)
        except RuntimeError as error:
            pytest.skip(f"this machine lets us mount no disk for a server: {error}")
        with closing(mounted) as disk:
            server = Server(programs, directory, [f"--waldir={directory}/wal"], disk.entering())
            migrating.upgrade(server.url())
            yield server, disk
            server.stop()


@contextmanager
def cluster_with(server: Server, directory: Path) -> Iterator[Nodes]:
    """Start nodes that have stored a snapshot and all of the history."""
    settings = {"GORILLA_DATABASE_URL": server.url(), "GORILLA_SNAPSHOTS_INTERVAL_S": "1"}
    with running_nodes(directory, **settings) as nodes:
        acquire(nodes.url("n1"), "before")
        until(lambda: is_caught_up(nodes, ["before"]), "a snapshot and the history are stored")
        yield nodes


def alarms(nodes: Nodes) -> list[bool]:
    """Return whether any node raises the history alarm, and whether any the snapshot alarm."""
    return [any(metric(nodes.url(name), alarm) for name in nodes.names) for alarm in ALARMS]


def acquire_until_alarms(nodes: Nodes) -> list[str]:
    """Acquire locks, each of which must be granted, until both alarms are raised."""
    names: list[str] = []

    def is_failing() -> bool:
        for _ in range(10):  # the tables fail only when they need another page
            names.append(f"during-{len(names)}")
            acquire(nodes.url(nodes.names[len(names) % 3]), names[-1])
        return all(alarms(nodes))

    until(is_failing, "both alarms stand", CATCH_UP_S_MAX)
    return names


def is_caught_up(nodes: Nodes, locks: list[str]) -> bool:
    """Whether these locks are in a snapshot and in the history, and no alarm is raised."""
    url = nodes.url("n1")
    return (
        locks_in_newest(url) == len(locks)
        and is_complete(url)
        and sorted(row["resource"] for row in all_rows(url)) == sorted(locks)
        and not any(alarms(nodes))
    )


def assert_snapshot_refused(nodes: Nodes) -> dict[str, Any]:
    reply = call(nodes.url("n1"), "POST", "/api/v1/snapshots")
    assert (reply.status, reply.body["code"]) == (503, "archive_unavailable")
    return reply.body


def test_locks_work_while_the_database_disk_is_full_and_storage_catches_up(tmp_path, programs):
    with (
        server_with_small_disk("data", programs) as (server, disk),
        cluster_with(server, tmp_path) as nodes,
    ):
        disk.fill()

        locks = ["before", *acquire_until_alarms(nodes)]
        refused = assert_snapshot_refused(nodes)
        known = [row["resource"] for row in all_rows(nodes.url("n1"))]
        ready = [nodes.is_ready(name) for name in nodes.names]
        disk.make_room()
        until(lambda: is_caught_up(nodes, locks), "all is caught up", CATCH_UP_S_MAX)

    assert ready == [True] * 3
    assert "has no disk space left" in refused["detail"]
    assert "before" in known  # it can still be read
    assert set(known) < set(locks)


@pytest.mark.long  # repeats the test above with the other disk
def test_locks_work_while_postgresql_is_down_with_a_full_wal_disk(tmp_path, programs):
    with (
        server_with_small_disk("wal", programs) as (server, disk),
        cluster_with(server, tmp_path) as nodes,
    ):
        disk.fill()
        # Another user fills a whole WAL segment, so that the server needs the next one.
        much = "SELECT pg_logical_emit_message(false, 'others', repeat('x', 16 * 1024 * 1024))"
        with pytest.raises(psycopg.OperationalError):
            execute(server.url(), much)

        locks = ["before", *acquire_until_alarms(nodes)]
        assert_snapshot_refused(nodes)
        ready = [nodes.is_ready(name) for name in nodes.names]
        disk.make_room()
        server.start()
        until(lambda: is_caught_up(nodes, locks), "all is caught up", CATCH_UP_S_MAX)

    assert ready == [True] * 3
