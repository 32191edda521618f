"""Accessibility of the dashboard: axe-core checks every view."""

import asyncio
import itertools
from pathlib import Path

import pytest

from gorilla.client import Client
from tests.support.api.jobs import JobApi
from tests.support.api.server import running_api
from tests.support.cluster.nodes import QUICK_ELECTIONS
from tests.support.dashboard.axe import install_axe, violations
from tests.support.dashboard.browser import Page, browser_page
from tests.support.dashboard.cases import (
    SCHEMES,
    SIZES,
    ask,
    assert_fits_width,
    check_layout,
    entered_in_thread,
    queueing,
    release_as_failed,
    running_page,
)
from tests.support.dashboard.person import Person
from tests.support.dashboard.troubled_jobs import make_troubled_jobs
from tests.support.selection import sized

pytestmark = [pytest.mark.e2e, pytest.mark.needs("chromium", "npm")]

WIDTHS = (320, 360, 700)
"""Further window widths at which the page must not overflow."""

APPEARANCES = list(itertools.product(SIZES, SCHEMES))
APPEARANCE_CYCLE = itertools.cycle(APPEARANCES)
"""In ``make ci``, each view is checked with only one size and colour scheme."""

VIEWS = {
    "now": ("#/", "2 jobs need attention"),
    "found": ("#/find?q=anna", "reports"),
    "listed": ("#/find?prefix=", "reports"),
    "shared": ("#/lock/reports", "This lock has 2 holders"),
    "free": ("#/lock/nobody/has/it", "Nobody holds this lock"),
    "failed": ("#/lock/cron/backup", "Checkpoint"),
    "jobs": ("#/jobs", "The job missed a run"),
    "missed": ("#/lock/cron/vacuum", "What to do"),
    "pool": ("#/find?prefix=cron/", "2 free"),
    "past": ("#/past", "Lost: carla"),
    "cluster": ("#/cluster", "Findings"),
    "start": ("#/start", "Acquire a lock for a minute"),
}
"""The address of each view, and a text that shows that it has loaded."""


async def find_view_violations(page: Page, source: str, directory: Path, name: str) -> list[str]:
    """Return the axe violations of the current view, in light and dark, on desktop and phone."""
    found = []
    for width in WIDTHS:
        await assert_fits_width(page, width, 900)
    for (width, height), scheme in sized([next(APPEARANCE_CYCLE)], APPEARANCES):
        await page.resize(width, height)
        await page.prefer(scheme)
        told = await violations(page, source)
        found += [f"{name}, {scheme}, {width} px: {one}" for one in told]
    await check_layout(page, directory, f"axe-{name}")
    return found


async def test_no_view_has_accessibility_violations(tmp_path, database):
    source = await asyncio.to_thread(install_axe, tmp_path)
    async with running_page(tmp_path, GORILLA_DATABASE_URL=database, **QUICK_ELECTIONS) as (
        nodes,
        page,
    ):
        url = nodes.url("n1")
        await page.open(f"{url}/")
        await page.until("No lock is held", "#view h1")
        found = await find_view_violations(page, source, tmp_path, "empty")

        for owner in ("anna", "ben"):
            await ask(url, "POST", "locks/reports", owner=owner, timeout=600, mode="shared")
        await ask(url, "POST", "locks/lost", owner="carla", timeout=1)
        await ask(url, "PUT", "policies?prefix=deploy%2F", maxTimeout=3600)
        await ask(url, "POST", "snapshots")
        run = await ask(url, "POST", "locks/cron%2Fbackup", owner="c", timeout=60, onceFor="night")
        held = f"locks/cron%2Fbackup/{run['token']}"
        await ask(url, "PUT", f"{held}/checkpoint", checkpoint={"lastId": 7})
        await release_as_failed(url, run, "line\n" * 30 + "disk full")
        long_ago = {"schedule": "@daily", "startedAt": "2025-01-01T00:00:00Z"}
        run = await ask(url, "POST", "locks/cron%2Fvacuum", owner="c", timeout=60, **long_ago)
        await ask(url, "DELETE", f"locks/cron%2Fvacuum/{run['token']}?exitCode=0")
        await ask(url, "PUT", "jobs/cron%2Fvacuum/pause", **{"for": 3600, "reason": "moving"})
        for name, (address, text) in VIEWS.items():
            await page.evaluate(f"location.hash = '{address}'")
            await page.until(text, "#view")
            found += await find_view_violations(page, source, tmp_path, name)

        await page.go("#/lock/cron/vacuum")
        await page.until("Paused until", "#view")
        await Person(page).click("Change the pause…")
        found += await find_view_violations(page, source, tmp_path, "pause")

        follower = next(name for name in nodes.names if name != nodes.leader())
        others = [name for name in nodes.names if name != follower]
        await page.open(f"{nodes.url(follower)}/")
        await page.until("longest held first", "#view")
        nodes.kill(others[0])
        await page.until(f"This node can't reach {others[0]}", "#banner")
        found += await find_view_violations(page, source, tmp_path, "one-gone")
        nodes.kill(others[1])
        await page.until("This node can't see the others", "#banner")
        found += await find_view_violations(page, source, tmp_path, "cut-off")
        nodes.kill(follower)
        await page.until("This node can't be reached", "#banner")
        found += await find_view_violations(page, source, tmp_path, "gone")
    assert found == []


