"""``gorilla token audit`` against real APIs."""

import asyncio
import contextlib
import json
import os

import pytest
from click.testing import CliRunner

from gorilla.cli.invocation import CliState
from gorilla.cli.token_audit import audit
from gorilla.domain.access import Right
from gorilla.service.access.authentication import AccessMode
from gorilla.service.ports import Member, MemberProgress
from tests.support.api.access import grant, guarded_api
from tests.support.cli.invoking import DEAD, clean, gorilla
from tests.support.service.node import Node


async def run_audit(api, *arguments, token=None, code=0):
    """Run the command in a thread, as the API is served here."""
    wanted = clean(
        {
            "GORILLA_ENDPOINTS": api.api.base_url,
            "GORILLA_TOKEN": token or api.tokens["root"],
            "COLUMNS": "200",
        }
    )
    absent = {name: None for name in os.environ if name not in wanted}
    ran = await asyncio.to_thread(
        CliRunner().invoke, audit, list(arguments), obj=CliState(), env={**absent, **wanted}
    )
    assert (ran.exception is None) == (code == 0), ran
    return ran


@contextlib.asynccontextmanager
async def member(mode=AccessMode.WARN, *others):
    """Serve a member whose cluster has other members at the given API addresses."""
    node = Node()
    node.consensus.progress = tuple(
        MemberProgress(
            member=Member(id=f"id-{n}", name=f"other-{n}", peer="127.0.0.1:1", http=address),
            connected=True,
        )
        for n, address in enumerate(others)
    )
    async with guarded_api(mode, node=node) as api:
        yield api


async def test_audit_lists_unauthorized_callers_and_suggests_a_token_create_command():
    async with member() as api:
        await api.allow("ci", grant(Right.LOOK))
        for lock in ("deploy%2Fshop", "deploy%2Fdocs", "deploy%2Fshop"):
            await api.acquire("ci", lock)
        await api.acquire(None, "nightly")

        ran = await run_audit(api)
        data = json.loads((await run_audit(api, "-o", "json")).stdout)
        only = json.loads((await run_audit(api, "-o", "json", "--identity", "")).stdout)

    ci, nobody = data
    assert (ci["identity"], ci["lacks"][0]["count"], ci["lacks"][0]["refused"]) == ("ci", 3, 0)
    assert ci["create"] == "gorilla token create NAME --may lock:deploy/"
    assert nobody["identity"] is None
    assert nobody["addresses"] == ["127.0.0.1"]
    assert only == [nobody]
    assert ci["create"] in ran.stdout
    assert nobody["create"] in ran.stdout


async def test_audit_queries_every_member_and_names_the_unreachable_ones():
    async with member() as second:
        await second.acquire(None, "there")
        http = second.api.base_url.partition("://")[2]
        async with member(AccessMode.WARN, http, DEAD.partition("://")[2]) as first:
            await first.acquire(None, "here")
            # In a cluster, they have the same tokens.
            second.node.replica.table._state.access.set(first.node.replica.table.access.get("root"))
            ran = await run_audit(first, "-o", "json")

    (nobody,) = json.loads(ran.stdout)
    assert nobody["lacks"][0]["prefixes"] == ["here", "there"]
    assert "other-1" in ran.stderr
    assert "other-0" not in ran.stderr


async def test_audit_shows_audited_actions_with_their_reasons():
    async with member(AccessMode.ENFORCE) as api:
        await api.acquire("root", "db")
        await api.ask("root", "DELETE", "/api/v1/locks/db?reason=it%20hangs")

        ran = await run_audit(api, "--acts")

    assert "forceRelease" in ran.stdout
    assert "it hangs" in ran.stdout


async def test_audit_requires_the_operate_right():
    async with member() as api:
        token = await api.allow("ci", grant(Right.LOCK))

        ran = await run_audit(api, token=token, code=1)

    assert "'operate'" in str(ran.exception)


@pytest.mark.parametrize("arguments", [(), ("--acts",), ("-o", "json"), ("-o", "yaml")])
async def test_audit_reports_an_empty_result(arguments):
    async with member() as api:
        ran = await run_audit(api, *arguments)

    assert "Nobody" in ran.stderr
    assert ran.stdout.strip() in {"", "[]"}


async def test_lock_show_and_explain_include_the_identity_of_holders_and_waiters():
    async with member(AccessMode.ENFORCE) as api:
        await api.allow("shop", grant(Right.LOCK))
        await api.acquire("shop", "db", "deploy-7")
        waiting = asyncio.ensure_future(api.acquire("root", "db", "deploy-7", wait=30))
        async with asyncio.timeout(5):
            while not api.node.replica.table.waiters:
                await asyncio.sleep(0.01)
        environment = {
            "GORILLA_ENDPOINTS": api.api.base_url,
            "GORILLA_TOKEN": api.tokens["root"],
            "COLUMNS": "200",
        }
        shown, explained = [
            (await asyncio.to_thread(gorilla, "lock", verb, "db", **environment)).out
            for verb in ("show", "explain")
        ]
        waiting.cancel()

    assert "deploy-7 (shop)" in shown
    assert "deploy-7 (root)" in shown
    assert "held by deploy-7 (shop)" in explained


async def test_audit_warns_if_since_is_earlier_than_the_start_of_the_audit_trail():
    async with member() as api:
        earlier = await run_audit(api, "--acts", "--since", "2001-01-01")
        later = await run_audit(api, "--acts", "--since", "2999-01-01")

    assert "as far as the audit trail knows" in earlier.stderr
    assert "the audit trail may be incomplete" in earlier.stderr
    assert later.stderr == "Nobody used the rights break and operate.\n"
