"""Checkpoints, labels and outcomes, as callers of the API see them."""

import asyncio
import json
from typing import Any

import pytest

from gorilla.api.events.frames import event_body
from gorilla.api.http.responses import encode_json
from gorilla.client.calls import Call
from gorilla.domain.access import Right
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from tests.support.api.access import grant, guarded_api
from tests.support.client.memory import MemoryIo
from tests.support.domain.builders import pulse, raised
from tests.support.service.node import Node, on_virtual_time


class Api:
    """Requests to a node in memory."""

    def __init__(self, table: LockTable | None = None, **bounds: int) -> None:
        self.node = Node(table=table or LockTable(raised().freeze(), Bounds(**bounds)))
        self._io = MemoryIo(self.node)

    async def ask(self, method: str, path: str, key: str | None = None, **body: object) -> Any:
        content = json.dumps(body).encode() if body else None
        call = Call(method=method, path=f"/api/v1/{path}", decode=bytes, body=content, key=key)
        return json.loads((await self._io.send("", call, 100)).body or b"null")

    async def acquire(self, lock: str = "db", owner: str = "ann", **more: Any) -> Any:
        return await self.ask("POST", f"locks/{lock}", owner=owner, **{"timeout": 60, **more})

    async def save(self, held: Any, value: object, query: str = "", **more: Any) -> Any:
        path = f"locks/{held['resource']}/{held['token']}/checkpoint?{query}"
        return await self.ask("PUT", path, checkpoint=value, **more)

    async def release(self, held: Any, query: str = "") -> Any:
        return await self.ask("DELETE", f"locks/{held['resource']}/{held['token']}?{query}")

    def last_event(self) -> Any:
        return json.loads(encode_json(event_body(self.node.replica.table.recent_events[-1])))


def at_version_2() -> LockTable:
    table = raised(2)
    pulse(table, 10)
    return table


def invalid_fields(problem: Any) -> list[str]:
    return [error["field"] for error in problem["errors"]]


# Checkpoints


@pytest.mark.parametrize("value", [{"id": 7}, 0, False, "", [], "x" * 4_094], ids=range(6))
@on_virtual_time
async def test_the_next_holder_gets_the_checkpoint_and_an_expired_holder_cannot_change_it(value):
    api = Api()
    first = await api.acquire(timeout=1)
    saved = await api.save(first, value)

    second = await api.acquire(owner="bob", wait=5)
    late = await api.save(first, "late")

    assert "checkpoint" not in first
    assert (saved["savedBy"], saved["fencingToken"]) == ("ann", first["fencingToken"])
    assert (second["checkpoint"], second["checkpointSavedBy"]) == (value, "ann")
    assert second["checkpointSavedAtMs"] == saved["savedAtMs"]
    assert late["code"] == "lock_not_found"
    assert await api.ask("GET", "checkpoints/db") == saved
    assert (await api.ask("GET", "locks/db"))["checkpoint"] == saved
    assert (await api.ask("GET", f"locks/db/{second['token']}"))["checkpoint"] == value


@on_virtual_time
async def test_all_holders_receive_the_checkpoint_but_only_an_exclusive_holder_can_save_one():
    api = Api()
    await api.save(await api.acquire(), 1, release=True)

    group = await api.ask("POST", "locks", resources=["a", "db"], owner="bob", timeout=9)
    await api.save(group["locks"][1], 2)
    await api.ask("DELETE", f"groups/{group['group']}")
    shared, counted = await api.acquire(mode="shared"), await api.acquire("a", limit=2)

    assert [lock.get("checkpoint") for lock in group["locks"]] == [None, 1]
    assert shared["checkpoint"] == 2
    for held in (shared, counted):
        assert (await api.save(held, 3))["code"] == "mode_conflict"


@pytest.mark.parametrize("newer", [2, None])
@on_virtual_time
async def test_a_delayed_save_does_not_undo_a_newer_one_of_the_same_hold(newer):
    api = Api()
    held = await api.acquire()
    await api.save(held, newer, sequence=2)

    late = await api.save(held, 1, sequence=1, release=True)
    again = await api.save(held, newer, sequence=2, release=True)
    following = await api.acquire()

    assert (late["code"], again["checkpoint"]) == ("checkpoint_outdated", newer)
    assert following.get("checkpoint") == newer
    assert (await api.save(following, 3, sequence=1))["checkpoint"] == 3


