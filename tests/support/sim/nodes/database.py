"""The simulated database: rows in memory, behind connections that break, hang and lose replies.

It behaves like PostgreSQL. A writer locks the cluster's row from its first statement to its commit,
so writers are serialised, and uncommitted changes are invisible. A transaction whose node
disappears before it requests the commit is rolled back; after that request, it may commit even
though its node has timed out or died.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import msgspec

from gorilla.service.errors import StorageUnavailableError
from gorilla.service.events import EventLog
from gorilla.service.history.records import (
    HistoryChanges,
    HistoryGap,
    HistoryPage,
    HistoryQuery,
    HistoryStart,
    HistoryState,
    Hold,
    Retention,
    WriterTerm,
)
from tests.support.service.history import MemoryHistory
from tests.support.sim.machine.scheduler import Scheduler
from tests.support.sim.record.recorded import DatabaseRecord, Write, current_read

if TYPE_CHECKING:
    from tests.support.sim.nodes.node import SimNode
    from tests.support.sim.world import World

CALL_S_MAX = 6.0
"""How long a node waits for a call. This and the next constant are a fifth of the real values, and
still longer than a change of leader takes."""
IDLE_S_MAX = 2.0
"""How long a paused node may hold the row lock."""
LATENCY_S = 0.002
"""Average one-way latency between a node and the database."""
SLOW_S_MAX = 0.8
"""Longest duration of a commit, unless the server hangs."""
SLOW_LATENCY_S_MAX = 0.3
"""Longest extra one-way latency while the database is slow."""
LATE_SHARE = 0.06
"""Share of calls that are delayed, so that the sender may no longer lead when they arrive."""
LATE_S_MAX = 1.2
BROKEN_SHARE = 0.04
"""Share of calls that break before the commit, and of calls whose response is lost."""
UNSETTLED_S_MAX = 3.0
"""How long ``old_writer`` waits for a leader to start settling a gap."""
UNSETTLED_LOOK_S = 0.001
_LOOK_S = 0.05
_WRITES = {"begin", "append", "record_gap", "reconcile_holds", "prune"}


@dataclass(slots=True, eq=False)
class Call:
    """One database call of a node's process."""

    node: "SimNode"
    life: int
    name: str
    given: tuple[Any, ...]
    more: dict[str, Any]
    first_kept: int
    last_applied: int
    answer: "asyncio.Future[Any]"
    is_over: bool = False
    """Whether the process has received the result or stopped waiting for it."""
    locked_at: float = 0.0

    @property
    def is_alive(self) -> bool:
        """Whether the process that asked still runs."""
        return self.node.is_up and self.node.life == self.life


@dataclass(slots=True)
class DatabaseFaults:
    """The database's current faults, each with the true time at which it ends."""

    away: float = 0.0
    hung: float = 0.0
    slow: float = 0.0
    cut: dict[str, float] = field(default_factory=dict)
    """By node, until when that node can't reach the database."""


