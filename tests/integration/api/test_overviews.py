"""The overview of held locks, the search, prefixes and free locks, over HTTP."""

import asyncio
from urllib.parse import quote, urlencode

import pytest

from gorilla.domain.access import Right
from gorilla.service.locks import overviews, overviews as lock_search, overviews as overview_figures
from gorilla.service.locks.concerns import ConcernSettings
from tests.support.api.access import grant, guarded_api
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, open_client
from tests.support.service.node import Node, acquired
from tests.support.waiting import eventually


def names(held):
    return [one["resource"] for one in held]


async def test_overview_shows_contended_and_longest_held_locks():
    async with running_api() as api:

        async def ask(lock, owner, **more):
            body = {"owner": owner, "timeout": 60, **more}
            return await api.ask("POST", f"/api/v1/locks/{lock}", json=body)

        nothing = (await api.ask("GET", "/api/v1/overview")).json
        for lock in ("shop%2Fa", "shop%2Fb", "mail:1", "backup"):
            await ask(lock, "anna", reason="release")
        for owner in ("bob", "cay"):
            await ask("reports", owner, mode="shared")
        waits = [asyncio.create_task(ask("mail:1", owner, wait=30)) for owner in ("bob", "cay")]
        waits.append(asyncio.create_task(ask("backup", "bob", wait=30)))
        while len(api.node.replica.table.waiters) < 3:
            await asyncio.sleep(0.01)
        shown = (await api.ask("GET", "/api/v1/overview")).json
        some = (await api.ask("GET", "/api/v1/overview?limit=1&prefix=shop/")).json
        listed = (await api.ask("GET", "/api/v1/locks?consistency=stale")).json["locks"]
        for wait in waits:
            wait.cancel()

    assert (nothing["locks"], nothing["mostWaited"], nothing["prefixes"]) == (0, [], [])
    assert (shown["locks"], shown["holds"], shown["waiting"]) == (5, 6, 3)
    assert names(shown["mostWaited"]) == ["mail:1", "backup"]
    assert [one["waiting"] for one in shown["mostWaited"]] == [2, 1]
    expected = ["shop/a", "shop/b", "mail:1", "backup", "reports", "reports"]
    assert names(shown["heldLongest"]) == expected
    assert {one["id"]: one.keys() for one in shown["heldLongest"]} == {
        one["id"]: one.keys() for one in listed
    }
    assert shown["prefixes"] == [{"prefix": "shop/", "locks": 2}, {"prefix": "mail:", "locks": 1}]
    assert abs(shown["asOfMs"] - api.node.clock.wall_ms()) < 60_000
    assert (some["locks"], names(some["heldLongest"])) == (2, ["shop/a"])


async def test_a_search_finds_a_part_of_a_name_an_owner_or_a_reason():
    async with running_api() as api:

        async def found(query):
            answered = await api.ask("GET", f"/api/v1/search?{query}")
            assert answered.status == 200
            return names(answered.json["locks"]), answered.json["isComplete"]

        for lock, owner, reason in (
            ("deploy/Shop", "ci-7", "release"),
            ("mail", "shopkeeper", "x"),
            ("night", "anna", "the SHOP closes"),
            ("other", "anna", "Größe"),
        ):
            body = {"owner": owner, "timeout": 60, "reason": reason}
            path = f"/api/v1/locks/{lock.replace('/', '%2F')}"
            assert (await api.ask("POST", path, json=body)).status == 200

        assert await found("q=sHop") == (["deploy/Shop", "mail", "night"], True)
        assert await found("q=shop&limit=3") == (["deploy/Shop", "mail", "night"], True)
        assert await found("q=shop&limit=2") == (["deploy/Shop", "mail"], False)
        assert await found("q=gr%C3%B6SSE") == (["other"], True)
        assert await found("q=gro%CC%88%C3%9Fe") == (["other"], True)
        assert await found("q=nothing") == ([], True)


