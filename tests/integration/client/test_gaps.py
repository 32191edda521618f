"""Both clients with failed work, lifted gaps, lock delays and targeted force-releases."""

import asyncio

import pytest

from gorilla.client import AsyncClient, Client, errors
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, open_client


def work_in_a_block(url: str, *, fails: bool) -> None:
    """Hold a lock for some work."""
    with Client(url) as client, client.lock("job", timeout=30):
        if fails:
            raise ZeroDivisionError


async def work_in_an_async_block(url: str, *, fails: bool) -> None:
    async with AsyncClient(url) as client, client.lock("job", timeout=30):
        if fails:
            raise ZeroDivisionError


@pytest.mark.parametrize("is_async", [False, True])
async def test_block_that_raises_is_released_as_failed(is_async: bool):
    async def work(*, fails: bool) -> None:
        if is_async:
            await work_in_an_async_block(api.base_url, fails=fails)
        else:
            await asyncio.to_thread(work_in_a_block, api.base_url, fails=fails)

    async with running_api() as api, open_client(FACES[0], api.base_url) as face:
        await face(lambda c: c.policies.set("job", min_gap=3_000, failed_runs_count=False))
        with pytest.raises(ZeroDivisionError):
            await work(fails=True)
        await work(fails=False)
        with pytest.raises(errors.CoolingDown):
            await work(fails=False)


@pytest.mark.parametrize("kind", FACES)
async def test_minimum_gap_can_be_waived_and_force_release_checks_the_fencing_token(kind: str):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        await face(lambda c: c.policies.set("job", min_gap=3_000))
        first = await face(lambda c: c.acquire("job", owner="anna", timeout=10))
        await face(lambda c: c.release("job", first.token, failed=True))
        with pytest.raises(errors.CoolingDown):
            await face(lambda c: c.acquire("job", owner="bert", timeout=10))
        await face(lambda c: c.lift_gap("job", "eve", "it must run again"))
        with pytest.raises(errors.NotFound):
            await face(lambda c: c.lift_gap("job", "eve", "it must run again"))
        second = await face(lambda c: c.acquire("job", owner="bert", timeout=10))
        with pytest.raises(errors.LockHeld) as refused:
            await face(lambda c: c.force_release("job", "hangs", fencing_token=first.id))
        forced = await face(lambda c: c.force_release("job", "hangs", fencing_token=second.id))

    assert refused.value.holder.owner == "bert"
    assert [one.owner for one in forced.released] == ["bert"]


@pytest.mark.parametrize("kind", FACES)
async def test_a_refusal_within_a_lock_delay_says_who_lost_the_lock(kind: str):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        policy = await face(lambda c: c.policies.set("job", lock_delay=600))
        await face(lambda c: c.acquire("job", owner="anna", timeout=10))
        forced = await face(lambda c: c.force_release("job", "hangs"))
        with pytest.raises(errors.CoolingDown) as refused:
            await face(lambda c: c.acquire("job", owner="bert", timeout=10))

    assert policy.lock_delay == 600
    assert 0 < refused.value.lock_delay.remaining <= forced.lock_delay <= 600
    assert refused.value.lock_delay.owner == "anna"
