"""Statistics of the held locks, and text search among them.

Both read the node's own state, so they also work without a majority.
"""

import asyncio
import re
import sys
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from heapq import nsmallest
from itertools import islice, pairwise
from math import inf
from typing import Final, Generic, TypeGuard, TypeVar

import msgspec

from gorilla.domain.commands import EXCLUSIVE
from gorilla.domain.events import (
    Acquired,
    Event,
    Expired,
    ForceReleasedEvent,
    LeftEvent,
    LockEvent,
    MembersChanged,
    QueuedEvent,
    ReleasedEvent,
)
from gorilla.domain.holders import HOLDER_PART_SEPARATOR, owner_of
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.leases import PARTITION_COUNT
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.table import TableReader
from gorilla.service.access.rights import intersect_prefixes
from gorilla.service.background import wait_for_event
from gorilla.service.errors import OverloadedError
from gorilla.service.jobs.monitor import JobMonitor
from gorilla.service.locks._unheld_queues import list_unheld_queues
from gorilla.service.locks.abnormal_ends import AbnormalEnd, RecentAbnormalEnds
from gorilla.service.locks.concerns import SWEEP_PAUSE_S, ConcernMonitor, LockConcern, QueueSummary
from gorilla.service.locks.prefixes import NAME_SEGMENT_PATTERN, top_level_prefix
from gorilla.service.locks.reads import LeaseView
from gorilla.service.locks.service import LockService
from gorilla.service.locks.spellings import SpellingMonitor
from gorilla.service.pacing import LEASES_PER_STEP, ScanScheduler
from gorilla.service.ports import EventSource
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica
from gorilla.service.time import EventLoop
from gorilla.wire.fields import NAME_CHARS_MAX
from gorilla.wire.names import to_nfc, unicode_spellings

K = TypeVar("K", bound=Hashable)

Rank = tuple[int, str]
"""A unique sort key in a ranking; smaller ranks come first."""

RANKING_LIMIT_MAX: Final = 100
"""Maximum number of entries that a caller can request from a ranking (a top-N list)."""

RANKING_SIZE_MIN: Final = 4_000
"""Minimum number of entries that each ranking retains: enough to absorb many removals."""

_AFTER_PREFIX_SENTINEL: Final = chr(sys.maxunicode) * NAME_CHARS_MAX
"""Appended to a prefix, this sorts after every name that has the prefix."""

CACHED_SCOPES_MAX: Final = 32
"""Maximum number of prefix sets with cached statistics. Callers that may see different prefixes
need separate statistics."""

RANKING_LIMIT_DEFAULT: Final = 20

NAMES_EXAMINED_MAX: Final = 1_000
"""Maximum number of names examined for one page of prefixes: a few milliseconds of work."""

WAITERS_EXAMINED_MAX: Final = 50_000
"""Maximum number of waiters examined for an overview's queues: a few milliseconds of work."""

SCAN_TIMEOUT_S: Final = 5.0
"""Timeout of a scan over all locks (seconds)."""

_CHARS_PER_SCAN_COST_UNIT: Final = 8

LeaseOrWaiter = TypeVar("LeaseOrWaiter", Lease, Waiter)


class LockOverview(msgspec.Struct, frozen=True, kw_only=True):
    """Statistics of the held locks, with top lists such as most waited for and longest held."""

    locks: int
    holds: int
    """Number of holds; at least ``locks``, because a shared or counted lock can have several."""
    waiting: int
    """Number of waiting requests; a request for several locks counts once."""
    as_of_wall_ms: int
    most_waited: tuple[LeaseView, ...]
    """The oldest hold of each lock in the ranking by number of waiters."""
    held_longest: tuple[LeaseView, ...]
    prefixes: tuple[tuple[str, int], ...]
    """Top-level prefixes, each with its number of held locks."""
    queues: tuple[QueueSummary, ...]
    """The wait queues of the locks in ``most_waited``. A wait for any one of several locks is
    listed only once."""
    unheld_queues: tuple[QueueSummary, ...]
    leaders: tuple[tuple[str, int], ...]
    """The leader-election prefixes, each with its number of held locks."""
    concerns: tuple[list[LockConcern], int] | None
    """The first locks that need attention and the total number of such locks, or None if this node
    is not up to date."""
    abnormal_ends: list[AbnormalEnd]
    abnormal_ends_since_wall_ms: int | None


