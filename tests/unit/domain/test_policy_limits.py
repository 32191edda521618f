"""A policy's limit for counted locks: raising, lowering and removing it while a lock is in use."""

import pytest

from gorilla.domain.commands import (
    SHARED,
    AcquireV3,
    DropPolicy,
    Policy,
    PolicyV7,
    SetPolicy,
    SetPolicyV7,
)
from gorilla.domain.events import WaitEndReason
from gorilla.domain.explanations import LimitInForce, find_limit_in_force
from gorilla.domain.outcomes import Deadlock, Granted, Held, HoldMismatch, PolicyRefused, Queued
from gorilla.domain.versions import POLICY_LIMITS_LEVEL
from tests.support.domain.builders import raised, reloaded
from tests.support.domain.line import Line, let_go, ready, wants, wants_all


@pytest.fixture
def line() -> Line:
    return Line(raised())


def limit(holders: int, **rules) -> SetPolicyV7:
    return SetPolicyV7(PolicyV7("d", limit=holders, **rules))


def ask_each(line: Line, holders: str, slots: int, wait_ms: int = 60_000) -> list[type]:
    return [type(line.ask(wants(holder, "db", slots, wait_ms))) for holder in holders]


def ended(applied) -> list[str]:
    return [turn.secret for turn in applied.turns if turn.left is WaitEndReason.REFUSED]


def test_raising_the_limit_wakes_waiters_in_order_and_admits_other_limits(line: Line):
    assert ask_each(line, "abcde", 2) == [Granted] * 2 + [Queued] * 3
    assert ask_each(line, "f", 4) == [HoldMismatch]

    assert ready(line.do(limit(4))) == ["s-c-db", "s-d-db"]
    assert ask_each(line, "f", 4) == [Queued]
    assert line.claim("s-c-db").lease.slots == 2
    assert find_limit_in_force(line.table, "db") == LimitInForce(4, "d")


def test_lowering_the_limit_ends_no_lease_and_takes_back_an_unclaimed_turn(line: Line):
    ask_each(line, "abcd", 3)
    assert ready(line.do(let_go("a"))) == ["s-d-db"]

    line.do(limit(1))
    line.caller.table = reloaded(line.table)

    assert len(line.table.holders("db")) == 2
    assert isinstance(line.claim("s-d-db"), Queued)
    assert ready(line.do(let_go("b"))) == []
    assert ready(line.do(let_go("c"))) == ["s-d-db"]


def test_a_limit_gives_no_exclusive_holder_company_and_does_not_count_sharers(line: Line):
    line.do(limit(2))

    assert ask_each(line, "ab", 1, 0) == [Granted, Held]
    assert ask_each(line, "a", 2) + ask_each(line, "b", 2) == [HoldMismatch] * 2
    line.do(let_go("a"))
    assert ask_each(line, "abc", SHARED) == [Granted] * 3
    assert find_limit_in_force(line.table, "db") is None


def test_an_exclusive_request_does_not_join_counted_holders(line: Line):
    line.do(limit(5))
    ask_each(line, "a", 2)

    assert ask_each(line, "ab", 1) == [HoldMismatch] * 2


def test_a_holder_that_restarts_with_a_new_limit_gets_its_lease_again(line: Line):
    first = line.ask(wants("a", "db", 2))
    line.do(limit(3))

    again = line.ask(wants("a", "db", 3))

    assert (again.is_new, again.lease.fencing_token) == (False, first.lease.fencing_token)
    assert again.lease.slots == 3
    line.do(DropPolicy("d"))
    assert find_limit_in_force(line.table, "db") == LimitInForce(3)


def test_max_holders_still_refuses_a_request_with_a_higher_limit(line: Line):
    line.do(limit(2, holders_max=3))

    assert ask_each(line, "a", 3) + ask_each(line, "b", 4) == [Granted, PolicyRefused]


