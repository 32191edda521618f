"""A credential must be valid when its request is carried out, not only when the head arrives."""

import asyncio
import contextlib
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from types import UnionType

import pytest
from msgspec.structs import replace

from gorilla.api.declaration import PUBLIC_PERMISSION, Route
from gorilla.domain.access import CreateAccessToken, RevokeAccessToken, Right, RotateAccessToken
from gorilla.domain.limits import TOKEN_GRACE_MS
from gorilla.service.access import authentication
from gorilla.service.access.authentication import AccessMode, hash_token
from gorilla.service.settings import LockSettings
from tests.support.api.access import ALL, GuardedApi, grant, guarded_api
from tests.support.api.server import RawResponse, raw_connection, read_raw
from tests.support.domain.builders import batch, raised
from tests.support.service.node import Fate, Node
from tests.support.waiting import eventually

HOUR_MS = 3_600_000
TOKENS = "/api/v1/access/tokens"
CHOSEN = "gorilla_chosen-by-the-caller"
CHILD = {"name": "child", "grants": [{"may": ["lock"]}]}
DIGEST = {"digest": hash_token(CHOSEN).hex()}
POLICY = ("PUT", "/api/v1/policies?prefix=a")
ENDINGS = ["revoked", "expired", "rotated", "expired, then revoked", "past its grace"]


async def end_token(api: GuardedApi, name: str, ending: str) -> None:
    if ending.startswith("expired"):
        api.node.clock.wall_step_ms += HOUR_MS
    if ending == "past its grace":
        api.node.clock.wall_step_ms += HOUR_MS + TOKEN_GRACE_MS
    if ending == "rotated":
        await api.node.tokens.rotate(name, overlap_ms=0)
    if ending.endswith("revoked"):
        await api.node.tokens.revoke(name)


@contextlib.asynccontextmanager
async def late_body(
    api: GuardedApi, who: str, method: str, path: str, body: object
) -> AsyncIterator[Callable[[], Awaitable[RawResponse]]]:
    """Send a head, wait until the node asks for the body, and yield a function that sends it."""
    content = json.dumps(body).encode()
    async with raw_connection(api.api.port) as (reader, writer):
        writer.write(
            f"{method} {path} HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer {api.tokens[who]}\r\n"
            f"Expect: 100-continue\r\nContent-Length: {len(content)}\r\n\r\n".encode()
        )
        assert (await read_raw(reader)).status == 100, (method, path)

        def finish() -> Awaitable[RawResponse]:
            writer.write(content)
            return read_raw(reader)

        yield finish


def example_path(route: Route) -> str:
    path = re.sub(r"\{\w+\}", "root", route.template)
    required = [f"{name}=a" for name, parameter in route.query.items() if parameter.required]
    return f"{path}?{'&'.join(required)}" if required else path


def revoke_at_another_node(api: GuardedApi, name: str) -> None:
    api.node.consensus.write(batch((1, RevokeAccessToken(name)), origin="other"))
    assert api.node.replica.table.access.get(name) is None


@pytest.mark.parametrize("ending", ENDINGS)
async def test_every_route_refuses_a_token_that_ends_before_the_body_arrives(ending):
    async with guarded_api() as api:
        routes = [
            route
            for route in api.api.api.router.routes
            if route.body is not None or route.operation_id == "releaseLock"
        ]
        assert len(routes) > 15
        for route in routes:
            name = route.operation_id.lower()
            await api.allow(name, grant(ALL), ttl_ms=HOUR_MS)
            request = route.method, example_path(route), route.example or {}
            async with late_body(api, name, *request) as finish:
                await end_token(api, name, ending)
                submitted = api.node.proposals.counts.submitted
                response = await finish()

            has_grace = route.permission.in_grace and ending in {"expired", "rotated"}
            assert (response.status == 401) != has_grace, (name, response.content)
            assert has_grace or api.node.proposals.counts.submitted == submitted, name


@pytest.mark.parametrize("ending", ["revoked", "expired"])
async def test_no_route_acts_for_a_token_that_ends_while_the_request_waits_for_a_leader(ending):
    settings = LockSettings(request_deadline_s=60, leader_grace_s=60)
    async with guarded_api(node=Node(settings=settings)) as api:
        consensus, connections = api.node.consensus, api.api.connections
        await api.allow("ci", grant(ALL), ttl_ms=HOUR_MS)
        assert (await api.ask("ci", "GET", "/api/v1/access")).status == 200
        routes = [
            route
            for route in api.api.api.router.routes
            if route.permission != PUBLIC_PERMISSION
            and route.operation_id != "watchEvents"  # never ends
            and not (route.permission.in_grace and ending == "expired")
        ]
        consensus.lose_leader()
        served = connections.requests
        requests = {
            route.operation_id: asyncio.ensure_future(
                api.ask("ci", route.method, example_path(route), json=route.example)
            )
            for route in routes
        }
        await eventually(lambda: connections.requests == served + len(routes))
        await eventually(lambda: count_unfinished(requests) == count_serving(api))
        waiting = {name: request for name, request in requests.items() if not request.done()}
        offered = len(consensus.offered)

        consensus.elect()
        if ending == "revoked":
            revoke_at_another_node(api, "ci")
        else:
            api.node.clock.wall_step_ms += HOUR_MS
        responses = dict(zip(waiting, await asyncio.gather(*waiting.values()), strict=True))

    if ending == "revoked":
        results = responses.pop("runBatch").json["results"]
        assert [result["status"] for result in results] == [401, 401]
    assert len(responses) > 25
    assert {name: got.status for name, got in responses.items() if got.status != 401} == {}
    assert consensus.offered[offered:] == []


