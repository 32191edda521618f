"""Gaps between grants: following policy changes, lifting, and failed runs."""

import random
from collections import Counter

import pytest

from gorilla.domain.commands import (
    Acquire,
    AcquireAll,
    Command,
    DropPolicy,
    ForceReleaseOne,
    LiftGap,
    Policy,
    ReleaseAfterFailure,
    SetPolicy,
)
from gorilla.domain.events import ForceReleasedEvent, GapLifted
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    CoolingDown,
    Done,
    ForceReleased,
    Granted,
    Held,
    LimitReached,
    NotFound,
)
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.domain.versions import BOUNDED_GAPS_LEVEL
from gorilla.service.history.records import EndedBy, fold_events
from tests.support.domain.builders import Caller, acquire, pulse, raised, raising, release, reloaded
from tests.support.selection import sized


@pytest.fixture
def caller() -> Caller:
    return Caller(raised())


def complete_run(caller: Caller, gap_ms: int = 60_000, lock: str = "db", at_ms: int = 0) -> None:
    """Set a gap policy, then acquire and release the lock successfully."""
    caller.ask(at_ms, SetPolicy(Policy(lock, gap_ms=gap_ms)))
    caller.granted(at_ms, acquire(lock))
    caller.ask(at_ms, release(lock))


def test_a_minimum_gap_between_grants_ends_when_its_policy_is_dropped(caller: Caller):
    complete_run(caller)
    assert isinstance(caller.ask(10, acquire()), CoolingDown)

    caller.ask(10, DropPolicy("db"))

    assert isinstance(caller.ask(10, acquire()), Granted)


@pytest.mark.parametrize("gap_ms", [20_000, 90_000, -20_000])
def test_changing_a_policy_resizes_an_active_gap_from_the_same_grant(caller: Caller, gap_ms: int):
    complete_run(caller)

    caller.ask(5_000, SetPolicy(Policy("db", gap_ms=gap_ms)))
    caller.table = reloaded(caller.table)

    assert caller.ask(6_000, acquire()) == CoolingDown("db", abs(gap_ms) - 6_000)
    assert caller.table.next_expiry_ms() == abs(gap_ms)


def test_dropping_a_policy_applies_the_minimum_gap_of_the_shorter_prefix_instead(caller: Caller):
    caller.ask(0, SetPolicy(Policy("", gap_ms=30_000)))
    complete_run(caller)
    complete_run(caller, lock="other")

    caller.ask(1, DropPolicy("db"))

    assert caller.table.cooling_until_ms("db") == 30_000
    assert caller.table.cooling_until_ms("other") == 60_000


def test_a_policy_change_that_keeps_the_gap_length_does_not_iterate_over_active_gaps(
    caller: Caller,
):
    class Unseen(dict[str, int]):
        items = None  # type: ignore[assignment]

    complete_run(caller)
    current = caller.table._state.gaps.current
    current.due_ms = Unseen(current.due_ms)

    caller.ask(1, SetPolicy(Policy("db", gap_ms=60_000, owners=("ann",))))
    caller.ask(2, SetPolicy(Policy("other")))

    assert caller.table._state.gaps.current is current
    assert caller.table.cooling_until_ms("db") == 60_000


def test_a_waiter_is_woken_when_dropping_a_policy_ends_the_minimum_gap(caller: Caller):
    complete_run(caller)
    caller.ask(1, Acquire("db", "bob", 1_000, "b", wait_ms=50_000))

    dropped = caller.at(2, DropPolicy("db"))

    assert [(turn.secret, turn.left) for turn in dropped.turns] == [("b", None)]


def test_a_new_policy_does_not_restart_a_minimum_gap_that_has_ended(caller: Caller):
    complete_run(caller, gap_ms=1_000)
    assert isinstance(caller.ask(1_000, acquire()), Granted)
    caller.ask(1_001, release())
    caller.ask(2_500, DropPolicy("x"))

    caller.ask(2_500, SetPolicy(Policy("db", gap_ms=60_000)))

    assert isinstance(caller.ask(2_501, acquire()), Granted)


def with_gaps(count: int, level: int = BOUNDED_GAPS_LEVEL, **bounds: int) -> Caller:
    """Return a caller of a table in which ``mail/0`` and so on have gaps until 60 s."""
    caller = Caller(LockTable(raised(level).freeze(), Bounds(**bounds)))
    caller.ask(0, SetPolicy(Policy("mail/", gap_ms=60_000)))
    for number in range(count):
        caller.granted(0, acquire(f"mail/{number}"))
        caller.ask(0, release(f"mail/{number}"))
    return caller


