"""The dashboard with access control, in a real browser."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import urlsplit

import msgspec
import pytest

from gorilla.client import AsyncClient, Client
from gorilla.diagnosis.checks import NodeReport, diagnose_node
from gorilla.wire.cluster import AccessHealthBody
from tests.support.cli.cluster_views import view
from tests.support.cluster.nodes import Nodes
from tests.support.dashboard import cases
from tests.support.dashboard.browser import Page, browser_page
from tests.support.dashboard.cases import check_layout
from tests.support.domain.builders import raised
from tests.support.service.restores import prepare_hold_off

pytestmark = pytest.mark.e2e

MODES = {"n1": "enforce", "n2": "warn", "n3": "open"}
FORM = "#entrance:not([hidden])"
STORED_TOKEN = "sessionStorage.getItem('gorilla-token')"


class MixedAccessNodes(Nodes):
    """A cluster with a node of each mode, some locks, and tokens by name."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, GORILLA_HISTORY_ENABLED="false")
        self.own = {name: {"GORILLA_ACCESS_MODE": mode} for name, mode in MODES.items()}
        self.tokens: dict[str, str] = {}

    def prepare(self) -> None:
        made = self.gorillad("token", "bootstrap", "--node", "n1")
        assert made.returncode == 0, made.stderr
        self.tokens["operator"] = made.stdout.strip()
        with self.client() as client:
            for name, prefixes in (("ci-shop", ["deploy/", "cron/"]), ("short", [""])):
                grants = [{"may": ["look"], "prefixes": prefixes}]
                ttl = 1 if name == "short" else None
                self.tokens[name] = client.tokens.create(name, grants, ttl=ttl).token
            for lock in ("deploy/web", "cron/backup", "payroll"):
                client.acquire(lock, owner="anna", timeout=600)

    def client(self) -> Client:
        return Client(self.url("n1"), token=self.tokens["operator"])


@pytest.fixture
async def nodes(tmp_path) -> AsyncIterator[MixedAccessNodes]:
    made = MixedAccessNodes(tmp_path)
    try:
        made.start()
        await made.until_ready()
        await asyncio.to_thread(made.prepare)
        yield made
    finally:
        made.close()


async def sign_in(page: Page, token: str) -> None:
    await page.type("#token", token)
    await page.evaluate("document.querySelector('#entrance').requestSubmit()")


def console_errors(page: Page) -> list[str]:
    """Return the console errors, except 401 responses, which a browser always logs."""
    return [one for one in cases.console_errors(page) if "status of 401" not in one]


async def test_every_view_shows_the_post_restore_hold_off_to_a_user_limited_to_a_prefix(tmp_path):
    nodes = Nodes(tmp_path, GORILLA_HISTORY_ENABLED="false", GORILLA_ACCESS_MODE="enforce")
    prepare_hold_off(nodes, raised())
    try:
        nodes.start()
        await nodes.until_ready()
        operator = nodes.gorillad("token", "bootstrap", "--node", "n1").stdout.strip()
        async with AsyncClient(nodes.url("n1"), token=operator) as client, browser_page() as page:
            made = await client.tokens.create("shop", [{"may": ["lock"], "prefixes": ["cron/"]}])
            await page.open(nodes.url("n2"))
            await page.until("Sign in", FORM)
            await sign_in(page, made.token)
            for place in ("jobs", "past", "cluster", "", "lock/cron/new"):
                await page.go(f"#/{place}")
                await page.until("No lock will be granted until", "#banner")
            await page.until("Nobody holds this lock")
            await check_layout(page, tmp_path, "hold-off")

            await client.cluster.end_hold_off("olga", "all jobs were restarted")
            await page.until_gone("No lock will be granted")
            assert console_errors(page) == []
    finally:
        nodes.close()


async def test_signed_in_user_sees_only_the_locks_that_the_token_allows(nodes, tmp_path):
    async with browser_page() as page:
        await page.send("Network.enable")
        await page.open(f"{nodes.url('n1')}/")
        await page.until("Access token", FORM)
        assert await page.text("#live:not([hidden])") == ""
        assert await page.evaluate("document.activeElement.id") == "token"
        await check_layout(page, tmp_path, "page-sign-in")

        await sign_in(page, "gorilla_wrong")
        await page.until("not known to this cluster", "#refusal")
        await sign_in(page, nodes.tokens["short"])
        await page.until("The token of 'short' has expired.", "#refusal")
        await sign_in(page, "export GORILLA_TOKEN=x")
        await page.until("A token can't contain spaces", "#refusal")
        await check_layout(page, tmp_path, "page-refused")
        assert await page.evaluate(f"{STORED_TOKEN} ?? ''") == ""

        await sign_in(page, f" {nodes.tokens['ci-shop']} ")
        await page.until("deploy/web", "#view")
        assert await page.text("#caller") == "ci-shop"
        assert await page.text(FORM) == ""
        assert len(await page.texts("table[aria-label^=Held] tbody tr")) == 2
        assert await page.text("#seen") == (
            "Only locks that begin with cron/ or deploy/ are shown: ci-shop does not have the"
            " “look” permission for others."
        )
        await check_layout(page, tmp_path, "page-limited")

        await page.evaluate("location.hash = '#/lock/deploy/web'")
        await page.until("anna has held this lock", "#view .lead")
        assert "ci-shop does not have the “break” permission for this lock." in await page.text(
            "#view"
        )
        assert await page.texts("#view button") == []
        await page.evaluate("location.hash = '#/'")

        await page.evaluate("document.querySelector('#leave').click()")
        await page.until("Access token", FORM)
        assert "deploy/web" not in await page.evaluate("document.body.textContent")
        assert await page.evaluate("sessionStorage.length") == 0
        await sign_in(page, nodes.tokens["operator"])
        await page.until("payroll", "#view")
        assert await page.text("#seen") == ""
        assert console_errors(page) == []


