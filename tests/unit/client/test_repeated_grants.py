"""A grant that is not new gets a new secret before its work starts; on virtual time."""

import asyncio
from typing import Any

import pytest
from msgspec import json

from gorilla.client.core.ports import HttpResponse
from gorilla.client.errors import LockLost, OutcomeUnknown, Unavailable
from tests.support.api.direct import ask, request_json
from tests.support.client.memory import Fate, MemoryClient, client, holders
from tests.support.service.node import on_virtual_time

JOB = {"owner": "job", "timeout": 30, "reuse": True}


def make_lock(one: MemoryClient, names: str, **options: Any) -> Any:
    """Return a lock for ``db``, a group for ``db+log``, and any one for ``db|log``."""
    if "+" in names:
        return one.locks(names.split("+"), **options)
    if "|" in names:
        return one.lock_any(names.split("|"), **options)
    return one.lock(names, **options)


async def delay_release(one: MemoryClient, held: Any) -> Any:
    """Return the release of a hold, which has not reached the node."""
    one.io.fate = lambda call: Fate.LOST if call.method == "DELETE" else Fate.SERVED
    with pytest.raises(OutcomeUnknown):
        await held.release()
    return one.io.sent[-1]


def omit_repeated(one: MemoryClient) -> None:
    """Make the node respond like a release that does not say whether a grant is new."""
    send = one.io.send

    async def send_to_old_node(*arguments: Any) -> HttpResponse:
        response = await send(*arguments)
        if not response.body:
            return response
        fields = json.decode(response.body)
        fields.pop("repeated", None)
        return HttpResponse(response.status, response.headers, json.encode(fields))

    one.io.send = send_to_old_node


@pytest.mark.parametrize(
    ("first", "second", "options"),
    [
        ("db", "db", {}),
        ("db", "log|db", {}),
        ("log+db", "log+db", {}),
        ("log+db", "db", {}),
        ("db", "db", {"mode": "shared"}),
        ("db", "db", {"limit": 2}),
        ("db", "db", {"once_for": "today"}),
        ("db", "db", {"timeout": 5}),
    ],
)
@pytest.mark.parametrize("is_old_node", [False, True])
@on_virtual_time
async def test_late_release_of_another_client_spares_the_hold(first, second, options, is_old_node):
    one = client()
    other = MemoryClient(one.io.node)
    if is_old_node:
        omit_repeated(other)
    earlier = await make_lock(one, first, **JOB | options | {"timeout": 30}).acquire()
    late = await delay_release(one, earlier)

    async with make_lock(other, second, **JOB | options) as held:
        has_rest_of_group = (first, second) == ("log+db", "db")
        assert (await one.io._serve(late)).status == (204 if has_rest_of_group else 404)

        assert holders(one) == ["job"]
        assert held.label == options.get("once_for")
    assert holders(one) == []


@pytest.mark.parametrize("rules", [{}, {"maxLifetime": 100}, {"maxTimeout": 4}])
@pytest.mark.parametrize("names", ["db", "log+db"])
@on_virtual_time
async def test_late_release_spares_a_lock_that_lasts_as_long_as_its_session(rules, names):
    one = client()
    if rules:
        await request_json(one.io.node, "PUT", "policies?prefix=db", **rules)
    async with one.session(ttl=15) as session:
        body = {"owner": session.owner, "session": session.id, "resources": names.split("+")}
        group = await request_json(one.io.node, "POST", "locks", **body)

        async with make_lock(session, names, reuse=True):
            assert (await ask(one.io.node, "DELETE", f"groups/{group['group']}")).status == 404
            await asyncio.sleep(3 if "maxTimeout" in rules else 60)

            assert holders(one) == [session.owner]


@on_virtual_time
async def test_repeated_grant_has_its_checkpoint():
    one = client()
    earlier = await one.lock("db", **JOB).acquire()
    await earlier.save_checkpoint(7)
    await delay_release(one, earlier)

    async with MemoryClient(one.io.node).lock("db", **JOB) as held:
        assert held.checkpoint == 7


