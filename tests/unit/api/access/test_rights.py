"""Authorisation over HTTP, for every route, right, prefix and access mode."""

import asyncio
import contextlib
import re

import pytest

from gorilla.api.declaration import PUBLIC_PERMISSION, PermissionScope
from gorilla.domain.access import Right
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from gorilla.domain.versions import ACCESS_LEVEL
from gorilla.service.access.authentication import (
    AccessMode,
    AccessRuleKind,
    ConfiguredAccessRule,
    ConfiguredTokens,
    VerifiedCredential,
    hash_token,
)
from gorilla.service.access.rights import ALL_PERMISSIONS
from tests.support.api.access import ALL, GuardedApi, grant, guarded_api, version_1_table
from tests.support.api.server import membership_api
from tests.support.domain.builders import raised
from tests.support.service.node import Node, acquired

DENIED = {401, 403}


def concrete_path(route, lock="a%2Fx"):
    """Return a concrete path for a route, with names that don't exist."""
    path = route.template.replace("{resource}", lock)
    return re.sub(r"\{\w+\}", "nowhere", path)


def request_method(route):
    """Return the route's method, but HEAD for the event stream, which never ends."""
    return "HEAD" if route.operation_id == "watchEvents" else route.method


async def status(api, who, route, lock="a%2Fx"):
    answered = await api.ask(who, request_method(route), concrete_path(route, lock))
    return answered.status


async def test_without_a_token_only_public_routes_are_served():
    async with guarded_api() as api:
        for route in api.api.api.router.routes:
            is_open = route.permission == PUBLIC_PERMISSION
            assert is_open != route.template.startswith("/api/")
            api.api.api._access._slowdown._failed.clear()
            for who in (None, "gorilla_unknown", "not a token"):
                assert (await status(api, who, route) != 401) == is_open, route.operation_id


@pytest.mark.parametrize("right", list(Right))
async def test_each_right_allows_its_routes_and_no_others(right):
    async with guarded_api() as api:
        await api.allow("one", grant(right))
        for route in api.api.api.router.routes:
            permission = route.permission
            if permission.right is None or permission.in_every_mode:
                continue
            is_allowed = permission.right in {right, Right.LOOK}
            answered = await status(api, "one", route)
            assert (answered not in DENIED) == is_allowed, (route.operation_id, answered)


async def test_a_right_applies_only_within_its_prefix():
    async with guarded_api() as api:
        every = Right.LOOK | Right.LOCK | Right.BREAK | Right.OPERATE
        await api.allow("a", grant(every, prefixes=("a/",)))
        for route in api.api.api.router.routes:
            permission = route.permission
            if permission.right is None or permission.in_every_mode:
                continue
            answered = await status(api, "a", route), await status(api, "a", route, "b%2Fx")
            allowed = tuple(each not in DENIED for each in answered)
            if permission.scope is PermissionScope.LOCK:
                assert allowed == (True, False), route.operation_id
            elif permission.scope is PermissionScope.ALL:
                assert allowed == (False, False), route.operation_id
            else:
                assert allowed == (True, True), route.operation_id


@pytest.mark.parametrize("mode", [AccessMode.OPEN, AccessMode.WARN])
async def test_everything_works_without_a_token_until_access_is_enforced(mode):
    async with guarded_api(mode) as api:
        for route in api.api.api.router.routes:
            is_served = "/access" not in route.template or route.operation_id == "getCaller"
            assert (await status(api, None, route) != 401) == is_served, route.operation_id
        refusals = list(api.api.api._access._control.refusals)
        needs = {route.operation_id: route.permission for route in api.api.api.router.routes}

    on_tokens = [one for one in refusals if needs[one.operation].in_every_mode]
    others = [one for one in refusals if not needs[one.operation].in_every_mode]
    assert on_tokens
    assert all(refusal.is_enforced for refusal in on_tokens)
    assert bool(others) == (mode is AccessMode.WARN)
    assert all(not refusal.is_enforced for refusal in others)


