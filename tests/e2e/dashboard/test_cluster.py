"""The dashboard's cluster view: findings and permissions."""

import asyncio
from pathlib import Path

import pytest

from gorilla.client import Client
from tests.support.cluster.nodes import Nodes
from tests.support.dashboard.browser import browser_page
from tests.support.dashboard.cases import ask, check_layout, console_errors, running_page
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.e2e

RULES = """
[[access.certificate]]
name = "*.ci.example.org"
may = ["lock"]
prefixes = ["build/"]

[[access.issuer]]
name = "github"
issuer = "https://127.0.0.1:1"
keys = "keys.json"
audience = "gorilla"

[[access.issuer.rule]]
claims = { repository_id = 74 }
may = ["lock"]
prefixes = ["deploy/"]
"""


def start_node_with_access_control(directory: Path, mode: str) -> tuple[Nodes, dict[str, str]]:
    """Start a node with access control; returns it with tokens by name."""
    (directory / "keys.json").write_text('{"keys": []}')
    (directory / "cluster.toml").write_text(RULES)
    config = str(directory / "cluster.toml")
    nodes = Nodes(directory, 1, GORILLA_ACCESS_MODE=mode, GORILLA_CONFIG=config)
    nodes.start()
    asyncio.run(nodes.until_ready())
    tokens = {"operator": nodes.gorillad("token", "bootstrap", "--node", "n1").stdout.strip()}
    with Client(nodes.url("n1"), token=tokens["operator"]) as client:
        grants = [{"may": ["lock"], "prefixes": ["deploy/"], "owners": ["ci-*"]}]
        tokens["ci-shop"] = client.tokens.create("ci-shop", grants).token
    return nodes, tokens


async def test_cluster_view_shows_the_doctors_findings(tmp_path):
    async with running_page(tmp_path) as (nodes, page):
        leader = nodes.leader()
        lost = next(name for name in nodes.names if name != leader)
        await page.open(f"{nodes.url(leader)}/#/cluster")
        await page.until("No database is configured", "table[aria-label=Findings]")
        assert "Set database.url on every node" in await page.text("table[aria-label=Findings]")
        assert await page.evaluate("document.querySelector('#well').open") is False
        await page.evaluate("document.querySelector('#well summary').click()")
        await page.until(f"{leader} leads; 3 of 3 members are up", "#well")

        nodes.kill(lost)
        await page.until(f"{leader} has no connection to it.", "table[aria-label=Findings]")
        rows = await page.texts("table[aria-label=Findings] tbody tr")
        assert rows[0].startswith(f"bad: {lost}")
        # What was opened stays open when the page is drawn again.
        await page.until("2 of 3 members are up and 2 are needed", "#well")
        assert await page.evaluate("document.querySelector('#well').open") is True

        async def shows_every_finding():  # a warning of slow syncs can come and go
            found = (await ask(nodes.url(leader), "GET", "cluster/findings"))["findings"]
            shown = await page.texts("table[aria-label=Findings] tbody tr")
            return len(shown) == len([one for one in found if one["grade"] != "ok"])

        await eventually(shows_every_finding)
        await check_layout(page, tmp_path, "page-findings")
        assert console_errors(page) == []


async def test_page_of_an_unformed_node_shows_which_members_it_waits_for(tmp_path):
    nodes = Nodes(tmp_path)
    try:
        nodes.start("n1")
        await asyncio.to_thread(until, lambda: nodes.ask("n1", "/_health"), "it answers")
        async with browser_page() as page:
            await page.open(f"{nodes.url('n1')}/#/cluster")
            await page.until("This node does not belong to a cluster yet.", "#banner")
            await page.until("it is waiting for n2 and n3", "table[aria-label=Findings]")
            assert "electing" not in await page.text("body")
    finally:
        nodes.close()


async def test_cluster_view_shows_other_callers_permissions_only_to_operators(tmp_path):
    nodes, tokens = await asyncio.to_thread(start_node_with_access_control, tmp_path, "enforce")
    try:
        async with browser_page() as page:
            await page.send("Network.enable")
            await page.open(f"{nodes.url('n1')}/#/cluster")
            await page.until("Access token", "#entrance:not([hidden])")
            await page.type("#token", tokens["ci-shop"])
            await page.evaluate("document.querySelector('#entrance').requestSubmit()")
            await page.until(
                "You are signed in as ci-shop. Your permissions: lock: deploy/", "#view"
            )
            assert "Only operators can see the permissions of others." in await page.text("#view")
            asked = [one["url"] for one in page.requests]
            assert not [url for url in asked if "tokens" in url or "snapshots" in url]
            await check_layout(page, tmp_path, "page-rights-own")

            await page.evaluate("document.querySelector('#leave').click()")
            await page.until("Access token", "#entrance:not([hidden])")
            await page.type("#token", tokens["operator"])
            await page.evaluate("document.querySelector('#entrance').requestSubmit()")
            await page.until("You are signed in as operator", "#view")
            rows = await page.texts("table[aria-label='Access tokens'] tbody tr")
            assert [row.split("\t")[0] for row in rows] == ["ci-shop", "operator"]
            assert await page.texts("table[aria-label='Rules in the settings'] tbody tr") == [
                "Certificate of *.ci.example.org\tlock: build/",
                "Tokens of github with repository_id = 74\tlock: deploy/",
            ]
            await check_layout(page, tmp_path, "page-rights")
    finally:
        nodes.close()


async def test_cluster_view_needs_no_sign_in_in_warn_mode(tmp_path):
    nodes, _tokens = await asyncio.to_thread(start_node_with_access_control, tmp_path, "warn")
    try:
        async with browser_page() as page:
            await page.open(f"{nodes.url('n1')}/#/cluster")
            await page.until("Sign in to see who may do what.", "#view")
            assert await page.text("#entrance:not([hidden])") == ""
            assert console_errors(page) == []
    finally:
        nodes.close()
