"""Requests and forced releases from the page of a lock, in a real browser."""

import asyncio
import json
import shlex
import subprocess
import sys

import pytest

from tests.support.dashboard.browser import Page
from tests.support.dashboard.cases import (
    HOSTILE_NAME,
    HOSTILE_PATH,
    ask,
    check_layout,
    console_errors,
    entered_in_thread,
    queueing,
    running_page,
)

pytestmark = pytest.mark.e2e

DIALOG = "#act[open]"
JOB = "https://ci.example/job/7"


async def press(page: Page, label: str, within: str = "#view") -> None:
    quoted = json.dumps(label)
    await page.evaluate(
        f"[...document.querySelectorAll('{within} button')]"
        f".find((one) => one.textContent === {quoted}).click()"
    )


async def test_force_release_from_the_page_affects_only_the_displayed_holder(tmp_path):
    async with running_page(tmp_path) as (nodes, page):
        url = nodes.url("n1")
        held = await ask(url, "POST", f"locks/{HOSTILE_PATH}", owner="<i>anna</i>", timeout=600)
        async with entered_in_thread(
            queueing(url, HOSTILE_PATH, "ben", "carla", metadata=[{"job": JOB}])
        ):
            await page.open(f"{url}/#/lock/{HOSTILE_PATH}")
            await page.until("Force release…", "#view")
            await press(page, "Force release…")
            told = await page.text(DIALOG)
            assert "<i>anna</i> loses this lock at once. 2 requests are waiting, but" in told
            assert "it may keep working" in told
            assert f"{HOSTILE_NAME} in gorilla" in told
            await check_layout(page, tmp_path, "page-force")

            # A reason is needed.
            await press(page, "Force release", DIALOG)
            assert await page.text(DIALOG)
            await page.type("#act [name=reason]", "it's stuck")
            await page.type("#act [name=by]", "zoe")
            command = await page.text("#act code")
            assert shlex.split(command) == [
                *("gorilla", "lock", "force-release", "--endpoint", url),
                *("--reason", "it's stuck", "--by", "zoe"),
                *("--fencing-token", str(held["fencingToken"]), "--yes", HOSTILE_NAME),
            ]

            # Meanwhile, the lock passes on: the next holder keeps it.
            await ask(url, "DELETE", f"locks/{HOSTILE_PATH}/{held['token']}")
            await press(page, "Force release", DIALOG)
            await page.until("ben", f"{DIALOG} [role=alert]")
            state = await ask(url, "GET", f"locks/{HOSTILE_PATH}")
            assert [one["owner"] for one in state["holders"]] == ["ben"]
            await press(page, "Cancel", DIALOG)

            await page.until("ben has held this lock", "#view .lead")
            await press(page, "Force release…")
            assert await page.evaluate("document.querySelector('#act [name=by]').value") == "zoe"
            await page.type("#act [name=reason]", "also stuck")
            await press(page, "Force release", DIALOG)
            await page.until("ben no longer holds this lock.", "#done")
            await page.until("carla has held this lock", "#view .lead")
            # The job's link stays, for the user who must check that it has stopped.
            assert await page.evaluate("document.querySelector('#done a').href") == JOB
        refused = [one for one in console_errors(page) if "status of 409" not in one]
        assert refused == []


async def test_force_release_dialog_updates_when_the_queue_or_holder_changes(tmp_path, database):
    async with running_page(tmp_path, 1, GORILLA_DATABASE_URL=database) as (nodes, page):
        url = nodes.url("n1")
        held = await ask(url, "POST", "locks/db", owner="anna", timeout=600)
        await page.open(f"{url}/#/lock/db")
        await page.until("still held", "#holds")
        await press(page, "Force release…")
        assert "Nobody is waiting for it." in await page.text(DIALOG)
        await page.type("#act [name=reason]", "it hangs")
        async with entered_in_thread(queueing(url, "db", "ben")):
            await page.until("anna loses this lock at once. 1 request is waiting, but", DIALOG)
            await ask(url, "DELETE", f"locks/db/{held['token']}")
            await page.until("anna no longer holds this lock: ben does.", f"{DIALOG} [role=alert]")
            await check_layout(page, tmp_path, "page-force-late")
            assert await page.evaluate("document.querySelector('#act .danger').disabled")
            assert await page.evaluate("document.querySelector('#act [name=reason]').value")
            # The history is a moment behind: it must not contradict what the page says.
            assert "anna" not in [
                row.split(" · ")[0]
                for row in await page.texts("#holds .what")
                if "still held" in row
            ]
            await page.until("ben · still held", "#holds", within_s=8)

            # One step back leaves the dialog, too.
            await page.evaluate("location.hash = '#/past'")
            await page.until("Timeline", "#view")
            assert await page.text(DIALOG) == ""
        assert console_errors(page) == []


async def test_release_can_be_requested_from_the_page(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        url = nodes.url("n1")
        held = await ask(url, "POST", "locks/db", owner="anna", timeout=600)
        await page.open(f"{url}/#/lock/db")
        await page.until("Request release…", "#view")
        await press(page, "Request release…")
        assert "The lock is not revoked." in await page.text(DIALOG)
        await page.type("#act [name=reason]", "a hotfix waits")
        await page.type("#act [name=by]", "zoe")
        command = shlex.split(await page.text("#act code"))
        assert command[2:] == [
            *("request-release", "--endpoint", url, "--reason", "a hotfix waits"),
            *("--owner", "zoe", "db"),
        ]
        line = [sys.executable, "-m", "gorilla.cli", *command[1:]]
        done = await asyncio.to_thread(subprocess.run, line, capture_output=True, text=True)
        assert done.returncode == 0, done
        await press(page, "Request release", DIALOG)
        await page.until("anna was asked to release this lock.", "#done")
        await page.until("a hotfix waits", "#view aside")
        (holder,) = (await ask(url, "GET", "locks/db"))["holders"]
        assert holder["fencingToken"] == held["fencingToken"]
        assert holder["releaseRequested"]["by"] == "zoe"
        assert console_errors(page) == []


NAMES = ["a b", "it's", "-x", "a\u202eb", "a\\b\u00a0'c", "\U000e0041$(x)"]


async def test_lock_names_in_displayed_commands_are_shell_quoted(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        await page.open(f"{nodes.url('n1')}/#/lock/x")
        await page.until("Nobody holds", "#view")
        for name in NAMES:
            written = await page.evaluate(f"quoted({json.dumps(name)})")
            assert written.isascii()
            assert written.isprintable()
            line = ["bash", "-c", f"printf %s {written}"]
            run = await asyncio.to_thread(subprocess.run, line, capture_output=True, check=True)
            assert run.stdout.decode() == name


async def test_page_actions_setting_hides_the_action_buttons(tmp_path):
    async with running_page(tmp_path, 1, GORILLA_HTTP_PAGE_ACTIONS="false") as (nodes, page):
        url = nodes.url("n1")
        await ask(url, "POST", "locks/db", owner="anna", timeout=600)
        await page.open(f"{url}/#/lock/db")
        await page.until("anna has held this lock", "#view .lead")
        assert await page.texts("#view button") == []
        assert console_errors(page) == []