def test_a_policy_change_takes_effect_at_once_although_gaps_are_adjusted_incrementally():
    caller = with_gaps(10, entry_ends=3)

    caller.ask(1, SetPolicy(Policy("mail/", gap_ms=90_000)))

    table, adjusted = caller.table, []
    while True:
        assert {table.cooling_until_ms(f"mail/{n}") for n in range(10)} == {90_000}
        assert table.gap_count == 10
        adjusted.append(len(table.freeze().cooling))
        if table.next_cleanup_ms() is None:
            break
        pulse(table, 70_000)  # after their former end
    assert adjusted == [3, 6, 9, 10]


def test_a_restore_applies_a_pending_policy_change_to_all_active_minimum_gaps():
    caller = with_gaps(10, entry_ends=3)
    caller.ask(1, SetPolicy(Policy("mail/", gap_ms=90_000)))

    table = build_restored_table(caller.table, fencing_floor=0, hold_ms=0)

    assert {table.cooling_until_ms(f"mail/{n}") for n in range(10)} == {90_000}


LOCKS = [f"{prefix}{n}" for prefix in ("a/", "a/b/", "a/b/c/", "d/") for n in range(4)]


def random_command(chance: random.Random) -> Command:
    prefix, lock = chance.choice(["", "a/", "a/b/", "a/b/c/", "d/"]), chance.choice(LOCKS)
    commands = {
        SetPolicy(Policy(prefix, gap_ms=chance.choice([0, 300, 2_000, 9_000]))): 6,
        DropPolicy(prefix): 1,
        LiftGap(lock, "eve", "why"): 1,
        Acquire(lock, "ann", 1, "s"): 4,
        AcquireAll(tuple(sorted(chance.sample(LOCKS, 3))), "bob", 1, "g"): 8,
    }
    return chance.choices(list(commands), list(commands.values()))[0]


def test_incrementally_adjusted_gaps_end_at_the_same_time_as_immediately_adjusted_ones():
    seen: Counter[object] = Counter()
    for seed in range(sized(4, 100)):
        chance, now_ms = random.Random(seed), 0
        at_once = with_gaps(0, BOUNDED_GAPS_LEVEL - 1)
        steady, restarting = (with_gaps(0, entry_ends=1) for _ in range(2))
        for _ in range(100):
            now_ms += chance.choice([2, 2, 2, 100, 400])
            command = random_command(chance)
            restarting.table = reloaded(restarting.table)

            expected = at_once.ask(now_ms, command)

            assert steady.ask(now_ms, command) == expected == restarting.ask(now_ms, command), seed
            assert steady.table.digest() == restarting.table.digest(), seed
            for lock in LOCKS:
                ends_ms = {max(now_ms, x.table.cooling_until_ms(lock)) for x in (at_once, steady)}
                assert len(ends_ms) == 1, (seed, lock)
            seen["several pending"] += len(steady.table.freeze().gap_changes) > 1
            seen[type(expected)] += 1
    assert min(seen["several pending"], seen[CoolingDown]) > 20, seen


@pytest.mark.parametrize("queues_first", [True, False])
def test_a_waiter_is_woken_when_its_shortened_gap_ends_before_other_gaps_are_adjusted(
    queues_first: bool,
):
    caller = with_gaps(10, entry_ends=1)
    commands = [
        Acquire("mail/9", "bob", 1_000, "b", wait_ms=50_000),
        SetPolicy(Policy("mail/", gap_ms=100)),
    ]
    caller.at(1, *(commands if queues_first else reversed(commands)))

    turns = [turn for _ in range(4) for turn in pulse(caller.table, 100).turns]

    assert [(turn.secret, turn.left) for turn in turns] == [("b", None)]
    assert caller.table.next_cleanup_ms() is not None, "its turn did not wait for the others"


def test_at_the_limit_of_active_gaps_a_grant_that_would_start_a_new_gap_is_refused():
    caller = with_gaps(2, gaps=3)

    assert caller.ask(1, AcquireAll(("mail/2", "mail/3"), "ann", 1_000, "g")) == LimitReached(
        "gaps_max"
    )
    caller.granted(1, acquire("mail/2"))
    assert caller.ask(2, acquire("mail/3")) == LimitReached("gaps_max")

    assert caller.ask(2, acquire("mail/0")) == CoolingDown("mail/0", 59_998)
    caller.granted(2, acquire("without a gap"))
    caller.granted(60_000, acquire("mail/3"))


def test_gaps_beyond_the_limit_survive_the_upgrade_to_cluster_version_3():
    caller = with_gaps(5, BOUNDED_GAPS_LEVEL - 1, gaps=3)

    caller.table.apply(raising(1, BOUNDED_GAPS_LEVEL))
    caller.table = reloaded(caller.table)

    assert {caller.table.cooling_until_ms(f"mail/{n}") for n in range(5)} == {60_000}
    assert caller.ask(2, acquire("mail/5")) == LimitReached("gaps_max")


