"""Bugs to plant in the history's writer, its store and its queries."""

from contextlib import AbstractContextManager, suppress
from typing import Any

from msgspec.structs import replace

from gorilla.service.errors import ArchiveError, StorageUnavailableError
from gorilla.service.history import queries as history_reading, writer as history
from gorilla.service.history.queries import HistoryCompleteness
from gorilla.service.history.records import HistoryGap, HistoryState, WriterTerm
from gorilla.service.history.writer import HistoryWriter
from tests.support.service.history import MemoryHistory
from tests.support.sim.nodes import parts
from tests.support.sim.nodes.parts import CLUSTER_ID
from tests.support.sim.patching import both, replaced


def events_added_anywhere() -> AbstractContextManager[None]:
    """Append events without checking the history's last event number."""

    async def append(self: Any, claim: WriterTerm, _after: int, changes: Any) -> Any:
        return await original(self, claim, self.states[claim.cluster_id].number, changes)

    original = MemoryHistory.append
    return replaced(MemoryHistory, append=append)


def terms_not_compared() -> AbstractContextManager[None]:
    """Let a leader of an earlier term write after a later leader has written."""

    def planted(name: str) -> AbstractContextManager[None]:
        async def write(self: Any, claim: WriterTerm, *given: Any, **more: Any) -> Any:
            term = max(claim.term, self.states[claim.cluster_id].term)
            return await original(self, replace(claim, term=term), *given, **more)

        original = getattr(MemoryHistory, name)
        return replaced(MemoryHistory, **{name: write})

    return both(planted("append"), planted("record_gap"), planted("reconcile_holds"))


def missing_events_not_told() -> AbstractContextManager[None]:
    """Skip missing events without recording a gap."""

    async def skip(self: Any, *given: Any) -> Any:
        before = list(self.gaps)
        state = await original(self, *given)
        self.gaps = before
        return state

    original = MemoryHistory.record_gap
    return replaced(MemoryHistory, record_gap=skip)


def gap_of_what_is_there() -> AbstractContextManager[None]:
    """Record a gap that covers more events than were dropped."""

    def gap(**fields: Any) -> HistoryGap:
        return HistoryGap(**fields | {"last_number": fields["last_number"] + 3})

    return replaced(history, HistoryGap=gap)


def holds_not_looked_through() -> AbstractContextManager[None]:
    """Mark the holds as settled after a gap without checking them."""

    async def settle(_self: Any, rows: Any, claim: WriterTerm, state: HistoryState) -> Any:
        return await rows.reconcile_holds(claim, state.number, is_done=True)

    return replaced(HistoryWriter, _reconcile_holds=settle)


def only_the_first_holds_looked_through() -> AbstractContextManager[None]:
    """After a gap, check only the first batch of open holds."""

    async def settle_open(self: Any, rows: Any, at: Any, state: HistoryState) -> Any:
        after = await original(self, rows, at, state)
        at.is_past_open = True
        return after

    original = HistoryWriter._reconcile_open_holds
    return replaced(HistoryWriter, _reconcile_open_holds=settle_open)


def holds_looked_through_first() -> AbstractContextManager[None]:
    """Settle the holds first, although the next events are about to be dropped."""

    async def skip(self: Any, *given: Any) -> Any:
        with replaced(self._events, after=lambda *_: ()):
            return await original(self, *given)

    def first_ms(self: Any) -> int:
        return int(self._source.last_entry_wall_ms())

    original = HistoryWriter._record_gap
    return replaced(
        HistoryWriter,
        _record_gap=skip,
        _oldest_event_ms=first_ms,
        _is_next_event_at_risk=lambda *_given: False,
    )


def written_again_after_no_answer() -> AbstractContextManager[None]:
    """Treat an unanswered write as failed, and repeat it."""

    async def add(self: Any, rows: Any, claim: WriterTerm, state: Any, events: Any) -> Any:
        try:
            return await original(self, rows, claim, state, events)
        except StorageUnavailableError:
            now = await rows.state(claim.cluster_id)
            changes = replace(history.fold_events(events), last_number=now.number + len(events))
            return await rows.append(claim, now.number, replace(changes, waits=()))

    original = HistoryWriter._append
    return replaced(HistoryWriter, _append=add)


def settled_whoever_wrote_meanwhile() -> AbstractContextManager[None]:
    """Settle holds from an old lookup although another node has appended events since."""

    async def settle(self: Any, claim: WriterTerm, _after: int, **more: Any) -> Any:
        return await original(self, claim, self.states[claim.cluster_id].number, **more)

    original = MemoryHistory.reconcile_holds
    return replaced(MemoryHistory, reconcile_holds=settle)


def extensions_counted_behind_a_gap() -> AbstractContextManager[None]:
    """Count a hold's extensions as if none had been missed."""

    async def settle(self: Any, claim: WriterTerm, after: int, **more: Any) -> Any:
        before = {key: row.extensions for key, row in self.holds.items()}
        state = await original(self, claim, after, **more)
        for key, extensions in before.items():
            self._replace(self.holds[key], extensions=extensions)
        return state

    original = MemoryHistory.reconcile_holds
    return replaced(MemoryHistory, reconcile_holds=settle)


def complete_up_to_now() -> AbstractContextManager[None]:
    """Report a response as complete up to the node's applied state, written or not."""

    def completeness(found: Any, number: int, at_ms: int) -> HistoryCompleteness | None:
        complete = original(found, number, at_ms)
        return None if complete is None else replace(complete, at_ms=at_ms)

    original = history_reading._compute_completeness
    return replaced(history_reading, _compute_completeness=completeness)


def releases_wait_for_the_database() -> AbstractContextManager[None]:
    """Query the database before every release."""

    def record(node: Any, process: Any) -> Any:
        service = original(node, process)
        release = process.locks.release

        async def wait_and_release(*given: Any, **more: Any) -> Any:
            with suppress(ArchiveError):
                await service._history.state(CLUSTER_ID)
            return await release(*given, **more)

        process.locks.release = wait_and_release
        return service

    original = parts.record
    return replaced(parts, record=record)
