"""This node's proposals: commands are numbered, batched and resent until they are resolved.

The proposer and the lock table together ensure exactly-once semantics. The table applies each
command number of an origin (proposing process) at most once, and never a number that the origin has
*confirmed*. This module ensures that

* a command retains its number while a copy of it may be in flight, so resending it is safe,
  whatever happened to the first copy;
* ``confirmed`` passes a number only when no caller waits for it any more: the command was resolved
  or abandoned. If a copy of an abandoned command arrives before the table learns that, it is
  applied once; if it arrives later, never. Both agree with what the caller was told (*unknown*);
* an error is reported as definite only while no copy can be in flight: the command was never handed
  to consensus, or the leader refused it every time.

The table forgets an origin that has proposed nothing for a long time, and then refuses to guess
what it has applied (``OriginForgotten``). So after a long idle period, and
after such an outcome, the origin *reopens*. It does so only when no copy of an unresolved command
can be in flight, and renumbers all queued commands, so that every earlier number is confirmed and
can't be applied.

This relies on one assumption: no opening batch stays in flight for as long as the table remembers
an idle origin (ten minutes of cluster time). If one did, and arrived twice, it could repeat a
command whose caller never got a response.
"""

import asyncio
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from itertools import islice
from operator import attrgetter
from typing import Final

import msgspec

from gorilla.domain import codec, limits
from gorilla.domain.commands import Batch, Command
from gorilla.domain.outcomes import OriginForgotten, Outcome
from gorilla.domain.validation import find_validation_error
from gorilla.service.errors import (
    DrainingError,
    GorillaError,
    NoLeaderError,
    NotServedError,
    OutcomeUnknownError,
    OverloadedError,
)
from gorilla.service.ports import Consensus, ConsensusView
from gorilla.service.replication.admission import AdmissionControl
from gorilla.service.time import EventLoop, TimerHandle

REREGISTER_AFTER_IDLE_S: Final = limits.ORIGIN_IDLE_MS_MAX / 2_000
"""Seconds without an outcome after which this process registers with the lock table again, before
the table drops its record of the process. This is only half of the table's idle limit, because the
two use different clocks."""

OnOutcome = Callable[[Outcome | GorillaError], None]
"""Completion callback of a command, called once with either its outcome or an error."""

IsCallerGone = Callable[[], bool]
"""Callback that returns whether the caller of a command has disconnected."""

IsPermitted = Callable[["Proposal"], bool]
"""Callback that returns whether the caller's credential still allows sending a command."""

LeaderKey = tuple[int, str]
"""Identifies a leader by its term and its member id."""

BATCH_BYTES_MAX: Final = 192 * 1024
"""Maximum encoded size of one batch; several batches fit in one log entry."""

SCAN_PAUSE_PER_COMMAND_S: Final = 2e-6
"""Minimum pause between two scans for due commands, per pending command (seconds). Nearly all
commands are resolved long before they are due, so their due times are not kept sorted."""

_GET_COMMAND_NUMBER: Final = attrgetter("number")
_GET_NUMBER_AND_COMMAND: Final = attrgetter("number", "command")


class ProposalLimits(msgspec.Struct, frozen=True, kw_only=True):
    pending_max: int = 10_000
    """Maximum number of pending commands; further ones are refused immediately."""
    ahead_max: int = limits.OUTCOMES_PER_ORIGIN_MAX
    """Maximum difference between the numbers of the newest and the oldest pending command. The lock
    table retains only this many outcomes per origin (proposing process)."""
    leader_grace_s: float = 2.0
    """How long a command waits for a leader before it fails without effect."""
    retry_s: float = 0.05
    """Retry interval for commands that could not be sent to the leader."""
    resend_after_s: float = 1.0
    """Time without an outcome after which a command is resent; doubled for each copy."""
    resend_after_s_max: float = 4.0
    copies_max: int = 16
    """Maximum number of copies of one command in flight; after that it only waits for its
    deadline."""


class ProposalCounts(msgspec.Struct):
    """Counters since the process started, for metrics."""

    submitted: int = 0
    resolved: int = 0
    offers: int = 0
    """Number of batches handed to consensus."""
    offered_again: int = 0
    """Number of commands that were resent after an earlier batch had carried them."""
    refused: int = 0
    """Number of batches that the leader refused as a whole."""
    undone: int = 0
    """Number of commands that failed definitely, without being applied."""
    unknown: int = 0
    """Number of commands that failed with an unknown outcome."""
    forgotten: int = 0
    """Number of commands that the lock table rejected because it had dropped its record of this
    process."""


