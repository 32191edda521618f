"""Tokens that expire or are revoked, and access modes that change, while jobs hold locks."""

import asyncio
import re

import pytest

from gorilla.domain.access import Right
from gorilla.domain.holders import split_holder
from gorilla.domain.limits import TOKEN_GRACE_MS
from gorilla.domain.table import LockTable
from gorilla.service.access.authentication import AccessMode
from tests.support.api.access import grant, guarded_api
from tests.support.api.server import membership_api
from tests.support.service.node import Node
from tests.support.service.stalls import ignore_stalls


async def test_revoking_a_token_cancels_its_waits_and_closes_its_streams_at_once():
    ignore_stalls()
    async with guarded_api() as api:
        await api.allow("ci", grant(Right.LOCK))
        await api.acquire("root", "db", "x")
        held = await api.acquire("ci", "other", "w")
        waiting = asyncio.ensure_future(api.acquire("ci", "db", "w", wait=60))
        watching = asyncio.ensure_future(api.ask("ci", "GET", "/api/v1/events"))
        async with asyncio.timeout(5):
            while not (api.node.replica.table.waiters and api.api.api.router):
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.1)

        assert (await api.ask("root", "DELETE", "/api/v1/access/tokens/ci")).status == 204
        refused = await asyncio.wait_for(waiting, 5)
        ended = await asyncio.wait_for(watching, 5)
        extended = await api.ask(
            "ci", "PUT", f"/api/v1/locks/other/{held.json['token']}", json={"timeout": 60}
        )

        assert refused.status == 401
        assert ended.status == 200
        assert extended.status == 401
        assert not api.node.replica.table.waiters
        # Its lock is held until it expires: the job may still be running.
        assert api.node.replica.table.lease("other") is not None


async def test_a_lock_acquired_before_access_was_enforced_is_still_usable_afterwards():
    async with guarded_api(AccessMode.OPEN) as api:
        first = await api.acquire(None, "db", "ci-1")
        waiting = asyncio.ensure_future(api.acquire(None, "db", "ci-2", wait=60))
        async with asyncio.timeout(5):
            while not api.node.replica.table.waiters:
                await asyncio.sleep(0.01)
        async with guarded_api(node=api.node) as enforced:
            await enforced.allow("ci", grant(Right.LOCK))
            again = await enforced.acquire("ci", "db", "ci-1")
            path = f"/api/v1/locks/db/{again.json['token']}"
            extended = await enforced.ask("ci", "PUT", path, json={"timeout": 60, "owner": "ci-1"})
            place = asyncio.ensure_future(enforced.acquire("ci", "db", "ci-2", wait=60))
            replaced = await asyncio.wait_for(waiting, 5)
            path = f"/api/v1/locks/db/{extended.json['token']}"
            released = await enforced.ask("ci", "DELETE", path)
            granted = await asyncio.wait_for(place, 5)
            # Switch back to open access.
            back = await api.acquire(None, "db", "ci-2")

    assert again.json["token"] == first.json["token"]
    assert (extended.status, released.status, granted.status) == (200, 204, 200)
    assert replaced.json["code"] == "wait_replaced"
    assert back.json["token"] == granted.json["token"]


@pytest.mark.parametrize("mode", [AccessMode.WARN, AccessMode.ENFORCE])
async def test_the_refusal_record_of_an_expired_token_names_its_identity(mode):
    async with guarded_api(mode) as api:
        await api.allow("ci", grant(Right.LOCK), ttl_ms=1)
        await asyncio.sleep(0.01)
        answered = await api.ask("ci", "GET", "/api/v1/locks")
        [refusal] = api.api.api._access._control.refusals

    assert answered.status == (401 if mode is AccessMode.ENFORCE else 200)
    assert refusal.identity == "ci"
    assert refusal.reason == "The token of 'ci' has expired."


async def test_session_stays_usable_after_all_tokens_are_revoked_and_access_is_opened():
    async with guarded_api(node=Node(expects_identities=True)) as api:
        await api.allow("ci", grant(Right.LOCK))
        begun = await api.ask("ci", "POST", "/api/v1/sessions", json={"owner": "w", "ttl": 30})
        session = {"owner": "w", "session": begun.json["id"]}
        assert (await api.ask("ci", "POST", "/api/v1/locks/a", json=session)).status == 200
        for name in ("ci", "root"):
            await api.node.tokens.revoke(name)
        async with membership_api(node=api.node) as opened:
            locks = [
                await opened.ask("POST", f"/api/v1/locks/{lock}", json=session) for lock in "ab"
            ]

    assert [answered.status for answered in locks] == [200, 200]


