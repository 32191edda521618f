"""Locks that releases before took under names as they came, and names that are compared in NFC."""

import pytest

from gorilla.domain.commands import Acquire, AcquireAll, Policy, Release, SetPolicy
from gorilla.domain.events import Acquired, WaitEndReason
from gorilla.domain.outcomes import (
    Cooling,
    Granted,
    GrantedAll,
    Held,
    NotFound,
    PolicyRefused,
    Released,
    ReleaseRequested,
    Renewed,
    Reserved,
    Revoked,
)
from gorilla.service.locks.reads import LeaseView
from gorilla.service.locks.waits import WaitEnded
from tests.support.service.node import Node, acquired, on_virtual_time, turns, waiting
from tests.support.service.old_names import APART, COMPOSED, OldNode

UNSEEN = "nightly-backup "


def holders(node: Node) -> dict[str, list[str]]:
    """Return who holds what, by the name in the table."""
    found: dict[str, list[str]] = {}
    for lease in node.replica.table.leases():
        found.setdefault(lease.lock, []).append(lease.holder)
    return found


@on_virtual_time
async def test_a_name_that_is_refused_explains_why_a_lock_can_not_be_had():
    found, _ = await Node().locks.explain(UNSEEN, "ann")

    assert found.sentence == (
        "Nobody else holds 'nightly-backup '. A new lock can't have this name. It must not "
        "begin or end with white space: character 15 of 15 is U+0020 SPACE; leave it out."
    )


@pytest.mark.parametrize("lock", [UNSEEN, APART, "a\u200bb", "\u00a0" + APART])
@on_virtual_time
async def test_what_is_held_under_a_name_of_before_is_reached_by_it(lock: str):
    node = Node()
    old = OldNode(node)
    secret = old.holds(lock)

    assert [one.lease.holder for one in (await node.locks.show(lock)).holders] == ["ann"]
    assert isinstance(await node.locks.status(lock, secret), LeaseView)
    assert (await node.locks.explain(lock))[0].holders
    assert (await node.repairs.check(lock, 1)).is_current
    assert await node.repairs.ask_release(lock, by="bob") == ReleaseRequested(("ann",))
    assert node.locks.name_fault(lock, "ann") is None
    again = await acquired(node, "ann", lock)
    assert isinstance(again, Granted)
    assert (again.is_new, again.lease.lock, again.lease.secret) == (False, lock, secret)
    renewed = await node.locks.renew(lock, secret, ttl_ms=90_000)
    assert isinstance(renewed, Renewed)
    assert isinstance(await node.locks.release(lock, renewed.lease.secret), Released)
    old.holds(lock)
    assert await node.repairs.force(lock, reason="stuck") == Revoked(("ann",), (2,))
    assert holders(node) == {}


@on_virtual_time
async def test_who_does_not_have_it_can_not_take_it_under_a_refused_name():
    node = Node()
    old = OldNode(node)
    old.holds(UNSEEN)
    old.holds(UNSEEN, "cid", wait_ms=60_000)

    assert "U+0020 SPACE" in (node.locks.name_fault(UNSEEN, "bob") or "")
    assert node.locks.name_fault(UNSEEN, "cid") is None


@pytest.mark.parametrize("asked", [COMPOSED, APART])
@on_virtual_time
async def test_nobody_gets_a_lock_that_is_held_under_another_spelling(asked: str):
    node = Node()
    old = OldNode(node)
    secret = old.holds(APART)

    refused = await acquired(node, "bob", asked)
    both = await node.locks.acquire_all(locks=("a", asked), holder="bob", ttl_ms=9_000)
    assert isinstance(refused, Held)
    assert isinstance(both, Held)
    assert holders(node) == {APART: ["ann"]}

    assert isinstance(await node.locks.release(asked, secret), Released)
    granted = await acquired(node, "bob", asked)
    assert isinstance(granted, Granted)
    assert holders(node) == {COMPOSED: ["bob"]}


@on_virtual_time
async def test_who_waits_for_a_lock_of_another_spelling_gets_it_in_nfc_and_in_turn():
    node = Node()
    secret = OldNode(node).holds(APART)
    first = await waiting(node, "bob", lock=COMPOSED)
    second = await waiting(node, "cid", lock=APART)
    group = await node.locks.acquire_all(locks=(COMPOSED,), holder="dan", ttl_ms=9_000)
    assert isinstance(group, Held | Reserved)

    await node.locks.release(APART, secret)
    granted = await first
    await turns(8)

    assert isinstance(granted, Granted)
    assert holders(node) == {COMPOSED: ["bob"]}
    assert not second.done()
    await node.locks.release(APART, granted.lease.secret)
    assert (await second).lease.lock == COMPOSED
    assert holders(node) == {COMPOSED: ["cid"]}