@on_virtual_time
async def test_saving_a_checkpoint_with_a_release_is_idempotent_under_an_idempotency_key():
    api = Api()
    held = await api.acquire()

    answers = [await api.save(held, 1, "exitCode=0", release=True, key="k") for _ in range(2)]

    assert answers[0] == answers[1]
    assert api.last_event()["outcome"] == "succeeded"
    assert (await api.ask("GET", "locks/db"))["held"] is False


@on_virtual_time
async def test_an_invalid_save_names_the_field_and_changes_nothing():
    api = Api()
    held = await api.acquire()
    path = f"locks/db/{held['token']}/checkpoint"

    assert invalid_fields(await api.save(held, "x" * 4_095)) == ["checkpoint"]
    assert invalid_fields(await api.save(held, json.loads("[" * 33 + "]" * 33))) == ["checkpoint"]
    assert invalid_fields(await api.ask("PUT", path, release=True)) == ["checkpoint"]
    assert invalid_fields(await api.save(held, 1, sequence=0, release="yes")) == [
        "sequence",
        "release",
    ]
    assert invalid_fields(await api.save(held, 1, "outcome=succeeded")) == ["release"]
    assert (await api.ask("GET", "checkpoints/db"))["code"] == "checkpoint_not_found"


@pytest.mark.parametrize("bound", ["checkpoints", "checkpoints_bytes"])
@on_virtual_time
async def test_at_the_limit_new_checkpoints_are_refused_but_existing_ones_can_be_updated(bound):
    api = Api(**{bound: 1})
    old, new = await api.acquire("old"), await api.acquire("new")
    await api.save(old, 1)

    refused = await api.save(new, 1, release=True)
    grown = await api.save(old, 1_000)
    await api.ask("DELETE", "checkpoints/old?by=eve&reason=done")
    deleted = api.last_event()

    assert (refused["code"], refused["bound"]) == ("quota_exceeded", f"{bound}_max")
    assert "DELETE /api/v1/checkpoints" in refused["detail"]
    assert grown["checkpoint"] == 1_000
    assert (deleted["type"], deleted["owner"], deleted["by"]) == (
        "checkpoint_deleted",
        "ann",
        "eve",
    )
    assert (await api.save(new, 1))["checkpoint"] == 1
    assert (await api.ask("DELETE", "checkpoints/old"))["code"] == "checkpoint_not_found"


@on_virtual_time
async def test_checkpoints_are_listed_by_prefix_in_pages_and_names_are_compared_in_nfc():
    api = Api()
    for lock in ("b3", "b1", "a", "be%CC%81", "c"):
        held = await api.acquire(lock)
        await api.save({**held, "resource": lock}, lock)

    first = await api.ask("GET", "checkpoints?prefix=b&limit=2")
    second = await api.ask("GET", f"checkpoints?prefix=b&limit=1&cursor={first['cursor']}")

    listed = [one["resource"] for one in (*first["checkpoints"], *second["checkpoints"])]
    assert (listed, second["cursor"]) == (["b1", "b3", "bé"], None)
    assert (await api.ask("GET", "checkpoints/be%CC%81"))["resource"] == "bé"


async def test_reading_saving_and_deleting_a_checkpoint_each_require_their_own_right():
    async with guarded_api(limits={"checkpoints": 1}) as api:
        await api.allow("worker", grant(Right.LOCK, prefixes=("a",)))
        await api.allow("reader", grant(Right.LOOK, prefixes=("a",)))

        async def save(who: str, held: Any) -> int:
            path = f"/api/v1/locks/{held['resource']}/{held['token']}/checkpoint"
            return (await api.ask(who, "PUT", path, json={"checkpoint": 1})).status

        one, two = [(await api.acquire("worker", lock)).json for lock in ("a1", "a2")]
        await save("root", (await api.acquire("root", "b")).json)
        saves = [await save("reader", one), *[await save("worker", x) for x in (one, one, two)]]
        listed = (await api.ask("reader", "GET", "/api/v1/checkpoints?limit=1")).json
        hidden = await api.ask("reader", "GET", "/api/v1/checkpoints/b")
        deletions = [
            (await api.ask(who, "DELETE", "/api/v1/checkpoints/a1?reason=why")).status
            for who in ("worker", "root")
        ]
        [act] = (await api.ask("root", "GET", "/api/v1/access/audit?kind=act")).json["records"]
        saves.append(await save("worker", two))

    assert saves == [403, 200, 200, 429, 200]
    assert ([one["resource"] for one in listed["checkpoints"]], listed["cursor"]) == (["a1"], None)
    assert (hidden.status, deletions) == (403, [403, 204])
    assert (act["operation"], act["target"], act["reason"]) == ("deleteCheckpoint", "a1", "why")


