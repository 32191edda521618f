"""What happens to locks when their holder or waiter forks, is interrupted, or exits.

What is promised, and which test shows it: ``BEHAVIOURS.md``.
"""

import asyncio
import contextlib
import copy
import pickle
import signal
import time
from collections.abc import Iterator

import pytest

from gorilla.client import ClosedError, LockLost, LossReason
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S
from tests.support.client.cluster import (
    Place,
    Program,
    cluster,
    face,
    new_name,
    place,
    program,
    running_program,
)
from tests.support.client.scripts import Script
from tests.support.network.lines import State

__all__ = ["cluster", "face", "place", "program"]
pytestmark = [pytest.mark.e2e, pytest.mark.in_turn("face")]

PROMPT_S_MAX = 20.0
"""Time allowed for an action that should be immediate, even on a busy machine."""

FORKS = {
    "blocking": """
        client = Client(*urls)
        held = client.lock(name, timeout=3).acquire()
        before = held.token
        child = os.fork()
        if child == 0:
            found = 0
            for number, use in enumerate((
                held.release, held.extend, held.status,
            )):
                try:
                    use()
                except ForkedError:
                    found |= 1 << number
            with client.lock(name + "-own", timeout=3) as own:
                found |= (own.owner != held.owner) << 3
            client.close()
            os._exit(found)
        tell(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        while held.token == before:
            time.sleep(0.02)
        tell(held.owner)
        held.release()
        client.close()
    """,
    "async": """
        async def main():
            async with AsyncClient(*urls) as client:
                async with client.lock(name, timeout=3) as held:
                    before = held.token
                    child = os.fork()
                    if child == 0:
                        async def uses():
                            found = 0
                            for number, use in enumerate((
                                held.release, held.extend, held.status,
                            )):
                                try:
                                    await use()
                                except ForkedError:
                                    found |= 1 << number
                            async with client.lock(name + "-own", timeout=3) as own:
                                found |= (own.owner != held.owner) << 3
                            await client.close()
                            return found
                        found = asyncio.run(uses())
                        os._exit(found)
                    tell(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
                    while held.token == before:
                        await asyncio.sleep(0.02)
                    tell(held.owner)
        asyncio.run(main())
    """,
}

WAITS = {
    "blocking": """
        with Client(*urls, attempt_s=2) as client:
            try:
                with client.lock(name, timeout=600, wait=60):
                    tell("held")
            except KeyboardInterrupt:
                tell("interrupted")
    """,
    "async": """
        async def main():
            async with AsyncClient(*urls, attempt_s=2) as client:
                try:
                    async with client.lock(name, timeout=600, wait=60):
                        tell("held")
                except asyncio.CancelledError:
                    tell("interrupted")
        asyncio.run(main())
    """,
}

HOLDS = {
    "blocking": """
        client = Client(*urls)
        held = client.lock(name, timeout=2).acquire()
        session = client.session(ttl=2).open()
        inside = session.lock(name + "-inside").acquire()
        tell("held")
        if "stay" in name:
            time.sleep(60)
    """,
    "async": """
        async def main():
            client = AsyncClient(*urls)
            held = await client.lock(name, timeout=2).acquire()
            session = await client.session(ttl=2).open()
            inside = await session.lock(name + "-inside").acquire()
            tell("held")
            if "stay" in name:
                await asyncio.sleep(60)
        asyncio.run(main())
    """,
}


@contextlib.contextmanager
def running(source: str, name: str, place: Place, *names: str) -> Iterator[Script]:
    script = Script(source, name, *(place.lines[one].url for one in names or place.names))
    try:
        yield script
    finally:
        script.close()


async def test_forked_child_gets_forked_error_and_the_parent_keeps_the_lock(
    face: str, place: Place
):
    lock = new_name()
    with running(FORKS[face], lock, place) as script:
        assert await asyncio.to_thread(script.line) == str(0b1111)
        owner = await asyncio.to_thread(script.line)
        assert owner
        assert await asyncio.to_thread(script.end) == 0
    assert await place.owners(lock) == []


async def test_client_objects_cannot_be_pickled_or_copied(program: Program, place: Place):
    lock = program.client.lock(new_name(), timeout=60)
    held = await program.do(lock.acquire)
    session = program.client.session(ttl=60)
    lives = await program.do(session.open)
    for thing in (program.client, lock, held, session, lives):
        with pytest.raises(TypeError, match="can't be pickled or copied"):
            pickle.dumps(thing)
        with pytest.raises(TypeError, match="can't be pickled or copied"):
            copy.copy(thing)
    await program.do(held.release)
    await program.do(lives.end)


async def test_ctrl_c_during_a_wait_leaves_the_queue(face: str, place: Place):
    lock = new_name()
    async with running_program("async", place) as other:
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        with running(WAITS[face], lock, place) as script:
            await place.until_waiting(lock)
            began_s = time.monotonic()
            script.signal(signal.SIGINT)
            assert await asyncio.to_thread(script.line) == "interrupted"
            code = await asyncio.to_thread(script.end)
            assert time.monotonic() - began_s < CLEANUP_TIMEOUT_S + PROMPT_S_MAX
            assert code in {0, 130}
        await place.until_waiting(lock, 0)
        await other.do(first.release)
        assert await place.owners(lock) == []


