"""After a restore, no query reads a whole history, although the statistics lack the new cluster."""

import time

import pytest
from msgspec.structs import replace

from gorilla.service.audit.records import INCIDENT_KINDS, AuditQuery
from gorilla.service.history.records import (
    EndedBy,
    HistoryChanges,
    HistoryEntryKind,
    HistoryQuery,
    Hold,
    Retention,
    WriterTerm,
)
from gorilla.storage.audit import PostgresAudit
from tests.support.storage import large_history
from tests.support.storage.counting_history import CountingHistory
from tests.support.storage.large_history import CLUSTER, what_happened
from tests.support.storage.postgres import execute, with_parts

pytestmark = pytest.mark.integration

OLD_ROWS = 10_000
NEW_ROWS = 3_000
FEW_ROWS = 700
WRITER = WriterTerm("new", 1)


def add_audit_records(database: str, cluster: str, start: str) -> None:
    execute(
        database,
        f"""INSERT INTO history_audit SELECT '{cluster}', i, 'n1', 'act', '', '', '', '', NULL, '',
            '', 'done', 1, at, at FROM generate_series(1, {NEW_ROWS}) i,
            LATERAL (SELECT {start} + i * interval '1 s' AS at) AS times""",
    )


def restore(database: str) -> None:
    """Add a large, analysed history, and an hour of the cluster that was restored from it."""
    for table in ("history_holds", "history_waits", "history_audit"):
        execute(database, f"ALTER TABLE {table} SET (autovacuum_enabled = false)")
    add_audit_records(database, CLUSTER, "now() - interval '1 day'")
    large_history.fill(database, OLD_ROWS)
    add_audit_records(database, "new", "now()")
    series = f"""generate_series(1, {NEW_ROWS}) i, LATERAL (SELECT now() + i * interval '1 s' AS at,
        'team-' || i % 10 || '/lock-' || i % 500 AS name) AS fields"""
    execute(
        database,
        f"""INSERT INTO history_cursors (cluster_id, number, at, term, began_number, began_at,
            predecessor, hold_count, wait_count, unsettled_since)
        VALUES ('new', 2, now(), 1, 2, now(), '{CLUSTER}', {NEW_ROWS}, {NEW_ROWS}, now());
        INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,
            is_grant_known, ended_at, ended_by)
        SELECT 'new', {OLD_ROWS} + i, name, 'worker-' || i % 50, at, true, at, 'released'
        FROM {series};
        INSERT INTO history_waits SELECT 'new', i, name, 'worker', i, at, at, 0, 'timeout'
        FROM {series}""",
    )


@pytest.fixture
async def history(database):
    """The history of a restored cluster, whose user owns no table and so may not ANALYZE."""
    restore(database)
    execute(
        database, "CREATE ROLE tenant LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO tenant"
    )
    opened = CountingHistory(with_parts(database, username="tenant"))
    yield opened
    await opened.close()
    execute(database, "DROP OWNED BY tenant; DROP ROLE tenant")


async def test_searches_read_few_rows_after_a_restore(history):
    now_ms = time.time_ns() // 1_000_000
    moments_ms = (None, now_ms - 30_000_000, now_ms + 1_500_000)
    queries = [query for at_ms in moments_ms for query in what_happened(at_ms)]
    queries += what_happened(None, "team-1/lock-41")
    queries += [HistoryQuery(is_ended=True, ended_by=end) for end in EndedBy]
    queries += [
        replace(query, kind=kind)
        for kind in HistoryEntryKind
        for query in (
            HistoryQuery(is_ended=False),
            HistoryQuery(is_ended=True),
            HistoryQuery(resource="team-1/lock-1"),
            HistoryQuery(resource="team-1/lock-1", at_ms=moments_ms[2]),
            HistoryQuery(owner="worker-1"),
            HistoryQuery(from_ms=now_ms),
            HistoryQuery(before=(now_ms - 30_000_000, 0)),
        )
    ]
    read = {}

    for query in queries:
        await history.find("new", replace(query, limit=10))
        read[repr(query)] = history.read
    for query in (AuditQuery(limit=10), AuditQuery(kinds=INCIDENT_KINDS)):
        await PostgresAudit(history).find("new", query)
        read[repr(query)] = history.read

    assert {query: rows for query, rows in read.items() if rows > FEW_ROWS} == {}


async def test_latest_page_does_not_read_every_hold_that_the_restore_brought_back(
    history, database
):
    execute(
        database,
        f"""INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,
            is_grant_known)
        SELECT cluster, 100000 + i, 'held', 'anna', now() - interval '10 min', true
        FROM generate_series(1, {FEW_ROWS}) i, unnest(ARRAY['{CLUSTER}', 'new']) cluster""",
    )

    await history.find("new", HistoryQuery(limit=10))

    assert history.read < FEW_ROWS


async def test_writes_and_pruning_read_few_rows_after_a_restore(history, database):
    execute(database, "TRUNCATE history_audit")  # pruning reads the audit trail to count it
    # With the default of 4, PostgreSQL prefers to scan a table as small as this one.
    execute(database, "ALTER ROLE tenant SET random_page_cost = 1")
    end = Hold(
        fencing_token=OLD_ROWS + 1,
        resource="team-1/lock-1",
        owner="worker-1",
        granted_ms=1,
        is_grant_known=False,
        ended_ms=2,
        ended_by=EndedBy.RELEASED,
    )
    changes = HistoryChanges(last_number=3, last_ms=2, holds=(end,), waits=())
    keep = Retention(days=30, rows=NEW_ROWS)
    for _ in range(2):  # the rows are counted before and after the first deletion
        await history.prune(WRITER, keep, 10)
    steps = {
        "append": lambda: history.append(WRITER, 2, changes),
        "open holds": lambda: history.open_holds("new", 0, 10),
        "reconcile": lambda: history.reconcile_holds(WRITER, 3, lost=[OLD_ROWS + 2], now_ms=2),
        "prune": lambda: history.prune(WRITER, keep, 10),
    }
    read = {}

    for name, step in steps.items():
        await step()
        read[name] = history.read

    assert {name: rows for name, rows in read.items() if rows > FEW_ROWS} == {}
