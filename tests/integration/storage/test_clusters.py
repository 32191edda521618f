"""The clusters in a database: their names, their successors and their token changes."""

import asyncio

import pytest

from gorilla.api.routes.tokens import TokenRoutes
from gorilla.daemon.node.replica_sources import ReplicaSnapshotSource
from gorilla.domain.limits import FENCING_TOKEN_MAX
from gorilla.domain.table import LockTable
from gorilla.service.audit.records import AuditKind, AuditRecord
from gorilla.service.errors import ArchiveError
from gorilla.service.snapshots.archive import TokenOperation, find_clusters_by_name
from gorilla.service.snapshots.restore import build_empty_state, choose_snapshot
from gorilla.service.snapshots.writer import SnapshotWriter
from gorilla.storage import migrating
from gorilla.storage.audit import PostgresAudit
from gorilla.storage.history import PostgresHistory
from gorilla.storage.history_search import find_predecessor_cluster
from gorilla.storage.snapshots import PostgresSnapshots
from tests.support.service.archive import ManualClock, NodeState, restore_latest
from tests.support.service.node import Node
from tests.support.storage.postgres import execute
from tests.support.storage.stored_snapshots import full_table, store

pytestmark = pytest.mark.integration


async def run(archive, cluster: str, name: str | None, counter: int = 1) -> int:
    """Let a cluster store a snapshot, as a release with or without names does."""
    node = NodeState()
    node.cluster, node.index = cluster, counter
    await SnapshotWriter(archive, node, ManualClock(), name=name).step()
    return (await archive.latest(cluster)).id


async def ids(archive, name: str) -> list[str]:
    return [one.id for one in find_clusters_by_name(await archive.clusters(), name)]


async def test_restored_cluster_replaces_the_original_unless_that_is_still_running(archive):
    snapshot = await run(archive, "lost", None)
    floor = await archive.reserve_fencing_floor(snapshot, node="n1", hold_ms=0)
    assert await ids(archive, "gorilla") == ["lost"]

    await run(archive, "restored", "gorilla", floor + 5)
    assert await ids(archive, "gorilla") == ["restored"]
    assert await ids(archive, "staging") == []

    await run(archive, "lost", None, 2)
    assert await ids(archive, "gorilla") == ["lost", "restored"]


async def test_renamed_copy_or_disposable_cluster_does_not_replace_the_original(archive):
    snapshot = await run(archive, "first", "shop")
    copied = await archive.reserve_fencing_floor(snapshot, node="n1", hold_ms=0)
    await run(archive, "copy", "staging", copied)
    anew = await build_empty_state(
        archive, "shop", hold_ms=0, node="n1", wall_ms=1, is_automatic=True
    )
    await run(archive, "anew", "shop", anew.fencing_floor)

    assert await ids(archive, "shop") == ["anew", "first"]
    assert anew.fencing_floor > copied


@pytest.mark.parametrize(
    ("earlier", "left"),
    [
        ({"first": "gorilla"}, ["anew"]),
        ({"first": None}, ["anew", "first"]),  # it may have another name
        ({"first": "gorilla", "second": "gorilla"}, ["anew", "second", "first"]),
    ],
)
async def test_new_empty_cluster_replaces_an_earlier_one_only_if_the_name_is_unambiguous(
    archive, database, earlier, left
):
    for cluster, name in earlier.items():
        await run(archive, cluster, name)

    anew = await build_empty_state(archive, "gorilla", hold_ms=0, node="n1", wall_ms=1)
    await run(archive, "anew", "gorilla", anew.fencing_floor)

    assert await ids(archive, "gorilla") == left
    assert (await choose_snapshot(archive, cluster="first")).snapshot_id == 1
    async with archive.connect(30) as connection:
        inherited = await find_predecessor_cluster(connection, "anew", anew.fencing_floor)
    assert inherited is None, "the history is not taken over"