def count_unfinished(requests: dict[str, asyncio.Future]) -> int:
    return sum(not request.done() for request in requests.values())


def count_serving(api: GuardedApi) -> int:
    return sum(connection._task is not None for connection in api.api.connections.open)


async def test_an_operation_of_a_batch_has_grace_only_if_its_own_route_has():
    async with guarded_api() as api:
        await api.allow("ci", grant(Right.LOCK), ttl_ms=HOUR_MS)
        held = (await api.acquire("ci", "db")).json["token"]
        api.node.clock.wall_step_ms += HOUR_MS // 2
        operations = [
            {"method": "POST", "path": "/api/v1/locks/new", "body": {"owner": "w", "timeout": 9}},
            {"method": "DELETE", "path": f"/api/v1/locks/db/{held}"},
        ]
        request = "POST", "/api/v1/batch", {"operations": operations}
        async with late_body(api, "ci", *request) as finish:
            await end_token(api, "ci", "expired")
            results = (await finish()).json["results"]

    assert [result["status"] for result in results] == [401, 204]


async def test_a_token_that_left_the_cache_of_identities_is_checked_again_too(monkeypatch):
    monkeypatch.setattr(authentication, "CACHED_IDENTITIES_MAX", 10)
    async with guarded_api() as api:
        await api.allow("ci", grant(ALL))
        async with late_body(
            api, "ci", "POST", "/api/v1/sessions", {"owner": "w", "ttl": 9}
        ) as end:
            for name in "abcdefghijk":
                await api.ask(await api.allow(name, grant(ALL)), "GET", "/api/v1/access")
            await end_token(api, "ci", "rotated")

            assert (await end()).status == 401


async def test_a_node_that_is_cut_off_while_the_body_arrives_changes_no_members():
    async with guarded_api(node=Node(settings=LockSettings(leader_grace_s=0.01))) as api:
        [route] = [each for each in api.api.api.router.routes if each.operation_id == "addMember"]
        async with late_body(api, "root", "POST", route.template, route.example) as finish:
            api.node.consensus.lose_leader()

            assert (await finish()).json["code"] == "no_quorum"


async def test_a_late_body_does_not_rotate_a_token_that_took_over_the_name():
    async with guarded_api() as api:
        for name in ("team", "job"):
            await api.allow(name, grant(ALL, prefixes=("team/",)))
        async with late_body(api, "team", "POST", f"{TOKENS}/job/rotate", {}) as finish:
            await api.node.tokens.revoke("job")
            await api.allow("job", grant(ALL))

            assert (await finish()).status == 403


async def test_a_command_of_a_revoked_token_is_not_resent_to_a_new_leader():
    async with guarded_api() as api:
        consensus = api.node.consensus
        await api.allow("ci", grant(ALL))
        consensus.fates.append(Fate.DROP)
        request = asyncio.ensure_future(api.ask("ci", *POLICY, json={"maxTimeout": 1}))
        await eventually(lambda: not consensus.fates)
        consensus.elect()
        revoke_at_another_node(api, "ci")

        assert (await request).json["code"] == "outcome_unknown"
        assert not api.node.replica.table.policies


async def overtaken_by_revocation(api: GuardedApi, path: str, body: object) -> asyncio.Future:
    """Send a request as ``leaked``, and revoke that token while the command is in flight."""
    await api.allow("leaked", grant(ALL))
    api.node.consensus.fates.append(Fate.DELAY)
    request = asyncio.ensure_future(api.ask("leaked", "POST", path, json=body))
    await eventually(lambda: not api.node.consensus.fates)
    revoke_at_another_node(api, "leaked")
    return request


