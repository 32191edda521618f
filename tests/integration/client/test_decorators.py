"""A decorator refuses a function whose work would begin only after the lock's release."""

import asyncio
import contextlib
import functools
import io
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import pytest

from gorilla.client import Client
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


class Handler:
    async def __call__(self) -> None:
        pass


DEFERRED = [
    Handler(),
    wrap(coroutine),
    wrap(wrap(functools.partial(coroutine))),
    functools.partial(wrap(coroutine)),
    wrap(generator),
    wrap(generator, lambda rows: (row.upper() for row in rows)),
    wrap(async_generator),
    contextlib.contextmanager(generator),
    contextlib.asynccontextmanager(async_generator),
]

FINISHED = [
    wrap(coroutine, asyncio.run),
    wrap(generator, list),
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
@pytest.mark.parametrize("function", [coroutine, generator, contextlib.contextmanager(generator)])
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
