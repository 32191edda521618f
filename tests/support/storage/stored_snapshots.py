"""Stores snapshots in a real PostgreSQL without running a cluster."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime
from hashlib import sha256

from gorilla.domain.access import AccessGrant, CreateAccessToken
from gorilla.domain.commands import (
    ENTRY_VERSION,
    Acquire,
    Batch,
    Entry,
    EntryStamp,
    OpenSession,
    Policy,
    SetPolicy,
)
from gorilla.domain.table import LockTable
from gorilla.service.snapshots.archive import SnapshotInfo, StoredSnapshot
from gorilla.service.snapshots.packing import pack_chunks
from gorilla.storage.snapshots import PostgresSnapshots
from tests.support.domain.builders import batch, entry, raised

PER_ENTRY = 1_000


def secret_of(name: str) -> str:
    """A secret that compresses as badly as a real one."""
    return sha256(name.encode()).hexdigest()[:32]


def table_of(names: Sequence[str], ttl_ms: int = 1_000) -> LockTable:
    """A table in which ``anna`` holds these locks."""
    table = LockTable()
    for first in range(0, len(names), PER_ENTRY):
        some = names[first : first + PER_ENTRY]
        commands = [Acquire(name, "anna", ttl_ms, secret_of(name)) for name in some]
        batch = Batch(f"o{first}", 0, True, tuple(enumerate(commands, start=1)))
        table.apply(Entry(ENTRY_VERSION, EntryStamp(1, 1_000, 1_000), (batch,)))
    return table


def full_table() -> LockTable:
    """A table with a session and its lock, a policy and an access token."""
    table = raised(2)
    commands = (
        OpenSession("secret-of-a-session", "anna", 5_000),
        Acquire("a", "anna", 5_000, secret_of("a"), session="secret-of-a-session"),
        SetPolicy(Policy("deploy/", ttl_ms_max=60_000)),
        CreateAccessToken("ci", b"a" * 32, (AccessGrant(15, ("",)),), "root"),
    )
    table.apply(entry(1_000, batch(*enumerate(commands, start=1))))
    return table


def store(url: str, table: LockTable) -> StoredSnapshot:
    """Store a snapshot that was taken just now."""
    packed = pack_chunks(table.freeze().chunks())
    meta = SnapshotInfo(
        cluster_id="c1",
        node="n1",
        taken_at=datetime.now(UTC),
        term=table.term,
        applied_index=9,
        cluster_now_ms=table.now_ms,
        lock_count=table.lease_count,
        fencing_counter=table.fencing_counter,
        chain=table.chain.hex(),
        format_version=packed.format_version,
        digest=packed.digest,
        size_bytes=packed.size_bytes,
    )

    async def stored() -> StoredSnapshot:
        archive = PostgresSnapshots(url)
        try:
            return await archive.store(meta, packed.pieces)
        finally:
            await archive.close()

    return asyncio.run(stored())
