"""Clients that find their token by themselves: in a CI job, and in a file that others renew."""

import asyncio
import contextlib
import logging
import re
import sys
import time

import pytest

from gorilla.client import AsyncClient, Forbidden, Unauthenticated, Unavailable, UnexpectedAnswer
from gorilla.config.sections import IssuerConfig, IssuerRule
from gorilla.domain.access import Right
from gorilla.identity.issuers import TrustedIssuers
from gorilla.service.access.authentication import AccessMode, AccessRuleKind, ConfiguredAccessRule
from gorilla.service.time import SystemClock
from tests.support.api.access import grant, guarded_api
from tests.support.client.faces import FACES, open_client
from tests.support.client.stub_server import answers, stub
from tests.support.security.issuer import RUNNER_SECRET, running_issuer
from tests.support.service.node import Node
from tests.support.waiting import eventually

TOKENS = 6
"""This many tokens last longer than the lock would without an extension."""

RULE = IssuerRule(claims={"repository_id": "74"}, may=("lock",), prefixes=("deploy/",))


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


@pytest.fixture(autouse=True)
def _plain_environment(monkeypatch):
    for name in ("TOKEN", "TOKEN_FILE", "ID_TOKEN", "TOKEN_AUDIENCE", "ENDPOINTS"):
        monkeypatch.delenv(f"GORILLA_{name}", raising=False)


@contextlib.asynccontextmanager
async def job(monkeypatch, mode=AccessMode.ENFORCE):
    """Run a cluster that trusts an issuer, in the environment of a CI job."""
    async with running_issuer() as issuer:
        config = IssuerConfig(name="ci", issuer=issuer.url, audience="gorilla", rule=(RULE,))
        node, clock = Node(), SystemClock()
        node.clock = clock
        access = node.access(mode, verifiers=[TrustedIssuers([config], clock, leeway_s=0)])
        async with guarded_api(node=node, access=access) as api:
            for name, value in issuer.runner_environment.items():
                monkeypatch.setenv(name, value)
            yield issuer, api, api.api.base_url


async def test_ci_job_fetches_its_token_when_a_node_requires_authentication(kind, monkeypatch):
    async with job(monkeypatch) as (issuer, _api, url), open_client(kind, url) as face:
        for lock in ("deploy/a", "deploy/b"):
            held = await face(lambda c, lock=lock: c.acquire(lock, owner="job", timeout=30))
            await face(lambda c, held=held: c.release(held.resource, held.token))
        with pytest.raises(Forbidden):
            await face(lambda c: c.acquire("other", owner="job", timeout=30))

    assert issuer.audiences == ["gorilla"]


async def test_token_is_not_fetched_unless_the_cluster_requires_authentication(kind, monkeypatch):
    async with (
        job(monkeypatch, AccessMode.OPEN) as (issuer, _api, url),
        open_client(kind, url) as face,
    ):
        await face(lambda c: c.acquire("other", owner="job", timeout=30))

    assert issuer.asked == []


async def test_token_is_sent_with_the_first_request_if_an_audience_is_configured(kind, monkeypatch):
    async with job(monkeypatch, AccessMode.WARN) as (issuer, api, url):
        async with open_client(kind, url, token_audience="gorilla") as face:
            await face(lambda c: c.acquire("deploy/a", owner="job", timeout=30))
        refusals = list(api.api.api._access._control.refusals)

    assert issuer.audiences == ["gorilla"]
    assert refusals == []


async def test_lock_stays_held_while_short_lived_oidc_tokens_are_renewed(kind, monkeypatch):
    async with job(monkeypatch) as (issuer, _api, url), open_client(kind, url) as face:
        issuer.lifetime_s = 2.0
        lost = []

        def on_lost(error):
            lost.append(error)

        def hold(client):
            with client.lock("deploy/a", timeout=4, on_lost=on_lost) as held:
                while len(issuer.audiences) < TOKENS:
                    time.sleep(0.05)
                held.check()

        async def hold_async(client):
            async with client.lock("deploy/a", timeout=4, on_lost=on_lost) as held:
                await eventually(lambda: len(issuer.audiences) >= TOKENS)
                held.check()

        await face(hold if face.is_blocking else hold_async)

    assert lost == []


async def test_wait_continues_while_short_lived_oidc_tokens_are_renewed(kind, monkeypatch):
    async with job(monkeypatch) as (issuer, api, url), open_client(kind, url) as face:
        issuer.lifetime_s = 2.0
        taken = await api.acquire("root", "deploy%2Fa")
        waiting = asyncio.ensure_future(
            face(lambda c: c.acquire("deploy/a", owner="job", timeout=30, wait=20))
        )
        await eventually(lambda: len(issuer.audiences) >= 2)
        assert not waiting.done()
        path = f"/api/v1/locks/deploy%2Fa/{taken.json['token']}"
        assert (await api.ask("root", "DELETE", path)).status == 204
        assert (await waiting).owner == "job"