class Proposal(msgspec.Struct, eq=False):
    """A command that awaits its outcome. Times are loop time, in seconds."""

    number: int
    command: Command
    submitted_s: float
    deadline_s: float
    grace_ends_s: float
    due_s: float
    """When the command is next resent or failed."""
    done: OnOutcome
    is_gone: IsCallerGone | None
    offers: tuple[int, ...] = ()
    """The numbers of the offers (batches sent to the leader) that carried the command and were not
    refused. Unless this is empty, the command may still be applied."""
    sent_to: LeaderKey | None = None
    is_permitted: IsPermitted | None = None

    def forget_batch(self, batch_number: int) -> None:
        self.offers = tuple(other for other in self.offers if other != batch_number)

    @property
    def is_in_flight(self) -> bool:
        """Whether a copy of the command may be in flight."""
        return bool(self.offers)

    @property
    def fails_at_s(self) -> float:
        """Loop time (seconds) at which the command fails unless it is resolved first."""
        return self.deadline_s if self.offers else min(self.deadline_s, self.grace_ends_s)


class _SentBatch:
    """The commands of one batch sent to the leader, retained until all of them are resolved."""

    __slots__ = ("commands", "unresolved")

    def __init__(self, commands: Sequence[Proposal]) -> None:
        self.commands = commands
        self.unresolved = len(commands)


