"""The copy of the audit trail in the database: its writer, and queries of all nodes' records."""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.service.audit.records import AuditPage, AuditQuery, AuditStore
from gorilla.service.audit.trail import AuditTrail
from gorilla.service.background import Alarm, AlarmKind, keep_running, random_jitter
from gorilla.service.errors import ArchiveError, StorageUnavailableError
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

_ALARM: Final = AlarmKind(
    log=log,
    begins="this node can't write the audit trail into the database, everything else goes on",
    ends="this node can write the audit trail again,",
    retry_s_min=1.0,
    retry_s_max=60.0,
)


class AuditAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """An answer of the audit trail."""

    page: AuditPage
    only_here: str = ""
    """The reason why it has only the records of this node since its start; empty: it has all."""


class AuditArchive:
    """The audit trail of all nodes, as far as it is stored."""

    def __init__(
        self,
        store: AuditStore | None,
        trail: AuditTrail,
        cluster_id: Callable[[], str],
        clock: Clock,
        *,
        jitter: Callable[[], float] = random_jitter,
    ) -> None:
        """Write the records of ``trail`` into ``store``.

        Args:
            store: None if there is none; questions are then answered from ``trail``.
            trail: The audit trail of this node.
            cluster_id: Returns the cluster's id; an empty one while it is not formed.
            clock: For the time of an alarm.
            jitter: Returns a number from 0 to 1, so that nodes don't try again all at once.

        """
        self._store = store
        self.trail = trail
        self._cluster_id = cluster_id
        self._alarm = Alarm(_ALARM, clock, jitter)
        self._asking = asyncio.Semaphore(1)
        self._lost = 0
        self._news = asyncio.Event()
        trail.is_stored = store is not None
        trail.on_news = self._news.set

    async def run(self, stop: asyncio.Event) -> None:
        """Write records until ``stop`` is set, and then those that are left."""
        if self._store is None:
            return
        working = asyncio.create_task(keep_running("audit trail", lambda: self._work(stop)))
        try:
            await stop.wait()
            self._news.set()
            await asyncio.wait((working,), timeout=FLUSH_S_MAX)
        finally:
            working.cancel()

    async def _work(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await self._news.wait()
            await _happens(stop, GATHER_S)
            self._news.clear()
            await self.attempt()
            if self._alarm.is_last:
                await _happens(stop, self._alarm.retry_s())
                self._news.set()
        await self.attempt()

    async def attempt(self) -> None:
        """Write what is not stored yet; a failure is an alarm, and the write is tried again."""
        try:
            async with asyncio.timeout(STEP_S_MAX):
                while await self.write():
                    continue
        except TimeoutError:
            self._alarm.add(StorageUnavailableError(f"no answer within {STEP_S_MAX:.0f} s"))
        except ArchiveError as error:
            self._alarm.add(error)
        except Exception as error:
            # A bug here must not end the loop: it is an alarm like any other, and tried again.
            log.exception("writing the audit trail failed")
            self._alarm.add(error)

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

    async def ask(self, question: AuditQuery) -> AuditAnswer:
        """Answer a question; without the database, from the memory of this node."""
        if self._store is None:
            return AuditAnswer(page=self.trail.page(question), only_here=NO_DATABASE)
        try:
            async with asyncio.timeout(ANSWER_S_MAX), self._asking:
                await self.write()
                return AuditAnswer(page=await self._store.find(self._cluster_id(), question))
        except TimeoutError:
            why = f"the database had no answer within {ANSWER_S_MAX:.0f} s"
        except ArchiveError as error:
            why = str(error)
        return AuditAnswer(page=self.trail.page(question), only_here=why)


async def _happens(event: asyncio.Event, within_s: float) -> bool:
    """Wait until ``event`` is set, and return whether it is."""
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(event.wait(), within_s)
    return event.is_set()
