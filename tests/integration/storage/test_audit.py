"""The audit trail in a real PostgreSQL, and the identities of holders beside it."""

import msgspec
import pytest

from gorilla.domain.holders import make_holder
from gorilla.service.audit.records import (
    INCIDENT_KINDS,
    AuditKind,
    AuditQuery,
    AuditRecord,
    new_record_id,
)
from gorilla.service.errors import SchemaOutdatedError
from gorilla.service.history.records import HistoryQuery, Retention, WriterTerm, fold_events
from gorilla.storage import migrating
from gorilla.storage.audit import PostgresAudit
from gorilla.storage.history import PostgresHistory
from tests.support.service.history_cases import WHOLE
from tests.support.service.history_events import EventMaker
from tests.support.storage.postgres import execute, record_namesakes

pytestmark = pytest.mark.integration


@pytest.fixture
async def history(database):
    opened = PostgresHistory(database)
    yield opened
    await opened.close()


def record(at_ms=1_000, **changed):
    fields = {
        "id": new_record_id(),
        "node": "n1",
        "kind": AuditKind.ACT,
        "identity": "anna",
        "address": "10.0.0.1",
        "operation": "forceRelease",
        "target": "büro/漢字",
        "by": 'a "quoted" \\ name',
        "reason": "stuck",
        "outcome": "done",
        "first_ms": at_ms,
        "last_ms": at_ms,
        **changed,
    }
    return AuditRecord(**fields)


async def test_audit_records_round_trip_through_the_database(history):
    audit = PostgresAudit(history)
    act = record()
    refusal = record(
        2_000, kind=AuditKind.WARNED, identity="", right="lock", outcome="", last_ms=9_000, count=7
    )

    await audit.add("c1", [act, refusal])
    await audit.add("c2", [record()])

    assert (await audit.find("c1", AuditQuery())).records == (refusal, act)


async def test_audit_record_stored_twice_retains_the_larger_count(history):
    audit = PostgresAudit(history)
    earlier = record(kind=AuditKind.REFUSED, count=3)
    later = msgspec.structs.replace(earlier, count=1_000_000, last_ms=5_000)

    for sent in (earlier, later, earlier):
        await audit.add("c1", [sent])

    assert (await audit.find("c1", AuditQuery())).records == (later,)


async def test_audit_queries_filter_and_paginate(history):
    audit = PostgresAudit(history)
    made = [record(1_000 * n, identity=f"i{n % 2}") for n in range(1, 6)]
    made.append(record(500, kind=AuditKind.REFUSED, identity="", last_ms=4_500))
    await audit.add("c1", made)

    for question in (
        AuditQuery(identity="i1"),
        AuditQuery(identity=""),
        AuditQuery(kinds=(AuditKind.ACT,)),
        AuditQuery(from_ms=4_000),
        AuditQuery(to_ms=3_000),
        AuditQuery(from_ms=2_000, to_ms=3_000),
    ):
        wanted = sorted(filter(question.matches, made), key=AuditRecord.sort_key, reverse=True)
        assert wanted
        assert (await audit.find("c1", question)).records == tuple(wanted)
    first = await audit.find("c1", AuditQuery(limit=4))
    second = await audit.find("c1", AuditQuery(limit=4, before=first.records[-1].sort_key()))
    assert (len(first.records), first.has_more) == (4, True)
    assert (len(second.records), second.has_more) == (2, False)


async def test_pruning_deletes_old_and_excess_audit_records_but_spares_other_live_clusters(
    history, database
):
    record_namesakes(database, "mine", "busy", "gone")
    audit = PostgresAudit(history)
    now_ms = 4_000_000_000_000
    mine = WriterTerm("mine", 1)
    for claim in (mine, WriterTerm("busy", 1)):
        await history.begin(claim, WHOLE)
    for cluster in ("mine", "busy", "gone"):
        await audit.add(cluster, [record(1_000) for _ in range(3)])
    await audit.add("mine", [record(now_ms + number) for number in range(5)])

    few, rest = [await history.prune(mine, Retention(days=30, rows=9), n) for n in (1, 100)]
    surplus = await history.prune(mine, Retention(days=30, rows=2), 100)
    left = {
        cluster: len((await audit.find(cluster, AuditQuery())).records)
        for cluster in ("mine", "busy", "gone")
    }

    assert (few, rest, surplus) == (1, 5, 3)
    assert left == {"mine": 2, "busy": 3, "gone": 0}


