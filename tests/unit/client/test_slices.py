"""Long waits as long polls: each request's fields, the total duration, and older nodes."""

import asyncio
import random
from typing import Any

import msgspec
import pytest

from gorilla.client import errors
from gorilla.client._sync.keeper import ThreadLeaseKeeper
from gorilla.client.calls import Call, groups, locks
from gorilla.client.core.acquire import LockAcquirer, PendingAcquisition
from gorilla.client.core.cleanup import CleanupRunner
from gorilla.client.core.lock import parse_options
from gorilla.client.core.owners import ActiveHoldRegistry, OwnerNameGenerator
from gorilla.client.core.ports import HttpResponse, ResponseLost, run_now
from gorilla.client.core.retry import OMIT_KEEP_PLACE_FIELD_FOR_S, EndpointSelector, Requester
from gorilla.client.core.wait import WAIT_END_TOLERANCE_S, acquire_by_long_polls
from gorilla.client.settings import ClientSettings
from gorilla.wire.bodies import LockBody
from gorilla.wire.lock_requests import AcquireAllBody, AcquireBody
from gorilla.wire.problems import ProblemCode as Code
from tests.support.client.memory import Fate, MemoryClient, holders
from tests.support.client.scripted import ScriptedIo, Step, lost, ok, problem, refused
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, on_virtual_time, turns

LOCK = (
    b'{"id":7,"owner":"o","resource":"a","token":"t","timeout":30,"metadata":[],"createdAt":'
    b'"2025-05-04T10:11:12","updatedAt":"2025-05-04T10:11:12","expireAt":"2025-05-04T10:11:42",'
    b'"fencingToken":7,"repeated":false}'
)
NODES = ("http://a:4000", "http://b:4000")
WAIT_TIMEOUT_RESPONSE = problem(Code.WAIT_TIMEOUT, waited=4)
UNKNOWN_FIELD = problem(
    Code.INVALID_REQUEST, errors=[{"field": "keepPlace", "message": "is not a known field"}]
)


def make_requester(io: ScriptedIo, **settings: float) -> Requester:
    known = ClientSettings(endpoints=NODES, **settings)
    return Requester(io, EndpointSelector(NODES, random.Random(7)), known)


def acquire_as_lock(
    io: ScriptedIo, wait_s: float | None, owner: str | None = None, **more: float
) -> None:
    acquire(make_requester(io, **more), owner or "o", wait=wait_s, owner=owner)


def acquire(requester: Requester, holder: str, **options: Any) -> None:
    spec, _, _ = parse_options(("a",), {"timeout": 30, **options})
    registry = ActiveHoldRegistry(
        OwnerNameGenerator("test"), ThreadLeaseKeeper(requester), CleanupRunner()
    )
    run_now(LockAcquirer(PendingAcquisition(requester, registry), spec, holder, "").acquire())


def acquire_as_plain_call(
    io: ScriptedIo, wait_s: float, key: str | None = None, **more: Any
) -> LockBody:
    body = AcquireBody(owner="o", timeout=30, wait=wait_s, **more)
    return run_now(
        acquire_by_long_polls(make_requester(io), lambda b, k: locks.acquire("a", b, k), body, key)
    )


def sent_waits(io: ScriptedIo) -> list[tuple[float, float]]:
    """Return ``wait`` and ``keepPlace`` of each acquire request."""
    bodies = [
        msgspec.json.decode(one.call.body) for one in io.attempts if one.call.method == "POST"
    ]
    return [(body.get("wait", 0), body.get("keepPlace", 0)) for body in bodies]


@pytest.mark.parametrize("ask", [acquire_as_lock, acquire_as_plain_call])
def test_long_wait_is_split_into_long_polls_that_add_up_to_the_wait(ask):
    io = ScriptedIo(
        [
            Step(WAIT_TIMEOUT_RESPONSE, 4.0),
            Step(WAIT_TIMEOUT_RESPONSE, 4.0),
            Step(WAIT_TIMEOUT_RESPONSE, 2.0),
        ]
    )

    with pytest.raises(errors.WaitTimeout):
        ask(io, 10.0)

    assert sent_waits(io) == [(4.0, 5), (4.0, 5), (2.0, 0)]
    assert io.now_s() == 1_010.0
    assert len({one.call.key for one in io.attempts}) == 3
    assert [one.timeout_s for one in io.attempts] == [7.0, 7.0, 8.0]


@pytest.mark.parametrize("ask", [acquire_as_lock, acquire_as_plain_call])
def test_short_wait_is_one_request_without_keep_place(ask):
    io = ScriptedIo([ok(LOCK)])

    ask(io, 4.0)

    assert sent_waits(io) == [(4.0, 0)]


