"""Which locks need a look, and why: the one rule for the page, the command line and the alert.

Only locks that somebody waits for, or whose last run failed, are examined; so the cost does not
depend on how many are held. Lengths are by the cluster time of the last entry, which stands still
without a majority.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from enum import StrEnum
from functools import partial
from itertools import chain, islice
from typing import Final

import msgspec

from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.outcomes import Lease, Run
from gorilla.domain.state.leases import LockNames
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.table import TableReader
from gorilla.service.errors import GorillaError
from gorilla.service.history.queries import HistoryService
from gorilla.service.history.records import GAP_LIFTED, HistoryQuery, Hold
from gorilla.service.locks.reads import HOLDS_REMEMBERED, LockReader
from gorilla.service.pacing import LongReads
from gorilla.service.ports import Consensus
from gorilla.service.time import EventLoop

HOLDS_MIN: Final = 3
"""Earlier holds without which a lock has no usual length."""

TRIMMED_FROM: Final = 5
"""Earlier holds from which the longest and the shortest are left out: one hold that hung must not
hide the next."""

OVERDUE_FACTOR: Final = 3
"""How many times the longest usual length is far longer than usual."""

SILENT_SHARE: Final = 0.5
"""The share of its timeout after which a hold is silent. Clients extend after a third."""

SWEEP_PAUSE_S: Final = 2.0
STEP_PAUSE_S: Final = 0.2
"""Pause after a sweep for each of its steps, if that is longer: a hundredth of a processor."""

FOUND_MAX: Final = 10_000
"""Most silent and overdue locks that a sweep remembers. It remembers every failed run."""

QUEUE_HEAD: Final = 64
"""Waiters of a lock among which one is sought that has no other lock to choose."""

LOOKUPS_MAX: Final = 4
"""Most locks whose earlier holds a sweep reads from the history."""

LOOKUP_RETRY_S: Final = 60.0

Usual = tuple[int, int]
"""The shortest and the longest usual length of a hold (milliseconds)."""


class ConcernKind(StrEnum):
    SILENT = "silent"
    """Somebody waits, and the holder has given no sign of life for long."""
    OVERDUE = "overdue"
    """Somebody waits, and the holder has had it far longer than usual."""
    FAILED = "failed"
    """The last run for a label failed or was lost, and nobody has taken over."""


class ConcernSettings(msgspec.Struct, frozen=True, kw_only=True):
    after_ms: int = 60_000
    """No shorter hold is overdue, and no shorter silence counts."""
    leader_prefixes: tuple[str, ...] = ()
    """Locks that are meant to be held for ever while others wait."""


class Queue(msgspec.Struct, frozen=True):
    """Those who wait for a lock."""

    lock: str
    length: int
    first: Waiter
    any_of: tuple[str, ...] = ()
    """The locks of which each of these waiters takes any one."""


class Concern(msgspec.Struct, frozen=True, kw_only=True):
    """Why a lock needs a look."""

    kind: ConcernKind
    lock: str
    hold: Lease | Run
    since_wall_ms: int
    """The last sign of life, the grant of the hold that is overdue, or the end of the run."""
    length_ms: int = 0
    """Of the silence, or of the hold that is overdue."""
    usual: Usual | None = None
    queue: Queue | None = None


def queue_of(table: TableReader, lock: str) -> Queue | None:
    waiters = table.waiters.queue(lock)
    return Queue(lock, len(waiters), next(iter(waiters.values()))) if waiters else None


def usual_of(lengths_ms: Sequence[int]) -> Usual | None:
    """Return the usual length of a hold; None if too few are known."""
    ordered = sorted(lengths_ms)
    if len(ordered) < HOLDS_MIN:
        return None
    kept = ordered[1:-1] if len(ordered) >= TRIMMED_FROM else ordered
    return kept[0], kept[-1]


def concern_of(
    table: TableReader, lock: str, usual: Usual | None, settings: ConcernSettings
) -> Concern | None:
    """Return why ``lock`` needs a look; None if it does not."""
    holders, waiters = table.holders(lock), table.waiters.queue(lock)
    if not holders:
        run = None if waiters else table.results.failed_run(lock)
        if run is None:
            return None
        return Concern(kind=ConcernKind.FAILED, lock=lock, since_wall_ms=run.wall_ms, hold=run)
    # A device is taken out of a pool by holding its lock; that stops nobody who takes any of them.
    if all(waiter.is_any for waiter in islice(waiters.values(), QUEUE_HEAD)):
        return None
    found = partial(Concern, lock=lock, usual=usual, queue=queue_of(table, lock))
    for lease in holders:
        if silent_ms := _silent_ms(table, lease, usual, settings):
            since_ms = (table.session_of(lease) or lease).updated_wall_ms
            return found(
                kind=ConcernKind.SILENT, hold=lease, since_wall_ms=since_ms, length_ms=silent_ms
            )
    oldest = holders[0]
    held_ms = table.now_ms - oldest.granted_ms
    if usual is None or lock.startswith(settings.leader_prefixes):
        return None
    if held_ms < max(settings.after_ms, OVERDUE_FACTOR * usual[1]):
        return None
    since_ms = oldest.created_wall_ms
    return found(kind=ConcernKind.OVERDUE, hold=oldest, since_wall_ms=since_ms, length_ms=held_ms)


def _silent_ms(
    table: TableReader, lease: Lease, usual: Usual | None, settings: ConcernSettings
) -> int:
    """Return for how long a holder has been silent; 0 if that is no cause for concern."""
    kept = table.session_of(lease) or lease
    silent_ms = table.now_ms - (kept.expires_at_ms - deadline_ms(0, kept.ttl_ms))
    if silent_ms < max(settings.after_ms, SILENT_SHARE * kept.ttl_ms):
        return 0
    # Many ask for enough time and never extend. They are at work for as long as it usually takes.
    is_never_extended = not lease.session and lease.updated_wall_ms == lease.created_wall_ms
    return 0 if is_never_extended and usual is not None and silent_ms <= usual[1] else silent_ms


class ConcernWatch:
    """Finds the locks that need a look, again and again, and answers with what is true now.

    Attributes:
        settings: The bounds of the rule.

    """

    def __init__(
        self,
        locks: LockReader,
        consensus: Consensus,
        loop: EventLoop,
        settings: ConcernSettings,
        history: HistoryService | None = None,
    ) -> None:
        """``history`` knows the holds that this node has not seen, or has forgotten."""
        self.settings = settings
        self._locks = locks
        self._consensus = consensus
        self._loop = loop
        self._history = history
        self._steps = LongReads(loop)
        self._found: dict[str, ConcernKind] | None = None
        """The locks with waiters, by the longest wait. None until a sweep could tell."""
        self._failed = LockNames([])
        self._recorded: dict[str, tuple[int, list[int]]] = {}
        """By lock: the fencing token of its first holder, and the lengths in the history then."""
        self._look_up_from_s = 0.0

    @property
    def can_tell(self) -> bool:
        """Whether this node's state is current. Otherwise, no holder can be blamed."""
        view = self._consensus.view()
        return view.leader is not None and view.caught_up

    def of(self, lock: str) -> Concern | None:
        """Return why ``lock`` needs a look; None if it does not, or this node can't tell."""
        return self._judge(lock) if self.can_tell else None

    def listed(self, scope: tuple[str, ...], limit: int) -> tuple[list[Concern], int] | None:
        """Return the first concerns of locks with one of some prefixes, and how many there are.

        None: this node can't tell.
        """
        if not self.can_tell or self._found is None:
            return None
        waited_for = [lock for lock in self._found if lock.startswith(scope)]
        failed = (lock for prefix in scope for lock in self._failed.starting_with(prefix, ""))
        first = list(islice(chain(waited_for, failed), limit))
        concerns = list(filter(None, map(self._judge, first)))
        unlisted = len(waited_for) + sum(map(self._failed.count, scope)) - len(first)
        return concerns, len(concerns) + unlisted

    def counts(self) -> dict[ConcernKind, int]:
        """Return how many locks the last sweep found, by kind; 0 if this node can't tell."""
        counted = Counter[ConcernKind]()
        if self._found is not None and self.can_tell:
            counted.update(self._found.values())
            counted[ConcernKind.FAILED] = self._failed.count("")
        return {kind: counted[kind] for kind in ConcernKind}

    async def sweep(self) -> float:
        """Examine every lock that may need a look; return the pause until the next time."""
        if not self.can_tell:
            self._found = None
            return 0.0
        found: dict[str, ConcernKind] = {}
        old: dict[str, int] = {}
        failed: list[str] = []
        work = chain(self._examine(found, old), self._find_failed(failed))
        steps = await self._steps.exhaust(work)
        self._found, self._failed = found, LockNames(failed)
        await self._look_up(old)
        return max(SWEEP_PAUSE_S, steps * STEP_PAUSE_S)

    def _examine(self, found: dict[str, ConcernKind], old: dict[str, int]) -> Iterator[int]:
        """Fill in the concerns, and the holds that may be overdue; yield amounts of work."""
        for lock in self._candidates():
            table = self._locks.replica.table
            holders = table.holders(lock)
            yield 1 + len(holders)
            is_young = holders and table.now_ms - holders[0].granted_ms < self.settings.after_ms
            if not holders or is_young:
                continue
            if len(old) < FOUND_MAX:
                old[lock] = holders[0].fencing_token
            if len(found) < FOUND_MAX and (concern := self._judge(lock)):
                found[lock] = concern.kind

    def _find_failed(self, failed: list[str]) -> Iterator[int]:
        """Fill in the failed locks that nobody has taken over, in order; yield amounts of work."""
        table = self._locks.replica.table
        for lock in list(table.results.failed.starting_with("", "")):
            yield 1
            if not table.holders(lock) and not table.waiters.queue(lock):
                failed.append(lock)

    def _candidates(self) -> Iterator[str]:
        """Yield each lock with waiters once, and an empty name for each that is skipped."""
        table = self._locks.replica.table
        seen: set[str] = set()
        for waiter in table.waiters.copy_waiters():
            for lock in ("",) if waiter.is_any else waiter.locks:
                yield "" if lock in seen else lock
                seen.add(lock)

    def _judge(self, lock: str) -> Concern | None:
        _, recorded = self._recorded.get(lock, (0, ()))
        lengths_ms = max(self._locks.hold_times.lengths_ms(lock), recorded, key=len)
        return concern_of(self._locks.replica.table, lock, usual_of(lengths_ms), self.settings)

    async def _look_up(self, old: dict[str, int]) -> None:
        """Read earlier holds from the history, once for each hold that may be overdue."""
        self._recorded = {
            lock: known for lock, known in self._recorded.items() if old.get(lock) == known[0]
        }
        if self._history is None or self._loop.time() < self._look_up_from_s:
            return
        unknown = (
            lock
            for lock in old
            if lock not in self._recorded
            and len(self._locks.hold_times.lengths_ms(lock)) < HOLDS_REMEMBERED
        )
        for lock in list(islice(unknown, LOOKUPS_MAX)):
            query = HistoryQuery(resource=lock, is_ended=True, limit=HOLDS_REMEMBERED)
            try:
                holds = (await self._history.ask(query)).found.entries
            except GorillaError:
                # The history has its own alarm, and the rule works with what this node has seen.
                self._look_up_from_s = self._loop.time() + LOOKUP_RETRY_S
                return
            lengths_ms = (
                one.held_ms for one in holds if isinstance(one, Hold) and one.reason != GAP_LIFTED
            )
            self._recorded[lock] = old[lock], [one for one in lengths_ms if one is not None]