async def test_routes_for_several_locks_check_the_right_on_each():
    async with guarded_api() as api:
        await api.allow("a", grant(Right.LOCK, Right.OPERATE, prefixes=("a/",), owners=("ci-*",)))

        def several(*locks, owner="ci-1"):
            body = {"resources": locks, "owner": owner, "timeout": 30}
            return api.ask("a", "POST", "/api/v1/locks", json=body)

        assert (await several("a/1", "b/1")).status == 403
        assert (await several("a/1", "a/2", owner="anna")).status == 403
        assert (await several("a/1", "a/2")).status == 200
        session = await api.ask("a", "POST", "/api/v1/sessions", json={"owner": "anna", "ttl": 9})
        assert session.status == 403
        for prefix, expected in (("a/b", 200), ("b", 403), ("", 403)):
            path = f"/api/v1/policies?prefix={prefix}"
            answered = await api.ask("a", "PUT", path, json={"maxTimeout": 9})
            assert answered.status == expected, prefix
            if expected == 403:
                assert (await api.ask("a", "DELETE", path)).status == 403


async def test_a_group_or_session_secret_does_not_bypass_prefix_rights():
    async with guarded_api() as api:
        await api.allow("a", grant(Right.LOCK, prefixes=("a/",)))
        await api.allow("too", grant(Right.LOCK, prefixes=("a/",)))
        await api.allow("b", grant(Right.LOCK, prefixes=("b/",)))
        body = {"resources": ["a/1", "a/2"], "owner": "w", "timeout": 30}
        group = (await api.ask("a", "POST", "/api/v1/locks", json=body)).json["group"]
        begun = await api.ask("a", "POST", "/api/v1/sessions", json={"owner": "w", "ttl": 30})
        session = begun.json["id"]
        body = {"owner": "w", "session": session}
        assert (await api.ask("a", "POST", "/api/v1/locks/a%2F3", json=body)).status == 200
        calls = [
            ("GET", f"/api/v1/sessions/{session}", {}),
            ("PUT", f"/api/v1/sessions/{session}", {}),
            ("DELETE", f"/api/v1/sessions/{session}", {}),
            ("DELETE", f"/api/v1/groups/{group}", {}),
            ("PUT", f"/api/v1/groups/{group}", {"json": {"timeout": 60}}),
        ]

        refused = [await api.ask("b", method, path, **more) for method, path, more in calls]
        served = [await api.ask("too", method, path, **more) for method, path, more in calls[:4]]

    assert [answered.status for answered in refused] == [403] * 5
    assert refused[0].json["missing"] == {"right": "lock"}
    assert [answered.status for answered in served] == [200, 200, 204, 204]


async def test_a_token_can_acquire_only_as_the_owners_that_it_lists():
    async with guarded_api() as api:
        await api.allow("ci", grant(Right.LOCK, owners=("ci-*", "anna")))

        got = [(await api.acquire("ci", owner, owner)).status for owner in ("ci-7", "anna", "eve")]
        refused = await api.acquire("ci", "db", "eve")

    assert got == [200, 200, 403]
    assert refused.json["missing"] == {"right": "lock", "resource": "db", "owner": "eve"}
    assert "only as owner 'ci-*' or 'anna', not as 'eve'" in refused.json["detail"]


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({"may": ["lock", "operate"]}, "'some' does not have the right 'lock' for all locks."),
        (
            {"may": ["operate"], "prefixes": ["a/"]},
            "'some' has the right 'operate' for 'a/' only as owner 'ci-*', not as '*'.",
        ),
        (
            {"may": ["operate"], "prefixes": ["a/"], "owners": ["ci-1", "eve"]},
            "'some' has the right 'operate' for 'a/' only as owner 'ci-*', not as 'eve'.",
        ),
        ({"may": ["look"], "owners": ["*ci"]}, "number 0 may have a * only as its last character"),
    ],
)
async def test_creating_a_token_beyond_the_callers_rights_is_refused_naming_the_missing_right(
    given, told
):
    async with guarded_api() as api:
        operates = grant(Right.OPERATE) if "lock" in given["may"] else None
        limited = grant(Right.OPERATE, prefixes=("a/",), owners=("ci-*",))
        await api.allow("some", operates or limited)
        body = {"name": "new", "grants": [given]}
        answered = await api.ask("some", "POST", "/api/v1/access/tokens", json=body)

    assert told in answered.json["detail"]


