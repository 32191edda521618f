"""Teams with prefixes of their own: what one can do to the tokens and sessions of another."""

import asyncio

import pytest

from gorilla.domain.access import Right
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from tests.support.api.access import grant, guarded_api
from tests.support.domain.builders import raised
from tests.support.service.node import Node

TOKENS = "/api/v1/access/tokens"
SESSIONS = "/api/v1/sessions"


def of(team, *rights):
    return grant(*rights, prefixes=(f"{team}/",))


def create(api, who, name, team):
    body = {"name": name, "grants": [{"may": ["lock"], "prefixes": [f"{team}/"]}]}
    return api.ask(who, "POST", TOKENS, json=body)


async def expired(api, name, *grants):
    await api.allow(name, *grants, ttl_ms=1)
    await asyncio.sleep(0.01)


async def test_the_name_of_an_expired_token_goes_only_to_whoever_has_its_rights():
    async with guarded_api() as api:
        for team in "ab":
            await api.allow(team, of(team, Right.LOCK, Right.OPERATE))
        await expired(api, "ci", of("b", Right.LOCK))

        taken, renewed = [await create(api, team, "ci", team) for team in "ab"]

    assert (taken.json["code"], renewed.status) == ("token_exists", 201)


async def test_before_cluster_version_3_whoever_rotates_an_expired_token_is_told_what_to_do():
    async with guarded_api(node=Node(table=raised(2))) as api:
        await expired(api, "ci", grant(Right.LOCK))

        answered = await api.ask("root", "POST", f"{TOKENS}/ci/rotate")

    assert "has expired" in answered.json["detail"]
    assert "Create it again" in answered.json["detail"]


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_a_session_needs_the_rights_to_its_locks_also_from_its_own_identity(method):
    async with guarded_api() as api:
        await api.allow("ci", of("b", Right.LOCK))
        session = (await api.ask("ci", "POST", SESSIONS, json={"owner": "w", "ttl": 99})).json["id"]
        assert (await api.acquire("ci", "b%2Fpayroll", session=session)).status == 200
        await api.node.tokens.revoke("ci")
        await api.allow("ci", of("a", Right.LOCK))

        answered = await api.ask("ci", method, f"{SESSIONS}/{session}")
        [refusal] = api.api.api._access._control.refusals

    assert answered.status == 403
    assert "payroll" not in answered.content.decode()
    assert "payroll" in refusal.reason, "the audit trail has it"


async def test_a_session_without_locks_is_ended_only_by_its_own_identity():
    async with guarded_api() as api:
        for team in "ab":
            await api.allow(team, of(team, Right.LOCK))
        session = (await api.ask("b", "POST", SESSIONS, json={"owner": "w", "ttl": 99})).json["id"]

        ended = [(await api.ask(team, "DELETE", f"{SESSIONS}/{session}")).status for team in "ab"]

    assert ended == [403, 204]


@pytest.mark.parametrize(
    ("prefix", "listed"), [("", ["a", "b", "op", "root"]), ("a/", ["a", "op"])]
)
async def test_operate_alone_lists_and_revokes_the_tokens_of_its_locks_and_gets_none(
    prefix, listed
):
    async with guarded_api() as api:
        await api.allow("op", grant(Right.OPERATE, prefixes=(prefix,)))
        for team in "ab":
            await api.allow(team, of(team, Right.LOCK))

        tokens = (await api.ask("op", "GET", TOKENS)).json["tokens"]
        answers = [
            await api.ask("op", "POST", f"{TOKENS}/a/rotate"),
            await create(api, "op", "new", "a"),
            await api.ask("op", "GET", f"{TOKENS}/a"),
            await api.ask("op", "DELETE", f"{TOKENS}/a"),
            await api.ask("op", "DELETE", f"{TOKENS}/b"),
        ]

    assert [one["name"] for one in tokens] == listed
    assert [one.status for one in answers] == [403, 403, 200, 204, 403 if prefix else 204]


async def test_a_limit_that_another_team_has_used_up_says_that_it_is_shared():
    node = Node(table=LockTable(raised().freeze(), Bounds(policies=1)))
    async with guarded_api(node=node) as api:
        for team in "ab":
            await api.allow(team, of(team, Right.OPERATE))
            path = f"/api/v1/policies?prefix={team}/"
            answered = await api.ask(team, "PUT", path, json={"minGap": 60})

    assert "policies_max is reached; all callers share it." in answered.json["detail"]