class SearchResult(msgspec.Struct, frozen=True, kw_only=True):
    leases: tuple[LeaseView, ...]
    """Sorted by lock name."""
    is_complete: bool
    """Whether ``leases`` contains every match."""


class FreeLockCounter:
    """Incrementally counts the recently used locks under some prefixes that can be acquired now.

    Attributes:
        first_names: The first ``limit`` free locks, sorted by name.
        by_prefix: Number of free locks per prefix one level down; locks without such a prefix are
            counted under "".
        reserved: Number of locks that have no holder but would not be granted to a new request.

    """

    def __init__(
        self, replica: LockReplica, prefix: str, limit: int, scope: tuple[str, ...], now_ms: int
    ) -> None:
        self._replica = replica
        self._limit = limit
        self._scope = scope
        self._now_ms = now_ms
        depth = len(NAME_SEGMENT_PATTERN.findall(prefix)) + 1
        self._next_prefix = re.compile(f"(?:{NAME_SEGMENT_PATTERN.pattern}){{{depth}}}|")
        self._pending: list[str] | None = None
        self.first_names: list[str] = []
        self.by_prefix = Counter[str]()
        self.reserved = 0

    def step(self) -> bool:
        """Examine the next chunk of names; return whether all have been examined."""
        table = self._replica.table
        if self._pending is None:
            self._pending = table.recently_freed_locks()
        names = [name for name in self._pending[-LEASES_PER_STEP:] if name.startswith(self._scope)]
        del self._pending[-LEASES_PER_STEP:]
        unheld = [name for name in names if not table.holders(name)]
        free = [name for name in unheld if self._is_grantable(table, name)]
        self.reserved += len(unheld) - len(free)
        self.first_names = sorted(self.first_names + free)[: self._limit]
        self.by_prefix.update(found[0] for found in map(self._next_prefix.match, free) if found)
        return not self._pending

    def _is_grantable(self, table: TableReader, lock: str) -> bool:
        blocked_until_ms = table.cooling_until_ms(lock)
        if table.hold_until_ms:
            restored_ms = table.hold_until_ms + table.policy_of(lock).lock_delay_ms
            blocked_until_ms = max(blocked_until_ms, restored_ms)
        return blocked_until_ms <= self._now_ms and lock not in table.waiters.queues

    def count_held(self, prefix: str) -> int:
        """Return the number of held locks of the scope that begin with ``prefix``."""
        return sum(
            map(self._replica.table.count_held_locks, intersect_prefixes([prefix], self._scope))
        )


class Ranking(Generic[K]):
    """A top-N list of the keys with the smallest ranks; callers must report each rank change.

    The ranking retains more entries than any caller requests, so it rarely needs a rebuild.
    """

    def __init__(self, size_min: int) -> None:
        """Create an empty ranking that retains at least the top ``size_min`` keys."""
        self._kept = size_min
        self._ranks: dict[K, Rank] = {}
        self._end: Rank | None = None
        """The cutoff: every key with a smaller rank is present. None if no key was left out."""

    @property
    def is_complete(self) -> bool:
        """Whether the ranking contains every key, because it was never truncated."""
        return self._end is None

    @property
    def cutoff(self) -> float:
        """The numeric part of the rank cutoff; ``put`` retains no key that ranks above it."""
        return inf if self._end is None else self._end[0]

    def __len__(self) -> int:
        return len(self._ranks)

    def put(self, key: K, rank: Rank) -> None:
        if self._end is not None and rank >= self._end:
            self._ranks.pop(key, None)
            return
        self._ranks[key] = rank
        if len(self._ranks) >= 2 * self._kept:
            self._truncate()

    def drop(self, key: K) -> None:
        self._ranks.pop(key, None)

    def first(self, count: int, excluded_prefixes: tuple[str, ...] = ()) -> list[Rank]:
        """Return the ``count`` smallest ranks, or all retained ranks if there are fewer.

        Names that begin with one of ``excluded_prefixes`` are left out.
        """
        ranks: Iterable[Rank] = self._ranks.values()
        if excluded_prefixes:
            ranks = (rank for rank in ranks if not rank[1].startswith(excluded_prefixes))
        return nsmallest(count, ranks)

    def _truncate(self) -> None:
        end = self._end = sorted(self._ranks.values())[self._kept]
        self._ranks = {key: rank for key, rank in self._ranks.items() if rank < end}


