"""Typical tasks on the dashboard, with a mouse and on a phone.

With ``-s``, each test prints the number of clicks and the time that a task took.
"""

import asyncio
import subprocess
from datetime import UTC, datetime

import pytest

from tests.support.cluster.nodes import Nodes
from tests.support.dashboard.browser import Page
from tests.support.dashboard.cases import SIZES, ask, console_errors, running_page
from tests.support.dashboard.person import Person

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]


async def take_the_first_lock(page: Page, url: str) -> None:
    person = Person(page)
    await page.open(f"{url}/")
    await page.until("Acquire a lock for a minute", "#view")
    (curl, *_) = await page.texts("#view code")
    command = ["bash", "-c", curl]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
    assert '"owner":"me"' in done.stdout
    await page.until("my-job", "#view table")
    print(f"the first lock: {person}")
    assert person.clicks == 0


async def free_the_deployment(page: Page, url: str) -> None:
    person = Person(page)
    await page.open(f"{url}/")
    await page.until("longest held first", "#view")
    await person.click_on("#sought")
    await person.type("shop")
    await page.until("deploy/shop", "table[aria-label=Found]")
    await person.click("deploy/shop")
    await page.until("ci-14 has held this lock", "#view .lead")
    print(f"who blocks the deployment: {person}")
    await person.click("Force release…")
    await page.until("loses this lock at once", "#act[open]")
    await person.type("it hangs")
    await person.click("Your name")
    await person.type("zoe")
    await person.click("Force release")
    await page.until("Nobody holds this lock.", "#view .lead")
    print(f"who blocks it, and free it: {person}")
    assert person.clicks <= 5


async def see_what_happened(page: Page, url: str) -> None:
    person = Person(page)
    await page.open(f"{url}/")
    await page.until("longest held first", "#view")
    await person.click("What happened")
    await page.until("Time (", "#view")
    await person.click("Time (")
    await person.type(datetime.now(UTC).strftime("%H:%M"))
    await person.press("Enter")
    await page.until("Held at", "#view")
    await page.until("zoe took deploy/shop from ci-14: “it hangs”", "#view")
    print(f"what happened at a time: {person}")
    assert person.clicks <= 2


async def see_what_is_wrong(page: Page, nodes: Nodes) -> None:
    person = Person(page)
    await page.open(f"{nodes.url('n1')}/")
    await page.until("3 of 3 nodes", "#health.well")
    print(f"whether the cluster is well: {person}")
    gone = next(name for name in ("n2", "n3") if name != nodes.leader())
    nodes.kill(gone)
    person = Person(page)
    await page.open(f"{nodes.url('n1')}/")
    await page.until("2 of 3 nodes", "#health.warn")
    await page.until(f"This node can't reach {gone}", "#banner")
    await page.until("Locks work until another node fails.", "#banner")
    print(f"what is wrong with it: {person}")
    await page.evaluate("location.hash = '#/cluster'")
    await page.until("not connected", "#view")
    await page.until("n1 has no connection to it.", "table[aria-label=Findings]")


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.in_turn("size")
async def test_common_dashboard_tasks_take_only_a_few_clicks(tmp_path, database, size):
    async with running_page(tmp_path, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        await page.resize(*size)
        print(f"\n{size[0]} px")
        await take_the_first_lock(page, url)
        for number in range(20):
            await ask(url, "POST", f"locks/cron%2F{number}", owner="cron", timeout=600)
        await ask(url, "POST", "locks/deploy%2Fshop", owner="ci-14", timeout=600)
        await free_the_deployment(page, url)
        await page.until("force-released by zoe", "#holds")
        await see_what_happened(page, url)
        await see_what_is_wrong(page, nodes)
        assert console_errors(page) == []
