"""A page of the history or the audit trail does not read the whole table."""

import time

import pytest
from msgspec.structs import replace

from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.service.audit.records import AuditQuery
from gorilla.service.history.records import HistoryEntryKind, HistoryQuery, Retention, WriterTerm
from gorilla.storage import migrating
from gorilla.storage.audit import PostgresAudit
from gorilla.storage.history_search import NAME_INDEX_ROWS_MAX
from tests.support.storage import large_history
from tests.support.storage.counting_history import CountingHistory
from tests.support.storage.large_history import CLUSTER, what_happened
from tests.support.storage.postgres import execute

pytestmark = pytest.mark.integration

ROWS = 4 * NAME_INDEX_ROWS_MAX
"""Number of rows of each of the two clusters."""


@pytest.fixture
async def history(database):
    opened = CountingHistory(database)
    yield opened
    await opened.close()


def fill(database: str, rows: int) -> None:
    """The cluster "new" was restored from "old", which has the only locks outside of team/."""
    series = f"""(SELECT i, CASE WHEN i > {rows} THEN 'new' ELSE 'old' END AS cluster,
        to_timestamp(i) AS at FROM generate_series(1, {2 * rows}) i) AS series"""
    execute(
        database,
        f"""INSERT INTO history_cursors (cluster_id, number, at, term, began_number, predecessor)
        VALUES ('old', 1, to_timestamp({rows}), 1, 1, NULL),
            ('new', 2, to_timestamp({rows + 1}), 1, 2, 'old');
        INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,
            is_grant_known, ended_at, ended_by)
        SELECT cluster, i, coalesce((ARRAY['q7/a', 'q7/\U0010ffffb', 'q70', 'Q7/a', 'q7'])[i],
            'team/' || i % 500), 'anna', at, true, at, 'released' FROM {series};
        INSERT INTO history_audit
        SELECT cluster, i, 'n1', 'act', '', '', '', '', NULL, '', '', 'done', 1, at, at
        FROM {series}""",
    )


async def test_paginated_query_reads_few_rows_after_a_restore_and_under_any_collation(
    history, database
):
    other = "SELECT collname FROM pg_collation WHERE collname ~ '^en[-_]US(-x-icu|.utf8)$'"
    # If the server has no such collation, the default one is tested.
    for (collation,) in execute(database, other)[:1]:
        execute(
            database, f'ALTER TABLE history_holds ALTER resource TYPE text COLLATE "{collation}"'
        )
    fill(database, ROWS)
    execute(database, "ANALYZE")
    newest = list(range(2 * ROWS, 2 * ROWS - 3, -1))
    questions = [
        (HistoryQuery(limit=3), newest),
        (HistoryQuery(limit=3, prefix="team/"), newest),
        (HistoryQuery(limit=3, before=((ROWS + 2) * 1000, 0)), [ROWS + 1, ROWS, ROWS - 1]),
        (HistoryQuery(resource="q7"), [5]),
        (HistoryQuery(prefix="q7"), [5, 3, 2, 1]),
        (HistoryQuery(seen=tuple(f"q{n}/" for n in range(1_024))), [2, 1]),
        (HistoryQuery(prefix="q7/\U0010ffff", seen=("q", "team/")), [2]),
        (HistoryQuery(prefix="q", seen=("q70", "team/")), [3]),
    ]

    for question, tokens in questions:
        found = await history.find("new", question)
        assert [hold.fencing_token for hold in found.entries] == tokens
        assert history.read < ROWS * 0.6, question
    page = await PostgresAudit(history).find("new", AuditQuery(limit=3))
    assert [record.id for record in page.records] == newest
    assert history.read < ROWS * 0.6


async def test_prefix_search_works_on_the_schema_of_the_previous_release(history, database):
    migrating.downgrade(database, "0003")
    fill(database, 10)

    found = await history.find("new", HistoryQuery(seen=("q7/",)))

    assert [hold.fencing_token for hold in found.entries] == [2, 1]


