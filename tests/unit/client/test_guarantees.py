"""What the client may conclude from a response: edge cases that need virtual time.

The conformance suite checks the same rules end to end, for every client.
"""

import asyncio
import dataclasses
import logging
from math import inf, nan
from typing import ClassVar

import pytest

from gorilla.client import (
    AlreadyHeld,
    Deadlock,
    InvalidRequest,
    LockLost,
    LossReason,
    ModeConflict,
    OutcomeUnknown,
    Unavailable,
    UnexpectedAnswer,
)
from gorilla.client.calls import cluster, groups, locks, sessions
from gorilla.client.core.ports import HttpResponse
from gorilla.wire.lock_requests import AcquireAllBody, AcquireBody
from tests.support.api.direct import ask, request_json
from tests.support.client.memory import Fate, MemoryClient, client, force, holders
from tests.support.service.node import on_virtual_time


def always(fate):
    return lambda _call: fate


def left_s(held):
    return 0.0 if held.lost else held.remaining()


async def set_policy(one, prefix, **rules):
    await request_json(one.io.node, "PUT", f"policies?prefix={prefix}", **rules)


async def is_done(one, lock):
    return bool((await request_json(one.io.node, "GET", f"runs/{lock}"))["done"])


async def watch(one, held, lock, seconds):
    """Fail as soon as the client relies on a lock that the cluster has freed."""
    for _ in range(seconds * 10):
        await asyncio.sleep(0.1)
        assert (await one._requester.value(locks.show(lock))).held or left_s(held) == 0


# Grants


@pytest.mark.parametrize("lifetime_s", [6, 31])
@pytest.mark.parametrize("names", [["db"], ["other", "db"]])
@on_virtual_time
async def test_a_lock_in_a_session_expires_at_the_maximum_lifetime_set_by_its_policy(
    lifetime_s, names
):
    one, losses = client(), []
    await set_policy(one, "db", maxLifetime=lifetime_s)
    async with one.session(ttl=15) as session:
        held = await session.locks(names, on_lost=losses.append).acquire()

        await watch(one, held, "db", lifetime_s - 1)
        held.check()
        await watch(one, held, "db", 2)

        assert [loss.reason for loss in losses] == [LossReason.EXPIRED]


@on_virtual_time
async def test_lock_group_granted_after_a_wait_in_a_session_expires_with_its_shortest_lease():
    one = client()
    await set_policy(one, "db", maxLifetime=16)
    await request_json(one.io.node, "POST", "locks/db", owner="rival", timeout=9)
    async with one.session(ttl=15) as session:
        held = await session.locks(["other", "db"], wait=60).acquire()

        await watch(one, held, "db", 20)

        assert held.lost is not None


@on_virtual_time
async def test_closing_a_session_does_not_call_on_lost_for_its_locks():
    one, losses = client(), []
    async with one.session(ttl=15) as session:
        held = await session.lock("db", on_lost=losses.append).acquire()
    await asyncio.sleep(30)

    assert held.lost is not None
    assert losses == []


@on_virtual_time
async def test_releasing_a_session_lock_that_is_presumed_lost_still_frees_it():
    one = client()
    async with one.session(ttl=15) as session:
        held = await session.lock("db").acquire()
        one.io.fate = lambda call: Fate.SERVED if call.method == "PUT" else Fate.SILENT
        await asyncio.sleep(20)
        for _ in range(2):
            with pytest.raises(LockLost):
                await held.release()
            one.io.fate = always(Fate.SERVED)

        assert holders(one) == []


@pytest.mark.parametrize("extend", [True, False])
@on_virtual_time
async def test_max_lifetime_ends_a_lock_in_a_session(extend):
    one = client()
    async with one.session(ttl=3) as session:
        held = await session.lock("db", max_lifetime=10, extend=extend).acquire()
        await watch(one, held, "db", 9)
        held.check()
        await watch(one, held, "db", 2)

        assert held.lost is not None
        assert not (await request_json(one.io.node, "GET", "locks/db"))["held"]