class Database:
    """Executes the nodes' calls, serialises the writers, and applies the injected faults."""

    def __init__(
        self, scheduler: Scheduler, recorded: DatabaseRecord, happens: Callable[[str], None]
    ) -> None:
        self.rows = MemoryHistory()
        self.troubles = DatabaseFaults()
        self._scheduler = scheduler
        self._recorded = recorded
        self._happens = happens
        self._rng = scheduler.random("database")
        self._holder: Call | None = None
        self._queue: deque[Call] = deque()
        self._last: dict[str, Call] = {}
        """By node, its writer's last call."""

    def mend(self) -> None:
        """Clear all injected faults."""
        self.troubles = DatabaseFaults()

    def is_settling_holds(self, node: str) -> bool:
        """Return whether a node has a call in flight that settles holds."""
        call = self._last.get(node)
        return call is not None and not call.is_over and any(call.more.values())

    def take(self, call: Call) -> None:
        """Accept a call, which reaches the database after a network delay."""
        if call.name != "find":
            self._last[call.node.id] = call
        is_late = self._rng.random() < LATE_SHARE
        self._after(
            self._rng.uniform(0, LATE_S_MAX) if is_late else self._way_s(), self._arrived, call
        )

    # The stages of a call, in order

    def _arrived(self, call: Call) -> None:
        if self._postpone_if_stalled(call, self._arrived):
            return
        if self._is_broken(call):
            self._break(call)
        elif call.name not in _WRITES:
            self._answer(call, self._execute(call))
        elif self._holder is not None:
            self._queue.append(call)
        else:
            self._lock(call)

    def _lock(self, call: Call) -> None:
        self._holder = call
        call.locked_at = self._scheduler.now
        self._after(self._way_s(), self._commits, call)

    def _commits(self, call: Call) -> None:
        """Handle the node's commit request; from here on, only the database knows the outcome."""
        is_idle = self._scheduler.now - call.locked_at > IDLE_S_MAX
        if not is_idle and self._postpone_if_stalled(call, self._commits):
            return
        if is_idle or self._is_broken(call):
            self._break(call)
            self._release_row_lock()
            return
        delay_s = self._rng.uniform(0, SLOW_S_MAX) if self._rng.random() < 0.1 else self._way_s()
        if self._rng.random() < BROKEN_SHARE:
            self._after(self._rng.uniform(0, delay_s), self._break, call)
        self._after(delay_s, self._committed, call)

    def _committed(self, call: Call) -> None:
        if self._postpone_if_stalled(None, self._committed, call):
            return
        if not self._is_gone(call.node.id) or self._rng.random() < 0.5:
            if call.is_over or not call.is_alive:
                self._happens("history: commits that nobody heard of")
            self._answer(call, self._execute(call))
        else:
            self._break(call)
        self._release_row_lock()

    def _release_row_lock(self) -> None:
        self._holder = None
        while self._queue and self._holder is None:
            call = self._queue.popleft()
            if not call.is_over and call.is_alive:
                self._lock(call)

    def _postpone_if_stalled(
        self, waiting: Call | None, step: Callable[[Call], None], *more: Call
    ) -> bool:
        """Postpone a step if the server hangs or the calling node is paused; return whether so."""
        left_s = self.troubles.hung - self._scheduler.now
        if waiting is not None and waiting.is_alive and waiting.node.is_paused:
            left_s = max(left_s, _LOOK_S)
        if left_s <= 0:
            return False
        self._after(left_s + self._way_s(), step, *((waiting,) if waiting else more))
        return True

    def _is_gone(self, node: str) -> bool:
        return self._scheduler.now < max(self.troubles.away, self.troubles.cut.get(node, 0.0))

    def _is_broken(self, call: Call) -> bool:
        is_gone = call.is_over or not call.is_alive or self._is_gone(call.node.id)
        return is_gone or self._rng.random() < BROKEN_SHARE

    # Results

    def _execute(self, call: Call) -> Any:
        """Execute a call atomically, record it, and return its result or its error."""
        rows = self.rows
        before = (dict(rows.states), dict(rows.holds), dict(rows.waits), list(rows.gaps))
        try:
            result = _run_to_completion(getattr(rows, call.name)(*call.given, **call.more))
        except (AssertionError, KeyError) as error:
            rows.states, rows.holds, rows.waits, rows.gaps = before
            return error
        if call.name == "state" and result is not None and self._holder is not None:
            # Another node is about to write.
            return msgspec.structs.replace(result, written_ms=-round(self._scheduler.now * 1_000))
        if call.name in _WRITES:
            after = (rows.states, rows.holds, rows.waits, rows.gaps)
            self._note(
                call,
                before[0],
                is_changed=_without_write_times(before) != _without_write_times(after),
            )
        return result

    def _note(self, call: Call, states: dict[str, HistoryState], *, is_changed: bool) -> None:
        claim: WriterTerm = call.given[0]
        kind = call.name if is_changed else f"{call.name} without effect"
        self._happens(f"history: {kind}")
        write = Write(
            at=self._scheduler.now,
            node=call.node.id,
            name=call.name,
            term=claim.term,
            first_kept=call.first_kept,
            last_applied=call.last_applied,
            span=_span(call),
            before=states.get(claim.cluster_id),
            after=self.rows.states[claim.cluster_id],
            is_changed=is_changed,
            shown=frozenset(
                one.fencing_token for one in self.rows.holds.values() if one.ended_ms is None
            ),
            looked_at=call.given[1] if call.name == "reconcile_holds" else None,
        )
        self._recorded.writes.append(write)
        self._scheduler.note("history", kind, call.node.id, f"term {claim.term}", write.span)

    def _break(self, call: Call) -> None:
        self._answer(call, StorageUnavailableError("the connection broke"))

    def _answer(self, call: Call, answer: Any) -> None:
        """Send a result to the calling process, if it is alive and still waiting."""
        if call.is_alive and not call.is_over:
            if isinstance(answer, StorageUnavailableError):
                self._happens("history: calls that failed")
            call.node.post(self._way_s(), _deliver_result, call, answer)

    def _way_s(self) -> float:
        way_s = self._rng.expovariate(1 / LATENCY_S)
        is_slow = self._scheduler.now < self.troubles.slow
        return way_s + (self._rng.uniform(0, SLOW_LATENCY_S_MAX) if is_slow else 0.0)

    def _after(self, delay_s: float, call: Callable[..., None], *given: Call) -> None:
        self._scheduler.after(delay_s, call, *given)


def _deliver_result(call: Call, answer: Any) -> None:
    if call.is_over or call.answer.done():
        return
    call.is_over = True
    if isinstance(answer, Exception):
        call.answer.set_exception(answer)
    else:
        call.answer.set_result(answer)