async def written(history):
    """Write an open and an ended hold with identities; return them as the history has them."""
    maker = EventMaker()
    maker.acquired("db", holder=make_holder("ci", "ops"))
    ended = maker.acquired("other", holder=make_holder("ci", "dev"))
    claim = WriterTerm("c1", 1)
    state = await history.begin(claim, WHOLE)
    state = await history.append(claim, state.number, fold_events(maker.made))
    maker.released(ended)
    await history.append(claim, state.number, fold_events(maker.made[state.number :]))
    found = await history.find("c1", HistoryQuery(owner="ci"))
    return {(one.resource, one.owner, one.identity, one.ended_ms is None) for one in found.entries}


async def test_history_records_the_identity_of_each_holder(history):
    assert await written(history) == {("db", "ci", "ops", True), ("other", "ci", "dev", False)}


async def test_history_works_on_the_previous_schema_until_it_is_migrated(empty_database):
    migrating.upgrade(empty_database, "0002")
    history = PostgresHistory(empty_database)
    try:
        before = await written(history)
        with pytest.raises(SchemaOutdatedError, match="gorillad migrate"):
            await PostgresAudit(history).add("c1", [record()])
        migrating.upgrade(empty_database)
        await PostgresAudit(history).add("c1", [record()])
        after = (await history.find("c1", HistoryQuery(owner="ci"))).entries
    finally:
        await history.close()

    assert before == {("db", "ci", None, True), ("other", "ci", None, False)}
    assert len(after) == 2


async def test_schema_without_job_outcomes_is_writable_and_finds_no_failed_jobs(empty_database):
    migrating.upgrade(empty_database, "0003")
    history = PostgresHistory(empty_database)
    try:
        holds = await written(history)
        failed = await history.find("c1", HistoryQuery(outcome="failed"))
    finally:
        await history.close()

    assert (len(holds), failed.entries) == (2, ())


async def test_previous_release_can_write_to_the_migrated_database(database):
    # The statements of 0.1.0 name their columns.
    execute(
        database,
        "INSERT INTO history_holds (cluster_id, fencing_token, resource, owner, granted_at,"
        " is_grant_known) VALUES ('c1', 1, 'db', 'ci', now(), true)",
    )
    assert execute(database, "SELECT identity FROM history_holds") == [(None,)]


async def test_incidents_are_queried_separately_from_audited_actions_and_filtered_by_prefix(
    history,
):
    audit = PostgresAudit(history)
    act = record()
    led = record(2_000, kind=AuditKind.ELECTION, target="n2", by="n1", last_ms=5_000)
    near, far = (
        record(3_000 + n, kind=AuditKind.DEADLOCK, target=lock, reason="bert", count=2)
        for n, lock in enumerate(("a/é", "b/1"))
    )
    await audit.add("c1", [act, led, near, far])

    for question, wanted in (
        (AuditQuery(), (act,)),
        (AuditQuery(kinds=INCIDENT_KINDS), (far, near, led)),
        (AuditQuery(kinds=INCIDENT_KINDS, seen=("a/", "c")), (near, led)),
        (AuditQuery(kinds=INCIDENT_KINDS, seen=()), (led,)),
        (AuditQuery(kinds=INCIDENT_KINDS, seen=("a/",), prefix="b/"), (led,)),
        (AuditQuery(kinds=INCIDENT_KINDS, prefix="a/e\N{COMBINING ACUTE ACCENT}"), (near, led)),
        (AuditQuery(kinds=(AuditKind.ELECTION,), to_ms=2_500, limit=1), (led,)),
    ):
        assert (await audit.find("c1", question)).records == wanted
        assert tuple(filter(question.matches, (far, near, led, act))) == wanted


async def test_pruning_retains_the_last_election_before_the_retention_period(history):
    audit = PostgresAudit(history)
    mine, now_ms = WriterTerm("mine", 1), 4_000_000_000_000
    await history.begin(mine, WHOLE)
    elections = [
        record(at_ms, kind=AuditKind.ELECTION, target=target)
        for at_ms, target in ((1_000, "n1"), (2_000, "n2"), (now_ms, "n3"), (now_ms + 1, "n1"))
    ]
    await audit.add("mine", [*elections, record(3_000, kind=AuditKind.MEMBER_LOST), record(now_ms)])

    async def left(rows):
        await history.prune(mine, Retention(days=30, rows=rows), 100)
        found = (await audit.find("mine", AuditQuery(kinds=INCIDENT_KINDS))).records
        return [one.target for one in reversed(found)]

    assert await left(100) == ["n2", "n3", "n1"]
    assert await left(1) == ["n3", "n1"]
    assert len((await audit.find("mine", AuditQuery())).records) == 1
