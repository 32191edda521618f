"""Who proves what, until when."""

import asyncio

import pytest

from gorilla.domain.access import NoteAccessTokens, Right
from gorilla.service.access.authentication import AccessMode
from gorilla.service.access.rights import NOTHING, Identity, UnauthenticatedError
from gorilla.service.errors import NotServedError
from tests.support.api.access import grant
from tests.support.service.node import Node, on_virtual_time


async def created(node, name="ci", **options):
    return (await node.tokens.create(name, (grant(Right.LOCK),), by="root", **options)).token


@on_virtual_time
async def test_a_token_proves_its_name():
    node = Node()
    access = node.access(AccessMode.ENFORCE)

    assert (await access.identify(await created(node))).name == "ci"
    for proof in (None, "", "gorilla_wrong", "gorilla_\udcff", "ey.é.", "x" * 100_000):
        with pytest.raises(UnauthenticatedError):
            await access.identify(proof)


@on_virtual_time
async def test_an_expired_token_ends_what_was_begun_for_it():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    token = await created(node, ttl_ms=60_000)
    identity = await access.identify(token)
    ended = []
    identity.on_end(lambda: ended.append(1))

    await asyncio.sleep(59)
    assert not identity.is_over
    await asyncio.sleep(2)
    assert identity.is_over
    assert ended == [1]
    with pytest.raises(UnauthenticatedError):
        await access.identify(token)


def test_what_is_begun_for_an_identity_that_is_over_ends_at_once():
    identity = Identity("ci", NOTHING)
    identity.end()
    ended = []

    identity.on_end(lambda: ended.append(1))()

    assert ended == [1]
    assert identity.is_idle


@on_virtual_time
async def test_a_rotated_token_is_valid_for_the_overlap():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    old = await created(node)
    identity = await access.identify(old)
    new = (await node.tokens.rotate("ci", overlap_ms=10_000)).token

    assert (await access.identify(old)) is identity
    assert (await access.identify(new)).name == "ci"
    await asyncio.sleep(11)
    with pytest.raises(UnauthenticatedError, match="expired"):
        await access.identify(old)
    assert (await access.identify(new)).name == "ci"


@on_virtual_time
async def test_a_token_that_this_node_does_not_know_yet_is_looked_up_after_a_confirmed_read():
    node = Node()
    confirmations = []
    released = asyncio.Event()

    async def confirm():
        confirmations.append(1)
        await released.wait()
        return await node.moments.confirmed_ms()

    access = node.access(AccessMode.ENFORCE)
    access._confirm = confirm
    asked = [asyncio.ensure_future(access.identify(f"gorilla_{n}")) for n in range(100)]
    await asyncio.sleep(0.1)
    released.set()
    results = await asyncio.gather(*asked, return_exceptions=True)

    assert all(isinstance(result, UnauthenticatedError) for result in results)
    assert 1 <= len(confirmations) <= 2, "all wait for the same answer"


@on_virtual_time
async def test_without_a_majority_an_unknown_token_is_not_called_wrong():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    known = await created(node)
    node.consensus.lose_leader()

    assert (await access.identify(known)).name == "ci"
    with pytest.raises(NotServedError):
        await access.identify("gorilla_unknown")


@on_virtual_time
async def test_uses_of_tokens_are_noted_once_an_hour():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    token = await created(node)
    for _ in range(100):
        await access.identify(token)
        await asyncio.sleep(60)

    assert node.noted == [NoteAccessTokens(("ci",))] * 2
