"""Writes the audit trail to the database, and queries the records of all nodes."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from gorilla.service.audit.records import AuditPage, AuditQuery, AuditStore
from gorilla.service.audit.trail import AuditTrail
from gorilla.service.background import (
    FailureAlarm,
    random_jitter,
    run_with_stop_grace,
    wait_for_event,
)
from gorilla.service.errors import ArchiveError
from gorilla.service.ports import Clock

log = logging.getLogger("gorilla.service.access.audit_archive")

BATCH_DELAY_S: Final = 1.0
"""How long the writer collects records before it writes a batch."""

RECORDS_PER_BATCH_MAX: Final = 500
"""Maximum number of records in one transaction."""

WRITE_TIMEOUT_S: Final = 40.0
"""Timeout of a write, nearly all of which is spent waiting for the database."""

FLUSH_TIMEOUT_S: Final = 2.0
"""How long a stopping node continues to write pending records."""

QUERY_TIMEOUT_S: Final = 5.0
"""Timeout of an audit query."""

NO_DATABASE_MESSAGE: Final = (
    "there is no database with a history, so each node knows only its own records"
)


class AuditResult(msgspec.Struct, frozen=True, kw_only=True):
    page: AuditPage
    local_only_reason: str = ""
    """The reason why the page contains only this node's records since its start; empty if the page
    covers all nodes."""


class AuditArchive:
    """Copies this node's audit trail to the database, and queries the records of all nodes.

    Args:
        store: The database store, or None if there is no database. Queries then read only this
            node's own records.
        cluster_id: Returns the cluster's id, which is empty until the cluster is formed.

    """

    def __init__(
        self,
        store: AuditStore | None,
        node: str,
        cluster_id: Callable[[], str],
        clock: Clock,
        *,
        jitter: Callable[[], float] = random_jitter,
    ) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._alarm = FailureAlarm(
            log,
            clock,
            jitter,
            begins="this node can't write the audit trail into the database, everything else "
            "goes on",
            ends="this node can write the audit trail again,",
            retry_s=(1.0, 60.0),
        )
        self._querying = asyncio.Semaphore(1)
        self._lost = 0
        self._wakeup = asyncio.Event()
        self.trail = AuditTrail(node, clock, None if store is None else self._wakeup.set)

    async def run(self, stop: asyncio.Event) -> None:
        """Write records until ``stop`` is set, then flush the remaining ones."""
        if self._store is not None:
            work = partial(self._write_until_stopped, stop)
            await run_with_stop_grace("audit trail", work, stop, FLUSH_TIMEOUT_S, self._wakeup.set)

    async def _write_until_stopped(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await self._wakeup.wait()
            await wait_for_event(stop, BATCH_DELAY_S)
            self._wakeup.clear()
            await self.try_write_pending()
            if self._alarm.last_failed:
                await wait_for_event(stop, self._alarm.retry_s())
                self._wakeup.set()
        await self.try_write_pending()

    async def try_write_pending(self) -> None:
        """Write all pending records; a failure raises the alarm, and is retried later."""
        await self._alarm.attempt(
            self._write_all_batches(), WRITE_TIMEOUT_S, "writing the audit trail"
        )

    async def _write_all_batches(self) -> None:
        while await self.write():
            continue

    async def write(self) -> bool:
        """Write one batch; return whether there may be more.

        Raises:
            ArchiveError: The write failed, or its outcome is unknown.

        """
        cluster_id, records = self._cluster_id(), self.trail.unstored_records(RECORDS_PER_BATCH_MAX)
        if self._store is None or not cluster_id or not records:
            return False
        await self._store.add(cluster_id, records)
        self.trail.mark_stored(records)
        self._alarm.clear()
        if self.trail.lost > self._lost:
            lost, self._lost = self.trail.lost - self._lost, self.trail.lost
            log.warning(
                "the audit trail in the database lacks %d records: it could not be written for too"
                " long. The log of this node has them",
                lost,
            )
        return len(records) == RECORDS_PER_BATCH_MAX

    async def run_query(self, query: AuditQuery) -> AuditResult:
        """Run an audit query; fall back to this node's memory if the database is unavailable."""
        if self._store is None:
            return AuditResult(page=self.trail.page(query), local_only_reason=NO_DATABASE_MESSAGE)
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S), self._querying:
                await self.write()
                return AuditResult(page=await self._store.find(self._cluster_id(), query))
        except TimeoutError:
            why = f"the database did not respond within {QUERY_TIMEOUT_S:.0f} s"
        except ArchiveError as error:
            why = str(error)
        return AuditResult(page=self.trail.page(query), local_only_reason=why)
