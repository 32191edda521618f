"""Checks of fencing tokens, and groups after their grant, on virtual time."""

import pytest

from gorilla.domain.commands import Acquire, AcquireAll, UnkeyedCommand
from gorilla.domain.outcomes import (
    Granted,
    GrantedAll,
    KeyConflict,
    NotFound,
    NotHolder,
    Outcome,
    ReleasedAll,
    RenewedAll,
    Replayed,
    TtlTooShort,
)
from gorilla.service.errors import NoLeaderError
from gorilla.service.locks.service import FencingCheck
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.service.settings import LockSettings
from tests.support.service.node import Fate, Node, on_virtual_time


async def done(node: Node, command: UnkeyedCommand) -> Outcome:
    return await node.proposals.submit(command, node.loop.time() + 5)


async def granted(node: Node) -> Granted:
    outcome = await done(node, Acquire("db", "ann", 60_000, "secret"))
    assert isinstance(outcome, Granted)
    return outcome


async def granted_all(node: Node) -> GrantedAll:
    outcome = await done(node, AcquireAll(("a", "b"), "ann", 60_000, "group"))
    assert isinstance(outcome, GrantedAll)
    return outcome


@on_virtual_time
async def test_fencing_token_is_current_while_its_lease_is_held():
    node = Node()
    token = (await granted(node)).lease.fencing_token

    assert await node.locks.check_fencing_token("db", token) == FencingCheck(True, True, token)
    assert await node.locks.check_fencing_token("db", token + 1) == FencingCheck(False, True, token)
    assert await node.locks.check_fencing_token("free", token) == FencingCheck(False, False, None)
    node.consensus.lose_leader()
    stale = await node.locks.check_fencing_token("db", token, stale=True)
    assert (stale.is_current, stale.age_ms is not None) == (True, True)
    with pytest.raises(NoLeaderError):
        await node.locks.check_fencing_token("db", token)


@on_virtual_time
async def test_group_is_renewed_and_released_as_a_whole():
    node = Node(settings=LockSettings(max_timeout_ms=90_000))
    first = await granted_all(node)

    foreign = await node.locks.renew_all("group", ttl_ms=80_000, holder="bob")
    short = await node.locks.renew_all("group", ttl_ms=1)
    renewed = await node.locks.renew_all("group", ttl_ms=1_000_000)
    dead = await node.locks.release_all("group")

    assert (foreign, short) == (NotHolder("ann"), TtlTooShort(60_000))
    assert isinstance(renewed, RenewedAll)
    assert renewed.remaining_ms == 90_000
    assert [lease.lock for lease in renewed.leases] == ["a", "b"]
    assert {lease.secret for lease in renewed.leases}.isdisjoint(
        {lease.secret for lease in first.leases}
    )
    assert dead == NotFound()
    released = await node.locks.release_all(renewed.leases[0].group)
    assert isinstance(released, ReleasedAll)
    assert len(released.fencing_tokens) == 2


@on_virtual_time
async def test_malformed_group_secret_is_not_found_without_a_proposal():
    node = Node()
    for wrong in ("", "x" * 65):
        assert await node.locks.release_all(wrong) == NotFound()
        assert await node.locks.renew_all(wrong, ttl_ms=1) == NotFound()
    assert node.consensus.offered == []


@on_virtual_time
async def test_retried_group_renewal_replays_the_same_secrets():
    node = Node()
    await granted_all(node)
    key = IdempotencyKey("renew it", b"fingerprint-1")

    first = await node.locks.renew_all("group", ttl_ms=80_000, key=key)
    again = await node.locks.renew_all("group", ttl_ms=80_000, key=key)
    other = await node.locks.renew_all(
        "group", ttl_ms=80_000, key=IdempotencyKey("renew it", b"other")
    )

    assert isinstance(first, RenewedAll)
    assert isinstance(again, Replayed)
    assert isinstance(again.outcome, RenewedAll)
    assert again.outcome.leases == first.leases
    assert other == KeyConflict()


@on_virtual_time
async def test_remaining_time_of_a_group_excludes_the_response_delay():
    node = Node()
    await granted_all(node)
    node.consensus.fates.extend([Fate.DROP])

    renewed = await node.locks.renew_all("group", ttl_ms=80_000)

    assert isinstance(renewed, RenewedAll)
    assert 78_000 < renewed.remaining_ms < 80_000
