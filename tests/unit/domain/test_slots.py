"""Numbered keys: what a slot retains and executes, and each identity's share of the key table."""

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import Acquire, ClaimTurn, IdempotentCommand, LeaveQueue, Release
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    Granted,
    Held,
    KeyConflict,
    LimitReached,
    Queued,
    Released,
    Replayed,
    Superseded,
)
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.domain.versions import NUMBERED_REQUESTS_LEVEL
from gorilla.wire.idempotency import number_key
from tests.support.domain.builders import Caller, outcomes, pulse, raising, reloaded

KEPT_MS = 10_000
FULL = LimitReached("idempotency_keys_max")


def key(number, slot="a", call="call"):
    return number_key(call, slot.ljust(24, "_"), number)


def wants(lock="db", holder="ann", **more):
    return Acquire(lock, holder, 1_000_000, f"s-{holder}-{lock}", **more)


class Driver:
    """Sends commands to a table that is rebuilt from its snapshot after each of them."""

    def __init__(self, level=NUMBERED_REQUESTS_LEVEL, **bounds):
        limits = Bounds(key_kept_ms=KEPT_MS, waiter_origin_idle_ms=1_000_000, **bounds)
        self.caller = Caller(LockTable(bounds=limits))
        self.now_ms = 0
        self.table.apply(raising(0, level))

    @property
    def table(self):
        return self.caller.table

    def send(self, command, key="", *, after_ms=1, identity="", request=b"r"):
        self.now_ms += after_ms
        if key:
            command = IdempotentCommand(key, request * 16 + identity.encode() * 16, command)
        (outcome,) = outcomes(self.caller.at(self.now_ms, command))
        shares = self.table.idempotency_key_shares()
        self.caller.table = reloaded(self.table)
        assert self.table.idempotency_key_shares() == shares
        return outcome

    def queue(self, key):
        """Let ann wait for bob's lock, and return her ticket."""
        self.send(wants(holder="bob"))
        return self.send(wants(wait_ms=100_000), key).ticket


def test_a_slot_retains_only_the_outcome_of_its_highest_number():
    driver = Driver()
    for number in range(0, 100, 10):  # numbers may skip
        assert driver.send(wants(), key(number)).is_new
        assert isinstance(driver.send(Release("db", "s-ann-db"), key(number + 1)), Released)

    assert driver.table.idempotency_key_count == 1
    assert driver.send(Release("db", "s-ann-db"), key(91)) == Replayed(Released(10))
    assert driver.send(wants(), key(91), request=b"x") == KeyConflict()


@pytest.mark.parametrize("late", [key(4), key(5, call="of a clone")])
def test_a_lower_number_or_another_key_with_the_same_number_is_not_executed(late):
    driver = Driver()
    first = driver.send(wants(), key(5))

    assert driver.send(wants("other"), late) == Superseded()
    assert driver.table.lease_count == 1
    assert driver.send(wants(), key(5)).outcome.lease == first.lease


def test_the_instance_in_a_key_does_not_change_its_slot():
    driver = Driver()
    driver.send(wants(), f"instance=one;{key(2)}")

    assert driver.send(wants("other"), f"instance=two;{key(1)}") == Superseded()


@pytest.mark.parametrize(
    "form", ["k;slot=short;seq={}", f"k;slot={'a' * 24};seq={{}};", f"slot={'a' * 24};seq={{}}"]
)
def test_a_key_that_only_resembles_a_numbered_key_is_plain(form):
    driver = Driver()
    driver.send(wants(), form.format(2))

    assert isinstance(driver.send(wants("other"), form.format(1)), Granted)
    assert isinstance(driver.send(wants(), form.format(2)), Replayed)


def test_a_slot_expires_only_after_its_last_use():
    driver = Driver(keys=1)
    driver.send(wants(), key(1))
    driver.send(wants(), key(2), after_ms=KEPT_MS)
    assert isinstance(driver.send(wants(), key(2), after_ms=KEPT_MS), Replayed)

    assert driver.send(wants("x"), key(1, "b"), after_ms=KEPT_MS) == FULL
    assert driver.send(wants("x"), key(1), after_ms=0) == Superseded()
    pulse(driver.table, driver.now_ms + 1)
    assert driver.table.idempotency_key_count == 0