async def test_restored_cluster_sees_the_old_audit_trail_before_writing_any_history(
    history, database
):
    fill(database, 1)
    execute(
        database,
        "INSERT INTO restores (snapshot_id, cluster_id, node, hold_ms, fencing_floor)"
        f" VALUES (1, 'new', 'n1', 0, {FENCING_EPOCH_SIZE})",
    )

    page = await PostgresAudit(history, lambda: FENCING_EPOCH_SIZE + 1).find("newer", AuditQuery())

    assert [record.id for record in page.records] == [2, 1]


async def test_time_queries_and_pruning_scan_a_number_of_rows_proportional_to_their_result(
    history, database
):
    large_history.fill(database, 10_000)
    night_ms = time.time_ns() // 1_000_000 - 30_000_000
    of_lock = HistoryQuery(at_ms=night_ms, resource="team-1/lock-1")

    for query in (*what_happened(None), *what_happened(night_ms), of_lock):
        found = await history.find(CLUSTER, query)
        assert history.read <= 2 * len(found.entries) + 250, query
    # To choose an index, a search by prefix first counts its rows, up to NAME_INDEX_ROWS_MAX.
    for prefix, under_it in (("team-1/lock-41", 40), ("team-", NAME_INDEX_ROWS_MAX)):
        for query in (*what_happened(None, prefix), *what_happened(night_ms, prefix)):
            await history.find(CLUSTER, query)
            assert history.read <= under_it + 450, query
    for _ in range(2):  # the rows are counted before and after the first deletion
        assert await history.prune(WriterTerm(CLUSTER, 1), Retention(days=30, rows=9_000), 1) == 1
    for keep, deleted in (((30, 20_000), 0), ((30, 9_000), 100), ((20, 20_000), 100)):
        retention = Retention(days=keep[0], rows=keep[1])
        assert await history.prune(WriterTerm(CLUSTER, 1), retention, 100) == deleted
        # The 1,000 waits are so few that PostgreSQL prefers to read them all for a DELETE.
        assert history.read <= 6 * deleted + 2_200, keep


async def test_time_queries_find_holds_and_waits_of_any_duration(history, database):
    end_ms = 10**12
    lengths_ms = [10**power + more for power in range(3, 11) for more in (-1, 0, 1)]
    execute(
        database,
        f"""INSERT INTO history_cursors (cluster_id, number, at, term, began_number)
        VALUES ('c1', 1, now(), 1, 1);
        INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,
            is_grant_known, ended_at, ended_by)
        SELECT 'c1', ms, 'a', 'anna', to_timestamp(({end_ms} - ms) / 1000.0), true,
            to_timestamp({end_ms // 1000}), 'expired' FROM unnest(ARRAY{lengths_ms}) ms
        UNION ALL SELECT 'c1', {end_ms}, 'a', 'anna', to_timestamp(0), true, NULL, NULL;
        INSERT INTO history_waits SELECT cluster_id, fencing_token, resource, owner, 1, granted_at,
            ended_at, 0, 'timeout' FROM history_holds WHERE ended_at IS NOT NULL""",
    )

    async def numbers(query):
        page = await history.find("c1", query)
        found = [entry.sort_key()[1] for entry in page.entries]
        if page.has_more:
            found += await numbers(replace(query, before=page.entries[-1].sort_key()))
        return found

    assert await numbers(HistoryQuery(from_ms=end_ms, limit=5)) == [*lengths_ms, end_ms]
    assert await numbers(HistoryQuery(from_ms=end_ms, kind=HistoryEntryKind.WAIT)) == lengths_ms
    assert await numbers(HistoryQuery(at_ms=end_ms - 1)) == [*lengths_ms, end_ms]
    assert await numbers(HistoryQuery(at_ms=end_ms - 1_000)) == [*lengths_ms[1:], end_ms]
    assert await numbers(HistoryQuery(at_ms=end_ms)) == [end_ms]
