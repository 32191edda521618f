"""Pruning after an operator has deleted rows, and in a database with several clusters."""

import pytest

from gorilla.service.history.records import HistoryQuery, Retention, WriterTerm
from gorilla.service.snapshots.writer import SnapshotWriter
from gorilla.storage import migrating
from gorilla.storage._history_counts import RowCount
from gorilla.storage.snapshots import PostgresSnapshots
from tests.support.docs.pages import blocks_of
from tests.support.service.archive import ManualClock, NodeState
from tests.support.storage.counting_history import CountingHistory
from tests.support.storage.postgres import connect, execute

pytestmark = pytest.mark.integration

WRITER = WriterTerm("mine", 1)
TABLES = ("history_holds", "history_waits", "history_gaps", "history_audit")


@pytest.fixture
async def history(database):
    opened = CountingHistory(database)
    yield opened
    await opened.close()


def add_cluster(database, cluster, predecessor=None, silent="0", age="3 days", name="production"):
    if name:
        execute(database, f"INSERT INTO clusters (cluster_id, name) VALUES ('{cluster}', '{name}')")
    execute(
        database,
        f"""INSERT INTO history_cursors (cluster_id, number, at, term, began_number, began_at,
            predecessor, written_at)
        VALUES ('{cluster}', 1, now(), 1, 1, now() - interval '{age}',
            nullif('{predecessor or ""}', ''), now() - interval '{silent}')""",
    )


def add_rows(database, first, last, cluster="mine", age="1 day"):
    """Add a hold and a wait for each number, and count them as a writer does."""
    series = f"""generate_series({first}, {last}) n,
        LATERAL (SELECT now() - interval '{age}' + n * interval '1 s' AS at) AS times"""
    execute(
        database,
        f"""INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,
            is_grant_known, ended_at, ended_by)
        SELECT '{cluster}', n, 'a', 'anna', at, true, at, 'released' FROM {series};
        INSERT INTO history_waits SELECT '{cluster}', n, 'a', 'ben', n, at, at, 0, 'timeout'
        FROM {series};
        UPDATE history_cursors SET hold_count = hold_count + {last + 1 - first},
            wait_count = wait_count + {last + 1 - first} WHERE cluster_id = '{cluster}'""",
    )


def count_rows(database, cluster="mine", tables=TABLES[:2]):
    counts = (f"(SELECT count(*) FROM {table} WHERE cluster_id = '{cluster}')" for table in tables)
    return execute(database, f"SELECT {', '.join(counts)}")[0]


async def read_stored_counts(history, cluster="mine"):
    state = await history.state(cluster)
    return state.hold_count, state.wait_count


async def prune_to(history, rows):
    return await history.prune(WRITER, Retention(days=30, rows=rows), 100)


