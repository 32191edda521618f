"""The client and ``gorilla history --cluster`` against a real API."""

import asyncio
from datetime import UTC, datetime

import pytest

from gorilla.service.access.authentication import AccessMode
from gorilla.service.audit.records import AuditKind
from tests.support.api.server import running_api
from tests.support.cli.invoking import gorilla
from tests.support.client.faces import FACES, open_client
from tests.support.service.node import WALL_START_MS, Node


async def run_history_command(*arguments):
    """Run the command against a node that has seen two elections, a lost member and a deadlock."""
    node = Node()
    archive = node.audit(node.access(AccessMode.OPEN))
    incidents = archive.trail.incidents
    incidents.add(AuditKind.ELECTION, "n1", since_ms=WALL_START_MS - 60_000)
    incidents.add(AuditKind.MEMBER_LOST, "n1")
    incidents.add(AuditKind.ELECTION, "n2", by="n1", since_ms=WALL_START_MS - 3_000)
    for _ in range(2):
        incidents.record_deadlock("orders/1", "anna", "bert")
    async with running_api(node, audit=archive) as api:
        return await asyncio.to_thread(
            gorilla, "history", *arguments, GORILLA_ENDPOINTS=api.base_url, COLUMNS="200"
        )


async def test_cluster_history_shows_elections_lost_members_and_deadlocks():
    ran = await run_history_command("--cluster")

    assert ran.code == 0
    deadlock, lost, second, first = ran.out.splitlines()[1:]
    assert "anna was not allowed to wait for bert; 2 times" in deadlock
    assert "member lost" in lost
    assert "after n1; nobody led for 3" in second
    assert "nobody led for 1m" in first
    assert "One node responded with its own records" in ran.err


@pytest.mark.parametrize(
    ("arguments", "count"),
    [
        (("--limit", "2"), 2),
        (("--prefix", "other/"), 3),
        (("--at", "2023-11-14 22:13:18"), 1),
        (("--at", "2023-11-14"), 4),
        (("--until", "2023-11-14 22:12:00"), 0),
    ],
    ids=str,
)
async def test_cluster_history_filters_by_time_and_prefix(arguments, count):
    ran = await run_history_command("--cluster", *arguments)

    assert (ran.code, len(ran.out.splitlines()[1:])) == (0, count), ran
    assert ("--limit N shows more" in ran.err) == ("--limit" in arguments)


@pytest.mark.parametrize(
    ("at", "leader", "is_leaderless"),
    [("22:13:16", "n1", True), ("22:13:18", "n2", True), ("22:13:21", "n2", False)],
)
async def test_cluster_history_shows_the_leader_at_a_time_or_its_absence(at, leader, is_leaderless):
    ran = await run_history_command("--cluster", "--at", f"2023-11-14 {at}")

    (row,) = ran.out.splitlines()[1:]
    assert row.split()[3] == leader
    assert ("Nobody led then" in ran.err) == is_leaderless


@pytest.mark.parametrize("other", [("db",), ("--waits",), ("--owner", "a"), ("--ended", "no")])
async def test_cluster_history_refuses_options_that_apply_only_to_holds(other):
    ran = await run_history_command("--cluster", *other)

    assert ran.code == 2
    assert "--cluster goes with" in ran.err


@pytest.mark.parametrize("kind", FACES)
async def test_client_reads_incidents_page_by_page(kind):
    node = Node()
    archive = node.audit(node.access(AccessMode.OPEN))
    for lock in ("a/1", "a/2", "b/1"):
        archive.trail.incidents.record_deadlock(lock, "anna", "bert")
    async with running_api(node, audit=archive) as api, open_client(kind, api.base_url) as face:
        first = await face(lambda c: c.incidents(prefix="a/", limit=1, since="2000-01-01T00:00:00"))
        rest = await face(lambda c: c.incidents(prefix="a/", cursor=first.cursor))
        none = await face(lambda c: c.incidents(kind="election", until=datetime.now(UTC)))

    assert [one.resource for one in (*first.incidents, *rest.incidents)] == ["a/2", "a/1"]
    assert (rest.cursor, none.incidents) == (None, ())