async def test_search_finds_a_lock_by_the_owner_or_reason_of_one_of_its_waiters(monkeypatch):
    monkeypatch.setattr(lock_search, "LEASES_PER_STEP", 1)
    async with guarded_api() as api:
        await api.allow("shop", grant(Right.LOOK, prefixes=("shop/",)))
        for lock in ("other", "shop%2Fa", "shop%2Fb"):
            await api.acquire("root", lock)
        waits = [
            asyncio.create_task(api.acquire("root", lock, owner=owner, reason=reason, wait=30))
            for lock, owner, reason in (
                ("shop%2Fb", "ci-9", "Pipeline 9"),
                ("shop%2Fb", "ci-8", "a fix"),
                ("other", "ci-9", "tests"),
            )
        ]
        while len(api.node.replica.table.waiters) < len(waits):
            await asyncio.sleep(0.01)
        by_reason, by_owner, some = [
            (await api.ask("root", "GET", f"/api/v1/search?{query}")).json
            for query in ("q=pipeline+9", "q=CI-9", "q=ci&limit=1")
        ]
        seen = (await api.ask("shop", "GET", "/api/v1/search?q=ci-9")).json
        for wait in waits:
            wait.cancel()

    assert (names(by_reason["locks"]), by_reason["isComplete"]) == (["shop/b"], True)
    assert (names(by_owner["locks"]), by_owner["isComplete"]) == (["other", "shop/b"], True)
    assert (len(some["locks"]), some["isComplete"]) == (1, False)
    assert names(seen["locks"]) == ["shop/b"]


@pytest.mark.parametrize(
    ("path", "field"),
    [
        ("overview?limit=0", "limit"),
        ("overview?limit=101", "limit"),
        ("overview?prefix=%00", "prefix"),
        ("overview?q=a", "q"),
        ("free-locks?limit=101", "limit"),
        ("search", "q"),
        ("search?q=", "q"),
        ("search?q=%0A", "q"),
        ("search?q=" + 256 * "a", "q"),
        ("search?q=a&limit=1001", "limit"),
    ],
)
async def test_error_names_the_invalid_parameter(path, field):
    async with running_api() as api:
        answered = await api.ask("GET", f"/api/v1/{path}")

    assert answered.status == 400
    assert [one["field"] for one in answered.json["errors"]] == [field]


async def test_the_overview_and_the_search_show_only_locks_that_the_caller_may_see():
    async with guarded_api() as api:
        await api.allow("shop", grant(Right.LOOK, prefixes=("shop/", "mail")))
        for lock in ("shop%2Fa", "shopping", "mail", "other"):
            await api.acquire("root", lock, reason="all of shop")
        everything = (await api.ask("root", "GET", "/api/v1/overview")).json
        shown = (await api.ask("shop", "GET", "/api/v1/overview")).json
        narrower = (await api.ask("shop", "GET", "/api/v1/overview?prefix=ma")).json
        elsewhere = (await api.ask("shop", "GET", "/api/v1/overview?prefix=other")).json
        found = (await api.ask("shop", "GET", "/api/v1/search?q=shop")).json

    assert everything["locks"] == 4
    assert (shown["locks"], names(shown["heldLongest"])) == (2, ["shop/a", "mail"])
    assert (narrower["locks"], names(narrower["heldLongest"])) == (1, ["mail"])
    assert (elsewhere["locks"], elsewhere["heldLongest"]) == (0, [])
    assert names(found["locks"]) == ["mail", "shop/a"]


async def test_other_requests_are_served_during_a_scan_of_all_locks(monkeypatch):
    for module in (lock_search, overview_figures):
        monkeypatch.setattr(module, "LEASES_PER_STEP", 1)
    async with running_api() as api:
        for number in range(100):
            await api.ask("POST", f"/api/v1/locks/{number}", json={"owner": "a", "timeout": 60})
        order = []

        async def ask(path):
            answered = await api.ask("GET", path)
            order.append(path)
            return answered.json

        long = ["/api/v1/search?q=a", "/api/v1/overview"]
        first, second, _ = await asyncio.gather(*map(ask, [*long, "/api/v1/locks/1"]))

    assert order[0] == "/api/v1/locks/1"
    assert (len(first["locks"]), first["isComplete"], second["locks"]) == (100, True, 100)


async def test_a_scan_of_too_many_locks_stops_at_its_time_budget_and_resumes_later(monkeypatch):
    for module in (lock_search, overview_figures):
        monkeypatch.setattr(module, "LEASES_PER_STEP", 1)
    async with running_api() as api:
        for number in range(9):
            await api.ask("POST", f"/api/v1/locks/{number}", json={"owner": "a", "timeout": 60})
        monkeypatch.setattr(overviews, "SCAN_TIMEOUT_S", 0)
        found = (await api.ask("GET", "/api/v1/search?q=a")).json
        answers = [await api.ask("GET", "/api/v1/overview") for _ in range(40)]

    assert (names(found["locks"]), found["isComplete"]) == (["0"], False)
    assert (answers[0].status, answers[0].json["code"]) == (503, "overloaded")
    assert (answers[-1].status, answers[-1].json["locks"]) == (200, 9)


async def test_search_stops_when_its_client_disconnects(monkeypatch):
    monkeypatch.setattr(lock_search, "LEASES_PER_STEP", 1)
    node = Node()
    for number in range(5):
        await acquired(node, "anna", str(number))

    found = await node.overviews.search("anna", is_gone=lambda: True)

    assert (len(found.leases), found.is_complete) == (1, False)