def test_acquire_without_a_wait_omits_wait_and_keep_place():
    io = ScriptedIo([ok(LOCK)])

    acquire_as_lock(io, 0.0)
    acquire_as_plain_call(io, 0.0)

    assert [msgspec.json.decode(one.call.body) for one in io.attempts] == [
        {"owner": "o", "timeout": 30},
        {"owner": "o", "timeout": 30},
    ]


def test_unlimited_wait_repeats_long_polls_until_granted():
    io = ScriptedIo([Step(WAIT_TIMEOUT_RESPONSE, 4.0)] * 100 + [ok(LOCK)])

    acquire_as_lock(io, None)

    assert set(sent_waits(io)) == {(4.0, 5)}


def test_long_poll_length_is_configurable():
    io = ScriptedIo([Step(WAIT_TIMEOUT_RESPONSE, 1.0), ok(LOCK)])

    acquire_as_lock(io, 3.0, wait_slice_s=1.0)

    assert sent_waits(io) == [(1.0, 5), (1.0, 5)]
    assert ClientSettings.from_environment({"GORILLA_WAIT_SLICE": "20"}).wait_slice_s == 20
    with pytest.raises(ValueError, match="wait_slice_s"):
        ClientSettings(wait_slice_s=0)


@pytest.mark.parametrize(
    ("position", "poll_s", "timeout_s"), [(24, 4, 7), (25, 5, 11), (500, 24, 30), (10_000, 45, 51)]
)
def test_long_polls_grow_with_the_place_in_the_queue(position: int, poll_s: int, timeout_s: int):
    deep = problem(Code.WAIT_TIMEOUT, place={"position": position, "keptFor": 5})
    first = problem(Code.WAIT_TIMEOUT, place={"position": 1, "keptFor": 5})
    io = ScriptedIo([Step(deep, 4.0), Step(first, poll_s), ok(LOCK)])

    acquire_as_lock(io, None)

    assert sent_waits(io) == [(4, 5), (poll_s, 5), (4, 5)]
    assert io.attempts[1].timeout_s == timeout_s


def test_polls_that_lose_their_place_have_the_maximum_length():
    # So it is without a key where reuse is off; short polls would never reach the front.
    not_kept = problem(Code.WAIT_TIMEOUT, place={"position": 3})
    io = ScriptedIo([Step(not_kept, 4.0), ok(LOCK)])

    acquire_as_lock(io, None)

    assert sent_waits(io) == [(4, 5), (45, 5)]


def test_only_the_first_attempt_of_a_short_poll_has_a_shorter_timeout():
    io, brief = ScriptedIo([lost(), ok(LOCK)]), ScriptedIo([ok(LOCK)])

    acquire_as_lock(io, None)
    acquire_as_lock(brief, None, wait_slice_s=1.0)

    assert [one.timeout_s for one in io.attempts] == [7.0, 10.0]
    assert brief.attempts[0].timeout_s == 6.0, "a node may need 5 s to report that it did nothing"


def test_group_wait_is_split_into_long_polls_too():
    group = b'{"group":"g","locks":[' + LOCK + b"]}"
    io = ScriptedIo([Step(WAIT_TIMEOUT_RESPONSE, 4.0), ok(group)])
    body = AcquireAllBody(resources=("a",), owner="o", timeout=30, wait=7)

    given = run_now(acquire_by_long_polls(make_requester(io), groups.acquire, body, None))

    assert given.group == "g"
    assert sent_waits(io) == [(4.0, 5), (3.0, 0)]


def test_wait_is_not_split_if_the_caller_gives_a_key_or_keep_place():
    io = ScriptedIo([WAIT_TIMEOUT_RESPONSE])
    with pytest.raises(errors.WaitTimeout):
        acquire_as_plain_call(io, 100.0, key="mine")
    with pytest.raises(errors.WaitTimeout):
        acquire_as_plain_call(io, 100.0, keep_place=2)

    assert sent_waits(io) == [(100.0, 0), (100.0, 2)]


@pytest.mark.parametrize("ask", [acquire_as_lock, acquire_as_plain_call])
def test_waits_sent_to_an_older_node_omit_the_keep_place_field(ask):
    io = ScriptedIo(
        [
            UNKNOWN_FIELD,
            Step(WAIT_TIMEOUT_RESPONSE, 300.0),
            UNKNOWN_FIELD,
            Step(WAIT_TIMEOUT_RESPONSE, 99.0),
        ]
    )

    with pytest.raises(errors.WaitTimeout):
        ask(io, 399.0)

    waits = [(round(wait_s, 1), kept) for wait_s, kept in sent_waits(io)]
    assert waits == [(4.0, 5), (300.0, 0), (4.0, 5), (99.0, 0)]


