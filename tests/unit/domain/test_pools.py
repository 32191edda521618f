"""The work of an entry, counted in calls, is bounded when many wait for the same 64 locks."""

import pytest
from msgspec.structs import replace

from gorilla.domain import codec, limits
from gorilla.domain.commands import (
    SHARED,
    Acquire,
    AcquireV3,
    ClaimTurn,
    EndSession,
    IdempotentCommand,
    LeaveQueue,
    OpenSession,
    Release,
    ReleaseAll,
    ReleaseWithOutcome,
    RenewAll,
    WorkOutcome,
)
from gorilla.domain.events import LeftEvent, QueuedEvent, WaitEndReason
from gorilla.domain.holders import with_instance
from gorilla.domain.outcomes import Granted, GrantedAll
from gorilla.domain.table import LockTable
from gorilla.domain.weights import estimate_weight, split_by_weight
from tests.support.costs.work import counted_calls
from tests.support.domain.builders import Caller, batch, outcomes, raised, reloaded

POOL = tuple(f"gpu/{number}" for number in range(limits.LOCKS_PER_COMMAND_MAX))
WAIT_MS = 3_000
LONG_MS = 600_000


def wait(number, locks=POOL, **more):
    """Return a wait of one of many jobs with the same owner name."""
    holder = with_instance("job", f"{number:024}")
    return AcquireV3(locks, holder, LONG_MS, f"s{number}", wait_ms=WAIT_MS, **more)


def contended_pool(jobs, locks=POOL, *, table=None, once_for="", **more):
    """Return the node of the holder of all locks, the node of the waiters, and their tickets."""
    table = table or raised()
    holding, waiting = Caller(table, "holding"), Caller(table, "waiting")
    holding.at(0, OpenSession("session", "job", LONG_MS))
    holding.at(0, AcquireV3(locks, "busy", LONG_MS, "group", is_group=True, once_for=once_for))
    queued = waiting.at(0, *(wait(n, locks, once_for=once_for, **more) for n in range(jobs)))
    return holding, waiting, [outcome.ticket for outcome in outcomes(queued)]


def count_calls(caller, *commands):
    with counted_calls() as work:
        caller.at(1, *commands)
    return work.calls


@pytest.mark.parametrize("is_group", [False, True])
def test_a_wait_for_a_pool_examines_the_queue_once_and_not_for_each_lock(is_group):
    few, many = (
        count_calls(contended_pool(jobs, is_group=is_group)[1], wait(jobs, is_group=is_group))
        for jobs in (10, 50)
    )

    assert many - few < 10 * (50 - 10)


def test_a_wait_for_any_of_several_locks_reports_the_blockers_of_each_lock_separately():
    caller = Caller(raised())
    caller.at(0, *(Acquire(lock, f"on-{lock}", LONG_MS, lock) for lock in "abc"))
    caller.at(0, AcquireV3(("a", "b", "c"), "ann", LONG_MS, "ann", wait_ms=WAIT_MS))
    caller.at(0, Release("b", "b"))  # her turn there: she blocks nobody at the others

    events = caller.at(0, wait(0, ("a", "b", "c"))).events

    assert all(isinstance(event, QueuedEvent) for event in events)
    assert [event.blocked_by for event in events] == [("on-a",), ("ann",), ("on-c",)]


@pytest.mark.parametrize("is_group", [False, True])
def test_cost_of_waking_many_sharers_is_linear_in_their_queue_places(is_group):
    jobs, locks = 80, POOL[:16]
    holding, _, _ = contended_pool(jobs, locks, slots=SHARED, is_group=is_group)

    with counted_calls() as work:
        turns = holding.at(1, ReleaseAll("group")).turns

    assert len(turns) == jobs
    assert work.calls < 15 * jobs * len(locks)


ENDS = {
    "timeout": (WaitEndReason.TIMEOUT, WAIT_MS, (), {}),
    "session": (WaitEndReason.SESSION_ENDED, 1, (EndSession("session"),), {"session": "session"}),
    "label": (
        WaitEndReason.ALREADY_DONE,
        1,
        (ReleaseWithOutcome("", "group", WorkOutcome(succeeded=True)),),
        {"once_for": "today", "is_group": True},
    ),
    "node": (WaitEndReason.NODE_LOST, 1_000, (), {}),
}
FEW = limits.Bounds(entry_leaves=8)


