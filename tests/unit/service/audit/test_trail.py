"""The audit trail of a node, and its copy in the database."""

import asyncio
import contextlib
import logging

import pytest

from gorilla.domain.access import Right
from gorilla.service.access.authentication import AccessMode
from gorilla.service.access.rights import ForbiddenError
from gorilla.service.audit import trail as audit, trail as refusals
from gorilla.service.audit.records import AuditKind, AuditQuery
from gorilla.service.audit.trail import OUTCOME_DONE
from tests.support.service.audit import MemoryAudit
from tests.support.service.node import Node, on_virtual_time

IDENTITIES = ("cron", "worker", "other")


class AuditHarness:
    """The audit trail of a node whose database is ``store``."""

    def __init__(self, store=None):
        node = Node()
        self.access = node.access(AccessMode.ENFORCE, store=store)
        self.store = store
        self.archive = node.audit(self.access)
        self.trail = self.archive.trail

    def act(self, target="db", **changed):
        fields = {
            "identity": "anna",
            "address": "10.0.0.1",
            "by": "",
            "reason": "stuck",
            "outcome": OUTCOME_DONE,
            "request_id": "r1",
            **changed,
        }
        self.trail.add("forceRelease", target=target, **fields)

    def refuse(self, lock="db", identity="ci", *, is_enforced=True):
        error = ForbiddenError(identity, Right.LOCK, lock)
        self.access.refusals.add(
            error,
            why=str(error),
            identity=identity,
            address="10.0.0.2",
            operation="acquireLock",
            request_id="r2",
            is_enforced=is_enforced,
        )

    async def all(self, **question):
        return (await self.archive.run_query(AuditQuery(**question))).page.records


@contextlib.asynccontextmanager
async def running(archive):
    stop = asyncio.Event()
    running = asyncio.ensure_future(archive.run(stop))
    yield
    stop.set()
    await running


@on_virtual_time
async def test_a_query_without_a_database_returns_in_memory_records_marked_as_local_only():
    setting = AuditHarness()
    setting.act()
    setting.refuse()
    setting.refuse()

    answer = await setting.archive.run_query(AuditQuery())

    assert "no database" in answer.local_only_reason
    assert {(one.kind, one.count) for one in answer.page.records} == {
        (AuditKind.ACT, 1),
        (AuditKind.REFUSED, 2),
    }


@on_virtual_time
async def test_repeated_refusals_are_stored_as_one_record_with_a_count():
    setting = AuditHarness(MemoryAudit())
    async with running(setting.archive):
        for _ in range(1_000):
            setting.refuse()
        setting.refuse(is_enforced=False)
        await asyncio.sleep(2)
        assert sorted(one.count for one in setting.store.records.values()) == [1, 1_000]
        setting.refuse()
        await asyncio.sleep(2)

    assert sorted(one.count for one in setting.store.records.values()) == [1, 1_001]


@on_virtual_time
async def test_retried_write_does_not_duplicate_records():
    setting = AuditHarness(MemoryAudit())
    setting.store.lost_responses = 1
    async with running(setting.archive):
        setting.act()
        setting.refuse()
        await asyncio.sleep(5)
        found = await setting.all()

    assert [one.count for one in found] == [1, 1]


@on_virtual_time
async def test_records_are_queued_while_the_database_is_down(caplog):
    setting = AuditHarness(MemoryAudit())
    setting.store.down = "it is down"
    async with running(setting.archive):
        for number in range(3):
            setting.act(f"lock-{number}")
        await asyncio.sleep(600)
        answer = await setting.archive.run_query(AuditQuery())
        assert answer.local_only_reason == "it is down"
        assert len(answer.page.records) == 3
        setting.store.down = ""
        await asyncio.sleep(100)
        assert len(setting.store.records) == 3

    assert sum("can't write the audit trail" in line for line in caplog.messages) == 1


