"""Detects locks that need attention, for the dashboard, the command line and alerts.

Only locks that have waiters, remembered hold times or a failed last run are examined, so the cost
does not depend on how many are held. Durations use the cluster time of the last entry, which does
not advance without a majority.
"""

from collections import Counter
from collections.abc import Container, Iterator, Sequence
from enum import StrEnum
from functools import partial
from itertools import chain, islice
from typing import Final

import msgspec

from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.outcomes import FinishedRun, Lease
from gorilla.domain.state.leases import SortedNames
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.table import TableReader
from gorilla.service.errors import GorillaError
from gorilla.service.history.queries import HistoryService
from gorilla.service.history.records import GAP_WAIVED_REASON, HistoryQuery, Hold
from gorilla.service.locks.reads import HOLD_TIMES_PER_LOCK_MAX, LockReader
from gorilla.service.pacing import ScanScheduler
from gorilla.service.ports import Consensus
from gorilla.service.time import EventLoop

PAST_HOLDS_FOR_ESTIMATE_MIN: Final = 3
"""Minimum number of past holds needed to estimate a lock's usual hold duration."""

HOLDS_TO_TRIM_OUTLIERS_MIN: Final = 5
"""Minimum number of past holds for discarding the longest and the shortest as outliers, so that one
hung hold does not mask the next."""

OVERDUE_HOLD_FACTOR: Final = 3
"""A hold is overdue once it lasts this many times the longest usual duration."""

SILENT_HOLDER_TTL_FRACTION: Final = 0.5
"""A holder counts as silent once this fraction of its lease's timeout has passed without an
extension. Clients normally extend after a third of the timeout."""

SWEEP_PAUSE_S: Final = 2.0
SWEEP_PAUSE_PER_STEP_S: Final = 0.2
"""Pause after a sweep, in seconds per step that the sweep took; this limits sweeps to about 1 % of
a CPU. The pause is at least ``SWEEP_PAUSE_S``."""

CONCERNS_PER_SWEEP_MAX: Final = 10_000
"""Maximum number of silent or overdue locks with waiters that one sweep reports."""

WAITERS_CHECKED_MAX: Final = 64
"""Maximum number of waiters at the head of a queue that are examined to find one that needs this
specific lock, rather than any lock of a pool."""

HISTORY_LOOKUPS_MAX: Final = 4
"""Maximum number of locks whose past holds one sweep reads from the history."""

HISTORY_LOOKUP_RETRY_S: Final = 60.0

UsualHoldRange = tuple[int, int]
"""The shortest and the longest usual duration of a lock's holds (milliseconds)."""


class ConcernKind(StrEnum):
    SILENT = "silent"
    """The lock has waiters, and its holder has not extended the lease for a long time."""
    OVERDUE = "overdue"
    """The lock has been held far longer than usual."""
    FAILED = "failed"
    """The last run for a label failed or was lost. A run in progress does not clear this."""


class ConcernSettings(msgspec.Struct, frozen=True, kw_only=True):
    after_ms: int = 60_000
    """Minimum duration before a hold can count as overdue or silent."""
    leader_prefixes: tuple[str, ...] = ()
    """Prefixes of leader-election locks, which are meant to be held indefinitely."""
    alerts_from_prometheus: bool = False
    """Whether jobs need no notifier."""


class QueueSummary(msgspec.Struct, frozen=True):
    """A summary of the waiters for a lock."""

    lock: str
    length: int
    first: Waiter
    any_of: tuple[str, ...] = ()
    """The alternative locks, any one of which would satisfy these waiters."""
    why: str = ""
    """Why the lock is not granted, if nobody holds it."""


class LockConcern(msgspec.Struct, frozen=True, kw_only=True):
    """The reason why a lock needs an operator's attention."""

    kind: ConcernKind
    lock: str
    hold: Lease | FinishedRun
    since_wall_ms: int
    """Time of the last extension (silent), of the grant (overdue) or of the run's end (failed)."""
    length_ms: int = 0
    """Duration of the silence, or of the overdue hold."""
    usual: UsualHoldRange | None = None
    queue: QueueSummary | None = None


def summarise_queue(table: TableReader, lock: str) -> QueueSummary | None:
    waiters = table.waiters.queue(lock)
    return QueueSummary(lock, len(waiters), next(iter(waiters.values()))) if waiters else None


def usual_hold_range(lengths_ms: Sequence[int]) -> UsualHoldRange | None:
    """Return the range of usual hold durations; None if too few holds are known."""
    ordered = sorted(lengths_ms)
    if len(ordered) < PAST_HOLDS_FOR_ESTIMATE_MIN:
        return None
    kept = ordered[1:-1] if len(ordered) >= HOLDS_TO_TRIM_OUTLIERS_MIN else ordered
    return kept[0], kept[-1]


