"""Acquiring any one of several locks, outer holds, and the lock delay, over HTTP."""

import asyncio
from unicodedata import normalize

import pytest

from gorilla.domain.access import Right
from gorilla.service.access.authentication import AccessMode
from gorilla.wire.outer_holds import (
    HEADER_CHARS_MAX,
    OUTER_HOLDS_HEADER,
    format_outer_holds,
    parse_outer_holds,
)
from tests.support.api.access import GuardedApi, grant, guarded_api
from tests.support.api.history import build_history
from tests.support.domain.builders import Caller, acquire, raised
from tests.support.service.history import MemoryHistory
from tests.support.service.node import Node
from tests.support.waiting import eventually


async def acquire_any(api: GuardedApi, who: str, *locks: str, owner="w", headers=(), **fields):
    body = {"resources": locks, "owner": owner, "timeout": 30, **fields}
    return await api.ask(who, "POST", "/api/v1/any-lock", json=body, headers=headers)


async def wait_inside_outer_hold(api: GuardedApi, who: str, outer: dict, lock: str, **fields):
    named = format_outer_holds([(outer["resource"], outer["fencingToken"], outer["createdAt"])])
    body = {"owner": f"in-{lock}", "timeout": 30, "wait": 0.01, "keepPlace": 5, **fields}
    path = f"/api/v1/locks/{lock}"
    return (await api.ask(who, "POST", path, json=body, headers={OUTER_HOLDS_HEADER: named})).json


async def test_a_wait_for_any_of_several_locks_gets_the_first_freed_and_records_no_failed_wait():
    node = Node()
    writer, history = build_history(node, MemoryHistory())
    async with guarded_api(node=node, history=history) as api:
        held = [(await acquire_any(api, "root", "a", "b", owner=owner)).json for owner in "xy"]
        refused = (await acquire_any(api, "root", "a", "b")).json
        waiting = asyncio.ensure_future(acquire_any(api, "root", "a", "b", wait=30))
        await eventually(lambda: len(node.replica.table.waiters) == 1)
        [waiter] = (await api.ask("root", "GET", "/api/v1/locks/a")).json["waiters"]
        path = f"/api/v1/locks/b/{held[1]['token']}/checkpoint"
        await api.ask("root", "PUT", path, json={"checkpoint": 7, "release": True})
        granted = (await waiting).json
        while await writer.step() or writer.health().behind:
            continue
        waits = (await api.ask("root", "GET", "/api/v1/history?kind=wait")).json

    assert [one["resource"] for one in held] == ["a", "b"]
    assert (refused["code"], refused["resource"]) == ("lock_held", "a")
    assert refused["detail"] == "None of the 2 locks is free. Another owner holds 'a'."
    assert waiter["anyOf"] == ["a", "b"]
    assert (granted["resource"], granted["checkpoint"]) == ("b", 7)
    assert waits["entries"] == []


async def test_acquiring_any_of_several_locks_needs_rights_on_all_but_uses_quota_for_one():
    async with guarded_api(limits={"locks": 1}) as api:
        await api.allow("ci", grant(Right.LOCK, prefixes=("gpu",)))
        asked = [
            await acquire_any(api, "ci", "gpu0", "other"),
            await acquire_any(api, "ci", "gpu0", "gpu1"),
            await acquire_any(api, "ci", "gpu1", "gpu0"),
            await acquire_any(api, "ci", "gpu0", "gpu1", owner="second"),
        ]

    assert [one.status for one in asked] == [403, 200, 200, 429]
    assert (asked[2].json["resource"], asked[2].json["repeated"]) == ("gpu0", True)


async def test_any_lock_request_skips_a_lock_held_under_another_unicode_form_of_its_name():
    table = raised()
    Caller(table).ask(1, acquire(normalize("NFD", "é"), "old", 600_000))
    async with guarded_api(node=Node(table=table)) as api:
        asked = [(await acquire_any(api, "root", "é", "ü", owner=owner)).json for owner in "xy"]

    assert (asked[0]["resource"], asked[1]["code"]) == ("ü", "lock_held")