def test_a_wait_stores_its_grant_in_its_slot():
    driver = Driver()
    ticket = driver.queue(key(1))
    driver.send(Release("db", "s-bob-db"))
    granted = driver.send(ClaimTurn(ticket, "s-ann-db"))

    assert driver.send(wants(), key(1)).outcome.lease == granted.lease


@pytest.mark.parametrize("end", [ClaimTurn, LeaveQueue])
def test_a_wait_that_ends_late_leaves_a_higher_number_alone(end):
    driver = Driver()
    ticket = driver.queue(key(1))
    later = driver.send(wants("other"), key(2))
    driver.send(Release("db", "s-bob-db"))
    driver.send(end(ticket, "s-ann-db"))

    assert driver.send(wants("other"), key(2)).outcome.lease == later.lease
    assert driver.send(wants(), key(1)) == Superseded()


def test_the_next_long_poll_in_a_slot_takes_over_the_place():
    driver = Driver()
    ticket = driver.queue(key(1))

    assert driver.send(wants(wait_ms=100_000), key(2)) == Queued(ticket, 1)
    assert driver.send(wants(wait_ms=100_000), key(1)) == Superseded()
    assert len(driver.table.waiters) == 1


def abandon_wait(driver):
    driver.send(LeaveQueue(driver.queue(key(5)), "s-ann-db"))


def restore_during_wait(driver):
    driver.queue(key(5))
    driver.caller.table = build_restored_table(driver.table, 0, 0)


def exceed_a_limit(driver):
    driver.send(wants(holder="bob"))
    assert driver.send(wants("other"), key(5)) == LimitReached("locks_max")


@pytest.mark.parametrize("fail", [abandon_wait, restore_during_wait, exceed_a_limit])
def test_a_request_without_effect_may_be_retried_but_uses_up_lower_numbers(fail):
    driver = Driver(locks=1 if fail is exceed_a_limit else 10)
    fail(driver)

    assert not driver.table.is_repeated_request(key(5), b"r" * 16)
    assert driver.send(wants(), key(4)) == Superseded()
    assert isinstance(driver.send(wants(), key(5)), Held)


def test_a_request_counts_as_repeated_unless_its_number_is_new():
    driver = Driver()
    driver.send(wants(), key(5))

    repeated = [driver.table.is_repeated_request(key(n), b"r" * 16) for n in (4, 5, 6)]
    assert repeated == [True, True, False]


@pytest.mark.parametrize("identity", ["", "b"])
def test_a_call_from_before_the_upgrade_is_replayed_after_it(identity):
    driver = Driver(NUMBERED_REQUESTS_LEVEL - 1)
    if identity:
        driver.send(wants("of a"), key(7), identity="a")
        driver.now_ms += KEPT_MS - 4  # so that only the scoped key is left
    first = driver.send(wants(), key(7), identity=identity)
    assert isinstance(driver.send(wants("lower"), key(6), identity=identity), Granted)
    driver.table.apply(raising(driver.now_ms, NUMBERED_REQUESTS_LEVEL))

    driver.send(wants("delayed"), key(5), identity=identity, after_ms=10)
    assert driver.send(wants(), key(7), identity=identity).outcome.lease == first.lease


def test_a_wait_from_before_the_upgrade_is_replayed_after_it():
    driver = Driver(NUMBERED_REQUESTS_LEVEL - 1)
    ticket = driver.queue(key(1))
    driver.table.apply(raising(driver.now_ms, NUMBERED_REQUESTS_LEVEL))
    driver.send(Release("db", "s-bob-db"))
    granted = driver.send(ClaimTurn(ticket, "s-ann-db"))

    assert driver.send(wants(), key(1)).outcome.lease == granted.lease


def test_another_identity_neither_reads_nor_replaces_a_slot():
    driver = Driver()
    own = driver.send(wants(), key(5), identity="a")

    assert isinstance(driver.send(wants(holder="bob"), key(5), identity="b"), Held)
    assert isinstance(driver.send(wants("other", "bob"), key(9), identity="b"), Granted)
    assert driver.send(wants(holder="bob"), key(5), identity="b") == Superseded()
    assert driver.send(wants(), key(5), identity="a").outcome.lease == own.lease