class OverviewStatistics:
    """Incrementally maintained statistics of the locks under a set of prefixes.

    The statistics are built from the lock table once, and then updated from events, but only on
    demand. An event only says which lock to re-examine, so the results depend on the table alone,
    and re-examining a lock too often is harmless.

    Attributes:
        locks_waited_for: Held locks by the number of their waiters, as ``(-waiters, lock)``.
        unheld_waited_for: The same for the locks that nobody holds.
        holds: Holds by their age, as ``(fencing token, lock)``.
        prefixes: Top-level prefixes by their number of held locks, as ``(-locks, prefix)``.

    """

    def __init__(self, replica: LockReplica, events: EventSource, scope: tuple[str, ...]) -> None:
        """Track the locks of ``replica`` under the prefixes ``scope``, using its ``events``."""
        self._replica = replica
        self._events = events
        self._scope = scope
        self._start_rebuild()

    def _start_rebuild(self) -> None:
        self.locks_waited_for = Ranking[str](RANKING_SIZE_MIN)
        self.unheld_waited_for = Ranking[str](RANKING_SIZE_MIN)
        self.holds = Ranking[int](RANKING_SIZE_MIN)
        self.prefixes = Ranking[str](RANKING_SIZE_MIN)
        self._more_holders: dict[str, int] = {}
        """The number of additional holders of each lock that has more than one holder."""
        self._waits: set[int] = set()
        self._number = self._events.last_number
        self._scopes = list(self._scope)
        """The prefixes of the scope that have not been scanned completely."""
        self._after = ""
        self._part = 0
        self._waiters = self._table.waiters.copy_waiters()
        self._phases = [self._scan_waiters, self._scan_names]
        """Stack of the remaining phases of the initial scan; each returns whether it is done."""
        if self._covers_all_locks:
            self._phases.append(self._scan_table_partitions)

    @property
    def held_lock_count(self) -> int:
        return sum(map(self._table.count_held_locks, self._scope))

    @property
    def hold_count(self) -> int:
        return self.held_lock_count + sum(self._more_holders.values())

    @property
    def waiter_count(self) -> int:
        """Number of waiting requests."""
        return len(self._waits)

    @property
    def _table(self) -> TableReader:
        return self._replica.table

    def step(self) -> bool:
        """Do one chunk of work; return whether the statistics are now up to date."""
        if self._needs_rebuild():
            self._start_rebuild()
        events = self._events.after(self._number, LEASES_PER_STEP)
        if events:
            self._apply_events(events)
            return len(events) < LEASES_PER_STEP and self.is_built and not self._needs_rebuild()
        if self._phases and self._phases[-1]():
            self._phases.pop()
        return self.is_built and not self._needs_rebuild()

    @property
    def is_built(self) -> bool:
        """Whether the initial scan of all locks and waits is complete."""
        return not self._phases

    @property
    def _covers_all_locks(self) -> bool:
        return self._scope == ("",)

    def _needs_rebuild(self) -> bool:
        """Return whether a rebuild is needed: events were missed, or a ranking is too short."""
        if self._events.first_number > self._number + 1:
            return True
        rankings = (self.locks_waited_for, self.unheld_waited_for, self.holds, self.prefixes)
        return self.is_built and any(
            len(ranking) < RANKING_LIMIT_MAX and not ranking.is_complete for ranking in rankings
        )

    # The first scan

    def _scan_table_partitions(self) -> bool:
        leases: list[Lease] = []
        while self._part < PARTITION_COUNT and len(leases) < 2 * LEASES_PER_STEP:
            leases += self._table.partition_leases(self._part)
            self._part += 1
        self._scan_leases(leases)
        return self._part == PARTITION_COUNT

    def _scan_names(self) -> bool:
        if not self._scopes:
            return True
        # A step can cover more names if it does not also scan their leases.
        most = 4 * LEASES_PER_STEP if self._covers_all_locks else LEASES_PER_STEP
        names = self._table.held_lock_names(self._scopes[0], self._after, most)
        self._scan_top_prefixes(names)
        if not self._covers_all_locks:
            self._scan_leases(lease for name in names for lease in self._table.holders(name))
        if len(names) < most:
            del self._scopes[0]
            self._after = ""
        else:
            self._after = names[-1]
        return not self._scopes

    def _scan_top_prefixes(self, names: Sequence[str]) -> None:
        """Count locks by top-level prefix; ``names`` are consecutive in the table."""
        prefix, starts = "", []
        for place, name in enumerate(names):
            if not prefix or not name.startswith(prefix):
                prefix = top_level_prefix(name)
                starts.append((place, prefix))
        for (start, prefix), (end, _) in pairwise([*starts, (len(names), "")]):
            if start:
                self._rank_top_prefix(prefix, end - start)
            else:
                # This prefix may have more locks before these names, or elsewhere in the scope.
                self._count_locks(prefix)

    def _scan_leases(self, leases: Iterable[Lease]) -> None:
        cutoff = self.holds.cutoff
        for lease in leases:
            token = lease.fencing_token
            if token <= cutoff:
                self.holds.put(token, (token, lease.lock))
            if lease.slots != EXCLUSIVE:
                self._count_holders(lease.lock)

    def _scan_waiters(self) -> bool:
        for waiter in _pop_chunk(self._waiters)[::-1]:
            for lock in filter(self._is_in_scope, waiter.locks):
                self._refresh_wait(waiter.ticket)
                self._count_waiters(lock)
        return not self._waiters

    # Incremental updates

    def _apply_events(self, events: Sequence[Event]) -> None:
        changed = dict.fromkeys(event.lock for event in events if self._track_event(event))
        for lock in changed:
            self._count_holders(lock)
            self._count_waiters(lock)
        for prefix in dict.fromkeys(map(top_level_prefix, changed)):
            self._count_locks(prefix)
        self._number = events[-1].number

    def _track_event(self, event: Event) -> TypeGuard[LockEvent]:
        """Track a hold or wait that began or ended; return whether its lock needs a recount."""
        if isinstance(event, MembersChanged) or not self._is_in_scope(event.lock):
            return False
        match event:
            case Acquired():
                self.holds.put(event.fencing_token, (event.fencing_token, event.lock))
                self._refresh_wait(event.ticket)
            case ReleasedEvent() | Expired() | ForceReleasedEvent():
                self.holds.drop(event.fencing_token)
            case QueuedEvent() | LeftEvent():
                self._refresh_wait(event.ticket)
            case _:
                return False
        return True

    def _is_in_scope(self, lock: str) -> bool:
        return lock.startswith(self._scope)

    def _refresh_wait(self, ticket: int) -> None:
        if self._table.waiters.get(ticket) is None:
            self._waits.discard(ticket)
        else:
            self._waits.add(ticket)

    def _count_holders(self, lock: str) -> None:
        holders = len(self._table.holders(lock))
        if holders > 1:
            self._more_holders[lock] = holders - 1
        else:
            self._more_holders.pop(lock, None)

    def _count_waiters(self, lock: str) -> None:
        waiting = len(self._table.waiters.queue(lock))
        self.locks_waited_for.drop(lock)
        self.unheld_waited_for.drop(lock)
        if waiting:
            ranking = self.locks_waited_for if self._table.holders(lock) else self.unheld_waited_for
            ranking.put(lock, (-waiting, lock))

    def _count_locks(self, prefix: str) -> None:
        if not prefix:
            return
        # The scope may be narrower than the top-level prefix.
        is_whole = prefix.startswith(self._scope)
        parts = [prefix] if is_whole else [one for one in self._scope if one.startswith(prefix)]
        self._rank_top_prefix(prefix, sum(map(self._table.count_held_locks, parts)))

    def _rank_top_prefix(self, prefix: str, locks: int) -> None:
        if prefix and locks:
            self.prefixes.put(prefix, (-locks, prefix))
        else:
            self.prefixes.drop(prefix)


