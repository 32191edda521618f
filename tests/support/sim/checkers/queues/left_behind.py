"""No waiter is starved or forgotten in a queue.

In the log, after every entry: each waiter that nothing blocks has been notified of its turn, and
has had it for less than the claim timeout. No other waiter stays beyond its own timeout, and none
stays at a node that has been silent for too long. In the fault-free period at the end, every
request is answered, and the next waiter gets the lock or leaves within ``HANDOVER_S_MAX``, plus the
time for which its place is reserved while it is away.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from gorilla.domain import limits
from gorilla.domain.events import LeftEvent, WaitEndReason
from tests.support.sim.record.history import Effects, History, Result
from tests.support.sim.record.lock_log import Scene, State, Wait, scenes

HANDOVER_S_MAX = 1.0
_LOST = {WaitEndReason.UNCLAIMED, WaitEndReason.NODE_LOST}


@dataclass(slots=True)
class _WaiterTracker:
    """Tracks the waiters' turns, and the liveness of their nodes, from entry to entry."""

    history: History
    told: dict[int, int] = field(default_factory=dict)
    """When (cluster time) each ticket was last notified of its turn."""
    next_since: dict[int, tuple[int, float, Wait]] = field(default_factory=dict)
    """Since when (cluster time, true time) each wait has been unblocked."""
    heard_ms: dict[str, int] = field(default_factory=dict)
    kept_s: dict[bytes, float] = field(init=False)
    """By secret, how long a waiter's place is reserved after its request timed out."""

    def __post_init__(self) -> None:
        """Collect the waiters whose places are reserved between requests."""
        kept = [(ask.mark, ask.spec.keep_ms / 1_000) for ask in self.history.asks]
        self.kept_s = {mark: kept_s for mark, kept_s in kept if mark and kept_s}

    def after(self, state: State, entry: Effects) -> Iterator[str]:
        """Check every waiter after an entry."""
        told = [turn.ticket for turn in entry.turns if turn.left is None]
        self.told |= dict.fromkeys(told, entry.now_ms)
        self.heard_ms |= dict.fromkeys(entry.heard, entry.now_ms)
        yield from self._served_late(state, entry)
        if entry.leaves_over:
            return
        for ticket, wait in state.waits.items():
            if entry.now_ms - self.heard_ms[wait.origin] >= limits.WAITER_ORIGIN_IDLE_MS_MAX:
                yield f"at {entry.index} {wait} waits at {wait.origin}, which is gone"
            if not state.is_eligible(wait):
                # A new policy may block a waiter that had its turn; it still has the time to claim.
                self.next_since.pop(ticket, None)
                claim_by_ms = (
                    self.told.get(ticket, -limits.TURN_CLAIM_MS_MAX) + limits.TURN_CLAIM_MS_MAX
                )
                if entry.now_ms >= max(wait.until_ms, claim_by_ms):
                    yield f"at {entry.index} {wait} waits for longer than it wanted to"
                continue
            now = (entry.now_ms, entry.at, wait)
            since_ms, _, _ = self.next_since.setdefault(ticket, now)
            if ticket not in self.told:
                yield f"at {entry.index} {wait} is not told its turn"
            elif entry.now_ms - since_ms >= limits.TURN_CLAIM_MS_MAX:
                yield f"at {entry.index} {wait} has had its turn since {since_ms}"

    def _served_late(self, state: State, entry: Effects) -> Iterator[str]:
        for ticket in self.next_since.keys() - state.waits.keys():
            _, since, wait = self.next_since.pop(ticket)
            within_s = HANDOVER_S_MAX + self.kept_s.get(wait.secret.encode(), 0.0)
            if wait.since >= self.history.calm_from and entry.at - since > within_s:
                yield f"{wait} was next at {since:.3f}, and went at {entry.at:.3f}"


def check(history: History) -> Iterator[str]:
    """Yield every waiter that was left waiting for too long, or was lost."""
    watch = _WaiterTracker(history)
    for scene in scenes(history):
        if scene.step is None:
            yield from watch.after(scene.state, scene.entry)
        elif isinstance(scene.event, LeftEvent):
            yield from _lost_in_calm(scene, scene.event, history)
    for ask in history.asks:
        if ask.invoked_at >= history.calm_from and ask.result in {Result.UNKNOWN, Result.DEFINITE}:
            yield f"without an answer although nothing goes wrong: {ask}"


def _lost_in_calm(scene: Scene, event: LeftEvent, history: History) -> Iterator[str]:
    wait = scene.state.waits.get(event.ticket)
    if wait is not None and wait.since >= history.calm_from and event.why in _LOST:
        yield f"{wait} is lost ({event.why}) although nothing goes wrong"
