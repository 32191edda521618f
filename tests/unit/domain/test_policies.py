"""Policies: which one applies, what it limits or refuses, and when a change takes effect."""

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import (
    SHARED,
    Acquire,
    ClaimTurn,
    DropPolicy,
    EndSession,
    OpenSession,
    Policy,
    Release,
    Renew,
    RenewAll,
    SetPolicy,
)
from gorilla.domain.events import Expired, WaitEndReason
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    CoolingDown,
    Done,
    Granted,
    Held,
    LimitReached,
    NotFound,
    PolicyRefused,
    PolicyRule,
    Queued,
)
from gorilla.domain.table import LockTable
from tests.support.domain.builders import reloaded
from tests.support.domain.line import Line, let_go, ready, wants, wants_all

WAIT_MS = 60_000


@pytest.fixture
def line() -> Line:
    return Line()


def set_policy(line: Line, prefix: str, **rules) -> None:
    assert line.ask(SetPolicy(Policy(prefix, **rules))) == Done()


def restart(line: Line) -> None:
    line.caller.table = reloaded(line.table)


@pytest.mark.parametrize(
    ("lock", "kept_ms"),
    [("a", 4_000), ("a/", 3_000), ("a/b", 2_000), ("a/bc", 2_000), ("a/c", 3_000), ("b", 9_000)],
)
def test_only_the_policy_with_the_longest_matching_prefix_applies(
    line: Line, lock: str, kept_ms: int
):
    set_policy(line, "", ttl_ms_max=9_000)
    set_policy(line, "a", ttl_ms_max=4_000)
    set_policy(line, "a/b", ttl_ms_max=2_000)
    set_policy(line, "a/", ttl_ms_max=3_000)

    assert line.ask(wants("ann", lock)).remaining_ms == kept_ms


def test_an_empty_policy_overrides_the_policy_of_a_shorter_prefix(line: Line):
    set_policy(line, "a", ttl_ms_max=4_000, owners=("bob",))
    set_policy(line, "a/b")

    assert line.ask(wants("ann", "a/b")).remaining_ms == 10_000
    assert line.ask(wants("ann", "a/c")) == PolicyRefused("a", PolicyRule.OWNERS)


def test_setting_a_policy_is_idempotent_and_dropping_a_missing_one_is_not_found(line: Line):
    set_policy(line, "a", ttl_ms_max=4_000)

    assert line.ask(SetPolicy(Policy("a", ttl_ms_max=4_000))) == Done(changed=False)
    assert line.ask(DropPolicy("a/b")) == NotFound()
    assert line.ask(DropPolicy("a")) == Done()
    assert line.ask(DropPolicy("a")) == NotFound()


def test_at_the_policy_limit_a_new_policy_is_refused_but_a_replacement_is_not():
    line = Line(LockTable(bounds=Bounds(policies=2)))
    set_policy(line, "a")
    set_policy(line, "b")

    assert line.ask(SetPolicy(Policy("c"))) == LimitReached("policies_max")
    assert line.ask(SetPolicy(Policy("b", gap_ms=1))) == Done()


def test_a_new_policy_affects_an_existing_lease_only_when_it_is_renewed(line: Line):
    line.ask(wants("ann"))
    set_policy(line, "db", ttl_ms_max=2_000, owners=("bob",))

    assert line.table.lease("db").expires_at_ms > 10_000
    renewed = line.ask(Renew("db", "s-ann-db", "new", 60_000), after_ms=9_000)

    assert renewed.remaining_ms == 2_000


def test_renewals_cannot_extend_a_lease_beyond_its_maximum_lifetime(line: Line):
    set_policy(line, "db", lifetime_ms_max=15_000)
    line.ask(wants("ann"))

    first = line.ask(Renew("db", "s-ann-db", "s2", 10_000), after_ms=4_000)
    second = line.ask(Renew("db", "s2", "s3", 10_000), after_ms=4_000)

    assert first.remaining_ms == 10_000
    assert 6_990 < second.remaining_ms <= 7_010
    # What was promised is never taken back: the rest stays as it is.
    third = line.ask(Renew("db", "s3", "s4", 10_000), after_ms=1_000)
    assert 5_990 < third.remaining_ms <= 6_010
    assert line.ask(Renew("db", "s4", "s5", 10_000), after_ms=6_100) == NotFound()


@pytest.mark.parametrize("is_group", [False, True])
def test_a_lease_with_less_than_a_millisecond_of_lifetime_left_is_not_renewed(
    line: Line, is_group: bool
):
    # A ttl of 0 would say that it lasts as long as its session.
    set_policy(line, "db", lifetime_ms_max=5_000)
    line.ask(wants_all("ann", "db") if is_group else wants("ann"))
    lease = line.table.lease("db")
    secret = lease.group or lease.secret
    extend = RenewAll(secret, "s2", 10_000) if is_group else Renew("db", secret, "s2", 10_000)

    applied = line.do(extend, after_ms=lease.expires_at_ms - line.now_ms - 1)

    assert applied.outcomes[0][2] == NotFound()
    assert not applied.events
    assert line.table.lease("db") == lease
    assert [type(event) for event in line.do(let_go("bob"), after_ms=1).events] == [Expired]


