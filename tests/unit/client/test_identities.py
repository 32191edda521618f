"""When a thread or task draws a new identity, and when it retains one; on virtual time."""

import asyncio
from contextlib import suppress

import pytest

from gorilla.client.core import cleanup
from gorilla.client.errors import LockHeld, OutcomeUnknown
from gorilla.domain.commands import PolicyV3, SetPolicyV3
from gorilla.domain.holders import machine_of
from tests.support.client.memory import Fate, MemoryClient, client, holders
from tests.support.service.node import on_virtual_time


async def next_owner(one: MemoryClient) -> str:
    async with one.lock("probe", timeout=30) as held:
        return held.owner


async def lose_the_grant(one: MemoryClient, **options) -> None:
    one.io.fate = lambda _call: Fate.UNANSWERED
    with pytest.raises(OutcomeUnknown):
        await one.lock("db", **options).acquire()
    one.io.fate = lambda _call: Fate.SERVED


@pytest.mark.parametrize(
    "options", [{}, {"owner": "job", "reuse": False}, {"owner": "job", "once_for": "today"}]
)
@on_virtual_time
async def test_each_hold_of_an_idle_task_is_another_holder(options):
    one, seen = client(), set()
    lock = one.lock("db", timeout=30, **options)

    for _ in range(3):
        await lock.acquire()
        seen.update(holders(one))
        await lock.release()

    assert len(seen) == 3
    assert {machine_of(holder) for holder in seen} == {options.get("owner", "test")}


@on_virtual_time
async def test_each_session_of_an_idle_task_has_another_owner():
    one, owners = client(), set()

    for _ in range(3):
        async with one.session(ttl=30) as session:
            await session.lock("db").acquire()
            owners.add(session.owner)
            assert await next_owner(one) == session.owner

    assert len(owners) == 3


@on_virtual_time
async def test_task_retains_its_identity_for_as_long_as_it_holds_a_lock():
    one = client()
    async with one.lock("db", timeout=3) as held:
        await asyncio.sleep(1_000)
        assert await next_owner(one) == await next_owner(one) == held.owner


@pytest.mark.parametrize("ending", ["refusal", "cancellation", "expiry", "unknown outcome"])
@on_virtual_time
async def test_task_draws_a_new_identity_once_its_request_can_hold_nothing(ending):
    one = client()
    if ending == "refusal":
        await one.lock("db", timeout=600, owner="rival", extend=False).acquire()
    lock = one.lock("db", timeout=30, extend=False)

    async def owners() -> tuple[bytes, str]:
        if ending == "unknown outcome":
            await lose_the_grant(one, timeout=30)
        else:
            one.io.fate = lambda _call: Fate.SLOW
            with suppress(LockHeld, TimeoutError):
                async with asyncio.timeout(1 if ending == "cancellation" else None):
                    await lock.acquire()
            one.io.fate = lambda _call: Fate.SERVED
        request = [call for call in one.io.sent if call.method == "POST"][-1]
        await asyncio.sleep({"expiry": 61, "unknown outcome": 700}.get(ending, 2))
        return request.body or b"", await next_owner(one)

    first_request, owner = await asyncio.ensure_future(owners())

    assert b'"test/' in first_request
    assert owner.encode() not in first_request


@pytest.mark.parametrize("options", [{}, {"owner": "job", "reuse": False}])
@on_virtual_time
async def test_retry_after_an_unknown_outcome_gets_its_grant_after_other_holds(options):
    one = client()
    await lose_the_grant(one, timeout=600, **options)
    [holder] = holders(one)
    await next_owner(one)
    one.io.fate = lambda _call: Fate.NOT_SENT  # or the grant would be released meanwhile
    await asyncio.sleep(500)
    one.io.fate = lambda _call: Fate.SERVED

    async with one.lock("db", timeout=600, **options) as held:
        assert (holders(one), held.fencing_token) == ([holder], 1)

    async with one.lock("db", timeout=600, **options):
        assert holders(one) != [holder]


@on_virtual_time
async def test_owner_that_was_read_in_advance_is_used_for_every_acquire():
    """``gorilla run`` reads it, to find its grant after an interruption."""
    one = client()
    owner = one._registry.owners.current()

    assert await next_owner(one) == await next_owner(one) == owner


@pytest.mark.parametrize("ending", ["release", "expiry", "unknown outcome"])
@on_virtual_time
async def test_memory_of_ended_holds_is_bounded_but_current_holds_are_not_forgotten(
    ending, monkeypatch
):
    monkeypatch.setattr(cleanup, "ENDED_HOLDS_MAX", 4)
    one = client(deadline_s=0.2)
    async with one.lock("outer", timeout=600) as outer:
        for number in range(100):
            one.io.fate = lambda _call: Fate.LOST if ending == "unknown outcome" else Fate.SERVED
            with suppress(OutcomeUnknown):
                held = await one.lock(f"db/{number}", timeout=0.5, extend=False).acquire()
                await (held.release() if ending == "release" else asyncio.sleep(1))
        one.io.fate = lambda _call: Fate.SERVED

        tables = one._registry.remote_holds._granted, one._registry.remote_holds._unresolved
        assert max(len(table.by_key) for table in tables) < 20
        assert len(one._registry.owners.caller()._remote_holds) < 40
        assert await next_owner(one) == outer.owner


@on_virtual_time
async def test_retry_gets_its_grant_although_another_task_with_its_owner_got_no_response():
    """Under this policy, the two tasks are different holders with one owner name."""
    one, options = client(), {"owner": "job", "timeout": 600}
    await one.io.node.commands.submit(SetPolicyV3(PolicyV3("", reuse=False)), None)
    await lose_the_grant(one, **options)
    await asyncio.ensure_future(lose_the_grant(one, **options))

    async with one.lock("db", **options) as held:
        assert held.fencing_token == 1


@pytest.mark.parametrize("unknown", ["acquire", "release"])
@on_virtual_time
async def test_task_does_not_wait_for_its_own_group_after_a_hold_of_one_of_its_locks(unknown):
    one = client()
    group = one.locks(["db", "log"], timeout=600)
    held = await group.acquire() if unknown == "release" else None
    one.io.fate = lambda call: Fate.LOST if call.method == "DELETE" else Fate.UNANSWERED
    with pytest.raises(OutcomeUnknown):
        await (group.acquire() if held is None else held.release())
    one.io.fate = lambda _call: Fate.SERVED

    for name in ("db", "log"):
        async with one.lock(name, timeout=600):
            pass

    assert holders(one) == holders(one, "log") == []
    assert await next_owner(one) != await next_owner(one)