# Outcomes


@pytest.mark.parametrize(
    ("query", "said"),
    [
        ("", {}),
        *((f"failed={no}", {}) for no in ("false", "False", "0", "")),
        *((f"failed={yes}", {"outcome": "failed"}) for yes in ("true", "True", "TRUE", "1")),
        ("exitCode=0", {"outcome": "succeeded", "exitCode": 0}),
        ("exitCode=3", {"outcome": "failed", "exitCode": 3}),
        ("exitCode=0&signal=SIGTERM", {"outcome": "failed", "exitCode": 0, "signal": "SIGTERM"}),
        ("exitCode=24&outcome=succeeded", {"outcome": "succeeded", "exitCode": 24}),
        ("outcome=succeeded&failed=true", {"outcome": "failed"}),
        ("exit_code=0", {"outcome": "succeeded", "exitCode": 0}),
        ("exitcode=3&trace=1&trace=2", {"outcome": "failed", "exitCode": 3}),
        ("exit-code=0&exitCode=3", {"outcome": "failed", "exitCode": 3}),
        ("trace=1", {}),
    ],
)
@on_virtual_time
async def test_a_release_reports_the_outcome_of_the_work_in_its_event(query, said):
    api = Api()
    group = await api.ask("POST", "locks", resources=["a", "b"], owner="bob", timeout=9)

    for path in (f"locks/db/{(await api.acquire())['token']}", f"groups/{group['group']}"):
        assert await api.ask("DELETE", f"{path}?{query}") is None
        event = api.last_event()
        assert {key: event[key] for key in event.keys() & {"outcome", "exitCode", "signal"}} == said
    assert api.node.replica.table.lease_count == 0


@pytest.mark.parametrize("body", [{"outcome": "succeeded"}, {"exit_code": 0, "signal": None}])
@on_virtual_time
async def test_success_reported_in_a_release_body_marks_the_label_as_done(body):
    api = Api()
    one, batched = [await api.acquire(lock, onceFor="monday") for lock in ("a", "b")]
    group = await api.ask("POST", "locks", resources=["c"], owner="x", timeout=9, onceFor="monday")
    operation = {"method": "DELETE", "path": f"/api/v1/locks/b/{batched['token']}", "body": body}

    await api.ask("DELETE", f"locks/a/{one['token']}", **body)
    await api.ask("POST", "batch", operations=[operation])
    await api.ask("DELETE", f"groups/{group['group']}", **body)

    for lock in "abc":
        assert (await api.acquire(lock, onceFor="monday"))["code"] == "already_done"


@pytest.mark.parametrize("body", [{"exit_code": -9}, {"outcome": "done", "exit_code": 0}])
@on_virtual_time
async def test_a_release_with_an_unparsable_outcome_frees_the_lock_but_records_no_success(body):
    api = Api()
    token = (await api.acquire(onceFor="monday"))["token"]

    assert await api.ask("DELETE", f"locks/db/{token}", **body) is None
    assert "token" in await api.acquire(onceFor="monday")


@on_virtual_time
async def test_a_number_of_failed_items_in_a_release_body_is_not_the_flag():
    api = Api()
    token = (await api.acquire())["token"]

    await api.ask("DELETE", f"locks/db/{token}?exitCode=0", sent=99, failed=1)

    assert api.last_event()["outcome"] == "succeeded"


@on_virtual_time
async def test_invalid_outcome_parameters_are_all_reported():
    api = Api()

    refused = await api.release(await api.acquire(), "outcome=ok&exitCode=-9&signal=a%20b&failed=2")

    assert invalid_fields(refused) == ["outcome", "exitCode", "signal", "failed"]


@pytest.mark.parametrize("table", [at_version_2, raised])
@on_virtual_time
async def test_policy_can_exempt_failed_runs_from_the_minimum_gap_at_either_cluster_version(table):
    api = Api(table())
    await api.ask("PUT", "policies?prefix=db", minGap=60, failedRunsCount=False)

    await api.release(await api.acquire(), "exitCode=1")
    await api.release(await api.acquire(), "exitCode=0")

    assert (await api.acquire())["code"] == "cooling_down"


@on_virtual_time
async def test_before_finalising_an_upgrade_outcomes_are_ignored_and_checkpoints_refused():
    api = Api(at_version_2())
    held = await api.acquire()

    refused = [
        await api.save(held, 1),
        await api.ask("DELETE", "checkpoints/db"),
        await api.ask("DELETE", "runs/db"),
    ]

    assert {one["code"] for one in refused} == {"upgrade_unfinished"}
    assert await api.release(held, "outcome=succeeded") is None
    assert "outcome" not in api.last_event()