@pytest.mark.parametrize(("mode", "status"), [(AccessMode.OPEN, 200), (AccessMode.ENFORCE, 401)])
async def test_a_duplicate_authorization_header_does_not_authenticate(mode, status):
    async with guarded_api(mode) as api:
        twice = [("Authorization", f"Bearer {api.tokens['root']}")] * 2
        caller = await api.api.ask("GET", "/api/v1/access", headers=twice)
        tokens = await api.api.ask("GET", "/api/v1/access/tokens", headers=twice)

    assert (caller.status, caller.json.get("identity"), tokens.status) == (status, None, 401)


async def test_operations_of_a_batch_are_checked_one_by_one():
    async with guarded_api() as api:
        await api.allow("a", grant(Right.LOCK, prefixes=("a/",)))
        operations = [
            {
                "method": "POST",
                "path": f"/api/v1/locks/{lock}",
                "body": {"owner": "w", "timeout": 9},
            }
            for lock in ("a%2F1", "b%2F1")
        ]
        answered = await api.ask("a", "POST", "/api/v1/batch", json={"operations": operations})

    assert [result["status"] for result in answered.json["results"]] == [200, 403]


async def test_a_lock_belongs_to_the_identity_that_took_it():
    async with guarded_api() as api:
        await api.allow("one", grant(Right.LOCK))
        await api.allow("two", grant(Right.LOCK))

        first = await api.acquire("one", "db", "ci")
        again = await api.acquire("one", "db", "ci")
        other = await api.acquire("two", "db", "ci")

    assert again.json["token"] == first.json["token"]
    assert other.status == 409
    assert other.json["holder"]["owner"] == "ci"
    assert "\\u001f" not in other.content.decode()


async def test_another_identity_does_not_get_the_stored_response_of_an_idempotency_key():
    async with guarded_api() as api:
        await api.allow("one", grant(Right.LOCK))
        await api.allow("two", grant(Right.LOCK))
        body = {"owner": "ci", "timeout": 30}
        asked = {"json": body, "headers": {"Idempotency-Key": "deploy-1"}}

        first = await api.ask("one", "POST", "/api/v1/locks/db", **asked)
        again = await api.ask("one", "POST", "/api/v1/locks/db", **asked)
        other = await api.ask("two", "POST", "/api/v1/locks/db", **asked)

    assert again.json["token"] == first.json["token"]
    assert other.json["code"] == "lock_held"


async def test_lists_contain_only_the_locks_and_policies_that_the_caller_may_see():
    async with guarded_api() as api:
        await api.allow("a", grant(Right.LOCK, prefixes=("a/",)))
        for lock in ("a%2F1", "a%2F2", "b%2F1"):
            assert (await api.acquire("root", lock, lock[0])).status == 200
        for prefix in ("a/", "b/", "a/b"):
            path = f"/api/v1/policies?prefix={prefix}"
            assert (await api.ask("root", "PUT", path, json={"maxTimeout": 99})).status == 200

        def names(answered):
            return [lock["resource"] for lock in answered.json["locks"]]

        everything = names(await api.ask("root", "GET", "/api/v1/locks"))
        seen = names(await api.ask("a", "GET", "/api/v1/locks"))
        narrower = names(await api.ask("a", "GET", "/api/v1/locks?prefix=a/2"))
        others = names(await api.ask("a", "GET", "/api/v1/locks?prefix=b"))
        policies = (await api.ask("a", "GET", "/api/v1/policies")).json["policies"]

    assert everything == ["a/1", "a/2", "b/1"]
    assert (seen, narrower, others) == (["a/1", "a/2"], ["a/2"], [])
    assert [policy["prefix"] for policy in policies] == ["a/", "a/b"]