async def test_disposable_clusters_cannot_use_up_the_fencing_tokens_that_a_restore_needs(archive):
    snapshot = await run(archive, "c1", "tests", FENCING_TOKEN_MAX // 2)

    with pytest.raises(ArchiveError, match="no fencing tokens are left"):
        await build_empty_state(
            archive, "tests", hold_ms=0, node="n1", wall_ms=1, is_automatic=True
        )

    assert await archive.reserve_fencing_floor(snapshot, node="n1", hold_ms=0)


async def test_cluster_name_is_recorded_again_after_loading_an_older_database_dump(
    archive, database
):
    writer = SnapshotWriter(archive, NodeState(), ManualClock(), name="shop")
    await writer.step()
    execute(database, "DELETE FROM clusters")

    await writer.step()

    assert [one.name for one in await archive.clusters()] == ["shop"]


async def test_restored_cluster_replaces_its_recorded_predecessor_despite_another_restore(
    archive, database
):
    lost, other = await run(archive, "lost", "shop"), await run(archive, "other", "staging")
    await archive.reserve_fencing_floor(lost, node="n1", hold_ms=0)
    later = await archive.reserve_fencing_floor(other, node="n1", hold_ms=0)
    execute(
        database,
        "INSERT INTO history_cursors (cluster_id, number, at, term, began_number, predecessor)"
        " VALUES ('restored', 1, now(), 1, 1, 'lost')",
    )

    await run(archive, "restored", "shop", later + 1)

    assert await ids(archive, "shop") == ["restored"]


async def test_cluster_restored_without_the_database_inherits_no_other_clusters_history(
    archive, database
):
    snapshot = await run(archive, "other", "staging")
    floor = await archive.reserve_fencing_floor(snapshot, node="n1", hold_ms=0)
    execute(
        database,
        "INSERT INTO history_cursors (cluster_id, number, at, term, began_number, predecessor)"
        f" VALUES ('restored', {floor}, now(), 1, {floor + 1}, 'other')",
    )
    an_hour_later = floor + 3_600_000_000

    async with archive.connect(30) as connection:
        assert await find_predecessor_cluster(connection, "shop", an_hour_later) is None
        assert await find_predecessor_cluster(connection, "restored", floor) == "other"
        again = await archive.reserve_fencing_floor(snapshot, node="n1", hold_ms=0)
        assert await find_predecessor_cluster(connection, "restored again", again) == "other"


async def test_older_schema_can_be_queried_and_records_the_cluster_name_once_migrated(
    empty_database,
):
    archive = PostgresSnapshots(empty_database)
    keeper = SnapshotWriter(archive, NodeState(), ManualClock(), name="shop")
    try:
        assert await archive.clusters() == []
        migrating.upgrade(empty_database, "0002")
        await keeper.step()
        assert [(one.id, one.name) for one in await archive.clusters()] == [("c1", None)]
        assert await archive.token_changes("c1", 0) is None
        migrating.upgrade(empty_database)
        await keeper.step()
        assert [(one.id, one.name) for one in await archive.clusters()] == [("c1", "shop")]
    finally:
        await archive.close()
    assert keeper.health().failed_total == 0


@pytest.mark.parametrize(
    ("cluster", "outcome", "is_back"),
    [
        ("c1", "done", False),
        ("restored", "outcome_unknown", False),
        ("c1", "no_leader", True),
        ("another", "done", True),
    ],
)
async def test_restore_reapplies_later_token_revocations_of_its_cluster_and_its_successors(
    archive, database, cluster, outcome, is_back
):
    taken = await asyncio.to_thread(store, database, full_table())
    execute(
        database,
        "INSERT INTO history_cursors (cluster_id, number, at, term, began_number, predecessor)"
        " VALUES ('c1', 1, now(), 1, 1, NULL), ('restored', 1, now(), 1, 1, 'c1')",
    )
    at_ms = int(taken.taken_at.timestamp() * 1000) + 1
    revoked = AuditRecord(
        id=1,
        node="n2",
        kind=AuditKind.ACT,
        operation=TokenOperation.REVOKE,
        target="ci",
        outcome=outcome,
        first_ms=at_ms,
        last_ms=at_ms,
    )
    history = PostgresHistory(database)
    await PostgresAudit(history).add(cluster, [revoked])
    await history.close()

    restore = await restore_latest(archive)

    assert (LockTable.load(restore.genesis).access.get("ci") is not None) == is_back
    assert ("stay revoked: ci." in restore.said) != is_back


def test_audited_token_operations_exist_in_the_api():
    assert set(TokenOperation) <= {route.operation_id for route in TokenRoutes.declared_routes()}


async def test_token_change_alone_triggers_a_new_snapshot():
    node = Node(table=full_table())
    replica = node.replica
    source = ReplicaSnapshotSource("n1", node.consensus, replica)
    before = source.state_fingerprint()

    replica.table.access.drop("ci")

    assert source.state_fingerprint() != before
