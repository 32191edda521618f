"""A lock passes from one task of a client to another task with the same owner or session.

The cluster can't tell the two apart, and returns the first lease for as long as that exists.
"""

import asyncio
from functools import partial
from typing import Any

import pytest

from gorilla.client.calls import Call
from gorilla.client.core import cleanup
from gorilla.client.errors import AlreadyDone, LockLost
from tests.support.client.memory import Fate, MemoryClient, client, holders
from tests.support.service.node import on_virtual_time

SHARING = pytest.mark.parametrize("sharing", ["owner", "session"])


async def lock_maker(one: MemoryClient, sharing: str) -> Any:
    scope = one if sharing == "owner" else await one.session(ttl=600).open()
    owner = {"owner": "anna"} if sharing == "owner" else {}

    def make(names: list[str], **options: Any) -> Any:
        build = partial(scope.locks, names) if names[1:] else partial(scope.lock, *names)
        return build(timeout=30, wait=20, **owner, **options)

    return make


def delay_next_release(one: MemoryClient, seconds: float) -> None:
    """Keep the next release from the node for a while; all other requests pass."""
    until_s, keys = one.io.now_s() + seconds, []

    def fate(call: Call[Any]) -> Fate:
        if call.method == "DELETE" and not keys:
            keys.append(call.key)
        return Fate.NOT_SENT if call.key in keys and one.io.now_s() < until_s else Fate.SERVED

    one.io.fate = fate


@SHARING
@pytest.mark.parametrize("second_names", [["db"], ["db", "log"], ["log", "mail"]], ids="+".join)
@on_virtual_time
async def test_next_task_waits_for_a_release_that_is_in_flight(sharing, second_names):
    one = client()
    make = await lock_maker(one, sharing)
    first = await make(["db", "log"] if second_names[1:] else ["db"]).acquire()
    number = first.fencing_token
    waiting = asyncio.ensure_future(make(second_names).acquire())
    delay_next_release(one, 1)

    releasing = asyncio.ensure_future(first.release())
    await asyncio.sleep(0.1)
    await first.release()  # a second call must not end the first call's claim
    await releasing

    second = await waiting
    assert (await second.status()).fencing_token > number
    await one.close()


@SHARING
@on_virtual_time
async def test_next_task_does_not_discard_a_success_that_is_in_flight(sharing):
    one = client()
    lock = (await lock_maker(one, sharing))(["db"], once_for="today", reuse=True)
    async with lock:
        waiting = asyncio.ensure_future(lock.acquire())
        delay_next_release(one, 1)

    with pytest.raises(AlreadyDone):
        await waiting
    await one.close()


@SHARING
@pytest.mark.parametrize("names", [["db"], ["db", "log"]], ids="+".join)
@pytest.mark.parametrize("is_lost", [False, True])
@on_virtual_time
async def test_late_release_spares_the_next_hold_after_many_other_locks(
    sharing, names, is_lost, monkeypatch
):
    monkeypatch.setattr(cleanup, "ENDED_HOLDS_MAX", 1)
    one = client()
    make = await lock_maker(one, sharing)
    first = await make(names, extend=False).acquire()
    for number in range(3):
        async with one.lock(f"other/{number}", timeout=30):
            pass
    if is_lost:
        one.io.clock_skew_s += 31  # the client's count ends before the cluster's
    delay_next_release(one, 0.5)

    released, second = await asyncio.gather(
        first.release(), make(names).acquire(), return_exceptions=True
    )

    assert holders(one) == [second.owner]
    await second.status()
    assert isinstance(released, LockLost) == is_lost
    await one.close()
