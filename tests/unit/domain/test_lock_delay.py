"""A policy keeps a lock free for a while after a hold that was lost."""

import pytest

from gorilla.domain.commands import (
    Acquire,
    AcquireV3,
    DropPolicy,
    EndSession,
    ForceRelease,
    ForceReleaseOne,
    LiftGap,
    OpenSession,
    PolicyV3,
    ReleaseAfterFailure,
    SetPolicyV3,
    UndoGrant,
)
from gorilla.domain.events import GapLifted
from gorilla.domain.explanations import explain
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    CoolingDown,
    Granted,
    InLockDelay,
    InRestoreHoldOff,
    LimitReached,
    Renewed,
)
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from tests.support.domain.builders import pulse, raised, release, reloaded, renew
from tests.support.domain.line import Line, let_go, ready, wants

NOTHING = release("none")


def delaying(gap_ms: int = 0, **bounds: int) -> Line:
    line = Line(LockTable(raised().freeze(), Bounds(**bounds)))
    line.ask(SetPolicyV3(PolicyV3("db", gap_ms=gap_ms, lock_delay_ms=3_000)))
    return line


def in_session() -> Line:
    line = delaying()
    line.ask(OpenSession("id", "ann", 5_000))
    line.ask(Acquire("db", "ann", 2_000, "s", session="id"))
    line.ask(Acquire("db2", "ann", 0, "s", session="id"))
    return line


@pytest.mark.parametrize(
    ("lock", "command", "after_ms"),
    [
        ("db", NOTHING, 2_100),
        ("db2", NOTHING, 5_100),
        ("db", ForceRelease("db", "why"), 1),
        ("db", ForceReleaseOne("db", 1, "why"), 1),
    ],
    ids=["expired", "its session expired", "forced", "forced by its token"],
)
def test_a_lost_lock_is_not_granted_before_the_delay_is_over(lock, command, after_ms):
    line = in_session()
    line.do(command, after_ms)

    assert line.ask(wants("ann", lock, wait_ms=0), 2_999) == InLockDelay(lock, 1, "ann")
    assert isinstance(line.ask(wants("bob", lock, wait_ms=0)), Granted)


@pytest.mark.parametrize(
    "command",
    [release("db", "s"), ReleaseAfterFailure("db", "s"), UndoGrant("db", "s"), EndSession("id")],
)
def test_no_delay_follows_a_release(command):
    line = in_session()
    line.do(command)

    assert isinstance(line.ask(wants("bob", wait_ms=0)), Granted)


def test_a_waiter_blocked_by_a_lock_delay_gets_an_explanation_and_is_woken_when_it_ends():
    line = delaying()
    line.ask(wants("ann"))
    line.ask(wants("bob"))

    assert ready(line.do(ForceRelease("db", "why"))) == []
    assert explain(line.table, "db", "bob", line.now_ms).sentence == (
        "Nobody else holds 'db'. 'ann' lost it without a release, and may still be at work. Its "
        "policy allows the next grant in 3s."
    )
    assert line.table.next_expiry_ms() == line.now_ms + 3_000
    assert ready(line.do(NOTHING, 3_000)) == ["s-bob-db"]


def test_a_lock_delay_does_not_affect_the_other_holders_of_a_counted_lock():
    line = delaying()
    line.ask(wants("ann", slots=3))
    line.ask(wants("bob", slots=3))
    line.do(ForceReleaseOne("db", 1, "why"))

    assert isinstance(line.ask(wants("cay", slots=3, wait_ms=0)), InLockDelay)
    assert isinstance(line.ask(renew("db", "s-bob-db")), Renewed)


def test_a_lock_delay_survives_dropping_its_policy_and_a_snapshot_but_can_be_lifted():
    line = delaying()
    line.ask(wants("ann"))
    line.do(ForceRelease("db", "why"))
    line.ask(DropPolicy("db"))
    line.caller.table = reloaded(line.table)

    assert isinstance(line.ask(wants("bob", wait_ms=0)), InLockDelay)
    line.ask(wants("bob"))
    lifted = line.do(LiftGap("db", "op", "ann is dead"))
    assert ready(lifted) == ["s-bob-db"]
    assert isinstance(lifted.events[0], GapLifted)


def test_a_lock_with_a_minimum_gap_and_a_lock_delay_is_blocked_until_both_have_ended():
    line = delaying(gap_ms=60_000)
    line.ask(wants("ann"))
    line.do(ForceRelease("db", "why"))

    assert line.ask(wants("bob", wait_ms=0)) == CoolingDown("db", 59_998)


def test_at_the_delay_limit_existing_delays_stay_and_new_grants_are_refused():
    line = delaying(lock_delays=1)
    for lock in ("db1", "db2"):
        line.ask(wants("ann", lock))
    line.do(NOTHING, 11_000)

    asked = [line.ask(wants("bob", lock, wait_ms=0)) for lock in ("db1", "db2", "db3", "other")]

    assert list(map(type, asked)) == [InLockDelay, InLockDelay, LimitReached, Granted]
    assert asked[2].bound == "lock_delays_max"
    assert isinstance(line.ask(wants("bob", "db3"), 3_000), Granted)
    assert not line.table.freeze().delays


def test_an_overdue_lease_expired_by_another_owners_acquire_also_starts_a_lock_delay():
    line = delaying(entry_ends=1)
    for lock in ("db1", "db2", "db3"):
        line.ask(wants("ann", lock))

    assert line.ask(wants("bob", "db3", wait_ms=0), 11_000) == InLockDelay("db3", 3_000, "ann")


def test_waiters_are_not_woken_when_an_overdue_lease_begins_a_lock_delay():
    line = delaying(entry_ends=1)
    for lock in ("db1", "db2"):
        line.ask(wants("ann", lock))
    line.ask(Acquire("other", "ann", 60_000, "s"))
    line.ask(wants("bob", "db2", wait_ms=100))
    line.ask(AcquireV3(("db2", "other"), "cay", 1_000, "s-cay", wait_ms=60_000))

    assert ready(line.do(NOTHING, 11_000)) == []


def test_after_a_restore_the_lock_delay_is_added_to_the_pause_in_grants():
    line = delaying()
    line.ask(wants("ann", "db1"))
    line.do(ForceRelease("db1", "why"))
    line.ask(wants("ann", "db2"))
    line.ask(let_go("ann", "db2"))
    line.caller.table = build_restored_table(reloaded(line.table), fencing_floor=0, hold_ms=1_000)
    pulse(line.table, line.now_ms + 1_000)

    asked = [line.ask(wants("bob", lock, wait_ms=0), 0) for lock in ("db1", "db2", "other")]

    assert asked[:2] == [InLockDelay("db1", 1_998, "ann"), InRestoreHoldOff(3_000)]
    assert isinstance(asked[2], Granted)
    assert isinstance(line.ask(wants("bob", "db2"), 4_000), Granted)
