"""The client's lifecycle: closing, interruptions, forks, and changes of event loop."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator

import pytest

from gorilla.client import AsyncClient, Client, ClosedError
from tests.support.api.server import RunningApi, running_api
from tests.support.client.faces import FACES, Face, open_client
from tests.support.client.stub_server import hangs_up, is_silent, stub
from tests.support.waiting import eventually


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


def queue(api: RunningApi) -> tuple[object, ...]:
    return tuple(api.node.replica.table.waiters.queue("job").values())


@contextlib.asynccontextmanager
async def queueing(kind: str) -> AsyncIterator[tuple[RunningApi, Face, "asyncio.Task[object]"]]:
    """Yield a call that is waiting for a lock that another owner holds."""
    async with running_api() as api, open_client(kind, api.base_url) as face:
        await face(lambda c: c.acquire("job", owner="anna", timeout=60))
        asking = face(lambda c: c.acquire("job", owner="bert", timeout=60, wait=60))
        waiting = asyncio.create_task(asking)
        await eventually(lambda: len(queue(api)) == 1)
        yield api, face, waiting


async def test_closing_aborts_a_wait_and_removes_it_from_the_queue(kind):
    async with queueing(kind) as (api, face, waiting):
        await face.close()

        with pytest.raises(ClosedError):
            await asyncio.wait_for(waiting, 2.0)
        await eventually(lambda: not queue(api))


async def test_closing_just_as_a_wait_times_out_raises_only_closed_error():
    async with stub(is_silent) as node, open_client("async", node.url, attempt_s=0.1) as face:
        io, waiting = face.client._io, face(lambda c: c.acquire("a", owner="o", timeout=3, wait=9))
        asking = asyncio.create_task(waiting)
        await eventually(lambda: bool(node.requests))
        [attempt] = io._waits
        attempt.timeout._on_timeout()
        io.abort_waits()

        with pytest.raises(ClosedError):
            await asking


async def test_closing_aborts_calls_that_await_a_response_or_back_off(kind):
    async with stub(is_silent) as node, open_client(kind, node.url, "http://127.0.0.1:1") as face:
        asking = asyncio.create_task(face(lambda c: c.release("a", "t")))
        await eventually(lambda: len(node.requests) == 1)
        await face.close()
        with pytest.raises(ClosedError):
            await asyncio.wait_for(asking, 2.0)

    async with stub(hangs_up) as node, open_client(kind, node.url, deadline_s=60.0) as face:
        pausing = asyncio.create_task(face(lambda c: c.release("a", "t")))
        await eventually(lambda: len(node.requests) >= 5)
        await face.close()
        with pytest.raises(ClosedError):
            await asyncio.wait_for(pausing, 2.0)


async def test_closed_client_raises_closed_error_and_can_be_closed_again(kind):
    async with running_api() as api:
        face = Face(kind, api.base_url)
        await face(lambda c: c.health())
        await face.close()
        await face.close()

        for ask in (
            lambda c: c.health(),
            lambda c: c.acquire("a", owner="o", timeout=3),
            lambda c: c.cluster.status(),
        ):
            with pytest.raises(ClosedError, match="create a new one"):
                await face(ask)
        with pytest.raises(ClosedError):
            await face.each(lambda c: c.events())


async def test_a_client_that_was_never_used_may_be_closed(kind):
    async with open_client(kind, "http://127.0.0.1:1") as face:
        assert face.client.settings.endpoints == ("http://127.0.0.1:1",)


async def test_a_task_that_is_cancelled_leaves_the_queue_at_once():
    async with queueing("async") as (api, _face, waiting):
        waiting.cancel()

        with pytest.raises(asyncio.CancelledError):
            await waiting
        await eventually(lambda: not queue(api))


SCRIPT_WAITS = """
import sys
from gorilla.client import Client
with Client(sys.argv[1]) as client:
    try:
        client.acquire("job", owner="bert", timeout=60, wait=60)
    except KeyboardInterrupt:
        print("interrupted")
