"""The keeper of both clients on a real API: few requests and threads, and blocking callbacks."""

import asyncio
import contextlib
import subprocess
import sys
import threading
from typing import Any

import pytest

from gorilla.api.router import Router
from gorilla.client import Client
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, open_client
from tests.support.client.stub_server import is_silent, stub
from tests.support.waiting import eventually

HOLDS = 60


@pytest.mark.parametrize("kind", FACES)
async def test_many_locks_are_extended_and_released_by_few_requests(kind):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        held = [
            await face(lambda c, n=n: c.lock(f"shard/{n}", timeout=9, owner="me").acquire())
            for n in range(HOLDS)
        ]
        before, tokens = api.server.request_count, [lock.token for lock in held]
        await eventually(lambda: all(one.token != t for one, t in zip(held, tokens, strict=True)))
        extending = api.server.request_count - before
        await face.close()
        releasing = api.server.request_count - before - extending

        assert extending < HOLDS / 2
        assert releasing < HOLDS / 2
        assert not api.node.replica.table.holders("shard/0")
        assert not (await api.ask("GET", "/api/v1/locks")).json["locks"]


@pytest.mark.parametrize("kind", FACES)
async def test_locks_are_extended_and_released_at_a_node_without_the_batch_route(kind):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        routes = api.api.router.routes
        api.api.router = Router([one for one in routes if one.template != "/api/v1/batch"])
        held = [
            await face(lambda c, n=n: c.lock(f"shard/{n}", timeout=9, owner="me").acquire())
            for n in range(HOLDS)
        ]
        tokens = [lock.token for lock in held]
        await eventually(lambda: all(one.token != t for one, t in zip(held, tokens, strict=True)))
        assert all(lock.remaining() > 0 for lock in held)
        await face.close()
        assert not (await api.ask("GET", "/api/v1/locks")).json["locks"]


@pytest.mark.parametrize("kind", FACES)
async def test_closing_a_client_releases_its_locks_through_another_node_if_its_node_is_gone(kind):
    async with running_api() as other, contextlib.AsyncExitStack() as first:
        api = await first.enter_async_context(running_api(other.node))
        async with open_client(kind, api.base_url, other.base_url) as face:
            face.client._requester.endpoints.mark_good(api.base_url)
            held = [
                await face(lambda c, n=n: c.lock(f"shard/{n}", timeout=60, owner="me").acquire())
                for n in range(HOLDS)
            ]
            await first.aclose()

        assert all(lock._is_lost_or_released for lock in held)
        assert not (await other.ask("GET", "/api/v1/locks")).json["locks"]


@pytest.mark.parametrize("kind", FACES)
async def test_on_extended_can_release_the_lock_after_a_release_request(kind):
    done, before = threading.Event(), threading.active_count()

    def let_go(held: Any) -> None:
        if held.release_requested is not None:
            held.release()
            done.set()

    async def let_go_later(held: Any) -> None:
        if held.release_requested is not None:
            await held.release()
            done.set()

    async with running_api() as api, open_client(kind, api.base_url) as face:
        called = let_go if face.is_blocking else let_go_later
        lock = face.client.lock("job", timeout=4, on_extended=called)
        held = await face(lambda _client: lock.acquire())
        await face(lambda client: client.request_release("job", owner="bert"))
        await eventually(done.is_set)

        assert api.node.replica.table.holders("job") == ()
        assert held.lost is None
    await eventually(lambda: not keeper_threads())
    assert threading.active_count() <= before + 2
    assert not [task for task in asyncio.all_tasks() if "keeper" in task.get_name()]


def keeper_threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if "keeper" in thread.name]


async def test_short_holds_share_one_thread_that_ends_with_their_client():
    def work(url: str) -> set[threading.Thread]:
        seen = set()
        with Client(url) as client, client.lock("long", timeout=600):
            for _ in range(20):
                with client.lock("job", timeout=600):
                    seen.update(keeper_threads())
        return seen

    async with running_api() as api:
        earlier = set(keeper_threads())
        [thread] = await asyncio.to_thread(work, api.base_url) - earlier

        assert api.server.request_count == 2 * 21
        await eventually(lambda: not thread.is_alive())


async def test_blocking_callbacks_delay_neither_extensions_nor_loss_notifications():
    may_end, blocked, lost = threading.Event(), set(), set()

    def on_extended(held: Any) -> None:
        blocked.add(held.resource)
        may_end.wait(60)

    def on_lost(error: Any) -> None:
        lost.add(error.resource)
        may_end.wait(60)

    names = {f"shard/{number}" for number in range(20)}
    options = {"timeout": 3, "on_extended": on_extended, "on_lost": on_lost}
    async with running_api() as api, open_client("blocking", api.base_url) as face:
        try:
            *gone, kept = await face(lambda c: [c.lock(one, **options).acquire() for one in names])
            await eventually(lambda: blocked == names)
            token = kept.token
            for held in gone:
                await face(lambda c, name=held.resource: c.force_release(name, "a test"))

            await eventually(lambda: lost == names - {kept.resource} and kept.token != token)
        finally:
            may_end.set()


