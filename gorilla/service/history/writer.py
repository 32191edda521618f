"""The writer of the lock history.

The writer copies the event log into PostgreSQL in the background; no lock request waits for it.
Every node has the events and runs a writer. Normally a follower writes; the leader does when no
follower does. While the database is down, locks keep working: the events stay in the event log and
are written later.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Final, Literal, Protocol

import msgspec

from gorilla.domain.events import Event
from gorilla.domain.outcomes import Lease
from gorilla.service.background import FailureAlarm, random_jitter, run_with_stop_grace
from gorilla.service.history.records import (
    HistoryGap,
    HistoryStart,
    HistoryState,
    HistoryStore,
    Retention,
    WriterTerm,
    fold_events,
    hold_from_lease,
)
from gorilla.service.history.writer_order import WriterRank, WriterTakeoverPolicy
from gorilla.service.ports import Clock, EventSource

_health_log = logging.getLogger("gorilla.service.history_health")
_event_loss_log = logging.getLogger("gorilla.service.history_pace")

RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 30.0

GAP_WARNING_INTERVAL_S: Final = 60.0
"""Minimum interval between two warnings about lost events; a gap may occur every second."""

EVENTS_PER_BATCH_MAX: Final = 1_000
"""Maximum number of events in one batch; a transaction normally writes one batch."""

BATCHES_PER_TRANSACTION_MAX: Final = 4
"""Maximum number of batches per transaction while the writer catches up. With a distant database,
the fixed cost of a transaction dominates."""

BATCH_DELAY_S: Final = 0.5
"""How long the writer collects events before it writes a batch."""

POLL_INTERVAL_S: Final = 1.0
"""Interval at which a writer polls the history's position to see whether it should write."""

STEP_TIMEOUT_S: Final = 40.0
"""Timeout of a step, nearly all of which is spent waiting for the database."""

FLUSH_TIMEOUT_S: Final = 2.0
"""How long a stopping node continues to write; another node writes the rest."""

AT_RISK_EVENTS_DIVISOR: Final = 4
"""Events in the oldest 1/N of the event log are about to be dropped, where N is this value. Writing
them takes priority over reconciling holds."""

RECONCILED_HOLDS_PER_STEP_MAX: Final = 1_000
"""Maximum number of holds reconciled in one step after a gap."""

PRUNED_ROWS_PER_STEP_MAX: Final = 2_000
"""Maximum number of rows deleted in one pruning step."""

PRUNE_INTERVAL_S: Final = 300.0
PRUNE_INTERVAL_EVENTS: Final = 20_000
"""Pruning is due after this time, or after writing this many events. At full rate, five minutes
would add more rows than the default limit, and deleting them at once would starve the writer."""


class HistorySource(Protocol):
    """The node state that the history writer reads, apart from events. No method may block."""

    def cluster_id(self) -> str:
        """Return the cluster's id; empty while it has not been formed."""
        ...

    def writer_rank(self) -> WriterRank | None:
        """Return this node's rank among the history writers, or None if it must not write now."""
        ...

    def fencing_counter(self) -> int:
        """Return the largest fencing token ever issued."""
        ...

    def leases(self, after: str, limit: int) -> Sequence[Lease]:
        """Return about ``limit`` leases of locks whose names come after ``after``, in order."""
        ...

    def lease(self, resource: str, fencing_token: int) -> Lease | None:
        """Return the lease with this fencing token; None if it is no longer held."""
        ...

    def session_ttl_ms(self, number: int) -> int | None:
        """Return the ttl of a session, which may have ended; None if it is unknown."""
        ...

    def last_entry_wall_ms(self) -> int:
        """Return the wall time of the last applied entry, as its leader stamped it."""
        ...


class HistoryHealth(msgspec.Struct, frozen=True, kw_only=True):
    """Status of this node's history writer. ``failing_since`` is set while there is an alarm."""

    configured: bool
    last_number: int | None = None
    """The number of the last event in the history as last seen by this node, or None if unknown."""
    behind: int | None = None
    """Number of events not yet written to the history; None if unknown."""
    failing_since: datetime | None = None
    last_error: str | None = None
    written_total: int = 0
    """Number of events that this node wrote."""
    failed_total: int = 0
    gaps_total: int = 0
    """Number of gaps that this node recorded."""


