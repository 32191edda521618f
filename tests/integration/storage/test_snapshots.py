"""The snapshot archive on a real PostgreSQL."""

import asyncio
import hashlib
import os
from collections.abc import Callable, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import msgspec
import pytest

from gorilla.domain.commands import ENTRY_VERSION, Acquire, Batch, Entry, EntryStamp
from gorilla.domain.limits import FENCING_EPOCH_SIZE, FENCING_TOKEN_MAX
from gorilla.domain.table import LockTable
from gorilla.service.errors import ArchiveError, StorageUnavailableError
from gorilla.service.snapshots.archive import (
    SnapshotCorruptError,
    SnapshotInfo,
    SnapshotNotFoundError,
    StoredSnapshot,
    StoreOutcomeUnknownError,
)
from gorilla.service.snapshots.packing import PIECE_BYTES_MAX
from gorilla.service.snapshots.restore import load_and_verify
from gorilla.service.snapshots.writer import CapturedState, SnapshotWriter
from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from gorilla.storage.snapshots import PostgresSnapshots
from tests.support.service.archive import ManualClock, restore_latest
from tests.support.storage.postgres import FAST, execute, reachable_directory, set_isolation

pytestmark = pytest.mark.integration


def meta(pieces: Sequence[bytes] = (b"bytes",), **fields: object) -> SnapshotInfo:
    whole = b"".join(pieces)
    made = SnapshotInfo(
        cluster_id="c1",
        node="n1",
        taken_at=datetime(2031, 5, 6, 7, 8, 9, 123_000, tzinfo=UTC),
        term=3,
        applied_index=10,
        cluster_now_ms=70_000,
        lock_count=2,
        fencing_counter=5,
        chain="00ff",
        format_version=1,
        digest=hashlib.sha256(whole).hexdigest(),
        size_bytes=len(whole),
    )
    return msgspec.structs.replace(made, **fields)


async def stored(archive: PostgresSnapshots, **fields: object) -> StoredSnapshot:
    return await archive.store(meta(**fields), [b"bytes"])


class LostCommitResponse(PostgresSnapshots):
    """Its connection breaks right after the commit."""

    @asynccontextmanager
    async def _transaction(self, timeout_s):
        async with super()._transaction(timeout_s) as connection:
            yield connection
        raise StorageUnavailableError("the connection broke")


async def test_lost_commit_response_is_reported_as_maybe_stored(archive, database):
    losing = LostCommitResponse(database)

    with pytest.raises(
        StoreOutcomeUnknownError, match="the connection broke, after all data was sent"
    ):
        await losing.store(meta(), [b"bytes"])
    await losing.close()

    assert len(await archive.list()) == 1


async def test_snapshot_round_trips_through_the_database(archive):
    given = meta()

    kept = await archive.store(given, [b"bytes"])
    loaded = await archive.load(kept.id)

    assert loaded.pieces == (b"bytes",)
    assert loaded.meta == kept
    assert msgspec.structs.asdict(kept) == {"id": kept.id, **msgspec.structs.asdict(given)}


async def test_large_snapshot_is_read_back_in_chunks(archive):
    pieces = (os.urandom(PIECE_BYTES_MAX), os.urandom(PIECE_BYTES_MAX), b"\0\\x end")

    kept = await archive.store(meta(pieces), pieces)
    loaded = await archive.load(kept.id)

    assert loaded.pieces == pieces


async def test_snapshot_corrupted_in_transit_is_not_stored(archive, database):
    # A broken server or proxy: this trigger changes a byte on the way in.
    execute(
        database,
        "CREATE FUNCTION spoil() RETURNS trigger LANGUAGE plpgsql AS"
        " $$ BEGIN NEW.data = set_byte(NEW.data, 0, 1); RETURN NEW; END $$;"
        " CREATE TRIGGER spoil BEFORE INSERT ON snapshot_pieces"
        " FOR EACH ROW EXECUTE FUNCTION spoil()",
    )

    with pytest.raises(SnapshotCorruptError, match="nothing was stored"):
        await stored(archive)

    assert await archive.list() == []


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE snapshot_pieces SET data = set_byte(data, 2, 0)",
        "UPDATE snapshot_pieces SET data = data || 'more'",
        "DELETE FROM snapshot_pieces",
        "UPDATE snapshots SET digest = repeat('0', 64)",
        "UPDATE snapshots SET size_bytes = size_bytes - 1",
    ],
)
async def test_any_damage_to_a_stored_snapshot_is_detected_on_reading(archive, database, damage):
    kept = await stored(archive)
    execute(database, damage)

    with pytest.raises(SnapshotCorruptError, match=f"snapshot {kept.id} is damaged"):
        await archive.load(kept.id)


