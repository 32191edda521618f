"""A waiter's node claims when it sees the release in its log; the table still decides."""

import asyncio

import pytest

from gorilla.domain import codec
from gorilla.domain.commands import (
    Batch,
    ClaimTurn,
    Command,
    EntryStamp,
    IdempotentCommand,
    Release,
)
from gorilla.domain.events import WaitEndReason
from gorilla.domain.outcomes import Granted
from gorilla.service.errors import DrainingError
from tests.support.service.node import Fate, Node, acquired, on_virtual_time, waiting


def of_another_node(command: Command) -> Batch:
    return Batch("another", 0, opens=True, commands=((1, command),))


async def preview_entry(node: Node, command: Command) -> list[ClaimTurn]:
    """Show the node an entry that is not committed; return the claims that it has sent."""
    assert node.replica.wants_uncommitted_entries
    batch = codec.encode_batch(of_another_node(command))
    node.replica.preview_entry(codec.encode_entry(EntryStamp(1, 0, 0), [batch]))
    await asyncio.sleep(0.01)
    sent = [command for batch in node.consensus.offered for _, command in batch.commands]
    return [command for command in sent if isinstance(command, ClaimTurn)]


@pytest.mark.parametrize("has_key", [False, True])
@on_virtual_time
async def test_the_first_waiter_proposes_its_claim_before_the_holders_release_is_committed(has_key):
    node = Node()
    release = Release("db", (await acquired(node, "ann")).lease.secret)
    first, second = await waiting(node, "bob"), await waiting(node, "cay")
    node.consensus.fates.append(Fate.DELAY)

    claims = await preview_entry(
        node, IdempotentCommand("key", b"print", release) if has_key else release
    )
    node.consensus.write(of_another_node(release))
    node.consensus.deliver_delayed()

    assert len(claims) == 1
    assert (await first).lease.holder == "bob"
    assert not second.done()


@on_virtual_time
async def test_a_waiter_stays_queued_if_it_claims_the_lock_for_a_release_that_never_commits():
    node = Node()
    secret = (await acquired(node, "ann")).lease.secret
    first, _ = await waiting(node, "bob"), await waiting(node, "cay")

    assert await preview_entry(node, Release("db", secret))

    assert not first.done()
    assert node.replica.table.lease("db").holder == "ann"
    await node.locks.release("db", secret)
    assert isinstance(await first, Granted)


@on_virtual_time
async def test_a_release_with_a_wrong_token_causes_no_claim():
    node = Node()
    await acquired(node, "ann")
    await waiting(node, "bob")

    assert await preview_entry(node, Release("db", "not the token")) == []


@on_virtual_time
async def test_wait_that_expires_during_an_early_claim_is_reported_as_a_timeout():
    node = Node()
    secret = (await acquired(node, "ann")).lease.secret
    call = await waiting(node, "bob", wait_ms=500)
    node.consensus.fates.append(Fate.DELAY)
    await preview_entry(node, Release("db", secret))

    node.consensus._pulse.cancel()  # so the wait ends in the entry of the claim
    await asyncio.sleep(0.6)
    node.consensus.deliver_delayed()

    assert (await call).why is WaitEndReason.TIMEOUT
    assert not node.replica.wants_uncommitted_entries


@on_virtual_time
async def test_a_draining_node_fails_a_waiting_call_that_claimed_the_lock_before_it_was_free():
    node = Node()
    secret = (await acquired(node, "ann")).lease.secret
    call = await waiting(node, "bob")
    node.consensus.fates.append(Fate.DELAY)
    assert await preview_entry(node, Release("db", secret))

    node.locks.waits.drain()
    node.consensus.deliver_delayed()
    await asyncio.sleep(0.01)

    assert call.done()
    assert isinstance(call.exception(), DrainingError)
    assert len(node.replica.table.waiters) == 0
