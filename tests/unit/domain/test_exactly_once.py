"""Each numbered command of an origin is applied once, however often the log repeats it."""

from gorilla.domain.limits import ORIGIN_IDLE_MS_MAX, ORIGINS_MAX, Bounds
from gorilla.domain.outcomes import Granted, Held, NotFound, OriginForgotten, Released
from gorilla.domain.table import LockTable
from tests.support.domain.builders import acquire, batch, entry, outcomes, pulse, release


def test_a_batch_proposed_twice_is_applied_once_and_returns_the_same_outcomes():
    table = LockTable()
    asked = batch((1, acquire("a")), (2, acquire("b")))
    first = table.apply(entry(0, asked))

    second = table.apply(entry(5, asked))

    assert second.outcomes == first.outcomes
    assert second.events == []
    assert table.fencing_counter == 2


def test_duplicate_command_number_in_one_batch_is_applied_once():
    table = LockTable()

    applied = table.apply(entry(0, batch((1, acquire()), (1, release()))))

    assert [type(outcome) for outcome in outcomes(applied)] == [Granted, Granted]
    assert table.lease_count == 1


def test_a_repeated_command_returns_its_original_grant_after_the_lease_expired():
    table = LockTable()
    asked = batch((1, acquire(ttl_ms=10)))
    first = table.apply(entry(0, asked))
    pulse(table, 1_000)
    table.apply(entry(1_000, batch((1, acquire(holder="bob")), origin="n2")))

    again = table.apply(entry(1_001, asked))

    assert again.outcomes == first.outcomes
    lease = table.lease("db")
    assert lease is not None
    assert lease.holder == "bob"


def test_duplicate_of_a_refused_command_returns_the_stored_refusal():
    table = LockTable()
    table.apply(entry(0, batch((1, acquire(ttl_ms=10)))))
    asked = batch((2, acquire(holder="bob")))
    table.apply(entry(1, asked))
    pulse(table, 1_000)

    again = table.apply(entry(1_001, asked))

    assert isinstance(outcomes(again)[0], Held)
    assert table.lease_count == 0


def test_command_numbers_may_arrive_in_any_order():
    table = LockTable()
    table.apply(entry(0, batch((2, release()))))

    late = table.apply(entry(1, batch((1, acquire()))))
    again = table.apply(entry(2, batch((2, release()))))

    assert isinstance(outcomes(late)[0], Granted)
    assert outcomes(again) == [NotFound()]
    assert table.lease_count == 1


def test_a_command_whose_outcome_was_acknowledged_is_ignored_when_it_is_proposed_again():
    table = LockTable()
    table.apply(entry(0, batch((1, acquire()), (2, release()), (3, acquire("x")))))
    table.apply(entry(1, batch(confirmed=2)))

    again = table.apply(entry(2, batch((1, acquire()), (2, release()), (3, acquire("x")))))

    assert [number for _, number, _ in again.outcomes] == [3]
    assert table.lease("db") is None
    assert table.count_stored_outcomes("n1") == 1


def test_acknowledging_a_very_large_command_number_discards_only_the_outcomes_up_to_it():
    table = LockTable()
    table.apply(entry(0, batch((1, acquire("a")), (1 << 62, acquire("b")))))

    table.apply(entry(1, batch(confirmed=1 << 61)))
    table.apply(entry(2, batch(confirmed=(1 << 61) + 99)))

    assert table.count_stored_outcomes("n1") == 1
    table.apply(entry(3, batch(confirmed=1 << 62)))
    table.apply(entry(4, batch(confirmed=1 << 63)))
    assert table.count_stored_outcomes("n1") == 0


def test_an_outdated_acknowledgement_does_not_let_an_acknowledged_command_apply_again():
    table = LockTable()
    table.apply(entry(0, batch((1, acquire()))))
    table.apply(entry(1, batch(confirmed=1)))

    assert table.apply(entry(2, batch((1, acquire()), confirmed=0))).outcomes == []


def test_batch_of_an_unknown_proposer_is_applied_only_if_it_registers_the_proposer():
    table = LockTable()

    applied = table.apply(entry(0, batch((4, acquire()), (5, release()), opens=False)))

    assert applied.outcomes == [("n1", 4, OriginForgotten()), ("n1", 5, OriginForgotten())]
    assert table.lease_count == 0
    assert table.count_stored_outcomes("n1") == 0


def test_proposer_is_forgotten_after_its_idle_timeout():
    table = LockTable()
    asked = batch((1, acquire(ttl_ms=1)), opens=False)
    table.apply(entry(0, batch((1, acquire(ttl_ms=1)))))

    remembered = table.apply(entry(ORIGIN_IDLE_MS_MAX, asked))
    pulse(table, 2 * ORIGIN_IDLE_MS_MAX)
    still = table.count_stored_outcomes("n1")
    forgotten = table.apply(entry(2 * ORIGIN_IDLE_MS_MAX + 1, asked))

    assert isinstance(outcomes(remembered)[0], Granted)
    assert still == 1
    assert outcomes(forgotten) == [OriginForgotten()]


def test_exceeding_the_proposer_limit_evicts_the_least_recently_used_proposer():
    table = LockTable()
    for i in range(ORIGINS_MAX):
        table.apply(entry(i, batch((1, release()), origin=f"n{i}")))
    table.apply(entry(ORIGINS_MAX, batch(origin="n0")))

    table.apply(entry(ORIGINS_MAX, batch((1, release()), origin="new")))

    assert [table.count_stored_outcomes(name) for name in ("n0", "n1", "n2", "new")] == [1, 0, 1, 1]


def test_commands_beyond_a_proposers_stored_outcome_limit_are_not_applied():
    table = LockTable(bounds=Bounds(outcomes_per_origin=2))
    table.apply(entry(0, batch((1, acquire("a", secret="a")), (2, acquire("b")))))

    beyond = table.apply(entry(1, batch((3, release("a", "a")))))
    after = table.apply(entry(2, batch((3, release("a", "a")), confirmed=1)))

    assert outcomes(beyond) == [OriginForgotten()]
    assert outcomes(after) == [Released(1)]


def test_each_proposer_has_its_own_command_numbers():
    table = LockTable()

    applied = table.apply(entry(0, batch((1, acquire("a"))), batch((1, acquire("b")), origin="n2")))

    assert [(origin, number) for origin, number, _ in applied.outcomes] == [("n1", 1), ("n2", 1)]
    assert table.lease_count == 2