async def test_concurrent_requests_fetch_the_oidc_token_only_once(kind, monkeypatch):
    async with job(monkeypatch) as (issuer, _api, url), open_client(kind, url) as face:

        def acquire(number):
            return face(lambda c: c.acquire(f"deploy/{number}", owner="job", timeout=30))

        await asyncio.gather(*(acquire(number) for number in range(12)))

    assert issuer.audiences == ["gorilla"]


async def test_event_stream_continues_with_a_renewed_token(kind, monkeypatch):
    async with job(monkeypatch) as (issuer, api, url), open_client(kind, url) as face:
        issuer.lifetime_s = 2.0
        await api.acquire("root", "deploy%2Fa")
        watching = asyncio.ensure_future(face.each(lambda c: c.events(after=0), 2))
        await eventually(lambda: len(issuer.audiences) >= 2)
        await api.acquire("root", "deploy%2Fb")
        events = await asyncio.wait_for(watching, 10)

    assert [event.resource for event in events] == ["deploy/a", "deploy/b"]


async def test_token_service_failure_is_reported_without_its_secret(kind, monkeypatch, caplog):
    async with job(monkeypatch) as (issuer, _api, url):
        issuer.is_down = True
        async with open_client(kind, url, deadline_s=1.0) as face:
            with (
                caplog.at_level(logging.DEBUG),
                pytest.raises(Unavailable, match="the CI service responded with 503") as caught,
            ):
                await face(lambda c: c.acquire("deploy/a", owner="job", timeout=30))

    assert len(issuer.asked) == 1
    assert RUNNER_SECRET not in f"{caught.value!r} {caplog.text}"


async def test_token_that_matches_no_rule_is_not_fetched_repeatedly(kind, monkeypatch):
    async with job(monkeypatch) as (issuer, _api, url):
        issuer.claims = lambda **changes: type(issuer).claims(
            issuer, **{"repository_id": "1", **changes}
        )
        async with open_client(kind, url) as face:
            for _ in range(3):
                with pytest.raises(Unauthenticated, match="repository_id = '1'"):
                    await face(lambda c: c.acquire("deploy/a", owner="job", timeout=30))

    assert issuer.audiences == ["gorilla"]


async def test_token_is_sent_only_to_gorilla_nodes_at_the_configured_endpoints(kind, monkeypatch):
    async with job(monkeypatch) as (issuer, _api, url), stub(answers(401)) as server:
        async with open_client(kind, server.url) as face:
            with pytest.raises(UnexpectedAnswer):
                # Something that is not Gorilla asks for a token.
                await face(lambda c: c.release("deploy/a", "t"))
        assert issuer.audiences == []
        async with open_client(kind, url) as face:
            await face(lambda c: c.acquire("deploy/a", owner="job", timeout=30))
            with pytest.raises(UnexpectedAnswer):
                await face(lambda c: c.cluster.status(server.url))
        assert all("authorization" not in request.headers for request in server.requests)


async def test_a_token_in_a_file_may_be_replaced(kind, monkeypatch, tmp_path):
    path = tmp_path / "token"
    async with job(monkeypatch) as (issuer, api, url):
        first = issuer.token(exp=time.time() + 2)
        path.write_text(f"{first}\n")
        monkeypatch.setenv("GORILLA_TOKEN_FILE", str(path))
        async with open_client(kind, url) as face:
            held = await face(lambda c: c.acquire("deploy/a", owner="job", timeout=30))
            while (await api.ask(first, "GET", "/api/v1/locks")).status != 401:
                await asyncio.sleep(0.05)
            path.write_text(issuer.token())
            await face(lambda c: c.release("deploy/a", held.token))

    assert issuer.audiences == []


async def test_missing_token_file_is_an_error_only_if_a_token_is_required(kind, monkeypatch):
    monkeypatch.setenv("GORILLA_TOKEN_FILE", "/nowhere/token")
    async with job(monkeypatch, AccessMode.OPEN) as (_, _api, url), open_client(kind, url) as face:
        await face(lambda c: c.acquire("deploy/a", owner="job", timeout=30))
    async with job(monkeypatch) as (_, _api, url), open_client(kind, url, deadline_s=2.0) as face:
        with pytest.raises(Unavailable, match="/nowhere/token can't be read: No such file"):
            await face(lambda c: c.acquire("deploy/a", owner="job", timeout=30))


async def run(*arguments):
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "gorilla.cli", *arguments,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
    )  # fmt: skip
    out, _ = await process.communicate()
    return process.returncode, out.decode()


