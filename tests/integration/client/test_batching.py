"""``AsyncClient`` sends the writes of one turn of its event loop as a batch."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace
from opentelemetry.trace import NonRecordingSpan, SpanContext, use_span

from gorilla.client import AsyncClient, ClosedError, LockHeld, OutcomeUnknown, Unavailable
from gorilla.client.calls import Call, call, groups, locks, sessions
from gorilla.client.core import acquire
from gorilla.client.core.batch import BATCH_PATH, BATCHING_SUSPENSION_S
from gorilla.client.core.ports import HttpResponse, NotSent, ResponseLost, WrongEventLoop
from gorilla.client.core.wait import unmark_wait
from gorilla.client.recurrence import pop_and_parse_recurrence
from gorilla.client.transports import aiohttp as transport
from gorilla.wire.lock_requests import AcquireAllBody, AcquireBody
from gorilla.wire.problems import ProblemCode
from tests.support.api.server import running_api
from tests.support.client.scripted import problem
from tests.support.client.stub_server import Handler, Request, Stub, answers, hangs_up, stub
from tests.support.service.node import turns
from tests.support.waiting import eventually

LONG_S = 60.0
PATIENT: dict[str, Any] = {"deadline_s": LONG_S, "attempt_s": LONG_S}
BODY = AcquireBody(owner="me", timeout=60)


def refuses(code: ProblemCode, retry_after: int = 0) -> Handler:
    response = problem(code)
    more = {"Retry_After": str(retry_after)} if retry_after else {}
    return answers(response.status, response.body, Content_Type="application/problem+json", **more)


def names_in(request: Request) -> list[str]:
    """Return the locks or sessions that a request is about."""
    paths = [request.target]
    if request.target == BATCH_PATH:
        paths = [operation["path"] for operation in json.loads(request.body)["operations"]]
    return [path.split("/")[:5][-1] for path in paths]


class Rig:
    """A busy client, and a node that responds to everything with 204.

    Attributes:
        on_batch: Handles the next batches instead, one each.
        gate: The node responds to batches only while this is set.

    """

    node: Stub
    client: AsyncClient

    def __init__(self) -> None:
        self.on_batch: list[Handler] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.writers: list[asyncio.StreamWriter] = []

    async def handle(self, writer: asyncio.StreamWriter) -> bool:
        request, body = self.node.requests[-1], b""
        if names_in(request) == ["busy"]:
            await asyncio.Event().wait()
        if request.target == BATCH_PATH:
            self.writers.append(writer)
            await self.gate.wait()
            if self.on_batch:
                return await self.on_batch.pop(0)(writer)
            body = json.dumps({"results": [{"status": 204}] * len(names_in(request))}).encode()
        return await answers(200 if body else 204, body, X_Gorilla_Node="n1")(writer)

    @property
    def requests(self) -> list[Request]:
        return [one for one in self.node.requests if names_in(one) != ["busy"]]

    @property
    def sent(self) -> list[str]:
        """The names in each request, sorted."""
        return sorted(" ".join(names_in(request)) for request in self.requests)

    def attempt(self, one: Call[Any], timeout_s: float = LONG_S) -> asyncio.Task[HttpResponse]:
        return asyncio.create_task(self.client._requester.io.send(self.node.url, one, timeout_s))

    def attempts(self, names: str) -> list[asyncio.Task[HttpResponse]]:
        return [self.attempt(locks.release(name, "t")) for name in names]

    async def release(self, names: str) -> list[Any]:
        calls = [self.client.release(name, "t") for name in names]
        return await asyncio.gather(*calls, return_exceptions=True)


@contextlib.asynccontextmanager
async def busy_client(**settings: Any) -> AsyncIterator[Rig]:
    """Yield a client with a call of each lane in flight, so that no further call is the first."""
    rig = Rig()
    async with stub(rig.handle) as rig.node:
        async with AsyncClient(rig.node.url, **PATIENT | settings) as rig.client:
            calls = [locks.release("busy", "t"), locks.extend("busy", "t", 60)]
            busy = [rig.attempt(one) for one in calls]
            await eventually(lambda: len(rig.node.requests) == len(busy))
            yield rig
        await asyncio.gather(*busy, return_exceptions=True)


# What travels together


async def test_concurrent_blocks_share_requests_and_each_has_its_own_outcome():
    async def hold(name: str) -> int:
        async with client.lock(name, timeout=600) as held:
            return held.fencing_token

    async with running_api() as api, AsyncClient(api.base_url, **PATIENT) as client:
        await client.acquire("n7", owner="rival", timeout=600)
        names = [f"n{number}" for number in range(20)]
        tokens = await asyncio.gather(*map(hold, names), return_exceptions=True)

        assert isinstance(tokens.pop(7), LockHeld)
        assert sorted(map(int, tokens)) == list(range(2, 21))  # type: ignore[arg-type]
        assert api.server.request_count <= 5
        assert [name for name in names if api.node.replica.table.holders(name)] == ["n7"]


async def test_lone_call_leaves_in_the_step_that_makes_it():
    async with stub() as node, AsyncClient(node.url) as client:
        release = asyncio.create_task(client.release("a", "t"))
        await turns(1)
        assert client._io._in_flight == 1
        await release

    assert [request.method for request in node.requests] == ["DELETE"]


async def test_only_calls_of_one_turn_share_a_batch_and_none_waits_for_a_response():
    async with busy_client() as rig:
        rig.gate.clear()
        first = rig.attempts("ab")
        await turns()
        await asyncio.gather(*rig.attempts("c"))
        second = rig.attempts("de")
        await eventually(lambda: rig.sent == ["a b", "c", "d e"])
        rig.gate.set()
        await asyncio.gather(*first, *second)


async def test_batches_are_limited_in_calls_and_bytes():
    large = replace(BODY, metadata="x" * 4_000)
    async with busy_client() as rig:
        await asyncio.gather(*rig.attempts("a" * 70))
        await asyncio.gather(*[rig.attempt(locks.acquire("b", large)) for _ in range(20)])

    assert [len(names.split()) for names in rig.sent] == [6, 32, 32, 5, 15]


async def test_extensions_have_batches_of_their_own():
    calls = [
        locks.acquire("a", BODY),
        locks.extend("b", "t", 60),
        locks.release("c", "t"),
        sessions.send_heartbeat("d"),
    ]
    async with busy_client() as rig:
        await asyncio.gather(*map(rig.attempt, calls))

    assert rig.sent == ["a c", "b d"]
    [batch] = [json.loads(one.body) for one in rig.requests if names_in(one) == ["a", "c"]]
    assert [one["idempotencyKey"] for one in batch["operations"]] == [calls[0].key, calls[2].key]


@pytest.mark.parametrize(
    "build",
    [
        lambda: locks.acquire("x", replace(BODY, wait=1)),
        lambda: locks.acquire("x", replace(BODY, wait=1)).shortened(0),
        lambda: unmark_wait(locks.acquire("x", replace(BODY, wait=0.001))),
        lambda: groups.acquire(AcquireAllBody(resources=("x",), owner="me", timeout=60)),
        lambda: locks.acquire("x", BODY, start=pop_and_parse_recurrence({"once_for": "night"})),
        lambda: locks.release("x", "t", outcome={"failure": "why"}),
        lambda: locks.release("x", "t", "the caller's key"),
        lambda: locks.release("x", "t").without_key(),
        lambda: locks.force_release("x", "why"),
    ],
    ids=["wait", "poll", "probe", "group", "job", "header", "own key", "no key", "force"],
)
async def test_call_that_a_batch_cannot_carry_goes_alone(build):
    async with busy_client() as rig:
        await asyncio.gather(rig.attempt(build()), *rig.attempts("ab"))

    assert len(rig.sent) == 2
    assert "a b" in rig.sent


@pytest.mark.parametrize(
    ("take", "is_batched"),
    [
        (lambda client, name: client.acquire(name, owner="me", timeout=600), False),
        (lambda client, name: client.acquire(name, owner="me", timeout=600, wait=0), False),
        (lambda client, name: client.lock(name, owner="me", timeout=600).acquire(), False),
        (
            lambda client, name: client.lock(name, owner="me", timeout=600, reuse=False).acquire(),
            True,
        ),
    ],
    ids=["plain", "plain with wait=0", "named owner", "named owner without reuse"],
)
async def test_acquire_without_an_undo_goes_alone_so_that_it_can_hang_up(take, is_batched):
    async with running_api() as api, AsyncClient(api.base_url, **PATIENT) as client:
        await asyncio.gather(*[take(client, name) for name in "abcd"])

        assert api.server.request_count == (2 if is_batched else 4)


async def test_call_in_a_span_goes_alone_with_its_trace():
    async with busy_client() as rig:
        with use_span(NonRecordingSpan(SpanContext(1, 2, is_remote=False))):
            traced = rig.attempts("xy")
        await asyncio.gather(*traced, *rig.attempts("ab"))

    assert rig.sent == ["a b", "x", "y"]
    assert all(("traceparent" in one.headers) == (one.method == "DELETE") for one in rig.requests)


async def test_calls_with_different_credentials_never_share_a_batch():
    async with busy_client() as rig:
        await asyncio.gather(*[
            rig.attempt(replace(locks.release(name, "t"), headers={"Authorization": name}))
            for name in "abab"
        ])  # fmt: skip

    assert rig.sent == ["a a", "b b"]
    assert all(one.headers["authorization"] == names_in(one)[0] for one in rig.requests)


async def test_call_from_another_event_loop_joins_no_batch():
    async with busy_client() as rig:
        with pytest.raises(WrongEventLoop):
            await asyncio.to_thread(asyncio.run, rig.client.release("a", "t"))

    assert rig.sent == []


# Responses


async def test_batched_call_gets_the_headers_of_a_single_response():
    full = json.loads(problem(ProblemCode.NO_QUORUM).body)
    results = [{"status": 204, "replayed": True}, {"status": 503, "retryAfter": 2, "body": full}]
    body = json.dumps({"results": results}).encode()
    async with busy_client() as rig:
        rig.on_batch = [answers(200, body, X_Gorilla_Node="n1")]
        done, refused = await asyncio.gather(*rig.attempts("ab"))

    assert {"x-gorilla-node": "n1", "idempotency-replayed": "true"}.items() <= done.headers.items()
    assert "retry-after" not in done.headers
    assert "idempotency-replayed" not in refused.headers
    assert refused.headers["content-type"] == "application/problem+json"
    assert (refused.headers["retry-after"], json.loads(refused.body)) == ("2", full)


UNCERTAIN = {
    "lost": hangs_up,
    "proxy's 503": answers(503),
    "node's 504": refuses(ProblemCode.OUTCOME_UNKNOWN),
    "foreign success": answers(204, X_Gorilla_Node="n1"),
    "too few results": answers(200, b'{"results":[{"status":204}]}', X_Gorilla_Node="n1"),
}


@pytest.mark.parametrize("failure", [*UNCERTAIN, None])
async def test_failed_batch_leaves_each_call_uncertain_unless_the_node_did_nothing(failure):
    async with busy_client() as rig:
        rig.on_batch = [UNCERTAIN.get(failure) or refuses(ProblemCode.NO_QUORUM)]
        request = rig.client._requester.request
        calls = [request(locks.release(name, "t"), endpoint=rig.node.url) for name in "ab"]
        errors = await asyncio.gather(*calls, return_exceptions=True)

    assert [type(error) for error in errors] == [OutcomeUnknown if failure else Unavailable] * 2
    assert rig.sent == ["a b"]


async def test_calls_of_a_lost_batch_are_retried_alone_under_their_keys_at_the_next_node():
    async with busy_client() as rig, stub() as second, stub() as third:
        endpoints = rig.client._requester.endpoints
        endpoints._urls = [rig.node.url, second.url, third.url]
        rig.on_batch = [hangs_up]
        assert await rig.release("ab") == [None, None]

    assert endpoints.order() == [second.url, third.url, rig.node.url]
    [batch], singles = rig.requests, second.requests
    keys = {operation["idempotencyKey"] for operation in json.loads(batch.body)["operations"]}
    assert {single.headers.get("idempotency-key") for single in singles} == keys


async def test_batch_without_a_connection_was_not_sent():
    async with stub() as gone:
        pass
    async with busy_client() as rig:
        calls = [rig.client._io.send(gone.url, locks.release(name, "t"), LONG_S) for name in "ab"]
        errors = await asyncio.gather(*calls, return_exceptions=True)

    assert [type(error) for error in errors] == [NotSent] * 2


@pytest.mark.parametrize(
    "refusal",
    [
        refuses(ProblemCode.NOT_FOUND),
        answers(401),
        answers(413),
        answers(307, Location="/other"),
        answers(200, b"<html>Welcome</html>"),
    ],
    ids=["node of 0.1.0", "proxy's 401", "size limit", "redirect", "proxy's default page"],
)
async def test_endpoint_that_refuses_a_batch_gets_single_calls_for_a_while(refusal, monkeypatch):
    async with busy_client() as rig:
        rig.on_batch = [refusal]
        assert [*await rig.release("ab"), *await rig.release("cd")] == [None] * 4
        later_s = rig.client._io.now_s() + BATCHING_SUSPENSION_S
        monkeypatch.setattr(rig.client._io, "now_s", lambda: later_s)
        await rig.release("ef")

    assert rig.sent == ["a", "a b", "b", "c", "d", "e f"]


async def test_throttled_batch_throttles_each_call_and_is_no_refusal_of_batches():
    async with busy_client() as rig:
        rig.on_batch = [answers(429, Retry_After="7")]
        responses = await asyncio.gather(*rig.attempts("ab"))
        await rig.release("cd")

    assert [(one.status, one.headers["retry-after"]) for one in responses] == [(429, "7")] * 2
    assert rig.sent == ["a b", "c d"]


async def test_batch_with_an_expired_token_is_resent_with_the_new_token(tmp_path):
    async def renews_and_refuses(writer: asyncio.StreamWriter) -> bool:
        file.write_text("new")
        return await refuses(ProblemCode.UNAUTHENTICATED)(writer)

    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text("old")
    async with busy_client(token_file=str(file)) as rig:
        rig.on_batch = [renews_and_refuses]
        assert await rig.release("ab") == [None, None]
        await rig.release("cd")

    first, *later = [request.headers["authorization"] for request in rig.requests]
    assert (first, set(later)) == ("Bearer old", {"Bearer new"})
    assert "c d" in rig.sent


# Cancellation, deadlines and closing


async def test_call_that_is_cancelled_in_its_turn_is_left_out():
    async def cancel_first() -> None:
        first.cancel()

    async with busy_client() as rig:
        first, *others = rig.attempts("abc")
        await asyncio.gather(cancel_first(), *others)

    assert rig.sent == ["b c"]


@pytest.mark.parametrize("is_cancelled", [True, False], ids=["cancelled", "expired"])
async def test_call_that_ends_while_its_batch_connects_is_not_sent(is_cancelled, monkeypatch):
    connect, network = transport.Connector.connect, asyncio.Event()

    async def connect_slowly(*args: Any, **kwargs: Any) -> Any:
        await network.wait()
        return await connect(*args, **kwargs)

    async with busy_client() as rig:
        monkeypatch.setattr(transport.Connector, "connect", connect_slowly)
        first = rig.attempt(locks.release("a", "t"), LONG_S if is_cancelled else 0.01)
        others = rig.attempts("bc")
        await turns()
        if is_cancelled:
            first.cancel()
        with pytest.raises(asyncio.CancelledError if is_cancelled else NotSent):
            await first
        network.set()
        await asyncio.gather(*others)

    assert rig.sent == ["b", "c"]


async def test_cancelled_call_fails_no_other_and_keeps_its_slot_while_in_flight():
    def is_slot_in_use() -> bool:
        return call._slots[slot]() is not None

    async with busy_client() as rig:
        rig.gate.clear()
        release = locks.release("a", "t")
        assert release.numbered is not None
        slot, first, [second] = release.numbered.slot_id, rig.attempt(release), rig.attempts("b")
        await eventually(lambda: rig.sent == ["a b"])
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        del first, release
        await turns()
        assert is_slot_in_use()
        rig.gate.set()

        assert (await second).status == 204
        await eventually(lambda: not is_slot_in_use(), "the slot is free")


async def test_short_deadline_ends_only_its_call_and_retires_the_idle_connections():
    async with busy_client() as rig:
        rig.gate.clear()
        short, [long] = rig.attempt(locks.release("a", "t")), rig.attempts("b")
        await eventually(lambda: rig.sent == ["a b"])
        await rig.release("c")
        [batch] = rig.client._io._batches
        batch.members[0].until_s = 0  # a short timeout could end before the batch is sent
        batch._timer.cancel()
        batch._expire_calls()
        with pytest.raises(ResponseLost, match="no response in time"):
            await short
        await rig.release("d")
        rig.gate.set()

        assert (await long).status == 204
    assert len({request.connection for request in rig.requests}) == 3


async def test_batch_hangs_up_once_all_its_calls_are_cancelled():
    async with busy_client() as rig:
        rig.gate.clear()
        calls = rig.attempts("ab")
        await eventually(lambda: rig.writers)
        for one in calls:
            one.cancel()

        reader = rig.writers[0].transport.get_protocol()._stream_reader  # type: ignore[attr-defined]
        await eventually(reader.at_eof, "the node sees the end of the connection")


@pytest.mark.parametrize("steps", [1, 2, 3, None])
async def test_closing_the_client_ends_every_batched_call(steps):
    async with busy_client() as rig:
        rig.gate.clear()
        calls = rig.attempts("ab")
        await (turns(steps) if steps else eventually(lambda: rig.writers))
        await rig.client.hang_up()

        assert "gorilla-batch" not in {task.get_name() for task in asyncio.all_tasks()}
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(error) for error in errors] == [ClosedError] * 2


@pytest.mark.parametrize("undo_fails", [False, True])
async def test_cancelled_acquire_leaves_nothing_held_although_its_batch_arrives_after_the_undo(
    undo_fails, monkeypatch
):
    send, undo = transport.AsyncIo._request, acquire.undo_interrupted_call
    network, delayed, results = asyncio.Event(), [], []

    async def delay_batches(io: Any, url: str, one: Call[Any], attempt: Any, tls: Any) -> Any:
        if one.path == BATCH_PATH and not network.is_set():
            attempt.mark_sent()
            delayed.append(one.body)
            await network.wait()
            attempt = transport.InFlightRequest(LONG_S)
        return await send(io, url, one, attempt, tls)

    async def fail_repeats(one: Call[Any], **options: Any) -> Any:
        if undo_fails and not network.is_set() and str(one.key).encode() in delayed[0]:
            raise Unavailable("the batch's node is cut off", None, 1)
        return await request(one, **options)

    async def observed_undo(*args: Any, **options: Any) -> bool:
        results.append(await undo(*args, **options))
        return results[-1]

    monkeypatch.setattr(transport.AsyncIo, "_request", delay_batches)
    monkeypatch.setattr(acquire, "undo_interrupted_call", observed_undo)
    monkeypatch.setattr("gorilla.client.core.cleanup.CLEANUP_TIMEOUT_S", LONG_S)
    async with running_api() as api, AsyncClient(api.base_url, **PATIENT) as client:
        request, table = client._requester.request, api.node.replica.table
        tasks = [asyncio.ensure_future(client.lock(name, timeout=600).acquire()) for name in "abc"]
        await eventually(lambda: delayed)
        monkeypatch.setattr(client._requester, "request", fail_repeats)
        tasks.pop().cancel()
        await eventually(lambda: results, "the first undo has ended")
        network.set()
        await asyncio.gather(*tasks)

        await eventually(lambda: results[-1], "an undo has succeeded")
        assert [name for name in "abc" if table.holders(name)] == ["a", "b"]
