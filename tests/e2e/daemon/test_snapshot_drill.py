"""``gorillad snapshots drill`` on a real PostgreSQL: proves a backup, and leaves nothing behind."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli.invoking import process
from tests.support.cluster import forking
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.cluster.real_cluster import acquire
from tests.support.storage.postgres import execute, with_parts
from tests.support.storage.stored_snapshots import full_table, store, table_of
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

EXIT_TIMEOUT_S = 60
TABLES = {"snapshots": "*", "restores": "*", "history_cursors": "number, at", "history_holds": "*"}
"""The columns that a drill must not change. The cluster itself updates the cursor's other
columns."""


@pytest.fixture
def nodes(tmp_path, database):
    # They store no snapshot by themselves, however long a test takes.
    made = Nodes(
        tmp_path,
        3,
        GORILLA_DATABASE_URL=database,
        GORILLA_SNAPSHOTS_INTERVAL_S="3600",
        **QUICK_ELECTIONS,
    )
    try:
        made.start()
        asyncio.run(made.until_ready())
        yield made
    finally:
        made.close()


@pytest.fixture
def stored(database):
    """The URL of a database with a snapshot of three locks, whose cluster is gone."""
    store(database, table_of(["a", "b/ü?&", "c"]))
    return database


@pytest.fixture
def scratch(tmp_path):
    made = tmp_path / "scratch"
    made.mkdir()
    return made


def command(scratch, *arguments):
    return [
        *(sys.executable, "-m", "gorilla.daemon", "snapshots", "drill"),
        *("--scratch", str(scratch), *arguments),
    ]


def environment(**settings):
    return {**{k: v for k, v in os.environ.items() if not k.startswith("GORILLA_")}, **settings}


def drill(scratch, *arguments, **settings):
    """Run a drill in a directory without a configuration file."""
    return forking.run(command(scratch, *arguments), scratch.parent, environment(**settings), 120)


def rows(database):
    return [
        execute(database, f"SELECT {columns} FROM {table} ORDER BY 1, 2")
        for table, columns in TABLES.items()
    ]


def wait_until(condition, what):
    until(condition, what, EXIT_TIMEOUT_S)


def find_processes(directory, *words):
    """The processes that have ``directory`` and ``words`` in their command line."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = path.read_bytes()
        except OSError:
            continue
        if all(str(word).encode() in line for word in (directory, *words)):
            found.append(int(path.parent.name))
    return found