class LockSearch:
    """An incremental search for holds whose lock name, owner or reason contains a text.

    A lock also matches if the owner or reason of one of its waiters contains the text.

    Attributes:
        is_complete: Whether every match was found.

    """

    def __init__(self, replica: LockReplica, text: str, limit: int, scope: tuple[str, ...]) -> None:
        """Search under the prefixes ``scope`` for ``text``, a single line, ignoring case."""
        self._replica = replica
        self._text = _casefold(text)
        self._limit = limit
        self._scope = scope
        self._parts = list(scope)
        self._after = ""
        self._page: list[Lease] = []
        """The holds to examine next, in reverse order."""
        self._waiters: list[Waiter] | None = None
        """The waiters still to examine; None until all holds have been examined."""
        self._found: dict[int, Lease] = {}
        """The matching holds, by fencing token."""
        self.is_complete = False

    def step(self) -> bool:
        """Examine the next chunk of holds or waiters; return whether the search is finished."""
        if self._page or self._parts:
            self._scan_holds()
        elif self._waiters is None:
            self._waiters = self._replica.table.waiters.copy_waiters()
        else:
            self._scan_waiters(self._waiters)
        self.is_complete = self._waiters == [] and len(self._found) <= self._limit
        return self.is_complete or len(self._found) > self._limit

    @property
    def matching_leases(self) -> list[Lease]:
        """The current leases of the matching holds that still exist."""
        table = self._replica.table
        tokens = dict.fromkeys([*self._found][: self._limit])
        locks = sorted({self._found[token].lock for token in tokens})
        holders = (lease for lock in locks for lease in table.holders(lock))
        return [lease for lease in holders if lease.fencing_token in tokens]

    def _scan_holds(self) -> None:
        if not self._page:
            self._page = self._replica.table.leases(self._parts[0], self._after, LEASES_PER_STEP)[
                ::-1
            ]
            if len(self._page) < LEASES_PER_STEP:
                del self._parts[0]
                self._after = ""
            else:
                self._after = self._page[0].lock
        matching = [lease for lease in _pop_chunk(self._page) if self._matches(lease, lease.lock)]
        self._found |= {lease.fencing_token: lease for lease in matching}

    def _scan_waiters(self, waiters: list[Waiter]) -> None:
        for waiter in filter(self._matches, _pop_chunk(waiters)[::-1]):
            locks_in_scope = [lock for lock in waiter.locks if lock.startswith(self._scope)]
            first = (self._replica.table.lease(lock) for lock in locks_in_scope)
            self._found |= {lease.fencing_token: lease for lease in first if lease is not None}

    def _matches(self, item: Lease | Waiter, lock: str = "") -> bool:
        owner = owner_of(item.holder) if HOLDER_PART_SEPARATOR in item.holder else item.holder
        return self._text in _casefold(f"{lock}\n{owner}\n{item.reason}")