def test_renewing_a_group_skips_leases_at_the_end_of_their_lifetime(line: Line):
    set_policy(line, "db", lifetime_ms_max=5_000)
    line.ask(wants_all("ann", "db", "other"))
    lease = line.table.lease("db")

    after_ms = lease.expires_at_ms - line.now_ms - 1
    renewed = line.ask(RenewAll(lease.group, "s2", 10_000), after_ms=after_ms)

    assert [one.lock for one in renewed.leases] == ["other"]
    assert renewed.remaining_ms == 10_000


def test_reacquiring_a_lease_in_its_last_millisecond_leaves_it_unchanged(line: Line):
    set_policy(line, "db", lifetime_ms_max=5_000)
    line.ask(wants("ann"))
    lease = line.table.lease("db")

    applied = line.do(wants("ann"), after_ms=lease.expires_at_ms - line.now_ms - 1)

    assert applied.outcomes[0][2].remaining_ms == 0
    assert not applied.events
    assert line.table.lease("db").ttl_ms == lease.ttl_ms


def test_the_maximum_lifetime_also_limits_a_lease_that_lasts_as_long_as_its_session(line: Line):
    set_policy(line, "db", lifetime_ms_max=5_000)
    line.ask(OpenSession("one", "ann", 60_000))

    granted = line.ask(Acquire("db", "ann", 0, "s1", session="one"))

    assert granted.remaining_ms == 5_000
    again = line.ask(Acquire("db", "ann", 0, "s1", session="one"), after_ms=2_000)
    assert 2_990 < again.remaining_ms <= 3_005


def test_a_group_wait_is_capped_at_the_shortest_maximum_wait_of_its_locks_policies(line: Line):
    set_policy(line, "a", wait_ms_max=3_000)
    set_policy(line, "b", wait_ms_max=2_000)
    line.ask(wants("ann", "b"))
    line.ask(wants_all("bob", "a", "b"))

    assert line.table.waiters.get(line.tickets["g-bob"]).until_ms == line.now_ms + 2_000
    left = line.do(wants("cay", "z"), after_ms=2_000)
    assert [turn.left for turn in left.turns] == [WaitEndReason.TIMEOUT]


@pytest.mark.parametrize(
    ("owner", "may"), [("ann", True), ("anna", False), ("bo", True), ("bob", True), ("cay", False)]
)
def test_policy_owners_match_exactly_or_by_prefix(line: Line, owner: str, may: bool):
    set_policy(line, "db", owners=("ann", "bo*"))

    outcome = line.ask(wants(owner))

    assert (
        isinstance(outcome, Granted) if may else outcome == PolicyRefused("db", PolicyRule.OWNERS)
    )


def test_a_group_is_refused_if_the_policy_of_any_lock_refuses_it(line: Line):
    set_policy(line, "b", owners=("bob",))

    assert line.ask(wants_all("ann", "a", "b")) == PolicyRefused("b", PolicyRule.OWNERS)
    assert line.table.lease_count == 0


def test_holders_max_limits_sharers_and_refuses_a_larger_slot_count(line: Line):
    set_policy(line, "s", holders_max=2)
    assert isinstance(line.ask(wants("ann", "s", SHARED, 0)), Granted)
    assert isinstance(line.ask(wants("bob", "s", SHARED, 0)), Granted)

    assert isinstance(line.ask(wants("cay", "s", SHARED, 0)), Held)
    assert line.ask(wants("cay", "s2", 3)) == PolicyRefused("s", PolicyRule.HOLDERS, 2)
    assert isinstance(line.ask(wants("cay", "s2", 2)), Granted)


def test_lowering_holders_max_ends_no_lease_but_admits_nobody_until_there_is_room(line: Line):
    for holder in ("ann", "bob"):
        line.ask(wants(holder, "s", SHARED))
    set_policy(line, "s", holders_max=1)
    restart(line)
    assert len(line.table.leases("s", "", 9)) == 2

    line.ask(wants("cay", "s", SHARED))
    assert ready(line.do(let_go("ann", "s"))) == []
    assert ready(line.do(let_go("bob", "s"))) == ["s-cay-s"]


@pytest.mark.parametrize("how", [DropPolicy("s"), SetPolicy(Policy("s", holders_max=3))])
def test_waiters_blocked_only_by_holders_max_get_their_turn_when_it_is_raised(line: Line, how):
    set_policy(line, "s", holders_max=1)
    for holder in ("ann", "bob", "cay"):
        line.ask(wants(holder, "s", SHARED))
    restart(line)

    assert ready(line.do(how)) == ["s-bob-s", "s-cay-s"]


def test_a_woken_waiter_is_refused_the_lock_if_a_new_policy_forbids_its_owner(line: Line):
    line.ask(wants("ann"))
    line.ask(wants("bob"))
    line.ask(wants("cay"))
    line.do(let_go("ann"))
    set_policy(line, "db", owners=("cay",))

    applied = line.do(ClaimTurn(line.tickets["s-bob-db"], "s-bob-db"))

    assert applied.outcomes[0][2] == PolicyRefused("db", PolicyRule.OWNERS)
    assert [(turn.secret, turn.left) for turn in applied.turns] == [
        ("s-bob-db", WaitEndReason.REFUSED),
        ("s-cay-db", None),
    ]