@pytest.mark.parametrize(
    ("second", "code"),
    [
        ({"who": "ci"}, "deadlock"),
        ({"who": "other"}, "wait_timeout"),
        ({"who": "ci", "prefixes": ("a",)}, "wait_timeout"),
    ],
    ids=["its own hold", "that of another identity", "one that it no longer has the right to"],
)
async def test_only_the_callers_own_holds_count_as_outer_holds(second, code):
    async with guarded_api() as api:
        for name in ("ci", "other"):
            await api.allow(name, grant(Right.LOCK))
        a, b = [(await api.acquire("ci", lock, f"job-{lock}")).json for lock in "ab"]
        await wait_inside_outer_hold(api, "ci", a, "b")
        if "prefixes" in second:
            await api.ask("root", "DELETE", "/api/v1/access/tokens/ci")
            await api.allow("ci", grant(Right.LOCK, prefixes=second["prefixes"]))
        answer = await wait_inside_outer_hold(api, second["who"], b, "a")

    assert answer["code"] == code
    assert ("'job-b' waits for 'a', which 'job-a' holds" in answer["detail"]) == (
        code == "deadlock"
    )


async def test_an_explanation_omits_a_forbidden_lock_that_the_holder_awaits_in_a_nested_acquire():
    async with guarded_api() as api:
        await api.allow("a", grant(Right.LOCK, prefixes=("a",)))
        outer = (await api.acquire("root", "a", "job")).json
        await api.acquire("root", "zebra", "other")
        await wait_inside_outer_hold(api, "root", outer, "zebra")
        shown = [await api.ask(who, "GET", "/api/v1/locks/a/explain") for who in ("root", "a")]

    assert [b"zebra" in one.content for one in shown] == [True, False]


@pytest.mark.parametrize(
    "value",
    ["a", "a;0;2025-05-04T10:11:12", "%FF;1;2025-05-04T10:11:12", "a;1;2025-13-04T10:11:12"],
)
async def test_a_malformed_outer_holds_header_is_rejected(value):
    async with guarded_api() as api:
        answer = await acquire_any(
            api, "root", "a", "b", wait=1, headers={OUTER_HOLDS_HEADER: value}
        )

    assert [one["field"] for one in answer.json["errors"]] == [OUTER_HOLDS_HEADER]


def test_the_outer_holds_header_escapes_names_and_drops_the_outermost_to_fit():
    name, at = "a;b, ü/%41" * 10, "1970-01-01T00:01:40"

    value = format_outer_holds([(name, number, at) for number in range(1, 100)])

    assert HEADER_CHARS_MAX * 0.9 < len(value) <= HEADER_CHARS_MAX
    assert parse_outer_holds(value)[-1] == (name, 99, 100)


@pytest.mark.parametrize("delay", [0, -1, 3_601, "soon"])
async def test_a_lock_delay_out_of_bounds_is_refused(delay):
    async with guarded_api() as api:
        answer = await api.ask("root", "PUT", "/api/v1/policies?prefix=", json={"lockDelay": delay})

    assert [one["field"] for one in answer.json["errors"]] == ["lockDelay"]


async def test_below_version_3_any_lock_and_lock_delay_are_refused_and_outer_holds_ignored():
    async with guarded_api(AccessMode.OPEN, Node(table=raised(2))) as api:
        refused = [
            await acquire_any(api, "root", "a", "b"),
            await api.ask("root", "PUT", "/api/v1/policies?prefix=", json={"lockDelay": 5}),
        ]
        outer = (await api.acquire("root", "a")).json
        inner = await wait_inside_outer_hold(api, "root", outer, "b")

    assert [one.json["code"] for one in refused] == ["upgrade_unfinished"] * 2
    assert inner["resource"] == "b"
