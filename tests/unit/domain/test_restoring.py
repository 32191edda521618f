"""Restoring a table: held locks stay held, and no lost grant can be issued twice."""

import pytest

from gorilla.domain import limits
from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.domain.outcomes import (
    Granted,
    Held,
    InRestoreHoldOff,
    OriginForgotten,
    Released,
    Renewed,
)
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from tests.support.domain.builders import (
    WALL_MS,
    Caller,
    acquire,
    batch,
    entry,
    outcomes,
    release,
    reloaded,
    renew,
)


@pytest.fixture
def table() -> LockTable:
    """Return a table with the lease of ann on db, 4 s into its 10 s, and a freed lock."""
    table = LockTable()
    Caller(table).at(0, acquire("db", ttl_ms=10_000), acquire("free", secret="f"))
    Caller(table, "n2").at(4_000, release("free", "f"))
    return table


def test_a_restored_lease_gets_its_full_ttl_and_keeps_its_secret_and_fencing_token(
    table: LockTable,
):
    before = table.lease("db")

    after = build_restored_table(table, 0, 0).lease("db")

    assert before is not None
    assert after is not None
    assert after.restored
    assert after.expires_at_ms == 4_000 + 10_010
    assert after.expires_wall_ms == WALL_MS + 14_000
    assert (after.secret, after.fencing_token) == (before.secret, before.fencing_token)
    assert after.created_wall_ms == before.created_wall_ms


def test_a_restore_rebases_wall_times_on_the_given_wall_clock(table: LockTable):
    after = build_restored_table(table, 0, 0, wall_ms=WALL_MS + 86_400_000)

    lease = after.lease("db")
    assert lease is not None
    assert lease.expires_wall_ms == WALL_MS + 86_400_000 + 10_000
    assert after.wall_offset_ms == WALL_MS + 86_400_000 - 4_000


def test_a_restore_does_not_modify_the_source_table(table: LockTable):
    before = table.digest()

    after = build_restored_table(table, 0, 5_000)
    Caller(after).at(5_000, acquire("new"), release("db", "s1"))

    assert table.digest() == before


@pytest.mark.parametrize(
    ("floor", "counter"),
    [
        (0, FENCING_EPOCH_SIZE),
        (FENCING_EPOCH_SIZE - 1, FENCING_EPOCH_SIZE),
        (FENCING_EPOCH_SIZE, 2 * FENCING_EPOCH_SIZE),
        (FENCING_EPOCH_SIZE + 5, FENCING_EPOCH_SIZE + 5),
    ],
)
def test_the_next_fencing_token_exceeds_any_that_the_lost_cluster_issued(
    table: LockTable, floor: int, counter: int
):
    after = build_restored_table(table, floor, 0)

    assert after.fencing_counter == counter
    assert Caller(after).granted(4_001, acquire("new")).fencing_token == counter + 1
    assert after.largest_fencing_token("free") == 2


def test_each_restore_advances_the_fencing_and_event_counters_by_one_epoch(table: LockTable):
    twice = build_restored_table(build_restored_table(table, 0, 0), 0, 0)

    assert twice.fencing_counter == 2 * FENCING_EPOCH_SIZE
    assert twice.event_counter == 2 * FENCING_EPOCH_SIZE


def test_two_restores_of_a_restored_cluster_share_no_event_numbers(table: LockTable):
    floor, an_hour = 1_600 * FENCING_EPOCH_SIZE + 1, 3_600_000_000
    lost = build_restored_table(table, floor, 0)

    first, second = (build_restored_table(lost, floor + hours * an_hour, 0) for hours in (1, 2))

    assert lost.event_counter < first.event_counter < second.event_counter


def test_a_restore_fails_when_no_fencing_tokens_are_left(table: LockTable):
    with pytest.raises(ValueError, match="no fencing tokens are left"):
        build_restored_table(table, limits.FENCING_TOKEN_MAX, 0)


def test_a_negative_hold_off_is_refused(table: LockTable):
    with pytest.raises(ValueError, match="hold_ms"):
        build_restored_table(table, 0, -1)


def test_the_hold_off_refuses_only_new_grants(table: LockTable):
    caller = Caller(build_restored_table(table, 0, 5_000))

    assert caller.ask(4_001, acquire("new")) == InRestoreHoldOff(4_999)
    assert isinstance(caller.ask(4_002, acquire("db", "bob")), Held)
    assert isinstance(caller.ask(4_003, acquire("db", "ann")), Granted)
    assert isinstance(caller.ask(4_004, renew("db")), Renewed)
    assert caller.ask(4_005, release("db", "s2")) == Released(1)
    assert caller.ask(8_999, acquire("db")) == InRestoreHoldOff(1)
    assert isinstance(caller.ask(9_000, acquire("db")), Granted)


def test_the_hold_off_survives_a_snapshot(table: LockTable):
    caller = Caller(reloaded(build_restored_table(table, 0, 5_000)))

    assert caller.ask(4_001, acquire("new")) == InRestoreHoldOff(4_999)


def test_a_renewed_lease_is_no_longer_marked_as_restored(table: LockTable):
    caller = Caller(build_restored_table(table, 0, 0))

    again = caller.granted(4_500, acquire("db"))
    renewed = caller.ask(5_000, renew("db"))

    assert again.restored
    assert isinstance(renewed, Renewed)
    assert not renewed.lease.restored


def test_restore_forgets_the_proposers_of_the_lost_cluster(table: LockTable):
    after = build_restored_table(table, 0, 0)

    applied = after.apply(entry(4_001, batch((1, acquire("x")), origin="n2", opens=False)))

    assert outcomes(applied) == [OriginForgotten()]


def test_a_restored_cluster_restarts_its_raft_terms_at_1(table: LockTable):
    table.apply(entry(4_000, term=57))

    after = build_restored_table(table, 0, 0)
    after.apply(entry(4_001, term=1))

    assert table.term == 57
    assert after.term == 1


def test_a_restore_changes_the_running_digest_deterministically(table: LockTable):
    assert build_restored_table(table, 0, 0).chain != table.chain
    assert build_restored_table(table, 0, 0).digest() == build_restored_table(table, 0, 0).digest()