class Proposals:
    """Tracks this process's commands from submission to outcome, and resends them safely."""

    def __init__(
        self,
        consensus: Consensus,
        loop: EventLoop,
        origin: str,
        bounds: ProposalLimits | None = None,
    ) -> None:
        """Propose commands under the name ``origin``, which no other process may ever use."""
        self.origin = origin
        self.counts = ProposalCounts()
        self._consensus = consensus
        self._loop = loop
        self._bounds = bounds or ProposalLimits()
        self.admission = AdmissionControl(self._bounds.pending_max)
        self._timer: TimerHandle | None = None
        self._timer_s = math.inf
        self._rests_until_s = -math.inf
        self._next_number = 1
        self._confirmed = 0
        self._pending: dict[int, Proposal] = {}
        self._queue: dict[int, Proposal] = {}
        self._in_flight = 0
        self._next_offer = first_batch_number(origin)
        self._offers: dict[int, _SentBatch] = {}
        self._leader: LeaderKey | None = None
        self._flush_is_scheduled = False
        self._blocked = False
        self._opening = True
        self._forgotten = False
        self._resolved_s = loop.time()
        self._draining = False
        self._drained: asyncio.Future[None] | None = None
        self._permits: dict[object, IsPermitted | None] = {}

    @property
    def pending(self) -> int:
        """Number of commands without an outcome."""
        return len(self._pending)

    def pending_commands(self) -> list[Command]:
        return [proposal.command for proposal in self._pending.values()]

    @property
    def is_draining(self) -> bool:
        """Whether new commands are refused because the node is stopping."""
        return self._draining

    @contextmanager
    def permitted_while(self, is_permitted: IsPermitted | None) -> Iterator[None]:
        """Send and resend what the current task submits in this block only while it is permitted.

        Otherwise a command fails: definitely, unless a copy is in flight. None lifts the condition
        of an outer block, for the commands with which the node cleans up after a caller.
        """
        task = asyncio.current_task()
        outer = self._permits.get(task)
        self._permits[task] = is_permitted
        try:
            yield
        finally:
            if outer is None:
                self._permits.pop(task, None)
            else:
                self._permits[task] = outer

    async def submit(
        self, command: Command, deadline_s: float, is_gone: IsCallerGone | None = None
    ) -> Outcome:
        """Propose ``command`` and return its outcome.

        Args:
            command: The command, within ``limits`` (ValueError otherwise).
            deadline_s: Loop time (seconds) at which to give up.
            is_gone: Returns whether the caller has disconnected; an unsent command is then dropped.

        Raises:
            DrainingError: The node is stopping. Definite.
            OverloadedError: This node or the leader is full, or the deadline has passed. Definite.
            NoLeaderError: No leader accepted the command in time. Definite.
            OutcomeUnknownError: The command was sent, but no outcome arrived in time. It may have
                been applied, or be applied later; proposing it again under another number is not
                safe.

        """
        future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        pending = self.propose(command, deadline_s, partial(_set_future, future), is_gone)
        if self._permits:
            pending.is_permitted = self._permits.get(asyncio.current_task())
        try:
            return await future
        except BaseException:
            self.abandon(pending)
            raise

    def propose(
        self,
        command: Command,
        deadline_s: float,
        done: OnOutcome,
        is_gone: IsCallerGone | None = None,
    ) -> Proposal:
        """Like :meth:`submit`, but pass the outcome, or a later error, to ``done``."""
        now_s = self._loop.time()
        self._admit(command, now_s, deadline_s)
        number, self._next_number = self._next_number, self._next_number + 1
        grace_ends_s = now_s + self._bounds.leader_grace_s
        due_s = min(grace_ends_s, deadline_s)
        pending = Proposal(number, command, now_s, deadline_s, grace_ends_s, due_s, done, is_gone)
        if self._permits and is_gone is not None:  # others are the node's own, such as claims
            pending.is_permitted = self._permits.get(asyncio.current_task())
        self._pending[number] = self._queue[number] = pending
        if pending.due_s < self._timer_s:
            self._set_timer(pending.due_s)
        self.counts.submitted += 1
        if not (self._blocked or self._flush_is_scheduled):
            self._schedule_flush()
        return pending

    def abandon(self, proposal: Proposal) -> None:
        """Drop a command whose caller no longer waits; do nothing if it is already resolved.

        A command that was sent may still be applied; an unsent one never will be.
        """
        if self._pending.get(proposal.number) is proposal:
            self._remove_proposal(proposal)

    def send_heartbeat(self) -> None:
        """Send the lock table a best-effort heartbeat from this process.

        A heartbeat never registers the process with the table, so it is safe however long the
        process has been idle.
        """
        if self._draining or self._forgotten:
            return
        offer, self._next_offer = self._next_offer, self._next_offer + 1
        batch = Batch(self.origin, self._advance_confirmed_number(), opens=False, commands=())
        self._consensus.submit_batch(offer, codec.encode_batch(batch))

    def retry_now(self) -> None:
        """Retry sending now, because the leader or the connection to it may have changed."""
        self._queue_for_new_leader()
        self._schedule_flush()

    def resolve(self, number: int, outcome: Outcome) -> None:
        """Complete this process's command ``number`` with the outcome of its applied entry."""
        pending = self._pending.get(number)
        if type(outcome) is OriginForgotten:
            if pending is not None:
                self._handle_unknown_origin(pending)
            return
        self._opening = False
        self._resolved_s = self._loop.time()
        if pending is None:
            return
        self.counts.resolved += 1
        took_s = self._resolved_s - pending.submitted_s
        self.admission.record_latency(self._resolved_s, took_s, len(self._pending))
        self._remove_proposal(pending)
        pending.done(outcome)

    def on_batch_refused(self, batch_number: int) -> None:
        """Handle the leader's refusal of batch ``batch_number``; nothing was appended."""
        refused = self._offers.pop(batch_number, None)
        if refused is None:
            return
        self.counts.refused += 1
        now_s = self._loop.time()
        for pending in refused.commands:
            if batch_number not in pending.offers:
                continue
            pending.forget_batch(batch_number)
            if not pending.offers:
                self._in_flight -= 1
                pending.grace_ends_s = now_s + self._bounds.leader_grace_s
            if pending.number not in self._queue:
                self._set_due_time(pending, min(now_s + self._bounds.retry_s, pending.fails_at_s))

    async def drain(self, timeout_s: float) -> int:
        """Refuse new commands and wait for the pending ones, at most ``timeout_s`` seconds.

        Returns:
            The number of commands that are still pending.

        """
        self._draining = True
        if self._pending:
            self._drained = self._drained or asyncio.get_running_loop().create_future()
            await asyncio.wait([self._drained], timeout=timeout_s)
        return len(self._pending)

    def close(self) -> None:
        """Fail all pending commands and cancel the timer."""
        self._draining = True
        for pending in list(self._pending.values()):
            self._fail_command(pending)
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_s = None, math.inf

    def _admit(self, command: Command, now_s: float, deadline_s: float) -> None:
        if (fault := find_validation_error(command)) is not None:
            raise ValueError(fault)  # the leader would leave its whole batch out
        if self._draining:
            raise DrainingError("this node is stopping: try another node")
        if deadline_s <= now_s:
            raise OverloadedError("the deadline passed before the command could be proposed")
        if len(self._pending) >= self._bounds.pending_max:
            raise OverloadedError(f"{len(self._pending)} commands are waiting for their outcome")
        lowest = self._next_number - self._bounds.ahead_max
        if self._confirmed < lowest and self._advance_confirmed_number() < lowest:
            raise OverloadedError("an earlier command is still waiting for its outcome")

    # Sending batches to the leader

    def _enqueue(self, proposal: Proposal) -> None:
        self._queue[proposal.number] = proposal
        self._set_due_time(proposal, proposal.fails_at_s)

    def _schedule_flush(self) -> None:
        if self._queue and not self._flush_is_scheduled:
            self._flush_is_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Send all queued commands to the leader, in as few batches as the limits allow."""
        self._flush_is_scheduled = False
        if self._leader is None:
            self._queue_for_new_leader()
        self._reregister_if_due()
        # If the origin must reopen, send nothing until every in-flight command has an outcome.
        self._blocked = self._forgotten
        while self._queue and not self._blocked:
            commands = list(islice(self._queue.values(), limits.COMMANDS_PER_BATCH_MAX))
            # Drop the commands whose callers disconnected before any copy was sent, or have
            # lost their credential.
            unwanted = [
                proposal
                for proposal in commands
                if (proposal.is_gone and not proposal.offers and proposal.is_gone())
                or (proposal.is_permitted and not proposal.is_permitted(proposal))
            ]
            for pending in unwanted:
                self._fail_command(pending)
            self._blocked = not unwanted and not self._send_batch(commands)
        if self._blocked:
            self._set_timer(self._loop.time() + self._bounds.retry_s)

    def _send_batch(self, commands: Sequence[Proposal]) -> bool:
        """Send ``commands`` as one batch, split if too large; return whether all were sent."""
        commands = sorted(commands, key=_GET_COMMAND_NUMBER)
        numbered = tuple(map(_GET_NUMBER_AND_COMMAND, commands))
        batch = Batch(self.origin, self._advance_confirmed_number(), self._opening, numbered)
        payload = codec.encode_batch(batch)
        if len(payload) > BATCH_BYTES_MAX and len(commands) > 1:
            half = len(commands) // 2
            return self._send_batch(commands[:half]) and self._send_batch(commands[half:])
        offer, self._next_offer = self._next_offer, self._next_offer + 1
        # Mark them in flight before the call, because consensus may respond synchronously.
        self._mark_in_flight(offer, commands)
        if not self._consensus.submit_batch(offer, payload):
            self._unmark_in_flight(offer)
            return False
        self.counts.offers += 1
        return True

    def _mark_in_flight(self, batch_number: int, commands: Sequence[Proposal]) -> None:
        now_s, bounds = self._loop.time(), self._bounds
        self._offers[batch_number] = _SentBatch(commands)
        for pending in commands:
            del self._queue[pending.number]
            silence_s = bounds.resend_after_s
            if pending.offers:
                self.counts.offered_again += 1
                # The resend delay doubles with each copy that may be in flight.
                silence_s = min(silence_s * 2 ** len(pending.offers), bounds.resend_after_s_max)
            else:
                self._in_flight += 1
            pending.offers += (batch_number,)
            pending.sent_to = self._leader
            resend_s = now_s + silence_s
            pending.due_s = min(pending.deadline_s, resend_s)
            if pending.due_s < self._timer_s:
                self._set_timer(pending.due_s)

    def _unmark_in_flight(self, batch_number: int) -> None:
        """Undo :meth:`_mark_in_flight` for a batch that could not be sent."""
        for pending in self._offers.pop(batch_number).commands:
            pending.forget_batch(batch_number)
            if pending.offers:
                self.counts.offered_again -= 1
            else:
                self._in_flight -= 1
            self._enqueue(pending)

    def _queue_for_new_leader(self) -> None:
        """Requeue commands sent to a former leader: they may be lost or truncated from its log."""
        view = self._consensus.view()
        if view.leader is None or (view.term, view.leader.id) == self._leader:
            return
        self._leader = (view.term, view.leader.id)
        for pending in self._pending.values():
            if pending.offers and pending.sent_to != self._leader:
                self._queue_for_resend(pending)

    def _queue_for_resend(self, proposal: Proposal) -> None:
        if len(proposal.offers) < self._bounds.copies_max:
            self._enqueue(proposal)
        else:
            self._set_due_time(proposal, proposal.fails_at_s)

    def _advance_confirmed_number(self) -> int:
        while self._confirmed + 1 < self._next_number and self._confirmed + 1 not in self._pending:
            self._confirmed += 1
        return self._confirmed

    # Reopening

    def _handle_unknown_origin(self, proposal: Proposal) -> None:
        """Requeue or fail a command rejected because the table had no record of this process."""
        self.counts.forgotten += 1
        self._forgotten = True
        if len(proposal.offers) > 1:
            self._fail_command(proposal)
            return
        self._remove_from_sent_batches(proposal)
        proposal.grace_ends_s = self._loop.time() + self._bounds.leader_grace_s
        self._enqueue(proposal)
        self._schedule_flush()

    def _reregister_if_due(self) -> None:
        is_due = self._forgotten or self._loop.time() - self._resolved_s > REREGISTER_AFTER_IDLE_S
        if self._in_flight or not is_due:
            return
        renumbered = list(self._pending.values())
        self._pending.clear()
        self._queue.clear()
        for pending in renumbered:
            pending.number, self._next_number = self._next_number, self._next_number + 1
            self._pending[pending.number] = pending
            self._enqueue(pending)
        self._opening = True
        self._forgotten = False
        # Batches are marked as opening until an outcome arrives; the idle time restarts now.
        self._resolved_s = self._loop.time()

    # Timeouts and failure

    def _set_due_time(self, proposal: Proposal, due_s: float) -> None:
        proposal.due_s = due_s
        self._set_timer(due_s)

    def _set_timer(self, due_s: float) -> None:
        """Set the shared timer to ``due_s`` (loop time), unless it already fires earlier."""
        if due_s >= self._timer_s:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = due_s
        self._timer = self._loop.call_at(max(due_s, self._rests_until_s), self._on_timer)

    def _on_timer(self) -> None:
        now_s = self._loop.time()
        self._timer, self._timer_s = None, math.inf
        self._rests_until_s = now_s + SCAN_PAUSE_PER_COMMAND_S * len(self._pending)
        for pending in [proposal for proposal in self._pending.values() if proposal.due_s <= now_s]:
            if self._pending.get(pending.number) is not pending:
                continue  # the callback of an earlier command has abandoned it
            if now_s >= pending.fails_at_s:
                self._fail_command(pending)
            else:
                self._queue_for_resend(pending)
        self._queue_for_new_leader()
        self._flush()
        self._set_timer(
            min([proposal.due_s for proposal in self._pending.values()], default=math.inf)
        )

    def _fail_command(self, proposal: Proposal) -> None:
        """Fail a command, with an unknown outcome if a copy of it may still be in flight."""
        exposed = proposal.is_in_flight
        self._remove_proposal(proposal)
        if exposed:
            self.counts.unknown += 1
            proposal.done(OutcomeUnknownError(self._loop.time() - proposal.submitted_s))
        else:
            self.counts.undone += 1
            proposal.done(_make_not_served_error(self._consensus.view()))

    def _remove_proposal(self, proposal: Proposal) -> None:
        """Stop tracking a command that no caller awaits, so that its number can be confirmed."""
        self._remove_from_sent_batches(proposal)
        del self._pending[proposal.number]
        if proposal.number in self._queue:
            del self._queue[proposal.number]
        if self._drained is not None and not self._pending and not self._drained.done():
            self._drained.set_result(None)

    def _remove_from_sent_batches(self, proposal: Proposal) -> None:
        """Remove a command from the sent batches that carried it, and drop the emptied batches."""
        self._in_flight -= bool(proposal.offers)
        for number in proposal.offers:
            offer = self._offers[number]
            offer.unresolved -= 1
            if not offer.unresolved:
                del self._offers[number]
        proposal.offers = ()


def first_batch_number(origin: str) -> int:
    """Return the number of a process's first batch, far from the numbers of other processes.

    The leader may still respond to an offer from this node's previous process.
    """
    return int.from_bytes(blake2b(origin.encode(), digest_size=6).digest(), "big")


def _make_not_served_error(view: ConsensusView) -> NotServedError:
    """Return the definite error for a command that no leader accepted in time."""
    if view.leader is None:
        return NoLeaderError("no leader took the command in time; nothing was done")
    return OverloadedError("the leader accepted no more commands in time; nothing was done")


def _set_future(future: asyncio.Future[Outcome], result: Outcome | GorillaError) -> None:
    """Set a command's outcome or error on ``future``, unless the caller cancelled it."""
    if future.done():
        return
    if isinstance(result, GorillaError):
        future.set_exception(result)
    else:
        future.set_result(result)