async def test_lock_view_and_its_dialogs_have_no_accessibility_violations(tmp_path):
    source = await asyncio.to_thread(install_axe, tmp_path)
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        run = [{"run": "https://ci.example.org/runs/814", "commit": "5d21c9e"}]
        shop = {"owner": "ci-14", "timeout": 600, "reason": "release 4.2", "metadata": run}
        await ask(url, "POST", "locks/deploy%2Fshop", **shop)
        async with entered_in_thread(queueing(url, "deploy%2Fshop", "ci-15", "ci-16")):
            await page.open(f"{url}/#/lock/deploy/shop")
            await page.until("2 are waiting", "#view .verdict")
            found = await find_view_violations(page, source, tmp_path, "lock")
            for label in ("Request", "Force"):
                await Person(page).click(f"{label} release…")
                await page.until("Reason, for the record", "#act[open]")
                found += await find_view_violations(page, source, tmp_path, label.lower())
                await page.evaluate("document.querySelector('#act').close()")
    assert found == []


async def test_findings_and_machines_of_jobs_have_no_accessibility_violations(tmp_path):
    source = await asyncio.to_thread(install_axe, tmp_path)
    async with running_api() as api, browser_page() as page:
        await make_troubled_jobs(JobApi(api.node))
        await page.open(f"{api.base_url}/#/jobs")
        await page.until("The job hangs", "#view")
        found = await find_view_violations(page, source, tmp_path, "findings")
        await page.go("#/lock/standby")
        await page.until("Dismiss…", "#view")
        found += await find_view_violations(page, source, tmp_path, "machines")
    assert found == []


async def test_sign_in_form_has_no_accessibility_violations(tmp_path):
    source = await asyncio.to_thread(install_axe, tmp_path)
    async with running_page(tmp_path, 1, GORILLA_ACCESS_MODE="enforce") as (nodes, page):
        operator = await asyncio.to_thread(nodes.gorillad, "token", "bootstrap", "--node", "n1")
        with Client(nodes.url("n1"), token=operator.stdout.strip()) as client:
            grants = [{"may": ["look"], "prefixes": ["deploy/"]}]
            token = await asyncio.to_thread(client.tokens.create, "ci", grants)
            await asyncio.to_thread(client.acquire, "deploy/shop", owner="anna", timeout=600)

        await page.open(f"{nodes.url('n1')}/#/lock/deploy/shop")
        await page.until("Access token", "#entrance:not([hidden])")
        found = await find_view_violations(page, source, tmp_path, "sign-in")
        # Nothing can be searched or chosen before that.
        assert "What happened" not in await page.text("header")
        assert await page.text("#entrance button") == "Sign in"
        person = Person(page)
        await person.type("wrong")
        await person.press("Enter")
        await page.until("not known to this cluster", "#refusal")
        found += await find_view_violations(page, source, tmp_path, "refused")
        await person.type(token.token)
        await person.press("Enter")
        await page.until("anna has held this lock", "#view .lead")
        assert "What happened" in await page.text("header")
        found += await find_view_violations(page, source, tmp_path, "may-only-look")
    assert found == []


async def test_api_docs_page_has_no_accessibility_violations(tmp_path):
    source = await asyncio.to_thread(install_axe, tmp_path)
    async with running_page(tmp_path, 1) as (nodes, page):
        await page.open(f"{nodes.url('n1')}/docs")
        await page.until("Everyday calls")
        # All calls are described alike, and axe takes long for all of them.
        calls = "[...document.querySelectorAll('details')]"
        await page.evaluate(
            f"{calls}.slice(0, {sized(2, 8)}).forEach((one) => {{ one.open = true; }})"
        )
        assert await find_view_violations(page, source, tmp_path, "docs") == []
