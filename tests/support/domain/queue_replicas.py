"""Applies the same entries to two replicas of the lock table and to the reference model."""

from collections import Counter
from typing import Any

import msgspec

from gorilla.domain.commands import SHARED, Entry
from gorilla.domain.events import (
    Acquired,
    Event,
    Expired,
    ForceReleasedEvent,
    GapLifted,
    ReleasedEvent,
)
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.leases import ExpiryIndex, SortedNames
from gorilla.domain.state.timers import ActiveGaps, Timers
from gorilla.domain.table import LockTable
from tests.support.domain.builders import over_the_wire, reloaded
from tests.support.domain.queue_model import Model, summarize_outcome, told
from tests.support.domain.queue_state import BOUNDS


class Replicas:
    """Two replicas and the model, compared after each entry; ``seen`` counts the outcomes."""

    def __init__(self) -> None:
        self.model = Model()
        self.table = LockTable(bounds=BOUNDS)
        self.restarting = LockTable(bounds=BOUNDS)
        self.events = self.largest = 0
        self.live: dict[int, tuple[str, str]] = {}
        """Lock and holder by fencing token, as derived from the events."""
        self.seen: Counter[str] = Counter()

    def restart(self) -> None:
        self.restarting = reloaded(self.restarting)

    def apply(self, of: Entry) -> None:
        expected = self.model.apply(of)
        applied = self.table.apply(of)

        given = [summarize_outcome(outcome) for _, _, outcome in applied.outcomes]
        assert given == expected
        assert [told(event) for event in applied.events] == self.model.events
        turns = [(turn.origin, turn.ticket, turn.secret, turn.left) for turn in applied.turns]
        assert sorted(turns, key=str) == sorted(self.model.turns, key=str)
        assert self.restarting.apply(over_the_wire(of)) == applied
        assert self.restarting.digest() == self.table.digest()
        asked = (command for each in of.batches for _, command in each.commands)
        unwrapped = (getattr(command, "command", command) for command in asked)
        self.seen.update(f"asked: {type(command).__name__}" for command in unwrapped)
        self.follow(applied.events)
        self.check_state()
        self.check_rules()
        check_indexes(self.table)
        self.seen.update(name for name, _, _ in given)
        self.seen.update(f"left: {turn.left or 'turn'}" for turn in applied.turns)
        self.seen.update(type(event).__name__ for event in applied.events)

    def follow(self, events: list[Event]) -> None:
        """Track holds from the events alone, checking their numbers and that each occurs once."""
        for event in events:
            self.events += 1
            assert event.number == self.events
            if isinstance(event, Acquired):
                assert event.fencing_token > self.largest
                self.largest = event.fencing_token
                self.live[event.fencing_token] = (event.lock, event.holder)
            elif isinstance(event, GapLifted):
                assert event.fencing_token > self.largest
                self.largest = event.fencing_token
            elif isinstance(event, ReleasedEvent | Expired | ForceReleasedEvent):
                assert self.live.pop(event.fencing_token) == (event.lock, event.holder)
        leases = self.table.leases("", "", 1_000)
        assert self.live == {each.fencing_token: (each.lock, each.holder) for each in leases}

    def check_state(self) -> None:
        """Compare the table's state with the model's."""
        frozen, model = self.table.freeze(), self.model
        leases = [lease for record in frozen.records for lease in record.holders]
        assert sorted(map(_lease, leases)) == sorted(
            (h.token, h.lock, *h.party, h.secret, h.ends_ms, h.slots, h.group, h.is_known)
            for h in model.holds
        )
        assert list(map(_wait, frozen.waiters)) == list(map(_wait, model.waits))
        assert [(s.id, s.number, s.holder, s.expires_at_ms) for s in frozen.sessions] == [
            (s.id, s.number, s.holder, s.ends_ms) for s in model.sessions
        ]
        assert {p.prefix: p for p in frozen.policies} == {p.prefix: p for p in model.policies}
        assert dict(frozen.cooling) == model.cooling
        kept = {k.key for k in model.keys if model.now_ms - k.at_ms <= BOUNDS.key_kept_ms}
        there = {k.key for k in frozen.keys if model.now_ms - k.at_ms <= BOUNDS.key_kept_ms}
        assert there == kept
        assert self.table.next_expiry_ms() == model.next_ms()

    def check_rules(self) -> None:
        """Check the invariants of the table's state, independently of the model."""
        book, frozen = self.table._state, self.table.freeze()
        for record in frozen.records:
            slots = [lease.slots for lease in record.holders]
            assert len(slots) == 1 or SHARED in slots or 1 not in slots
            has_had_limits = self.seen["asked: SetPolicyV7"]
            assert set(slots) == {SHARED} or len(slots) <= slots[0] or has_had_limits
            assert len({(each.holder, each.session) for each in record.holders}) == len(slots)
            assert len(slots) <= BOUNDS.slots
        for waiter in frozen.waiters:
            assert waiter.claim_by_ms or not book.is_grantable(waiter)
        queues = [book.waiters.queue(lock) for lock in book.waiters.queued_locks()]
        assert all(list(queue) == sorted(queue) for queue in queues)
        numbers = {0, *(session.number for session in frozen.sessions)}
        assert {lease.session for lease in self.table.leases("", "", 1_000)} <= numbers
        assert {waiter.session for waiter in frozen.waiters} <= numbers
        assert book.records.held <= BOUNDS.locks
        assert len(frozen.waiters) <= BOUNDS.waiters
        assert max(map(len, queues), default=0) <= BOUNDS.waiters_per_lock
        assert len(frozen.sessions) <= BOUNDS.sessions
        assert all(book.sessions.lease_count(n) <= BOUNDS.session_leases for n in numbers)
        assert len(frozen.keys) <= BOUNDS.keys
        assert len(frozen.policies) <= BOUNDS.policies
        assert len(frozen.events) <= BOUNDS.events
        assert len(frozen.fencing_tokens) <= BOUNDS.remembered_fencing_tokens


