"""A history of many rows, and the queries of the page's view "What happened"."""

from msgspec.structs import replace

from gorilla.service.history.records import EndedBy, HistoryEntryKind, HistoryQuery
from tests.support.storage.postgres import execute

CLUSTER = "large"
AROUND_MS = 600_000


def fill(url: str, rows: int) -> None:
    """Add ``rows`` holds, and a tenth as many waits, over the last 29 days.

    Ten teams have equal shares. One hold in 100 ends abnormally, and one in 1,000 fails. Most last
    less than a second, and one in ten for half a minute. At any size, 20 last for an hour, 20 for
    two weeks, and 20 have not ended.
    """
    series = f"""generate_series(1, {rows}) i,
        LATERAL (SELECT now() - interval '29 days' * (1 - i / {rows}.0) AS at) AS beginning,
        LATERAL (SELECT CASE i % {rows // 20} WHEN 1 THEN NULL
            WHEN 2 THEN least(now(), at + interval '14 days') WHEN 3 THEN at + interval '1 hour'
            ELSE at + CASE WHEN i % 11 = 0 THEN interval '30 s' ELSE interval '0.2 s' END
        END AS ended, 'team-' || i % 10 || '/lock-' || i % 500 AS name) AS ending"""
    execute(
        url,
        f"""INSERT INTO history_cursors (cluster_id, number, at, term, began_number, hold_count,
            wait_count) VALUES ('{CLUSTER}', 1, now(), 1, 1, {rows}, {rows // 10});
        INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,
            is_grant_known, ended_at, ended_by, outcome)
        SELECT '{CLUSTER}', i, name, 'worker-' || i % 50, at, true, ended,
            CASE WHEN ended IS NOT NULL THEN CASE WHEN i % 997 = 0 THEN 'forced'
                WHEN i % 101 = 0 THEN 'expired' ELSE 'released' END END,
            CASE WHEN i % 991 = 0 THEN 'failed' WHEN i % 97 = 0 THEN 'succeeded' END FROM {series};
        INSERT INTO history_waits
        SELECT '{CLUSTER}', i, name, 'worker', i, at, coalesce(ended, at), 0, 'timeout'
        FROM {series} WHERE i / 10 % 10 = 0""",
    )
    execute(url, "VACUUM ANALYZE")


def what_happened(at_ms: int | None, prefix: str = "") -> list[HistoryQuery]:
    """Return the queries of the view for a time, or for the latest entries."""
    period = HistoryQuery(prefix=prefix)
    if at_ms is not None:
        period = replace(period, from_ms=at_ms - AROUND_MS, to_ms=at_ms + AROUND_MS)
    ends = (EndedBy.FORCED, EndedBy.EXPIRED, EndedBy.SESSION)
    return [
        *(replace(period, is_ended=True, ended_by=end) for end in ends),
        replace(period, kind=HistoryEntryKind.WAIT),
        replace(period, outcome="failed"),
        HistoryQuery(prefix=prefix, at_ms=at_ms),
    ]