async def test_a_session_unknown_to_this_node_is_looked_up_again_after_a_read_barrier():
    async with guarded_api() as api:
        await api.allow("ci", grant(Right.LOCK))
        begun = await api.ask("ci", "POST", "/api/v1/sessions", json={"owner": "w", "ttl": 30})
        locks, session = api.node.locks, begun.json["id"]
        behind = LockTable()

        async def wait_for_linearizable_read():
            behind.session = table.session
            return 0

        table = api.node.replica.table
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(behind, "session", lambda _session: None, raising=False)
            patch.setattr(api.node.replica, "table", behind)
            patch.setattr(locks._reads, "wait_for_linearizable_read", wait_for_linearizable_read)
            holder = await locks.resolve_holder("w", "", (), session)

    assert split_holder(holder) == ("w", "ci")


async def test_token_revoked_during_a_repeated_acquire_does_not_release_the_lock_already_held(
    monkeypatch,
):
    async with guarded_api() as api:
        for name in ("ci", "new"):
            await api.allow(name, grant(Right.LOCK))
        first = await api.acquire("ci", "db")
        acquire = api.node.locks.acquire

        async def revoked_after(request, *arguments):
            outcome = await acquire(request, *arguments)
            await api.node.tokens.revoke(request.holder.partition("\x1f")[2])
            return outcome

        monkeypatch.setattr(api.node.locks, "acquire", revoked_after)
        refused = [await api.acquire("ci", "db"), await api.acquire("new", "other")]
        kept, other = map(api.node.replica.table.lease, ("db", "other"))

    assert [answered.status for answered in refused] == [401, 401]
    assert kept is not None
    assert kept.fencing_token == first.json["fencingToken"]
    assert other is None


@pytest.mark.parametrize("retry", ["none", "same key", "same owner", "same session"])
@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("locks/a", {}),
        ("locks/a", {"wait": 5}),
        ("locks", {"resources": ["a", "b"]}),
        ("any-lock", {"resources": ["a", "b"]}),
        ("batch", {}),
    ],
)
async def test_token_revoked_during_an_acquire_undoes_the_grant_unless_a_retry_also_received_it(
    path, fields, retry
):
    async with guarded_api() as slow, guarded_api(node=slow.node) as other:
        token = await slow.allow("ci", grant(Right.LOCK))
        table, consensus = slow.node.replica.table, slow.node.consensus
        body = {"owner": "w", "timeout": 30, **fields}
        if retry == "same session":
            opened = await slow.ask("ci", "POST", "/api/v1/sessions", json={"owner": "w", "ttl": 9})
            body["session"] = opened.json["id"]
        headers = {"Idempotency-Key": "k"} if retry == "same key" else {}
        if path == "batch":
            key = {"idempotencyKey": headers.pop("Idempotency-Key")} if headers else {}
            operation = {"method": "POST", "path": "/api/v1/locks/a", "body": body, **key}
            body = {"operations": [operation]}

        def send(api):
            return api.ask(token, "POST", f"/api/v1/{path}", json=body, headers=headers)

        # The first request is granted, but its outcome arrives only after the revocation.
        slow.node.is_deaf = True
        first = asyncio.ensure_future(send(slow))
        async with asyncio.timeout(5):
            while not table.lease_count:
                await asyncio.sleep(0.001)
        slow.node.is_deaf = False
        if retry in {"same key", "same owner"}:
            assert (await send(other)).status == 200
        await slow.node.tokens.revoke("ci")
        consensus.elect()  # pending commands are offered again
        refused = (await first).json

        assert (refused["results"][0] if path == "batch" else refused)["status"] == 401
        assert table.lease_count == (0 if retry == "none" else 2 if path == "locks" else 1)


async def acquire_lock_group_and_session(api, who):
    """Acquire a lock, a group and a session; return the paths that extend and release them."""
    body = {"resources": ["g1", "g2"], "owner": "w", "timeout": 30}
    begun = await api.ask(who, "POST", "/api/v1/sessions", json={"owner": "w", "ttl": 30})
    return (
        f"/api/v1/locks/db/{(await api.acquire(who, 'db')).json['token']}",
        f"/api/v1/groups/{(await api.ask(who, 'POST', '/api/v1/locks', json=body)).json['group']}",
        f"/api/v1/sessions/{begun.json['id']}",
    )


