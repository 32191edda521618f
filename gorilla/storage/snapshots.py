"""The snapshots in PostgreSQL: implements ``service.snapshots.archive.SnapshotArchive``."""

import asyncio
import hashlib
from bisect import bisect_right
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import msgspec
from sqlalchemy import Row, delete, desc, func, insert, or_, select, text
from sqlalchemy.dialects import postgresql
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.domain.limits import FENCING_EPOCH_SIZE, FENCING_TOKEN_MAX
from gorilla.service.errors import StorageUnavailableError
from gorilla.service.snapshots.archive import (
    SURVIVING_MEMBER_SNAPSHOT_ID,
    KnownCluster,
    LoadedSnapshot,
    PostSnapshotHistory,
    SnapshotCorruptError,
    SnapshotInfo,
    SnapshotNotFoundError,
    StoredSnapshot,
    StoreOutcomeUnknownError,
    TokenChange,
)
from gorilla.service.snapshots.fencing_floors import fencing_floor
from gorilla.service.snapshots.packing import PIECE_BYTES_MAX
from gorilla.storage._history_clusters import read_namesakes
from gorilla.storage.aftermath import read_post_snapshot_history, read_token_changes
from gorilla.storage.database import (
    LOCK_TIMEOUT_MS,
    STATEMENT_TIMEOUT_MS,
    Database,
    days_ago,
    has_table,
    transaction_settings,
)
from gorilla.storage.rows import datetime_to_ms
from gorilla.storage.tables import (
    clusters,
    history_cursors as cursors,
    restores,
    snapshot_pieces,
    snapshots,
)

LISTED_SNAPSHOTS_MAX: Final = 1_000

RESTORE_LOCK: Final = 0x676F_7269_6C6C_6101
"""The PostgreSQL advisory lock key that serialises restores: ASCII "gorilla", then byte 1."""

_QUERY_TIMEOUT_S: Final = 45.0  # connecting, a ping and a statement, each at its timeout
_BULK_TIMEOUT_S: Final = 590.0
_METADATA_COLUMNS = [snapshots.c[name] for name in StoredSnapshot.__struct_fields__]

_NEWEST_FIRST = (desc(snapshots.c.applied_index), desc(snapshots.c.id))


