"""Incremental expiry: items beyond one entry's limit still count as expired."""

import os
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import Acquire, KeepSessionAlive, OpenSession, Policy, SetPolicy
from gorilla.domain.events import Acquired, Expired
from gorilla.domain.limits import ENTRY_EXPIRIES_MAX, Bounds
from gorilla.domain.outcomes import Granted, Queued, SessionNotFound
from gorilla.domain.table import LockTable
from gorilla.domain.versions import FIRST_LEVEL
from tests.support.domain import queue_commands
from tests.support.domain.builders import Caller, acquire, outcomes, pulse, raised, reloaded
from tests.support.domain.queue_commands import Draw
from tests.support.domain.queue_model import Model, summarize_outcome
from tests.support.domain.queue_state import BOUNDS
from tests.support.selection import sized

EXAMPLES = int(os.environ.get("GORILLA_TEST_EXAMPLES", sized(20, 200)))
MANY = 10 * ENTRY_EXPIRIES_MAX


def holding(count: int, level: int | None = None, bounds: Bounds | None = None) -> Caller:
    """Return a caller of a table in which ``count`` leases expire at the same time."""
    table = raised() if level is None else raised(level)
    caller = Caller(LockTable(table.freeze(), bounds or Bounds()))
    for start in range(0, count, 1_000):
        numbers = range(start, min(start + 1_000, count))
        caller.at(0, *(acquire(f"l{n}", secret=f"s{n}") for n in numbers))
    assert caller.table.lease_count == count
    return caller


def test_one_entry_expires_a_bounded_number_of_leases_and_later_entries_the_rest():
    table = holding(MANY).table

    ended = []
    while (due_ms := table.next_expiry_ms()) is not None:
        assert due_ms <= 20_000
        events = pulse(table, 20_000).events
        assert len(events) <= ENTRY_EXPIRIES_MAX
        ended += [event.fencing_token for event in events]

    assert sorted(ended) == list(range(1, MANY + 1))


def test_at_cluster_version_1_all_due_leases_expire_in_one_entry():
    table = holding(3 * ENTRY_EXPIRIES_MAX, FIRST_LEVEL).table

    assert len(pulse(table, 20_000).events) == 3 * ENTRY_EXPIRIES_MAX
    assert table.next_expiry_ms() is None


def test_acquiring_a_lock_with_an_overdue_lease_expires_that_lease_first():
    caller = holding(10, bounds=Bounds(entry_ends=1))

    applied = caller.at(20_000, acquire("l9", "bob", secret="new"))

    (granted,) = outcomes(applied)
    assert isinstance(granted, Granted)
    assert granted.lease.fencing_token == 11
    assert [(type(event), event.lock) for event in applied.events] == [
        (Expired, "l0"), (Expired, "l9"), (Acquired, "l9"),
    ]  # fmt: skip
    rest = [event.lock for _ in range(20) for event in pulse(caller.table, 20_000).events]
    assert rest == [f"l{n}" for n in range(1, 9)]


def test_a_full_table_makes_room_by_expiring_overdue_leases():
    caller = holding(10, bounds=Bounds(entry_ends=1, locks=10))

    asked = [acquire(f"new{n}", "bob", secret=f"new{n}") for n in range(2)]

    assert all(isinstance(outcome, Granted) for outcome in outcomes(caller.at(20_000, *asked)))
    assert caller.table.lease_count == 10


def test_an_overdue_session_expires_when_a_command_touches_it():
    caller = Caller(LockTable(raised().freeze(), Bounds(entry_ends=1)))
    names = [f"S{n}" for n in range(5)]
    caller.at(0, *(OpenSession(name, "ann", 10_000) for name in names))
    held = [Acquire(name, "ann", 0, name, session=name) for name in names]
    assert all(isinstance(outcome, Granted) for outcome in outcomes(caller.at(0, *held)))

    applied = caller.at(20_000, KeepSessionAlive("S4"), Acquire("S3", "bob", 1_000, "b"))

    gone, granted = outcomes(applied)
    assert gone == SessionNotFound()
    assert isinstance(granted, Granted)
    ended = Counter(event.lock for event in applied.events if isinstance(event, Expired))
    assert ended == {"S0": 1, "S3": 1, "S4": 1}
    for _ in range(5):
        ended.update(event.lock for event in pulse(caller.table, 20_000).events)
    assert ended == dict.fromkeys(names, 1)


def test_a_queued_waiter_precedes_a_new_request_when_an_overdue_lease_expires():
    caller = holding(10, bounds=Bounds(entry_ends=1))
    waiting = Acquire("l9", "bob", 1_000, "b", wait_ms=60_000)
    assert isinstance(caller.ask(0, waiting), Queued)

    applied = caller.at(20_000, Acquire("l9", "cay", 1_000, "c", wait_ms=60_000))

    assert outcomes(applied) == [Queued(14, 2)]
    assert [turn.secret for turn in applied.turns] == ["b"]


def test_elapsed_minimum_gap_does_not_resume_when_its_policy_lengthens_it():
    caller = Caller(LockTable(raised().freeze(), Bounds(entry_ends=1)))
    caller.ask(0, SetPolicy(Policy("", gap_ms=1_000)))
    caller.at(0, *(acquire(f"l{n}", secret=f"s{n}", ttl_ms=500) for n in range(5)))

    caller.ask(2_000, SetPolicy(Policy("", gap_ms=60_000)))

    assert isinstance(caller.ask(2_000, acquire("l4", secret="new")), Granted)


def test_incremental_expiry_gives_the_same_outcomes_as_immediate_expiry(
    monkeypatch: pytest.MonkeyPatch,
):
    # With waiters, the order of events would differ, and so would the tickets.
    monkeypatch.setattr(queue_commands, "WAITS_MS", [0])
    seen: Counter[str] = Counter()
    for seed in range(EXAMPLES):
        model, restarts = Model(), random.Random(seed)
        table = LockTable(bounds=replace(BOUNDS, entry_ends=1))
        restarting = reloaded(table)
        draw = Draw(seed, model)
        for _ in range(50):
            entry = draw.entry()
            expected, applied = model.apply(entry), table.apply(entry)
            assert [summarize_outcome(outcome) for _, _, outcome in applied.outcomes] == expected, (
                seed
            )
            if restarts.random() < 1 / 6:
                restarting = reloaded(restarting)
            assert restarting.apply(entry) == applied
            assert restarting.digest() == table.digest()
            seen["left over"] += table.next_expiry_ms() != model.next_ms()
        while table.next_expiry_ms() != model.next_ms():
            pulse(table, model.now_ms)
        tokens = sorted(lease.fencing_token for lease in table.leases("", "", 1_000))
        assert tokens == sorted(hold.token for hold in model.holds)
    assert seen["left over"] > EXAMPLES / 2
