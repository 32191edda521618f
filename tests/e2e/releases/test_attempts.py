"""A job's limit of attempts and its pause, with a client or a node of release 0.4.0."""

import asyncio
import shlex
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from gorilla.cli.failures import ExitCode
from gorilla.client import Client
from tests.support.cli.invoking import clean
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import acquire, call
from tests.support.releases.builds import released_build

pytestmark = pytest.mark.e2e

STARTED = ("--schedule", "@daily", "--started-at", "2025-05-04 22:00", "--time-zone", "UTC")


def start_gorilla(build: Path, url: str, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-P", "-m", "gorilla.cli", *arguments],
        env=clean({"PYTHONPATH": str(build), "GORILLA_ENDPOINTS": url}),
        stderr=subprocess.PIPE,
        text=True,
    )


def check_released_standby(old: Path, url: str, sent: Path) -> None:
    line = ("run", "mail", *STARTED, "--conflict-exit-code", "0", "--", "touch", str(sent))
    started = datetime(2025, 5, 4, 22, tzinfo=UTC)
    terms = {"schedule": "@daily", "time_zone": "UTC", "started_at": started}
    with Client(url) as client:
        first = client.lock("mail", timeout=600, attempts=1, **terms).acquire()
        with start_gorilla(old, url, *line) as standby:
            standby.stderr.readline()  # it says that it waits
            first.release(failed=True)
            message = " ".join(standby.stderr.read().split())
    assert (standby.returncode, sent.exists()) == (ExitCode.REFUSED, False), message

    forget = shlex.split(message.split("`")[1])[1:]
    for arguments in (forget, line):
        with start_gorilla(old, url, *arguments) as command:
            assert command.wait(60) == 0, command.stderr.read()
    assert sent.exists()


def check_released_start_of_paused_job(old: Path, url: str, sent: Path) -> None:
    sent.unlink()
    call(url, "PUT", "/api/v1/jobs/mail/pause", {"for": 600, "reason": "migration"})
    line = ("run", "mail", *STARTED, "--conflict-exit-code", "0", "--", "touch", str(sent))
    with start_gorilla(old, url, *line) as start:
        message = start.stderr.read()
    assert (start.returncode, sent.exists()) == (ExitCode.REFUSED, False), message
    assert "migration" in message


@pytest.fixture
def nodes(tmp_path):
    made = Nodes(tmp_path, 1)
    yield made
    made.close()


async def test_a_released_standby_fails_after_the_last_attempt_and_while_its_job_is_paused(
    nodes, tmp_path, tmp_path_factory
):
    old = released_build("0.4.0", tmp_path_factory)
    nodes.start()
    await nodes.until_ready()

    await asyncio.to_thread(check_released_standby, old, nodes.url("n1"), tmp_path / "sent")
    await asyncio.to_thread(
        check_released_start_of_paused_job, old, nodes.url("n1"), tmp_path / "sent"
    )


async def test_a_released_node_ignores_that_the_work_never_began(nodes, tmp_path_factory):
    nodes.builds["n1"] = released_build("0.4.0", tmp_path_factory)
    nodes.start()
    await nodes.until_ready()
    url, body = nodes.url("n1"), {"owner": "cron", "timeout": 600, "schedule": "@daily"}

    lock = acquire(url, "alone")
    group = call(url, "POST", "/api/v1/locks", body | {"resources": ["a", "b"]}).body

    for path in (f"locks/alone/{lock['token']}?", f"groups/{group['group']}?exitCode=127&"):
        assert call(url, "DELETE", f"/api/v1/{path}started=false").status == 204
    assert call(url, "GET", "/api/v1/locks").body["locks"] == []
    assert call(url, "GET", "/api/v1/runs/a").body["last"]["exitCode"] == 127
