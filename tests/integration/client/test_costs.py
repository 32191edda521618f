"""The cost of the blocking client: modules imported at start, and function calls per hold."""

import asyncio
import json
import subprocess
import sys
import tomllib

import gorilla
from tests.support.api.server import running_api
from tests.support.tree import ROOT

OWN_MODULES_MAX = 66
CALLS_MAX = 580

SLOW_TO_LOAD = {
    "_hashlib", "asyncio", "email", "encodings.idna", "fractions", "http", "importlib.metadata",
    "json", "logging", "pathlib", "secrets", "ssl", "urllib.parse",
}  # fmt: skip

PROGRAM = """
import gc, sys, time
import msgspec  # what it loads is not ours to decide
before = set(sys.modules)
from gorilla.client import Client
from gorilla.client._sync import keeper
from gorilla.client.core import clock, keeper as schedule
# Put off all work that depends on time, so that the counts are the same on a busy machine.
keeper.MODULE_PRELOAD_DELAY_S = clock.CLOCK_COMPARISON_INTERVAL_S = 3_600
schedule.TICK_INTERVAL_S_MAX = 3_600
keeper.ThreadLeaseKeeper.preloads_at_once = False  # as in the command line
gc.disable()
client = Client(sys.argv[1])
with client.lock("first", timeout=86_400):
    pass
modules = sorted(set(sys.modules) - before)
while client._registry.keeper._next_tick_s == float("inf"):  # until the timer has run
    time.sleep(0.01)

def calls_of_a_hold():
    calls = []
    def note(frame, event, _argument):
        if event in ("call", "c_call"):
            calls.append(frame.f_code.co_name)
    sys.setprofile(note)
    with client.lock("orders/42", timeout=86_400):
        pass
    sys.setprofile(None)
    return calls

holds = [calls_of_a_hold() for _ in range(20)]
import json
print(json.dumps([modules, min(map(len, holds)), sum("_wake_timer" in calls for calls in holds)]))
"""

LATE_PROGRAM = """
import gc, sys, time  # weakref needs gc at the exit
from gorilla.client import Client, LockLost
client = Client(sys.argv[1])
# Busy work would delay an import, and a deployment may remove the packages.
sys.addaudithook(lambda event, details: event == "import" and print(details[0]))
sys.meta_path.clear()
held = [client.lock(name, timeout=6).acquire() for name in "abc"]
client.force_release("c", "a test")
token = held[0].token
while held[0].token == token or not held[2].lost:
    time.sleep(0.01)
held[0].save_checkpoint(1)
held[1].release(exit_code=-9)
client.close()
"""

EARLY_PROGRAM = """
import gc, sys, time
from gorilla.client import Client
from gorilla.client._sync import keeper
keeper.MODULE_PRELOAD_DELAY_S = 3_600
keeper.ThreadLeaseKeeper.preloads_at_once = False
client, losses = Client(sys.argv[1]), []
held = [client.lock(name, timeout=6).acquire() for name in "ab"]
sys.meta_path.clear()  # as if it had given up the right to read its packages
short = client.lock("c", timeout=2, extend=False, on_lost=losses.append).acquire()
token = held[0].token
while held[0].token == token or not losses:
    time.sleep(0.01)
client.close()
"""


async def run(program: str, url: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program, url]
    done = await asyncio.to_thread(
        subprocess.run, command, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done


async def test_client_imports_few_modules_and_makes_few_function_calls_per_short_hold():
    async with running_api() as api:
        before = api.server.request_count
        modules, calls, wakeups = json.loads((await run(PROGRAM, api.base_url)).stdout)

        assert api.server.request_count - before == 2 * 21
    assert SLOW_TO_LOAD.isdisjoint(modules)
    assert sum(name.startswith("gorilla") for name in modules) <= OWN_MODULES_MAX
    assert calls <= CALLS_MAX
    assert wakeups == 0, "a hold that is not due before the timer's next tick does not wake it"


async def test_holder_needs_no_import_after_the_grant_for_extension_checkpoint_loss_or_release():
    async with running_api() as api:
        done = await run(LATE_PROGRAM, api.base_url)

    assert [line[:3] for line in done.stderr.splitlines()] == ["'c'"], done.stderr
    assert done.stdout == ""


async def test_holder_works_even_if_its_lazy_imports_fail():
    async with running_api() as api:
        await run(EARLY_PROGRAM, api.base_url)

        assert not any(map(api.node.replica.table.holders, "ab"))


def test_the_version_that_the_client_sends_is_that_of_the_package():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

    assert gorilla.__version__ == project["version"]
