"""Raises as a signal handler would, at lines between an acquire and the end of its block.

A job queue's time limit or Ctrl-C can arrive at any moment, and no lock may stay held afterwards. A
trace function counts the lines, and raises at a different line in each run.
"""

import asyncio
import dis
import gc
import sys
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import gorilla.client
from gorilla.client import AsyncClient, Client
from tests.support.api.server import RunningApi, running_api
from tests.support.waiting import eventually

OWN = str(Path(gorilla.client.__file__).parent)
STEPS_MAX = 20_000
STEP = 47
"""Only every ``STEP``-th line is tried, from a different offset for each kind of hold."""

pytestmark = [
    # Python itself reports an interruption of a finalizer, or of a coroutine that has not started.
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning"),
]


class Alarm(BaseException):
    """The exception that the simulated signal handler raises."""


@pytest.fixture(autouse=True)
def collected() -> Iterator[None]:
    """Collect garbage, so that warnings about interrupted calls don't appear in a later test."""
    yield
    gc.collect()


def format_location(error: BaseException) -> str:
    """Return the file and line of each frame in an error's traceback, innermost first."""
    frames = traceback.extract_tb(error.__traceback__)
    return " < ".join(f"{Path(one.filename).name}:{one.lineno}" for one in reversed(frames))


class LineInterrupter:
    """Raises at the n-th line that the client runs in this thread."""

    def __init__(self, number: int, task: "asyncio.Task[None] | None" = None) -> None:
        self.left = number
        self._task = task
        """The only task in which to raise; None: any."""

    def __enter__(self) -> None:
        sys.settrace(self._trace)

    def __exit__(self, *_error: object) -> None:
        sys.settrace(None)

    def _trace(self, frame: FrameType, _event: str, _argument: object) -> Any:
        if self._task is not None and asyncio.current_task() is not self._task:
            return None
        return self._line if frame.f_code.co_filename.startswith(OWN) else None

    def _line(self, frame: FrameType, event: str, _argument: object) -> Any:
        if self._task is not None and asyncio.current_task() is not self._task:
            return self._line
        if event == "line" and not leaves_a_block(frame) and not enters_release(frame):
            self.left -= 1
            if self.left == 0:
                sys.settrace(None)
                raise Alarm(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}")
        return self._line


def leaves_a_block(frame: FrameType) -> bool:
    """Whether the frame is about to call an ``__exit__``: no signal is handled just before that."""
    code = frame.f_code.co_code
    names = [dis.opname[one] for one in code[frame.f_lasti : frame.f_lasti + 12 : 2]]
    while names and names[0] in {"SWAP", "POP_TOP", "NOP"}:  # what it returns is put aside
        del names[0]
    return names[:3] == ["LOAD_CONST"] * 3


def enters_release(frame: FrameType) -> bool:
    """Whether ``release()`` has not started yet, so that the program's own code is interrupted."""
    code = frame.f_code
    before = {dis.opname[one] for one in code.co_code[: frame.f_lasti + 1 : 2]}
    return code.co_qualname == "HeldLock.release" and before <= {"RESUME", "NOP"}


def block(client: Client) -> None:
    with client.lock("db", timeout=600, wait=5):
        pass


def several(client: Client) -> None:
    with client.locks(["db", "other"], timeout=600):
        pass


def place(client: Client) -> None:
    with client.semaphore("db", limit=2, timeout=600, extend=False):
        pass


def session(client: Client) -> None:
    with client.session(ttl=600) as one, one.lock("db"):
        pass


def function(client: Client) -> None:
    client.election("db")(lambda: None)()


def explicit_acquire(client: Client) -> None:
    held = client.lock("db", timeout=600).acquire()
    try:
        held.check()
    finally:
        held.release()


USES = [block, several, place, session, function, explicit_acquire]


def is_free(api: RunningApi) -> bool:
    table = api.node.replica.table
    return not (
        any(table.holders(name) for name in ("db", "other", "elections/db"))
        or len(table._state.sessions)
        or len(table.waiters.queue("db"))
    )