def move_clock(api, by_ms):
    wall_ms = api.node.clock.wall_ms
    api.node.clock.wall_ms = lambda: wall_ms() + by_ms


@pytest.mark.parametrize(
    "ending",
    ["expired", "expired, created again", "expired, rotated", "overlap", "no overlap", "twice"],
)
async def test_an_expired_token_can_only_extend_and_release_its_holds(ending):
    async with guarded_api() as api:
        old = await api.allow("ci", grant(Right.LOCK), ttl_ms=600_000)
        lock, group, session = await acquire_lock_group_and_session(api, old)
        if ending == "twice":
            await api.node.tokens.rotate("ci", overlap_ms=60_000)
        if not ending.startswith("expired"):
            await api.node.tokens.rotate("ci", overlap_ms=0 if ending == "no overlap" else 60_000)
        # A rotated-out secret is refused even if the node's clock is behind.
        move_clock(api, -60_000 if ending in {"no overlap", "twice"} else 601_000)
        if ending == "expired, created again":
            await api.allow("ci", grant(Right.LOCK))
        if ending == "expired, rotated":
            made = await api.ask("root", "POST", "/api/v1/access/tokens/ci/rotate")
            assert (await api.acquire(made.json["token"], "new")).status == 200

        served = set()
        for route in api.api.api.router.routes:
            api.api.api._access._slowdown._failed.clear()
            path = re.sub(r"\{\w+\}", "nowhere", route.template)
            if "/api/" in path and (await api.ask(old, route.method, path)).status != 401:
                served.add(route.operation_id)
        operations = [
            {"method": "PUT", "path": lock, "body": {"timeout": 60}},
            {"method": "PUT", "path": session},
            {"method": "POST", "path": "/api/v1/locks/x", "body": {"owner": "w", "timeout": 9}},
        ]
        batch = await api.ask(old, "POST", "/api/v1/batch", json={"operations": operations})
        assert [one["status"] for one in batch.json["results"]] == [200, 200, 401]
        lock = f"/api/v1/locks/db/{batch.json['results'][0]['body']['token']}"
        ended = [(await api.ask(old, "DELETE", path)).status for path in (lock, group, session)]

    assert ended == [204] * 3
    assert served == {
        *("extendLock", "releaseLock", "getLock", "extendGroup", "releaseGroup"),
        *("keepSession", "showSession", "endSession", "runBatch", "saveCheckpoint"),
    }


@pytest.mark.parametrize("is_rotated", [False, True])
async def test_the_grace_period_of_an_expired_token_ends_after_a_day_or_on_revocation(is_rotated):
    async with guarded_api() as api:
        paths = {}
        for name in ("late", "revoked"):
            await api.allow(name, grant(Right.LOCK), ttl_ms=60_000)
            paths[name] = f"/api/v1/locks/{name}/{(await api.acquire(name, name)).json['token']}"
            if is_rotated:
                await api.node.tokens.rotate(name, overlap_ms=0)

        async def statuses():
            return [(await api.ask(name, "GET", path)).status for name, path in paths.items()]

        move_clock(api, TOKEN_GRACE_MS - 600_000)
        assert await statuses() == [200, 200]
        await api.node.tokens.revoke("revoked")
        assert await statuses() == [200, 401]
        move_clock(api, 660_000)
        assert await statuses() == [401, 401]


async def test_the_caller_endpoint_reports_when_the_token_expires():
    async with guarded_api() as api:
        await api.allow("ci", grant(Right.LOCK))
        endless = (await api.ask("ci", "GET", "/api/v1/access")).json
        made = await api.node.tokens.rotate("ci", overlap_ms=3_600_000)
        told = (await api.ask("ci", "GET", "/api/v1/access")).json

    assert set(endless) == {"mode", "identity", "grants"}
    assert told["expireAtMs"] == made.record.old_ends_wall_ms
    assert told["graceUntilMs"] == told["expireAtMs"] + TOKEN_GRACE_MS
    assert 3_000 < told["expiresIn"] <= 3_600


async def test_the_caller_endpoint_reports_the_lifetime_of_a_current_secret_only():
    async with guarded_api() as api:
        await api.allow("ci", grant(Right.LOCK), ttl_ms=7_200_000)
        current = (await api.ask("ci", "GET", "/api/v1/access")).json
        await api.node.tokens.rotate("ci", overlap_ms=3_600_000)
        replaced = (await api.ask("ci", "GET", "/api/v1/access")).json

    assert (current["ttl"], "ttl" in replaced) == (7_200, False)