async def reach_row_limit(history, database, rows=20):
    add_cluster(database, "mine")
    add_rows(database, 0, 0, age="40 days")
    assert await prune_to(history, rows) == 2  # a count outlasts only later deletions
    add_rows(database, 0, rows // 2)
    assert await prune_to(history, rows) == 2


@pytest.mark.parametrize(
    ("deletion", "left"),
    [
        ("DELETE FROM history_holds", (2, 12)),
        ("DELETE FROM history_waits WHERE number < 7", (12, 6)),
        ("DELETE FROM history_holds WHERE fencing_token BETWEEN 4 AND 8", (7, 12)),
        ("TRUNCATE history_waits", (12, 2)),
    ],
)
async def test_rows_that_an_operator_deleted_make_room_for_new_rows(
    history, database, deletion, left
):
    await reach_row_limit(history, database)
    execute(database, deletion)
    await prune_to(history, 1_000)  # a pruning below the limit must not hide the deletion
    add_rows(database, 11, 12)

    assert await prune_to(history, 20) == 0
    assert count_rows(database) == await read_stored_counts(history) == left


async def test_wrong_counts_from_an_earlier_release_are_repaired(history, database):
    add_cluster(database, "mine")
    add_rows(database, 1, 6)
    execute(database, "UPDATE history_cursors SET hold_count = 1000, wait_count = 500")

    assert await prune_to(history, 10) == 2
    assert count_rows(database) == await read_stored_counts(history) == (5, 5)


async def test_large_history_is_counted_in_steps_while_it_is_written(
    history, database, monkeypatch
):
    monkeypatch.setattr("gorilla.storage._history_counts.COUNTED_ROWS_PER_STEP_MAX", 4)
    add_cluster(database, "mine")
    add_rows(database, 1, 9)
    execute(database, "DELETE FROM history_waits WHERE number < 8")

    assert [await prune_to(history, 10) for _ in range(2)] == [100, 100]
    assert count_rows(database) == (9, 2)
    add_rows(database, 10, 10)

    assert await prune_to(history, 10) == 3
    assert count_rows(database) == await read_stored_counts(history) == (7, 3)


async def test_deletion_during_a_count_postpones_only_the_row_limit(history, database, monkeypatch):
    monkeypatch.setattr("gorilla.storage._history_counts.COUNTED_ROWS_PER_STEP_MAX", 4)
    add_cluster(database, "mine")
    add_rows(database, 0, 0, age="40 days")
    add_rows(database, 1, 9)
    assert await prune_to(history, 10) == 100

    execute(database, "DELETE FROM history_waits WHERE number = 1")

    assert await prune_to(history, 10) == 2
    assert count_rows(database) == (9, 8)
    assert [await prune_to(history, 10) for _ in range(3)] == [100, 100, 7]


async def test_first_deletion_during_a_pruning_is_not_taken_for_its_own(history, database):
    add_cluster(database, "mine")
    add_rows(database, 1, 3)
    state = await history.state("mine")

    async with history.transaction(60_000) as connection:
        count = await RowCount().validate(connection, "mine", state)
        count = await count.count_next_rows(connection, "mine")
        assert count.is_complete
        execute(database, "DELETE FROM history_holds")
        count = await count.accept_own_deletions(connection, "mine", state)

        assert not (await count.validate(connection, "mine", state)).is_complete


async def test_deletion_from_unmigrated_tables_is_noticed_after_an_hour(history, database):
    migrating.downgrade(database, "0004")
    await reach_row_limit(history, database)
    execute(database, "DELETE FROM history_holds")
    add_rows(database, 11, 12)
    execute(database, "UPDATE history_cursors SET written_at = now() + interval '61 minutes'")

    assert await prune_to(history, 20) == 0


async def test_pruning_yields_to_a_deletion_in_progress_and_then_counts_again(history, database):
    await reach_row_limit(history, database)
    add_rows(database, 11, 12)

    async with await connect(database) as operator, operator.transaction():
        await operator.execute("DELETE FROM history_holds WHERE fencing_token < 11")
        assert await prune_to(history, 20) == 0

    assert await prune_to(history, 20) == 0
    assert count_rows(database) == await read_stored_counts(history) == (2, 12)


async def test_steady_pruning_does_not_count_the_rows_again(history, database):
    await reach_row_limit(history, database, 6_000)
    execute(database, "ANALYZE")

    for number in (3_001, 3_002):
        add_rows(database, number, number)
        assert await prune_to(history, 6_000) == 2
        assert history.read < 200


def add_old_and_recent_rows(database, cluster):
    """Give each pruned table a row that is 20 days old, and a row that is 5 days old."""
    for number, age in enumerate(("20 days", "5 days")):
        add_rows(database, number, number, cluster, age)
        at = f"now() - interval '{age}'"
        execute(
            database,
            f"""INSERT INTO history_gaps VALUES ('{cluster}', {number}, {number}, {at}, {at});
            INSERT INTO history_audit VALUES ('{cluster}', {number}, 'n1', 'act', '', '', '', '',
                NULL, '', '', '', 1, {at}, {at})""",
        )


LOST = {"silent": "4 days"}


@pytest.mark.parametrize(
    ("others", "pruned"),
    [
        pytest.param({"old": LOST}, {"old"}, id="lost"),
        pytest.param(
            {"old": {**LOST, "predecessor": "older"}, "older": LOST, "unrelated": LOST},
            {"old", "older"},
            id="lost twice",
        ),
        pytest.param({"old": {"predecessor": "older"}, "older": LOST}, set(), id="still runs"),
        pytest.param({"old": {"silent": "5 hours"}}, set(), id="outlived the restore, in outage"),
        pytest.param({"old": {"silent": "2 days"}}, {"old"}, id="outlived the restore, stopped"),
        pytest.param({"old": {**LOST, "name": "original"}}, set(), id="mine is a copy"),
        pytest.param({"old": {**LOST, "name": None}}, set(), id="unknown name"),
        pytest.param(
            {"old": LOST, "copy": {"predecessor": "old", "name": "staging"}},
            {"old"},
            id="copy with its own name",
        ),
        pytest.param({"old": LOST, "copy": {"predecessor": "old"}}, set(), id="shared with a copy"),
        pytest.param({"old": LOST, "copy": {"predecessor": "mine"}}, {"old"}, id="copy of mine"),
        pytest.param(
            {"other": {"predecessor": "older"}, "older": {"silent": "8 days"}},
            set(),
            id="predecessor of another cluster",
        ),
    ],
)
async def test_predecessors_are_pruned_by_age_unless_a_running_cluster_has_their_rows(
    history, database, others, pruned
):
    add_cluster(database, "mine", "old")
    for cluster, fields in others.items():
        add_cluster(database, cluster, **fields)
        add_old_and_recent_rows(database, cluster)

    while await history.prune(WRITER, Retention(days=7, rows=1_000), 1):
        continue

    for cluster in others:
        left = 1 if cluster in pruned else 2
        assert count_rows(database, cluster, TABLES) == (left,) * len(TABLES), cluster
        assert await read_stored_counts(history, cluster) == (left, left)


async def test_predecessor_counts_as_running_until_it_has_been_silent_for_an_hour(
    history, database
):
    add_cluster(database, "mine", "old", age="0")
    add_cluster(database, "old", silent="4 minutes", age="30 days")
    add_old_and_recent_rows(database, "old")
    keep = Retention(days=7, rows=1_000)
    assert await history.prune(WRITER, keep, 100) == 0
    before = await history.find("mine", HistoryQuery())

    execute(database, "UPDATE history_cursors SET written_at = now() - interval '61 minutes'")

    assert await history.prune(WRITER, keep, 100) == 3
    after = await history.find("mine", HistoryQuery())
    assert after.entries == before.entries[:1]
    assert after.began_ms > before.entries[1].ended_ms


async def test_cluster_that_stores_only_snapshots_counts_as_running(history, database):
    add_cluster(database, "mine", "old")
    add_cluster(database, "old", silent="8 days")
    add_old_and_recent_rows(database, "old")
    execute(
        database,
        """INSERT INTO snapshots (cluster_id, node, taken_at, term, applied_index, cluster_now_ms,
            lock_count, fencing_counter, chain, format_version, digest, size_bytes)
        VALUES ('old', 'n1', now(), 1, 1, 1, 0, 0, '', 1, '', 0)""",
    )

    assert await history.prune(WRITER, Retention(days=7, rows=1_000), 100) == 0


async def test_predecessor_retains_the_election_that_shows_who_led_at_the_oldest_time(
    history, database
):
    add_cluster(database, "mine", "old")
    add_cluster(database, "old", **LOST)
    execute(
        database,
        """INSERT INTO history_audit SELECT 'old', days, 'n1', 'election', '', '', '', '', NULL, '',
            '', '', 1, at, at FROM unnest(ARRAY[10, 20]) days,
            LATERAL (SELECT now() - days * interval '1 day' AS at) AS times""",
    )

    await history.prune(WRITER, Retention(days=7, rows=1_000), 100)

    assert execute(database, "SELECT id FROM history_audit") == [(10,)]


async def store_two_snapshots(database, cluster, keep_count=100):
    archive, node = PostgresSnapshots(database), NodeState()
    node.cluster = cluster
    writer = SnapshotWriter(archive, node, ManualClock(), keep_count=keep_count)
    await writer.take()
    await writer.take()
    await archive.close()


async def add_silent_cluster(database, cluster, name):
    add_cluster(database, cluster, silent="2 days", name=name)
    add_old_and_recent_rows(database, cluster)
    await store_two_snapshots(database, cluster)
    execute(database, "UPDATE snapshots SET stored_at = now() - interval '2 days'")


@pytest.mark.parametrize(
    ("own_name", "other_name", "left"),
    [
        ("staging", "staging", (0, 0, 0, 0, 1)),
        ("staging", "production", (2,) * 5),
        ("staging", None, (2,) * 5),
        (None, "production", (2,) * 5),
        (None, None, (2,) * 5),
    ],
)
async def test_silent_cluster_is_pruned_only_by_a_cluster_of_its_name(
    history, database, own_name, other_name, left
):
    await add_silent_cluster(database, "other", other_name)
    add_cluster(database, "mine", name=own_name)

    await history.prune(WRITER, Retention(days=1, rows=1_000), 100)
    await store_two_snapshots(database, "mine", keep_count=1)

    assert count_rows(database, "other", (*TABLES, "snapshots")) == left
    assert count_rows(database, "mine", ["snapshots"]) == (1,)


async def test_audit_records_of_an_unknown_cluster_are_not_pruned(history, database):
    add_cluster(database, "mine")
    add_old_and_recent_rows(database, "without a cursor")

    await history.prune(WRITER, Retention(days=1, rows=1_000), 100)

    assert count_rows(database, "without a cursor", ["history_audit"]) == (2,)


async def test_statements_of_the_manual_remove_only_the_retired_cluster(database):
    for name in ("staging", "production"):
        await add_silent_cluster(database, f"id of {name}", name)
    [removal] = (one for one in blocks_of("operations/history", "sql") if "retired" in one.code)

    execute(database, removal.code)

    tables = (*TABLES, "snapshots", "history_cursors")
    assert count_rows(database, "id of staging", tables) == (0,) * 6
    assert count_rows(database, "id of production", tables) == (2, 2, 2, 2, 2, 1)