# Labels


async def waiting(api: Api, owner: str, label: str) -> asyncio.Future[Any]:
    asked = asyncio.ensure_future(api.acquire(owner=owner, onceFor=label, wait=30, key=owner))
    await asyncio.sleep(0.1)
    return asked


@on_virtual_time
async def test_a_waiter_runs_after_a_failure_and_gets_already_done_after_a_success():
    api = Api()
    first = await api.acquire(onceFor="monday")
    second, other, third = [
        await waiting(api, *one) for one in (("bob", "monday"), ("x", "sunday"), ("cy", "monday"))
    ]

    await api.release(first, "exitCode=1")
    failed = await api.ask("GET", "runs?failed=true")
    extended = await api.ask("PUT", f"locks/db/{(await second)['token']}", timeout=90)
    await api.release(extended, "outcome=succeeded")
    retried = await api.acquire(owner="cy", onceFor="monday", wait=30, key="cy")

    for told in (await third, retried, await api.acquire(owner="late", onceFor="monday")):
        assert (told["code"], told["resource"]) == ("already_done", "db")
        assert (told["done"]["owner"], told["done"]["fencingToken"]) == ("bob", extended["id"])
    assert (await other)["owner"] == "x"
    assert [one["last"]["exitCode"] for one in failed["locks"]] == [1]
    assert (await api.ask("GET", "runs?failed=true"))["locks"] == []
    shown = await api.ask("GET", "runs/db")
    assert (shown["running"], shown["done"]) == ("sunday", [retried["done"]])
    assert (await api.ask("GET", "locks/db"))["lastRun"] == retried["done"]


@on_virtual_time
async def test_labelled_acquires_with_the_same_owner_do_not_share_a_hold_by_default():
    api = Api()
    await api.acquire(onceFor="monday")
    shared = await api.acquire("other", onceFor="monday", reuse=True)

    assert (await api.acquire(onceFor="monday"))["code"] == "lock_held"
    assert (await api.acquire("other", onceFor="monday", reuse=True))["id"] == shared["id"]
    assert (await api.acquire("other", onceFor="sunday", reuse=True))["conflict"]["why"] == "label"


@on_virtual_time
async def test_at_cluster_version_3_a_group_records_and_checks_its_run_label_on_every_lock():
    api = Api(raised(3))

    async def group(*locks: str) -> Any:
        return await api.ask("POST", "locks", resources=locks, owner="a", timeout=9, onceFor="v1")

    await api.ask("DELETE", f"groups/{(await group('a', 'b'))['group']}?exitCode=0")

    assert (await api.acquire("a", onceFor="v1"))["code"] == "already_done"
    assert (await group("c", "b"))["resource"] == "b"


@on_virtual_time
async def test_forgetting_a_label_in_any_unicode_form_lets_it_run_again():
    api = Api()
    for label in ("é", "v2"):
        await api.release(await api.acquire(onceFor=label), "exitCode=0")
    assert (await api.acquire(onceFor="e\u0301"))["code"] == "already_done"

    assert await api.ask("DELETE", "runs/db?label=e%CC%81&by=eve") is None

    assert (api.last_event()["onceFor"], api.last_event()["by"]) == ("é", "eve")
    assert (await api.ask("DELETE", "runs/db?label=v3"))["code"] == "not_found"
    assert invalid_fields(await api.ask("DELETE", "runs/db?label=")) == ["label"]
    assert (await api.acquire(onceFor="v2"))["code"] == "already_done"
    assert "token" in await api.acquire(onceFor="é")


@on_virtual_time
async def test_a_label_needs_an_exclusive_lock_and_a_finalised_upgrade():
    api, old = Api(), Api(at_version_2())

    for more in ({"mode": "shared"}, {"limit": 2}, {"onceFor": ""}, {"onceFor": 20250504}):
        assert invalid_fields(await api.acquire(**{"onceFor": "v1", **more})) == ["onceFor"]
    anyone = await api.ask("POST", "any-lock", resources=["a"], owner="a", timeout=9, onceFor="v1")
    assert invalid_fields(anyone) == ["onceFor"]
    assert "token" in await old.acquire("plain", onceFor=None, mode="shared")
    for reuse in (True, False):
        assert (await old.acquire(onceFor="v1", reuse=reuse))["code"] == "upgrade_unfinished"
