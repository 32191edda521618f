"""The real lock table, instrumented to record which command or expiry caused which events."""

from msgspec.structs import replace
from typing_extensions import override

from gorilla.domain import limits
from gorilla.domain.commands import Command, Entry
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Outcome
from gorilla.domain.state.snapshot_format import FrozenTable
from gorilla.domain.table import _EMPTY_STATE, AppliedEntry, LockTable
from tests.support.sim.record.history import Effects, History, Step


class ObservedTable(LockTable):
    """A lock table whose last entry can be looked at step by step."""

    usual_bounds = limits.BOUNDS
    """The limits of every instance that is not given its own."""

    last: AppliedEntry
    steps: list[Step]
    heard: tuple[str, ...]

    def __init__(self, frozen: FrozenTable = _EMPTY_STATE, bounds: Bounds = limits.BOUNDS) -> None:
        super().__init__(frozen, self.usual_bounds if bounds is limits.BOUNDS else bounds)

    @override
    def apply(self, entry: Entry) -> AppliedEntry:
        self.steps = []
        self.heard = tuple(batch.origin for batch in entry.batches)
        self._noted = 0
        self.last = super().apply(entry)
        self._note(None, "", None, len(self.last.events), self.last.events)
        return self.last

    @override
    def _execute(self, command: Command, origin: str) -> Outcome:
        events = self._state.events
        self._note(None, "", None, len(events), events)
        outcome = super()._execute(command, origin)
        self._note(command, origin, outcome, len(events), events)
        return outcome

    def _note(self, command, origin, outcome, until, events) -> None:
        caused = tuple(events[self._noted : until])
        self._noted = until
        if caused or command is not None:
            self.steps.append(Step(command, origin, outcome, caused))


def begun(cluster_version: int) -> ObservedTable:
    """Return the initial table of a cluster with this version."""
    return ObservedTable(
        replace(_EMPTY_STATE, marks=replace(_EMPTY_STATE.marks, cluster_version=cluster_version))
    )


def record(table: LockTable, index: int, at: float, history: History) -> None:
    """Record the effects of the last entry, if this node is the first to apply it."""
    assert isinstance(table, ObservedTable)
    if not history.effects or index > history.effects[-1].index:
        turns = tuple(table.last.turns)
        next_ms = table.next_expiry_ms()
        leaves_over = next_ms is not None and next_ms <= table.now_ms
        steps = tuple(table.steps)
        history.effects.append(
            Effects(
                at,
                index,
                table.now_ms,
                table.heard,
                steps,
                turns,
                leaves_over,
                table.cluster_version,
            )
        )
