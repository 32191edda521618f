"""Reads of locks from the node's own state: linearizable by default, or stale on request."""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from functools import cache, partial
from statistics import median
from typing import Final

import msgspec

from gorilla.domain.commands import EXCLUSIVE
from gorilla.domain.events import Acquired, Event, Expired, ForceReleasedEvent, ReleasedEvent
from gorilla.domain.explanations import (
    Explanation,
    LimitInForce,
    explain,
    find_limit_in_force,
    hide_forbidden_locks,
)
from gorilla.domain.holders import make_holder, owner_of
from gorilla.domain.lease_clock import deadline_ms, remaining_ms
from gorilla.domain.outcomes import FinishedRun, Lease, NotFound
from gorilla.domain.state.results import Checkpoint
from gorilla.domain.state.waiters import Waiter
from gorilla.service.access.rights import LockVisibilityCheck, intersect_prefixes
from gorilla.service.locks.names import find_lease_by_secret, find_name_error, stored_name
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica
from gorilla.wire.names import unicode_spellings

LOCKS_WITH_HOLD_TIMES_MAX: Final = 10_000
HOLD_TIMES_PER_LOCK_MAX: Final = 16
"""Number of recent hold durations retained for each lock."""

_HOLD_END_EVENTS: Final = (ReleasedEvent, Expired, ForceReleasedEvent)

PAGE_SIZE_MAX: Final = 1_000
"""Maximum number of leases on one page of a list."""

LEASES_EXAMINED_MAX: Final = 10_000
"""Maximum number of leases examined for one page of a holder's leases. This limits the work to a
few milliseconds, however many leases exist."""

WALL_CLOCK_TOLERANCE_MS: Final = 1_000
"""Displayed expiry times stay unchanged unless the wall clock has shifted against cluster time by
more than this."""


class LeaseView(msgspec.Struct, frozen=True):
    """A lease with its remaining time at the moment of the read."""

    lease: Lease
    remaining_ms: int
    """How much longer the holder may rely on the lease."""
    expires_wall_ms: int
    """The wall time at which ``remaining_ms`` runs out (milliseconds since 1970, UTC)."""
    holders: int = 0
    """The number of holders of the lock, including this lease's. It is set only in listings."""
    waiting: int = 0
    """The number of waiters for the lock. It is set only in listings."""
    limit_in_force: LimitInForce | None = None
    """The limit of a counted lock. It is set only in listings."""


class WaiterView(msgspec.Struct, frozen=True):
    waiter: Waiter
    position: int
    ready: bool = False
    """Whether the waiter's turn has come."""


