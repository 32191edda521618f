"""Idempotency keys: what is remembered, for how long, and what bounds it."""

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import (
    Acquire,
    AcquireAll,
    ClaimTurn,
    IdempotentCommand,
    OpenSession,
    Release,
)
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    Granted,
    GrantedAll,
    KeyConflict,
    LimitReached,
    Queued,
    Replayed,
    TimedOut,
)
from gorilla.domain.table import LockTable
from gorilla.domain.versions import KEY_EXPIRY_LEVEL
from tests.support.domain.builders import Caller, outcomes, pulse, raised, raising, reloaded

KEPT_MS = 10_000
WAIT_MS = 30_000


def wants(
    holder: str, lock: str = "db", wait_ms: int = WAIT_MS, metadata: bytes = b"[]"
) -> Acquire:
    return Acquire(lock, holder, 1_000_000, f"s-{holder}-{lock}", metadata, wait_ms=wait_ms)


class RequestDriver:
    """A caller of a table with a short key retention and the given limits."""

    def __init__(self, **bounds: int) -> None:
        kept = Bounds(key_kept_ms=KEPT_MS, waiter_origin_idle_ms=1_000_000, **bounds)
        table = LockTable(bounds=kept)
        self.caller = Caller(table)
        self.now_ms = 0

    @property
    def table(self) -> LockTable:
        return self.caller.table

    def ask(self, command, key: str = "", at_ms: int = 0):
        """Apply a command at ``at_ms`` or the next millisecond, with an idempotency key if
        given."""
        self.now_ms = max(self.now_ms + 1, at_ms)
        if key:
            command = IdempotentCommand(key, b"f", command)
        (outcome,) = outcomes(self.caller.at(self.now_ms, command))
        return outcome


def test_an_idempotency_key_replays_the_same_request_and_refuses_a_different_one():
    asking = RequestDriver()
    first = asking.ask(wants("ann"), "k")
    asking.ask(Release("db", first.lease.secret))

    again = asking.ask(wants("ann"), "k")

    assert again == Replayed(replace(first, remaining_ms=0))
    assert asking.table.lease_count == 0
    assert asking.ask(IdempotentCommand("k", b"other", wants("ann"))) == KeyConflict()


def test_a_key_expires_after_its_retention_time():
    asking = RequestDriver()
    asking.ask(wants("ann"), "k")

    assert isinstance(asking.ask(wants("ann"), "k", at_ms=KEPT_MS), Replayed)
    later = asking.ask(wants("ann"), "k", at_ms=2 * KEPT_MS + 10)
    assert isinstance(later, Granted)
    assert not later.is_new


@pytest.mark.parametrize(
    ("bounds", "told"),
    [
        ({"keys": 2}, "idempotency_keys_max"),
        ({"keys_bytes": 2_000}, "idempotency_keys_bytes_max"),
    ],
)
def test_a_request_beyond_the_key_limits_is_refused_without_effect(bounds, told):
    asking = RequestDriver(**bounds)
    metadata = b'["' + b"x" * 1_500 + b'"]'
    for lock in ("a", "b"):
        assert isinstance(asking.ask(wants("ann", lock, metadata=metadata), lock), Granted)

    assert asking.ask(wants("ann", "c"), "c") == LimitReached(told)
    assert asking.table.lease_count == 2
    assert isinstance(asking.ask(wants("ann", "c"), "c", at_ms=KEPT_MS + 10), Granted)


def test_a_queued_request_reserves_idempotency_storage_for_its_largest_possible_outcome():
    asking = RequestDriver(keys_bytes=2_000)
    asking.ask(wants("ann"))
    metadata = b'["' + b"x" * 1_500 + b'"]'
    several = AcquireAll(("db", "x"), "bob", 1_000, "g-bob", metadata, wait_ms=WAIT_MS)
    queued = asking.ask(several, "k1")
    assert isinstance(queued, Queued)
    counted = asking.table._state.keys.stored_bytes

    assert asking.ask(wants("cay", "y"), "k2") == LimitReached("idempotency_keys_bytes_max")
    copy = reloaded(asking.table)
    assert copy._state.keys.stored_bytes == counted
    asking.ask(Release("db", "s-ann-db"))
    assert isinstance(asking.ask(ClaimTurn(queued.ticket, "g-bob")), GrantedAll)
    assert 2 * len(metadata) < asking.table._state.keys.stored_bytes <= counted


@pytest.mark.parametrize("then", ["claimed", "timed out"])
def test_outcome_of_a_wait_whose_key_expired_is_stored_only_if_there_is_room(then: str):
    asking = RequestDriver(keys=1)
    asking.ask(wants("ann"))
    queued = asking.ask(wants("bob"), "k1")
    late_ms = KEPT_MS + 5_000
    # The one place is taken by another by now.
    assert isinstance(asking.ask(wants("cay", "other"), "k2", at_ms=late_ms), Granted)

    if then == "claimed":
        asking.ask(Release("db", "s-ann-db"))
        assert isinstance(asking.ask(ClaimTurn(queued.ticket, "s-bob-db")), Granted)
    else:
        asking.ask(OpenSession("one", "eve", 1_000), at_ms=WAIT_MS + 10)
        assert len(asking.table.waiters) == 0

    assert asking.table.idempotency_key_count == 1