def ending(cause, version):
    """Return the waiters' node, their tickets, and the entry that ends 20 waits for 4 locks."""
    _, now_ms, commands, more = ENDS[cause]
    bounds = replace(FEW, waiter_origin_idle_ms=1_000) if cause == "node" else FEW
    table = LockTable(raised(version).freeze(), bounds)
    holding, _, tickets = contended_pool(20, POOL[:4], table=table, **more)
    return holding, tickets, holding.at(now_ms, *commands)


@pytest.mark.parametrize("cause", ENDS)
def test_pool_waiters_whose_waits_end_together_are_dequeued_over_several_entries(cause):
    caller, tickets, applied = ending(cause, 4)
    entries = [applied]
    while caller.table.waiters:
        assert caller.table.next_expiry_ms() <= caller.table.now_ms
        # A node that starts from a snapshot in between goes on in the same way.
        twin = Caller(reloaded(caller.table), caller.origin)
        twin.asked = caller.asked
        entries.append(caller.at(caller.table.now_ms))
        assert twin.at(caller.table.now_ms) == entries[-1]

    left = [[one for one in entry.events if isinstance(one, LeftEvent)] for entry in entries]
    assert {len(events) for events in left} == {FEW.entry_leaves}
    turns = [(turn.ticket, turn.left) for entry in entries for turn in entry.turns]
    assert sorted(turns) == [(ticket, ENDS[cause][0]) for ticket in tickets]


@pytest.mark.parametrize("cause", ENDS)
def test_below_cluster_version_4_ended_pool_waits_are_all_dequeued_in_one_entry(cause):
    caller, _, _ = ending(cause, 3)

    assert not caller.table.waiters


@pytest.mark.parametrize("cause", ["timeout", "session", "label"])
def test_a_wait_that_has_ended_but_is_not_yet_dequeued_is_granted_no_lock(cause):
    caller, tickets, _ = ending(cause, 4)
    claims = [ClaimTurn(ticket, f"s{number}") for number, ticket in enumerate(tickets)]

    applied = caller.at(caller.table.now_ms, ReleaseAll("group"), *claims)

    assert caller.table.waiters
    assert not [one for one in outcomes(applied) if isinstance(one, Granted | GrantedAll)]
    assert all(turn.left is not None for turn in applied.turns)


def test_a_waiter_behind_timed_out_waits_gets_its_turn():
    holding, waiting, _ = contended_pool(20, POOL[:4], table=LockTable(raised().freeze(), FEW))
    patient = waiting.ask(1, replace(wait(20, POOL[:4]), wait_ms=LONG_MS)).ticket

    turns = holding.at(WAIT_MS, ReleaseAll("group")).turns
    for _ in range(10):
        turns = turns + holding.at(WAIT_MS).turns

    assert [turn.ticket for turn in turns if turn.left is None] == [patient]


def test_the_weight_of_a_command_is_the_number_of_locks_that_it_touches():
    holding, _, (ticket,) = contended_pool(1)
    holding.at(0, Acquire("alone", "job", 0, "alone", session="session"))
    weights = [
        (Acquire("gpu/0", "ann", 1, "s"), 1),
        (Release("alone", "alone"), 1),
        (EndSession("session"), 1),
        (ClaimTurn(ticket, "wrong"), 1),
        (wait(1), 64),
        (IdempotentCommand("key", b"f", wait(1)), 64),
        (ClaimTurn(ticket, "s0"), 64),
        (LeaveQueue(ticket, "s0"), 64),
        (Release("gpu/0", "group.0"), 64),
        (RenewAll("group", "new", 1), 64),
        (ReleaseAll("group"), 64 * 64),
    ]

    assert [(command, estimate_weight(holding.table, command)) for command, _ in weights] == weights


def test_a_heavy_batch_is_split_in_order():
    whole = batch(*((number, wait(number)) for number in range(1, 41)), confirmed=0)

    parts = split_by_weight(raised(), whole)

    assert [weight for _, weight in parts] == [1_024, 1_024, 512]
    batches = [codec.decode_batch(data) for data, _ in parts]
    assert tuple(command for part in batches for command in part.commands) == whole.commands
    assert {replace(part, commands=()) for part in batches} == {replace(whole, commands=())}