async def test_an_explanation_does_not_name_hidden_locks():
    async with guarded_api() as api:
        await api.allow("a", grant(Right.LOCK, prefixes=("a/",)))
        await api.acquire("root", "a%2F1", "x")
        await api.acquire("root", "b%2F1", "y")
        waiting = asyncio.ensure_future(api.acquire("root", "b%2F1", "x", wait=30))
        async with asyncio.timeout(5):
            while not api.node.replica.table.waiters:
                await asyncio.sleep(0.01)

        path = "/api/v1/locks/a%2F1/explain"
        full = (await api.ask("root", "GET", path)).json
        seen = (await api.ask("a", "GET", path)).json
        refused = (await api.acquire("a", "a%2F1", "z")).json
        waiting.cancel()

    assert full["holders"][0]["waitsFor"][0]["waitsFor"] == "b/1"
    assert "b/1" in full["sentence"]
    assert seen["holders"][0]["waitsFor"] == []
    assert "b/1" not in str(seen) + str(refused)


async def test_an_explanation_distinguishes_identities_with_the_same_owner_name():
    async with guarded_api() as api:
        for name in ("one", "two"):
            await api.allow(name, grant(Right.LOCK))
        await api.acquire("one", "db", "ci")
        refused = (await api.acquire("two", "db", "ci")).json["explain"]
        waiting = asyncio.ensure_future(api.acquire("two", "db", "ci", wait=30))
        async with asyncio.timeout(5):
            while not api.node.replica.table.waiters:
                await asyncio.sleep(0.01)

        path = "/api/v1/locks/db/explain?owner=ci"
        waits = [(await api.ask(who, "GET", path)).json for who in ("two", "root")]
        waiting.cancel()

    assert "'ci' holds 'db' with another identity, 'one', for at most" in refused["sentence"]
    for found in waits:
        assert (found["position"], found["ahead"]) == (1, 0)
        assert [holder["identity"] for holder in found["holders"]] == ["one"]


async def test_an_operator_is_shown_only_the_configured_access_rules_that_its_own_rights_cover():
    lock = grant(Right.LOCK, prefixes=("a/b",))
    rules = (
        ConfiguredAccessRule(kind=AccessRuleKind.TOKEN, name="chief", grant=grant(ALL)),
        ConfiguredAccessRule(kind=AccessRuleKind.CERTIFICATE, name="*.ci.example", grant=lock),
        ConfiguredAccessRule(
            kind=AccessRuleKind.ISSUER, name="github", grant=lock, claims={"job": 7}
        ),
    )
    async with guarded_api() as api:
        path = "/api/v1/access/tokens"
        before = (await api.ask("root", "GET", path)).json
        api.api.api._access._control.configured_rules = rules
        await api.allow("some", grant(Right.LOCK, Right.OPERATE, prefixes=("a/",)))
        seen = {
            who: (await api.ask(who, "GET", path)).json["configured"] for who in ("root", "some")
        }

    assert "configured" not in before
    assert [one["name"] for one in seen["root"]] == ["chief", "*.ci.example", "github"]
    assert seen["some"] == seen["root"][1:]
    assert seen["some"][1] == {
        "kind": "issuer",
        "name": "github",
        "claims": {"job": 7},
        "grants": [{"may": ["lock"], "prefixes": ["a/b"]}],
    }


async def test_reusing_the_name_of_a_configured_token_needs_all_of_its_rights():
    async with guarded_api() as api:
        chief = ConfiguredAccessRule(kind=AccessRuleKind.TOKEN, name="chief", grant=grant(ALL))
        api.api.api._access._control.configured_rules = (chief,)
        await api.allow("some", grant(Right.OPERATE, prefixes=("a/",)))
        body = {"name": "chief", "grants": [{"may": ["operate"], "prefixes": ["a/"]}]}
        answers = [
            await api.ask(who, "POST", "/api/v1/access/tokens", json=body)
            for who in ("some", "root")
        ]

    assert [answered.status for answered in answers] == [403, 201]


