"""Requests that wait for a lock, tracked on the node to which their callers are connected.

The table queues a call. When its turn comes, the table notifies this node
(:class:`~gorilla.domain.outcomes.WaiterNotification`), which *claims* the lock if the caller is
still connected. Only the claim grants the lock. So a lock is never granted to a caller that
disconnected or to a node that died, and a node that never claimed can report with certainty that
nothing was done.

The node of the first waiter claims as soon as it sees the holder's release in its log, before the
release is committed. After a short hold it claims *ahead*, even before the release, and the leader
writes both in one entry. The table refuses a claim whose turn has not come, and the call continues
to wait.

A caller may ask for its queue position to be *kept* (reserved) for a while after its wait. The node
then requests a wait that is longer by that time, and holds the position on the caller's behalf. It
does not claim the lock, and gives up the position if the owner sends no further request
(docs/adr/0017-places-kept-between-requests.md).
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from typing import Final

import msgspec

from gorilla.domain.commands import (
    EXCLUSIVE,
    AcquireCommand,
    AcquireV3,
    AcquireV4,
    ClaimTurn,
    Command,
    LeaveQueue,
    UndoGrant,
    UnkeyedCommand,
    is_for_group,
    requested_locks,
)
from gorilla.domain.events import Event, ReleasedEvent, WaitEndReason
from gorilla.domain.outcomes import (
    AlreadyDone,
    Granted,
    GrantedAll,
    Outcome,
    Queued,
    WaitAlreadyEnded,
    WaiterNotification,
    WaitRefused,
)
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.versions import JOBS_LEVEL
from gorilla.domain.weights import estimate_weight
from gorilla.service.background import RecurringTimer
from gorilla.service.errors import DrainingError, GorillaError, NotServedError
from gorilla.service.pacing import ThrottledQueue
from gorilla.service.replication.early_batches import SHORT_HOLD_MS, ReleaseCommand
from gorilla.service.replication.heavy_requests import UNTHROTTLED_WEIGHT_MAX, create_heavy_queue
from gorilla.service.replication.proposals import IsCallerGone, OnOutcome, Proposals
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import IdempotencyKey, with_idempotency_key
from gorilla.service.time import EventLoop, TimerHandle

HEARTBEAT_INTERVAL_S: Final = 1.0
"""Seconds between heartbeats from a node with waiting callers. The lock table drops the waits of a
node that is silent for ``WAITER_ORIGIN_IDLE_MS_MAX``."""

CLAIM_RETRY_DELAY_S: Final = 0.1
"""Delay before retrying a claim that could not be sent to a leader. The waiter's turn does not
expire meanwhile, because cluster time is paused."""

EARLY_CLAIM_EVENTS_MAX: Final = 8
"""Only log entries with at most this many events trigger an early claim (one sent before the
holder's release). A busier cluster already batches many callers into each entry."""

_STOPPING_MESSAGE: Final = "this node is stopping; nothing was done: try another node"
_LAGGING_MESSAGE: Final = "this node lags far behind the others; nothing was done: try another node"

_MAYBE_ALREADY_DONE_REASONS: Final = (WaitEndReason.ALREADY_DONE, WaitEndReason.REFUSED)


class QueuePosition(msgspec.Struct, frozen=True):
    """A caller's position in the queue when its wait ended."""

    position: int
    """The position, counted from 1; see ``WaitQueues.overall_position``."""
    kept_ms: int = 0
    """How long the position is reserved for the owner's next request; 0 if it is given up."""
    kept_until_wall_ms: int = 0


class WaitEnded(msgspec.Struct, frozen=True):
    """The result of a wait that ended without a grant."""

    why: WaitEndReason
    waited_ms: int
    """Total time in the queue, including earlier requests that reserved the position."""
    place: QueuePosition | None = None
    """The queue position, if the wait timed out and the position is known."""


class WaitResult(msgspec.Struct, frozen=True):
    """The result of a waiting acquire, and the time at which the deciding command was sent."""

    outcome: Outcome | WaitEnded
    sent_s: float
    """Loop time (seconds) of the request or of the claim."""


class WaitingAcquire:
    """The state of one waiting acquire request, from its first command to its result."""

    __slots__ = (
        "command",
        "deadline_timer",
        "future",
        "has_key",
        "has_turn",
        "is_claiming",
        "is_left",
        "is_over",
        "keep_ms",
        "locks",
        "sent_s",
        "since_s",
        "ticket",
        "timer",
        "wait_ms",
        "waited_before_ms",
        "woken",
    )

    def __init__(
        self,
        command: AcquireCommand,
        future: "asyncio.Future[Outcome | WaitEnded]",
        now_s: float,
        *,
        keep_ms: int,
        has_key: bool,
    ) -> None:
        self.command = command
        self.locks = requested_locks(command)
        """The locks that the call queues for, which may be fewer than it requested."""
        self.future = future
        self.woken: asyncio.Future[None] = future.get_loop().create_future()
        """Done after a result or a disconnect. Unlike ``future``, it is cancelled with the task."""
        self.since_s = now_s
        self.sent_s = now_s
        self.has_key = has_key
        """Whether the request has an idempotency key."""
        self.keep_ms = keep_ms
        """How long the position is reserved after the wait; the command's wait includes this."""
        self.wait_ms = command.wait_ms - keep_ms
        """How long the caller waits."""
        self.waited_before_ms = 0
        """Time already spent in the queue by earlier requests that reserved the position."""
        self.ticket: int | None = None
        self.timer: TimerHandle | None = None
        self.deadline_timer: TimerHandle | None = None
        self.is_claiming = False
        self.has_turn = False
        """Whether the lock table has signalled that it is this call's turn to claim the lock."""
        self.is_left = False
        """Whether the caller has stopped waiting, so that the call leaves the queue."""
        self.is_over = False
        """Whether the caller's wait has timed out, so that its position is to be reserved."""

    def wake(self, _cause: object = None) -> None:
        if not self.woken.done():
            self.woken.set_result(None)

    @property
    def secret(self) -> str:
        """The command's secret, which identifies the call."""
        return self.command.secret

    @property
    def wait_deadline_s(self) -> float:
        """Loop time (seconds) at which the caller's wait times out."""
        return self.since_s + self.wait_ms / 1_000

    def waited_ms(self, now_s: float) -> int:
        """Return the total time in the queue at loop time ``now_s``, including earlier requests."""
        return self.waited_before_ms + round((now_s - self.since_s) * 1_000)

    def update_from_waiter(self, waiter: Waiter, cluster_ms: int, now_s: float) -> None:
        """Update the call's locks and times from its waiter in the table.

        A policy may have shortened the time in the queue. Both the wait and the reservation of the
        position then shrink, the latter to at most half of the total; otherwise the caller's wait
        would time out immediately.
        """
        self.locks = waiter.locks
        passed_ms = ceil((now_s - self.since_s) * 1_000)
        self.waited_before_ms = max(0, cluster_ms - waiter.since_ms - passed_ms)
        whole_ms = waiter.until_ms - cluster_ms + passed_ms
        if waiter.until_ms == waiter.overdue_ms:
            # The caller waits as long as it asked to, unless the table refuses it as overdue first.
            self.keep_ms = max(0, min(self.keep_ms, whole_ms - self.wait_ms))
        elif whole_ms < self.command.wait_ms:
            self.wait_ms = max(whole_ms - self.keep_ms, whole_ms // 2)
            self.keep_ms = min(self.keep_ms, whole_ms - self.wait_ms)


class Waits:
    """Manages this node's waiting acquire requests: queueing, claiming and leaving."""

    def __init__(
        self, proposals: Proposals, replica: LockReplica, loop: EventLoop, request_deadline_s: float
    ) -> None:
        self._proposals = proposals
        self._replica = replica
        self._loop = loop
        self._deadline_s = request_deadline_s
        self._calls: dict[str, WaitingAcquire] = {}
        self._kept: dict[str, WaitingAcquire] = {}
        """Finished calls whose queue positions are reserved for their owners' next requests."""
        self._leaving = ThrottledQueue(loop, "leaving queues", self._propose_best_effort)
        """Throttles ``LeaveQueue`` commands: thousands of callers may disconnect at once, and each
        command costs every node some work."""
        self._heavy = create_heavy_queue(loop, "heavy waits", replica, proposals)
        """Throttles ``ClaimTurn`` and ``LeaveQueue`` for waits for many locks, because one
        release can give a thousand shared waiters their turn."""
        self._heartbeat = RecurringTimer(
            loop,
            "heartbeat of waits",
            self._send_heartbeat,
            HEARTBEAT_INTERVAL_S,
            self._has_queued_calls,
        )
        self._is_stopping = False
        self.refusal: str | None = None
        """Why this node accepts no acquires and sends its waiters elsewhere, if it does."""
        replica.subscribe_to_waiter_updates(
            self._on_waiter_turns, self._on_snapshot_installed, self._on_release, self._on_events
        )

    def __len__(self) -> int:
        """Return the number of callers waiting at this node."""
        return len(self._calls)

    @property
    def place_count(self) -> int:
        """Number of callers that wait at this node, or whose places it keeps between requests."""
        return len(self._calls) + len(self._kept)

    @property
    def keeps_any_place(self) -> bool:
        return bool(self._kept)

    def keeps_place(self, secret: str) -> bool:
        """Return whether this node keeps the place of the wait with this secret."""
        return secret in self._kept

    async def acquire(
        self,
        command: AcquireCommand,
        key: IdempotencyKey | None,
        hung_up: "asyncio.Future[None] | None",
        keep_ms: int = 0,
    ) -> WaitResult:
        """Propose ``command``, and wait until the lock is granted or the wait ends.

        Args:
            command: The command; its wait includes ``keep_ms``.
            key: The idempotency key, if there is one.
            hung_up: Resolved when the caller disconnects; the call then leaves the queue at once.
            keep_ms: How long the queue position is reserved after the wait.

        Raises:
            NotServedError: Nothing was done, and nothing will be.
            OutcomeUnknownError: The lock may have been granted.

        """
        if self.refusal is not None:  # not ``require_accepting``: this is the hot path
            raise DrainingError(self.refusal)
        future: asyncio.Future[Outcome | WaitEnded] = asyncio.get_running_loop().create_future()
        now_s, has_key = self._loop.time(), key is not None
        call = WaitingAcquire(command, future, now_s, keep_ms=keep_ms, has_key=has_key)
        self._calls[call.secret] = call
        try:
            self._propose(
                with_idempotency_key(command, key),
                partial(self._on_first_outcome, call),
                lambda: call.is_left,
            )
            await self._await_result(call, hung_up)
            return WaitResult(future.result(), call.sent_s)
        except asyncio.CancelledError:
            if future.done() and not future.exception():
                self._undo_grant(call, future.result())
            self._give_up_queue_position(call)
            raise
        finally:
            if not future.done():
                self._leave_queue(call)
            elif not future.cancelled():
                # Retrieve the exception, so that asyncio does not log it as unhandled.
                future.exception()
            self._remove_call(call)

    async def _await_result(
        self, call: WaitingAcquire, hung_up: "asyncio.Future[None] | None"
    ) -> None:
        """Wait for the call's result; after a disconnect, leave the queue or undo the grant."""
        if hung_up is None:
            await call.woken
            return
        hung_up.add_done_callback(call.wake)
        try:
            await call.woken
        finally:
            hung_up.remove_done_callback(call.wake)
        if not hung_up.done():
            return
        if call.future.done():
            if not call.future.exception():
                self._undo_grant(call, call.future.result())
            self._give_up_queue_position(call)
            return
        self._leave_queue(call)
        self._end_wait(call, WaitEndReason.HUNG_UP)

    def _call_deadline_s(self, call: WaitingAcquire) -> float:
        """Return the loop time at which this node times out a call if the table has not done so."""
        return call.wait_deadline_s + self._deadline_s

    def require_accepting(self) -> None:
        """Raise ``DrainingError`` if this node accepts no acquires."""
        if self.refusal is not None:
            raise DrainingError(self.refusal)

    def drain(self) -> None:
        """Refuse new calls and fail the waiting ones, which callers may retry at another node.

        A call whose first command has no outcome yet is in an unknown state, so it waits for that
        outcome.
        """
        self._is_stopping = True
        self._leaving.flush()
        self._heavy.flush()
        self._send_callers_away(_STOPPING_MESSAGE)

    def set_lagging(self, *, is_lagging: bool) -> None:
        """Act as in a drain while this node lags, because it would learn of each turn too late."""
        if self._is_stopping:
            return
        if is_lagging:
            self._send_callers_away(_LAGGING_MESSAGE)
        else:
            self.refusal = None

    def _send_callers_away(self, refusal: str) -> None:
        self.refusal = refusal
        for call in list(self._calls.values()):
            if not (call.ticket is None or call.is_claiming or call.future.done()):
                self._end_for_drain(call, refusal)

    def _end_for_drain(self, call: WaitingAcquire, refusal: str) -> None:
        if call.keep_ms:
            self._reserve_queue_position(call, call.keep_ms)
        else:
            self._leave_queue(call)
        self._set_result(call, DrainingError(refusal))

    # Outcomes and turns from the table

    def _on_first_outcome(self, call: WaitingAcquire, outcome: Outcome | GorillaError) -> None:
        """Handle the outcome of the first command: a final result, or a queue position."""
        if not isinstance(outcome, Queued):
            if call.is_left:
                self._undo_grant(call, outcome)
            self._set_result(call, outcome)
            return
        call.ticket = outcome.ticket
        if call.is_left:
            self._propose_best_effort(LeaveQueue(outcome.ticket, call.secret))
            return
        # Until now, the command's own deadline was the limit, so a free lock needs no timer.
        call.deadline_timer = self._loop.call_at(
            self._call_deadline_s(call), partial(self._on_call_deadline, call)
        )
        self._read_queue_times(call)
        if self.refusal is not None:
            self._end_for_drain(call, self.refusal)
            return
        self._heartbeat.start()
        self._replica.wants_uncommitted_entries = True
        # A replayed outcome may be older than the turn, so check the state.
        self._loop.call_soon(partial(self._sync_call_with_table, call))

    def _read_queue_times(self, call: WaitingAcquire) -> None:
        """Read the call's times from the table; set a timer if its position is to be reserved."""
        assert call.ticket is not None
        now_s, table = self._loop.time(), self._replica.table
        waiter = table.find_waiter(call.ticket, call.secret)
        if waiter is None:
            return  # _sync_call_with_table handles this case shortly
        call.update_from_waiter(waiter, table.now_ms, now_s)
        if call.keep_ms and call.timer is None:
            call.timer = self._loop.call_at(
                max(now_s, call.wait_deadline_s), partial(self._on_wait_timeout, call)
            )

    def _on_call_deadline(self, call: WaitingAcquire) -> None:
        # If a claim was sent at the last moment, its own deadline ends the wait.
        if not (call.is_claiming or call.future.done()):
            self._leave_queue(call)
            self._end_wait(call, WaitEndReason.TIMEOUT)

    def _on_wait_timeout(self, call: WaitingAcquire) -> None:
        call.is_over = True
        self._sync_call_with_table(call)

    def _on_waiter_turns(self, turns: Sequence[WaiterNotification]) -> None:
        for turn in turns:
            call = self._calls.get(turn.secret)
            if call is None:
                # A reserved position is claimed only by the owner's next request.
                if turn.left is not None:
                    self._kept.pop(turn.secret, None)
                elif turn.secret not in self._kept:
                    self._propose_best_effort(LeaveQueue(turn.ticket, turn.secret))
            elif type(turn) is WaitRefused:
                self._set_result(call, turn.refusal)
            elif turn.left in _MAYBE_ALREADY_DONE_REASONS and (
                done := self._find_already_done_outcome(call)
            ):
                self._set_result(call, done)
            elif turn.left is not None:
                self._end_wait(call, turn.left)
            # An early claim may have used the turn in the same entry, and queued again.
            elif turn.ticket >= (call.ticket or 0):
                call.ticket, call.has_turn = turn.ticket, True
                if len(call.locks) <= UNTHROTTLED_WEIGHT_MAX:
                    self._claim(call)
                else:
                    self._throttle_heavy_command(call, partial(self._sync_call_with_table, call))

    def _on_release(self, release: ReleaseCommand) -> None:
        """Claim the lock early if an uncommitted release will give a waiting call its turn."""
        table = self._replica.table
        first = next(iter(table.waiters.queue(release.lock).values()), None)
        if first is None or first.secret not in self._calls:
            return
        if [lease.secret for lease in table.holders(release.lock)] == [release.secret]:
            self._claim_before_turn(first)

    def _on_events(self, events: Sequence[Event]) -> None:
        """Send an early claim for the next waiter of each lock whose last hold was short."""
        if len(events) > EARLY_CLAIM_EVENTS_MAX or not self._replica.allows_fast_paths:
            return
        for event in events:
            if isinstance(event, ReleasedEvent) and event.held_ms < SHORT_HOLD_MS:
                for waiter in self._replica.table.waiters.queue(event.lock).values():
                    if waiter.slots != EXCLUSIVE:
                        break
                    if not waiter.claim_by_ms:
                        self._claim_before_turn(waiter)
                        break

    def _claim_before_turn(self, waiter: Waiter) -> None:
        """Send an early claim for a single-lock waiter whose caller waits at this node."""
        call = self._calls.get(waiter.secret)
        if call is None or call.ticket != waiter.ticket or call.is_over:
            return
        if len(waiter.locks) == 1:
            self._claim(call)

    def _find_already_done_outcome(self, call: WaitingAcquire) -> AlreadyDone | None:
        """Return ``AlreadyDone`` if a run with the call's label has succeeded, or else None."""
        command, table = call.command, self._replica.table
        if not isinstance(command, AcquireV3):
            return None
        period_s = command.period_s if isinstance(command, AcquireV4) else 0
        for lock in call.locks[:1] if table.cluster_version >= JOBS_LEVEL else call.locks:
            run = table.results.find_successful_run(lock, command.once_for, period_s)
            if run is not None:
                return AlreadyDone(lock, run)
        return None

    def _on_snapshot_installed(self) -> None:
        """Recheck all calls after a snapshot replaced the state, as turns may have been missed."""
        for call in list(self._calls.values()):
            self._sync_call_with_table(call)

    def _sync_call_with_table(self, call: WaitingAcquire) -> None:
        if call.ticket is None or call.is_left or call.is_claiming or call.future.done():
            return
        waiter = self._replica.table.find_waiter(call.ticket, call.secret)
        if waiter is None:
            self._end_wait(call, WaitEndReason.NODE_LOST)
        elif waiter.claim_by_ms:
            call.has_turn = True
            self._claim(call)
        elif call.is_over:
            # The table may have allowed less time than was requested.
            kept_ms = max(0, min(call.keep_ms, waiter.until_ms - self._replica.now_ms()))
            self._reserve_queue_position(call, kept_ms)
            self._end_wait(call, WaitEndReason.TIMEOUT, kept_ms)

    # Claiming, keeping a place, leaving

    def _claim(self, call: WaitingAcquire) -> None:
        if call.is_claiming or call.is_left or call.future.done():
            return
        assert call.ticket is not None
        call.is_claiming = True
        call.sent_s = self._loop.time()
        try:
            self._propose(ClaimTurn(call.ticket, call.secret), partial(self._on_claim, call))
        except NotServedError as error:
            self._retry_claim(call, error)

    def _retry_claim(self, call: WaitingAcquire, error: NotServedError) -> None:
        """Retry a claim that no leader accepted, for as long as the caller waits."""
        call.is_claiming = False
        again_s = self._loop.time() + CLAIM_RETRY_DELAY_S
        if call.is_left or again_s > self._call_deadline_s(call):
            self._propose_best_effort(LeaveQueue(call.ticket or 0, call.secret))
            self._set_result(call, error)
        elif self.refusal is not None:
            self._end_for_drain(call, self.refusal)
        else:
            self._loop.call_at(again_s, partial(self._sync_call_with_table, call))

    def _on_claim(self, call: WaitingAcquire, outcome: Outcome | GorillaError) -> None:
        if isinstance(outcome, Granted | GrantedAll):
            if call.is_left or call.future.done():
                self._undo_grant(call, outcome)
            self._set_result(call, outcome)
        elif isinstance(outcome, Queued):
            call.is_claiming = False
            if outcome.ticket != call.ticket:  # it queues again, behind an earlier due time
                call.ticket, call.has_turn = outcome.ticket, False
            if call.is_left:
                self._propose_best_effort(LeaveQueue(outcome.ticket, call.secret))
            elif self.refusal is not None:
                self._end_for_drain(call, self.refusal)  # the drain has left it to its claim
            else:
                # A snapshot installed in the meantime may have given the call another turn.
                self._loop.call_soon(partial(self._sync_call_with_table, call))
        elif isinstance(outcome, NotServedError):
            self._retry_claim(call, outcome)
        elif isinstance(outcome, WaitAlreadyEnded) and not call.has_turn:
            # The wait ended before its turn; the current entry may still report the reason.
            call.is_claiming = False
            self._loop.call_soon(partial(self._sync_call_with_table, call))
        elif isinstance(outcome, WaitAlreadyEnded):
            # The turn ended before the claim arrived, or a new policy refuses the reserved lock.
            self._end_wait(call, WaitEndReason.UNCLAIMED)
        else:
            self._set_result(call, outcome)

    def _reserve_queue_position(self, call: WaitingAcquire, reserved_ms: int) -> None:
        """Reserve the call's position for ``reserved_ms``, or until its owner's next request."""
        self._kept[call.secret] = call
        until_s = self._loop.time() + reserved_ms / 1_000
        self._loop.call_at(until_s, partial(self._on_reservation_expired, call))

    def _on_reservation_expired(self, call: WaitingAcquire) -> None:
        """Leave the queue if the expired reservation has its turn; else the table expires it."""
        waiter = self._replica.table.find_waiter(call.ticket or 0, call.secret)
        if waiter is not None and waiter.claim_by_ms:
            self._give_up_queue_position(call)
        self._kept.pop(call.secret, None)

    def _give_up_queue_position(self, call: WaitingAcquire) -> None:
        if self._kept.pop(call.secret, None) is not None:
            self._propose_best_effort(LeaveQueue(call.ticket or 0, call.secret))

    def _leave_queue(self, call: WaitingAcquire) -> None:
        """Leave the queue because the caller no longer waits."""
        if call.is_left:
            return
        call.is_left = True
        # The leader may still be delaying an early claim, in which case the Leave overtakes it.
        if call.ticket is not None and not (call.is_claiming and call.has_turn):
            leave = LeaveQueue(call.ticket, call.secret)
            if len(call.locks) <= UNTHROTTLED_WEIGHT_MAX:
                self._leaving.add(leave)
            else:
                self._throttle_heavy_command(call, partial(self._propose_best_effort, leave))

    def _throttle_heavy_command(self, call: WaitingAcquire, propose: Callable[[], None]) -> None:
        """Rate-limit a multi-lock wait's ``ClaimTurn`` or ``LeaveQueue``; both weigh the same."""
        claim = ClaimTurn(call.ticket or 0, call.secret)
        self._heavy.add(propose, estimate_weight(self._replica.table, claim))

    def _undo_grant(self, call: WaitingAcquire, outcome: object) -> None:
        if (command := make_undo_command(outcome, has_key=call.has_key)) is not None:
            self._propose_best_effort(command)

    def _end_wait(self, call: WaitingAcquire, why: WaitEndReason, kept_ms: int = 0) -> None:
        waited_ms, place = call.waited_ms(self._loop.time()), None
        if why is WaitEndReason.TIMEOUT:
            # The table ended the wait by cluster time, which counts whole milliseconds.
            waited_ms = max(waited_ms, call.waited_before_ms + call.wait_ms)
            place = self._queue_position(call, kept_ms)
        self._set_result(call, WaitEnded(why, waited_ms, place))

    def _queue_position(self, call: WaitingAcquire, kept_ms: int) -> QueuePosition | None:
        """Return the call's queue position; this also works just after the call left the queue."""
        if call.ticket is None:
            return None
        table, ticket = self._replica.table, call.ticket
        position = table.waiters.overall_position(
            ticket, call.locks, is_group=is_for_group(call.command)
        )
        if not kept_ms:
            return QueuePosition(position)
        until_ms = self._replica.now_ms() + kept_ms
        return QueuePosition(position, kept_ms, until_ms + table.wall_offset_ms)

    def _set_result(self, call: WaitingAcquire, result: Outcome | WaitEnded | GorillaError) -> None:
        if call.future.done():
            return
        if isinstance(result, GorillaError):
            call.future.set_exception(result)
        else:
            call.future.set_result(result)
        call.wake()

    def _remove_call(self, call: WaitingAcquire) -> None:
        if self._calls.get(call.secret) is call:
            del self._calls[call.secret]
        if not self._calls:
            self._replica.wants_uncommitted_entries = False
        if call.timer is not None:
            call.timer.cancel()
        if call.deadline_timer is not None:
            call.deadline_timer.cancel()

    def _propose(
        self, command: Command, done: OnOutcome, is_gone: IsCallerGone | None = None
    ) -> None:
        self._proposals.propose(command, self._loop.time() + self._deadline_s, done, is_gone)

    def _propose_best_effort(self, command: UnkeyedCommand) -> None:
        """Propose a best-effort command; if it is refused, the wait or lease expires by itself."""
        try:
            self._propose(command, _ignore_outcome)
        except NotServedError:
            return

    def _send_heartbeat(self) -> None:
        """Propose a heartbeat if this node has waiting calls or reserved queue positions."""
        if self._has_queued_calls():
            self._proposals.send_heartbeat()

    def _has_queued_calls(self) -> bool:
        return bool(self._kept) or any(call.ticket is not None for call in self._calls.values())


def make_undo_command(outcome: object, *, has_key: bool) -> UndoGrant | None:
    """Return the command that undoes an undelivered grant, or None if the grant must stay.

    The grant may be in use even though this response was lost: another node may have replayed it
    under its idempotency key, or listed it in its session. The table records neither. It does
    record that the owner acquired the lock again or extended it, and :class:`UndoGrant` then does
    nothing.
    """
    if has_key or not (isinstance(outcome, Granted | GrantedAll) and outcome.is_new):
        return None
    lease = outcome.lease if isinstance(outcome, Granted) else outcome.leases[0]
    if lease.session:
        return None
    return UndoGrant("", lease.group) if lease.group else UndoGrant(lease.lock, lease.secret)


def _ignore_outcome(_outcome: Outcome | GorillaError) -> None:
    """Ignore the outcome of a best-effort command."""
