"""Runs the Raft engine on an event loop, starting an iteration as soon as there is work."""

import asyncio
import logging
import math
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from gorilla.consensus.peers.handshake import PeerInfo, RefusalReason
from gorilla.consensus.ports import BlockingWorkRunner, Message
from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.membership import RemovedError
from gorilla.service.errors import NoLeaderError
from gorilla.service.ports import ConsensusView, ReadPoint, Role

log = logging.getLogger(__name__)

READ_DEADLINE_GRACE_S: Final = 0.1
"""Extra time after a read's deadline in which the engine can still time it out (seconds)."""

REMOVED_EXIT_DELAY_S: Final = 0.5
"""Delay before a removed node exits, so that in-flight responses can be sent (seconds)."""

LEADERLESS_WARNING_S: Final = 2.0
"""Time without a leader that causes a warning (seconds): longer than an election or a handover."""

REPLAY_PAUSE_S: Final = 0.001
"""Pause between engine iterations while a node applies a long log (seconds).

A request takes several event loop iterations, and would be slow if each of them also applied a
chunk of the log.
"""

TIMER_DELAY_S_MIN: Final = 0.001
"""Shortest delay of the timer (seconds): event loops count whole milliseconds."""

AwaitedCondition = tuple[Callable[[], bool], "asyncio.Future[None]"]


