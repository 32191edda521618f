"""Stores snapshots in the database, where they survive the loss of the cluster.

While the database is down, locks keep working, an alarm is raised, and snapshots resume later.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Final, Protocol

import msgspec

from gorilla.service.background import FailureAlarm, random_jitter, wait_for_event
from gorilla.service.errors import (
    ArchiveError,
    ArchiveNotConfiguredError,
    StartingError,
)
from gorilla.service.ports import Clock, FrozenState
from gorilla.service.snapshots.archive import (
    SnapshotArchive,
    SnapshotInfo,
    StoredSnapshot,
    StoreOutcomeUnknownError,
)
from gorilla.service.snapshots.packing import pack
from gorilla.service.snapshots.reversion import ReversionDetector
from gorilla.service.time import wall_time

STORE_TIMEOUT_S: Final = 600.0
"""Timeout for packing and storing a snapshot, enough for a million locks over a slow link."""

READ_TIMEOUT_S: Final = 30.0

log = logging.getLogger("gorilla.service.snapshots")


class CapturedState(msgspec.Struct, frozen=True, kw_only=True):
    """A node's state at one applied entry."""

    cluster_id: str
    node: str
    term: int
    applied_index: int
    now_ms: int
    lock_count: int
    fencing_counter: int
    chain: str
    state: FrozenState


class SnapshotSource(Protocol):
    """Access to the node's state. Its methods run on the event loop and must not block it."""

    def cluster_id(self) -> str:
        """Return the cluster's id; empty while it has not been formed."""
        ...

    def state_fingerprint(self) -> str:
        """Return the running digest of the state, as in :class:`CapturedState`."""
        ...

    def is_leader(self) -> bool:
        """Return whether this node is the leader. A wrong result only causes an extra snapshot."""
        ...

    def capture(self) -> CapturedState:
        """Freeze the state as of the last applied entry."""
        ...


class SnapshotHealth(msgspec.Struct, frozen=True, kw_only=True):
    """Status of snapshot storage on this node. ``failing_since`` is set while there is an alarm."""

    configured: bool
    last_stored: StoredSnapshot | None = None
    """The newest snapshot of this cluster that this node knows of, regardless of which node stored
    it."""
    age_s: float | None = None
    """Seconds since ``last_stored`` was taken, by the wall clocks of two nodes; it keeps growing in
    an idle cluster."""
    failing_since: datetime | None = None
    last_error: str | None = None
    stored_total: int = 0
    failed_total: int = 0
    last_duration_s: float | None = None
    """Seconds for packing and storing this node's last snapshot."""
    later_snapshot: int | None = None
    """The id of a snapshot with changes that this node has lost; no more snapshots are stored."""


