"""One simulated node: a machine with a disk and a clock, and its successive processes."""

import asyncio
import traceback
from collections import deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from gorilla.consensus.pace.lag import NOTABLE_LAG_S
from gorilla.consensus.peers.handshake import RefusalReason
from gorilla.consensus.raft.membership import MembershipChangeRefusedError
from gorilla.consensus.raft.reads import OnReadPoint
from gorilla.service.ports import ReadPoint
from tests.support.sim.machine.disk import KilledError
from tests.support.sim.machine.loop import NodeLoop
from tests.support.sim.machine.scheduler import Event, Scheduler
from tests.support.sim.nodes.parts import Machine, Process, peer_info
from tests.support.sim.record.history import (
    JournalOpened,
    LagVerdict,
    LeaderElected,
    MembershipChanged,
    ReadConfirmed,
    SnapshotLoaded,
)

if TYPE_CHECKING:
    from gorilla.consensus.journal import Journal

STEPS_PER_INSTANT_MAX = 20_000
"""The most steps that a process may take without time passing; more is a livelock."""


@dataclass(frozen=True, slots=True)
class MatchPoint:
    """The last entry that a leader counts as acknowledged by a follower."""

    term: int
    """The leader's term."""
    index: int
    entry_term: int


class Surroundings(Protocol):
    """What a node sees of the simulated world."""

    scheduler: Scheduler
    nodes: dict[str, "SimNode"]
    newest_applied: int

    def sends(self, node: str, peer: str, message: dict[str, Any]) -> None:
        """Send a node's message over the network."""
        ...

    def resets(self, node: str, peer: str) -> None:
        """Break a node's connection to a peer."""
        ...

    def counts(self, node: "SimNode", peer: str, claim: "MatchPoint") -> None:
        """Record that a leader has processed a peer's acknowledgement."""
        ...

    def applies(self, node: "SimNode", index: int, term: int) -> None:
        """Record that a node applies an entry."""
        ...

    def happens(self, what: str) -> None:
        """Increment the run's counter of this name."""
        ...

    def commits_change(self, changed: MembershipChanged) -> None:
        """Record that a node applies a membership change."""
        ...

    def level_of(self, peer: str) -> int:
        """Return the feature level of the process that runs on a node."""
        ...

    def name_of(self, peer: str) -> str:
        """Return the member name of a node, by which peers dial it."""
        ...

    def missing_committed_entries(self, node: "SimNode", term: int) -> tuple[int, ...]:
        """Return the indices that were committed in earlier terms and that a new leader lacks."""
        ...

    def died(self, node: "SimNode", why: str, error: Exception | None) -> None:
        """Handle a process that stopped with an error or, if there is none, died at a disk step."""
        ...