def test_missing_support_for_keep_place_is_remembered_for_a_while():
    io = ScriptedIo([UNKNOWN_FIELD, ok(LOCK)])
    requester = make_requester(io)

    def ask() -> None:
        acquire(requester, "o", wait=100.0)

    ask()
    ask()
    io.pass_time(OMIT_KEEP_PLACE_FIELD_FOR_S)
    ask()

    assert [kept for _, kept in sent_waits(io)] == [5, 0, 0, 5]


def test_other_validation_errors_are_raised_without_a_retry():
    io = ScriptedIo([problem(Code.INVALID_REQUEST, errors=[{"field": "owner", "message": "no"}])])

    with pytest.raises(errors.InvalidRequest):
        acquire_as_lock(io, 100.0)

    assert len(io.attempts) == 1


def test_long_polls_shrink_to_the_wait_limit_of_the_cluster():
    io = ScriptedIo([Step(WAIT_TIMEOUT_RESPONSE, 2.0)] * 9 + [Step(WAIT_TIMEOUT_RESPONSE, 1.0)])

    with pytest.raises(errors.WaitTimeout):
        acquire_as_lock(io, 19.0)

    assert sent_waits(io)[0] == (4.0, 5)
    assert sent_waits(io)[1:] == [(2.0, 5)] * 8 + [(1.0, 0)]
    assert io.now_s() == 1_019.0


def test_long_polls_keep_their_configured_length_after_a_fallback_for_an_older_node():
    io = ScriptedIo(
        [
            UNKNOWN_FIELD,
            Step(WAIT_TIMEOUT_RESPONSE, 60.0),
            Step(WAIT_TIMEOUT_RESPONSE, 4.0),
            ok(LOCK),
        ]
    )

    acquire_as_lock(io, 600.0)

    assert [wait_s for wait_s, kept in sent_waits(io) if kept] == [4.0, 4.0, 4.0]


def test_immediate_wait_timeout_does_not_cause_a_flood_of_long_polls():
    io = ScriptedIo([WAIT_TIMEOUT_RESPONSE, Step(WAIT_TIMEOUT_RESPONSE, 1.0), ok(LOCK)])

    acquire_as_lock(io, 600.0)

    assert sent_waits(io) == [(4.0, 5), (1.0, 5), (1.0, 5)]


@pytest.mark.parametrize("ask", [acquire_as_lock, acquire_as_plain_call])
@pytest.mark.parametrize(("wait_s", "lost_s"), [(4.05, 0.0), (6.0, 1.95), (6.0, 5.0)])
def test_wait_that_elapses_during_a_long_poll_gives_up_its_reserved_queue_position(
    ask, wait_s: float, lost_s: float
):
    io = ScriptedIo(
        [Step(lost(), lost_s), Step(WAIT_TIMEOUT_RESPONSE, 4.0), Step(WAIT_TIMEOUT_RESPONSE, 0.05)]
    )

    with pytest.raises(errors.WaitTimeout):
        ask(io, wait_s)

    assert [kept for _, kept in sent_waits(io)] == [5, 5, 0]
    assert sent_waits(io)[-1][0] <= WAIT_END_TOLERANCE_S


def test_wait_replaced_by_a_delayed_earlier_long_poll_is_retried():
    replaced = problem(Code.WAIT_REPLACED)
    io = ScriptedIo([lost(), Step(WAIT_TIMEOUT_RESPONSE, 4.0), replaced, ok(LOCK)])

    acquire_as_lock(io, 200.0, owner="o")

    with pytest.raises(errors.WaitReplaced):
        acquire_as_lock(
            ScriptedIo([Step(WAIT_TIMEOUT_RESPONSE, 4.0), replaced]), 200.0, owner="bob"
        )


def test_long_wait_survives_an_outage():
    io = ScriptedIo([Step(WAIT_TIMEOUT_RESPONSE, 4.0), *[Step(refused(), 1.0)] * 70, ok(LOCK)])

    acquire_as_lock(io, 3_600.0)

    assert 1_074 < io.now_s() < 1_160


@pytest.mark.parametrize("ask", [acquire_as_lock, acquire_as_plain_call])
def test_wait_in_an_outage_fails_only_after_the_wait_time_and_within_one_more_deadline(ask):
    for wait_s in (20.0, 3_600.0):
        io = ScriptedIo([refused()])
        with pytest.raises(errors.Unavailable):
            ask(io, wait_s)
        assert wait_s < io.now_s() - 1_000.0 <= wait_s + 15.0


@on_virtual_time
async def test_queue_order_is_preserved_across_many_long_polls():
    node = Node()
    order: list[int] = []

    async def program(number: int) -> None:
        one = MemoryClient(node, wait_slice_s=1.0 + number / 7)
        async with one.lock("db", timeout=30, wait=600):
            order.append(number)
            await asyncio.sleep(20)

    running = []
    for number in range(6):
        running.append(asyncio.create_task(program(number)))
        await turns(20)
    await asyncio.gather(*running)

    assert order == list(range(6))