def test_outcome_of_a_wait_does_not_overwrite_a_key_that_another_request_reused():
    asking = RequestDriver()
    asking.ask(wants("ann"))
    queued = asking.ask(wants("bob"), "k1")
    # As if by another client: the key of bob's wait is forgotten, and used anew.
    assert isinstance(asking.ask(wants("cay", "other"), "k1", at_ms=KEPT_MS + 10), Granted)
    asking.ask(Release("db", "s-ann-db"))
    assert isinstance(asking.ask(ClaimTurn(queued.ticket, "s-bob-db")), Granted)

    assert asking.ask(wants("cay", "other"), "k1").outcome.lease.holder == "cay"


def test_a_timed_out_wait_is_replayed_under_its_key():
    asking = RequestDriver()
    asking.ask(wants("ann"))
    asking.ask(wants("bob", wait_ms=5_000), "k")
    asking.ask(OpenSession("one", "eve", 1_000), at_ms=5_100)

    again = asking.ask(wants("bob", wait_ms=5_000), "k")

    assert isinstance(again, Replayed)
    assert isinstance(again.outcome, TimedOut)


def by(identity: str, command) -> IdempotentCommand:
    """Return a command under the key that everybody uses; without an identity if that is empty."""
    request = command.lock.encode().ljust(16)
    return IdempotentCommand("nightly", request + identity.encode() * 16, command)


def test_idempotency_keys_are_scoped_to_their_identity():
    caller = Caller(LockTable(raised().freeze(), Bounds(key_kept_ms=KEPT_MS)))
    of_a, of_b = by("a", wants("ant", "a/x")), by("b", wants("bee", "b/x"))

    first = [caller.granted(1, of_a), caller.granted(KEPT_MS, of_b)]
    caller.table = reloaded(caller.table)

    assert [caller.ask(KEPT_MS, one).outcome.lease for one in (of_a, of_b)] == first
    assert caller.ask(KEPT_MS, by("b", wants("bee", "b/y"))) == KeyConflict()
    assert caller.ask(2 * KEPT_MS, of_b).outcome.lease == first[1], "the other's key is gone"


def test_a_wait_is_replayed_even_if_another_identity_uses_the_same_key():
    caller = Caller(raised())
    held = caller.granted(1, by("a", wants("ant")))
    asked = by("b", wants("bee"))
    ticket = caller.ask(2, asked).ticket
    caller.ask(3, Release("db", held.secret))

    granted = caller.granted(4, ClaimTurn(ticket, asked.command.secret))

    assert caller.ask(5, asked).outcome.lease == granted
    assert caller.ask(5, by("a", wants("ant"))).outcome.lease == held


@pytest.mark.parametrize(("first", "second"), [("a", "a"), ("", "a"), ("a", "")])
@pytest.mark.parametrize("version", [2, 3])
def test_retry_is_deduplicated_across_the_upgrade_and_at_nodes_with_open_access(
    version, first, second
):
    caller = Caller(raised(version))
    lease = caller.granted(1, by(first, wants("ant")))
    caller.ask(2, Release("db", lease.secret))
    caller.table.apply(raising(3, 3))

    assert caller.ask(4, by(second, wants("ant"))).outcome.lease == lease
    assert caller.table.lease_count == 0


def test_before_cluster_version_3_all_identities_share_the_keys():
    caller = Caller(raised(2))
    caller.granted(1, by("a", wants("ant", "a/x")))

    assert caller.ask(2, by("b", wants("bee", "b/x"))) == KeyConflict()


def with_old_keys(level: int, **bounds: int) -> RequestDriver:
    """Return a caller whose keys ``k0`` to ``k9`` are all too old at its next request."""
    asking = RequestDriver(entry_ends=3, **bounds)
    asking.table.apply(raising(0, level))
    for number in range(10):
        asking.ask(wants("ann", f"db{number}"), f"k{number}")
    asking.now_ms += KEPT_MS
    return asking


@pytest.mark.parametrize(
    ("level", "counts"), [(KEY_EXPIRY_LEVEL, [7, 4, 1, 0]), (KEY_EXPIRY_LEVEL - 1, [10] * 4)]
)
def test_expired_keys_are_removed_incrementally_from_cluster_version_3_on(level, counts):
    asking = with_old_keys(level)

    left = []
    for _ in counts:
        asking.caller.table = reloaded(asking.table)
        pulse(asking.table, asking.now_ms + 1)
        left.append(asking.table.idempotency_key_count)

    assert left == counts
    assert asking.table.next_cleanup_ms() is None


def test_expired_key_awaiting_removal_is_treated_as_absent():
    asking = with_old_keys(KEY_EXPIRY_LEVEL)

    assert isinstance(asking.ask(wants("bob", "other"), "k9"), Granted)
    assert asking.table.idempotency_key_count == 7


def test_expired_keys_awaiting_removal_make_room_for_new_keys():
    asking = with_old_keys(KEY_EXPIRY_LEVEL, keys=10)
    commands = [IdempotentCommand(f"new{n}", b"f", wants("bob", f"other{n}")) for n in range(11)]

    *granted, refused = outcomes(asking.caller.at(asking.now_ms + 1, *commands))

    assert {type(outcome) for outcome in granted} == {Granted}
    assert refused == LimitReached("idempotency_keys_max")