def find_concern(
    table: TableReader, lock: str, usual: UsualHoldRange | None, settings: ConcernSettings
) -> LockConcern | None:
    """Return why ``lock`` needs attention, or None. A holder that blocks others comes first."""
    run = table.results.failed_run(lock)
    is_blocking = _has_blocked_waiter(table, lock)
    concern = None
    if is_blocking or run is None:
        concern = _find_stuck_holder(table, lock, usual, settings, is_blocking=is_blocking)
    if concern is not None or run is None:
        return concern
    queue = summarise_queue(table, lock)
    return LockConcern(
        kind=ConcernKind.FAILED, lock=lock, since_wall_ms=run.wall_ms, hold=run, queue=queue
    )


def _has_blocked_waiter(table: TableReader, lock: str) -> bool:
    """Waiters that accept any lock of a pool are not blocked by the holder of one of its locks."""
    waiters = islice(table.waiters.queue(lock).values(), WAITERS_CHECKED_MAX)
    return not all(waiter.is_any for waiter in waiters)


def _find_stuck_holder(
    table: TableReader,
    lock: str,
    usual: UsualHoldRange | None,
    settings: ConcernSettings,
    *,
    is_blocking: bool,
) -> LockConcern | None:
    holders = table.holders(lock)
    if not holders:
        return None
    found = partial(LockConcern, lock=lock, usual=usual, queue=summarise_queue(table, lock))
    for lease in holders if is_blocking else ():
        if silent_ms := _holder_silence_ms(table, lease, usual, settings):
            since_ms = (table.session_of(lease) or lease).updated_wall_ms
            return found(
                kind=ConcernKind.SILENT, hold=lease, since_wall_ms=since_ms, length_ms=silent_ms
            )
    oldest = holders[0]
    held_ms = table.now_ms - oldest.granted_ms
    if usual is None or lock.startswith(settings.leader_prefixes):
        return None
    if held_ms < max(settings.after_ms, OVERDUE_HOLD_FACTOR * usual[1]):
        return None
    since_ms = oldest.created_wall_ms
    return found(kind=ConcernKind.OVERDUE, hold=oldest, since_wall_ms=since_ms, length_ms=held_ms)


def _holder_silence_ms(
    table: TableReader, lease: Lease, usual_range: UsualHoldRange | None, settings: ConcernSettings
) -> int:
    """Return the time since a holder's last extension, or 0 if it is no cause for concern."""
    kept = table.session_of(lease) or lease
    silent_ms = table.now_ms - (kept.expires_at_ms - deadline_ms(0, kept.ttl_ms))
    if silent_ms < max(settings.after_ms, SILENT_HOLDER_TTL_FRACTION * kept.ttl_ms):
        return 0
    # Many holders request a long timeout and never extend; allow them their usual duration.
    is_never_extended = not lease.session and lease.updated_wall_ms == lease.created_wall_ms
    return (
        0
        if is_never_extended and usual_range is not None and silent_ms <= usual_range[1]
        else silent_ms
    )