@on_virtual_time
async def test_a_wait_for_a_lock_of_another_spelling_ends_in_time():
    node = Node()
    OldNode(node).holds(APART)
    began_s = node.loop.time()

    ended = await acquired(node, "bob", COMPOSED, wait_ms=7_000)

    assert isinstance(ended, WaitEnded)
    assert ended.why is WaitEndReason.TIMEOUT
    assert node.loop.time() - began_s == pytest.approx(7, abs=0.1)


@on_virtual_time
async def test_what_is_left_of_a_wait_goes_on_for_the_lock_in_nfc():
    node = Node()
    old = OldNode(node)
    of_old, of_new = old.holds(APART), old.holds(COMPOSED, "eve")
    call = await waiting(node, "bob", 7_000, lock=APART)
    began_s = node.loop.time()

    await node.locks.release(APART, of_old)
    ended = await call

    assert isinstance(ended, WaitEnded)
    assert node.loop.time() - began_s == pytest.approx(7, abs=0.1)
    assert isinstance(await node.locks.release(COMPOSED, of_new), Released)
    assert holders(node) == {}


@on_virtual_time
async def test_several_locks_that_were_granted_under_old_names_are_given_to_their_owner_again():
    node = Node()
    old = OldNode(node)
    old.write(AcquireAll(("a", APART), "ann", 60_000, "s", b"[]", 1, 0, "", ""))

    again = await node.locks.acquire_all(locks=("a", COMPOSED), holder="ann", ttl_ms=9_000)

    assert isinstance(again, GrantedAll)
    assert not again.is_new
    assert [lease.lock for lease in again.leases] == ["a", APART]


@on_virtual_time
async def test_a_policy_of_another_spelling_goes_on_to_rule_whatever_is_written():
    node = Node()
    old = OldNode(node)
    old.write(SetPolicy(Policy(APART, owners=("ann",), gap_ms=60_000)))

    for asked in (COMPOSED, APART):
        assert isinstance(await acquired(node, "bob", asked), PolicyRefused)
        assert [one.prefix for one in (await node.policies.list(lock=asked)).policies] == [APART]
        assert node.policies.prefix(asked) == APART
    granted = await acquired(node, "ann", COMPOSED)
    await node.locks.release(COMPOSED, granted.lease.secret)
    assert isinstance(await acquired(node, "ann", APART), Cooling)
    assert await node.repairs.lift_gap(COMPOSED, by="eve", reason="test")

    await node.policies.drop(node.policies.prefix(COMPOSED))
    assert (await acquired(node, "ann", APART)).lease.lock == COMPOSED


@on_virtual_time
async def test_a_list_has_what_begins_as_it_looks_in_order_and_in_pages():
    node = Node()
    old = OldNode(node)
    names = sorted(f"{one}/{n}" for one in (COMPOSED, APART) for n in range(3))
    for name in names:
        old.holds(name)
    old.holds("bur")

    for prefix in (COMPOSED, APART):
        found, after = [], None
        for _ in range(4):
            page = await node.locks.list(prefix=prefix, limit=2, after=after)
            found += [one.lease.lock for one in page.leases]
            after = page.cursor
            if after is None:
                break
        assert found == names


@on_virtual_time
async def test_a_secret_proves_nothing_under_another_name():
    node = Node()
    secret = OldNode(node).holds(APART)

    assert await node.locks.release("buro", secret) == NotFound()
    assert await node.locks.release("büros", secret) == NotFound()
    assert holders(node) == {APART: ["ann"]}


@on_virtual_time
async def test_a_lock_in_nfc_costs_one_command_whatever_is_written():
    node = Node()

    granted = await acquired(node, "ann", APART)
    await node.locks.release(APART, granted.lease.secret)

    commands = [command for batch in node.consensus.offered for _, command in batch.commands]
    assert [type(command) for command in commands] == [Acquire, Release]
    acquires = [one for one in node.replica.table.recent_events if isinstance(one, Acquired)]
    assert [event.lock for event in acquires] == [COMPOSED]
