"""Two jobs with one owner name: the response shows a shared hold, and ``reuse`` prevents it."""

import asyncio
import json
from typing import Any

import pytest

from gorilla.client.calls import Call
from gorilla.domain.access import Right
from gorilla.domain.commands import Acquire, PolicyV3, SetPolicyV3
from gorilla.domain.outcomes import Granted, Held
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.domain.versions import OWNER_INSTANCES_LEVEL
from tests.support.api.access import grant, guarded_api
from tests.support.client.memory import MemoryIo
from tests.support.domain.builders import Caller, raised, reloaded
from tests.support.service.node import Node, on_virtual_time


class Api:
    """Requests of one owner to a node in memory."""

    def __init__(self, table: LockTable | None = None) -> None:
        self.node = Node(table=table)
        self._io = MemoryIo(self.node)

    async def ask(self, method: str, path: str, body: object = None, key: str | None = None) -> Any:
        content = None if body is None else json.dumps(body).encode()
        call = Call(method=method, path=f"/api/v1/{path}", decode=bytes, body=content, key=key)
        return json.loads((await self._io.send("", call, 100)).body or b"null")

    async def acquire(self, path: str = "locks/db", key: str | None = None, **more: object) -> Any:
        return await self.ask("POST", path, {"owner": "job", "timeout": 60, **more}, key)

    async def queue(self, **more: Any) -> asyncio.Future[Any]:
        waiting = asyncio.ensure_future(self.acquire(wait=30, reuse=False, **more))
        await asyncio.sleep(0.1)
        return waiting

    async def release(self, lock: Any) -> None:
        assert await self.ask("DELETE", f"locks/db/{lock['token']}") is None


KINDS = pytest.mark.parametrize("kind", [{}, {"path": "locks", "resources": ["db", "more"]}])


@KINDS
@on_virtual_time
async def test_the_response_says_whether_the_owner_already_had_the_hold(kind):
    api = Api()

    keys = ("first", "first", "second", "second", None)
    knowing = [
        await api.acquire("locks/a", "instance=a;1"),
        await api.acquire("locks/b", reuse=True),
    ]
    answers = [await api.acquire(key=key, **kind) for key in keys]

    assert [one.get("repeated") for one in answers] == [None, None, True, True, True]
    assert [one["repeated"] for one in knowing] == [False, False]
    assert all(lock["repeated"] for lock in answers[-1].get("locks", ()))


@KINDS
@pytest.mark.parametrize(("first", "second"), [(False, False), (True, False), (False, True)])
@on_virtual_time
async def test_reacquiring_a_held_lock_needs_reuse_on_both_requests_or_the_same_idempotency_key(
    kind, first, second
):
    api = Api()
    held = await api.acquire(key="mine", reuse=first, **kind)

    refused = [await api.acquire(key=key, reuse=second, **kind) for key in (None, "other")]
    retry = await api.acquire(key="mine", reuse=first, **kind)

    assert [one["code"] for one in refused] == ["lock_held"] * 2
    assert "in another job with the same owner name" in refused[0]["explain"]["sentence"]
    assert retry == held


@on_virtual_time
async def test_instances_of_one_owner_queue_separately_and_are_shown_under_its_name():
    api = Api()
    first = await api.acquire(reuse=False)
    second, third = await api.queue(), await api.queue()

    shown = await api.ask("GET", "locks/db")
    why = await api.ask("GET", "locks/db/explain?owner=job")
    await api.release(
        await api.ask("PUT", f"locks/db/{first['token']}", {"owner": "job", "timeout": 90})
    )
    granted = await second
    assert not third.done()
    await api.release(granted)

    assert [one["id"] for one in (first, granted, await third)] == [1, 2, 3]
    everybody = [*shown["holders"], *shown["waiters"]]
    assert [(one["owner"], "identity" in one) for one in everybody] == [("job", False)] * 3
    assert (why["position"], len(why["holders"])) == (1, 1)


@pytest.mark.parametrize(("keys", "place"), [
    (("k", "k"), 1),
    (("instance=a;1", "instance=a;2"), 1),
    (("instance=a;1", "instance=b;1"), 2),
    (("a;1", "a;2"), 2),
    (("instance=;1", "instance=;2"), 2),
])  # fmt: skip
@on_virtual_time
async def test_reserved_queue_position_is_resumed_only_by_the_same_key_or_owner_instance(
    keys, place
):
    api = Api()
    await api.acquire()

    waits = [await api.acquire(key=key, reuse=False, wait=1, keepPlace=5) for key in keys]

    assert [one["place"]["position"] for one in waits] == [1, place]