class SimNode:
    """A machine of the cluster and, while it is up, the process on it."""

    def __init__(self, world: Surroundings, machine: Machine) -> None:
        self.world = world
        self.machine = machine
        self.id = machine.member_id
        self.scheduler = world.scheduler
        self.rng = world.scheduler.random(f"node {self.id}")
        self.life = 0
        self.is_paused = False
        self.is_lagging = False
        """Whether the process has stepped aside because it lags."""
        self.process: Process | None = None
        self.voters: tuple[str, ...] = ()
        """The voters of the newest membership in its log, as last sampled."""
        self.journal: Journal | None = None
        """The journal that a process of this node opened last."""
        self._loop: NodeLoop | None = None
        self._dying: str | None = None
        self._error: Exception | None = None
        self._held: deque[tuple[int, Callable[..., object], tuple[Any, ...]]] = deque()
        self._instant = 0.0
        self._steps = 0

    @property
    def is_up(self) -> bool:
        """Whether a process runs (paused or not)."""
        return self.process is not None

    @property
    def keeps_up(self) -> bool:
        """Whether the node has neither stepped aside, nor a lag for which it soon may."""
        lag_s = self.process.engine.pace.status.lag_s if self.process else None
        return not self.is_lagging and (lag_s or 0.0) <= NOTABLE_LAG_S

    @property
    def loop(self) -> NodeLoop:
        """The event loop of the process that runs."""
        assert self._loop is not None
        return self._loop

    def runs(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether ``loop`` belongs to this node's process."""
        return loop is self._loop

    # Lifecycle

    def start(self) -> None:
        """Start a process on what the disk holds."""
        if self._loop is not None or self.machine.is_waiting:
            return
        if self.machine.clock.ahead_s:  # a killed process exits only when its sync returns
            self.scheduler.at(self.machine.clock.true_s, self._start_unless_retired)
            return
        self.life += 1
        self._dying = self._error = None
        self.machine.busy_until = 0.0
        self.machine.disk.restart()
        clock, rate = self.machine.clock, self.machine.clock.rate
        self._loop = NodeLoop(  # type: ignore[abstract]  # the rest of a loop is never called
            lambda delay_s, *call: self.post(clock.ahead_s + delay_s, *call),
            clock.slewed,
            lambda: rate + clock.slewed_share(),
            self.rng,
            self._loop_error,
        )
        self._enter(self.life, self._boot, ())

    def _start_unless_retired(self) -> None:
        if self.id in self.world.nodes:
            self.start()

    def _boot(self) -> None:
        self.process = process = Process(self)
        self.journal = process.journal
        self._remembers(process.journal)
        self.scheduler.note("start", self.id, f"life {self.life}", process.describe())
        self.record_loaded()

    def _remembers(self, journal: "Journal") -> None:
        term, vote = journal.getCurrentTerm(), journal.getVotedForNodeId()
        opened = JournalOpened(self.scheduler.now, self.id, term, vote)
        self.machine.history.opened.append(opened)

    def kill(self, why: str) -> None:
        """End the process at this instant: kill -9."""
        self.scheduler.note("KILL", self.id, why, self._state())
        self.look_at_membership()
        self.record_lagging(is_lagging=False)
        self.process = None
        self.is_paused = False
        self._held.clear()
        if self._loop is not None:
            self._loop.kill()
            self._loop = None

    def look_at_membership(self) -> None:
        """Sample the voters from the node's log, if it is running."""
        if self.process is not None:
            self.voters = self.process.voters()

    def _state(self) -> str:
        if self.process is None:
            return "which had not started"
        try:
            return self.process.describe()
        except Exception as error:  # it is about to be killed because something is broken
            return repr(error)

    def failed(self, error: BaseException) -> None:
        """Record a fatal error, which stops the process (fail-stop)."""
        if isinstance(error, KilledError):
            self._dying = self._dying or str(error)
        elif isinstance(error, Exception):
            self._error = self._error or error

    def pause(self) -> None:
        """Pause the process, as SIGSTOP does; its events are queued meanwhile."""
        self.is_paused = True
        self.scheduler.note("PAUSE", self.id)

    def resume(self) -> None:
        """Resume the process, and run the queued events in order."""
        if not self.is_paused:
            return
        self.is_paused = False
        self.scheduler.note("RESUME", self.id)
        held, self._held = self._held, deque()
        for life, call, args in held:
            self.scheduler.after(0.0, self._enter, life, call, args)

    # Everything that the process does enters here

    def post(self, delay_s: float, call: Callable[..., object], *args: Any) -> Event:
        """Run ``call`` in this process after a while, unless it is gone by then."""
        return self.scheduler.after(delay_s, self._enter, self.life, call, args)

    def _enter(self, life: int, call: Callable[..., object], args: tuple[Any, ...]) -> None:
        if life != self.life or self._loop is None:
            return
        if self.is_paused:
            self._held.append((life, call, args))
            return
        busy_s = self.machine.busy_until - self.scheduler.now
        if busy_s > 0:
            self.scheduler.after(busy_s, self._enter, life, call, args)
            return
        self._count_step()
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self._loop)
        try:
            call(*args)
        except KilledError as death:
            self._dying = self._dying or str(death)
        except Exception as error:
            self._error = self._error or error
        finally:
            asyncio._set_running_loop(before)
        self._end_if_due()

    def _end_if_due(self) -> None:
        if self.machine.disk.is_dead:
            self.world.died(self, f"at {self._dying or 'a disk operation'}", None)
        elif self._error is not None:
            why = f"{type(self._error).__name__}: {self._error}"
            for line in traceback.format_exception(self._error)[-6:]:
                self.scheduler.note(line.strip())
            self.world.died(self, why, self._error)

    def _count_step(self) -> None:
        if self.scheduler.now - self._instant > 0.001:
            self._instant, self._steps = self.scheduler.now, 0
        self._steps += 1
        if self._steps > STEPS_PER_INSTANT_MAX:
            self._error = LivelockError(f"{self._steps} steps in a millisecond")

    def _loop_error(self, message: str, error: BaseException | None) -> None:
        self.failed(error or RuntimeError(message))

    def holds(self, index: int, term: int) -> bool:
        """Return whether the node's last open log has this entry, or a snapshot that covers it."""
        if self.journal is None:
            return False
        if self.machine.disk.is_faulty:
            return True  # its journal may have failed and be unreadable, so assume the best
        return index < self.journal.first_index or self.journal.term_at(index) == term

    def had(self, index: int, term: int) -> bool:
        """Return whether the node has this entry, or is excused because its disk lost data."""
        return self.machine.has_forgotten or self.holds(index, term)

    def has_synced(self, index: int) -> bool:
        """Return whether the node's log is synced up to ``index``, or its disk is excused."""
        if self.machine.has_forgotten or self.machine.disk.is_faulty:
            return True
        return self.journal is not None and self.journal.durable_index >= index

    def is_beyond(self, term: int) -> bool:
        """Return whether the node has moved past ``term``, or its term can't be read."""
        if self.journal is None or self.machine.disk.is_faulty:
            return True
        return self.journal.getCurrentTerm() > term

    # The network's side

    def link_up(self, peer: str) -> None:
        """Notify the process of a new connection."""
        info = peer_info(peer, self.world.level_of(peer))
        self.post(0.0, self._input, "connected", peer, info)

    def link_down(self, peer: str) -> None:
        """Notify the process of a lost connection."""
        self.post(0.0, self._input, "disconnected", peer)

    def refused(self, peer: str) -> None:
        """Notify the process that ``peer`` is not listening."""
        self.post(0.0, self._input, "unreachable", peer)

    def dials(self, peer: str) -> bool:
        """Return whether the process dials ``peer``, which it knows by name."""
        return self.process is not None and self.process.knows(self.world.name_of(peer))

    def removed(self, peer: str) -> bool:
        """Whether its process knows that ``peer`` was removed for good."""
        return self.process is not None and self.process.engine.membership.is_removed(peer)

    def told_removed(self, by: str) -> None:
        """Notify the process that ``by`` refuses it as a removed member."""
        self.post(0.0, self._input, "refused", by, RefusalReason.REMOVED, "it was removed")

    def deliver(self, peer: str, message: dict[str, Any]) -> None:
        """Hand a message to the process."""
        self.post(0.0, self._input, "received", peer, message)

    def _input(self, name: str, *args: Any) -> None:
        if self.process is not None:
            getattr(self.process.driver, name)(*args)
        if name == "received" and args[1].get("type") == "next_node_idx":
            self._counts(args[0])

    def _counts(self, peer: str) -> None:
        if self.process is None or not self.process.is_leader():
            return
        term, index, entry_term = self.process.counts(peer)
        if entry_term is not None:
            self.world.counts(self, peer, MatchPoint(term, index, entry_term))

    # The operator's side

    def voters_now(self) -> tuple[str, ...]:
        """Return the voters according to the node's log; none if it is down."""
        return self.process.voters() if self.process is not None else ()

    def ask_membership(self, what: str, *args: str) -> None:
        """Call a membership method to start or abort a leadership transfer; it may be refused."""
        self.post(0.0, self._ask_membership, what, *args)

    def _ask_membership(self, what: str, *args: str) -> None:
        if self.process is not None:
            try:
                getattr(self.process.engine.membership, what)(*args)
            except MembershipChangeRefusedError as refusal:
                self.scheduler.note("refused", self.id, refusal)
            self.process.driver.wake()

    def compact(self) -> None:
        """Make the process take a snapshot now, unless one is in progress."""
        self.post(0.0, self._compact)

    def _compact(self) -> None:
        if self.process is not None:
            self.process.compact()

    def hand_over(self, while_s: float) -> None:
        """Make the process give up leadership, and become eligible again after ``while_s``."""
        self.post(0.0, self._hand_over, True)
        self.post(while_s, self._hand_over, False)

    def _hand_over(self, is_leaving: bool) -> None:
        if self.process is not None:
            self.process.hand_over(is_leaving=is_leaving)

    # The clients' side

    def run_task(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine on this node's loop; an exception in it fails the run."""
        task = self.loop.create_task(coroutine)
        task.add_done_callback(lambda done: done.cancelled() or done.result())
        return task

    # Records for the checkers

    def record_role(self, role: str, term: int) -> None:
        """Note a change of role."""
        self.scheduler.note("role", self.id, role, f"term {term}")
        if role == "leader":
            lacks = self.world.missing_committed_entries(self, term)
            self.machine.history.led.append(LeaderElected(self.scheduler.now, self.id, term, lacks))

    def record_lagging(self, *, is_lagging: bool) -> None:
        """Record whether the node has stepped aside, if that has changed."""
        if is_lagging != self.is_lagging:
            self.is_lagging = is_lagging
            self.scheduler.note("lagging", self.id, is_lagging)
            verdict = LagVerdict(self.scheduler.now, self.id, is_lagging, self.voters_now())
            self.machine.history.lag_verdicts.append(verdict)

    def record_read(self, done: OnReadPoint) -> OnReadPoint:
        """Wrap the callback of a read that is requested now, so that its index is recorded."""
        applied_before = self.world.newest_applied

        def record(point: ReadPoint | None) -> None:
            if point is not None:
                read = ReadConfirmed(self.scheduler.now, self.id, point.index, applied_before)
                self.machine.history.reads.append(read)
            done(point)

        return record

    def record_loaded(self) -> None:
        """Record that the node has loaded a snapshot."""
        if self.process is not None:
            index, digest = self.process.position()
            self.machine.history.loaded.append(
                SnapshotLoaded(self.scheduler.now, self.id, self.life, index, digest)
            )


class LivelockError(Exception):
    """A process is busy for ever without time passing."""
