"""Deadlock detection refuses exactly the waits that could never end, per a reference model.

Set ``GORILLA_TEST_EXAMPLES=5000`` to try more examples than a normal run does.
"""

import itertools
import os
import random
import sys
from collections import Counter
from collections.abc import Callable

import pytest

from gorilla.domain.commands import (
    SHARED,
    Acquire,
    AcquireAll,
    EndSession,
    OpenSession,
    Policy,
    Release,
    SetPolicy,
)
from gorilla.domain.events import WaitLink
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Deadlock, LimitReached, Outcome, Queued
from gorilla.domain.state.deadlocks import StepBudget
from gorilla.domain.state.waiters import Waiter, WaitQueues
from gorilla.domain.table import LockTable
from gorilla.domain.versions import FEATURE_LEVEL, FIRST_LEVEL, POLICY_LIMITS_LEVEL
from tests.support.domain.builders import Caller, outcomes, raised
from tests.support.domain.wait_graphs import played, steps
from tests.support.selection import sized

EXAMPLES = int(os.environ.get("GORILLA_TEST_EXAMPLES", sized(150, 300)))

TOO_LARGE = LimitReached("deadlock_steps_max")

SEEN = {
    "refused": 1 / 2,
    "near miss": 1 / 3,
    "circle of 2": 1 / 3,
    "circle of 3": 1 / 5,
    "circle of 4": 1 / 50,
    "shared": 1 / 10,
    "counted": 1 / 10,
    "several at once": 1 / 10,
    "ahead in a queue": 1 / 10,
}
"""The minimum share of examples in which each case must occur for the test to be meaningful."""


@pytest.mark.parametrize("level", [FIRST_LEVEL, FEATURE_LEVEL])
def test_a_wait_is_refused_if_and_only_if_it_would_deadlock(level: int):
    seen: Counter[str] = Counter()

    for seed in range(EXAMPLES):
        taken = list(steps(random.Random(seed)))
        try:
            seen.update(played(taken, raised(level)).seen)
        except AssertionError as error:
            error.add_note(f"seed {seed}: {taken}")
            raise

    thin = {what: seen[what] for what, part in SEEN.items() if seen[what] < part * EXAMPLES}
    assert thin == {}, f"of {EXAMPLES} examples: {seen}"


def test_deadlock_detection_is_the_same_for_batched_and_separate_waits():
    refused = 0
    for seed in range(EXAMPLES):
        chance = random.Random(seed)
        asks = played(list(steps(chance)), tick_ms=0).asks
        together, at = Caller(raised()), 0
        while at < len(asks):
            some = asks[at : at + chance.choice([1, 5, 100])]
            at += len(some)
            applied = together.at(0, *(command for command, _ in some))
            for given, (command, expected) in zip(outcomes(applied), some, strict=True):
                assert type(given) is type(expected), (seed, command, given, expected)
                if isinstance(expected, Queued):
                    assert given == expected
                refused += isinstance(given, Deadlock)
    assert refused > EXAMPLES


def count_calls(action: Callable[[], object]) -> int:
    """Return how many functions ``action`` calls, and how many values generators yield to it."""
    count = 0

    def counting(_frame: object, event: str, _arg: object) -> None:
        nonlocal count
        count += event == "call"

    sys.setprofile(counting)
    try:
        action()
    finally:
        sys.setprofile(None)
    return count


def test_cost_per_wait_stays_constant_when_owners_queue_for_the_same_many_locks():
    owners, locks = 10, 200
    waits = [wants(f"w{owner}", f"of-{n}") for n in range(locks) for owner in range(owners)]
    asking = Caller(raised())
    asking.at(1, *(wants("ann", f"of-{n}") for n in range(locks)))
    last = waits[-500:]
    asking.at(1, *waits[:-500])

    calls = count_calls(lambda: asking.at(1, *last))

    assert len(asking.table.waiters) == len(waits)
    assert calls < 200 * len(last)


def test_deadlock_check_of_one_wait_does_not_scan_all_waits():
    owners, locks = 10, 200
    asking = Caller(raised())
    asking.at(1, *(wants("ann", f"of-{n}") for n in range(locks)))
    asking.at(1, *(wants(f"w{owner}", f"of-{n}") for n in range(locks) for owner in range(owners)))
    asking.at(1, wants("ann", "new"), wants("w5", "new"))
    given: list[Outcome] = []

    behind = count_calls(lambda: given.extend(outcomes(asking.at(1, wants("w6", "new")))))
    ahead = count_calls(lambda: given.extend(outcomes(asking.at(1, wants("w3", "new")))))

    assert isinstance(given[0], Queued)
    assert given[1] == Deadlock(
        (
            WaitLink("w3", "new", "w6", holds=False),
            WaitLink("w6", f"of-{locks - 1}", "w3", holds=False),
        )
    )
    assert max(behind, ahead) < 1_000