async def test_token_is_stored_only_in_its_tab_and_sent_only_in_headers(nodes, tmp_path):
    token = nodes.tokens["operator"]
    async with browser_page() as page:
        await page.send("Network.enable")
        await page.open(f"{nodes.url('n1')}/")
        await page.until("Access token", FORM)
        await sign_in(page, token)
        await page.until("payroll", "#view")
        await page.send("Page.reload")
        await page.until("payroll", "#view")

        assert await page.evaluate(STORED_TOKEN) == token
        places = "[localStorage, document.cookie, location.href, document.title, history.state]"
        seen = await page.evaluate(f"JSON.stringify({places}) + document.documentElement.outerHTML")
        assert token not in seen
        assert await page.evaluate("document.querySelector('#token').value") == ""
        sent = [one for one in page.requests if token in json.dumps(one)]
        assert sent
        assert not [one for one in page.requests if token in one["url"]]
        assert {urlsplit(one["url"]).netloc for one in sent} == {f"127.0.0.1:{nodes.http['n1']}"}

        async with page.other_tab() as other:
            await other.open(f"{nodes.url('n1')}/")
            await other.until("Access token", FORM)
            assert await other.evaluate("sessionStorage.length") == 0
    assert token not in "".join(map(nodes.log, nodes.names))


async def test_revoking_the_token_signs_the_user_out_and_clears_the_page(nodes, tmp_path):
    async with browser_page() as page:
        await page.open(f"{nodes.url('n1')}/")
        await page.until("Access token", FORM)
        await sign_in(page, nodes.tokens["ci-shop"])
        await page.until("deploy/web", "#view")

        with nodes.client() as client:
            await asyncio.to_thread(client.tokens.revoke, "ci-shop")

        await page.until("it was revoked", "#refusal")
        assert "deploy/web" not in await page.evaluate("document.body.textContent")
        assert await page.evaluate("sessionStorage.length") == 0
        await check_layout(page, tmp_path, "page-revoked")
        assert console_errors(page) == []


async def test_sign_in_is_optional_in_open_and_warn_mode(nodes, tmp_path):
    async with browser_page() as page:
        await page.open(f"{nodes.url('n3')}/")
        await page.until("payroll", "#view")
        assert await page.text(FORM) == ""
        assert await page.texts("#you button:not([hidden])") == []
        assert console_errors(page) == []

        await page.open(f"{nodes.url('n2')}/")
        await page.until("payroll", "#view")
        assert await page.text(FORM) == ""
        await page.evaluate("document.querySelector('#enter').click()")
        await sign_in(page, "gorilla_wrong")
        await page.until("not known to this cluster", "#refusal")
        await page.until("payroll", "#view")
        await check_layout(page, tmp_path, "page-warn")
        await sign_in(page, nodes.tokens["ci-shop"])
        await page.until("ci-shop", "#caller")
        await page.until("payroll", "#view")
        assert await page.text(FORM) == ""
        assert await page.text("#seen") == ""


async def test_page_shows_an_alarm_when_access_is_open(nodes, tmp_path):
    async with browser_page() as page:
        await page.open(f"{nodes.url('n3')}/")
        await page.until("payroll", "#view")
        assert await page.text("#banner") == ""
        for mode, setting, exposed, version, told in (
            ("open", "open", True, 2, "Access is open"),
            ("open", "enforce", True, 2, "does not check callers yet"),
            ("enforce", "enforce", False, 1, "grants no locks"),
            ("enforce", "enforce", False, 2, ""),
            (None, None, None, 1, ""),  # a node of an earlier release
        ):
            access = AccessHealthBody(mode=mode, setting=setting, exposed=exposed)
            cluster = view(access=access if mode else msgspec.UNSET, cluster_version=version)
            found = diagnose_node(NodeReport(about="n1", view=cluster)).findings
            arguments = msgspec.json.encode([cluster, found]).decode()
            alarms = await page.evaluate(
                f"nodesOf(alarms(...{arguments})).map((one) => one.data).join('')"
            )
            assert told in alarms
            assert bool(alarms) is bool(told)