@pytest.mark.parametrize("mode", [AccessMode.ENFORCE, AccessMode.OPEN])
@pytest.mark.parametrize("secret", [{}, DIGEST], ids=["generated", "chosen"])
async def test_a_token_whose_entry_follows_the_revocation_of_its_creator_is_removed(mode, secret):
    async with guarded_api(mode) as api:
        request = await overtaken_by_revocation(api, TOKENS, CHILD | secret)
        api.node.consensus.deliver_delayed()
        response = await request
        names = [token.name for token in api.node.replica.table.access]

    assert (response.status, names) == (401, ["root"])
    assert "token" not in response.json


async def test_a_chosen_secret_never_works_if_the_node_can_not_remove_the_late_token():
    async with guarded_api() as api:
        request = await overtaken_by_revocation(api, TOKENS, CHILD | DIGEST)
        api.node.proposals.close()
        api.node.consensus.deliver_delayed()
        await eventually(lambda: api.node.replica.table.access.get("child") is not None)

        assert (await request).status == 504
        assert (await api.ask(CHOSEN, "GET", "/api/v1/access")).status == 401


@pytest.mark.parametrize("lost_command", [0, 1])
async def test_a_creation_with_a_chosen_secret_is_completed_by_a_retry(lost_command):
    async with guarded_api(node=Node(settings=LockSettings(request_deadline_s=0.5))) as api:
        consensus = api.node.consensus
        consensus.fates.extend([Fate.DELIVER] * lost_command + [Fate.DELAY])
        first = await api.ask("root", "POST", TOKENS, json=CHILD | DIGEST)
        if not lost_command:
            consensus.deliver_delayed()
        retries = [await api.ask("root", "POST", TOKENS, json=CHILD | DIGEST) for _ in range(2)]
        caller = await api.ask(CHOSEN, "GET", "/api/v1/access")

    assert [response.status for response in (first, *retries)] == [504, 201, 201]
    assert caller.json["identity"] == "child"


@pytest.mark.parametrize(
    ("path", "name", "status"),
    [
        (TOKENS, "child", 409),
        (TOKENS, "leaked", 201),
        (f"{TOKENS}/job/rotate", None, 400),
        (f"{TOKENS}/leaked/rotate", None, 200),
    ],
)
async def test_a_digest_in_use_is_not_submitted_so_no_token_revives_itself(path, name, status):
    async with guarded_api() as api:
        await api.allow("job", grant(Right.LOCK))
        body = {"digest": hash_token(await api.allow("leaked", grant(ALL))).hex()}
        if name:
            body |= {"name": name, "grants": [{"may": ["look", "lock", "break", "operate"]}]}
        response = await api.ask("leaked", "POST", path, json=body)

        assert count_offered(api, CreateAccessToken | RotateAccessToken) == 3  # the setup
        assert response.status == status


def count_offered(api: GuardedApi, kind: type | UnionType) -> int:
    offered = api.node.consensus.offered
    return sum(isinstance(command, kind) for sent in offered for _, command in sent.commands)


async def test_an_expired_token_is_created_again_with_its_own_secret():
    async with guarded_api() as api:
        for _ in range(2):
            api.node.clock.wall_step_ms += HOUR_MS
            created = await api.ask("root", "POST", TOKENS, json=CHILD | DIGEST | {"ttl": 600})

            assert created.status == 201
            assert (await api.ask(CHOSEN, "GET", "/api/v1/access")).status == 200


@pytest.mark.parametrize("name", ["leaked", "heir"])
async def test_a_sender_stays_revoked_although_its_secret_is_given_to_a_new_token(name):
    async with guarded_api() as api:
        request = await overtaken_by_revocation(api, TOKENS, CHILD)
        digest = hash_token(api.tokens["leaked"])
        await api.node.tokens.create(name, (grant(Right.LOOK),), by="root", digest=digest)
        api.node.consensus.deliver_delayed()

        assert (await request).status == 401
        assert api.node.replica.table.access.get("child") is None


async def test_a_revoked_token_has_no_grace_although_its_secret_is_given_to_another_token():
    async with guarded_api() as api:
        digest = hash_token(await api.allow("leaked", grant(ALL)))
        held = (await api.acquire("leaked", "db")).json["token"]
        async with late_body(api, "leaked", "DELETE", f"/api/v1/locks/db/{held}", {}) as finish:
            await api.node.tokens.revoke("leaked")
            await api.node.tokens.create("heir", (grant(Right.LOOK),), by="root", digest=digest)

            assert (await finish()).status == 401


async def start_chosen_secret(api: GuardedApi, is_new: bool, fate: Fate) -> asyncio.Future:
    """Let ``admin`` give ``child`` the chosen secret; ``fate`` meets the command that does it."""
    await api.allow("admin", grant(ALL))
    if not is_new:
        await api.allow("child", grant(Right.LOCK))
    sender = hash_token(api.tokens["admin"])
    chosen = {"digest": hash_token(CHOSEN), "sender_digest": sender}
    api.node.consensus.fates.extend([Fate.DELIVER] * is_new + [fate])
    request = asyncio.ensure_future(
        api.node.tokens.create("child", (grant(Right.LOCK),), by="admin", **chosen)
        if is_new
        else api.node.tokens.rotate("child", overlap_ms=0, **chosen)
    )
    await eventually(lambda: not api.node.consensus.fates)
    return request


