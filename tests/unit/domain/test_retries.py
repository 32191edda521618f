"""Safe retries: one effect and one outcome for each idempotency key, also for queued requests."""

import pytest

from gorilla.domain.commands import (
    Acquire,
    AcquireAll,
    ClaimTurn,
    Command,
    IdempotentCommand,
    KeepSessionAlive,
    LeaveQueue,
    OpenSession,
    Policy,
    Release,
    Renew,
    SetPolicy,
    UnkeyedCommand,
)
from gorilla.domain.events import WaitEndReason
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    Granted,
    Held,
    KeyConflict,
    LimitReached,
    NotFound,
    PolicyRefused,
    Queued,
    Released,
    Replayed,
    SessionAlive,
    SessionNotFound,
    TimedOut,
    WaitAlreadyEnded,
    WaiterNotification,
)
from gorilla.domain.table import LockTable
from tests.support.domain.builders import Caller, pulse, reloaded

KEPT_MS = 10_000
BOUNDS = Bounds(keys=3, key_kept_ms=KEPT_MS, waiter_origin_idle_ms=10_000_000, locks=20)
NOTHING = Release("none", "none")


class RequestDriver:
    """A caller with an advancing clock, on a table with room for few keys."""

    def __init__(self) -> None:
        self.caller = Caller(LockTable(bounds=BOUNDS))
        self.now_ms = 0
        self.turns: list[WaiterNotification] = []

    @property
    def table(self) -> LockTable:
        return self.caller.table

    @property
    def keys(self) -> list[str]:
        """The stored keys, oldest first."""
        return [record.key for record in self.table.freeze().keys]

    def ask(self, command: Command, after_ms: int = 1):
        self.now_ms += after_ms
        applied = self.caller.at(self.now_ms, command)
        self.turns += applied.turns
        assert len(self.keys) <= BOUNDS.keys
        ((_, _, outcome),) = applied.outcomes
        return outcome

    def once(self, key: str, command: UnkeyedCommand, after_ms: int = 1, of: bytes = b"request"):
        return self.ask(IdempotentCommand(key, of, command), after_ms)

    def wait(self, key: str, holder: str = "bob", wait_ms: int = 3_600_000):
        return self.once(key, wants(holder, wait_ms=wait_ms))

    def claim(self, ticket: int, holder: str = "bob"):
        return self.ask(ClaimTurn(ticket, f"s-{holder}"))

    def fill(self) -> None:
        for n in range(BOUNDS.keys):
            assert self.once(f"other-{n}", NOTHING) == NotFound()


@pytest.fixture
def asking() -> RequestDriver:
    return RequestDriver()


def wants(holder: str, lock: str = "db", wait_ms: int = 0, ttl_ms: int = 3_600_000) -> Acquire:
    return Acquire(lock, holder, ttl_ms, f"s-{holder}", wait_ms=wait_ms)


def test_a_replayed_outcome_has_the_current_remaining_time(asking: RequestDriver):
    several = AcquireAll(("x", "y"), "ann", 8_000, "g")
    asking.once("one", wants("ann", ttl_ms=5_000))
    asking.once("all", several)
    asking.once("alive", OpenSession("mine", "ann", 60_000))

    one = asking.once("one", wants("ann", ttl_ms=5_000), after_ms=2_000)
    every = asking.once("all", several)
    alive = asking.once("alive", OpenSession("mine", "ann", 60_000))

    assert 2_990 <= one.outcome.remaining_ms <= 3_005
    assert 5_990 <= every.outcome.remaining_ms <= 6_005
    assert isinstance(alive.outcome, SessionAlive)
    assert 57_990 <= alive.outcome.remaining_ms <= 58_060
    asking.ask(Release("x", "g.0"))
    assert asking.once("all", several).outcome.remaining_ms == 0


def test_renewal_with_an_idempotency_key_is_applied_once(asking: RequestDriver):
    asking.ask(wants("ann"))
    renewed = asking.once("k", Renew("db", "s-ann", "new", 7_200_000))

    again = asking.once("k", Renew("db", "s-ann", "newer", 7_200_000))

    assert again.outcome.lease == renewed.lease
    assert asking.ask(Release("db", "new")) == Released(1)


def test_a_refusal_is_replayed_for_its_idempotency_key(asking: RequestDriver):
    asking.ask(wants("ann"))
    refused = asking.once("k", wants("bob"))
    assert isinstance(refused, Held)
    asking.ask(Release("db", "s-ann"))

    assert asking.once("k", wants("bob")) == Replayed(refused)
    assert asking.once("m", KeepSessionAlive("none")) == SessionNotFound()
    assert asking.once("m", KeepSessionAlive("none")) == Replayed(SessionNotFound())


def test_a_request_refused_as_full_can_be_retried_with_the_same_key(asking: RequestDriver):
    for n in range(BOUNDS.locks):
        asking.ask(wants("ann", f"lock-{n}"))
    assert asking.once("k", wants("bob")) == LimitReached("locks_max")
    assert asking.keys == []
    asking.ask(Release("lock-0", "s-ann"))

    assert isinstance(asking.once("k", wants("bob")), Granted)


def test_a_full_key_store_retains_and_replays_its_idempotency_keys(asking: RequestDriver):
    asking.fill()

    assert asking.once("k", wants("ann")) == LimitReached("idempotency_keys_max")
    assert asking.once("other-0", NOTHING) == Replayed(NotFound())
    assert asking.once("other-1", wants("ann"), of=b"another") == KeyConflict()
    assert asking.table.lease_count == 0


