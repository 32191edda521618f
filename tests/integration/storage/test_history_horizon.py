"""The history and the audit trail report since when they are complete, after any pruning."""

import pytest

from gorilla.service.audit.records import INCIDENT_KINDS, AuditQuery
from gorilla.service.history.records import HistoryQuery, Retention, WriterTerm
from gorilla.storage import migrating
from gorilla.storage.audit import PostgresAudit
from gorilla.storage.history import PostgresHistory
from tests.support.storage.postgres import execute, record_namesakes

pytestmark = pytest.mark.integration

WRITTEN_S = 9_000
"""When the cluster last wrote; its hold n lasts from second 100 n to second 100 n + 10."""

FOREVER = 36_500


@pytest.fixture
async def history(database):
    opened = PostgresHistory(database, keep_rows=1_000)
    yield opened
    await opened.close()


def fill(database, cluster="c1"):
    execute(
        database,
        f"""INSERT INTO history_cursors (cluster_id, number, at, term, began_number, hold_count,
            written_at)
        VALUES ('{cluster}', 1, to_timestamp(1), 1, 1, 9, to_timestamp({WRITTEN_S}));
        INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,
            is_grant_known, ended_at, ended_by)
        SELECT '{cluster}', n, 'a', 'anna', to_timestamp(100 * n), true,
            to_timestamp(100 * n + 10), 'forced' FROM generate_series(1, 9) n""",
    )


def add_acts(database):
    execute(
        database,
        """INSERT INTO history_audit SELECT 'c1', n, 'n1', 'act', '', '', '', '', NULL, '', '', '',
        1, to_timestamp(n), to_timestamp(n + 1) FROM generate_series(1, 9) n""",
    )


async def since_ms(history, cluster="c1"):
    return (await history.find(cluster, HistoryQuery())).began_ms


async def test_pruning_advances_the_history_start_time_and_retains_a_recently_ended_hold(
    history, database
):
    fill(database)
    execute(
        database,
        """UPDATE history_holds SET ended_at = to_timestamp(5000) WHERE fencing_token = 1;
        INSERT INTO history_waits SELECT 'c1', n, 'a', 'ben', n, to_timestamp(n), to_timestamp(n),
            0, 'timeout' FROM unnest(ARRAY[150, 4000, 4001, 4002, 4003, 4004]) n;
        UPDATE history_cursors SET wait_count = 6""",
    )
    assert await since_ms(history) is None

    assert await history.prune(WriterTerm("c1", 1), Retention(days=FOREVER, rows=12), 100) == 3

    assert await since_ms(history) == 310_001
    assert execute(database, "SELECT min(fencing_token) FROM history_holds") == [(1,)]
    assert execute(database, "SELECT min(number) FROM history_waits") == [(4000,)]


async def test_pruning_by_an_earlier_release_advances_the_history_start_time(history, database):
    fill(database)
    add_acts(database)
    audit = PostgresAudit(history)

    execute(database, "DELETE FROM history_holds WHERE fencing_token = 3")
    execute(database, "DELETE FROM history_holds WHERE fencing_token = 1")
    execute(database, "DELETE FROM history_audit WHERE id < 5")

    assert await since_ms(history) == 310_001
    assert (await audit.find("c1", AuditQuery())).since_ms == 5_001
    assert (await audit.find("c1", AuditQuery(kinds=INCIDENT_KINDS))).since_ms is None


@pytest.mark.parametrize("is_migrated", [False, True])
async def test_history_start_time_accounts_for_rows_deleted_before_the_migration(
    history, database, is_migrated
):
    migrating.downgrade(database, "0004")
    fill(database)
    add_acts(database)
    execute(database, "DELETE FROM history_holds WHERE fencing_token < 3")
    if is_migrated:
        migrating.upgrade(database)
    audit, never_ms = PostgresAudit(history), WRITTEN_S * 1_000 + 1

    assert await since_ms(history) == 310_000
    assert (await audit.find("c1", AuditQuery())).since_ms == 310_000
    # At the row limit, a deleted hold may have ended just before the last write.
    history.keep_rows = 9
    assert await since_ms(history) == never_ms
    assert (await audit.find("c1", AuditQuery())).since_ms == never_ms
    history.keep_rows = 1_000
    execute(database, "DELETE FROM history_holds")
    assert await since_ms(history) == never_ms


async def test_history_of_a_restored_cluster_starts_where_its_predecessors_history_starts(
    history, database
):
    record_namesakes(database, "c1", "lost")
    fill(database, "lost")
    execute(
        database,
        "INSERT INTO history_cursors (cluster_id, number, at, term, began_number, began_at,"
        " predecessor) VALUES ('c1', 5, now(), 1, 2, to_timestamp(2000), 'lost')",
    )
    assert await since_ms(history) is None

    execute(database, "DELETE FROM history_holds WHERE fencing_token = 1")
    assert await since_ms(history) == 110_001

    await history.prune(WriterTerm("c1", 1), Retention(days=30, rows=1_000), 100)
    assert await history.state("lost") is None
    assert await since_ms(history) == 2_000_000


@pytest.mark.parametrize(
    ("revision", "lost"),
    [
        pytest.param("0002", "audit trail", marks=pytest.mark.long),
        pytest.param("0003", "outcomes", marks=pytest.mark.long),
        ("0004", "pruning"),
    ],
)
async def test_older_schemas_report_missing_data_and_keep_rows_when_migrated(
    history, database, revision, lost
):
    migrating.downgrade(database, revision)
    fill(database)
    assert await history.prune(WriterTerm("c1", 1), Retention(days=FOREVER, rows=8), 100) == 1
    before = await history.find("c1", HistoryQuery(from_ms=205_000))

    migrating.upgrade(database)

    after = await history.find("c1", HistoryQuery(from_ms=205_000))
    assert lost in before.missing_migration.split(";")[0]
    assert after.missing_migration is None
    assert len(after.entries) == 8
    assert (after.entries, after.began_ms) == (before.entries, 210_000)