def _wait(w: Any) -> tuple[object, ...]:
    """Return the comparable fields of a wait of the table or of the model."""
    return (
        w.ticket,
        w.origin,
        w.locks,
        *w.party,
        w.slots,
        w.since_ms,
        w.until_ms,
        w.claim_by_ms,
        w.key,
    )


def _lease(lease: Lease) -> tuple[Any, ...]:
    return (
        lease.fencing_token,
        lease.lock,
        lease.holder,
        lease.session,
        lease.secret,
        lease.expires_at_ms,
        lease.slots,
        lease.group,
        lease.is_known,
    )


def check_indexes(table: LockTable) -> None:
    """Check that the indexes equal those rebuilt from a snapshot."""
    assert dump_structure(table._state) == dump_structure(reloaded(table)._state)


def dump_structure(thing: Any) -> Any:
    """Return ``thing`` as nested plain values, without stale entries that await cleanup."""
    if isinstance(thing, Timers):
        return thing.due_ms
    if isinstance(thing, ActiveGaps):
        return thing.copy_current(), thing.copy_deferred()
    if isinstance(thing, ExpiryIndex):
        return [bucket.leases for _, bucket in sorted(thing._buckets.items())]
    if isinstance(thing, SortedNames):
        return [name for block in thing.freeze() for name in block]
    if isinstance(thing, msgspec.Struct) or not type(thing).__module__.startswith("gorilla."):
        return thing
    # The wall time of an entry is gone with it; what is shared with a frozen copy is no state.
    # Only the history reads the ttls of ended sessions.
    left_out = ("wall_ms", "_is_own", "record", "_count_job", "_ended_ttls_ms")
    return {
        name: dump_structure(value) for name, value in vars(thing).items() if name not in left_out
    }