def _run_to_completion(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        return done.value
    raise AssertionError("the rows in memory wait for something")


def _without_write_times(rows: tuple[Any, ...]) -> list[Any]:
    """Return all rows without their write times, for comparison."""
    return [[msgspec.structs.replace(one, written_ms=0) for one in rows[0].values()], *rows[1:]]


def _span(call: Call) -> tuple[int, int]:
    match call.given:
        case (_, int(after), HistoryChanges() as changes):
            return after + 1, changes.last_number
        case (_, HistoryGap() as gap):
            return gap.first_number, gap.last_number
    return 0, 0


class Connections:
    """One process's database connection; implements ``service.history.records.HistoryStore``."""

    def __init__(self, node: "SimNode", events: EventLog, database: Database) -> None:
        self._node = node
        self._life = node.life
        self._events = events
        self._database = database

    async def state(self, cluster_id: str) -> HistoryState | None:
        return await self._ask("state", cluster_id)

    async def begin(self, claim: WriterTerm, beginning: HistoryStart) -> HistoryState:
        return await self._ask("begin", claim, beginning)

    async def append(self, claim: WriterTerm, after: int, changes: HistoryChanges) -> HistoryState:
        return await self._ask("append", claim, after, changes)

    async def record_gap(self, claim: WriterTerm, gap: HistoryGap) -> HistoryState:
        return await self._ask("record_gap", claim, gap)

    async def open_holds(
        self, cluster_id: str, after: int, limit: int
    ) -> Sequence[tuple[int, str]]:
        return await self._ask("open_holds", cluster_id, after, limit)

    async def reconcile_holds(
        self,
        claim: WriterTerm,
        after: int,
        *,
        seen: Sequence[Hold] = (),
        lost: Sequence[int] = (),
        now_ms: int = 0,
        is_done: bool = False,
    ) -> HistoryState:
        more = {"seen": seen, "lost": lost, "now_ms": now_ms, "is_done": is_done}
        return await self._ask("reconcile_holds", claim, after, **more)

    async def prune(self, claim: WriterTerm, keep: Retention, rows_max: int) -> int:
        return await self._ask("prune", claim, keep, rows_max)

    async def find(self, cluster_id: str, question: HistoryQuery) -> HistoryPage:
        reading, process = current_read.get(None), self._node.process
        if reading is not None and process is not None:
            reading.number = self._events.last_number
            reading.term = process.replica.table.term
        return await self._ask("find", cluster_id, question)

    async def _ask(self, name: str, *given: Any, **more: Any) -> Any:
        node, events = self._node, self._events
        answer = node.loop.create_future()
        kept = (events.first_number, events.last_number)
        call = Call(node, self._life, name, given, more, *kept, answer)
        self._database.take(call)
        try:
            async with asyncio.timeout(CALL_S_MAX):
                return await answer
        except TimeoutError as error:
            raise StorageUnavailableError("no response") from error
        finally:
            call.is_over = True


# Database faults


def away(world: "World", rng: random.Random) -> Iterator[float]:
    """Take the database down for a while."""
    world.recording.database.troubles.away = world.scheduler.now + rng.uniform(0.3, 5.0)
    yield 0.0


def hung(world: "World", rng: random.Random) -> Iterator[float]:
    """Make the database hang for a while, without any response."""
    world.recording.database.troubles.hung = world.scheduler.now + rng.uniform(0.2, 3.0)
    yield 0.0


def slow(world: "World", rng: random.Random) -> Iterator[float]:
    """Delay all database messages for a while."""
    world.recording.database.troubles.slow = world.scheduler.now + rng.uniform(0.5, 3.0)
    yield 0.0


def cut(world: "World", rng: random.Random) -> Iterator[float]:
    """Cut one node, usually the leader, off from the database."""
    nodes = world.leaders() if rng.random() < 0.7 else list(world.nodes.values())
    if nodes:
        until = world.scheduler.now + rng.uniform(0.5, 5.0)
        world.recording.database.troubles.cut[rng.choice(nodes).id] = until
        yield 0.0


def old_writer(world: "World", rng: random.Random) -> Iterator[float]:
    """Pause a leader while it settles holds after a gap, so that another leader takes over."""
    database = world.recording.database
    away_s = rng.uniform(2.0, 3.5)
    database.troubles.away = world.scheduler.now + away_s
    yield away_s
    end = world.scheduler.now + UNSETTLED_S_MAX
    while world.scheduler.now < end:
        for leader in world.leaders():
            if database.is_settling_holds(leader.id) and not leader.is_paused:
                leader.pause()
                world.scheduler.after(rng.uniform(1.3, 3.5), leader.resume)
                database.troubles.slow = world.scheduler.now + 4.0
                return
        yield UNSETTLED_LOOK_S