class PostgresSnapshots(Database):
    """The snapshots of any number of clusters, stored by any number of nodes at once."""

    async def store(self, meta: SnapshotInfo, pieces: Sequence[bytes]) -> StoredSnapshot:
        """Store a snapshot, committing only if the server's SHA-256 of every row matches ours.

        This ensures that neither a proxy nor a wrong encoding can corrupt a committed snapshot.
        """
        assert all(len(piece) <= PIECE_BYTES_MAX for piece in pieces)
        is_complete = False
        try:
            async with self._transaction(_BULK_TIMEOUT_S) as connection:
                number = await _insert_snapshot(connection, meta, pieces)
                is_complete = True
        except StorageUnavailableError as error:
            if is_complete:
                raise StoreOutcomeUnknownError(f"{error}, after all data was sent") from error
            raise
        return StoredSnapshot(id=number, **msgspec.structs.asdict(meta))

    async def list(self, limit: int = 100) -> Sequence[StoredSnapshot]:
        """Return up to ``limit`` (1 to 1,000) snapshots, most recently stored first."""
        wanted = (
            select(*_METADATA_COLUMNS)
            .order_by(desc(snapshots.c.id))
            .limit(min(max(limit, 1), LISTED_SNAPSHOTS_MAX))
        )
        async with self._transaction(_QUERY_TIMEOUT_S) as connection:
            return [_row_to_snapshot(row) for row in await connection.execute(wanted)]

    async def latest(self, cluster_id: str | None = None) -> StoredSnapshot | None:
        """Return a cluster's newest snapshot; the default cluster is the last to have stored one.

        The newest state has the largest applied index, whatever the nodes' wall clocks said: a
        lagging follower may have stored an older state later.
        """
        last = select(snapshots.c.cluster_id).order_by(desc(snapshots.c.id)).limit(1)
        cluster = last.scalar_subquery() if cluster_id is None else cluster_id
        wanted = (
            select(*_METADATA_COLUMNS)
            .where(snapshots.c.cluster_id == cluster)
            .order_by(*_NEWEST_FIRST)
            .limit(1)
        )
        async with self._transaction(_QUERY_TIMEOUT_S) as connection:
            row = (await connection.execute(wanted)).one_or_none()
        return None if row is None else _row_to_snapshot(row)

    async def register(self, cluster_id: str, name: str) -> bool:
        adding = postgresql.insert(clusters).values(cluster_id=cluster_id, name=name)
        async with self._transaction(_QUERY_TIMEOUT_S) as connection:
            if not await has_table(connection, clusters):
                return False
            await connection.execute(
                adding.on_conflict_do_update(
                    index_elements=["cluster_id"],
                    set_={"name": name},
                    where=clusters.c.name != name,
                )
            )
        return True

    async def clusters(self) -> Sequence[KnownCluster]:
        async with self._transaction(_QUERY_TIMEOUT_S) as connection:
            return await _read_clusters(connection)

    async def token_changes(self, cluster_id: str, from_ms: int) -> Sequence[TokenChange] | None:
        async with self._transaction(_QUERY_TIMEOUT_S) as connection:
            return await read_token_changes(connection, cluster_id, from_ms)

    async def history_after_snapshot(
        self, snapshot: StoredSnapshot, last_event: int, tokens: Collection[int]
    ) -> PostSnapshotHistory | None:
        async with self._transaction(_BULK_TIMEOUT_S) as connection:
            return await read_post_snapshot_history(connection, snapshot, last_event, tokens)

    async def load(self, snapshot_id: int) -> LoadedSnapshot:
        async with self._transaction(_BULK_TIMEOUT_S) as connection:
            meta = await _read_metadata(connection, snapshot_id)
            pieces = await _read_pieces(connection, snapshot_id, meta.size_bytes)
        digest = await asyncio.to_thread(_digest, pieces)
        if digest != meta.digest or sum(map(len, pieces)) != meta.size_bytes:
            raise SnapshotCorruptError(
                f"snapshot {snapshot_id} is damaged: its digest has changed since it was stored; "
                "use another one (gorillad snapshots list)"
            )
        return LoadedSnapshot(meta, tuple(pieces))

    async def prune(self, keep_count: int, keep_days: float, cluster_id: str | None = None) -> int:
        """Delete snapshots beyond ``keep_count`` per cluster, and those older than ``keep_days``.

        Age is measured by the database's clock. The newest snapshot of every cluster is always
        kept, also because the fencing floor of a restore is computed from it.
        """
        assert keep_count >= 1
        place = func.row_number().over(partition_by=snapshots.c.cluster_id, order_by=_NEWEST_FIRST)
        ranked = select(snapshots, place.label("place")).subquery()
        oldest = days_ago(keep_days)
        surplus = select(ranked.c.id).where(
            ranked.c.place > 1, or_(ranked.c.place > keep_count, ranked.c.stored_at < oldest)
        )
        async with self._transaction(_BULK_TIMEOUT_S) as connection:
            if cluster_id is not None:
                own = [cluster_id, *await read_namesakes(connection, cluster_id)]
                surplus = surplus.where(ranked.c.cluster_id.in_(own))
            gone = await connection.execute(delete(snapshots).where(snapshots.c.id.in_(surplus)))
            return gone.rowcount

    async def reserve_fencing_floor(
        self,
        snapshot_id: int | None,
        *,
        node: str,
        hold_ms: int,
        below: int = FENCING_TOKEN_MAX,
        given_up: str = "",
        at_least: int = 0,
    ) -> int:
        """Record a restore or an empty start, and return the new cluster's first fencing counter.

        All times use the database's clock. Concurrent restores are serialised.

        Raises:
            SnapshotNotFoundError: There is no snapshot with this id.

        """
        counters = select(snapshots.c.fencing_counter, snapshots.c.stored_at).union_all(
            select(restores.c.fencing_floor, restores.c.restored_at)
        )
        async with self._transaction(_QUERY_TIMEOUT_S) as connection:
            turn = text("SELECT pg_advisory_xact_lock(:key)")
            await connection.execute(turn, {"key": RESTORE_LOCK})
            meta = None
            if snapshot_id is not None and snapshot_id != SURVIVING_MEMBER_SNAPSHOT_ID:
                meta = await _read_metadata(connection, snapshot_id)
            known = [
                (counter, datetime_to_ms(at)) for counter, at in await connection.execute(counters)
            ]
            now = (await connection.execute(select(func.clock_timestamp()))).scalar_one()
            floor = fencing_floor(known, datetime_to_ms(now), at_least, below)
            values = {
                "snapshot_id": snapshot_id or 0,
                "cluster_id": given_up if meta is None else meta.cluster_id,
                "node": node,
                "restored_at": now,
                "hold_ms": hold_ms,
                "fencing_floor": floor,
            }
            await connection.execute(insert(restores), values)
        return floor

    @asynccontextmanager
    async def _transaction(self, timeout_s: float) -> AsyncIterator[AsyncConnection]:
        async with self.connect(timeout_s) as connection:
            limits = transaction_settings(
                statement_timeout=STATEMENT_TIMEOUT_MS, lock_timeout=LOCK_TIMEOUT_MS
            )
            await connection.execute(limits)
            yield connection


def _row_to_snapshot(row: "Row[Any]") -> StoredSnapshot:
    return msgspec.convert(row, StoredSnapshot, from_attributes=True)


