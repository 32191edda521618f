"""Incidents: who led, which members were lost, and which waits were refused as deadlocks."""

import asyncio

import pytest

from gorilla.domain.access import Right
from gorilla.service.access.authentication import AccessMode
from gorilla.service.audit import incidents
from gorilla.service.audit.incidents import IncidentDetector
from gorilla.service.audit.records import INCIDENT_KINDS, AuditKind, AuditQuery
from gorilla.service.ports import MemberProgress
from tests.support.api.access import grant, guarded_api
from tests.support.service.audit import MemoryAudit
from tests.support.service.node import WALL_START_MS, Node, member, on_virtual_time

DEADLOCK = AuditKind.DEADLOCK


class IncidentHarness:
    """One node of a three-node cluster, with its incident records."""

    def __init__(self, store=None):
        self.node = Node()
        self.consensus = self.node.consensus
        self.archive = self.node.audit(self.node.access(AccessMode.OPEN, store=store))
        self.incidents = self.archive.trail.incidents
        self.consensus.leader = None
        self.connect("n2", "n3")
        watch = IncidentDetector(self.consensus, self.incidents, self.node.clock)
        self.consensus.on_change = watch.check_for_changes
        watch.check_for_changes()

    def connect(self, *names, members=("n2", "n3")):
        """Connect this node to ``names`` only."""
        self.consensus.progress = tuple(
            MemberProgress(member=member(name), connected=name in names) for name in members
        )
        self.consensus.on_change()

    async def recorded(self, **question):
        """Return the recorded incidents, oldest first."""
        question = {"kinds": INCIDENT_KINDS, **question}
        page = (await self.archive.run_query(AuditQuery(**question))).page
        return [(one.kind.value, one.target, one.by) for one in reversed(page.records)]


@on_virtual_time
async def test_election_records_new_leader_previous_leader_and_leaderless_time():
    setting = IncidentHarness()
    setting.consensus.elect(member("n2"))
    await asyncio.sleep(60)
    setting.consensus.lose_leader()
    await asyncio.sleep(3)
    setting.consensus.elect(member("n3"))
    setting.consensus.on_change()

    first, second = setting.incidents
    assert (first.target, first.by, second.target, second.by) == ("n2", "", "n3", "n2")
    assert (second.first_ms, second.last_ms) == (WALL_START_MS + 60_000, WALL_START_MS + 63_000)


@on_virtual_time
async def test_a_new_leader_records_an_incident_for_the_unreachable_previous_leader():
    store = MemoryAudit()
    setting = IncidentHarness(store)
    setting.consensus.elect(member("n2"))
    setting.connect("n2")
    setting.connect("n2", "n3")
    assert not setting.archive.trail.unstored_records(9), "another node leads, and stores it"

    setting.connect("n3")
    setting.consensus.lose_leader()
    setting.consensus.elect()
    setting.connect("n2", "n3")

    assert await setting.recorded() == [
        ("member_lost", "n2", ""),
        ("election", "gorilla-1", "n2"),
        ("member_back", "n2", ""),
    ]


@on_virtual_time
async def test_removed_member_is_not_reported_as_lost():
    setting = IncidentHarness()
    setting.consensus.elect()
    setting.connect("n2", members=("n2",))
    setting.connect("n2", "n3")

    assert await setting.recorded() == [("election", "gorilla-1", "")]


@on_virtual_time
async def test_repeated_incidents_are_merged_and_new_incident_records_are_rate_limited(monkeypatch):
    monkeypatch.setattr(incidents, "RECORDS_PER_HOUR_MAX", 3)
    monkeypatch.setattr(incidents, "INCIDENTS_PER_KIND_MAX", 2)
    setting = IncidentHarness(MemoryAudit())
    for _ in range(5):
        setting.incidents.record_deadlock("a", "anna", "bert")
    (counted,) = setting.incidents
    await asyncio.sleep(601)
    for lock in "abcd":
        setting.incidents.record_deadlock(lock, "anna", "bert")
    few = [one.target for one in setting.incidents]
    await asyncio.sleep(3_600)
    setting.incidents.record_deadlock("e", "anna", "bert")

    assert counted.count == 5
    assert few == ["a", "b"]
    assert [one.target for one in setting.incidents] == ["b", "e"]
    assert [one.target for one in setting.archive.trail.unstored_records(9)] == ["a", "a", "b", "e"]


@pytest.mark.parametrize("store", [None, MemoryAudit()])
@on_virtual_time
async def test_lock_filters_apply_only_to_deadlock_incidents(store):
    setting = IncidentHarness(store)
    setting.consensus.elect()
    for lock in ("a/1", "b/1", "b/2"):
        setting.incidents.record_deadlock(lock, "anna", "bert")

    everything = [("election", "gorilla-1", ""), *(("deadlock", x, "anna") for x in ("a/1", "b/1"))]
    assert await setting.recorded(seen=("a/", "b/1")) == everything
    assert await setting.recorded(seen=("a/", "b/1"), prefix="b/") == [everything[0], everything[2]]
    assert await setting.recorded(seen=(), kinds=(DEADLOCK,)) == []


def wait_for(lock, owner):
    return "POST", f"/api/v1/locks/{lock}", {"owner": owner, "timeout": 60, "wait": 30}


async def test_a_deadlock_incident_is_visible_only_to_callers_who_may_see_the_lock():
    async with guarded_api() as api:
        for who, prefix in (("near", "a"), ("far", "c")):
            await api.allow(who, grant(Right.LOOK, prefixes=(prefix,)))
        await api.acquire("root", "a", "anna")
        await api.acquire("root", "b", "bert")
        method, path, body = wait_for("b", "anna")
        waiting = asyncio.ensure_future(api.ask("root", method, path, json=body))
        while not (await api.ask("root", "GET", "/api/v1/locks/b")).json["waiters"]:
            await asyncio.sleep(0.01)
        method, path, body = wait_for("a", "bert")
        refused = await api.ask("root", method, path, json=body)
        shown = {
            who: (await api.ask(who, "GET", "/api/v1/incidents?kind=deadlock")).json["incidents"]
            for who in ("root", "near", "far")
        }
        unknown = await api.ask("root", "GET", "/api/v1/incidents?kind=act")
        trail = (await api.ask("root", "GET", "/api/v1/access/audit")).json["records"]
        waiting.cancel()

    assert refused.json["code"] == "deadlock"
    (recorded,) = shown["root"]
    assert (recorded["resource"], recorded["owner"], recorded["holder"]) == ("a", "bert", "anna")
    assert (shown["near"], shown["far"]) == ([recorded], [])
    assert unknown.status == 400
    assert not {one["kind"] for one in trail} & set(INCIDENT_KINDS)