@on_virtual_time
async def test_repeated_release_of_a_replaced_hold_is_no_success():
    one = client()
    lock = one.lock("db", once_for="today", **JOB)
    first = await lock.acquire()
    await delay_release(one, first)
    one.io.fate = lambda _call: Fate.SERVED

    async with lock:
        with pytest.raises(LockLost):
            await first.release(outcome="succeeded")


@on_virtual_time
async def test_new_grant_costs_no_extension():
    one = client()
    async with one.lock("db", **JOB):
        pass

    assert [call.method for call in one.io.sent] == ["POST", "DELETE"]


@on_virtual_time
async def test_lock_is_requested_again_if_the_release_overtakes_the_extension():
    one = client()
    other = MemoryClient(one.io.node)
    late = await delay_release(one, await one.lock("db", **JOB).acquire())
    send = other.io.send

    async def send_after_release(endpoint: str, call: Any, timeout_s: float) -> HttpResponse:
        if call.method == "PUT":
            await one.io._serve(late)
        return await send(endpoint, call, timeout_s)

    other.io.send = send_after_release

    async with other.lock("db", **JOB) as held:
        assert held.fencing_token == 2


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.UNANSWERED])
@on_virtual_time
async def test_no_work_starts_until_the_new_secret_is_confirmed(fate):
    one = client()
    await request_json(one.io.node, "POST", "locks/db", owner="job", timeout=600)
    one.io.fate = lambda call: fate if call.method == "PUT" else Fate.SERVED

    with pytest.raises(OutcomeUnknown, match="was granted"):
        await one.lock("db", **JOB).acquire()

    waiting = asyncio.ensure_future(one.lock("db", wait=100, **JOB).acquire())
    await asyncio.sleep(40)
    assert not waiting.done()
    one.io.fate = lambda _call: Fate.SERVED
    held = await waiting
    assert held.fencing_token == 1
    await held.release()


@on_virtual_time
async def test_acquire_that_renewed_a_leftover_and_cannot_release_it_has_an_unknown_outcome():
    one = client()
    held = await one.lock("db", timeout=600).acquire()
    one.io.fate = lambda call: Fate.NOT_SENT if call.method == "DELETE" else Fate.SERVED
    with pytest.raises(Unavailable):
        await held.release()

    with pytest.raises(OutcomeUnknown, match="could not be released"):
        await one.lock("db", timeout=600).acquire()

    one.io.fate = lambda _call: Fate.SERVED
    async with one.lock("db", timeout=600) as again:
        assert again.fencing_token > 1


@on_virtual_time
async def test_program_that_shares_a_hold_on_purpose_takes_over_its_secret():
    one = client()
    other = MemoryClient(one.io.node)
    first = await one.lock("db", **JOB).acquire()

    async with other.lock("db", **JOB) as second:
        assert second.fencing_token == first.fencing_token
        with pytest.raises(LockLost):
            await first.release()
        assert holders(one) == ["job"]


@on_virtual_time
async def test_ended_hold_gets_a_new_fencing_token_after_many_other_holds(monkeypatch):
    monkeypatch.setattr("gorilla.client.core.cleanup.ENDED_HOLDS_MAX", 3)
    one = client()
    held = await one.lock("db", **JOB).acquire()
    one.io.fate = lambda _call: Fate.NOT_SENT
    with pytest.raises(Unavailable):
        await held.release()
    one.io.fate = lambda _call: Fate.SERVED
    del held
    for number in range(20):
        async with one.lock(f"other/{number}", timeout=30):
            pass

    async with one.lock("db", **JOB) as again:
        assert again.fencing_token > 1


@pytest.mark.parametrize("names", ["db", "log+db", "log|db"])
@on_virtual_time
async def test_grant_without_the_repeated_field_is_new_only_for_a_name_that_was_just_drawn(names):
    program = client()
    omit_repeated(program)

    async with make_lock(program, names, timeout=30):
        assert [call.method for call in program.io.sent] == ["POST"]
        async with program.lock("inner", timeout=30):
            assert [call.method for call in program.io.sent] == ["POST", "POST", "PUT"]