class OverviewService:
    def __init__(
        self,
        locks: LockService,
        reads: ReadBarrier,
        events: EventSource,
        loop: EventLoop,
        concerns: ConcernMonitor,
    ) -> None:
        self.concerns = concerns
        self.jobs = JobMonitor(
            locks.replica,
            reads,
            locks.job_clock,
            loop,
            lambda: concerns.is_up_to_date,
            needs_notifiers=not concerns.settings.alerts_from_prometheus,
        )
        self.spellings = SpellingMonitor(locks.replica, loop)
        self._abnormal_ends = RecentAbnormalEnds(events)
        self._locks = locks
        self._reads = reads
        self._events = events
        self._loop = loop
        self._scans = ScanScheduler(loop)
        self._statistics: OrderedDict[tuple[str, ...], OverviewStatistics] = OrderedDict()

    async def run(self, stop: asyncio.Event) -> None:
        """Track abnormal ends, concerns, job states and spellings until ``stop`` is set."""
        sweep_at_s = 0.0
        while not await wait_for_event(stop, SWEEP_PAUSE_S):
            self._abnormal_ends.catch_up()
            if self._loop.time() >= sweep_at_s:
                pause_s = max(await self.concerns.sweep(), await self.jobs.sweep())
                sweep_at_s = self._loop.time() + pause_s
            if self.concerns.is_up_to_date:
                await self.spellings.sweep_if_due()

    async def overview(
        self,
        *,
        prefix: str = "",
        limit: int = RANKING_LIMIT_DEFAULT,
        visible_prefixes: tuple[str, ...] | None = None,
        with_leaders: bool = True,
    ) -> LockOverview:
        """Return the overview of the locks that start with ``prefix``.

        If no statistics are cached for these locks, or they are outdated, this scans all of the
        locks.

        Args:
            prefix: The prefix of the lock names.
            limit: Maximum length of each list.
            visible_prefixes: As in :meth:`LockReader.list`.
            with_leaders: Whether the top lists include leader-election locks.

        Raises:
            StartingError: This node has no state yet.
            OverloadedError: The scan did not finish in time; the next call resumes it.

        """
        scope = _visible_scope(prefix, visible_prefixes)
        statistics = self._get_statistics(scope)
        until_s = self._loop.time() + SCAN_TIMEOUT_S
        await self._scans.run_steps(lambda: statistics.step() or self._loop.time() >= until_s)
        if not statistics.is_built:
            raise OverloadedError("this node is still counting its locks for the overview")
        now_ms, age_ms = await self._reads.read_time(stale=True)
        table = self._locks.replica.table
        led = intersect_prefixes(self.concerns.settings.leader_prefixes, scope)
        leaders = {one: count for one in led if (count := table.count_held_locks(one))}
        without = () if with_leaders else tuple(leaders)
        queued = (
            lock for _, lock in statistics.locks_waited_for.first(NAMES_EXAMINED_MAX, without)
        )
        queues = tuple(islice(_distinct_queues(table, queued, visible_prefixes), limit))
        waited_for = map(table.holders, dict.fromkeys(queue.lock for queue in queues))
        unheld = (lock for _, lock in statistics.unheld_waited_for.first(NAMES_EXAMINED_MAX))
        oldest = map(self._find_ranked_lease, statistics.holds.first(limit, without))
        return LockOverview(
            locks=statistics.held_lock_count,
            holds=statistics.hold_count,
            waiting=statistics.waiter_count,
            as_of_wall_ms=now_ms + table.wall_offset_ms - (age_ms or 0),
            most_waited=self._locks.listed_views((held[0] for held in waited_for if held), now_ms),
            held_longest=self._locks.listed_views(filter(None, oldest), now_ms),
            prefixes=tuple((name, -count) for count, name in statistics.prefixes.first(limit)),
            queues=queues,
            unheld_queues=tuple(islice(list_unheld_queues(table, unheld, scope, now_ms), limit)),
            leaders=tuple(leaders.items()),
            concerns=self.concerns.list_concerns(scope, limit),
            abnormal_ends=self._abnormal_ends.latest(scope, limit),
            abnormal_ends_since_wall_ms=self._abnormal_ends.complete_since_wall_ms(
                scope, now_ms + table.wall_offset_ms
            ),
        )

    async def prefixes(
        self, prefix: str, *, after: str, limit: int, visible_prefixes: tuple[str, ...] | None
    ) -> tuple[list[tuple[str, int]], str | None]:
        """Return a page of the child prefixes of ``prefix`` with their lock counts, and a cursor.

        This jumps from one prefix to the next, so it does not matter how many locks each has.

        Raises:
            StartingError: This node has no state yet.

        """
        await self._reads.read_time(stale=True)
        table, scope = self._locks.replica.table, _visible_scope(prefix, visible_prefixes)
        depth = len(NAME_SEGMENT_PATTERN.findall(prefix))
        found: list[tuple[str, int]] = []
        if len(NAME_SEGMENT_PATTERN.findall(after)) > depth:
            after += _AFTER_PREFIX_SENTINEL
        for _ in range(NAMES_EXAMINED_MAX):
            name = next(
                (name for part in scope for name in table.held_lock_names(part, after, 1)), None
            )
            if name is None:
                return found, None
            steps = NAME_SEGMENT_PATTERN.findall(name)
            if len(steps) <= depth:
                after = name
                continue
            if len(found) == limit:
                break
            below = "".join(steps[: depth + 1])
            found.append(
                (below, sum(map(table.count_held_locks, intersect_prefixes([below], scope))))
            )
            after = below + _AFTER_PREFIX_SENTINEL
        return found, after.removesuffix(_AFTER_PREFIX_SENTINEL)

    async def free_locks(
        self, prefix: str, *, limit: int, visible_prefixes: tuple[str, ...] | None
    ) -> FreeLockCounter:
        """Return the free locks under ``prefix`` whose names are still in the lock table.

        Raises:
            StartingError: This node has no state yet.

        """
        now_ms, _ = await self._reads.read_time(stale=True)
        found = FreeLockCounter(
            self._locks.replica, prefix, limit, _visible_scope(prefix, visible_prefixes), now_ms
        )
        await self._scans.run_steps(found.step)
        return found

    async def search(
        self,
        text: str,
        *,
        limit: int = 100,
        visible_prefixes: tuple[str, ...] | None = None,
        is_gone: Callable[[], bool] = lambda: False,
    ) -> SearchResult:
        """Return the holds whose lock name, owner or reason contains ``text``, ignoring case.

        The owners and reasons of a lock's waiters are searched too.

        Args:
            text: The text to search for.
            limit: Maximum number of holds to return.
            visible_prefixes: As in :meth:`LockReader.list`.
            is_gone: Returns whether the caller has disconnected; the search then stops.

        Raises:
            StartingError: This node has no state yet.

        """
        search = LockSearch(self._locks.replica, text, limit, _visible_scope("", visible_prefixes))
        until_s = self._loop.time() + SCAN_TIMEOUT_S
        await self._scans.run_steps(
            lambda: search.step() or is_gone() or self._loop.time() >= until_s
        )
        now_ms, _ = await self._reads.read_time(stale=True)
        return SearchResult(
            leases=self._locks.listed_views(search.matching_leases, now_ms),
            is_complete=search.is_complete,
        )

    def _get_statistics(self, scope: tuple[str, ...]) -> OverviewStatistics:
        statistics = self._statistics.pop(scope, None)
        if statistics is None:
            statistics = OverviewStatistics(self._locks.replica, self._events, scope)
        self._statistics[scope] = statistics
        if len(self._statistics) > CACHED_SCOPES_MAX:
            self._statistics.popitem(last=False)
        return statistics

    def _find_ranked_lease(self, rank: Rank) -> Lease | None:
        token, lock = rank
        holders = self._locks.replica.table.holders(lock)
        return next((lease for lease in holders if lease.fencing_token == token), None)


