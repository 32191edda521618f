"""A decorator refuses a function whose work would begin only after the lock's release."""

import asyncio
import contextlib
import functools
import io
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from typing import Any

import pytest

from gorilla.client import Client
from gorilla.client.core import blocks
from tests.support.api.direct import request_json
from tests.support.api.server import running_api
from tests.support.client.memory import client, holders
from tests.support.service.node import on_virtual_time


def wrap(function: Any, convert: Callable[[Any], Any] = lambda result: result) -> Any:
    return functools.wraps(function)(lambda: convert(function()))


def wrap_async(function: Any) -> Any:
    @functools.wraps(function)
    async def wrapper() -> Any:
        return function()

    return wrapper


async def coroutine() -> int:
    return 1


def generator() -> Iterator[str]:
    yield "row"


async def async_generator() -> AsyncIterator[str]:
    yield "row"


def start(rows: Iterator[str]) -> Iterator[str]:
    next(rows)
    return rows


def pass_on(rows: Any) -> Generator[Any, None, str]:
    yield from rows
    return "total"


async def pass_on_async(rows: Any) -> AsyncIterator[Any]:
    async for row in rows:
        yield row


class Handler:
    async def __call__(self) -> None:
        pass


DEFERRED = [
    Handler(),
    wrap(coroutine),
    wrap(wrap(functools.partial(coroutine))),
    functools.partial(wrap(coroutine)),
    wrap(generator),
    wrap(functools.partial(generator)),
    wrap(generator, lambda rows: (part for part in [rows])),
    wrap(generator, lambda rows: (pass_on(part) for part in [rows])),
    wrap(generator, contextlib.contextmanager(pass_on)),
    wrap(async_generator, pass_on_async),
    wrap(async_generator),
    contextlib.contextmanager(generator),
    contextlib.asynccontextmanager(async_generator),
]

FINISHED = [
    wrap(coroutine, asyncio.run),
    wrap(generator, list),
    wrap(generator, lambda rows: (row for row in list(rows))),
    wrap(generator, pass_on),
    wrap(generator, lambda rows: iter(list(rows))),
    wrap(generator, start),
    wrap(generator, lambda rows: io.StringIO("".join(rows))),
    wrap(lambda: (row for row in "ab")),
]


@pytest.mark.parametrize("decorator", ["__call__", "unless_done"])
async def test_blocking_decorator_records_a_success_only_for_work_that_has_begun(decorator):
    def call_all(url: str) -> None:
        with Client(url) as program:
            for number, function in enumerate([*DEFERRED, *FINISHED]):
                lock = program.lock(f"job/{number}", timeout=600, once_for="today")
                decorated = getattr(lock, decorator)(function)
                if function in DEFERRED:
                    with pytest.raises(TypeError, match="after the release"):
                        decorated()
                else:
                    assert decorated()
                assert bool(program.runs.show(f"job/{number}").done) == (function in FINISHED)
                assert not program.show(f"job/{number}").held

    async with running_api() as api:
        await asyncio.to_thread(call_all, api.base_url)


@pytest.mark.parametrize("decorator", ["__call__", "unless_done"])
@pytest.mark.parametrize(
    "function", [coroutine, generator, async_generator, contextlib.contextmanager(generator)]
)
@on_virtual_time
async def test_async_decorator_refuses_a_wrapper_that_returns_unstarted_work(decorator, function):
    program = client()
    lock = program.lock("db", timeout=30, once_for="today")

    with pytest.raises(TypeError, match="after the release"):
        await getattr(lock, decorator)(wrap_async(function))()

    assert holders(program) == []
    assert not (await request_json(program.io.node, "GET", "runs/db"))["done"]


@on_virtual_time
async def test_decorated_function_may_return_a_task_or_the_coroutine_of_other_work():
    async def return_other_work() -> Any:
        return coroutine()

    lock = client().lock("db", timeout=30)

    assert await (await lock(wrap_async(wrap(coroutine, asyncio.ensure_future)))()) == 1
    assert await (await lock(return_other_work)()) == 1


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("count", [0, 3, 1_000])
@on_virtual_time
async def test_wrappers_generator_runs_under_the_lock_up_to_a_bound(is_async, count, monkeypatch):
    monkeypatch.setattr(blocks, "COLLECTED_ITEMS_MAX", 3)
    program, was_locked = client(), []
    lock = program.lock("db", timeout=30, once_for="today")

    def work() -> Iterator[int]:
        for number in range(count):
            was_locked.append(lock.locked())
            yield number

    async def async_work() -> AsyncIterator[int]:
        for number in work():
            yield number

    decorated = lock(
        wrap_async(wrap(async_work, pass_on_async) if is_async else wrap(work, pass_on))
    )

    if count > 3:
        with pytest.raises(TypeError, match="more than 3 items"):
            await decorated()
    else:
        rows = await decorated()
        assert ([row async for row in rows] if is_async else list(rows)) == list(range(count))
    assert was_locked == [True] * min(count, 4)
    assert bool((await request_json(program.io.node, "GET", "runs/db"))["done"]) is (count <= 3)


@on_virtual_time
async def test_collected_generator_keeps_its_return_value():
    rows = await client().lock("db", timeout=30)(wrap_async(wrap(generator, pass_on)))()

    assert rows.send(None) == "row"
    with pytest.raises(StopIteration, match="total"):
        next(rows)


@on_virtual_time
async def test_error_in_a_collected_generator_fails_the_run():
    program = client()
    parse = wrap(generator, lambda rows: (int(row) for row in rows))

    with pytest.raises(ValueError, match="row"):
        await program.lock("db", timeout=30, once_for="today")(wrap_async(parse))()

    assert not (await request_json(program.io.node, "GET", "runs/db"))["done"]