async def test_hanging_extension_of_a_long_lease_does_not_delay_a_short_lease():
    is_hanging, may_end = threading.Event(), threading.Event()
    async with running_api() as api, open_client("blocking", api.base_url) as face:
        long = await face(lambda c: c.lock("long", timeout=600).acquire())
        short = await face(lambda c: c.lock("short", timeout=3).acquire())
        io = face.client._requester.io
        send = io.send

        async def send_or_hang(endpoint, call, timeout_s):
            if call.method == "PUT" and "/long/" in call.path:
                is_hanging.set()
                may_end.wait(60)
            return await send(endpoint, call, timeout_s)

        io.send = send_or_hang
        try:
            long._hold.sent_s -= 600  # so that it is due
            long._report_loss_or_reschedule()
            await eventually(is_hanging.is_set)
            token = short.token

            await eventually(lambda: short.token != token)
        finally:
            may_end.set()


SCRIPT_WITHOUT_THREADS = """
import atexit, sys, threading
from gorilla.client import Client
client, extended = Client(sys.argv[1]), threading.Event()
atexit.register(client.close)
held = [client.lock("first", timeout=600).acquire()]

def refuse(thread):
    raise RuntimeError("can't start new thread")

threading.Thread.start = refuse
held.append(client.lock("second", timeout=3, on_extended=lambda _: extended.set()).acquire())
print(extended.wait(20))
"""


async def test_holds_are_extended_and_released_at_exit_when_no_more_threads_can_be_started():
    async with running_api() as api:
        done = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", SCRIPT_WITHOUT_THREADS, api.base_url],
            capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip

        assert (done.stdout, done.stderr) == ("True\n", "")
        assert not (await api.ask("GET", "/api/v1/locks")).json["locks"]


SCRIPT_WITH_A_LEFTOVER = """
import asyncio, contextlib, sys
from gorilla.client import AsyncClient, Client, OutcomeUnknown
from gorilla.client._sync import keeper
keeper.JOIN_TIMEOUT_S = 3_600
url, kind, ending = sys.argv[1:]
settings = {"deadline_s": 2, "attempt_s": 3_600}

async def main():
    client = AsyncClient(url, **settings)
    with contextlib.suppress(OutcomeUnknown):
        await client.lock("db", timeout=600).acquire()
    await asyncio.to_thread(input)
    if ending == "close":
        await client.close()

if kind == "async":
    asyncio.run(main())
else:
    client = Client(url, **settings)
    with contextlib.suppress(OutcomeUnknown):
        client.lock("db", timeout=600).acquire()
    input()
    if ending == "close":
        client.close()
"""


@pytest.mark.parametrize("kind", FACES)
@pytest.mark.parametrize("ending", ["exit", "close"])
async def test_background_undo_that_hangs_delays_neither_the_exit_nor_close(kind, ending):
    async with stub(is_silent) as node:
        command = [sys.executable, "-c", SCRIPT_WITH_A_LEFTOVER, node.url, kind, ending]
        program = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.PIPE, stderr=subprocess.PIPE
        )
        try:
            await eventually(
                lambda: any(request.method == "GET" for request in node.requests), within_s=60.0
            )
            _, errors = await asyncio.wait_for(program.communicate(b"\n"), 60)
        finally:
            if program.returncode is None:
                program.kill()
                await program.wait()

    assert (program.returncode, errors) == (0, b"")


SCRIPT_WITH_A_BLACK_HOLE = """
import contextlib, socket, sys, threading
from gorilla.client import Client, OutcomeUnknown
from gorilla.client._sync import keeper
keeper.JOIN_TIMEOUT_S = 3_600
is_connecting = threading.Event()

def hang_in_background(event, _arguments):
    if event == "socket.connect" and threading.current_thread().name == "gorilla-keeper-request":
        is_connecting.set()
        threading.Event().wait()

sys.addaudithook(hang_in_background)
with Client(sys.argv[1], deadline_s=2) as client:
    with contextlib.suppress(OutcomeUnknown):
        client.lock("db", timeout=600).acquire()
    is_connecting.wait()
"""


async def test_close_does_not_wait_for_a_background_undo_that_is_still_connecting():
    async with stub(is_silent) as node:
        command = [sys.executable, "-c", SCRIPT_WITH_A_BLACK_HOLE, node.url]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, timeout=30)

    assert (done.returncode, done.stderr) == (0, b"")


SCRIPT_THAT_FORKS_WITH_A_LEFTOVER = """
import asyncio, contextlib, inspect, os, sys
from gorilla.client import AsyncClient, Client, OutcomeUnknown
url, kind = sys.argv[1:]
client = (AsyncClient if kind == "async" else Client)(url, deadline_s=2, attempt_s=3_600)

async def main(name):
    with contextlib.suppress(OutcomeUnknown):
        if inspect.isawaitable(acquiring := client.lock(name, timeout=600).acquire()):
            await acquiring
    if name == "parent" and os.fork() == 0:
        asyncio.run(main("child"))
    await asyncio.get_running_loop().run_in_executor(None, os.read, 0, 1)
    os._exit(0)

asyncio.run(main("parent"))
"""


@pytest.mark.parametrize("kind", FACES)
async def test_forked_child_works_only_on_its_own_leftovers(kind):
    """A read never ends, so each process reads only the first lock that it works on."""

    def list_read_locks() -> list[str]:
        reads = [request.target for request in node.requests if request.method == "GET"]
        return sorted(target.partition("?")[0].rpartition("/")[2] for target in reads)

    async with stub(is_silent) as node:
        command = [sys.executable, "-c", SCRIPT_THAT_FORKS_WITH_A_LEFTOVER, node.url, kind]
        program = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        try:
            await eventually(lambda: len(list_read_locks()) >= 2, within_s=60.0)
        finally:
            await asyncio.wait_for(program.communicate(b".."), 60)  # a byte ends each process

    assert list_read_locks() == ["child", "parent"]