@pytest.mark.parametrize("cause", ["max_lifetime", "extend"])
@on_virtual_time
async def test_group_lease_is_capped_by_the_shortest_timeout_that_a_policy_allows(cause):
    one = client()
    await set_policy(one, "db", maxTimeout=4)
    lifetime_s = 100 if cause == "max_lifetime" else None
    held = await one.locks(["other", "db"], timeout=120, max_lifetime=lifetime_s).acquire()
    if cause == "extend":
        await held.extend(30)

    await watch(one, held, "db", 20)

    assert 0 < held.remaining() <= 4
    await held.release()


@pytest.mark.parametrize("in_session", [False, True])
@on_virtual_time
async def test_block_whose_group_lost_a_lock_raises_and_does_not_record_its_label(in_session):
    one = client()
    async with one.session(ttl=60) as session:
        options = {"session": session} if in_session else {"timeout": 60}
        with pytest.raises(LockLost):
            async with one.locks(["a", "b"], once_for="today", **options):
                await force(one, "b")

        assert holders(one, "a") == []
        assert not await is_done(one, "a")


@on_virtual_time
async def test_extending_by_an_infinite_timeout_is_refused_and_the_lock_stays_held():
    async with client().lock("db", timeout=30) as held:
        with pytest.raises(InvalidRequest):
            await held.extend(inf)
        await asyncio.sleep(100)

        held.check()


# Releases


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.LOST, Fate.UNANSWERED])
@pytest.mark.parametrize("names", [["db"], ["db", "other"]])
@on_virtual_time
async def test_a_failed_release_can_be_repeated(fate, names):
    one = client()
    held = await one.locks(names, timeout=120, once_for="today").acquire()
    one.io.fate = lambda call: fate if call.method == "DELETE" else Fate.SERVED
    for _ in range(2):
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await held.release(outcome="succeeded")
    one.io.fate = always(Fate.SERVED)

    await held.release()

    assert holders(one) == []
    assert await is_done(one, "db")
    sent = len(one.io.sent)
    await held.release()
    assert len(one.io.sent) == sent


@on_virtual_time
async def test_a_failed_release_can_be_repeated_through_the_lock_object():
    one = client()
    lock = one.lock("db", timeout=120)
    await lock.acquire()
    one.io.fate = always(Fate.NOT_SENT)
    with pytest.raises(Unavailable):
        await lock.release()
    one.io.fate = always(Fate.SERVED)

    await lock.release()

    assert holders(one) == []


@on_virtual_time
async def test_retrying_a_release_after_the_lease_expired_raises_lock_lost_each_time():
    one = client()
    held = await one.lock("db", timeout=10).acquire()
    one.io.fate = always(Fate.NOT_SENT)
    with pytest.raises(Unavailable):
        await held.release()
    await asyncio.sleep(20)
    one.io.fate = always(Fate.SERVED)

    for _ in range(2):
        with pytest.raises(LockLost):
            await held.release()


# Undo


@pytest.mark.parametrize("shared_by", ["owner", "session"])
@on_virtual_time
async def test_a_cancelled_acquire_does_not_release_another_programs_hold(shared_by):
    one = client()
    async with one.session(ttl=60, owner="job") as session:
        if shared_by == "owner":
            theirs, lock = {"timeout": 60}, one.lock("db", owner="job", timeout=60)
        else:
            theirs, lock = {"session": session.id}, session.lock("db")
        await request_json(one.io.node, "POST", "locks/db", owner="job", **theirs)
        one.io.fate = always(Fate.SLOW)
        acquiring = asyncio.ensure_future(lock.acquire())
        await asyncio.sleep(1)
        one.io.fate = always(Fate.SERVED)

        acquiring.cancel()
        await asyncio.sleep(5)

        assert holders(one) == ["job"]