def test_a_policy_change_is_refused_while_too_many_earlier_changes_are_pending():
    caller = with_gaps(10, entry_ends=1, gap_changes=1)
    caller.ask(1, SetPolicy(Policy("mail/", gap_ms=90_000)))

    assert caller.ask(1, SetPolicy(Policy("mail/", gap_ms=1))) == LimitReached("gap_changes_max")
    assert caller.ask(1, DropPolicy("mail/")) == LimitReached("gap_changes_max")
    assert caller.table.policies == [Policy("mail/", gap_ms=90_000)]


def test_lifting_a_minimum_gap_records_an_event_and_the_next_grant_starts_a_new_gap(caller: Caller):
    assert caller.ask(0, LiftGap("db", "eve", "none is there")) == NotFound()
    complete_run(caller)

    lifted = caller.at(1, LiftGap("db", "eve", "it must run again"))

    (event,) = lifted.events
    assert isinstance(event, GapLifted)
    assert (event.lock, event.holder, event.reason) == ("db", "eve", "it must run again")
    assert lifted.outcomes[0][2] == Done()
    assert caller.granted(2, acquire()).fencing_token > event.fencing_token
    caller.ask(3, release())
    assert caller.ask(4, acquire()) == CoolingDown("db", 59_998)
    (row,) = fold_events(lifted.events).holds
    assert (row.owner, row.ended_by, row.end_reason) == ("eve", EndedBy.FORCED, "it must run again")
    assert (row.fencing_token, row.held_ms, row.ended_ms) == (
        event.fencing_token,
        0,
        row.granted_ms,
    )


@pytest.mark.parametrize(("gap_ms", "is_free"), [(-60_000, True), (60_000, False)])
def test_a_failed_run_ends_its_gap_if_the_policy_does_not_count_failures(
    caller: Caller, gap_ms: int, is_free: bool
):
    caller.ask(0, SetPolicy(Policy("db", gap_ms=gap_ms)))
    caller.granted(0, acquire())

    caller.ask(1, ReleaseAfterFailure("db", "s1"))

    assert isinstance(caller.ask(2, acquire()), Granted if is_free else CoolingDown)
    assert caller.ask(3, ReleaseAfterFailure("db", "wrong")) == NotFound()


def test_a_failed_group_ends_the_gaps_of_all_its_locks(caller: Caller):
    caller.ask(0, SetPolicy(Policy("", gap_ms=-60_000)))
    caller.ask(0, AcquireAll(("a", "b"), "ann", 1_000, "g"))

    caller.ask(1, ReleaseAfterFailure("", "g"))

    assert isinstance(caller.ask(2, acquire("a")), Granted)
    assert isinstance(caller.ask(2, acquire("b")), Granted)


def test_a_failed_run_does_not_end_the_minimum_gap_started_by_a_later_grant(caller: Caller):
    caller.ask(0, SetPolicy(Policy("s", gap_ms=-1_000)))
    caller.granted(0, Acquire("s", "ann", 9_000, "a", slots=0))
    caller.granted(1_000, Acquire("s", "bob", 9_000, "b", slots=0))

    caller.ask(1_001, ReleaseAfterFailure("s", "a"))
    assert isinstance(caller.ask(1_002, Acquire("s", "cay", 9_000, "c", slots=0)), CoolingDown)
    caller.ask(1_003, ReleaseAfterFailure("s", "b"))

    assert isinstance(caller.ask(1_004, Acquire("s", "cay", 9_000, "c", slots=0)), Granted)


def test_force_releasing_one_lease_does_not_affect_the_other_holders(caller: Caller):
    ann, bob = (
        caller.granted(0, Acquire("s", holder, 9_000, holder, slots=0)) for holder in ("ann", "bob")
    )

    ended = caller.at(1, ForceReleaseOne("s", ann.fencing_token, "it hangs", "eve"))

    assert ended.outcomes[0][2] == ForceReleased(("ann",), (ann.fencing_token,))
    (event,) = ended.events
    assert isinstance(event, ForceReleasedEvent)
    assert (event.holder, event.reason, event.by) == ("ann", "it hangs", "eve")
    assert caller.table.holders("s") == (bob,)


def test_force_release_with_a_stale_fencing_token_is_refused_and_names_the_new_holder(
    caller: Caller,
):
    hung = caller.granted(0, acquire())
    caller.ask(1, release())
    healthy = caller.granted(1, acquire(holder="bob", secret="b"))

    refused = caller.at(2, ForceReleaseOne("db", hung.fencing_token, "it hangs"))

    outcome = refused.outcomes[0][2]
    assert isinstance(outcome, Held)
    assert (outcome.holder, outcome.fencing_token) == ("bob", healthy.fencing_token)
    assert refused.events == []
    assert caller.table.holders("db") == (healthy,)
    caller.ask(3, release(secret="b"))
    assert caller.ask(4, ForceReleaseOne("db", hung.fencing_token, "it hangs")) == ForceReleased(
        (), ()
    )
