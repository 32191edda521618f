"""Deferring expiries to later entries changes no outcome, and replicas stay identical.

Each run is one seed, and a failure names it.
"""

import os
import random
from collections import Counter
from typing import Any

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import Acquire, Entry
from gorilla.domain.events import LeftEvent
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Outcome, Queued, Replayed
from gorilla.domain.table import LockTable
from tests.support.domain import queue_commands
from tests.support.domain.builders import Caller, over_the_wire, pulse, raised, reloaded
from tests.support.domain.queue_commands import Draw
from tests.support.domain.queue_state import BOUNDS
from tests.support.domain.queue_view import view
from tests.support.selection import sized

RUNS = int(os.environ.get("GORILLA_TEST_EXAMPLES", sized(80, 200))) // 8


@pytest.fixture
def many_simultaneous_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """Generate many short leases and waits, and advance time in jumps, so that deadlines pile
    up."""
    monkeypatch.setattr(queue_commands, "TTLS_MS", [1, 900, 1_000, 1_000, 1_100, 8_000])
    monkeypatch.setattr(queue_commands, "WAITS_MS", [0, 500, 900, 1_000, 2_000, 30_000])
    monkeypatch.setattr(queue_commands, "PASSED_MS", [0] * 7 + [1] * 3 + [1_500, 3_000])
    monkeypatch.setattr(queue_commands, "HOLDERS", [f"h{n}" for n in range(12)])
    locks = dict.fromkeys((f"x{n}" for n in range(8)), 1)
    monkeypatch.setattr(queue_commands, "SLOTS", queue_commands.SLOTS | locks)


def has_overdue_items(table: LockTable) -> bool:
    due_ms = table.next_expiry_ms()
    return due_ms is not None and due_ms <= table.now_ms


@pytest.mark.usefixtures("many_simultaneous_deadlines")
def test_replicas_loaded_from_snapshots_agree_while_expiries_are_pending():
    seen: Counter[str] = Counter()
    for seed in range(RUNS):
        chance = random.Random(seed)
        bounds = replace(
            BOUNDS,
            locks=30,
            waiters=30,
            waiters_per_lock=9,
            entry_ends=chance.choice([1, 2, 3]),
            entry_deadlock_steps=chance.choice([3, 30, 200_000]),
        )
        table, restarting, beginning = (LockTable(bounds=bounds) for _ in range(3))
        draw = Draw(seed, view(table))
        for _ in range(60):
            draw.state = view(table)
            entry = draw.entry()
            applied = table.apply(entry)
            if chance.random() < 1 / 6:
                restarting = reloaded(restarting)
            for other in (restarting, beginning := reloaded(beginning)):
                assert other.apply(over_the_wire(entry)) == applied, seed
                assert other.digest() == table.digest(), seed
            seen["left over"] += has_overdue_items(table)
            seen["waits left over"] += has_overdue_items(table) and bool(table.waiters)
    assert min(seen["left over"], seen["waits left over"]) > RUNS, seen


@pytest.mark.usefixtures("many_simultaneous_deadlines")
def test_outcomes_with_incremental_expiry_match_those_with_immediate_expiry():
    seen: Counter[str] = Counter()
    for seed in range(RUNS):
        many = replace(BOUNDS, locks=100, waiters=100, waiters_per_lock=20, key_kept_ms=600_000)
        bounds = replace(many, entry_ends=1)
        table = LockTable(raised().freeze(), bounds)
        draw = Draw(seed, view(table))
        for _ in range(60):
            draw.state = view(table)
            entry = with_one_command(draw.entry())
            at_once = LockTable(table.freeze(), many)

            expected, applied = at_once.apply(entry), table.apply(entry)

            assert given(applied.outcomes) == given(expected.outcomes), seed
            seen["left over"] += has_overdue_items(table) and bool(applied.outcomes)
            rest = LockTable(table.freeze(), bounds)
            while has_overdue_items(rest) or rest.next_cleanup_ms() == rest.now_ms:
                pulse(rest, rest.now_ms)
            assert comparable_state(rest) == comparable_state(at_once), seed
    assert seen["left over"] > RUNS


@pytest.mark.usefixtures("many_simultaneous_deadlines")
def test_replicas_agree_while_multi_lock_waits_are_dequeued_over_several_entries(monkeypatch):
    monkeypatch.setattr(Draw, "acquire", Draw.acquire_all)  # so that most waits are for groups
    left_over = 0
    for seed in range(RUNS):
        bounds = replace(BOUNDS, locks=30, waiters=30, waiters_per_lock=9, entry_leaves=4)
        table = LockTable(raised().freeze(), bounds)
        draw = Draw(seed, view(table))
        for _ in range(60):
            draw.state = view(table)
            entry, twin = draw.entry(), reloaded(table)
            assert table.apply(entry) == twin.apply(over_the_wire(entry)), seed
            assert table.digest() == twin.digest(), seed
            left_over += has_overdue_items(table)
            for _ in range(bounds.waiters):
                if has_overdue_items(table):
                    pulse(table, table.now_ms)
            assert not has_overdue_items(table), seed
    assert left_over >= RUNS // 2


def test_waiters_of_dead_nodes_are_removed_over_several_entries():
    table = LockTable(raised().freeze(), Bounds(entry_ends=3))
    for origin in ("n1", "n2"):
        caller = Caller(table, origin)
        wanted = [Acquire("db", f"{origin}{n}", 10_000, f"{n}", wait_ms=60_000) for n in range(5)]
        caller.at(0, Acquire("db", "ann", 90_000, "a"), *wanted)

    left = []
    while table.waiters:
        events = pulse(table, 6_000).events
        assert len(events) <= 3
        left += [event.holder for event in events if isinstance(event, LeftEvent)]

    assert left == [f"{origin}{n}" for origin in ("n1", "n2") for n in range(5)]


def with_one_command(entry: Entry) -> Entry:
    """Return the entry with only its first command, as later ones would see its expiries."""
    batches, is_there = [], False
    for batch in entry.batches:
        commands = () if is_there else batch.commands[:1]
        is_there = is_there or bool(commands)
        batches.append(replace(batch, commands=commands))
    return replace(entry, batches=tuple(batches), raises_to=0)


def given(outcomes: list[tuple[str, int, Outcome]]) -> list[object]:
    """Return outcomes without tickets: they number events, which come in another order."""
    return [_without_ticket(outcome) for _, _, outcome in outcomes]


def _without_ticket(outcome: Any) -> object:
    if isinstance(outcome, Replayed):
        return "again", _without_ticket(outcome.outcome)
    return replace(outcome, ticket=0) if isinstance(outcome, Queued) else outcome


def comparable_state(table: LockTable) -> dict[str, object]:
    """Return the state without event numbers, and without anything ordered by them."""
    frozen = table.freeze()
    return {
        "holders": {record.lock: record.holders for record in frozen.records},
        "waits": sorted(repr(replace(waiter, ticket=0)) for waiter in frozen.waiters),
        "sessions": frozen.sessions,
        "keys": {key.key: _without_ticket(key.outcome) for key in frozen.keys},
        "policies": frozen.policies,
        "cooling": frozen.cooling,
        "fencing counter": frozen.marks.fencing_counter,
    }