async def test_ctrl_c_just_as_the_lock_is_granted_releases_it(face: str, place: Place):
    lock = new_name()
    async with running_program("async", place) as other:
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        with running(WAITS[face], lock, place, "n1") as script:
            await place.until_waiting(lock)
            place.lines.set(State.MUTE, "n1")
            await other.do(first.release)
            await place.until_held(lock)
            script.signal(signal.SIGINT)
            # The cleanup's request gets its response now; the first connection was closed.
            await asyncio.sleep(0.3)
            place.lines.set(State.OPEN, "n1")
            assert await asyncio.to_thread(script.line) == "interrupted"
            await asyncio.to_thread(script.end)
        assert await place.owners(lock) == []


async def test_a_cancelled_acquire_leaves_the_queue(place: Place):
    lock = new_name()
    async with running_program("async", place) as other, running_program("async", place) as one:
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        waits = one.start(one.client.lock(lock, timeout=600, wait=60).acquire)
        await place.until_waiting(lock)
        waits.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waits
        await place.until_waiting(lock, 0)
        await one.close()
        await other.do(first.release)
        assert await place.owners(lock) == []


async def test_acquire_cancelled_just_as_it_is_granted_releases_the_lock(place: Place):
    lock = new_name()
    async with running_program("async", place) as other, running_program("async", place) as one:
        first = await other.do(other.client.lock(lock, timeout=60).acquire)
        await one.prefer_node("n1")
        waits = one.start(one.client.lock(lock, timeout=600, wait=60).acquire)
        await place.until_waiting(lock)
        place.lines.set(State.MUTE, "n1")
        await other.do(first.release)
        await place.until_held(lock)

        waits.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waits

        await place.until_free(lock, CLEANUP_TIMEOUT_S + PROMPT_S_MAX)


async def test_a_client_that_is_closed_releases_what_it_holds(program: Program, place: Place):
    names = [new_name() for _ in range(3)]
    held = [await program.do(program.client.lock(one, timeout=600).acquire) for one in names]
    session = await program.do(program.client.session(ttl=600).open)
    inside = new_name()
    await program.do(session.lock(inside).acquire)

    await program.do(program.client.close)

    for name in [*names, inside]:
        assert await place.owners(name) == []
    for one in [*held, session]:
        with pytest.raises(LockLost) as lost:
            one.check()
        assert lost.value.reason is LossReason.RELEASED
    with pytest.raises(ClosedError):
        await program.do(program.client.lock(names[0], timeout=60).acquire)
    await program.do(program.client.close)


@pytest.mark.parametrize("wait", [5, 60])
async def test_closing_a_client_aborts_its_waits(program: Program, place: Place, wait: float):
    """The client also holds the awaited lock, which must not go to its own waiter on release."""
    lock, another = new_name(), new_name()
    async with running_program("async", place) as other:
        elsewhere = await other.do(other.client.lock(another, timeout=60).acquire)
        own = await program.do(program.client.lock(lock, timeout=600).acquire)
        waits = [
            program.start(program.client.lock(one, timeout=600, wait=wait).acquire)
            for one in (lock, another)
        ]
        await place.until_waiting(lock)
        await place.until_waiting(another)
        began_s = time.monotonic()

        await program.do(program.client.close)

        for one in waits:
            with pytest.raises(ClosedError):
                await one
        assert time.monotonic() - began_s < CLEANUP_TIMEOUT_S + PROMPT_S_MAX
        assert own.lost is None
        assert await place.owners(lock) == []
        await place.until_waiting(another, 0)
        await other.do(elsewhere.release)
        assert await place.owners(another) == []


async def test_program_holding_a_lock_exits_promptly_and_the_lock_expires(face: str, place: Place):
    lock = new_name()
    with running(HOLDS[face], lock, place) as script:
        assert await asyncio.to_thread(script.line) == "held"
        began_s = time.monotonic()
        assert await asyncio.to_thread(script.end) == 0
        assert time.monotonic() - began_s < PROMPT_S_MAX
        assert "Traceback" not in script.errors()
    await place.until_free(lock, 2 + PROMPT_S_MAX)
    await place.until_free(f"{lock}-inside", 2 + PROMPT_S_MAX)


async def test_locks_of_a_killed_program_expire_after_their_timeout(face: str, place: Place):
    lock = new_name("stay")
    with running(HOLDS[face], lock, place) as script:
        assert await asyncio.to_thread(script.line) == "held"
        await asyncio.sleep(2.5)
        assert len(await place.owners(lock)) == 1
        script.signal(signal.SIGKILL)
        await asyncio.to_thread(script.end)
    await place.until_free(lock, 2 + PROMPT_S_MAX)
    await place.until_free(f"{lock}-inside", 2 + PROMPT_S_MAX)