async def test_loading_a_missing_snapshot_raises_not_found(archive):
    with pytest.raises(SnapshotNotFoundError, match="no snapshot 404"):
        await archive.load(404)


async def test_snapshots_are_listed_newest_first_up_to_a_limit(archive):
    kept = [await stored(archive, applied_index=index) for index in (30, 10, 20)]

    listed = await archive.list()
    bounded = await archive.list(limit=1)

    assert listed == kept[::-1]
    assert bounded == kept[:1:-1]


async def test_latest_snapshot_has_the_largest_index_regardless_of_wall_time(archive):
    newest = await stored(archive, applied_index=20, taken_at=datetime(2001, 1, 1, tzinfo=UTC))
    await stored(archive, applied_index=10)
    await stored(archive, cluster_id="c0", applied_index=99)

    assert await archive.latest("c1") == newest
    assert await archive.latest("nobody's") is None


async def test_latest_snapshot_defaults_to_the_cluster_that_stored_last(archive):
    await stored(archive, cluster_id="old", applied_index=1_000)
    newest = await stored(archive, cluster_id="new", applied_index=7)

    assert await archive.latest() == newest


async def test_empty_archive_has_no_latest_snapshot(archive):
    assert await archive.latest() is None


async def test_retention_keeps_the_newest_snapshots_of_every_cluster(archive, database):
    for index in (1, 2, 3, 4):
        await stored(archive, applied_index=index)
    await stored(archive, cluster_id="other")

    deleted = await archive.prune(keep_count=2, keep_days=30)

    left = {(one.cluster_id, one.applied_index) for one in await archive.list()}
    assert deleted == 2
    assert left == {("c1", 3), ("c1", 4), ("other", 10)}
    assert execute(database, "SELECT count(*) FROM snapshot_pieces") == [(3,)]


async def test_retention_deletes_old_snapshots_but_never_a_clusters_newest(archive, database):
    for index in (1, 2, 3):
        await stored(archive, applied_index=index)
    execute(database, "UPDATE snapshots SET stored_at = now() - interval '31 days'")
    await stored(archive, cluster_id="other", applied_index=1)
    await stored(archive, cluster_id="other", applied_index=2)

    await archive.prune(keep_count=100, keep_days=30)

    left = {(one.cluster_id, one.applied_index) for one in await archive.list()}
    assert left == {("c1", 3), ("other", 1), ("other", 2)}


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
async def test_concurrent_restores_get_distinct_fencing_floors(archive, database, isolation):
    set_isolation(database, isolation)
    kept = await stored(archive, fencing_counter=FENCING_EPOCH_SIZE - 1)

    floors = await asyncio.gather(
        *(archive.reserve_fencing_floor(kept.id, node="n1", hold_ms=1) for _ in range(6))
    )

    assert len(set(floors)) == 6
    assert min(floors) - kept.fencing_counter >= FENCING_EPOCH_SIZE


async def test_fencing_floor_exceeds_every_stored_fencing_counter_and_earlier_floor(archive):
    first = await stored(archive, fencing_counter=5)
    floor = await archive.reserve_fencing_floor(first.id, node="n1", hold_ms=1)
    grown = floor + 5 * FENCING_EPOCH_SIZE
    await stored(archive, cluster_id="restored", fencing_counter=grown)

    again = await archive.reserve_fencing_floor(first.id, node="n1", hold_ms=1)

    assert again > grown


async def test_fencing_floor_still_increases_after_the_database_is_reset_to_an_older_dump(
    archive, database
):
    kept = await stored(archive)
    first = await archive.reserve_fencing_floor(kept.id, node="n1", hold_ms=1)
    await stored(archive, cluster_id="restored", fencing_counter=first + 10)
    second = await archive.reserve_fencing_floor(kept.id, node="n1", hold_ms=1)
    execute(database, "DELETE FROM restores; DELETE FROM snapshots WHERE cluster_id = 'restored'")

    third = await archive.reserve_fencing_floor(kept.id, node="n1", hold_ms=1)

    assert first + 10 < second < third


async def test_fencing_floor_stays_reserved_after_its_snapshot_is_deleted(archive, database):
    kept = await stored(archive)
    floor = await archive.reserve_fencing_floor(kept.id, node="n1", hold_ms=86_400_000)
    execute(database, "DELETE FROM snapshots")
    other = await stored(archive)

    again = await archive.reserve_fencing_floor(other.id, node="n1", hold_ms=1)

    assert again > floor
    columns = "snapshot_id, cluster_id, node, hold_ms, fencing_floor"
    assert execute(database, f"SELECT {columns} FROM restores ORDER BY id") == [
        (kept.id, "c1", "n1", 86_400_000, floor),
        (other.id, "c1", "n1", 1, again),
    ]