async def test_a_command_runs_for_longer_than_its_token_lives(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    async with job(monkeypatch) as (issuer, _api, url):
        issuer.lifetime_s = 2.0
        monkeypatch.setenv("GORILLA_ENDPOINTS", url)
        ended = await run(
            "run", "deploy/a", "--timeout", "5", "--", "sh", "-c", "sleep 7; echo done"
        )
        assert ended == (0, "done\n")
        assert len(issuer.audiences) >= 3

        monkeypatch.delenv("ACTIONS_ID_TOKEN_REQUEST_URL")
        code, told = await run("lock", "acquire", "deploy/a", "--timeout", "30")
        assert code != 0
        assert "This cluster asks for a token" in told
        monkeypatch.setenv("GORILLA_ID_TOKEN", issuer.token())
        assert (await run("lock", "acquire", "deploy/a", "--timeout", "30"))[0] == 0


async def test_revoked_token_is_logged_at_once_as_the_reason_that_a_lock_will_expire(caplog):
    async with guarded_api() as api:
        token = await api.allow("ci", grant(Right.LOCK))
        async with AsyncClient(api.api.base_url, token=token) as one:
            held = await one.lock("deploy/a", timeout=3).acquire()
            await api.node.tokens.revoke("ci")
            await eventually(lambda: "can't be extended" in caplog.text)
            assert held.remaining() > 0
            await eventually(lambda: held.lost is not None)

    assert "'deploy/a' can't be extended, and ends in " in caplog.text
    assert re.search(r"ends in [0-9.]+s: The token is not known", caplog.text)
    assert caplog.text.count("can't be extended") == 1
    assert isinstance(held.lost.__cause__, Unauthenticated)


async def test_a_run_whose_token_is_revoked_says_why_its_command_was_ended(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    async with guarded_api() as api:
        monkeypatch.setenv("GORILLA_ENDPOINTS", api.api.base_url)
        monkeypatch.setenv("GORILLA_TOKEN", await api.allow("ci", grant(Right.LOCK)))
        running = asyncio.ensure_future(run("run", "db", "--timeout", "4", "--", "sleep", "30"))
        await eventually(lambda: api.node.replica.table.lease("db") is not None)
        await api.node.tokens.revoke("ci")
        code, told = await running

    assert code == 79
    assert "'db' was about to expire; the command was ended. The token is not known" in told


async def test_revoking_a_token_reports_a_configured_token_of_the_same_name(monkeypatch):
    async with guarded_api() as api:
        chief = ConfiguredAccessRule(
            kind=AccessRuleKind.TOKEN, name="chief", grant=grant(Right.OPERATE)
        )
        api.api.api._access._control.configured_rules = (chief,)
        monkeypatch.setenv("GORILLA_ENDPOINTS", api.api.base_url)
        monkeypatch.setenv("GORILLA_TOKEN", await api.allow("boss", grant(Right.OPERATE)))
        await api.allow("chief", grant(Right.OPERATE))
        await api.allow("other", grant(Right.OPERATE))

        code, told = await run("token", "revoke", "chief")
        assert code == 0
        assert "The token 'chief' is revoked." in told
        assert "Another token 'chief' still works: that in the configuration of gorilla-1" in told
        assert await run("token", "revoke", "other") == (0, "The token 'other' is revoked.\n")

        code, told = await run("token", "revoke", "chief")
        assert code != 0
        assert "The token 'chief' is part of the configuration of gorilla-1. To end it" in told


@pytest.mark.parametrize("who", ["root", pytest.param("temp", marks=pytest.mark.long)])
async def test_revoking_a_token_lists_the_tokens_that_it_created(monkeypatch, who):
    async with guarded_api() as api:
        await api.allow("temp", grant(Right.OPERATE))
        for name, by in (("child", "temp"), ("grandchild", "child"), ("other", "root")):
            await api.node.tokens.create(name, (grant(Right.OPERATE),), by=by)
        monkeypatch.setenv("GORILLA_ENDPOINTS", api.api.base_url)
        monkeypatch.setenv("GORILLA_TOKEN", api.tokens[who])

        code, told = await run("token", "revoke", "temp")

    assert code == 0
    assert "are not revoked with it: child, grandchild." in " ".join(told.split())


async def test_token_is_revoked_even_if_listing_tokens_fails(monkeypatch):
    async with guarded_api() as api:
        await api.allow("leaked", grant(Right.OPERATE))

        async def broken(*_):
            raise RuntimeError("a fault in the list")

        monkeypatch.setattr(api.node.tokens, "page", broken)
        monkeypatch.setenv("GORILLA_ENDPOINTS", api.api.base_url)
        monkeypatch.setenv("GORILLA_TOKEN", api.tokens["root"])

        code, told = await run("token", "revoke", "leaked")

        assert api.node.replica.table.access.get("leaked") is None
    assert code == 0
    assert "The tokens that it created can't be listed" in " ".join(told.split())
