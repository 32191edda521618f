"""The Python candidates and observers of ``election.py``; the argument chooses one.

A leader appends its term, name and process id to the file ``work``, and fails once the file
``fail-TERM`` exists. An observer appends each term that it sees to a file with its own name.
"""

import ast
import asyncio
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from gorilla.client import (
    AsyncClient,
    AsyncHeldLock,
    Client,
    GorillaError,
    HeldLock,
    HeldLockBody,
    LockLost,
)
from tests.support.docs.pages import blocks_of

ELECTION = "office"
LEASE_S = 5
STEP_S = 0.1


class WorkError(Exception):
    """The leader's work has failed."""


def append(file: str, line: object) -> None:
    with Path(file).open("a", encoding="utf-8") as lines:
        lines.write(f"{line}\n")


def work(term: HeldLock | AsyncHeldLock) -> None:
    if Path(f"fail-{term.fencing_token}").exists():
        raise WorkError
    if term.remaining() > LEASE_S / 2:  # time for the step, even on a machine that stalls
        append("work", f"{term.fencing_token} {sys.argv[1]} {os.getpid()}")


def campaign() -> None:
    client = Client()
    while True:
        with suppress(LockLost, WorkError), client.election(ELECTION, timeout=LEASE_S) as term:
            while True:
                work(term)
                time.sleep(STEP_S)


async def campaign_async() -> None:
    client = AsyncClient()
    while True:
        with suppress(LockLost, WorkError):
            async with client.election(ELECTION, timeout=LEASE_S) as term:
                while True:
                    work(term)
                    await asyncio.sleep(STEP_S)


def report(leader: HeldLockBody | None) -> None:
    append(sys.argv[1], leader and leader.fencing_token)


def observe() -> None:
    """Run the manual's ``follow_leader``."""
    example = ast.parse(blocks_of("howto/leader-election", "python")[-1].code)
    del example.body[-1]  # the demonstration
    names: dict[str, Any] = {}
    exec(compile(example, "leader-election.md", "exec"), names)
    for leader in names["follow_leader"](Client(), ELECTION):
        report(leader)


async def observe_async() -> None:
    """Keep a single watch through all faults, and never wait long for an event."""
    client, is_outdated = AsyncClient(), True
    async with client.events(prefix="elections/", types=["acquired"]) as watch:
        while True:
            try:
                if is_outdated:
                    report(await client.leader(ELECTION))
                    is_outdated = False
                await asyncio.wait_for(anext(watch), 2 * STEP_S)
                is_outdated = True
            except (TimeoutError, GorillaError):
                await asyncio.sleep(STEP_S)


CANDIDATES = {"client": campaign, "async-client": lambda: asyncio.run(campaign_async())}
OBSERVERS = {"observer": observe, "async-observer": lambda: asyncio.run(observe_async())}

if __name__ == "__main__":
    (CANDIDATES | OBSERVERS)[sys.argv[1]]()