class SnapshotWriter:
    """Stores snapshots in the archive: the leader at intervals, any node on demand.

    Every node reads the archive once per interval, so each reports the correct snapshot age and
    alarm. Only the leader stores snapshots automatically, and only if a lock changed. On demand, a
    follower stores its own applied state, which is a prefix of the same log and is identified by
    its applied index. For the same reason, a leader that is deposed while storing a snapshot does
    no harm.

    Args:
        archive: None when no database is configured: the writer then does nothing.
        name: The name under which the cluster is recorded in the archive, if any.

    """

    def __init__(
        self,
        archive: SnapshotArchive | None,
        source: SnapshotSource,
        clock: Clock,
        *,
        name: str | None = None,
        interval_s: float = 60.0,
        keep_count: int = 100,
        keep_days: float = 30.0,
        jitter: Callable[[], float] = random_jitter,
    ) -> None:
        assert interval_s > 0
        assert keep_count >= 1
        self._archive = archive
        self._source = source
        self._clock = clock
        self._name = name
        self._interval_s = interval_s
        self._keep = (keep_count, keep_days)
        self._alarm = FailureAlarm(
            log,
            clock,
            jitter,
            begins="snapshots can't be stored (locks keep working)",
            ends="snapshots work again",
            retry_s=(1.0, 60.0),
        )
        self._storing = asyncio.Lock()
        self._captures = 0
        self._newest: StoredSnapshot | None = None
        self._last_own_snapshot: tuple[int, StoredSnapshot] | None = None
        self._stored_total = 0
        self._last_duration_s: float | None = None
        self._reversion: ReversionDetector | None = None

    def guard_with(self, reversion: ReversionDetector) -> None:
        self._reversion = reversion

    async def run(self, stop: asyncio.Event) -> None:
        """Keep the archive up to date until ``stop`` is set, or until cancelled."""
        if self._archive is None:
            return
        while not stop.is_set():
            try:
                await self.step()
            except Exception as error:
                # A bug must not stop the loop: it raises the alarm and is retried like any failure.
                log.exception("snapshot step failed")
                self._alarm.record_failure(error)
            await wait_for_event(stop, self.next_step_delay_s())

    async def step(self) -> None:
        """Read the archive's newest snapshot, and store one if this node leads and a lock changed.

        Failures of the archive are recorded (:meth:`health`), not raised.
        """
        if self._archive is None or not self._source.cluster_id():
            return
        reading = self._read_newest_snapshot(self._archive)
        if not await self._alarm.attempt(reading, READ_TIMEOUT_S, "snapshot step"):
            return
        if not self._source.is_leader() or not self._has_unstored_changes():
            self._alarm.clear()
            return
        with contextlib.suppress(ArchiveError):  # take() has recorded it
            await self.take()

    async def take(self) -> StoredSnapshot:
        """Store this node's applied state now, and return the stored snapshot.

        Calls that arrive while a snapshot is being stored share the next snapshot, so at most two
        are ever pending.

        Raises:
            StartingError: This node belongs to no cluster yet; nothing was done.
            StoreOutcomeUnknownError: The snapshot may have been stored; storing another is
                harmless.
            ArchiveError: The snapshot was not stored.

        """
        if self._archive is None:
            raise ArchiveNotConfiguredError("no database is configured: set GORILLA_DATABASE_URL")
        if not self._source.cluster_id():
            raise StartingError("this node belongs to no cluster yet, so there is nothing to store")
        seen = self._captures
        async with self._storing:
            if self._last_own_snapshot is not None and self._last_own_snapshot[0] > seen:
                return self._last_own_snapshot[1]
            try:
                async with asyncio.timeout(STORE_TIMEOUT_S):
                    stored = await self._store(self._archive)
            except TimeoutError as error:
                failure = StoreOutcomeUnknownError(f"no response within {STORE_TIMEOUT_S:.0f} s")
                self._alarm.record_failure(failure)
                raise failure from error
            except ArchiveError as error:
                self._alarm.record_failure(error)
                raise
            return stored

    def next_step_delay_s(self) -> float:
        """Return the pause before the next step (seconds); it grows while steps fail."""
        return self._alarm.retry_s() if self._alarm.count else self._interval_s

    def health(self) -> SnapshotHealth:
        """Return the last known status of the archive, without querying the database."""
        newest = self._newest
        age = None if newest is None else wall_time(self._clock) - newest.taken_at
        return SnapshotHealth(
            configured=self._archive is not None,
            last_stored=newest,
            age_s=None if age is None else max(0.0, age.total_seconds()),
            failing_since=self._alarm.since,
            last_error=self._alarm.last_error,
            stored_total=self._stored_total,
            failed_total=self._alarm.total,
            last_duration_s=self._last_duration_s,
            later_snapshot=None if self._reversion is None else self._reversion.later_snapshot,
        )

    async def _read_newest_snapshot(self, archive: SnapshotArchive) -> bool:
        self._newest = await archive.latest(self._source.cluster_id())
        if self._reversion is not None:
            self._reversion.check(self._newest)
        await self._register_cluster_name(archive)
        return True

    async def _register_cluster_name(self, archive: SnapshotArchive) -> None:
        """Record the cluster's name; a failure is logged and does not prevent snapshots.

        This is repeated, because the database may have been replaced by an older dump.
        """
        if self._name is None:
            return
        try:
            await archive.register(self._source.cluster_id(), self._name)
        except ArchiveError as error:
            log.warning("the name of the cluster can't be recorded yet: %s", error)

    def _has_unstored_changes(self) -> bool:
        return self._newest is None or self._newest.chain != self._source.state_fingerprint()

    async def _store(self, archive: SnapshotArchive) -> StoredSnapshot:
        if self._reversion is not None:
            self._reversion.check(await archive.latest(self._source.cluster_id()))
        started_s = self._clock.monotonic()
        self._captures += 1
        number = self._captures
        captured = self._source.capture()
        about = partial(
            SnapshotInfo,
            cluster_id=captured.cluster_id,
            node=captured.node,
            taken_at=wall_time(self._clock),
            term=captured.term,
            applied_index=captured.applied_index,
            cluster_now_ms=captured.now_ms,
            lock_count=captured.lock_count,
            fencing_counter=captured.fencing_counter,
            chain=captured.chain,
        )
        state = [captured.state]
        del captured
        packed = await pack(state[0])
        await asyncio.to_thread(state.clear)  # freeing a large state is slow
        meta = about(
            format_version=packed.format_version,
            digest=packed.digest,
            size_bytes=packed.size_bytes,
        )
        stored = await archive.store(meta, packed.pieces)
        self._last_own_snapshot = (number, stored)
        self._newest = stored
        self._stored_total += 1
        self._last_duration_s = self._clock.monotonic() - started_s
        self._alarm.clear()
        await self._prune(archive)
        return stored

    async def _prune(self, archive: SnapshotArchive) -> None:
        """Prune the archive; a failure raises the alarm, but the snapshot counts as stored."""
        try:
            await archive.prune(*self._keep, self._source.cluster_id())
        except ArchiveError as error:
            self._alarm.record_failure(error)
