"""The calls on snapshots."""

import asyncio
from typing import Final

from gorilla.api.dependencies import SnapshotOperations
from gorilla.api.http.answers import Answer, answer_json
from gorilla.api.requests import Call
from gorilla.api.route_parts import page_size_in
from gorilla.service.errors import ArchiveNotConfiguredError
from gorilla.service.snapshots.archive import StoredSnapshot
from gorilla.wire.cluster import SnapshotBody, SnapshotListBody
from gorilla.wire.problems import ProblemCode, ProblemError
from gorilla.wire.times import milliseconds_of, timestamp_of

TAKE_S_MAX: Final = 120.0
"""Time for which a caller waits for a requested snapshot (seconds)."""


class SnapshotCalls:
    """Handlers of ``/api/v1/snapshots``."""

    def __init__(self, snapshots: SnapshotOperations | None) -> None:
        """Take the snapshot operations; None when no database is configured."""
        self._snapshots = snapshots

    async def list(self, call: Call) -> Answer:
        """``GET /api/v1/snapshots``."""
        query = call.query()
        limit = page_size_in(query)
        query.finish()
        found = await self._configured().list(limit)
        return answer_json(SnapshotListBody(snapshots=tuple(map(_snapshot_body, found))))

    async def take(self, _call: Call) -> Answer:
        """``POST /api/v1/snapshots``; a body is not read."""
        try:
            async with asyncio.timeout(TAKE_S_MAX):
                stored = await self._configured().take()
        except TimeoutError as error:
            detail = (
                f"The snapshot was not stored within {TAKE_S_MAX:.0f} s, but it may still be "
                "stored."
            )
            raise ProblemError(ProblemCode.OUTCOME_UNKNOWN, detail) from error
        return answer_json(_snapshot_body(stored), 201)

    def _configured(self) -> SnapshotOperations:
        if self._snapshots is None:
            message = "no database is configured, so there are no snapshots"
            raise ArchiveNotConfiguredError(message)
        return self._snapshots


def _snapshot_body(snapshot: StoredSnapshot) -> SnapshotBody:
    return SnapshotBody(
        id=snapshot.id,
        cluster_id=snapshot.cluster_id,
        node=snapshot.node,
        created_at=timestamp_of(snapshot.taken_at),
        created_at_ms=milliseconds_of(snapshot.taken_at),
        term=snapshot.term,
        applied_index=snapshot.applied_index,
        lock_count=snapshot.lock_count,
        fencing_counter=snapshot.fencing_counter,
        format_version=snapshot.format_version,
        size_bytes=snapshot.size_bytes,
        digest=snapshot.digest,
    )