@pytest.mark.parametrize("kind", FACES)
async def test_the_client_can_fetch_the_overview_and_search(kind):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        for lock in ("shop/a", "shop/b", "mail"):
            await face(lambda c, lock=lock: c.acquire(lock, owner="anna", timeout=60))
        shown = await face(lambda c: c.overview("shop/", limit=1))
        found = await face(lambda c: c.search("SHOP", limit=1))

    assert (shown.locks, [one.resource for one in shown.held_longest]) == (2, ["shop/a"])
    assert ([one.resource for one in found.locks], found.is_complete) == (["shop/a"], False)


async def test_failed_job_is_flagged_until_it_succeeds_for_callers_who_may_see_it():
    async with guarded_api() as api:
        await api.allow("shop", grant(Right.LOOK, prefixes=("shop/",)))

        async def run(lock, end):
            body = {"owner": "cron-1", "timeout": 60, "onceFor": "night"}
            held = (await api.ask("root", "POST", f"/api/v1/locks/{lock}", json=body)).json
            await api.ask("root", "DELETE", f"/api/v1/locks/{lock}/{held['token']}?{end}")
            await api.node.concerns.sweep()

        async def overview(who):
            return (await api.ask(who, "GET", "/api/v1/overview")).json

        await run("pay%2Froll", "signal=SIGKILL")
        await run("shop%2Ffeed", "exitCode=3")
        await run("shop%2Fmail", "exitCode=0")
        whole, own = await overview("root"), await overview("shop")
        shown = (await api.ask("shop", "GET", "/api/v1/locks/shop%2Ffeed")).json
        await run("shop%2Ffeed", "exitCode=0")
        later = await overview("shop")

    assert (names(whole["concerns"]), whole["concernCount"]) == (["pay/roll", "shop/feed"], 2)
    assert (own["concerns"], own["concernCount"]) == ([shown["concern"]], 1)
    assert (shown["concern"]["kind"], shown["concern"]["run"]["exitCode"]) == ("failed", 3)
    assert (names(whole["mishaps"]), names(own["mishaps"])) == (
        ["shop/feed", "pay/roll"],
        ["shop/feed"],
    )
    assert (later["concerns"], later["concernCount"]) == ([], 0)


async def test_holder_that_stops_extending_is_not_flagged_if_its_waiters_accept_other_locks():
    async with running_api() as api:
        watch = api.node.concerns
        watch.settings = ConcernSettings(after_ms=1)
        api.node.clock.stop()
        for lock in ("gpu0", "gpu1"):
            await api.ask("POST", f"/api/v1/locks/{lock}", json={"owner": lock, "timeout": 2})
        asked = {"owner": "anna", "timeout": 60, "wait": 30}
        pool = api.ask("POST", "/api/v1/any-lock", json={**asked, "resources": ["gpu0", "gpu1"]})
        one = api.ask("POST", "/api/v1/locks/gpu1", json={**asked, "owner": "ben"})
        waits = [asyncio.create_task(each) for each in (pool, one)]
        await eventually(lambda: len(api.node.replica.table.waiters) == 2)
        api.node.clock.skew_s += 1.1
        await acquired(api.node, "carla", "later")
        found = [watch.concern_for(lock) is not None for lock in ("gpu0", "gpu1")]
        for wait in waits:
            wait.cancel()
    assert found == [False, True]


async def test_the_overview_can_list_elected_leaders_separately():
    async with running_api() as api:
        for lock in ("elections/a", "elections/b", "job"):
            await acquired(api.node, "anna", lock)
        listed = (await api.ask("GET", "/api/v1/overview?limit=1")).json
        apart = (await api.ask("GET", "/api/v1/overview?limit=1&leaders=apart")).json
    assert (names(listed["heldLongest"]), names(apart["heldLongest"])) == (["elections/a"], ["job"])
    assert apart["leaders"] == [{"prefix": "elections/", "locks": 2}]


