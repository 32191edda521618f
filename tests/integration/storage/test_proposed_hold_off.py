"""The hold-off that a restore proposes covers every timeout in the history, or is withheld."""

import pytest

from gorilla.daemon.node.replica_sources import ReplicaSnapshotSource
from gorilla.service.snapshots.writer import SnapshotWriter
from gorilla.storage.history import PostgresHistory
from gorilla.storage.snapshots import PostgresSnapshots
from tests.support.api.history import build_history
from tests.support.api.jobs import JobApi
from tests.support.service.archive import restore_latest
from tests.support.storage.postgres import execute

pytestmark = pytest.mark.integration


class StoringNode(JobApi):
    """A node with the real writers of snapshots and the history."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self.node.clock.stop()
        self.archive, self.history = PostgresSnapshots(url), PostgresHistory(url)
        self.writer, _ = build_history(self.node, self.history)

    async def start_in_session(self, locks="job", **fields):
        """Acquire in a new session of ten minutes; return the session's id and the grant."""
        session = (await self.send("POST", "sessions", {"owner": "cron", "ttl": 600}))["id"]
        return session, await self.start_without_timeout(session, locks, **fields)

    async def start_without_timeout(self, session, locks="job", **fields):
        body = {"owner": "cron", "session": session, **fields}
        if isinstance(locks, str):
            grant = await self.send("POST", f"locks/{locks}", body)
        else:
            grant = await self.send("POST", "locks", body | {"resources": locks})
        assert "code" not in grant, grant
        return grant

    async def write_history(self) -> None:
        for _ in range(20):
            await self.writer.step()
        assert self.writer.health().behind == 0

    async def plan(self):
        return (await restore_latest(self.archive)).plan


@pytest.fixture
async def cluster(database):
    """A cluster whose snapshot has only a lock of five seconds."""
    made = StoringNode(database)
    await made.start("quick", timeout=5)
    source = ReplicaSnapshotSource("n1", made.node.consensus, made.node.replica)
    await SnapshotWriter(made.archive, source, made.node.clock).take()
    yield made
    await made.archive.close()
    await made.history.close()


@pytest.mark.parametrize(
    ("locks", "fields", "is_ended"),
    [("job", {}, False), ("job", {"onceFor": "a"}, True), (["one", "two"], {}, True)],
)
async def test_proposal_covers_the_ttl_of_a_session_even_if_it_ended_before_it_was_recorded(
    cluster, locks, fields, is_ended
):
    session, _ = await cluster.start_in_session(locks, **fields)
    if is_ended:
        await cluster.send("DELETE", f"sessions/{session}")
    await cluster.write_history()

    assert (await cluster.plan()).proposal_s == 601


async def test_nothing_is_proposed_if_a_short_lease_was_extended_to_its_session(cluster):
    session, _ = await cluster.start_in_session(timeout=5)
    await cluster.write_history()
    assert (await cluster.plan()).proposal_s == 6

    await cluster.start_without_timeout(session)
    await cluster.write_history()

    assert (await cluster.plan()).proposal_s is None


@pytest.mark.parametrize(
    ("lock", "proposal_s"), [("quick", 901), ("job", None), ("extended", None)]
)
async def test_row_of_an_earlier_release_withholds_the_proposal_unless_it_shows_the_timeout(
    cluster, database, lock, proposal_s
):
    await cluster.start_in_session()
    grant = await cluster.start("extended", timeout=10)
    await cluster.send("PUT", f"locks/extended/{grant['token']}", {"timeout": 900})
    await cluster.write_history()
    execute(database, f"UPDATE history_holds SET timeout_ms = NULL WHERE resource = '{lock}'")

    plan = await cluster.plan()

    assert plan.proposal_s == proposal_s
    assert ("the timeout of 1 of its last 3 holds" in plan.proposal_reason) is (proposal_s is None)


async def test_lifted_gap_does_not_withhold_the_proposal(cluster, database):
    await cluster.send("PUT", "policies?prefix=job", {"minGap": 60})
    await cluster.finish(await cluster.start(timeout=20))
    await cluster.send("POST", "locks/job/lift-gap", {"owner": "anna", "reason": "urgent"})
    await cluster.write_history()

    assert execute(database, "SELECT 1 FROM history_holds WHERE ended_by = 'forced'")
    assert (await cluster.plan()).proposal_s == 21
