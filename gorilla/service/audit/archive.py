"""The copy of the audit trail in the database: its writer, and queries of all nodes' records."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from gorilla.service.audit.records import AuditPage, AuditQuery, AuditStore
from gorilla.service.audit.trail import AuditTrail
from gorilla.service.background import (
    Alarm,
    is_set_within,
    random_jitter,
    run_with_grace,
)
from gorilla.service.errors import ArchiveError
from gorilla.service.ports import Clock

log = logging.getLogger("gorilla.service.access.audit_archive")

GATHER_S: Final = 1.0
"""Time for which the first record of a batch waits for more."""

BATCH_MAX: Final = 500
"""Records in one transaction."""

STEP_S_MAX: Final = 40.0
"""Time limit of a write, which is about how long it waits for the database."""

FLUSH_S_MAX: Final = 2.0
"""Time for which a stopping node goes on writing."""

ANSWER_S_MAX: Final = 5.0
"""Time limit of a query."""

NO_DATABASE: Final = "there is no database with a history, so each node knows only its own records"


class AuditAnswer(msgspec.Struct, frozen=True, kw_only=True):
    page: AuditPage
    only_here: str = ""
    """The reason why it has only the records of this node since its start; empty: it has all."""


class AuditArchive:
    """The audit trail of all nodes, as far as it is stored.

    Args:
        store: None if there is none; queries are then answered from ``trail``, this node's own.
        cluster_id: Returns the cluster's id; an empty one while it is not formed.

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
        self._alarm = Alarm(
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
        """Write records until ``stop`` is set, and then those that are left."""
        if self._store is not None:
            work = partial(self._work, stop)
            await run_with_grace("audit trail", work, stop, FLUSH_S_MAX, self._wakeup.set)

    async def _work(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await self._wakeup.wait()
            await is_set_within(stop, GATHER_S)
            self._wakeup.clear()
            await self.attempt()
            if self._alarm.last_failed:
                await is_set_within(stop, self._alarm.retry_s())
                self._wakeup.set()
        await self.attempt()

    async def attempt(self) -> None:
        """Write what is not stored yet; a failure is an alarm, and the write is tried again."""
        await self._alarm.attempt(self._write_all(), STEP_S_MAX, "writing the audit trail")

    async def _write_all(self) -> None:
        while await self.write():
            continue

    async def write(self) -> bool:
        """Write one batch; return whether there may be more.

        Raises:
            ArchiveError: The database did not do it, or may have done it.

        """
        cluster_id, records = self._cluster_id(), self.trail.unstored(BATCH_MAX)
        if self._store is None or not cluster_id or not records:
            return False
        await self._store.add(cluster_id, records)
        self.trail.stored(records)
        self._alarm.end()
        if self.trail.lost > self._lost:
            lost, self._lost = self.trail.lost - self._lost, self.trail.lost
            log.warning(
                "the audit trail in the database lacks %d records: it could not be written for too"
                " long. The log of this node has them",
                lost,
            )
        return len(records) == BATCH_MAX

    async def ask(self, query: AuditQuery) -> AuditAnswer:
        """Answer a query; without the database, from the memory of this node."""
        if self._store is None:
            return AuditAnswer(page=self.trail.page(query), only_here=NO_DATABASE)
        try:
            async with asyncio.timeout(ANSWER_S_MAX), self._querying:
                await self.write()
                return AuditAnswer(page=await self._store.find(self._cluster_id(), query))
        except TimeoutError:
            why = f"the database had no answer within {ANSWER_S_MAX:.0f} s"
        except ArchiveError as error:
            why = str(error)
        return AuditAnswer(page=self.trail.page(query), only_here=why)