async def test_child_prefixes_are_paginated_and_count_only_locks_visible_to_the_caller(
    monkeypatch,
):
    monkeypatch.setattr(overviews, "NAMES_EXAMINED_MAX", 3)
    async with guarded_api() as api:
        await api.allow("some", grant(Right.LOOK, prefixes=("t/a/1", "t/c:")))
        for lock in ["t/0", "t/1", "t/2", "t/3", "t/a/1", "t/a/2/x", "t/b/", "t/c:1", "t/d", "u/1"]:
            await acquired(api.node, "anna", lock)

        async def below(who, prefix):
            found, query = {}, {"prefix": prefix, "limit": 2}
            while query.get("cursor", "") is not None:
                page = (await api.ask(who, "GET", f"/api/v1/prefixes?{urlencode(query)}")).json
                assert found.keys().isdisjoint(one["prefix"] for one in page["prefixes"])
                found |= {one["prefix"]: one["locks"] for one in page["prefixes"]}
                query["cursor"] = page["cursor"]
            return found

        assert await below("root", "") == {"t/": 9, "u/": 1}
        assert await below("root", "t/") == {"t/a/": 2, "t/b/": 1, "t/c:": 1}
        assert await below("root", "t/a") == {"t/a/": 2}
        assert await below("some", "") == {"t/": 2}
        assert await below("some", "t/") == {"t/a/": 1, "t/c:": 1}


async def test_wait_for_any_of_several_locks_is_listed_once_and_not_reported_as_stuck():
    phones = [f"phones/{number}" for number in range(4)]
    async with guarded_api() as api:
        await api.allow("some", grant(Right.LOOK, prefixes=("phones/2", "phones/3")))
        for lock in (*phones, "shop"):
            await acquired(api.node, "anna", lock)
        requests = [
            ("any-lock", {"resources": phones}),
            ("any-lock", {"resources": phones[::-1]}),
            ("any-lock", {"resources": phones[2:]}),
            ("locks/phones%2F2", {}),
            ("locks/shop", {}),
        ]
        waits = []
        for path, fields in requests:
            body = {"owner": f"ci-{len(waits)}", "timeout": 60, "wait": 30, **fields}
            waits.append(asyncio.create_task(api.ask("root", "POST", f"/api/v1/{path}", json=body)))
            await eventually(lambda: len(api.node.replica.table.waiters) == len(waits))
        whole = (await api.ask("root", "GET", "/api/v1/overview?limit=4")).json
        part = (await api.ask("some", "GET", "/api/v1/overview")).json
        why = (await api.ask("root", "GET", "/api/v1/locks/phones%2F1/explain")).json
        for wait in waits:
            wait.cancel()

    assert (whole["waiting"], names(whole["mostWaited"])) == (5, ["phones/2", "shop"])
    assert [(one["owner"], one["waiting"], one.get("anyOf")) for one in whole["queues"]] == [
        ("ci-0", 2, phones),
        ("ci-2", 1, phones[2:]),
        ("ci-3", 1, None),
        ("ci-4", 1, None),
    ]
    assert part["queues"][0]["anyOf"] == phones[2:]
    assert "firstWaitsFor" not in why
    assert "takes whichever of 4 locks is free first" in why["sentence"]


async def test_free_locks_route_lists_recently_used_locks_that_can_be_acquired_now(monkeypatch):
    monkeypatch.setattr(overviews, "LEASES_PER_STEP", 2)
    async with guarded_api() as api:
        await api.allow("some", grant(Right.LOOK, prefixes=("gpu/b/", "gpu/held")))

        async def free(who, query):
            return (await api.ask(who, "GET", f"/api/v1/free-locks?{query}")).json

        for lock, policy in (("gpu/gap", {"minGap": 600}), ("gpu/delay", {"lockDelay": 600})):
            await api.ask("root", "PUT", f"/api/v1/policies?prefix={lock}", json=policy)
        for lock in ("gpu/2", "gpu/b/1", "gpu/1", "gpu/gap", "gpu/delay", "gpu/kept", "phones/0"):
            await acquired(api.node, "anna", lock)
            await api.ask("root", "DELETE", f"/api/v1/locks/{quote(lock, safe='')}?reason=test")
        await acquired(api.node, "anna", "gpu/held")
        group = {"resources": ["gpu/held", "gpu/kept"], "owner": "ben", "timeout": 60, "wait": 30}
        wait = asyncio.create_task(api.ask("root", "POST", "/api/v1/locks", json=group))
        await eventually(lambda: len(api.node.replica.table.waiters) == 1)
        gpus = await free("root", "prefix=gpu/&limit=2")
        everything, visible = await free("root", ""), await free("some", "")
        wait.cancel()

    assert gpus == {
        "prefix": "gpu/",
        "held": 1,
        "free": 3,
        "reserved": 3,
        "resources": ["gpu/1", "gpu/2"],
        "prefixes": [{"prefix": "gpu/b/", "held": 0, "free": 1}],
    }
    assert everything["prefixes"] == [
        {"prefix": "gpu/", "held": 1, "free": 3},
        {"prefix": "phones/", "held": 0, "free": 1},
    ]
    assert (visible["resources"], visible["reserved"]) == (["gpu/b/1"], 0)
    assert visible["prefixes"] == [{"prefix": "gpu/", "held": 1, "free": 1}]