"""


async def test_a_program_that_is_interrupted_leaves_the_queue_at_once():
    async with running_api() as api:
        async with AsyncClient(api.base_url) as client:
            await client.acquire("job", owner="anna", timeout=60)
        program = await asyncio.create_subprocess_exec(
            sys.executable, "-c", SCRIPT_WAITS, api.base_url,
            stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip
        await eventually(lambda: len(queue(api)) == 1)

        program.send_signal(signal.SIGINT)

        await eventually(lambda: not queue(api))
        told, _ = await asyncio.wait_for(program.communicate(), 10.0)
        assert (told, program.returncode) == (b"interrupted\n", 0)


SCRIPT_FORKS = """
import asyncio, os, sys
from gorilla.client import AsyncClient, Client, ForkedError, LockHeld
client = Client(sys.argv[1])
events = client.events(positions=True)
lock = client.lock("a", timeout=600)
held = lock.acquire()
inside = (session := client.session(600).open()).lock("inside")
client.health(); next(events)
child = os.fork()
if child == 0:
    told = []
    for ask in (lambda: next(events), held.release, held.check, lock.release, lock.extend,
                lock.locked, lambda: lock.__exit__(None, None, None), inside.acquire):
        try:
            ask()
        except ForkedError as error:
            told.append("created before a fork" in str(error))
    try:
        lock.acquire()
    except LockHeld:
        told.append(True)
    client.close()
    os._exit(0 if told == [True] * 9 else 1)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), client.health().status)
held.extend(); session.end()
client.close()

async def main():
    async with AsyncClient(sys.argv[1]) as client:
        await client.health()
        child = os.fork()
        if child == 0:
            try:
                await client.health()
            except ForkedError:
                os._exit(0)
            os._exit(1)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), (await client.health()).status)
asyncio.run(main())
"""


async def test_forked_child_can_neither_use_nor_release_the_holds_of_its_parent():
    async with running_api() as api:
        done = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-W", "ignore::DeprecationWarning", "-c", SCRIPT_FORKS, api.base_url],
            capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip

    assert (done.stdout, done.stderr) == ("0 ok\n0 ok\n", "")


SCRIPT_PRELOADED = """
import asyncio, gc, os, sys, traceback
from gorilla.client import AsyncClient, Client
client, other = Client(sys.argv[1]), AsyncClient(sys.argv[1])
lock, other_lock = client.lock("a", timeout=600), other.lock("a", timeout=600)
session, other_session, cluster = client.session(600), other.session(600), client.cluster

@lock
def work():
    lock.extend()
    return cluster.status() and lock.locked() and client.show("a").holders[0].owner

async def other_work():
    async with other_session, other_lock as held:
        await other_lock.extend()
        await other.cluster.status()
    await other_lock.acquire()
    await other_lock.release()
    return held.owner

def everything():
    assert not lock.locked()
    lock.acquire(); lock.release(); session.open().end()
    for owner in (work(), asyncio.run(other_work()), asyncio.run(other_work())):
        assert f":{os.getpid()}/" in owner
        print(owner.partition("/")[2], flush=True)
    gc.collect()

def in_child(depth):
    if os.fork():
        assert os.wait()[1] == 0
        return
    try:
        everything()
        if depth:
            in_child(depth - 1)
    except BaseException:
        traceback.print_exc()
    os._exit(0)

in_child(0); everything(); in_child(1); everything()
client.close()

async def suspended():
    async with other_lock:
        yield

async def leave(generator):
    await anext(generator)