async def _insert_snapshot(
    connection: AsyncConnection, meta: SnapshotInfo, pieces: Sequence[bytes]
) -> int:
    """Insert a snapshot, verify it on the server, and return its id."""
    adding = insert(snapshots).values(msgspec.structs.asdict(meta)).returning(snapshots.c.id)
    snapshot_id: int = (await connection.execute(adding)).scalar_one()
    for number, piece in enumerate(pieces):
        values = {"snapshot_id": snapshot_id, "number": number, "data": piece}
        await connection.execute(insert(snapshot_pieces), values)
    await _verify_pieces(connection, snapshot_id, pieces)
    return snapshot_id


def _digests(pieces: Sequence[bytes]) -> list[bytes]:
    return [hashlib.sha256(piece).digest() for piece in pieces]


def _digest(pieces: Sequence[bytes]) -> str:
    whole = hashlib.sha256()
    for piece in pieces:
        whole.update(piece)
    return whole.hexdigest()


async def _read_metadata(connection: AsyncConnection, snapshot_id: int) -> StoredSnapshot:
    wanted = select(*_METADATA_COLUMNS).where(snapshots.c.id == snapshot_id)
    row = (await connection.execute(wanted)).one_or_none()
    if row is None:
        raise SnapshotNotFoundError(
            f"there is no snapshot {snapshot_id} (gorillad snapshots list shows all)"
        )
    return _row_to_snapshot(row)


async def _read_pieces(
    connection: AsyncConnection, snapshot_id: int, size_bytes: int
) -> list[bytes]:
    """Read a snapshot's pieces one row at a time, so that it is never in memory twice."""
    mine = snapshot_pieces.c.snapshot_id == snapshot_id
    pieces: list[bytes] = []
    while sum(map(len, pieces)) < size_bytes:
        wanted = select(snapshot_pieces.c.data).where(mine, snapshot_pieces.c.number == len(pieces))
        data = (await connection.execute(wanted)).scalar_one_or_none()
        if data is None:
            break
        pieces.append(data)
    return pieces


async def _verify_pieces(
    connection: AsyncConnection, snapshot_id: int, sent_pieces: Sequence[bytes]
) -> None:
    """Verify that the pieces stored on the server have the digests of those that were sent."""
    wanted = (
        select(func.sha256(snapshot_pieces.c.data))
        .where(snapshot_pieces.c.snapshot_id == snapshot_id)
        .order_by(snapshot_pieces.c.number)
    )
    has = [bytes(digest) for digest in (await connection.execute(wanted)).scalars()]
    if has != await asyncio.to_thread(_digests, sent_pieces):
        raise SnapshotCorruptError("the database did not get all data: nothing was stored")


# Listing clusters; this also works with an older schema, or with none


async def _read_clusters(connection: AsyncConnection) -> list[KnownCluster]:
    """Return every cluster in the database, ordered by their latest snapshot, newest first."""
    names: dict[str, str | None] = {}
    if await has_table(connection, cursors):
        names |= dict.fromkeys(await connection.scalars(select(cursors.c.cluster_id)))
    if await has_table(connection, clusters):
        names |= {row.cluster_id: row.name for row in await connection.execute(select(clusters))}
    stored = (
        await _clusters_with_snapshots(connection) if await has_table(connection, snapshots) else []
    )
    found = [msgspec.structs.replace(one, name=names.pop(one.id, None)) for one in stored]
    return found + [KnownCluster(id=one, name=name) for one, name in sorted(names.items())]


async def _clusters_with_snapshots(connection: AsyncConnection) -> list[KnownCluster]:
    """Return the clusters that have snapshots, without their names."""
    own = snapshots.c.cluster_id
    ranked = select(
        snapshots,
        func.row_number().over(partition_by=own, order_by=_NEWEST_FIRST).label("place"),
        func.max(snapshots.c.stored_at).over(partition_by=own).label("last_at"),
    ).subquery()
    wanted = select(ranked).where(ranked.c.place == 1).order_by(desc(ranked.c.id))
    rows = (await connection.execute(wanted)).all()
    last_at = {row.cluster_id: row.last_at for row in rows}
    made = (await connection.execute(select(restores).order_by(restores.c.fencing_floor))).all()
    # A cluster that stored a snapshot after it was restored elsewhere was not lost.
    lost = {
        row.cluster_id
        for row in made
        if row.cluster_id in last_at and last_at[row.cluster_id] <= row.restored_at
    }
    # A counter may pass the floor of another cluster's later restore, so prefer the history's link.
    linked: dict[str, str | None] = {}
    if await has_table(connection, cursors):
        linked = {x.cluster_id: x.predecessor for x in await connection.execute(select(cursors))}

    def replaced_by(row: "Row[Any]") -> str | None:
        at = bisect_right(made, row.fencing_counter, key=lambda one: one.fencing_floor)
        is_near = at > 0 and row.fencing_counter - made[at - 1].fencing_floor < FENCING_EPOCH_SIZE
        earlier = linked.get(row.cluster_id) or (made[at - 1].cluster_id if is_near else None)
        return earlier if earlier in lost and earlier != row.cluster_id else None

    return [
        KnownCluster(id=row.cluster_id, newest=_row_to_snapshot(row), replaces=replaced_by(row))
        for row in rows
    ]
