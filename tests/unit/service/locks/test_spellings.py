"""Detection of lock names that differ only in percent-encoding, on virtual time."""

import asyncio

import pytest

from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from gorilla.service.locks import spellings
from gorilla.service.locks.spellings import SpellingMonitor
from tests.support.domain.builders import raised
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, on_virtual_time

HOUR_S = 3_600
PAIR = ["cron/backup", "cron%2Fbackup"]


async def hold(node, *locks, **more):
    acquiring = (
        request_lock(node.locks, lock=x, holder="anna", ttl_ms=60_000, **more) for x in locks
    )
    return [granted.lease for granted in await asyncio.gather(*acquiring)]


async def use_briefly(node, *locks, **more):
    for lease in await hold(node, *locks, **more):
        await node.locks.release(lock=lease.lock, secret=lease.secret)


async def sweep(monitor, after_s=10):
    await asyncio.sleep(after_s)
    await monitor.sweep_if_due()
    return list(monitor.iter_spellings(None))


@pytest.mark.parametrize(
    ("first", "second", "is_found_without_sweep"),
    [
        ("cron/backup", "cron%2Fbackup", True),
        ("cron/backup", "cron%2fbackup", True),
        ("cron/a b", "cron/a%20b", True),
        ("cron/a b", "cron%2Fa+b", True),
        ("db:1/a", "db:1%2Fa", True),
        ("db:1", "db%3A1", True),
        ("büro", "b%C3%BCro", True),
        ("https://x/a%2Fb", "https%3A%2F%2Fx%2Fa%252Fb", True),
        ("a b", "a+b", True),
        ("c++/a", "c%2B%2B%2Fa", True),
        ("büro", "bu%CC%88ro", False),
        ("cron/backup", "cron%252Fbackup", False),
        ("cron%2Fbackup", "cron%2fbackup", False),
        ("a/b", "%61%2f%62", False),
    ],
)
@on_virtual_time
async def test_each_spelling_points_to_the_other(first, second, is_found_without_sweep):
    node = Node()
    monitor = node.overviews.spellings
    await hold(node, first, second)

    if is_found_without_sweep:
        assert monitor.find_other_spellings(first, None) == [second]
    assert await sweep(monitor) == [sorted([first, second], key=len)]
    assert monitor.find_other_spellings(first, None) == [second]
    assert monitor.find_other_spellings(second, None) == [first]


@on_virtual_time
async def test_names_with_escapes_but_without_another_spelling_are_not_reported():
    node = Node()
    names = ("https://x/a%2Fb", "https://x/a%2Fc", "100%", "%zz", "%FF", "%FE", "%", "c++", "c")
    await hold(node, *names)

    assert await sweep(node.overviews.spellings) == []
    assert not any(node.overviews.spellings.find_other_spellings(name, None) for name in names)


@on_virtual_time
async def test_briefly_held_spellings_are_reported_until_a_day_after_their_last_grant():
    node = Node()
    monitor = node.overviews.spellings
    await use_briefly(node, *PAIR)
    assert await sweep(monitor) == [PAIR]

    reported = []
    for _ in range(26):
        await use_briefly(node, PAIR[0])
        reported.append(bool(await sweep(monitor, HOUR_S)))

    assert reported == [True] * 24 + [False] * 2
    assert monitor.find_other_spellings(PAIR[0], None) == []
    restarted = SpellingMonitor(node.replica, asyncio.get_running_loop())
    assert await sweep(restarted) == []
    await use_briefly(node, PAIR[1])
    assert await sweep(restarted) == [PAIR]


@on_virtual_time
async def test_jobs_are_reported_after_their_free_locks_are_forgotten():
    node = Node(table=LockTable(raised().freeze(), Bounds(remembered_fencing_tokens=1)))
    await use_briefly(node, *PAIR, once_for="night")
    await use_briefly(node, "other")

    assert await sweep(node.overviews.spellings) == [PAIR]


@on_virtual_time
async def test_sweep_covers_all_chunks_and_retains_a_bounded_number_of_names(monkeypatch):
    monkeypatch.setattr(spellings, "_NAMES_PER_STEP", 2)
    monkeypatch.setattr(spellings, "NAMES_WITH_SPELLINGS_MAX", 9)
    node = Node()
    pairs = [[f"{number}/a", f"{number}%2Fa"] for number in range(10)]
    for number, pair in enumerate(pairs[:8]):
        await (hold if number % 2 else use_briefly)(node, *pair)
    assert sorted(await sweep(node.overviews.spellings)) == pairs[:8]

    await hold(node, *pairs[8], *pairs[9])

    assert len(await sweep(node.overviews.spellings)) == 9
