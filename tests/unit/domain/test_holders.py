"""A table whose holders have identities does exactly what one without them does."""

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import IdempotentCommand, Renew, RenewAll
from gorilla.domain.holders import (
    HOLDER_PART_SEPARATOR,
    instance_of,
    machine_of,
    make_holder,
    owner_of,
)
from gorilla.domain.state.working_state import UsageKind
from gorilla.domain.table import LockTable
from tests.support.domain.queue_commands import Draw
from tests.support.domain.queue_replicas import Replicas
from tests.support.domain.queue_state import BOUNDS
from tests.support.selection import sized

RUNS, ENTRIES = sized(6, 60), 50
IDENTITY = "shop"


def identified(command):
    """Return the command as it is when the holder has an identity."""
    if isinstance(command, IdempotentCommand):
        return replace(command, command=identified(command.command))
    holder = getattr(command, "holder", None)
    # The API names only the owner in a renewal, which fits each of its identities and instances.
    if holder is None or (isinstance(command, Renew | RenewAll) and holder == owner_of(holder)):
        return command
    return replace(command, holder=make_holder(owner_of(holder), IDENTITY, instance_of(holder)))


def shown(applied) -> str:
    separator = HOLDER_PART_SEPARATOR.encode("unicode_escape").decode()
    return repr(applied).replace(separator + IDENTITY, "").replace(2 * separator, separator)


def counts(table: LockTable) -> Counter:
    """Count the identity's resources directly from the table."""
    return Counter(
        {
            UsageKind.LOCKS: len(table.leases(limit=10_000)),
            UsageKind.WAITS: len(table.waiters),
            UsageKind.SESSIONS: table.session_count,
            UsageKind.CHECKPOINTS: len(table.results.checkpoints.items),
            UsageKind.JOBS: sum(bool(one.holder) for one in table.results.runs.items.values()),
        }
    )


def test_adding_identities_to_holders_changes_no_outcome():
    for seed in range(RUNS):
        replicas = Replicas()
        draw, restarts = Draw(seed, replicas.model), random.Random(seed)
        plain, other = LockTable(bounds=BOUNDS), LockTable(bounds=BOUNDS)
        for _ in range(ENTRIES):
            entry = draw.entry()
            replicas.apply(entry)
            batches = tuple(
                replace(batch, commands=tuple((n, identified(one)) for n, one in batch.commands))
                for batch in entry.batches
            )
            expected = plain.apply(entry)
            assert shown(other.apply(replace(entry, batches=batches))) == shown(expected), seed
            assert {what: other.usage.get_count(what, IDENTITY) for what in UsageKind} == counts(
                other
            ), seed
            assert counts(other) == counts(plain)
            if restarts.random() < 1 / 10:
                other = LockTable(other.freeze(), BOUNDS)
                plain = LockTable(plain.freeze(), BOUNDS)


@pytest.mark.parametrize(
    ("owner", "machine"),
    [
        ("root@web-1.example.org:4711-0a1b2c", "web-1.example.org"),
        ("ann@corp@web-1:4711-0a1b2c", "web-1"),
        ("web-1:4711/0a1b2c3d4e.17", "web-1"),
        ("js/web-1:4711/0a1b2c3d4e5f0a1b2c3d4e5f", "web-1"),
        ("web-1:4711", "web-1"),
        ("billing/eu/0a1b2c3d4e.1", "billing/eu"),
        ("backup@web-1", "backup@web-1"),
        ("team/web-1", "team/web-1"),
    ],
)
def test_the_machine_of_a_holder_is_the_same_for_all_its_processes(owner, machine):
    assert machine_of(owner) == machine_of(make_holder(owner, "team", "a1")) == machine