def test_a_woken_waiter_keeps_its_queue_position_if_a_lowered_holder_limit_blocks_it(line: Line):
    for holder in ("ann", "bob", "cay"):
        line.ask(wants(holder, "s", 2))
    line.do(let_go("ann", "s"))
    set_policy(line, "s", holders_max=1)

    assert line.claim("s-cay-s") == Queued(line.tickets["s-cay-s"], 1)
    # One who asks for two slots is refused by the policy in the end, as any newcomer would be.
    line.do(let_go("bob", "s"))
    assert line.claim("s-cay-s") == PolicyRefused("s", PolicyRule.HOLDERS, 1)


def test_two_grants_of_a_lock_are_at_least_the_gap_apart(line: Line):
    set_policy(line, "db", gap_ms=3_000)
    first = line.ask(wants("ann"))
    line.do(let_go("ann"))

    assert line.ask(wants("bob", wait_ms=0)) == CoolingDown("db", 2_998)
    assert isinstance(line.ask(wants("bob")), Queued)
    restart(line)
    assert ready(line.do(wants("eve", "z"), after_ms=2_996)) == []
    assert ready(line.do(wants("fay", "z"))) == ["s-bob-db"]
    granted = line.claim("s-bob-db")
    assert granted.lease.granted_ms - first.lease.granted_ms >= 3_000


def test_the_holder_can_reacquire_its_lock_during_the_gap(line: Line):
    set_policy(line, "db", gap_ms=3_000)
    line.ask(wants("ann"))

    again = line.ask(wants("ann"))

    assert (type(again), again.is_new) == (Granted, False)


def test_a_group_waits_for_the_gap_of_each_of_its_locks(line: Line):
    set_policy(line, "b", gap_ms=3_000)
    line.ask(wants("ann", "a"))
    line.ask(wants("ann", "b"))
    line.do(let_go("ann", "b"))
    line.ask(wants_all("bob", "a", "b"))

    assert ready(line.do(let_go("ann", "a"))) == []
    assert ready(line.do(wants("eve", "z"), after_ms=3_000)) == ["g-bob"]


def test_at_cluster_version_1_a_gap_continues_after_its_policy_is_dropped(line: Line):
    set_policy(line, "db", gap_ms=3_000)
    line.ask(wants("ann"))
    line.do(let_go("ann"))
    line.ask(DropPolicy("db"))

    assert isinstance(line.ask(wants("bob", wait_ms=0)), CoolingDown)
    assert isinstance(line.ask(wants("bob", wait_ms=0), after_ms=3_000), Granted)


def test_a_minimum_gap_admits_shared_holders_one_at_a_time(line: Line):
    line.ask(wants("ann", "s"))
    for holder in ("bob", "cay"):
        line.ask(wants(holder, "s", SHARED))
    set_policy(line, "s", gap_ms=2_000)

    assert ready(line.do(let_go("ann", "s"))) == ["s-bob-s", "s-cay-s"]
    assert isinstance(line.claim("s-bob-s"), Granted)
    assert line.claim("s-cay-s") == Queued(line.tickets["s-cay-s"], 1)
    assert ready(line.do(wants("eve", "z"), after_ms=2_000)) == ["s-cay-s"]
    assert isinstance(line.claim("s-cay-s"), Granted)


@pytest.mark.parametrize("rule", ["gap", "holders"])
def test_a_retry_without_a_wait_that_a_policy_blocks_is_refused_but_stays_in_the_queue(
    line: Line, rule: str
):
    line.ask(wants("ann", "s"))
    for holder in ("bob", "cay"):
        line.ask(wants(holder, "s", SHARED))
    if rule == "gap":
        set_policy(line, "s", gap_ms=2_000)
    line.do(let_go("ann", "s"))
    line.claim("s-bob-s")
    if rule == "holders":
        set_policy(line, "s", holders_max=1)
    ticket = line.tickets["s-cay-s"]

    told = line.ask(replace(wants("cay", "s", SHARED, wait_ms=0), secret="new"))

    assert isinstance(told, CoolingDown if rule == "gap" else Held)
    assert line.table.find_waiter(ticket, "s-cay-s") is not None
    if rule == "holders":
        line.do(let_go("bob", "s"))
    else:
        line.do(wants("eve", "z"), after_ms=2_000)
    assert isinstance(line.claim("s-cay-s"), Granted)


def test_a_policy_also_applies_to_locks_in_sessions_and_groups(line: Line):
    set_policy(line, "", ttl_ms_max=2_000)
    line.ask(OpenSession("one", "ann", 60_000))

    inside = line.ask(replace(wants("ann", "a"), session="one"))
    several = line.ask(wants_all("bob", "b", "c"))

    assert inside.remaining_ms == several.remaining_ms == 2_000
    line.ask(EndSession("one"))
    assert line.ask(Release("a", "s-ann-a")) == NotFound()