def test_idempotency_keys_survive_a_snapshot(asking: RequestDriver):
    asking.once("k", wants("ann"))
    ticket = asking.wait("w").ticket
    asking.caller.table = reloaded(asking.table)

    assert asking.keys == ["k", "w"]
    assert isinstance(asking.once("k", wants("ann")), Replayed)
    assert asking.wait("w") == Queued(ticket, 1)


def test_a_retried_wait_keeps_its_queue_position_and_ends_the_earlier_call_as_replaced(
    asking: RequestDriver,
):
    asking.ask(wants("ann"))
    queued = asking.wait("k")
    asking.ask(wants("cay", wait_ms=9_000))

    again = asking.once("k", Acquire("db", "bob", 3_600_000, "s-again", wait_ms=3_600_000))

    assert again == Queued(queued.ticket, 1)
    assert asking.turns == [
        WaiterNotification("caller", queued.ticket, "s-bob", WaitEndReason.REPLACED)
    ]
    assert asking.claim(queued.ticket) == WaitAlreadyEnded()


def test_the_final_outcome_of_a_wait_is_replayed_for_its_key(asking: RequestDriver):
    asking.ask(wants("ann"))
    served = asking.wait("served").ticket
    asking.wait("late", "cay", 2_000)
    asking.ask(Release("db", "s-ann"))
    granted = asking.claim(served)
    pulse(asking.table, asking.now_ms + 3_000)

    again = asking.wait("served")
    assert (again.outcome.lease, again.outcome.is_new) == (granted.lease, True)
    assert asking.wait("late", "cay", 2_000) == Replayed(TimedOut(3_002))


def test_a_retry_after_a_disconnect_joins_the_end_of_the_queue(asking: RequestDriver):
    asking.ask(wants("ann"))
    first = asking.wait("k")
    asking.ask(wants("cay", wait_ms=9_000))
    asking.ask(LeaveQueue(first.ticket, "s-bob"))
    assert asking.keys == []

    again = asking.wait("k")

    assert again.position == 2
    assert again.ticket != first.ticket


def test_a_wait_replaced_by_a_request_with_another_key_replays_as_timed_out(asking: RequestDriver):
    asking.ask(wants("ann"))
    first = asking.wait("k")

    assert asking.wait("m").ticket == first.ticket
    assert asking.keys == ["k", "m"]
    assert asking.wait("k") == Replayed(TimedOut(1))
    assert asking.table.find_waiter(first.ticket, "s-bob") is not None


@pytest.mark.parametrize("key", ["m", ""])
def test_a_delayed_duplicate_of_a_superseded_wait_does_not_acquire_the_lock(
    asking: RequestDriver, key: str
):
    asking.ask(wants("ann"))
    asking.wait("k")
    again = wants("bob", wait_ms=3_600_000)
    queued = asking.once(key, again) if key else asking.ask(again)
    asking.ask(Release("db", "s-ann"))
    asking.claim(queued.ticket)
    asking.ask(Release("db", "s-bob"))

    late = asking.wait("k")

    assert isinstance(late, Replayed)
    assert isinstance(late.outcome, TimedOut)
    assert asking.table.lease("db") is None


def test_the_outcome_of_a_wait_is_stored_again_after_its_key_expired(asking: RequestDriver):
    asking.ask(wants("ann"))
    asking.wait("k", wait_ms=2 * KEPT_MS)
    asking.once("other", NOTHING, after_ms=KEPT_MS + 1)
    assert asking.keys == ["other"]

    asking.ask(NOTHING, after_ms=KEPT_MS)

    assert asking.keys == ["other", "k"]
    assert isinstance(asking.wait("k", wait_ms=2 * KEPT_MS), Replayed)


def test_expired_keys_make_room_for_the_outcome_of_a_wait(asking: RequestDriver):
    asking.ask(wants("ann"))
    queued = asking.wait("k", wait_ms=10 * KEPT_MS)
    asking.ask(NOTHING, after_ms=KEPT_MS + 1)
    asking.fill()
    asking.ask(Release("db", "s-ann"), after_ms=KEPT_MS + 10)

    asking.claim(queued.ticket)

    assert asking.keys == ["k"]


def test_a_nearly_full_key_store_keeps_the_key_of_the_wait_rather_than_of_the_claim_command(
    asking: RequestDriver,
):
    asking.ask(wants("ann"))
    queued = asking.wait("k")
    asking.once("other", NOTHING, after_ms=KEPT_MS + 1)
    asking.once("another", NOTHING)
    asking.ask(Release("db", "s-ann"))

    assert isinstance(asking.once("claim", ClaimTurn(queued.ticket, "s-bob")), Granted)

    assert asking.keys == ["other", "another", "k"]


def test_a_wait_ends_when_its_retry_is_refused(asking: RequestDriver):
    asking.ask(wants("ann"))
    queued = asking.wait("k")
    asking.ask(SetPolicy(Policy("db", owners=("ann",))))

    refused = asking.wait("k")

    assert isinstance(refused, PolicyRefused)
    assert asking.turns == [
        WaiterNotification("caller", queued.ticket, "s-bob", WaitEndReason.REPLACED)
    ]
    assert asking.wait("k") == Replayed(refused)
    assert asking.claim(queued.ticket) == WaitAlreadyEnded()
