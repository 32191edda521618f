"""What ``gorillad doctor`` says of the history, on a real PostgreSQL."""

import asyncio

import msgspec
import pytest

from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.identity import load_or_create, save
from gorilla.daemon.__main__ import main
from gorilla.daemon.commands import doctor
from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.service.history.records import HistoryGap, HistoryStart, WriterTerm
from gorilla.storage import migrating
from gorilla.storage.history import PostgresHistory
from tests.support.api.history import HistoryApi, running_history_api
from tests.support.consensus.journals import open_journal, synced
from tests.support.service.history_events import WALL_MS
from tests.support.storage.postgres import execute, with_parts

CLUSTER = "c1"
NOWHERE = "127.0.0.1:1"


@pytest.fixture
def node(tmp_path, monkeypatch):
    """Create a stopped node's directory; provide a function that sets GORILLA_ variables."""
    with DirectoryDisk(tmp_path / "n1") as disk:
        identity = load_or_create(disk, "n1")
        save(disk, msgspec.structs.replace(identity, cluster_id=CLUSTER))
        synced(open_journal(disk, node=identity.node_id), 1, 2)

    def set_(**settings):
        for name, value in settings.items():
            monkeypatch.setenv(f"GORILLA_{name}", value)

    monkeypatch.chdir(tmp_path)
    set_(MEMBERS=f"n1={NOWHERE}/127.0.0.1:2", NODE_DATA_DIR=str(tmp_path), NODE="n1")
    return set_


def begin_history(url, number, *, gap=0):
    """Begin the history of the cluster, so that its last event is ``number``."""

    async def begun():
        history, claim = PostgresHistory(url), WriterTerm(CLUSTER, 1)
        whole = HistoryStart(
            number=number, at_ms=WALL_MS, is_whole=True, fencing_floor=FENCING_EPOCH_SIZE
        )
        await history.begin(claim, whole)
        if gap:
            last = number + gap
            await history.record_gap(
                claim,
                HistoryGap(
                    first_number=number + 1, last_number=last, from_ms=WALL_MS, to_ms=WALL_MS
                ),
            )
        await history.close()

    asyncio.run(begun())


def history_lines(capsys):
    """The lines about the history: grade and text, then the remedy if there is one."""
    lines = capsys.readouterr().out.splitlines()
    first = next(n for n, line in enumerate(lines) if " history: " in line)
    return lines[first:-1]


def test_doctor_reports_an_unconfigured_database_as_a_note_and_succeeds(capsys, node):
    assert main(["doctor"]) == 0

    [line] = history_lines(capsys)
    assert line.startswith("note")
    assert "GORILLA_DATABASE_URL" in line


def test_disabled_history_needs_no_reachable_database(capsys, node):
    node(HISTORY_ENABLED="false", DATABASE_URL="postgresql://nobody@127.0.0.1:1/none")

    assert main(["doctor"]) == 0

    [line] = history_lines(capsys)
    assert "switched off" in line


def test_unreachable_database_is_reported_as_a_problem(capsys, node):
    node(DATABASE_URL="postgresql://gorilla:hushhush@127.0.0.1:1/gorilla")

    assert main(["doctor"]) == 1

    line, remedy = history_lines(capsys)
    assert line.startswith("TROUBLE  history: database gorilla@127.0.0.1:1/gorilla refuses")
    assert "hushhush" not in line
    assert "Check that the database runs" in remedy