@pytest.mark.parametrize("after_s", [0.1, 3.9, 100.1])
@on_virtual_time
async def test_waiter_collects_the_grant_of_a_silent_node_from_another(after_s: float):
    node = Node()
    held = await request_lock(node.locks, lock="db", holder="ann", ttl_ms=1_000_000)
    one, silent = MemoryClient(node), []
    send = one.io.send

    async def withhold_grant(endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        until_s = node.loop.time() + timeout_s
        response = await send(endpoint, call, timeout_s)
        if response.status == 200 and not silent:
            silent.append(endpoint)
        if endpoint in silent:
            await asyncio.sleep(until_s - node.loop.time())
            raise ResponseLost("no response in time")
        return response

    one.io.send = withhold_grant
    waiting = asyncio.ensure_future(one.lock("db", timeout=30, wait=None).acquire())
    await asyncio.sleep(after_s)
    await node.locks.release("db", held.lease.secret)
    await asyncio.sleep(0.01)
    [claimed] = node.replica.table.holders("db")

    async with asyncio.timeout(7):
        collected = await waiting

    assert silent
    assert collected.fencing_token == claimed.fencing_token
    await collected.release()
    assert holders(one) == []


@on_virtual_time
async def test_many_waits_of_one_client_send_about_25_long_polls_a_second_at_most():
    node = Node()
    one = MemoryClient(node)
    for number in range(200):
        await request_lock(node.locks, lock=f"db{number}", holder="ann", ttl_ms=1_000_000)
    waits = [one.lock(f"db{number}", timeout=30, wait=36).acquire() for number in range(200)]
    ends = asyncio.gather(*waits, return_exceptions=True)
    await asyncio.sleep(10)
    one.io.sent.clear()
    await asyncio.sleep(24)
    polls = [call for call in one.io.sent if call.wait_s]

    assert {type(end) for end in await ends} == {errors.WaitTimeout}
    assert 0 < len(polls) <= 25 * 24


@on_virtual_time
async def test_a_long_wait_in_a_session_and_for_several_locks_keeps_its_place():
    node = Node()
    order: list[str] = []
    held = await request_lock(node.locks, lock="b", holder="ann", ttl_ms=1_000_000)

    async def several() -> None:
        one = MemoryClient(node)
        async with one.session(20) as session, session.locks(["a", "b"], wait=None):
            order.append("several")

    async def single() -> None:
        async with MemoryClient(node).lock("b", timeout=30, wait=1_000):
            order.append("single")

    running = [asyncio.create_task(several())]
    await turns(30)
    running.append(asyncio.create_task(single()))
    await asyncio.sleep(200)
    await node.locks.release("b", held.lease.secret)
    await asyncio.gather(*running)

    assert order == ["several", "single"]


@on_virtual_time
async def test_unsuccessful_wait_times_out_on_time_and_leaves_the_queue():
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=1_000_000)
    started_s = node.loop.time()

    with pytest.raises(errors.WaitTimeout) as caught:
        async with MemoryClient(node).lock("db", timeout=30, wait=100):
            pass

    assert node.loop.time() - started_s == pytest.approx(100, abs=0.1)
    assert caught.value.waited_s == pytest.approx(100, abs=0.1)
    assert caught.value.place.position == 1
    assert len(node.replica.table.waiters) == 0


@pytest.mark.parametrize(
    ("first_fate", "expected_s"),
    [(Fate.UNANSWERED, 2), (Fate.SILENT, 2 + 3 + 2)],
    ids=["a lost timeout is replayed at once", "a wait that reached no node is repeated once"],
)
@on_virtual_time
async def test_retried_wait_times_out_on_time(first_fate: Fate, expected_s: float):
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=1_000_000)
    client = MemoryClient(node, attempt_s=3)
    fates = iter([first_fate])
    client.io.fate = lambda _call: next(fates, Fate.SERVED)
    started_s = node.loop.time()

    with pytest.raises(errors.WaitTimeout):
        await client.lock("db", timeout=30, wait=2).acquire()

    assert node.loop.time() - started_s == pytest.approx(expected_s, abs=0.2)
    assert len(node.replica.table.waiters) == 0


@pytest.mark.parametrize("after_s", [2.0, 4.0, 4.0001, 60.0])
@on_virtual_time
async def test_cancelled_waiter_leaves_no_place_in_the_queue(after_s: float):
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=1_000_000)
    call = asyncio.ensure_future(MemoryClient(node).lock("db", timeout=30, wait=100).acquire())
    await asyncio.sleep(after_s)
    call.cancel()
    await asyncio.gather(call, return_exceptions=True)
    await asyncio.sleep(5.1)

    assert call.cancelled()
    assert len(node.replica.table.waiters) == 0