@pytest.mark.parametrize(("right", "expected"), [(Right.LOCK, 403), (Right.BREAK, 400)])
async def test_a_release_without_its_lock_token_gets_a_hint_to_add_it(right, expected):
    async with guarded_api() as api:
        await api.allow("one", grant(right))

        answered = await api.ask("one", "DELETE", "/api/v1/locks/a")

    assert answered.status == expected
    assert "To release your own lock" in answered.json["detail"]


async def test_audited_routes_cannot_be_batched_and_only_snapshots_skip_the_revocation_check():
    async with guarded_api() as api:
        acts = [route for route in api.api.api.router.routes if route.is_audited]

    assert {route.operation_id for route in acts if route.permission.skips_revocation_check} == {
        "takeSnapshot"
    }
    assert not any(route.in_batch for route in acts)


TOKENS = "/api/v1/access/tokens"
SESSIONS = "/api/v1/sessions"


def team_grant(team, *rights):
    return grant(*rights, prefixes=(f"{team}/",))


def create_token(api, who, name, team):
    body = {"name": name, "grants": [{"may": ["lock"], "prefixes": [f"{team}/"]}]}
    return api.ask(who, "POST", TOKENS, json=body)


async def expired(api, name, *grants):
    await api.allow(name, *grants, ttl_ms=1)
    await asyncio.sleep(0.01)


async def test_reusing_the_name_of_an_expired_token_needs_all_of_its_rights():
    async with guarded_api() as api:
        for team in "ab":
            await api.allow(team, team_grant(team, Right.LOCK, Right.OPERATE))
        await expired(api, "ci", team_grant("b", Right.LOCK))

        taken, renewed = [await create_token(api, team, "ci", team) for team in "ab"]

    assert (taken.json["code"], renewed.status) == ("token_exists", 201)


async def test_before_cluster_version_3_rotating_an_expired_token_advises_recreating_it():
    async with guarded_api(node=Node(table=raised(2))) as api:
        await expired(api, "ci", grant(Right.LOCK))

        answered = await api.ask("root", "POST", f"{TOKENS}/ci/rotate")

    assert "has expired" in answered.json["detail"]
    assert "Create it again" in answered.json["detail"]


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_a_sessions_creator_cannot_use_it_after_losing_the_rights_to_its_locks(method):
    async with guarded_api() as api:
        await api.allow("ci", team_grant("b", Right.LOCK))
        session = (await api.ask("ci", "POST", SESSIONS, json={"owner": "w", "ttl": 99})).json["id"]
        assert (await api.acquire("ci", "b%2Fpayroll", session=session)).status == 200
        await api.node.tokens.revoke("ci")
        await api.allow("ci", team_grant("a", Right.LOCK))

        answered = await api.ask("ci", method, f"{SESSIONS}/{session}")
        [refusal] = api.api.api._access._control.refusals

    assert answered.status == 403
    assert "payroll" not in answered.content.decode()
    assert "payroll" in refusal.reason, "the audit trail has it"


async def test_a_session_without_locks_can_be_closed_only_by_its_own_identity():
    async with guarded_api() as api:
        for team in "ab":
            await api.allow(team, team_grant(team, Right.LOCK))
        session = (await api.ask("b", "POST", SESSIONS, json={"owner": "w", "ttl": 99})).json["id"]

        ended = [(await api.ask(team, "DELETE", f"{SESSIONS}/{session}")).status for team in "ab"]

    assert ended == [403, 204]