@on_virtual_time
async def test_dropped_records_are_counted_and_logged(monkeypatch, caplog):
    monkeypatch.setattr(audit, "UNSTORED_RECORDS_MAX", 10)
    monkeypatch.setattr(refusals, "REFUSAL_GROUPS_MAX", 5)
    setting = AuditHarness(MemoryAudit())
    setting.store.down = "it is down"
    async with running(setting.archive):
        for number in range(12):
            setting.act(f"lock-{number}")
        for number in range(8):
            setting.refuse(f"lock-{number}")
        assert setting.trail.lost == 5
        setting.store.down = ""
        await asyncio.sleep(100)

    assert len(setting.store.records) == 15
    assert "lacks 5 records" in caplog.text


@on_virtual_time
async def test_refusals_of_a_job_with_many_locks_do_not_evict_other_refusals():
    setting = AuditHarness()
    setting.refuse("nightly", "cron")
    for number in range(10_000):
        setting.refuse(f"orders/{number}/{number % 7}", "worker")
        setting.refuse(f"order-{number}", "other")

    found = await setting.all(limit=1_000)

    counts = {who: sum(one.count for one in found if one.identity == who) for who in IDENTITIES}
    assert counts == {"cron": 1, "worker": 10_000, "other": 10_000}
    assert len(found) <= 1 + 2 * (2 * refusals.REFUSED_LOCKS_PER_CALLER_MAX + 1)
    assert setting.trail.lost == 0


@on_virtual_time
async def test_without_a_database_dropped_records_are_counted(monkeypatch):
    monkeypatch.setattr(refusals, "REFUSAL_GROUPS_MAX", 5)
    setting = AuditHarness()
    for number in range(audit.ACTIONS_IN_MEMORY_MAX + 3):
        setting.act(f"lock-{number}")
    for number in range(7):
        setting.refuse("db", f"i{number}")

    assert setting.trail.lost == 5
    assert len(setting.access.refusals._locks) == 5


@on_virtual_time
async def test_stopping_node_flushes_pending_records():
    setting = AuditHarness(MemoryAudit())
    async with running(setting.archive):
        await asyncio.sleep(5)
        setting.act()

    assert len(setting.store.records) == 1


@on_virtual_time
async def test_a_node_that_stops_does_not_wait_long_for_the_database():
    class Stuck(MemoryAudit):
        async def add(self, *_):
            await asyncio.sleep(10_000)

    setting = AuditHarness(Stuck())
    setting.act()
    loop = asyncio.get_running_loop()
    async with running(setting.archive):
        await asyncio.sleep(5)
        stopped_s = loop.time()

    assert loop.time() - stopped_s < 3


@pytest.mark.parametrize("has_store", [True, False])
def test_queries_filter_and_paginate_records(has_store):
    @on_virtual_time
    async def test():
        setting = AuditHarness(MemoryAudit() if has_store else None)
        setting.act("first")
        await asyncio.sleep(10)
        setting.refuse()
        await asyncio.sleep(10)
        setting.refuse()
        setting.refuse(identity="", is_enforced=False)
        setting.act("last", identity="bert")
        first, *_ = await setting.all(identity="anna")
        start_ms = first.first_ms

        async def count(**question):
            return len(await setting.all(**question))

        assert await count() == 4
        assert await count(kinds=(AuditKind.ACT,)) == 2
        assert await count(identity="") == 1
        assert await count(from_ms=start_ms + 15_000) == 3
        assert await count(to_ms=start_ms + 15_000) == 2
        assert await count(from_ms=start_ms + 1_000, to_ms=start_ms + 2_000) == 0
        pages, before = [], None
        while True:
            page = (await setting.archive.run_query(AuditQuery(limit=3, before=before))).page
            pages.append(len(page.records))
            before = page.records[-1].sort_key()
            if not page.has_more:
                break
        assert pages == [3, 1]

    test()


@on_virtual_time
async def test_audited_action_is_logged_as_one_line_with_structured_fields(caplog):
    caplog.set_level(logging.INFO)
    setting = AuditHarness()

    setting.act("db\n", reason="x" * 10_000)

    (line,) = caplog.records
    assert line.getMessage().startswith("forceRelease of 'db\N{REPLACEMENT CHARACTER}' by 'anna'")
    assert len(line.getMessage()) < 1_000
    assert line.request_id == "r1"
    assert line.fields["address"] == "10.0.0.1"
    assert line.fields["outcome"] == "done"