def test_unresponsive_database_is_reported_after_a_timeout(capsys, node, database, monkeypatch):
    async def hang(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr(doctor, "DATABASE_TIMEOUT_S", 0.05)
    monkeypatch.setattr(PostgresHistory, "state", hang)
    node(DATABASE_URL=database)

    assert main(["doctor"]) == 1

    line, remedy = history_lines(capsys)
    assert "did not respond within" in line
    assert "->" in remedy


def test_database_without_tables_gets_the_advice_to_migrate(capsys, node, empty_database):
    node(DATABASE_URL=empty_database)

    assert main(["doctor"]) == 1

    _, remedy = history_lines(capsys)
    assert "Run gorillad migrate" in remedy


def test_unknown_database_user_is_reported_as_a_problem(capsys, node, database):
    node(DATABASE_URL=with_parts(database, username="stranger"))

    assert main(["doctor"]) == 1

    line, remedy = history_lines(capsys)
    assert "GORILLA_DATABASE_URL" in remedy
    assert line.startswith("TROUBLE")


def test_empty_history_is_not_a_problem(capsys, node, database):
    node(DATABASE_URL=database)

    assert main(["doctor"]) == 0

    [line] = history_lines(capsys)
    assert f"no history of cluster {CLUSTER}" in line


def test_doctor_reports_the_last_stored_event_for_a_stopped_node(capsys, node, database):
    begin_history(database, 41, gap=1)
    node(DATABASE_URL=database)

    assert main(["doctor"]) == 0

    last, unsettled = history_lines(capsys)
    assert "event 42 of 20" in last
    assert "only a running node can say" in last
    assert "after a gap" in unsettled


@pytest.mark.parametrize(("behind_max", "code", "grade"), [(1, 0, "ok"), (0, 1, "TROUBLE")])
async def test_doctor_queries_a_running_node_for_the_history_lag(
    capsys, node, database, monkeypatch, behind_max, code, grade
):
    monkeypatch.setattr(doctor, "HISTORY_LAG_EVENTS_MAX", behind_max)
    await asyncio.to_thread(begin_history, database, 41)
    async with running_history_api() as past:
        await past.write()
        await acquire_one_lock(past)
        node(DATABASE_URL=database, MEMBERS=f"n1=127.0.0.1:{past.api.port}/127.0.0.1:2")
        assert await asyncio.to_thread(main, ["doctor"]) == code

    line, *remedy = history_lines(capsys)
    assert line.startswith(f"{grade} ")
    assert line.endswith("; events behind: 1")
    assert bool(remedy) is bool(code)


async def test_doctor_reports_history_gaps(capsys, node, database):
    await asyncio.to_thread(begin_history, database, 41)
    async with running_history_api() as past:
        await past.write()
        await acquire_one_lock(past)
        await past.write()
        past.history.gaps.append(HistoryGap(first_number=1, last_number=1, from_ms=0, to_ms=1))
        node(DATABASE_URL=database, MEMBERS=f"n1=127.0.0.1:{past.api.port}/127.0.0.1:2")
        assert await asyncio.to_thread(main, ["doctor"]) == 0

    line, gaps = history_lines(capsys)
    assert line.endswith("; events behind: 0")
    assert gaps.endswith("missing events: 1")


async def acquire_one_lock(past: HistoryApi) -> None:
    """Acquire a lock, which creates one event that the history does not have yet."""
    taken = await past.api.ask("POST", "/api/v1/locks/db", json={"owner": "anna", "timeout": 60})
    assert taken.status == 200


@pytest.mark.parametrize("enabled", ["true", "false"])
def test_unmigrated_tables_are_reported_as_a_problem(capsys, node, database, enabled):
    migrating.downgrade(database, "0003")
    node(DATABASE_URL=database, HISTORY_ENABLED=enabled)

    assert main(["doctor"]) != 0

    problem, remedy, *_ = history_lines(capsys)
    assert "not migrated, so outcomes, labels" in problem
    assert "gorillad migrate" in remedy


def test_database_of_another_program_gets_no_advice_to_migrate(capsys, node, empty_database):
    execute(empty_database, "CREATE TABLE alembic_version AS SELECT '0003' AS version_num")
    node(DATABASE_URL=empty_database)

    assert main(["doctor"]) != 0

    problem, remedy = history_lines(capsys)
    assert "another program's table alembic_version" in problem
    assert "for Gorilla alone" in remedy