@on_virtual_time
async def test_cancelling_a_reacquire_does_not_release_the_owners_existing_hold():
    one = client()
    await request_json(one.io.node, "POST", "locks/db", owner="job", timeout=30)
    one.io.fate = always(Fate.SLOW)
    acquiring = asyncio.ensure_future(one.lock("db", owner="job", timeout=30).acquire())
    await asyncio.sleep(6)
    assert [call.method for call in one.io.sent] == ["POST", "PUT"]
    one.io.fate = always(Fate.SERVED)

    assert acquiring.cancel()
    await asyncio.sleep(5)

    assert holders(one) == ["job"]


@on_virtual_time
async def test_a_mode_conflict_does_not_release_another_programs_hold_in_the_session():
    one = client()
    async with one.session(ttl=60) as session:
        await request_json(one.io.node, "POST", "locks/db", owner=session.owner, session=session.id)

        with pytest.raises(ModeConflict):
            await session.locks(["db", "other"]).acquire()

        assert holders(one) == [session.owner]


async def start_rival_wait(one, owner):
    """Make a rival hold ``b`` and wait for ``a``, which ``owner`` holds."""
    await request_json(one.io.node, "POST", "locks/b", owner="rival", timeout=20)
    assert holders(one, "a") == [owner]
    body = {"owner": "rival", "timeout": 20, "wait": 100}
    waiting = asyncio.ensure_future(ask(one.io.node, "POST", "locks/a", **body))
    await asyncio.sleep(0.1)
    return waiting


@pytest.mark.parametrize("options", [{}, {"mode": "exclusive", "once_for": "today"}])
@pytest.mark.parametrize("cause", ["unheard grant", "failed release"])
@on_virtual_time
async def test_lock_left_held_by_a_failed_release_or_acquire_causes_no_deadlock(cause, options):
    one = client()
    lock = one.lock("a", timeout=600, wait=0, **options)
    held = await lock.acquire() if cause == "failed release" else None
    one.io.fate = always(Fate.NOT_SENT if held else Fate.UNANSWERED)
    with pytest.raises((Unavailable, OutcomeUnknown)):
        await (held.release() if held else lock.acquire())
    one.io.fate = always(Fate.SERVED)
    rival = await start_rival_wait(one, one._registry.owners.current())

    async with one.lock("b", timeout=30, wait=60):
        assert (await rival).status == 200


@pytest.mark.parametrize("options", [{}, {"once_for": "today"}])
@on_virtual_time
async def test_a_real_deadlock_is_reported_and_releases_nothing(options):
    one = client()
    async with one.lock("a", timeout=600, **options) as held:
        rival = await start_rival_wait(one, held.owner)

        with pytest.raises(Deadlock):
            await one.lock("b", timeout=30, wait=60).acquire()

        assert holders(one, "a") == [held.owner]
    await rival


@on_virtual_time
async def test_deadlock_error_does_not_release_a_session_lock_whose_handle_was_discarded():
    one = client()
    async with one.session(ttl=60) as session:
        await session.lock("a").acquire()
        secret = session._hold.secret
        await request_json(one.io.node, "POST", "locks/b", owner="rival", timeout=20)
        body = {"owner": "rival", "timeout": 20, "wait": 100}
        rival = asyncio.ensure_future(ask(one.io.node, "POST", "locks/a", **body))
        await asyncio.sleep(0.1)

        with pytest.raises(Deadlock):
            await session.lock("b", wait=60).acquire()

        assert len((await request_json(one.io.node, "GET", f"sessions/{secret}"))["locks"]) == 1
    await rival


@on_virtual_time
async def test_deadlock_error_does_not_release_another_programs_lock_with_the_same_owner():
    one = client()
    owner = one._registry.owners.current()
    await request_json(one.io.node, "POST", "locks/a", owner=owner, timeout=600)
    rival = await start_rival_wait(one, owner)

    with pytest.raises(Deadlock):
        await one.lock("b", timeout=30, wait=60).acquire()

    assert holders(one, "a") == [owner]
    await rival


