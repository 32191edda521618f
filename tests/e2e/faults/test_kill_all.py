"""All nodes are killed at once while 16 clients write, again and again: nothing is lost.

``make test-kill-all`` does 50 rounds with a new seed. A failure names it, and ``SEED=`` repeats the
moments (not the scheduling of the machine).
"""

import asyncio
import os
import random
import time

import pytest

from tests.support.cluster.clients import find_fencing_violations
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.cluster.writers import (
    Session,
    WriteLedger,
    Writers,
    find_lost_grants,
    find_undone_releases,
    missing_from_lists,
    repeat_unanswered_acquires,
)
from tests.support.seeds import SEED
from tests.support.selection import sized

pytestmark = pytest.mark.e2e

ROUNDS = int(os.environ.get("GORILLA_TEST_ROUNDS", sized(2, 4)))
CLIENTS = 16
GRANTS_MIN = 20
"""Each round waits for more grants than this."""
WRITING_S = (0.2, 1.0)
STARTING_S = (0.3, 1.5)
"""The range of delays after which a starting cluster is killed again."""

# Small, so that rounds also meet compaction and a follower that needs a snapshot.
SETTINGS = {"GORILLA_JOURNAL_COMPACT_ENTRIES": "100", "GORILLA_JOURNAL_RETAIN_ENTRIES": "20"}


async def test_nothing_acknowledged_is_lost_when_all_nodes_are_killed_while_writing(tmp_path):
    rng = random.Random(SEED)
    nodes = Nodes(tmp_path, **SETTINGS, **QUICK_ELECTIONS)
    account = WriteLedger()
    urls = [nodes.url(name) for name in nodes.names]
    try:
        nodes.start()
        await nodes.until_ready()
        for number in range(1, ROUNDS + 1):
            before = set(account.held)
            started_s = time.monotonic()
            await write_until_killed(nodes, account, rng, f"{SEED}-{number}")
            await start_again(nodes, rng)
            async with Session(urls) as session:
                await check_round(session, account, before)
            print(
                f"\nround {number}: {len(account.holds)} grants, {len(account.held)} held, "
                f"{time.monotonic() - started_s:.1f} s"
            )
        async with Session(urls) as session:
            assert await find_lost_grants(session, account, account.held.values()) == [], SEED
            assert await find_undone_releases(session, account.released[-1000:]) == [], SEED
    finally:
        nodes.close()
    assert len(account.holds) > GRANTS_MIN * ROUNDS


async def write_until_killed(
    nodes: Nodes, account: WriteLedger, rng: random.Random, seed: str
) -> None:
    urls = [nodes.url(name) for name in nodes.names]
    largest, wanted = account.largest, len(account.holds) + GRANTS_MIN
    async with Session(urls) as session, Writers(session, account, count=CLIENTS, seed=seed):
        deadline_s = time.monotonic() + 60
        while len(account.holds) <= wanted and time.monotonic() < deadline_s:
            await asyncio.sleep(0.01)
        await asyncio.sleep(rng.uniform(*WRITING_S))
        names = list(nodes.names)
        rng.shuffle(names)
        nodes.kill(*names)
    assert account.largest > largest, "nothing was written in this round"


async def start_again(nodes: Nodes, rng: random.Random) -> None:
    """Start all; sometimes they are killed once more on the way."""
    if rng.random() < 0.25:
        nodes.start()
        await asyncio.sleep(rng.uniform(*STARTING_S))
        nodes.kill(*nodes.names)
    nodes.start()
    await nodes.until_ready()


async def check_round(session: Session, account: WriteLedger, before: set[str]) -> None:
    """Verify this round's locks by their tokens, and those of earlier rounds in the lock lists."""
    new = [grant for resource, grant in account.held.items() if resource not in before]
    released, extending = account.released[-200:], account.extending
    problems = await find_lost_grants(session, account, new)
    problems += await find_undone_releases(session, released)
    problems += await missing_from_lists(session, account)
    await repeat_unanswered_acquires(session, account)
    problems += [*account.unexpected, *find_fencing_violations(account.holds)]
    assert problems == [], f"seed {SEED}, {len(extending)} extensions without an answer"