@contextlib.contextmanager
def started_drill(scratch, database):
    """A drill whose nodes are starting."""
    running = subprocess.Popen(
        command(scratch),
        cwd=scratch.parent,
        env=environment(GORILLA_DATABASE_URL=database),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    with running:
        wait_until(lambda: find_processes(scratch, "--node", "n3"), "no node was started")
        yield running


def test_drill_of_a_live_cluster_reports_restore_time_and_missing_locks(nodes, scratch, database):
    acquire(nodes.url("n1"), "kept")
    assert nodes.gorillad("snapshots", "take").returncode == 0
    acquire(nodes.url("n2"), "later")
    held = "SELECT count(*) FROM history_holds WHERE resource = 'later'"
    wait_until(lambda: execute(database, held) == [(1,)], "the history has no row")
    settings = {k: v for k, v in nodes.environment.items() if k.startswith("GORILLA_")}
    before = rows(database)

    told = drill(scratch, **settings)
    document = drill(scratch, "-o", "json", **settings)

    assert (told.returncode, told.stderr) == (0, "")
    sentences = " ".join(told.stdout.split())
    assert "3 scratch nodes started from it, and 1 lock came back unchanged." in sentences
    assert "A restore would lose 1 lock granted since" in sentences
    assert "  later  " in told.stdout
    report = json.loads(document.stdout)
    assert report["ok"]
    assert report["restore"]["comparedLocks"] == 1
    assert report["restore"]["holdSeconds"] >= 86_400
    assert [one["resource"] for one in report["missing"]["locks"]] == ["later"]
    assert report["missing"]["grants"] == 1
    assert rows(database) == before
    assert list(scratch.iterdir()) == []
    assert all(nodes.is_ready(name) for name in nodes.names)


def test_drill_accepts_an_old_snapshot_only_if_nothing_has_changed_since(nodes, scratch, database):
    settings = {k: v for k, v in nodes.environment.items() if k.startswith("GORILLA_")}
    acquire(nodes.url("n1"), "kept")
    assert nodes.gorillad("snapshots", "take").returncode == 0
    execute(database, "UPDATE snapshots SET taken_at = taken_at - interval '3 days'")

    idle = drill(scratch, "--nodes", "1", **settings)
    acquire(nodes.url("n1"), "later")
    busy = drill(scratch, "--nodes", "1", **settings)

    assert (idle.returncode, idle.stderr) == (0, "")
    assert "No lock would be missing" in idle.stdout
    assert busy.returncode == 14


@pytest.mark.long  # the drill through `gorilla` has only the URL, too
def test_drill_needs_only_the_database_url(stored, scratch):
    ran = drill(scratch, "--nodes", "1", "-o", "json", GORILLA_DATABASE_URL=stored)

    assert (ran.returncode, ran.stderr) == (0, "")
    assert json.loads(ran.stdout)["restore"]["comparedLocks"] == 3


def test_drill_verifies_that_sessions_policies_and_access_tokens_are_restored(database, scratch):
    store(database, full_table())

    ran = drill(scratch, GORILLA_DATABASE_URL=database)

    assert (ran.returncode, ran.stderr) == (0, "")
    sentences = " ".join(ran.stdout.split())
    assert "1 lock, 1 session, 1 policy and 1 access token came back unchanged." in sentences


def test_drill_also_runs_through_the_gorilla_command(stored, scratch):
    at = {"GORILLA_DATABASE_URL": stored}

    ran = process(
        "-o", "json", "snapshot", "drill", "--nodes", "1", "--scratch", str(scratch), **at
    )

    assert ran.code == 0, ran.err
    assert json.loads(ran.out)["snapshot"]["locks"] == 3


def test_each_backup_problem_has_its_own_exit_code(stored, scratch):
    at = {"GORILLA_DATABASE_URL": stored}
    update = "UPDATE snapshots SET"

    execute(stored, f"{update} taken_at = taken_at - interval '3 days'")
    old = drill(scratch, **at)
    execute(stored, f"{update} format_version = 99")
    later = drill(scratch, "--max-age", "7d", "-o", "json", **at)
    execute(stored, f"{update} format_version = 1")
    execute(stored, "UPDATE snapshot_pieces SET data = set_byte(data, 40, get_byte(data, 40) # 1)")
    damaged = drill(scratch, "--max-age", "7d", "-o", "json", **at)
    execute(stored, "DELETE FROM snapshots")
    missing = drill(scratch, **at)
    gone = drill(scratch, GORILLA_DATABASE_URL=with_parts(stored, database="no_such_database"))
    unset = drill(scratch)

    codes = [ran.returncode for ran in (unset, gone, missing, damaged, later, old)]
    assert codes == [10, 10, 11, 12, 13, 14]
    assert "set GORILLA_DATABASE_URL" in unset.stderr
    assert "3d 00h old, which is more than 1d 00h" in old.stderr
    assert "unknown to this release" in later.stderr
    assert "is damaged" in damaged.stderr
    assert "has no snapshot" in missing.stderr
    assert "does not exist" in gone.stderr
    failed = json.loads(damaged.stdout)
    assert (failed["ok"], failed["exitCode"], failed["reason"]) == (False, 12, "damaged")
    assert json.loads(later.stdout)["reason"] == "later_release"
    assert list(scratch.iterdir()) == []


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
@pytest.mark.in_turn("number")
def test_signal_to_the_drill_removes_its_nodes_and_data(stored, scratch, number):
    with started_drill(scratch, stored) as running:
        running.send_signal(number)
        _, said = running.communicate(timeout=EXIT_TIMEOUT_S)

    assert running.returncode == (-9 if number == signal.SIGKILL else 1)
    assert "Traceback" not in said
    wait_until(lambda: not list(scratch.iterdir()), "the data is still there")
    wait_until(lambda: not find_processes(scratch), "a process still runs")


def test_drill_exits_with_15_if_a_scratch_node_dies(stored, scratch):
    with started_drill(scratch, stored) as running:
        (node,) = find_processes(scratch, "--node", "n3")
        os.kill(node, signal.SIGKILL)
        _, said = running.communicate(timeout=EXIT_TIMEOUT_S)

    assert running.returncode == 15
    assert "the restored cluster does not work: n3 was ended by SIGKILL" in said
    assert list(scratch.iterdir()) == []


def test_drill_exits_with_17_at_its_timeout(stored, scratch):
    ran = drill(scratch, "--timeout", "2", GORILLA_DATABASE_URL=stored)

    assert ran.returncode == 17
    assert "did not finish within 2s" in ran.stderr
    assert list(scratch.iterdir()) == []