class LockView(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a held or free lock at the moment of the read."""

    lock: str
    held: bool
    slots: int = 1
    """Maximum number of concurrent holders, as the current holders or waiters requested; see
    ``Acquire.slots``."""
    limit_in_force: LimitInForce | None = None
    holders: tuple[LeaseView, ...] = ()
    waiters: tuple[WaiterView, ...] = ()
    """The waiters in queue order; at most :data:`PAGE_SIZE_MAX`."""
    more_waiters: int = 0
    """Number of further waiters that ``waiters`` omits."""
    fencing_token: int | None = None
    """The largest fencing token ever granted for the lock; None if the table has no record of
    one."""
    checkpoint: Checkpoint | None = None
    last_run: FinishedRun | None = None
    age_ms: int | None = None
    """For a stale read, the approximate age of the state; None for a linearizable one."""


class LeasePage(msgspec.Struct, frozen=True, kw_only=True):
    """A page of leases, in order of lock names."""

    leases: tuple[LeaseView, ...]
    cursor: str | None = None
    """The lock name to pass as ``after`` for the next page, or None on the last page. A page
    filtered by holder may be short or empty even though more pages follow."""
    age_ms: int | None = None
    """For a stale read, the approximate age of the state; None for a linearizable one."""


class LockReader:
    def __init__(self, reads: ReadBarrier, replica: LockReplica) -> None:
        self._reads = reads
        self.replica = replica
        self.hold_times = WaitTimeEstimator()
        replica.subscribe_to_events(self.hold_times.on_events)

    def find_name_error_for(self, lock: str, holder: str) -> str | None:
        """Return why the name ``lock`` is invalid for ``holder``, or None.

        A holder may continue to request a lock that it holds or waits for, even if the name is no
        longer valid for new locks.
        """
        if lock.isascii() and lock[:1] != " " != lock[-1:]:
            return None
        table = self.replica.table
        is_known = any(lease.holder == holder for lease in table.holders(lock))
        if is_known or table.waiters.first_for_holder(lock, holder) is not None:
            return None
        return find_name_error(lock)

    async def status(self, lock: str, secret: str) -> LeaseView | NotFound:
        """Return the lease of ``lock`` with this lease or group secret (a linearizable read).

        Raises:
            NotServedError: No leader confirmed that this node's state is the latest.

        """
        now_ms = await self._reads.wait_for_linearizable_read()
        table = self.replica.table
        lease = find_lease_by_secret(table, lock, secret)
        if lease is None and secret:
            holders = table.holders(stored_name(table, lock))
            lease = next((one for one in holders if one.group == secret), None)
        return NotFound() if lease is None else self._lease_view(lease, now_ms)

    async def show(self, lock: str, *, stale: bool = False) -> LockView:
        """Return the state of ``lock``. Raises as :meth:`status`.

        Args:
            lock: The lock's name, which need not be known to the table.
            stale: Read this node's own state immediately, even though it may be outdated.

        """
        now_ms, age_ms = await self._reads.read_time(stale=stale)
        table = self.replica.table
        lock = stored_name(table, lock)
        holders, queue = table.holders(lock), table.waiters.queue(lock)
        waiters = [
            WaiterView(waiter, n, table.has_turn(waiter, lock))
            for n, waiter in enumerate(queue.values(), start=1)
        ]
        first = holders[0] if holders else next(iter(queue.values()), None)
        runs = table.results.runs.items.get(lock)
        return LockView(
            lock=lock,
            held=bool(holders),
            slots=1 if first is None else first.slots,
            limit_in_force=find_limit_in_force(table, lock),
            holders=tuple(self._lease_view(lease, now_ms) for lease in holders),
            waiters=tuple(waiters[:PAGE_SIZE_MAX]),
            more_waiters=max(0, len(waiters) - PAGE_SIZE_MAX),
            fencing_token=table.largest_fencing_token(lock),
            checkpoint=table.results.checkpoints.items.get(lock),
            last_run=None if runs is None else runs.last,
            age_ms=age_ms,
        )

    async def explain(
        self,
        lock: str,
        owner: str | None = None,
        *,
        identity: str = "",
        stale: bool = False,
        may_see: LockVisibilityCheck | None = None,
    ) -> tuple[Explanation, int | None]:
        """Explain why ``owner``, or a new caller if it is None, can't acquire ``lock`` now.

        If several identities wait under this owner name, the explanation is for ``identity``, or
        else for the first. With ``may_see``, it names no locks that the caller may not see. Raises
        as :meth:`status`.

        Returns:
            The explanation, and for a stale read the approximate age of the state.

        """
        now_ms, age_ms = await self._reads.read_time(stale=stale)
        holder = owner and self._waiting_holder_name(lock, owner, identity)
        found = self._build_explanation(lock, holder, now_ms, may_see=may_see)
        fault = self.find_name_error_for(found.lock, holder or "")
        if fault is not None:
            sentence = f"{found.sentence} A new lock can't have this name. It {fault}."
            found = msgspec.structs.replace(found, sentence=sentence)
        return found, age_ms

    def _waiting_holder_name(self, lock: str, owner: str, identity: str) -> str:
        """Return the holder name under which ``owner`` waits for ``lock``, or else ``owner``."""
        waiters = self.replica.table.waiters
        lock = stored_name(self.replica.table, lock)
        for holder in (make_holder(owner, identity), owner):
            if waiters.first_for_holder(lock, holder) is not None:
                return holder
        queue = waiters.queue(lock).values()
        return next((each.holder for each in queue if owner_of(each.holder) == owner), owner)

    def explain_locally(
        self, lock: str, owner: str, session: str = "", may_see: LockVisibilityCheck | None = None
    ) -> Explanation:
        """Like :meth:`explain`, but from this node's current state, for use right after a refusal.

        Holds of the same owner count as blocking if they are outside ``session`` or, without a
        ``session``, in any session.
        """
        table = self.replica.table
        known = table.session(session) if session else None
        number = 0 if known is None else known.number
        now_ms = max(table.now_ms, self.replica.now_ms())
        return self._build_explanation(lock, owner, now_ms, number, may_see)

    def _build_explanation(
        self,
        lock: str,
        owner: str | None,
        now_ms: int,
        session: int | None = None,
        may_see: LockVisibilityCheck | None = None,
    ) -> Explanation:
        table = self.replica.table
        lock = stored_name(table, lock)
        found = explain(table, lock, owner, now_ms, session=session)
        if may_see is not None:
            found = hide_forbidden_locks(found, may_see)
        return msgspec.structs.replace(found, estimate_ms=self.hold_times.estimate_ms(found))

    async def list(
        self,
        *,
        prefix: str = "",
        holder: str | None = None,
        after: str | None = None,
        limit: int = 100,
        stale: bool = False,
        visible_prefixes: tuple[str, ...] | None = None,
    ) -> LeasePage:
        """Return the leases of locks that start with ``prefix``. Raises as :meth:`status`.

        Args:
            prefix: The prefix of the lock names.
            holder: The holder of the leases, or None for all holders.
            after: The cursor of the previous page; None for the first page.
            limit: The page size, 1 to :data:`PAGE_SIZE_MAX`.
            stale: As in :meth:`show`.
            visible_prefixes: The sorted prefixes that the caller may see, none inside another, or
                None if the caller may see all locks.

        """
        now_ms, age_ms = await self._reads.read_time(stale=stale)
        limit = min(max(1, limit), PAGE_SIZE_MAX)
        most = limit if holder is None else LEASES_EXAMINED_MAX
        examined: list[Lease] = []
        for beginning in intersect_prefixes(sorted(unicode_spellings(prefix)), visible_prefixes):
            left = most + 1 - len(examined)
            examined += self.replica.table.leases(beginning, after=after or "", limit=left)
        page: list[Lease] = []
        last, cursor = None, None
        for count, lease in enumerate(examined):
            is_next = last is not None and lease.lock != last
            if is_next and (len(page) >= limit or count >= most):
                cursor = last
                break
            last = lease.lock
            if holder in {None, owner_of(lease.holder)}:
                page.append(lease)
        else:
            cursor = last if len(examined) > most else None
        return LeasePage(leases=self.listed_views(page, now_ms), cursor=cursor, age_ms=age_ms)

    def listed_views(self, leases: Iterable[Lease], now_ms: int) -> tuple[LeaseView, ...]:
        """Return the views of ``leases`` for a list, with their locks' counts and limits."""
        table, views = self.replica.table, []
        # Finding a limit scans all holders of the lock, which may all be listed.
        find_limit = cache(partial(find_limit_in_force, table))
        for lease in leases:
            view = msgspec.structs.replace(
                self._lease_view(lease, now_ms),
                holders=len(table.holders(lease.lock)),
                waiting=len(table.waiters.queue(lease.lock)),
                limit_in_force=find_limit(lease.lock) if lease.slots > EXCLUSIVE else None,
            )
            views.append(view)
        return tuple(views)

    def _lease_view(self, lease: Lease, now_ms: int) -> LeaseView:
        # A lease is valid as long as it is in the state. The next leader's clock resumes from the
        # state's time, so that leader may still show a lease that has expired by the clock alone.
        table = self.replica.table
        ends_ms, offset_ms = table.lease_end_ms(lease), table.wall_offset_ms
        left_ms = remaining_ms(now_ms, ends_ms)
        if ends_ms != lease.expires_at_ms:
            return LeaseView(lease, left_ms, now_ms + offset_ms + left_ms)
        step_ms = offset_ms - _wall_offset_ms(lease)
        if abs(step_ms) <= WALL_CLOCK_TOLERANCE_MS:
            return LeaseView(lease, left_ms, lease.expires_wall_ms)
        return LeaseView(lease, left_ms, now_ms + offset_ms + left_ms)


class WaitTimeEstimator:
    """Recent hold durations per lock, and the waiting times estimated from them.

    This data is not replicated. It comes from the events that this node saw, so it is empty after a
    restart, and there is no estimate until holds have ended.
    """

    def __init__(self) -> None:
        self._held_ms: OrderedDict[str, tuple[int, ...]] = OrderedDict()

    def on_events(self, _index: int, events: Sequence[Event]) -> None:
        held_ms = self._held_ms
        for event in events:
            # Test the two common types exactly: a failing isinstance is slow for structs.
            if type(event) is Acquired:
                continue
            if type(event) is ReleasedEvent or isinstance(event, _HOLD_END_EVENTS):
                known = held_ms.pop(event.lock, ())
                held_ms[event.lock] = (*known[1 - HOLD_TIMES_PER_LOCK_MAX :], event.held_ms)
                if not known and len(held_ms) > LOCKS_WITH_HOLD_TIMES_MAX:
                    held_ms.popitem(last=False)

    def list_locks(self) -> list[str]:
        """Return the locks whose hold durations are remembered."""
        return list(self._held_ms)

    def recent_durations_ms(self, lock: str) -> Sequence[int]:
        """Return the durations of the latest holds of ``lock``."""
        return self._held_ms.get(lock, ())

    def estimate_ms(self, explanation: Explanation) -> int | None:
        """Return the estimated time until the lock is granted; None when there is no estimate.

        Each waiter ahead counts as the median of the latest holds. The rest of a current hold is
        estimated from the median of the holds that lasted longer than it has so far. With several
        slots or a choice of locks, that many waiters advance at a time. A holder may always take
        longer.
        """
        if explanation.ready:
            return 0
        known = self._held_ms.get(explanation.lock)
        if not known:
            return None
        typical_ms = median(known)
        slots = 1 if explanation.limit is None else explanation.limit.holders
        left: list[float] = []
        for holder in explanation.holders:
            longer = [held_ms for held_ms in known if held_ms > holder.held_ms]
            if not longer:
                # This hold has already lasted longer than all recorded ones.
                return None
            left.append(min(holder.remaining_ms, median(longer) - holder.held_ms))
        is_one_release_enough = slots > 1 and explanation.others <= slots
        wait_ms = min(left, default=0) if is_one_release_enough else max(left, default=0)
        queue_ms = typical_ms * explanation.ahead / slots / explanation.choices
        if explanation.position and explanation.choices > 1:
            return round(wait_ms / explanation.choices + queue_ms)
        return round(max(wait_ms + queue_ms, explanation.cooling_ms))


def _wall_offset_ms(lease: Lease) -> int:
    """Return wall time minus cluster time, as of the last grant or extension of ``lease``."""
    given_at_ms = lease.expires_at_ms - deadline_ms(0, lease.ttl_ms)
    return lease.expires_wall_ms - lease.ttl_ms - given_at_ms