@on_virtual_time
async def test_plain_acquire_does_not_inherit_the_job_label_of_a_grant_whose_response_was_lost():
    one = client()
    one.io.fate = always(Fate.UNANSWERED)
    with pytest.raises(OutcomeUnknown):
        await one.lock("db", timeout=600, wait=0, once_for="today").acquire()
    one.io.fate = always(Fate.SERVED)

    held = await one.lock("db", timeout=30).acquire()
    await held.release(outcome="succeeded")

    assert not await is_done(one, "db")


# Waits


@pytest.mark.parametrize("in_session", [False, True])
@on_virtual_time
async def test_a_wait_survives_an_outage_that_begins_just_as_the_lock_becomes_free(
    in_session, caplog
):
    one = client()
    first = await request_json(one.io.node, "POST", "locks/db", owner="rival", timeout=35)
    began_s = one.io.now_s()
    one.io.fate = lambda _: Fate.NOT_SENT if 34.9 < one.io.now_s() - began_s < 48 else Fate.SERVED
    async with one.session(ttl=30) as session:
        options = {"session": session} if in_session else {"timeout": 30}

        async with one.lock("db", wait=None, **options) as held:
            assert held.fencing_token == first["fencingToken"] + 1

    assert not any("already held" in message for message in caplog.messages)


@pytest.mark.parametrize("options", [{"wait": 6 * 3_600}, {"once_for": "today"}])
@on_virtual_time
async def test_a_wait_outlasts_an_outage_and_warns_once_a_minute(options, caplog):
    one = client()
    one.io.fate = always(Fate.NOT_SENT)
    acquiring = asyncio.ensure_future(one.lock("db", timeout=30, **options).acquire())
    with caplog.at_level(logging.WARNING, "gorilla.client"):
        await asyncio.sleep(10)
        assert len(caplog.records) == 1
        await asyncio.sleep(3_600)
    one.io.fate = always(Fate.SERVED)

    await (await acquiring).release()

    assert 55 <= len(caplog.records) <= 61
    assert "refused" in caplog.records[0].getMessage()


@on_virtual_time
async def test_wait_that_times_out_in_an_outage_raises_outcome_unknown_after_a_lost_response():
    one = client()
    fates = iter([Fate.UNANSWERED])
    one.io.fate = lambda _call: next(fates, Fate.NOT_SENT)
    began_s = one.io.now_s()

    with pytest.raises(OutcomeUnknown):
        await one.lock("db", timeout=3_600, wait=600).acquire()

    assert 595 < one.io.now_s() - began_s <= 616


@on_virtual_time
async def test_snapshot_call_gives_up_at_its_deadline_during_an_outage():
    one = client(deadline_s=2)
    one.io.fate = always(Fate.NOT_SENT)
    began_s = one.io.now_s()

    with pytest.raises(Unavailable):
        await one._requester.value(cluster.take_snapshot())

    assert one.io.now_s() - began_s <= 2


@on_virtual_time
async def test_lock_any_gets_a_lock_released_by_another_task_of_the_same_session():
    one = client()
    await request_json(one.io.node, "POST", "locks/gpu1", owner="elsewhere", timeout=600)
    async with one.session(ttl=30) as session:
        first = await session.lock_any(["gpu0", "gpu1"]).acquire()
        second = asyncio.ensure_future(session.lock_any(["gpu0", "gpu1"], wait=60).acquire())
        await asyncio.sleep(10)

        await first.release()

        assert (await asyncio.wait_for(second, 2)).resource == "gpu0"