def _pop_chunk(items: list[LeaseOrWaiter]) -> list[LeaseOrWaiter]:
    """Pop and return as many holds or waits from the end of ``items`` as fit in one scan step.

    A wait costs one unit per lock, and text that may need normalising costs by its length.
    """
    taken, work = [], 0
    while items and work < LEASES_PER_STEP:
        taken.append(one := items.pop())
        work += len(getattr(one, "locks", ())) or 1
        if not (one.holder.isascii() and one.reason.isascii()):
            work += (len(one.holder) + len(one.reason)) // _CHARS_PER_SCAN_COST_UNIT
    return taken


def _distinct_queues(
    table: TableReader, locks: Iterable[str], visible_prefixes: tuple[str, ...] | None
) -> Iterator[QueueSummary]:
    """Yield the queues of ``locks``; a wait for any of several locks appears in only one queue.

    Any-of waits for the same set of locks form their own queue, at the first such lock in
    ``locks``.
    """
    listed: set[int] = set()
    visible = ("",) if visible_prefixes is None else visible_prefixes
    passed = 0
    for lock in locks:
        queue = table.waiters.queue(lock)
        by_choice: dict[frozenset[str], list[Waiter]] = {}
        for ticket in sorted(queue.keys() - listed):
            waiter = queue[ticket]
            choice = frozenset(waiter.locks if waiter.is_any else ())
            by_choice.setdefault(choice, []).append(waiter)
            if choice:
                listed.add(ticket)
        for choice, waiters in by_choice.items():
            any_of = sorted(name for name in choice if name.startswith(visible))
            yield QueueSummary(lock, len(waiters), waiters[0], tuple(any_of))
        passed += len(queue)
        if passed > WAITERS_EXAMINED_MAX:
            return


def _casefold(text: str) -> str:
    return to_nfc(text).casefold()


def _visible_scope(prefix: str, visible_prefixes: tuple[str, ...] | None) -> tuple[str, ...]:
    """Return the sorted prefixes to scan: the part of ``prefix`` that the caller may see."""
    return tuple(intersect_prefixes(sorted(unicode_spellings(prefix)), visible_prefixes))