def test_deadlock_search_steps_are_bounded_for_a_whole_entry():
    # Counted locks need the full search for each cycle, as one of the holders may release.
    owners, locks, steps_max = 10, 30, 2_000
    asking = Caller(LockTable(raised().freeze(), Bounds(entry_deadlock_steps=steps_max)))
    held = [wants(holder, f"of-{n}", 2) for n in range(locks) for holder in ("ann", "bob")]
    asking.at(1, *held)
    waits = [wants(f"w{owner}", f"of-{n}", 2) for owner in range(owners) for n in range(locks)]
    random.Random(1).shuffle(waits)
    given: list[Outcome] = []

    calls = count_calls(lambda: given.extend(outcomes(asking.at(1, *waits))))

    assert calls < 5 * steps_max + 100 * len(waits)
    refused = [wait for wait, outcome in zip(waits, given, strict=True) if outcome == TOO_LARGE]
    assert len(refused) > len(waits) / 2
    # Nobody waits for eve, so no search is needed; and the next entry has a fresh budget.
    assert isinstance(asking.ask(1, wants("eve", "of-0", 2)), Queued)
    assert isinstance(asking.ask(1, refused[0]), Queued | Deadlock)


def wants(holder: str, lock: str, slots: int = 1, session: str = "") -> Acquire:
    return Acquire(
        lock, holder, 600_000, f"{holder}-{lock}", b"[]", slots, wait_ms=60_000, session=session
    )


class RequestDriver:
    def __init__(self, bounds: Bounds | None = None) -> None:
        self.caller = Caller(LockTable(bounds=bounds or Bounds()))

    def all(self, *commands):
        return [self.caller.ask(1, command) for command in commands][-1]


def test_a_long_deadlock_cycle_is_reported_with_every_link():
    asking = RequestDriver()
    names = [f"w{n}" for n in range(20)]
    asking.all(*(wants(name, f"of-{name}") for name in names))
    asking.all(*(wants(one, f"of-{next_}") for one, next_ in itertools.pairwise(names)))

    outcome = asking.all(wants(names[-1], f"of-{names[0]}"))

    assert isinstance(outcome, Deadlock)
    assert [link.waiter for link in outcome.cycle] == [names[-1], *names[:-1]]
    assert all(link.holds for link in outcome.cycle)


def test_two_sessions_of_one_owner_are_separate_parties_for_deadlock_detection():
    asking = RequestDriver()
    asking.all(OpenSession("one", "ann", 600_000), OpenSession("two", "ann", 600_000))
    asking.all(wants("ann", "a", session="one"), wants("bob", "b"), wants("bob", "a"))

    assert isinstance(asking.all(wants("ann", "b", session="two")), Queued)
    asking.all(EndSession("two"))
    assert isinstance(asking.all(wants("ann", "b", session="one")), Deadlock)


def test_waiting_behind_a_deadlock_caused_by_a_policy_is_not_refused():
    asking = RequestDriver()
    asking.all(wants("ann", "s", 2), wants("cay", "s", 2), wants("bob", "x"), wants("bob", "s", 2))
    asking.all(wants("ann", "x"), SetPolicy(Policy("s", holders_max=1)))
    asking.all(Release("s", "cay-s"), wants("dan", "y"), wants("eve", "y"))

    # Bob waits for ann and ann for bob; dan, for whom eve waits, is no part of that.
    assert isinstance(asking.all(wants("dan", "x")), Queued)


def test_a_wait_that_exceeds_the_deadlock_search_limit_is_refused_as_full():
    asking = RequestDriver(Bounds(deadlock_steps=20))
    asking.all(wants("ann", "a"), wants("eve", "b"), wants("cay", "b"))
    asking.all(*(wants(f"w{n}", "a") for n in range(30)))

    assert asking.all(wants("eve", "a")) == TOO_LARGE
    assert len(asking.caller.table.waiters.queue("a")) == 30
    # Nobody waits for fay, so no search is needed.
    assert isinstance(asking.all(wants("fay", "a")), Queued)


def test_tracing_the_cycle_counts_against_the_search_limit():
    queued, given = 1_000, {}
    for bound in (2 * queued + 50, 5 * queued):
        asking = RequestDriver(Bounds(deadlock_steps=bound))
        asking.all(wants("ann", "a"), wants("bob", "b"))
        asking.all(*(wants(f"w{n}", "a") for n in range(queued)))
        asking.all(wants("bob", "a"))
        given[bound] = asking.all(wants("ann", "b"))
        assert len(asking.caller.table.waiters.queue("b")) == 0

    # The smaller budget suffices to find the deadlock, but not to trace its cycle.
    assert given[2 * queued + 50] == TOO_LARGE
    assert isinstance(given[5 * queued], Deadlock)