async def finish_cleanup(api: GuardedApi, request: asyncio.Future) -> None:
    await asyncio.gather(request, return_exceptions=True)
    await eventually(lambda: not api.node.tokens._cleanups)


@pytest.mark.parametrize("is_new", [False, True], ids=["rotation", "creation"])
@pytest.mark.parametrize("by_snapshot", [False, True], ids=["entries", "snapshot"])
async def test_a_secret_from_before_the_revocation_of_its_sender_stays(is_new, by_snapshot, caplog):
    async with guarded_api(node=Node(settings=LockSettings(request_deadline_s=0.5))) as api:
        consensus, replica = api.node.consensus, api.node.replica
        request = await start_chosen_secret(api, is_new, Fate.DROP)
        repeat = batch((1, RotateAccessToken("child", hash_token(CHOSEN), 0)), origin="second")
        if by_snapshot:
            table = raised()
            for applied in consensus.entries:
                table.apply(applied)
            table.access.set(replace(table.access.get("child"), digest=hash_token(CHOSEN)))
            table.access.drop("admin")
            consensus.lose_leader()
            replica.install_state(consensus.index, table)
            consensus.elect()
        else:
            consensus.write(repeat)
            revoke_at_another_node(api, "admin")
        await finish_cleanup(api, request)

        assert (await api.ask(CHOSEN, "GET", "/api/v1/access")).status == 200
        assert ("a snapshot hides" in caplog.text) == by_snapshot


@pytest.mark.parametrize("fate", [Fate.DROP, Fate.REFUSE])
async def test_the_secret_of_a_new_token_is_not_resent_after_the_revocation(fate):
    async with guarded_api() as api:
        request = await start_chosen_secret(api, True, fate)
        revoke_at_another_node(api, "admin")
        rotations = count_offered(api, RotateAccessToken)
        api.node.consensus.elect()
        await finish_cleanup(api, request)

        assert count_offered(api, RotateAccessToken) == rotations
        assert api.node.replica.table.access.get("child") is None


@pytest.mark.parametrize("evasion", ["cancels", "rotates again"])
async def test_a_revoked_sender_does_not_evade_the_removal(evasion):
    async with guarded_api() as api:
        consensus = api.node.consensus
        request = await start_chosen_secret(api, False, Fate.DELAY)
        revoke_at_another_node(api, "admin")
        if evasion == "cancels":
            request.cancel()
        consensus.write(consensus.offered[-1])
        if evasion == "rotates again":
            again = RotateAccessToken("child", hash_token("another"), 0)
            consensus.write(batch((1, again), origin="second"))
        await finish_cleanup(api, request)

        assert api.node.replica.table.access.get("child") is None


@pytest.mark.parametrize("secret", [{}, DIGEST], ids=["generated", "chosen"])
async def test_a_rotation_that_follows_the_revocation_gives_the_caller_no_secret(secret):
    async with guarded_api() as api:
        await api.allow("job", grant(Right.LOCK))
        request = await overtaken_by_revocation(api, f"{TOKENS}/job/rotate", secret)
        api.node.consensus.deliver_delayed()
        response = await request
        statuses = [(await api.ask(who, "GET", "/api/v1/access")).status for who in (CHOSEN, "job")]
        audit = await api.ask("root", "GET", "/api/v1/access/audit")

    assert (response.status, "token" in response.json) == (401, False)
    assert statuses == [401, 401 if secret else 200]
    assert b'"unauthenticated"' in audit.content


async def test_a_rotation_to_a_chosen_secret_is_undone_although_its_outcome_was_unknown():
    async with guarded_api(node=Node(settings=LockSettings(request_deadline_s=0.5))) as api:
        await api.allow("job", grant(Right.LOCK))
        request = await overtaken_by_revocation(api, f"{TOKENS}/job/rotate", DIGEST)
        api.node.is_deaf = True
        api.node.consensus.deliver_delayed()

        assert (await request).status == 504
        api.node.is_deaf = False
        await eventually(lambda: api.node.replica.table.access.get("job") is None)


async def test_a_token_rotates_itself_at_a_cluster_version_that_forgets_the_old_secret():
    async with guarded_api(node=Node(table=raised(2))) as api:
        await api.allow("ops", grant(ALL))
        rotated = await api.ask("ops", "POST", f"{TOKENS}/ops/rotate", json={"overlap": 0} | DIGEST)

        assert rotated.status == 200
        assert (await api.ask(CHOSEN, "GET", "/api/v1/access")).status == 200