def test_without_the_policy_the_smallest_limit_of_the_holders_applies_until_they_leave(line: Line):
    line.do(limit(3))
    assert ask_each(line, "a", 4) + ask_each(line, "b", 2) + ask_each(line, "c", 4) == [Granted] * 3
    line.do(DropPolicy("d"))

    assert find_limit_in_force(line.table, "db") == LimitInForce(2, is_disputed=True)
    assert ask_each(line, "de", 4) + ask_each(line, "f", 2) == [Queued] * 3
    assert ask_each(line, "g", 3) == [HoldMismatch]
    assert ready(line.do(let_go("a"))) == []
    assert ready(line.do(let_go("b"))) == ["s-d-db", "s-e-db"]
    for holder in "de":
        line.claim(f"s-{holder}-db")
    assert ready(line.do(let_go("c"))) == []
    assert ready(line.do(let_go("d"))) == ["s-f-db"]


def test_a_request_for_any_lock_can_take_one_whose_holders_have_another_limit(line: Line):
    line.do(limit(2))
    line.ask(wants("a", "d1", 5))

    granted = line.ask(AcquireV3(("d1", "d2"), "b", 10_000, "secret", slots=3))

    assert granted.lease.lock == "d1"


def test_a_wait_is_no_deadlock_if_the_holder_with_the_smaller_limit_can_leave(line: Line):
    line.do(limit(3))
    ask_each(line, "a", 2)
    ask_each(line, "bc", 3)
    line.ask(wants("d", "x"))
    line.ask(wants("b", "x"))
    line.ask(wants("c", "x"))
    line.do(DropPolicy("d"))

    assert ask_each(line, "d", 3) == [Queued]
    assert ready(line.do(let_go("a"))) == ["s-d-db"]


def wait_for_each_other_with_one_way_out(line: Line) -> None:
    """Let e wait at ``db`` behind d, for the holders a and b, who wait for e, and for c."""
    line.do(limit(3))
    ask_each(line, "abc", 2)
    line.ask(wants("e", "x"))
    for holder in "ab":
        line.ask(wants_all(holder, "x", "y"))
    assert ask_each(line, "def", 2) == [Queued] * 3


@pytest.mark.parametrize("change", [limit(2), DropPolicy("d"), SetPolicy(Policy("db"))])
def test_a_change_that_closes_a_cycle_ends_only_the_newest_wait_in_it(line: Line, change):
    wait_for_each_other_with_one_way_out(line)

    assert ended(line.do(change)) == ["s-e-db"]
    assert ask_each(line, "e", 2) == [Deadlock]


def test_a_cycle_is_found_before_a_full_queue_and_beside_a_busy_pool(line: Line):
    wait_for_each_other_with_one_way_out(line)
    pool = tuple(f"da{number}" for number in range(64))
    holders = [wants(f"{lock}-{n}", lock, 2) for lock in pool for n in range(3)]
    crowd = [wants(f"crowd-{number}", "db", 2) for number in range(900)]
    choosers = [AcquireV3(pool, f"any-{n}", 9_000, f"s{n}", b"[]", 2, 9_000) for n in range(100)]
    line.caller.at(line.now_ms, *holders, *crowd, *choosers)
    assert len(line.table.waiters) == 1_005

    assert ended(line.do(limit(2))) == ["s-e-db"]


@pytest.mark.parametrize(
    ("version", "expected"), [(POLICY_LIMITS_LEVEL - 1, []), (POLICY_LIMITS_LEVEL, ["s-b-db"])]
)
def test_max_holders_ends_a_deadlocked_wait_only_at_the_new_cluster_version(version, expected):
    line = Line(raised(version))
    line.do(SetPolicy(Policy("d", holders_max=2)))
    line.ask(wants("b", "x"))
    ask_each(line, "acb", SHARED)
    line.ask(wants("a", "x"))

    assert ended(line.do(SetPolicy(Policy("d", holders_max=1)))) == expected


def test_a_counted_request_replaces_the_callers_exclusive_wait_at_a_free_lock(line: Line):
    line.ask(wants("a", "x"))
    line.ask(wants_all("b", "x", "db"))

    assert ask_each(line, "b", 2, 0) == [Granted]