def test_deadlock_search_examines_an_owner_with_many_waits_once(monkeypatch: pytest.MonkeyPatch):
    asking, waits = RequestDriver(), 200
    asking.all(wants("ann", "a"), wants("bob", "b"))
    asking.all(*(wants("eve", f"of-{n}") for n in range(waits)))
    asking.all(*(wants("ann", f"of-{n}") for n in range(waits)))
    looked: list[tuple[str, int]] = []
    party_waits = WaitQueues.party_waits

    def counting(waiters: WaitQueues, party: tuple[str, int]) -> list[Waiter]:
        looked.append(party)
        return party_waits(waiters, party)

    asking.all(wants("bob", "a"))
    graph = asking.caller.table._state.wait_graph
    monkeypatch.setattr(WaitQueues, "party_waits", counting)

    assert graph.find_deadlock_cycle(("bob", 0), StepBudget(10 * waits)) is None
    assert looked.count(("ann", 0)) == 1


@pytest.mark.parametrize("queued", [100, 1_000])
def test_deadlock_search_takes_about_two_steps_per_queued_waiter(queued: int):
    asking = RequestDriver(Bounds(deadlock_steps=2 * queued + 20))
    asking.all(wants("ann", "a"), wants("eve", "b"), wants("cay", "b"))
    asking.all(*(wants(f"w{n}", "a") for n in range(queued)))

    assert isinstance(asking.all(wants("eve", "a")), Queued)


def test_a_cycle_past_a_long_queue_is_found_in_linear_steps():
    queued = 1_000
    asking = RequestDriver(Bounds(deadlock_steps=5 * queued))
    asking.all(*(wants(f"k{n}", f"of-k{n}") for n in range(5)))
    asking.all(*(wants(f"k{n}", f"of-k{n + 1}") for n in range(4)))
    asking.all(*(wants(f"w{n}", "of-k0") for n in range(queued)))

    outcome = asking.all(wants("k4", "of-k0"))

    assert isinstance(outcome, Deadlock)
    assert len(outcome.cycle) == 5


def test_sharers_limited_to_one_holder_by_a_policy_can_deadlock():
    asking = RequestDriver()
    asking.all(SetPolicy(Policy("s", holders_max=1)), wants("cay", "s", SHARED), wants("ann", "b"))
    asking.all(wants("ann", "s", SHARED))

    outcome = asking.all(wants("cay", "b"))

    assert outcome == Deadlock(
        (WaitLink("cay", "b", "ann", holds=True), WaitLink("ann", "s", "cay", holds=True))
    )


def test_an_owner_deadlocked_by_a_policy_may_wait_for_an_unrelated_lock():
    asking = RequestDriver()
    asking.all(wants("ann", "s", 2), wants("cay", "s", 2), wants("bob", "x"), wants("bob", "s", 2))
    asking.all(wants("ann", "x"), SetPolicy(Policy("s", holders_max=1)), wants("dan", "y"))

    # Bob waits for ann and ann for bob; the wait for dan ends when dan lets go.
    assert isinstance(asking.all(wants("bob", "y")), Queued)


def test_an_owner_already_deadlocked_by_a_policy_is_refused_another_wait_for_the_same_holder():
    asking = Caller(raised(POLICY_LIMITS_LEVEL - 1))
    asking.at(1, *(wants(who, "s", 2) for who in ("ann", "cay")), wants("bob", "x"))
    asking.at(1, wants("bob", "y"), wants("bob", "s", 2), wants("ann", "x"))
    asking.at(1, SetPolicy(Policy("s", holders_max=1)))

    # Bob waits for ann since the policy, and she for him: here, too.
    assert isinstance(asking.ask(1, wants("ann", "y")), Deadlock)


def test_a_reported_deadlock_cycle_omits_a_counted_lock_that_has_an_unblocked_holder():
    asking = RequestDriver()
    asking.all(wants("ann", "x"), wants("bob", "p", 2), wants("cay", "p", 2))
    asking.all(wants("bob", "q", 2), wants("eve", "q", 2), wants("bob", "x"), wants("eve", "x"))

    outcome = asking.all(AcquireAll(("p", "q"), "ann", 600_000, "g", slots=2, wait_ms=60_000))

    assert outcome == Deadlock(
        (WaitLink("ann", "q", "bob", holds=True), WaitLink("bob", "x", "ann", holds=True))
    )
