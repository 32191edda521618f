"""A waiter imports nothing of ours or of a dependency later: an upgrade may remove the files."""

import subprocess
import sys

import pytest

from tests.support.cli.invoking import clean
from tests.support.cli.runs import ended
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

RECORDER = """
import sys
from pathlib import Path
from gorilla.client._sync import keeper

class Recorder:
    def find_spec(self, name, *_):
        is_standard = name.partition(".")[0] in sys.stdlib_module_names
        if not (is_standard or name.startswith("_sysconfigdata")):  # the list omits this one
            with open("late", "a") as file:
                print(name, file=file)

def record():
    sys.meta_path.insert(0, Recorder())
    Path("late").touch()

preload = keeper.preload_lazy_modules
keeper.preload_lazy_modules = lambda *arguments: (preload(*arguments), record())
"""

COMMAND_LINE = """
from gorilla.cli.__main__ import main
main()
"""

CLIENT = """
import time
from gorilla.client import Client, LockLost
with Client() as client:
    try:
        with client.lock(sys.argv[1], timeout=3, wait=60) as held:
            held.save_checkpoint(1)
            with client.session(60) as session:
                session.lock("inner").acquire().release(exit_code=-9, failure="why")
            Path("began").touch()
            while not held.lost:
                time.sleep(0.05)
    except LockLost:
        sys.exit(79)
"""

ASYNC_CLIENT = """
import asyncio
from gorilla.client import AsyncClient, LockLost
async def main():
    async with AsyncClient() as client:
        lock = client.lock(sys.argv[1], timeout=3, wait=60)
        record()
        async with lock as held:
            await held.save_checkpoint(1)
            async with client.session(60) as session:
                await (await session.lock("inner").acquire()).release(exit_code=-9, failure="why")
            Path("began").touch()
            while not held.lost:
                await asyncio.sleep(0.05)
try:
    asyncio.run(main())
except LockLost:
    sys.exit(79)
"""

SAVE = f"{sys.executable} -m gorilla.cli checkpoint save 1"
UNTIL_FORCED = ["--", "sh", "-c", f"{SAVE} && touch began && exec sleep 60"]
SCHEDULED = ["--schedule", "* * * * *", "--failure-text"]

WAITERS = {
    "run": (COMMAND_LINE, ["run", "run", "--wait", "60", *UNTIL_FORCED], 79),
    "owner": (COMMAND_LINE, ["run", "owner", "--owner", "é", "--wait", "60", *UNTIL_FORCED], 79),
    "job": (
        COMMAND_LINE,
        ["run", "job", *SCHEDULED, "--wait", "50", "--", "sh", "-c", "echo why >&2; exit 3"],
        3,
    ),
    "acquire": (
        COMMAND_LINE,
        [
            "lock",
            "acquire",
            "acquire",
            "--timeout",
            "60",
            "--wait",
            "60",
            "--reason",
            "é",
            "-o",
            "yaml",
        ],
        0,
    ),
    "client": (CLIENT, ["client"], 79),
    "async": (ASYNC_CLIENT, ["async"], 79),
}
"""For each lock: the program that waits for it, its arguments, and its exit code."""


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes"), count=1) as nodes:
        yield nodes.url("n1")


@pytest.mark.parametrize("lock", WAITERS)
def test_waiter_imports_all_that_its_hold_needs_at_the_start_of_the_wait(url, tmp_path, lock):
    program, arguments, exit_code = WAITERS[lock]
    path = f"/api/v1/locks/{lock}"
    blocker = acquire(url, lock)
    waiter = subprocess.Popen(
        [sys.executable, "-c", RECORDER + program, *arguments],
        cwd=tmp_path,
        env=clean({"GORILLA_ENDPOINTS": url}),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        until((tmp_path / "late").exists, "the modules are loaded while the lock is held", 45)
        call(url, "DELETE", f"{path}/{blocker['token']}")
        if exit_code == 79:
            until(lambda: (tmp_path / "began").exists() or waiter.poll(), "the hold begins", 45)
            call(url, "DELETE", f"{path}?reason=test")
        done = ended(waiter, 60)
    finally:
        with waiter:
            waiter.kill()

    assert done.returncode == exit_code, done.stderr
    assert (tmp_path / "late").read_text().split() == []