@pytest.mark.parametrize("secret", ["token", "group"])
@on_virtual_time
async def test_waiting_for_a_lock_whose_token_is_in_the_environment_raises_already_held(
    secret, monkeypatch
):
    one = client()
    body = {"resources": ["db", "other"], "owner": "pipeline", "timeout": 600}
    group = await request_json(one.io.node, "POST", "locks", **body)
    monkeypatch.setenv("GORILLA_LOCK_TOKEN", {**group, **group["locks"][0]}[secret])
    await request_json(one.io.node, "POST", "locks/foreign", owner="rival", timeout=5)

    with pytest.raises(AlreadyHeld, match="'pipeline'"):
        await one.lock("db", timeout=30, wait=None).acquire()
    async with one.lock_any(["db", "foreign"], timeout=30, wait=None) as held:
        assert held.resource == "foreign"


# Responses


def respond_with(one: MemoryClient, response: HttpResponse):
    async def send(*_arguments):
        await asyncio.sleep(0.01)
        return response

    one.io.send = send


@pytest.mark.parametrize("status", [200, 204])
@on_virtual_time
async def test_empty_success_response_from_a_foreign_server_does_not_confirm_a_release(status):
    one = client()
    held = await one.lock("db", timeout=30).acquire()
    respond_with(one, HttpResponse(status, {}, b""))

    with pytest.raises(OutcomeUnknown, match="does not come from Gorilla"):
        await held.release()


@on_virtual_time
async def test_response_to_another_request_is_not_accepted_as_a_grant_or_extension():
    one = client()
    send = one.io.send
    theirs = AcquireBody(owner="rival", timeout=600)
    mine = AcquireBody(owner="me", timeout=600)
    pair = AcquireAllBody(resources=("a", "b"), owner="me", timeout=600)
    session = (await one._requester.value(sessions.open("me", 600))).id
    for cached, request in [
        (locks.acquire("db", theirs), locks.acquire("db", mine)),
        (locks.acquire("c", mine), locks.acquire("d", mine)),
        (locks.acquire("c", mine), locks.extend("d", "token", 600)),
        (groups.acquire(pair), groups.acquire(AcquireAllBody(resources=("a", "e"), owner="me"))),
        (sessions.send_heartbeat(session), sessions.send_heartbeat("another")),
    ]:
        response = await send("", cached, 1)
        assert response.status == 200
        respond_with(one, response)

        with pytest.raises(OutcomeUnknown, match="response to another request"):
            await one._requester.value(request)


@on_virtual_time
async def test_redirect_error_shows_the_location_without_the_lock_token():
    one = client()
    held = await one.lock("db", timeout=30).acquire()
    location = f"https://locks.example/api/v1/locks/db/{held.token}?failed=true"
    respond_with(one, HttpResponse(301, {"location": location}, b""))

    with pytest.raises(UnexpectedAnswer, match=r"https://locks\.example/api/v1/locks/db/…\?failed"):
        await held.release()


# Values


@dataclasses.dataclass
class Score:
    best: float


@pytest.mark.parametrize(
    "value", [nan, {"best": inf}, [[-inf]], Score(nan), b"\xff", {"seen": {1, 2}}, (bytearray(),)]
)
@on_virtual_time
async def test_a_value_that_json_cannot_hold_is_refused_before_any_request(value):
    one = client()
    async with one.lock("db", timeout=30) as held:
        sent = len(one.io.sent)
        for name, refused in [
            ("checkpoint", lambda: held.save_checkpoint(value)),
            ("checkpoint", lambda: held.release(checkpoint=value)),
            ("metadata", lambda: one.lock("other", timeout=30, metadata=value).acquire()),
            ("metadata", lambda: one.session(30, metadata=value).open()),
        ]:
            with pytest.raises((TypeError, ValueError), match=f"^{name}: JSON has no"):
                await refused()

        assert len(one.io.sent) == sent


@on_virtual_time
async def test_dataclass_class_variables_are_not_serialized():
    @dataclasses.dataclass
    class Progress:
        KINDS: ClassVar[frozenset] = frozenset({"a"})
        page: int

    async with client().lock("db", timeout=30) as held:
        await held.save_checkpoint(Progress(1))

        assert held.checkpoint == {"page": 1}
