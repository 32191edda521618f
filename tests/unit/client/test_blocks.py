"""Matching ``__exit__`` calls to holds, in the same thread or task and in another."""

import logging
from collections import UserString
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from gorilla.client import AsyncClient, Client
from gorilla.client.core.blocks import AcquiredVia, HoldTable


class Held(UserString):
    """A stand-in for a hold that can be weakly referenced, as the table requires."""


def make_table(*blocks: tuple[str, str], is_exclusive: bool = False) -> HoldTable[Any]:
    table = HoldTable[Any](is_exclusive=is_exclusive)
    for actor, held in blocks:
        table.add(actor, AcquiredVia.ENTER, Held(held))
    return table


def test_each_thread_exits_its_most_recently_entered_block():
    table = make_table(("t1", "a"), ("t2", "b"), ("t1", "c"))

    assert [table.pop_entered(actor) for actor in ("t1", "t2", "t1")] == [["c"], ["b"], ["a"]]


def test_a_with_block_can_be_exited_from_another_thread_if_no_other_is_open():
    table = make_table(("t1", "a"))

    assert table.pop_entered("t2") == ["a"]
    with pytest.raises(RuntimeError, match="no open block"):
        table.pop_entered("t2")


def test_ambiguous_exit_releases_nothing_until_all_blocks_have_exited(
    caplog: pytest.LogCaptureFixture,
):
    table = make_table(("t1", "a"), ("t2", "b"), ("t3", "c"))

    with (
        pytest.raises(RuntimeError, match="keep the result of acquire"),
        caplog.at_level(logging.ERROR),
    ):
        table.pop_entered("t4")
    assert "is unclear which" in caplog.text
    # Once all blocks have exited nothing is held, whichever block exited first.
    assert table.pop_entered("t1") == ["a"]
    assert table.pop_entered("t2") == ["b", "c"]


def test_exclusive_lock_is_not_released_if_it_is_unclear_which_with_block_exits():
    """The first block has lost its lock, or there would be no second; but it may still run."""
    table = make_table(("t1", "lost"), ("t2", "held"), is_exclusive=True)

    with pytest.raises(RuntimeError):
        table.pop_entered("t2")
    assert table.pop_entered("t1") == ["lost", "held"]

    table = make_table(("t1", "lost"), ("t2", "held"), is_exclusive=True)
    assert table.pop_entered("t1") == ["lost"]
    assert table.pop_entered("t3") == ["held"]


def test_removed_hold_no_longer_counts_as_an_open_block():
    table = make_table(("t1", "a"), ("t2", "b"))
    table.remove(table.holds()[0])

    assert table.holds() == ["b"]
    assert table.pop_entered("t3") == ["b"]


def numbers() -> Iterator[int]:
    yield 1


async def numbers_later() -> AsyncIterator[int]:
    yield 1


async def one_later() -> int:
    return 1


def test_decorator_rejects_generators_and_functions_for_the_other_client():
    with Client("http://127.0.0.1:1") as client:
        lock = client.lock("a", timeout=3)
        for function in (numbers, numbers_later):
            with pytest.raises(TypeError, match="generator function"):
                lock(function)
        with pytest.raises(TypeError, match="use a lock of an AsyncClient"):
            lock(one_later)

    for function in (numbers, numbers_later, len):
        with pytest.raises(TypeError, match="not a coroutine function"):
            AsyncClient("http://127.0.0.1:1").lock("a", timeout=3)(function)