asyncio.run(leave(kept := suspended()))
"""


async def test_a_module_level_client_works_after_a_fork_and_in_every_asyncio_run():
    """Each process and loop has its own owner names, and leaves no connection or lock behind."""
    async with running_api() as api:
        done = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-W", "error::ResourceWarning", "-W", "ignore::DeprecationWarning",
             "-c", SCRIPT_PRELOADED, api.base_url],
            capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip

        assert done.stderr == ""
        assert not api.node.replica.table.holders("a")
    owners = done.stdout.split()
    assert len(owners) == 15
    assert len(set(owners)) == 15


async def test_using_a_hold_from_an_earlier_event_loop_raises_a_runtime_error(caplog):
    def program(client):
        held = asyncio.run(client.lock("a", timeout=600).acquire())
        for call in (held.extend, held.release):
            with pytest.raises(RuntimeError, match="no longer extended, and expires"):
                asyncio.run(call())
        asyncio.run(client.close())

    async with running_api() as api:
        await asyncio.to_thread(program, AsyncClient(api.base_url))

    assert "cleanup failed" not in caplog.text


async def test_a_long_wait_that_is_interrupted_as_it_begins_leaves_no_thread(monkeypatch):
    start = threading.Thread.start

    def interrupted(thread: threading.Thread) -> None:
        """Simulate a signal that arrives while the thread starts."""
        start(thread)
        if thread.name == "gorilla-watch":
            raise KeyboardInterrupt

    monkeypatch.setattr(threading.Thread, "start", interrupted)
    monkeypatch.setattr("gorilla.client.transports.common.PROBE_INTERVAL_S", 0.05)

    def wait(url: str) -> None:
        with Client(url) as client:
            with pytest.raises(KeyboardInterrupt):
                client.acquire("job", owner="bert", timeout=60, wait=60, idempotency_key="k")
            for thread in threading.enumerate():
                if thread.name == "gorilla-watch":
                    thread.join(10)
                    assert not thread.is_alive()

    async with stub(is_silent) as node:
        await asyncio.to_thread(wait, node.url)


SCRIPT_LEAVES = """
import gc, os, sys
from gorilla.client import Client, ForkedError
client = Client(sys.argv[1])
lock = client.lock("kept", timeout=30)
lock.acquire()

def work():
    held = client.lock("used", timeout=30).acquire()
    held.check()
    child = os.fork()
    if child:
        os.waitpid(child, 0)
        held.release()
    return child

if not work():
    try:
        lock.locked()
    except ForkedError:
        print("told", flush=True)
    del lock
    gc.collect()
    os._exit(0)
lock.release()
client.close()
"""

SCRIPT_SUSPENDED = """
import sys
from gorilla.client import Client
client = Client(sys.argv[1])

def work():
    with client.lock("job", timeout=600):
        yield "working"

working = work()
print(next(working))
"""


@pytest.mark.parametrize(
    ("script", "said"), [(SCRIPT_LEAVES, "told\n"), (SCRIPT_SUSPENDED, "working\n")]
)
async def test_child_process_exit_and_unfinished_with_block_print_no_spurious_warnings(
    script, said
):
    async with running_api() as api:
        done = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", script, api.base_url],
            capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip
        assert (done.stdout, done.stderr) == (said, "")
        await eventually(lambda: not api.node.replica.table.holders("job"))


def test_async_client_refuses_a_second_open_event_loop(caplog: pytest.LogCaptureFixture):
    client = AsyncClient("http://127.0.0.1:1", deadline_s=0.1)

    async def use() -> None:
        with contextlib.suppress(Exception):
            await client.health()

    async def use_again() -> None:
        with pytest.raises(RuntimeError, match="create a client in each loop"):
            await client.health()
        with pytest.raises(RuntimeError, match="create a client in each loop"):
            await client.lock("a", timeout=3).acquire()
        await asyncio.sleep(0)
        assert not caplog.records

    async def end() -> None:
        await client.close()

    loop = asyncio.new_event_loop()
    loop.run_until_complete(use())
    asyncio.run(use_again())
    loop.run_until_complete(end())
    loop.close()


async def test_many_threads_may_use_one_client():
    async with running_api() as api:
        with Client(api.base_url) as client:

            def work(number: int) -> None:
                for _ in range(5):
                    lock = client.acquire(f"l{number}", owner=f"o{number}", timeout=10)
                    client.release(lock.resource, lock.token)

            await asyncio.gather(*(asyncio.to_thread(work, number) for number in range(8)))

        assert api.node.replica.table.fencing_counter == 40


def test_lease_clock_is_never_behind_clock_boottime():
    from gorilla.client.core import clock  # noqa: PLC0415

    boot = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    before_s = time.clock_gettime(boot)
    now_s = clock.now_s()

    # While the system clocks are slewed, the lease clock may run ahead, but never behind.
    assert before_s <= now_s <= clock.now_s()
    assert os.name == "posix"