class EngineDriver:
    """Schedules the engine's iterations, and is its interface for the service and the network."""

    def __init__(
        self,
        build: Callable[[BlockingWorkRunner], Engine],
        *,
        on_change: Callable[[], None],
        on_failure: Callable[[BaseException], None],
        heard_s: Callable[[str], float | None] | None = None,
    ) -> None:
        """Build the engine.

        Args:
            build: Creates the engine, given the function that offloads its blocking work.
            on_change: Called after an iteration in which the leader, the term or a link changed,
                or in which this node began or ceased to lag.
            on_failure: Called once when the engine fails; the process must then exit.
            heard_s: Returns the time since a peer was last heard, pings included (seconds); by
                default only messages count.

        """
        self._loop = asyncio.get_running_loop()
        self._on_change = on_change
        self._on_failure = on_failure
        self._heard_s = heard_s
        self._scheduled: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf
        """When the timer fires (the engine's clock, seconds)."""
        self._is_behind = False
        self._has_changed = False
        self._reported_leadership: tuple[int, str | None] = (-1, None)
        self._reported_lagging = False
        self._leaderless: asyncio.TimerHandle | None = None
        self._view: ConsensusView | None = None
        self._is_stopped = False
        self._offloaded: set[asyncio.Future[None]] = set()
        self._conditions: list[AwaitedCondition] = []
        self._on_linked: Callable[[str], None] = lambda _: None
        self._on_unlinked: Callable[[str], None] = lambda _: None
        self._on_removed: Callable[[], None] = lambda: None
        self.engine = build(self.offload)

    def subscribe(
        self,
        handlers: Mapping[str, Callable[[str, Message], None]],
        *,
        on_linked: Callable[[str], None],
        on_unlinked: Callable[[str], None],
        on_removed: Callable[[], None],
    ) -> None:
        """Register handlers for non-Raft messages, by type, and for link and removal events.

        The engine sees each event first. ``on_removed`` is called when this node has been removed
        from the cluster, right before it exits.
        """
        self.engine.subscribe(handlers)
        self._on_linked, self._on_unlinked, self._on_removed = on_linked, on_unlinked, on_removed

    def start(self) -> None:
        """Schedule the first engine iteration."""
        self.wake()

    def stop(self) -> None:
        self._is_stopped = True
        for handle in (self._scheduled, self._timer, self._leaderless):
            if handle is not None:
                handle.cancel()

    def wake(self) -> None:
        """Schedule an engine iteration that includes housekeeping."""
        self.engine.request_housekeeping()
        self._schedule()

    def _schedule(self) -> None:
        """Schedule one engine iteration for all events of the current event loop iteration."""
        self._view = None
        if self._scheduled is not None or self._is_stopped:
            return
        if self._is_behind:
            self._scheduled = self._loop.call_later(REPLAY_PAUSE_S, self._run)
        else:
            self._scheduled = self._loop.call_soon(self._run)

    def _run(self) -> None:
        self._scheduled = None
        if self._is_stopped:
            return
        engine = self.engine
        try:
            more = engine.run_iteration()
            self._view = None
            if engine.pace.status.is_lagging != self._reported_lagging:
                self._reported_lagging, self._has_changed = not self._reported_lagging, True
            if (
                self._conditions
                or self._has_changed
                or engine.leadership != self._reported_leadership
            ):
                self._notify_state_watchers()
            self._is_behind = more and engine.has_unapplied_entries
            if more:
                self._schedule()
            elif engine.due_s < self._timer_s:
                self._set_timer(engine.due_s)
        except Exception as error:
            # Without further iterations, the node would neither send heartbeats nor notice missing
            # ones.
            self._fail(error)

    def _set_timer(self, due_s: float) -> None:
        """Set the timer for the next iteration; it re-arms if that iteration is postponed."""
        if self._timer is not None:
            self._timer.cancel()
        if not self._is_stopped:
            delay_s = max(TIMER_DELAY_S_MIN, due_s - self.engine.now())
            self._timer, self._timer_s = self._loop.call_later(delay_s, self._on_timer), due_s

    def _on_timer(self) -> None:
        is_postponed = self.engine.due_s > self._timer_s
        self._timer, self._timer_s = None, math.inf
        if is_postponed:
            self._set_timer(self.engine.due_s)
        else:
            self._schedule()

    def _notify_state_watchers(self) -> None:
        for predicate, met in self._conditions:
            if not met.done() and predicate():
                met.set_result(None)
        seen = self.engine.leadership
        if seen != self._reported_leadership:
            self._log_leader(seen)
        if seen != self._reported_leadership or self._has_changed:
            self._reported_leadership, self._has_changed = seen, False
            self._on_change()

    def _log_leader(self, leadership: tuple[int, str | None]) -> None:
        term, leader_id = leadership
        leader = self.view().leader
        if leader is None:
            if self._reported_leadership[1] is not None:
                log.info("no leader with a majority is known (term %d)", term)
                self._leaderless = self._loop.call_later(
                    LEADERLESS_WARNING_S, self._warn_leaderless
                )
            return
        if self._leaderless is not None:
            self._leaderless.cancel()
        if leader_id == self.engine.me.id:
            log.info("leads term %d", term)
        else:
            log.info("follows %s in term %d", leader.name, term)

    def _warn_leaderless(self) -> None:
        term, _ = self.engine.leadership
        log.warning(
            "no leader with a majority is known for %g s (term %d)", LEADERLESS_WARNING_S, term
        )

    def _fail(self, error: BaseException) -> None:
        self.stop()
        if isinstance(error, RemovedError):
            self._on_removed()
            self._loop.call_later(REMOVED_EXIT_DELAY_S, self._on_failure, error)
        else:
            self._on_failure(error)

    def _call_engine(self, call: Callable[[], None]) -> None:
        if self._is_stopped:
            return
        try:
            call()
        except Exception as error:
            self._fail(error)
            return
        self.wake()

    async def wait_until(self, predicate: Callable[[], bool], deadline_s: float) -> bool:
        """Wait until ``predicate()`` is true after an iteration, up to ``deadline_s`` (loop time).

        Returns:
            Whether the condition became true before the deadline.

        """
        if predicate():
            return True
        met: asyncio.Future[None] = self._loop.create_future()
        condition = (predicate, met)
        self._conditions.append(condition)
        try:
            await asyncio.wait((met,), timeout=max(0.0, deadline_s - self._loop.time()))
        finally:
            self._conditions.remove(condition)
        return met.done()

    async def transfer_leadership(self, deadline_s: float) -> None:
        """If this node is the leader, transfer leadership by ``deadline_s`` (loop time)."""
        self.engine.begin_step_down()
        view = self.view()
        if view.role is not Role.LEADER or not view.progress:
            return
        self.wake()
        # Stepping down is not enough: the successor may still need this node's vote.
        if self._is_stopped or not await self.wait_until(
            lambda: self.view().leader not in (None, view.me), deadline_s
        ):
            log.warning("leadership could not be handed over in time")
            self.engine.cancel_step_down()

    # -- offload

    def offload(
        self, work: Callable[[], None], done: Callable[[BaseException | None], None]
    ) -> None:
        """Run ``work`` in a thread, then ``done`` on the loop: see ``BlockingWorkRunner``."""
        future = self._loop.run_in_executor(None, work)
        self._offloaded.add(future)
        future.add_done_callback(self._offloaded.discard)
        future.add_done_callback(
            lambda finished: self._call_engine(lambda: done(finished.exception()))
        )

    async def stop_and_wait(self, timeout_s: float) -> None:
        """Stop the engine, and wait for offloaded work, which still uses the disk."""
        self.stop()
        if self._offloaded:
            await asyncio.wait(self._offloaded, timeout=timeout_s)

    # -- called by the peer network

    def connected(self, peer_id: str, info: PeerInfo) -> None:
        self._has_changed = True
        self._call_engine(lambda: self.engine.connected(peer_id, info.version, info.level))
        self._on_linked(peer_id)

    def disconnected(self, peer_id: str) -> None:
        self._has_changed = True
        self._call_engine(lambda: self.engine.disconnected(peer_id))
        self._on_unlinked(peer_id)

    def unreachable(self, peer_id: str) -> None:
        """Report to the engine that a member's process is dead."""
        self._call_engine(lambda: self.engine.unreachable(peer_id))

    def refused(self, peer_name: str, reason: str, text: str) -> None:
        """Stop this node if a peer refused it because it was removed from the cluster."""
        if reason == RefusalReason.REMOVED and not self._is_stopped:
            self._fail(RemovedError(f"{peer_name} refuses this node: {text}"))

    def received(self, peer_id: str, message: Message) -> None:
        if self._is_stopped:
            return
        try:
            if self.engine.received(peer_id, message):
                self._schedule()
        except Exception as error:
            self._fail(error)

    # -- service.ports.Consensus

    def view(self) -> ConsensusView:
        """Return the node's consensus state as of the last iteration."""
        if self._view is None:
            self._view = self._with_last_heard_times(self.engine.view())
        return self._view

    def _with_last_heard_times(self, view: ConsensusView) -> ConsensusView:
        heard_s = self._heard_s
        if heard_s is None:
            return view
        progress = tuple(
            msgspec.structs.replace(one, heard_s=heard_s(one.member.id)) for one in view.progress
        )
        return msgspec.structs.replace(view, progress=progress)

    def submit_batch(self, batch_number: int, batch: bytes) -> bool:
        taken = not self._is_stopped and self.engine.submit_batch(batch_number, batch)
        if taken and not self.engine.can_defer_iteration():
            self._schedule()
        return taken

    async def read_point(self, deadline_s: float) -> ReadPoint:
        """Wait until this node may serve a linearizable read from its own state."""
        future: asyncio.Future[ReadPoint | None] = self._loop.create_future()

        def done(point: ReadPoint | None) -> None:
            if not future.done():
                future.set_result(point)

        left = deadline_s - self._loop.time()
        self.engine.request_read(done, self.engine.now() + left)
        self.wake()
        # A running engine times the read out itself, but a stopping node runs no iterations.
        await asyncio.wait((future,), timeout=max(0.0, left) + READ_DEADLINE_GRACE_S)
        point = future.result() if future.done() else None
        if point is None:
            raise NoLeaderError("no leader confirmed the read in time; nothing was changed")
        return point