@on_virtual_time
async def test_instances_of_one_owner_each_take_a_slot_of_a_shared_or_counted_lock():
    api = Api()

    shared = [await api.acquire(mode="shared", reuse=False) for _ in range(2)]
    counted = [await api.acquire("locks/gpu", limit=2, reuse=False) for _ in range(3)]

    assert [one.get("id") for one in (*shared, *counted)] == [1, 2, 3, 4, None]


@on_virtual_time
async def test_instances_in_one_session_exclude_each_other_and_end_with_the_session():
    api = Api()
    session = (await api.ask("POST", "sessions", {"owner": "job", "ttl": 60}))["id"]
    await api.acquire(session=session, reuse=False)
    waiting = await api.queue(session=session)

    shown = await api.ask("GET", f"sessions/{session}")
    await api.ask("DELETE", f"sessions/{session}")

    assert (len(shown["locks"]), len(shown["waits"])) == (1, 1)
    assert (await waiting)["code"] == "session_not_found"
    assert not (await api.ask("GET", "locks/db"))["held"]


@on_virtual_time
async def test_batch_operations_with_reuse_off_exclude_each_other():
    body = {"owner": "job", "timeout": 60, "reuse": False}
    one = {"method": "POST", "path": "/api/v1/locks/db", "body": body}
    mine = {**one, "idempotencyKey": "mine"}

    answered = await Api().ask("POST", "batch", {"operations": [mine, one, mine]})

    assert [result["status"] for result in answered["results"]] == [200, 409, 200]


@KINDS
@on_virtual_time
async def test_a_policy_that_disables_reuse_overrides_the_request(kind):
    api = Api()
    assert (await api.ask("PUT", "policies?prefix=d", {"reuse": False}))["reuse"] is False
    held = await api.acquire(key="mine", **kind)

    assert (await api.acquire(reuse=True, **kind))["code"] == "lock_held"
    assert (await api.acquire(wait=1, **kind))["code"] == "wait_timeout"
    assert "repeated" not in {*held, *await api.acquire(key="mine", **kind)}
    assert ["repeated" in await api.acquire("locks/other") for _ in "12"] == [False, True]
    assert await api.ask("PUT", "policies?prefix=d", {}) == {"prefix": "d"}
    assert ["repeated" in await api.acquire("locks/dd") for _ in "12"] == [False, True]


def test_the_lock_table_itself_refuses_a_repeated_acquire_when_a_policy_disables_reuse():
    table = raised()
    Caller(table).ask(1, SetPolicyV3(PolicyV3("db", reuse=False)))
    caller = Caller(build_restored_table(reloaded(table), fencing_floor=0, hold_ms=0))

    outcomes = [caller.ask(2, Acquire("db", "job", 60_000, secret)) for secret in "ab"]

    assert list(map(type, outcomes)) == [Granted, Held]


@on_virtual_time
async def test_reuse_false_is_refused_and_never_ignored_until_the_upgrade_is_finalised():
    api = Api(raised(OWNER_INSTANCES_LEVEL - 1))

    refused = [
        await api.acquire(reuse=False),
        await api.acquire("locks", resources=["db"], reuse=False),
        await api.ask("PUT", "policies?prefix=d", {"reuse": False}),
    ]

    assert [one["code"] for one in refused] == ["upgrade_unfinished"] * 3
    assert all("gorilla cluster finalise" in one["detail"] for one in refused)
    assert ["repeated" in await api.acquire() for _ in "12"] == [False, True]
    assert (await api.acquire(reuse="false"))["errors"][0]["field"] == "reuse"


async def test_instances_of_one_owner_count_towards_the_quota_of_their_identity():
    async with guarded_api(limits={"locks": 2}) as api:
        await api.allow("ci", grant(Right.LOCK))
        asked = [await api.acquire("ci", "db", mode="shared", reuse=False) for _ in range(3)]
        shown = await api.ask("ci", "GET", "/api/v1/locks/db")

    assert [one.status for one in asked] == [200, 200, 429]
    assert [one["identity"] for one in shown.json["holders"]] == ["ci", "ci"]