@pytest.mark.parametrize(("first", "retry"), [("", "a"), ("a", "")])
def test_a_retry_finds_its_slot_while_access_control_is_switched(first, retry):
    driver = Driver()
    driver.send(wants(), key(1), identity=first)

    assert isinstance(driver.send(wants(), key(1), identity=retry), Replayed)


def fill(driver, identity, make_key=lambda n: f"plain-{n}", **more):
    """Send new keys until one is refused; return how many were accepted, and the refusal."""
    for count in range(1_000):
        command = wants(f"{identity}{count}", **more)
        outcome = driver.send(command, identity + make_key(count), identity=identity)
        if isinstance(outcome, LimitReached):
            return count, outcome
    raise AssertionError("no key was refused")


def test_identities_that_fill_their_shares_leave_room_for_others():
    driver = Driver(keys=50)

    assert fill(driver, "a", lambda n: key(1, f"slot{n}")) == (40, FULL)
    assert driver.table.idempotency_key_shares() == {b"": 0.8, b"a" * 16: 1}
    assert fill(driver, "b") == (8, FULL)
    assert isinstance(driver.send(wants(), key(1), identity="c"), Granted)
    assert isinstance(driver.send(wants("more"), key(2, "slot0"), identity="a"), Granted)
    assert isinstance(driver.send(wants("later"), "k", identity="a", after_ms=KEPT_MS), Granted)


@pytest.mark.parametrize(
    ("level", "flood", "blamed"),
    [(NUMBERED_REQUESTS_LEVEL - 1, "f", {b"f" * 16}), (NUMBERED_REQUESTS_LEVEL, "", set())],
)
def test_a_full_table_is_not_blamed_on_an_identity_with_few_keys(level, flood, blamed):
    driver = Driver(level, keys=30)
    driver.send(wants(), "k", identity="a")
    fill(driver, flood)

    assert driver.table.idempotency_key_shares().keys() == {b"", *blamed}


def test_a_plain_key_retains_its_grant_although_a_slot_has_overfilled_the_table():
    driver = Driver(keys=2)
    driver.queue("expires")
    driver.send(wants("x", "bob"), after_ms=KEPT_MS)
    ticket = driver.send(wants("x", "cy", wait_ms=100_000), "waits").ticket
    driver.send(wants(wait_ms=100_000), key(1))  # stores the key of the wait that it takes over
    assert driver.table.idempotency_key_count == 3

    driver.send(Release("x", "s-bob-x"))
    granted = driver.send(ClaimTurn(ticket, "s-cy-x"))

    assert driver.send(wants("x", "cy"), "waits").outcome.lease == granted.lease


def test_identities_have_no_shares_before_the_upgrade():
    assert fill(Driver(NUMBERED_REQUESTS_LEVEL - 1, keys=10), "a") == (10, FULL)


@pytest.mark.parametrize("bounds", [{"keys": 10}, {"keys_bytes": 2_000}])
def test_a_slot_in_use_outlasts_a_table_full_of_plain_keys(bounds):
    driver = Driver(**bounds)
    driver.send(wants(), key(1))
    fill(driver, "")

    assert isinstance(driver.send(Release("db", "s-ann-db"), key(2)), Released)
    assert isinstance(driver.send(wants(), key(3)), Granted)


def test_growing_the_responses_of_its_slots_does_not_let_an_identity_fill_the_table():
    driver = Driver(keys_bytes=40_000)
    large = replace(wants(), metadata=b"x" * 1_000)
    for slot in range(50):
        driver.send(Release("db", "none"), key(1, str(slot)), identity="a")

    results = [
        driver.send(replace(large, lock=str(slot)), key(2, str(slot)), identity="a")
        for slot in range(50)
    ]

    assert results[-1] == LimitReached("idempotency_keys_bytes_max")
    assert isinstance(driver.send(large, "k", identity="b"), Granted)
