"""Quotas and rate limits per identity over HTTP, and the slowdown of invalid tokens."""

import asyncio

from gorilla.domain.access import Right
from tests.support.api.access import grant, guarded_api
from tests.support.service.stalls import ignore_stalls


async def test_quotas_limit_the_locks_waits_and_sessions_of_an_identity():
    limits = {"locks": 2, "waits": 1, "sessions": 1}
    async with guarded_api(limits=limits) as api:
        for name in ("one", "two"):
            await api.allow(name, grant(Right.LOCK))
        first = [await api.acquire("one", lock) for lock in ("a", "b", "c")]
        again = await api.acquire("one", "a")
        path = f"/api/v1/locks/a/{again.json['token']}"
        kept = await api.ask("one", "PUT", path, json={"timeout": 60})
        other = await api.acquire("two", "c")
        session = {"owner": "w", "ttl": 30}
        sessions = [await api.ask("one", "POST", "/api/v1/sessions", json=session) for _ in "12"]
        await api.ask("one", "DELETE", f"/api/v1/locks/a/{kept.json['token']}")
        waiting = asyncio.ensure_future(api.acquire("one", "c", wait=30))
        async with asyncio.timeout(5):
            while not api.node.replica.table.waiters:
                await asyncio.sleep(0.01)
        crowd = await api.acquire("one", "c", owner="x", wait=30)
        waiting.cancel()

    assert [answered.status for answered in first] == [200, 200, 429]
    assert first[2].json["bound"] == "access.max_locks"
    assert "Retry-After".lower() in first[2].headers
    assert (again.status, kept.status, other.status) == (200, 200, 200)
    assert [answered.status for answered in sessions] == [201, 429]
    assert crowd.json["bound"] == "access.max_waits"


async def test_concurrent_requests_cannot_exceed_a_quota():
    async with guarded_api(limits={"locks": 3, "waits": 2, "sessions": 2}) as api:
        await api.allow("one", grant(Right.LOCK))
        await api.allow("two", grant(Right.LOCK))
        await api.acquire("root", "busy")
        body = {"owner": "w", "timeout": 30}
        operations = [
            {"method": "POST", "path": f"/api/v1/locks/{n}", "body": body} for n in range(20)
        ]
        answered = await api.ask("one", "POST", "/api/v1/batch", json={"operations": operations})
        session = {"owner": "w", "ttl": 30}
        asked = (api.ask("one", "POST", "/api/v1/sessions", json=session) for _ in range(6))
        begun = await asyncio.gather(*asked)
        asked = (api.acquire("two", "busy", f"w{n}", wait=0.1) for n in range(6))
        waited = await asyncio.gather(*asked)
        released = answered.json["results"][0]["body"]
        await api.ask("one", "DELETE", f"/api/v1/locks/0/{released['token']}")
        again = [(await api.acquire("one", lock)).status for lock in ("x", "y")]

    statuses = sorted(result["status"] for result in answered.json["results"])
    assert statuses == [200] * 3 + [429] * 17
    assert sorted(one.status for one in begun) == [201] * 2 + [429] * 4
    assert sorted(one.status for one in waited) == [409] * 2 + [429] * 4
    assert again == [200, 429]


async def test_a_rate_limited_identity_can_still_extend_its_lock():
    ignore_stalls()
    async with guarded_api(limits={"requests_per_s": 20}) as api:
        await api.allow("one", grant(Right.LOCK))
        lock = (await api.acquire("one", "a")).json
        looked = [(await api.ask("one", "GET", "/api/v1/locks/a")).status for _ in range(40)]
        path = f"/api/v1/locks/a/{lock['token']}"
        kept = await api.ask("one", "PUT", path, json={"timeout": 60})
        other = await api.ask("root", "GET", "/api/v1/locks/a")

    assert looked[0] == 200
    assert 429 in looked
    assert (kept.status, other.status) == (200, 200)