class _ReconcileProgress(msgspec.Struct):
    """Progress of reconciling the history's holds with the lock table after a gap."""

    writer: WriterTerm
    token: int = 0
    """Fencing token of the last open hold in the history that was reconciled."""
    is_past_open: bool = False
    name: str = ""
    """The name of the last reconciled lock in the second phase, which scans the lock table."""


class HistoryWriter:
    """A node's history writer: it writes when its rank allows, and otherwise only polls.

    Each step is one short transaction, which applies only if the history is at the position that
    this node expects. So an event is applied exactly once, whatever happens to nodes, connections
    and commits. After a mismatch, the node continues from the actual position.

    Without a ``history`` it does nothing.
    """

    def __init__(
        self,
        history: HistoryStore | None,
        events: EventSource,
        source: HistorySource,
        clock: Clock,
        *,
        keep: Retention,
        batch_max: int = EVENTS_PER_BATCH_MAX,
        jitter: Callable[[], float] = random_jitter,
    ) -> None:
        self._history = history
        self._events = events
        self._source = source
        self._clock = clock
        self._keep = keep
        self._batch_max = self._events_per_write = batch_max
        self._alarm = FailureAlarm(
            _health_log,
            clock,
            jitter,
            begins="this node can't write the history (locks keep working)",
            ends="this node can write the history again,",
            retry_s=(RETRY_S_MIN, RETRY_S_MAX),
        )
        self._lag = _EventLossLogger(clock)
        self._schedule = WriterTakeoverPolicy(events, clock)
        self._rank: WriterRank | None = None
        self._state: HistoryState | None = None
        self._is_confirmed = False
        """Whether the last step confirmed ``_state`` and found no write from a later term."""
        self._read_at_number = 0
        self._reconciling: _ReconcileProgress | None = None
        self._prune_at_s = 0.0
        self._prune_at_written = PRUNE_INTERVAL_EVENTS
        self._written_total = 0
        self._gaps_total = 0

    async def run(self, stop: asyncio.Event) -> None:
        """Write the history until ``stop`` is set, then flush the remaining events."""
        if self._history is not None:
            await run_with_stop_grace(
                "history", lambda: self._write_until_stopped(stop), stop, FLUSH_TIMEOUT_S
            )

    async def _write_until_stopped(self, stop: asyncio.Event) -> None:
        stopped = asyncio.create_task(stop.wait())
        try:
            while not stop.is_set():
                if not await self.try_step():
                    await self._wait_before_next_step(stopped)
            while await self.try_step() or self._is_behind():
                continue
        finally:
            stopped.cancel()

    async def try_step(self) -> bool:
        """Run one step; return whether more work is pending. A failure raises the alarm."""
        has_more = await self._alarm.attempt(self.step(), STEP_TIMEOUT_S, "history step")
        if has_more is None:
            self._events_per_write = self._batch_max
            self._lag.record_failure(self._alarm.last_error)
        return bool(has_more)

    async def step(self) -> bool:
        """Run the next read, write or prune, if any; return whether more work is pending.

        Raises:
            ArchiveError: The database call failed, or its outcome is unknown.

        """
        rank, history, state = self._source.writer_rank(), self._history, self._state
        if history is None or rank is None or not self._source.cluster_id():
            self._reset_to_standby()
            return False
        self._rank, writer = rank, WriterTerm(self._source.cluster_id(), rank.term)
        # The cached state is unconfirmed until the database responds.
        is_confirmed, self._is_confirmed = self._is_confirmed, False
        is_read = state is None or not is_confirmed or self._defers_to_other_writer()
        if state is None or is_read:
            state = await self._read_state(history, writer, rank)
        else:
            state = await self._write_next_change(history, writer, state)
        self._alarm.record_database_response()
        self._state, self._is_confirmed = state, state is not None and state.term <= rank.term
        if not self._is_confirmed or (is_read and self._defers_to_other_writer()):
            # Another node is writing; poll again later.
            self._alarm.clear()
            self._lag.record_other_writer()
            return False
        if not self._has_immediate_work():
            self._lag.record_caught_up(self._events.last_number, self._written_total)
        is_idle = self._schedule.is_idle(state)
        has_more = (
            await self._prune(history, writer, rank, may_clear_alarm=is_idle)
            or self._has_immediate_work()
        )
        if is_idle or not is_read:
            # Reads don't clear the alarm: they work on a full disk, a standby or a read-only role.
            self._alarm.clear()
        return has_more

    def health(self) -> HistoryHealth:
        """Return the status of the writer, without querying the database."""
        state, last_number = self._state, self._events.last_number
        if state is not None and self._is_confirmed and self._defers_to_other_writer():
            # Other nodes may have written the events since this node's last poll.
            last_number = self._read_at_number
        return HistoryHealth(
            configured=self._history is not None,
            last_number=None if state is None else state.number,
            behind=None if state is None else max(0, last_number - state.number),
            failing_since=self._alarm.since,
            last_error=self._alarm.last_error,
            written_total=self._written_total,
            failed_total=self._alarm.total,
            gaps_total=self._gaps_total,
        )

    def _defers_to_other_writer(self) -> bool:
        """Return whether events are unwritten, but another node has priority to write them."""
        rank, state = self._rank, self._state
        if rank is None or state is None:
            return False
        return not self._schedule.is_idle(state) and not self._schedule.may_write_events(
            rank, state.number
        )

    def _is_behind(self) -> bool:
        """Return whether this node has events or holds to write, by the last confirmed state."""
        is_known = self._is_confirmed and not self._schedule.is_idle(self._state)
        return is_known and not self._defers_to_other_writer()

    def _has_immediate_work(self) -> bool:
        """Whether the next step follows at once, without a pause."""
        state, rank = self._state, self._rank
        assert state is not None
        assert rank is not None
        if self._schedule.is_idle(state):
            return False
        return (
            self._events.last_number - state.number >= self._batch_max
            or state.unsettled_ms is not None
            or self._schedule.has_dropped_event_after(state.number)
            # The nodes ahead of this one have timed out.
            or (rank.ahead > 0 and self._schedule.may_write_events(rank, state.number))
        )

    def _is_next_event_at_risk(self, state: HistoryState) -> bool:
        """Return whether the next event to write is about to be dropped from the event log."""
        oldest = self._events.first_number
        kept = self._events.last_number + 1 - oldest
        return state.number + 1 - oldest < kept // AT_RISK_EVENTS_DIVISOR

    async def _read_state(
        self, history: HistoryStore, writer: WriterTerm, rank: WriterRank
    ) -> HistoryState | None:
        """Read the history's position; None if another node has yet to begin the history."""
        last_number = self._events.last_number
        state = await history.state(writer.cluster_id)
        self._schedule.record_read(rank, state)
        if state is None and self._schedule.may_write_events(rank, 0):
            state = await self._begin_history(history, writer)
        if state is None or self._state is None or state.number != self._state.number:
            self._reconciling = None
        self._read_at_number = last_number
        return state

    async def _begin_history(self, history: HistoryStore, writer: WriterTerm) -> HistoryState:
        """Begin the history with the oldest event that this node has."""
        number = self._events.first_number - 1
        start = HistoryStart(
            number=number,
            at_ms=self._oldest_event_ms(),
            is_whole=number == 0,
            fencing_floor=self._source.fencing_counter(),
        )
        return await history.begin(writer, start)

    async def _write_next_change(
        self, history: HistoryStore, writer: WriterTerm, state: HistoryState
    ) -> HistoryState:
        if self._schedule.is_idle(state):
            self._schedule.restart_takeover_timer()
            return state
        if self._schedule.has_dropped_event_after(state.number):
            after = await self._record_gap(history, writer, state)
        elif state.unsettled_ms is not None and not self._is_next_event_at_risk(state):
            after = await self._reconcile_holds(history, writer, state)
        else:
            events = self._events.after(state.number, self._events_per_write)
            after = await self._append(history, writer, state, events)
        self._schedule.record_write(after)
        return after

    async def _append(
        self,
        history: HistoryStore,
        writer: WriterTerm,
        state: HistoryState,
        events: Sequence[Event],
    ) -> HistoryState:
        changes = fold_events(events, self._source.session_ttl_ms)
        after = await history.append(writer, state.number, changes)
        if after.number == events[-1].number and after.term == writer.term:
            self._written_total += len(events)
            is_enough = self._events.last_number - after.number < self._events_per_write
            batches = (
                1
                if is_enough
                else min(BATCHES_PER_TRANSACTION_MAX, 2 * self._events_per_write // self._batch_max)
            )
            self._events_per_write = batches * self._batch_max
        else:
            # Another node writes, so the holds that were compared may have changed.
            self._reconciling = None
        return after

    async def _record_gap(
        self, history: HistoryStore, writer: WriterTerm, state: HistoryState
    ) -> HistoryState:
        """Record a gap for events that were dropped before they were written; write the rest."""
        # Read the events now: the first of them may be dropped while the gap is being recorded.
        events = self._events.after(state.number, self._events_per_write)
        # If the holds were not reconciled after an earlier gap, one that began in that gap may end
        # in this one. The history then never learns of it, so the time between is incomplete too.
        from_ms = state.at_ms
        if state.unsettled_ms is not None:
            from_ms = min(from_ms, state.unsettled_ms)
        gap = HistoryGap(
            first_number=state.number + 1,
            last_number=self._events.first_number - 1,
            from_ms=from_ms,
            to_ms=max(self._oldest_event_ms(), state.at_ms),
        )
        # A hold that was already compared may have ended in this gap.
        self._reconciling = None
        after = await history.record_gap(writer, gap)
        if after.number != gap.last_number or after.term != writer.term:
            return after
        self._gaps_total += 1
        self._lag.record_gap(gap, self._events.last_number, self._written_total)
        return await self._append(history, writer, after, events) if events else after

    async def _reconcile_holds(
        self, history: HistoryStore, writer: WriterTerm, state: HistoryState
    ) -> HistoryState:
        """Reconcile the next batch of holds in the history with the lock table."""
        progress = self._reconciling
        if progress is None or progress.writer != writer:
            self._reconciling = _ReconcileProgress(writer)
            # This call fences off the writers of earlier terms.
            after = await history.reconcile_holds(writer, state.number)
        elif not progress.is_past_open:
            after = await self._reconcile_open_holds(history, progress, state)
        elif leases := self._source.leases(progress.name, RECONCILED_HOLDS_PER_STEP_MAX):
            after = await history.reconcile_holds(
                writer, state.number, seen=tuple(map(hold_from_lease, leases))
            )
            progress.name = leases[-1].lock
        else:
            self._reconciling = None
            return await history.reconcile_holds(writer, state.number, is_done=True)
        if after.number != state.number:
            self._reconciling = None
        return after

    async def _reconcile_open_holds(
        self, history: HistoryStore, progress: _ReconcileProgress, state: HistoryState
    ) -> HistoryState:
        """Compare the next batch of open holds with the lock table, and close those that ended."""
        holds = await history.open_holds(
            progress.writer.cluster_id, progress.token, RECONCILED_HOLDS_PER_STEP_MAX
        )
        leases = [(token, self._source.lease(name, token)) for token, name in holds]
        held = [hold_from_lease(lease) for _, lease in leases if lease is not None]
        # Another node may have written holds whose grants this node has not applied yet.
        newest = self._source.fencing_counter()
        lost = [token for token, lease in leases if lease is None and token <= newest]
        now_ms = self._source.last_entry_wall_ms()
        after = await history.reconcile_holds(
            progress.writer, state.number, seen=held, lost=lost, now_ms=now_ms
        )
        progress.token = holds[-1][0] if holds else progress.token
        progress.is_past_open = len(holds) < RECONCILED_HOLDS_PER_STEP_MAX
        return after

    async def _prune(
        self, history: HistoryStore, writer: WriterTerm, rank: WriterRank, *, may_clear_alarm: bool
    ) -> bool:
        """If pruning is due, delete a batch of expired rows; return whether more remain.

        Pruning always writes, so its success can clear the alarm when there is no event to write.
        """
        now_s = self._clock.monotonic()
        is_due = now_s >= self._prune_at_s or self._written_total >= self._prune_at_written
        is_time = is_due or (may_clear_alarm and self._alarm.count > 0)
        if not is_time or not self._schedule.is_writer(rank):
            return False
        has_more = (
            await history.prune(writer, self._keep, PRUNED_ROWS_PER_STEP_MAX)
            >= PRUNED_ROWS_PER_STEP_MAX
        )
        if not has_more:
            self._prune_at_s = now_s + PRUNE_INTERVAL_S
            self._prune_at_written = self._written_total + PRUNE_INTERVAL_EVENTS
        return has_more

    def _oldest_event_ms(self) -> int:
        """Return the wall time of the oldest retained event, or else of the last applied entry."""
        events = self._events.after(self._events.first_number - 1, 1)
        return events[0].wall_ms if events else self._source.last_entry_wall_ms()

    async def _wait_before_next_step(self, stopped: "asyncio.Task[Literal[True]]") -> None:
        if self._alarm.last_failed:
            await asyncio.wait((stopped,), timeout=self._alarm.retry_s())
        elif not self._is_confirmed:
            await asyncio.wait((stopped,), timeout=POLL_INTERVAL_S)
        else:
            if self._schedule.is_idle(self._state):
                waited = (stopped, self._events.wait_for_next_event())
                await asyncio.wait(
                    waited, timeout=POLL_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED
                )
            if self._defers_to_other_writer():
                await asyncio.wait((stopped,), timeout=POLL_INTERVAL_S)
            elif self._is_behind() and not self._has_immediate_work():
                await asyncio.wait((stopped,), timeout=BATCH_DELAY_S)

    def _reset_to_standby(self) -> None:
        self._state, self._is_confirmed, self._reconciling = None, False, None
        self._alarm.reset()


class _EventLossLogger:
    """Logs a warning when the history loses events, naming the cause (failure or slow database)."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since: tuple[float, int, int] | None = None
        """Baseline for measuring rates: monotonic seconds, last event number and events written."""
        self._failure: str | None = None
        self._lost = 0
        self._warned_s: float | None = None

    def record_caught_up(self, last_number: int, written: int) -> None:
        """Record that the history is up to date, except for the batch being collected.

        Args:
            last_number: The last event on this node.
            written: The total number of events that this node has written.

        """
        if self._lost:
            _event_loss_log.info("the history is up to date again; it lacks %d events", self._lost)
        self._since = self._clock.monotonic(), last_number, written
        self._failure, self._lost, self._warned_s = None, 0, None

    def record_failure(self, reason: str | None) -> None:
        self._failure = reason

    def record_other_writer(self) -> None:
        """Record that another node is writing, so this node can't measure the write rate."""
        self._since = self._failure = None

    def record_gap(self, gap: HistoryGap, last_number: int, written: int) -> None:
        """Count events that were dropped before being written, and log the cause (rate-limited)."""
        self._lost += gap.last_number + 1 - gap.first_number
        now_s, since = self._clock.monotonic(), self._since
        failure, self._failure = self._failure, None
        if failure is not None or since is None:
            # The cause may differ from now on, so restart the rate measurement.
            self._since = now_s, last_number, written
        elif self._warned_s is not None and now_s - self._warned_s < GAP_WARNING_INTERVAL_S:
            return
        self._warned_s = now_s
        missing = f"the history lacks the events {gap.first_number} to {gap.last_number}"
        if failure is not None:
            _event_loss_log.warning(
                "%s: it could not be written for too long: %s", missing, failure
            )
        elif since is None:
            _event_loss_log.warning(
                "%s: every node had dropped them before this one started to write", missing
            )
        else:
            seconds = max(0.001, now_s - since[0])
            _event_loss_log.warning(
                "%s: the database can't keep up (locks keep working). %.0f events a second happen, "
                "but only %.0f are written: give the database more processor time, a faster disk "
                "or a shorter network path (docs/operations/history.md)",
                missing,
                (last_number - since[1]) / seconds,
                (written - since[2]) / seconds,
            )