@pytest.mark.parametrize("use", USES)
async def test_no_lock_stays_held_wherever_the_blocking_client_is_interrupted(
    use: Callable[[Client], None],
):
    async with running_api() as api:
        client = Client(api.base_url)
        kept: list[BaseException] = []

        def interrupted(number: int) -> str | None:
            """Return where the use was interrupted; None if it finished first."""
            try:
                with LineInterrupter(number):
                    use(client)
            except Alarm as alarm:
                # Keep the last exception and its frames alive, as a notebook does.
                kept[:] = [alarm]
                return format_location(alarm)
            return None

        await interrupt_at_each_line(
            api, lambda number: asyncio.to_thread(interrupted, number), 1 + USES.index(use)
        )
        await asyncio.to_thread(client.close)


async def interrupt_at_each_line(
    api: RunningApi, interrupted: Callable[[int], Awaitable[str | None]], first: int
) -> None:
    """Interrupt at each sampled line in turn, and check that nothing stays held."""
    places = set()
    for number in range(first, STEPS_MAX, STEP):
        place = await interrupted(number)
        if place is None:
            break
        places.add(place)
        await eventually(lambda: is_free(api), f"free after line {number}, {place}")
    assert len(places) > 10


async def block_async(client: AsyncClient) -> None:
    async with client.lock("db", timeout=600, wait=5):
        await asyncio.sleep(0)


async def several_async(client: AsyncClient) -> None:
    async with client.locks(["db", "other"], timeout=600):
        await asyncio.sleep(0)


async def session_async(client: AsyncClient) -> None:
    async with client.session(ttl=600) as one, one.lock("db"):
        await asyncio.sleep(0)


ASYNC_USES = [block_async, several_async, session_async]


@pytest.mark.parametrize("use", ASYNC_USES)
@pytest.mark.parametrize("how", ["raises", "cancels"])
async def test_interrupting_a_task_at_any_point_leaves_no_lock_held(
    use: Callable[[AsyncClient], Coroutine[Any, Any, None]], how: str
):
    async with running_api() as api, AsyncClient(api.base_url) as client:
        kept: list[BaseException] = []

        async def raises(number: int) -> str | None:
            task = asyncio.ensure_future(use(client))
            with LineInterrupter(number, task):
                await asyncio.wait([task])
            if (error := task.exception()) is not None:
                kept[:] = [error]
                return format_location(error)
            return None

        async def cancels(number: int) -> str | None:
            task = asyncio.ensure_future(use(client))
            for _ in range(number // STEP):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
            return f"{number // STEP} turns of the loop" if task.cancelled() else None

        first = 1 + ASYNC_USES.index(use)
        await interrupt_at_each_line(api, raises if how == "raises" else cancels, first)


async def test_interrupting_a_block_exit_at_any_line_leaves_no_lock_held():
    async with running_api() as api, AsyncClient(api.base_url) as client:
        kept: list[BaseException] = []

        async def use(number: int) -> None:
            async with client.lock("db", timeout=600):
                LineInterrupter(number, asyncio.current_task()).__enter__()

        for number in range(1, 20):
            task = asyncio.ensure_future(use(number))
            await asyncio.wait([task])
            sys.settrace(None)
            kept.append(task.exception())
            assert isinstance(kept[-1], Alarm)
            await eventually(lambda: is_free(api))


async def test_wait_interrupted_while_finishing_does_not_prevent_closing_the_client():
    class Interrupted(set):
        def discard(self, _wait):
            self.discard = lambda _wait: None  # once
            raise Alarm

    async with running_api() as api:
        async with AsyncClient(api.base_url) as client:
            held = await client.lock("other", timeout=600).acquire()
            client._io._waits = Interrupted()
            with pytest.raises(Alarm):
                await client.lock("db", timeout=1, wait=5).acquire()
            held.check()
        await eventually(lambda: is_free(api))