async def test_fencing_floor_cannot_be_reserved_for_a_missing_snapshot(archive, database):
    with pytest.raises(SnapshotNotFoundError):
        await archive.reserve_fencing_floor(404, node="n1", hold_ms=1)

    assert execute(database, "SELECT count(*) FROM restores") == [(0,)]


async def test_restore_is_refused_when_no_fencing_tokens_are_left(archive):
    kept = await stored(archive, fencing_counter=FENCING_TOKEN_MAX - FENCING_EPOCH_SIZE)

    with pytest.raises(ArchiveError, match="no fencing tokens are left"):
        await archive.reserve_fencing_floor(kept.id, node="n1", hold_ms=1)


class LeadingNode:
    """A node that leads, with a real lock table; every grant is one log entry."""

    def __init__(self) -> None:
        self.table = LockTable()
        self.index = 0

    def grant(self, *locks: str) -> None:
        self.index += 1
        commands = tuple(
            (number, Acquire(lock, "anna", 60_000, f"secret-of-{lock}"))
            for number, lock in enumerate(locks, start=1)
        )
        batch = Batch(f"o{self.index}", 0, True, commands)
        self.table.apply(Entry(ENTRY_VERSION, EntryStamp(1, self.index, self.index), (batch,)))

    def cluster_id(self) -> str:
        return "c1"

    def state_fingerprint(self) -> str:
        return self.table.chain.hex()

    def is_leader(self) -> bool:
        return True

    def capture(self) -> CapturedState:
        return CapturedState(
            cluster_id="c1",
            node="n1",
            term=self.table.term,
            applied_index=self.index,
            now_ms=self.table.now_ms,
            lock_count=self.table.lease_count,
            fencing_counter=self.table.fencing_counter,
            chain=self.state_fingerprint(),
            state=self.table.freeze(),
        )


async def test_locks_keep_working_during_a_database_outage_and_snapshots_catch_up():
    node = LeadingNode()
    with reachable_directory() as directory:
        server = EmbeddedPostgres(directory / "postgres", settings=FAST)
        url = server.start()
        migrating.upgrade(url)
        archive = PostgresSnapshots(url)
        writer = SnapshotWriter(archive, node, ManualClock())
        try:
            node.grant("first")
            await step_until(writer, lambda: stored_locks(writer) == 1)

            await asyncio.to_thread(server.stop)
            await step_until(writer, lambda: writer.health().failing_since is not None)
            node.grant("while it is down")
            with pytest.raises(StorageUnavailableError):
                await writer.take()
            alarm = writer.health()

            await asyncio.to_thread(server.start)
            await step_until(writer, lambda: stored_locks(writer) == 2)
            after = writer.health()
        finally:
            await archive.close()
            server.stop()

    assert alarm.last_error is not None
    assert "is PostgreSQL running" in alarm.last_error
    assert after.failing_since is None
    assert node.table.lease_count == 2


async def test_every_lock_is_restored_from_the_database(archive):
    node = LeadingNode()
    names = [f"lock-{number}-ü/%2F" for number in range(5_000)]
    for start in range(0, len(names), 1_000):
        node.grant(*names[start : start + 1_000])
    stored = await SnapshotWriter(archive, node, ManualClock()).take()

    verified = await load_and_verify(archive, stored.id)
    restore = await restore_latest(archive)
    made = LockTable.load(restore.genesis)

    assert verified.table.digest() == node.table.digest()
    assert restore.plan.source.meta == stored
    assert made.lease_count == 5_000
    assert all(made.find_lease(name, f"secret-of-{name}") for name in names)
    assert made.fencing_counter == restore.fencing_floor > node.table.fencing_counter


async def test_second_restore_starts_from_a_higher_fencing_floor(archive):
    node = LeadingNode()
    node.grant("one")
    await SnapshotWriter(archive, node, ManualClock()).take()

    first = await restore_latest(archive)
    second = await restore_latest(archive)

    assert second.fencing_floor > first.fencing_floor > node.table.fencing_counter


async def test_concurrent_snapshot_writers_do_not_interfere(archive):
    node = LeadingNode()
    node.grant("one")
    writers = [SnapshotWriter(archive, node, ManualClock(), keep_count=1) for _ in range(3)]

    stored = await asyncio.gather(*(writer.take() for writer in writers))

    left = await archive.list()
    assert {one.digest for one in stored} == {one.digest for one in left}


def stored_locks(writer: SnapshotWriter) -> int:
    newest = writer.health().last_stored
    return 0 if newest is None else newest.lock_count


async def step_until(writer: SnapshotWriter, condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await writer.step()
