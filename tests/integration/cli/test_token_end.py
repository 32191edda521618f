"""``gorilla run`` and ``gorilla elect`` warn before their token expires."""

import asyncio
import subprocess
import sys

import pytest

from gorilla.cli.run.watchers import TokenWatcher
from gorilla.client.settings import ClientSettings
from gorilla.domain.access import Right
from tests.support.api.access import grant, guarded_api
from tests.support.cli.invoking import clean
from tests.support.waiting import eventually

TIMEOUT_S = 60.0
HOUR_MS = 3_600_000


@pytest.mark.parametrize("verb", ["run", pytest.param("elect", marks=pytest.mark.long)])
async def test_job_warns_that_its_token_expires_soon(verb):
    async with guarded_api() as api:
        token = await api.allow("ci", grant(Right.LOCK), ttl_ms=HOUR_MS)
        job = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "gorilla.cli", verb, "db", "--timeout", "60", "--", "cat",
            env=clean({"GORILLA_ENDPOINTS": api.api.base_url, "GORILLA_TOKEN": token}),
            stdin=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
        try:
            told = await asyncio.wait_for(job.stderr.readline(), TIMEOUT_S)
        finally:
            await job.communicate(b"")

    assert b"gorilla: warning: the access token of 'ci' expires in " in told
    assert b"one that is held can be kept until " in told
    assert job.returncode == 0


async def test_running_job_warns_once_of_a_rotation_and_then_of_a_revocation():
    async with guarded_api() as api:
        token = await api.allow("ci", grant(Right.LOCK), ttl_ms=30 * 24 * HOUR_MS)
        told = []
        settings = ClientSettings(endpoints=(api.api.base_url,), token=token)
        watcher = TokenWatcher(settings, told.append, every_s=0.05)
        try:
            assert await asyncio.to_thread(watcher._first_check_done.wait, TIMEOUT_S)
            assert told == []
            await api.node.tokens.rotate("ci", overlap_ms=HOUR_MS)
            await eventually(lambda: len(told) > 0, within_s=TIMEOUT_S)
            await api.node.tokens.revoke("ci")
            await eventually(lambda: "no longer accepted" in told[-1], within_s=TIMEOUT_S)
        finally:
            watcher.stop(0.0)

    assert len(told) == 2
    assert told[0].startswith("the access token of 'ci' expires in ")