async def test_reading_a_session_is_not_rate_limited():
    async with guarded_api(limits={"requests_per_s": 20}) as api:
        await api.allow("one", grant(Right.LOCK))
        opened = await api.ask("one", "POST", "/api/v1/sessions", json={"owner": "a", "ttl": 60})
        path = f"/api/v1/sessions/{opened.json['id']}"
        statuses = {(await api.ask("one", "GET", path)).status for _ in range(40)}

    assert statuses == {200}


async def test_invalid_tokens_are_delayed_but_valid_ones_from_the_same_address_are_not():
    ignore_stalls()
    async with guarded_api() as api:
        wrong = [
            asyncio.ensure_future(api.ask(f"gorilla_{n}", "GET", "/api/v1/locks"))
            for n in range(40)
        ]
        done, waiting = await asyncio.wait(wrong, timeout=0.5)
        right = await asyncio.wait_for(api.ask("root", "GET", "/api/v1/locks"), 0.5)
        answers = await asyncio.gather(*wrong)

    assert done
    assert waiting
    assert right.status == 200
    assert {answered.status for answered in answers} == {401}


async def test_batch_operations_are_rate_limited_except_for_extensions():
    async with guarded_api(limits={"requests_per_s": 20}) as api:
        await api.allow("one", grant(Right.LOCK))
        lock = (await api.acquire("one", "a")).json
        extend = {
            "method": "PUT",
            "path": f"/api/v1/locks/a/{lock['token']}",
            "body": {"timeout": 60},
        }
        look = {"method": "GET", "path": f"/api/v1/locks/a/{lock['token']}"}
        operations = [*[look] * 40, extend]
        asked = {"json": {"operations": operations}}
        results = (await api.ask("one", "POST", "/api/v1/batch", **asked)).json["results"]
        extend["path"] = f"/api/v1/locks/a/{results[-1]['body'].get('token')}"
        asked = {"json": {"operations": [extend]}}
        kept = await api.ask("one", "POST", "/api/v1/batch", **asked)

    statuses = [result["status"] for result in results]
    assert 429 in statuses[:-1]
    assert statuses.count(200) >= 2
    assert statuses[-1] == 200
    assert kept.status == 200
    assert kept.json["results"][0]["status"] == 200


async def test_a_replayed_request_gets_its_first_response_even_at_the_quota():
    async with guarded_api(limits={"locks": 1, "sessions": 1}) as api:
        for name in ("one", "two"):
            await api.allow(name, grant(Right.LOCK))

        async def ask(who, key, path, **body):
            asked = {"json": {"owner": "w", **body}, "headers": {"Idempotency-Key": key}}
            return await api.ask(who, "POST", f"/api/v1/{path}", **asked)

        requests = [
            ("k1", "sessions", {"ttl": 30}),
            ("k2", "locks/a", {"timeout": 30}),
            ("k3", "locks/b", {"timeout": 30, "wait": 5}),
        ]
        first = []
        for key, path, body in requests:
            first.append((await ask("one", key, path, **body)).json)
            if "token" in first[-1]:
                await api.ask("one", "DELETE", f"/api/v1/{path}/{first[-1]['token']}")
        for name in ("one", "two"):
            await api.acquire(name, f"of-{name}")

        again = [await ask("one", key, path, **body) for key, path, body in requests]
        new = await ask("one", "k4", "locks/a", timeout=30)
        of_another = await ask("two", "k2", "locks/a", timeout=30)

    assert [one.json.get("id") for one in again] == [one["id"] for one in first]
    assert (new.status, of_another.status) == (429, 429)


async def test_resuming_a_reserved_queue_position_does_not_count_against_the_wait_quota():
    async with guarded_api(limits={"waits": 1}) as api:
        await api.allow("one", grant(Right.LOCK))
        await api.acquire("root", "busy")
        asked = [await api.acquire("one", "busy", owner, wait=0.01, keepPlace=5) for owner in "wwx"]

    assert [one.json["code"] for one in asked] == ["wait_timeout", "wait_timeout", "quota_exceeded"]