@pytest.mark.parametrize(
    ("prefix", "listed"), [("", ["a", "b", "op", "root"]), ("a/", ["a", "op"])]
)
async def test_operate_alone_can_list_and_revoke_tokens_but_not_create_or_rotate_them(
    prefix, listed
):
    async with guarded_api() as api:
        await api.allow("op", grant(Right.OPERATE, prefixes=(prefix,)))
        for team in "ab":
            await api.allow(team, team_grant(team, Right.LOCK))

        tokens = (await api.ask("op", "GET", TOKENS)).json["tokens"]
        answers = [
            await api.ask("op", "POST", f"{TOKENS}/a/rotate"),
            await create_token(api, "op", "new", "a"),
            await api.ask("op", "GET", f"{TOKENS}/a"),
            await api.ask("op", "DELETE", f"{TOKENS}/a"),
            await api.ask("op", "DELETE", f"{TOKENS}/b"),
        ]

    assert [one["name"] for one in tokens] == listed
    assert [one.status for one in answers] == [403, 403, 200, 204, 403 if prefix else 204]


async def test_a_cluster_wide_limit_error_says_that_all_callers_share_the_limit():
    node = Node(table=LockTable(raised().freeze(), Bounds(policies=1)))
    async with guarded_api(node=node) as api:
        for team in "ab":
            await api.allow(team, team_grant(team, Right.OPERATE))
            path = f"/api/v1/policies?prefix={team}/"
            answered = await api.ask(team, "PUT", path, json={"minGap": 60})

    assert "policies_max is reached; all callers share it." in answered.json["detail"]


TOKEN = "gorilla_of_the_settings"
REMEDY = "set cluster.finalise_level to 2"


@contextlib.asynccontextmanager
async def enforcing_api(node: Node):
    known = ConfiguredTokens(
        {hash_token(TOKEN): VerifiedCredential(identity="ops", permissions=ALL_PERMISSIONS)}
    )
    access = node.access(AccessMode.ENFORCE, verifiers=[known])
    made = {"access": access, "tokens": node.tokens, "audit": node.audit(access)}
    async with membership_api(node=node, **made) as api:
        yield GuardedApi(api)


@pytest.mark.parametrize("is_formed", [True, False])
async def test_no_api_call_is_served_without_a_credential(is_formed):
    node = Node(table=version_1_table() if is_formed else LockTable(), elected=is_formed)
    async with enforcing_api(node) as api:
        answers = {
            route.operation_id: await api.ask(
                None, route.method, route.template.replace("{", "").replace("}", "")
            )
            for route in api.api.api.router.routes
            if route.template.startswith("/api/")
        }

    assert {"acquireLock", "getCluster", "listFindings", "getCaller"} <= set(answers)
    assert {name: one.status for name, one in answers.items()} == dict.fromkeys(answers, 401)
    assert {REMEDY in one.json["detail"] for one in answers.values()} == {is_formed}


async def test_enforced_access_at_cluster_version_1_allows_extensions_but_refuses_acquires():
    node = Node(table=version_1_table())
    held = await acquired(node, "w")
    wish = {"owner": "w", "timeout": 30}
    batch = {"operations": [{"method": "POST", "path": "/api/v1/locks/new", "body": wish}]}
    async with enforcing_api(node) as api:
        refused = [
            await api.acquire(TOKEN, "new"),
            await api.ask(TOKEN, "POST", "/api/v1/locks", json={**wish, "resources": ["a", "b"]}),
            await api.ask(TOKEN, "POST", "/api/v1/sessions", json=wish),
        ]
        batched = await api.ask(TOKEN, "POST", "/api/v1/batch", json=batch)
        path = f"/api/v1/locks/db/{held.lease.secret}"
        extended = await api.ask(TOKEN, "PUT", path, json={"timeout": 60})
        looked = await api.ask(TOKEN, "GET", "/api/v1/cluster")
        node.replica.raise_cluster_version(ACCESS_LEVEL)
        released = await api.ask(TOKEN, "DELETE", f"/api/v1/locks/db/{extended.json['token']}")
        granted = await api.acquire(TOKEN, "new")

    assert [(one.status, REMEDY in one.json["detail"]) for one in refused] == [(503, True)] * 3
    assert batched.json["results"][0]["status"] == 503
    assert [one.status < 300 for one in (extended, looked, released, granted)] == [True] * 4