class ConcernMonitor:
    """Periodically finds the locks that need attention, and rechecks them on each query.

    Attributes:
        settings: The detection thresholds.

    """

    def __init__(
        self,
        locks: LockReader,
        consensus: Consensus,
        loop: EventLoop,
        settings: ConcernSettings,
        history: HistoryService | None = None,
    ) -> None:
        """Create the monitor; ``history`` supplies past holds that are not in memory."""
        self.settings = settings
        self._locks = locks
        self._consensus = consensus
        self._loop = loop
        self._history = history
        self._steps = ScanScheduler(loop)
        self._found: dict[str, ConcernKind] | None = None
        """The locks with a silent or overdue holder, longest wait first; None until a sweep has run
        on up-to-date state."""
        self._uncontended: list[str] = []
        """The overdue locks that block no waiter, which are not in ``_found``."""
        self._failed = SortedNames([])
        self._recorded: dict[str, tuple[int, list[int]]] = {}
        """For each lock, the fencing token of its oldest current hold, and the past hold durations
        that were loaded from the history during that hold."""
        self._look_up_from_s = 0.0

    @property
    def is_up_to_date(self) -> bool:
        """Whether this node's replica is up to date; stale state would raise false concerns."""
        view = self._consensus.view()
        return view.leader is not None and view.caught_up

    def concern_for(self, lock: str) -> LockConcern | None:
        """Return why ``lock`` needs attention, or None; always None on an outdated node."""
        return self._evaluate_lock(lock) if self.is_up_to_date else None

    def list_concerns(
        self, scope: tuple[str, ...], limit: int
    ) -> tuple[list[LockConcern], int] | None:
        """Return up to ``limit`` concerns under the prefixes ``scope``, and their total number.

        Return None if this node is not up to date.
        """
        if not self.is_up_to_date or self._found is None:
            return None
        stuck = [lock for lock in chain(self._found, self._uncontended) if lock.startswith(scope)]
        failed = (lock for prefix in scope for lock in self._failed.starting_with(prefix, ""))
        first = list(islice(chain(stuck, failed), limit))
        concerns = list(filter(None, map(self._evaluate_lock, first)))
        unlisted = len(stuck) + sum(map(self._failed.count, scope)) - len(first)
        return concerns, len(concerns) + unlisted

    def counts(self) -> dict[ConcernKind, int]:
        """Count the last sweep's concerns by kind; zeros if this node is not up to date.

        A hold that blocks no waiter is left out: alerts must not page for a device in maintenance.
        """
        counted = Counter[ConcernKind]()
        if self._found is not None and self.is_up_to_date:
            counted.update(self._found.values())
            counted[ConcernKind.FAILED] = self._failed.count("")
        return {kind: counted[kind] for kind in ConcernKind}

    async def sweep(self) -> float:
        """Examine every lock that may need attention; return the seconds until the next sweep."""
        if not self.is_up_to_date:
            self._found = None
            return 0.0
        found: dict[str, ConcernKind] = {}
        long_holds: dict[str, int] = {}
        uncontended: list[str] = []
        failed: list[str] = []
        work = chain(
            self._examine_contended_locks(found, long_holds),
            self._find_uncontended_overdue_locks(uncontended, found),
            self._find_locks_with_failed_runs(failed, found),
        )
        steps = await self._steps.run_iterator(work)
        self._found, self._uncontended, self._failed = found, uncontended, SortedNames(failed)
        await self._load_past_holds(long_holds)
        return max(SWEEP_PAUSE_S, steps * SWEEP_PAUSE_PER_STEP_S)

    def _examine_contended_locks(
        self, concern_kinds: dict[str, ConcernKind], long_holds: dict[str, int]
    ) -> Iterator[int]:
        """Fill ``concern_kinds`` with concerns, and ``long_holds``; yield each lock's scan cost."""
        for lock in self._iter_contended_locks():
            table = self._locks.replica.table
            holders = table.holders(lock)
            yield 1 + len(holders)
            is_young = holders and table.now_ms - holders[0].granted_ms < self.settings.after_ms
            if not holders or is_young:
                continue
            if len(long_holds) < CONCERNS_PER_SWEEP_MAX:
                long_holds[lock] = holders[0].fencing_token
            has_room = len(concern_kinds) < CONCERNS_PER_SWEEP_MAX
            concern = (
                self._evaluate_lock(lock) if has_room and _has_blocked_waiter(table, lock) else None
            )
            if concern is not None and concern.kind is not ConcernKind.FAILED:
                concern_kinds[lock] = concern.kind

    def _find_uncontended_overdue_locks(
        self, overdue: list[str], listed: Container[str]
    ) -> Iterator[int]:
        """Fill ``overdue`` with unlisted locks, whose callers may be refused instead of waiting."""
        for lock in self._locks.hold_times.list_locks():
            yield 1
            if lock in listed or not self._locks.replica.table.holders(lock):
                continue
            concern = self._evaluate_lock(lock)
            if concern is not None and concern.kind is ConcernKind.OVERDUE:
                overdue.append(lock)
            yield 1

    def _find_locks_with_failed_runs(
        self, failed: list[str], listed: Container[str]
    ) -> Iterator[int]:
        """Fill ``failed`` with the unlisted locks whose last run failed; yield each lock's cost."""
        for lock in list(self._locks.replica.table.results.failed.starting_with("", "")):
            yield 1
            if lock not in listed:
                failed.append(lock)

    def _iter_contended_locks(self) -> Iterator[str]:
        """Yield each lock with waiters once, and "" for a duplicate or a wait for any lock."""
        table = self._locks.replica.table
        seen: set[str] = set()
        for waiter in table.waiters.copy_waiters():
            for lock in ("",) if waiter.is_any else waiter.locks:
                yield "" if lock in seen else lock
                seen.add(lock)

    def _evaluate_lock(self, lock: str) -> LockConcern | None:
        _, recorded = self._recorded.get(lock, (0, ()))
        lengths_ms = max(self._locks.hold_times.recent_durations_ms(lock), recorded, key=len)
        return find_concern(
            self._locks.replica.table, lock, usual_hold_range(lengths_ms), self.settings
        )

    async def _load_past_holds(self, long_holds: dict[str, int]) -> None:
        """Load past hold durations from the history, once for each hold that may be overdue."""
        self._recorded = {
            lock: known
            for lock, known in self._recorded.items()
            if long_holds.get(lock) == known[0]
        }
        if self._history is None or self._loop.time() < self._look_up_from_s:
            return
        unknown = (
            lock
            for lock in long_holds
            if lock not in self._recorded
            and len(self._locks.hold_times.recent_durations_ms(lock)) < HOLD_TIMES_PER_LOCK_MAX
        )
        for lock in list(islice(unknown, HISTORY_LOOKUPS_MAX)):
            query = HistoryQuery(resource=lock, is_ended=True, limit=HOLD_TIMES_PER_LOCK_MAX)
            try:
                holds = (await self._history.run_query(query)).found.entries
            except GorillaError:
                # The history has its own alarm; detection falls back to the holds that this node
                # has seen.
                self._look_up_from_s = self._loop.time() + HISTORY_LOOKUP_RETRY_S
                return
            lengths_ms = (
                one.held_ms
                for one in holds
                if isinstance(one, Hold) and one.reason != GAP_WAIVED_REASON
            )
            self._recorded[lock] = long_holds[lock], [one for one in lengths_ms if one is not None]
