"""Requests for any one of several locks, and waits inside holds, also against a reference model."""

from collections import Counter

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import (
    AcquireV3,
    ClaimTurn,
    EndSession,
    LeaveQueue,
    OpenSession,
    Policy,
    SetPolicy,
)
from gorilla.domain.events import LeftEvent, WaitEndReason, WaitLink
from gorilla.domain.explanations import explain
from gorilla.domain.holders import make_holder
from gorilla.domain.outcomes import (
    CoolingDown,
    Deadlock,
    Lease,
    PolicyRefused,
    Queued,
    WaitAlreadyEnded,
)
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.table import LockTable
from tests.support.domain.builders import raised, release, reloaded
from tests.support.domain.choosers import AnyLockScenario
from tests.support.domain.line import Line, let_go, ready, wants
from tests.support.selection import sized
from tests.support.sim.patching import replaced


def wants_any(holder: str, locks: str, wait_ms: int = 60_000, **more) -> AcquireV3:
    return AcquireV3(tuple(locks), holder, 10_000, f"any-{holder}", wait_ms=wait_ms, **more)


def inside(lease: Lease, holder: str, locks: str) -> AcquireV3:
    outer = ((lease.lock, lease.fencing_token, lease.created_wall_ms // 1_000),)
    return wants_any(holder, locks, outer=outer)


def all_held(locks: str) -> Line:
    line = Line(raised())
    for lock in locks:
        line.ask(wants(f"has-{lock}", lock))
    return line


def test_any_lock_requests_and_nested_holds_match_the_reference_model():
    seen: Counter[str] = Counter()
    for seed in range(sized(40, 2_000)):
        try:
            seen += AnyLockScenario(seed).play(90)
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise

    for kind in ("one", "any", "all"):
        assert all(seen[f"{kind}: {one}"] for one in ("Queued", "Deadlock", "InLockDelay", "Held"))
    assert seen["deadlock through an outer hold"]
    assert seen["left: got_another"]
    assert seen["claim: Queued"]


@pytest.mark.parametrize(
    ("bug", "objection"),
    [
        ({"mark_for_wake": lambda *_: None}, "is idle"),
        ({"_begin_lock_delay": lambda *_: None}, "within a gap or a delay"),
        ({"is_waited_for": lambda *_: False}, "was missed"),
    ],
)
def test_the_reference_model_detects_a_planted_bug(bug, objection):
    with replaced(WorkingState, **bug), pytest.raises(AssertionError, match=objection):
        [AnyLockScenario(seed).play(90) for seed in range(40)]


def test_the_first_free_lock_is_granted_and_a_retry_gets_the_same_lock():
    line = all_held("a")

    first = line.ask(wants_any("ann", "abc"))
    line.ask(let_go("has-a", "a"))
    again = line.ask(wants_any("ann", "abc"))

    assert (first.lease.lock, first.is_new) == ("b", True)
    assert (again.lease.secret, again.lease.lock, again.is_new) == ("any-ann", "b", False)


def test_a_refusal_names_the_lock_that_will_become_free_first():
    line = all_held("ba")

    assert line.ask(wants_any("ann", "ab", wait_ms=0)).lock == "b"


def test_an_any_lock_waiter_reserves_one_free_lock_and_leaves_the_rest_to_others():
    line = all_held("abc")
    line.ask(wants_any("ann", "abc"))
    line.ask(wants("bob", "b"))

    turns = [ready(line.do(let_go(f"has-{lock}", lock))) for lock in "abc"]
    newcomer = line.ask(wants("cay", "c", wait_ms=0))
    claimed = line.do(ClaimTurn(line.tickets["any-ann"], "any-ann"))

    assert turns == [["any-ann"], ["s-bob-b"], []]
    assert newcomer.lease.lock == "c"
    assert claimed.outcomes[0][2].lease.lock == "a"
    left = [(one.lock, one.why) for one in claimed.events if isinstance(one, LeftEvent)]
    assert left == [(lock, WaitEndReason.GOT_ANOTHER) for lock in "bc"]


def test_a_repeated_request_keeps_its_queue_position_across_a_snapshot():
    line = all_held("ab")
    line.ask(wants_any("ann", "ab"))
    line.ask(wants_any("bob", "ba"))
    line.do(let_go("has-b", "b"))
    line.caller.table = reloaded(line.table)

    assert line.ask(replace(wants_any("ann", "ab"), secret="later")).lease.lock == "b"
    assert line.ask(wants_any("bob", "ba")) == Queued(line.tickets["any-bob"], 1)


def test_any_lock_request_skips_locks_that_would_be_refused_individually():
    line = Line(raised())
    line.ask(SetPolicy(Policy("a", owners=("bob",))))
    line.ask(wants("bob", "b", slots=2))
    line.ask(wants("bob", "c"))

    refused = line.ask(wants_any("ann", "abc", wait_ms=0))

    assert (refused.holder, refused.lock) == ("bob", "c")
    assert line.ask(wants_any("ann", "abcd")).lease.lock == "d"
    assert isinstance(line.ask(wants_any("cay", "ab")), PolicyRefused)


def test_an_any_lock_request_can_queue_again_after_a_policy_forbids_its_reserved_lock():
    line = all_held("ab")
    line.ask(wants_any("ann", "ab"))
    line.ask(SetPolicy(Policy("a", owners=("bob",))))
    line.do(let_go("has-a", "a"))

    assert line.claim("any-ann") == WaitAlreadyEnded()
    assert isinstance(line.ask(wants_any("ann", "ab")), Queued)


def test_any_lock_request_skips_a_lock_until_its_minimum_gap_ends():
    line = Line(raised())
    line.ask(SetPolicy(Policy("a", gap_ms=1_000)))
    line.ask(wants("has-b", "b"))
    line.ask(wants_any("ann", "ab"))
    line.ask(release("a", "any-ann"))

    assert line.ask(wants_any("bob", "ab", wait_ms=0)) == CoolingDown("a", 998)
    line.ask(wants_any("bob", "ab"))
    assert ready(line.do(release("none"), after_ms=1_000)) == ["any-bob"]


def test_any_lock_wait_leaves_all_queues_when_its_session_ends():
    line = all_held("ab")
    line.ask(OpenSession("id", "ann", 5_000))
    line.ask(wants_any("ann", "ab", session="id"))

    line.ask(EndSession("id"))

    assert not line.table.waiters.queues


def test_a_cycle_through_an_any_lock_wait_is_a_deadlock_only_if_all_alternatives_are_blocked():
    line = all_held("abc")
    line.ask(wants("has-b", "a"))

    assert isinstance(line.ask(wants_any("has-a", "bc")), Queued)
    assert isinstance(line.ask(wants("has-c", "a")), Deadlock)


def test_an_explanation_says_that_a_waiter_accepts_any_of_several_locks():
    line = all_held("ab")
    line.ask(wants_any("ann", "ab"))
    waiting = explain(line.table, "b", "ann", line.now_ms)
    line.do(let_go("has-a", "a"))

    assert waiting.sentence.endswith("'ann' takes whichever of 2 locks is free first.")
    assert [explain(line.table, lock, "ann", line.now_ms).ready for lock in "ab"] == [True, False]


def test_nested_holds_in_opposite_orders_are_a_deadlock_of_their_holders():
    line = all_held("ab")
    line.ask(inside(line.table.lease("a"), "in-a", "b"))
    line.caller.table = reloaded(line.table)

    refused = line.ask(inside(line.table.lease("b"), "in-b", "a"))

    assert refused == Deadlock(
        (WaitLink("has-b", "a", "has-a", True), WaitLink("has-a", "b", "has-b", True))
    )
    assert explain(line.table, "a", None, line.now_ms).holders[0].waits_for == refused.cycle[1:]
    line.ask(LeaveQueue(line.tickets["any-in-a"], "any-in-a"))
    assert isinstance(line.ask(inside(line.table.lease("b"), "in-b", "a")), Queued)


def test_deadlock_detection_links_a_nested_wait_only_to_the_enclosing_holds_that_it_declares():
    line = all_held("ab")
    line.ask(wants("has-a", "other"))
    line.ask(inside(line.table.lease("a"), "in-a", "b"))

    assert isinstance(line.ask(wants("has-b", "other")), Queued)


@pytest.mark.parametrize(
    ("holder", "differs"),
    [
        (make_holder("in-a", "mallory"), {}),
        ("in-a", {"fencing_token": 2}),
        ("in-a", {"created_wall_ms": 1_000}),
    ],
)
def test_outer_hold_of_another_identity_or_cluster_is_ignored(holder, differs):
    line = all_held("ab")
    line.ask(inside(replace(line.table.lease("a"), **differs), holder, "b"))

    assert isinstance(line.ask(wants("has-b", "a")), Queued)


def test_repeated_wait_with_an_additional_outer_hold_is_checked_for_deadlock_again():
    line = all_held("ab")
    line.ask(wants_any("in-a", "b"))
    line.ask(wants("has-b", "a"))

    assert isinstance(line.ask(inside(line.table.lease("a"), "in-a", "b")), Deadlock)


def test_waiter_encoding_is_unchanged_below_cluster_version_3():
    sizes = []
    for table in (LockTable(), raised()):
        line = Line(table)
        line.ask(wants("ann"))
        line.ask(wants("bob"))
        [waiters] = [one for one in table.freeze().chunks() if b"caller\x91\xa2db" in one]
        sizes.append(waiters[7])

    assert sizes[0] == 17 < sizes[1]
