"""An overview's incremental statistics, compared with a full scan of the table."""

import random

import pytest

from gorilla.domain.table import LockTable
from gorilla.service.events import EventLog
from gorilla.service.locks import overviews as overview_figures
from gorilla.service.locks.overviews import OverviewStatistics
from gorilla.service.locks.prefixes import top_level_prefix
from gorilla.service.replication.replica import LockReplica
from tests.support.domain.builders import release, reloaded
from tests.support.domain.queue_commands import Draw
from tests.support.domain.queue_model import Model
from tests.support.domain.queue_state import BOUNDS
from tests.support.selection import sized
from tests.support.service.replicas import OURS, HandClock, ReplicaHarness, acquire

RUNS = sized(10, 40)
ENTRIES = 60
SCOPES = [("",), ("a",), ("a/",), ("a/b", "p", "q"), ("b", "p"), ()]


def replica_of(table):
    return LockReplica(HandClock(), lambda *_: None, lambda _: None, OURS, table)


class ObservedReplica:
    """A replica that applies random entries, and the statistics that follow it."""

    def __init__(self, seed, events_kept):
        self.chance = random.Random(seed)
        self.model = Model()
        self.draw = Draw(seed, self.model)
        self.replica = replica_of(LockTable(bounds=BOUNDS))
        self.log = EventLog(self.replica, events_max=events_kept)
        self.figures = [OverviewStatistics(self.replica, self.log, scope) for scope in SCOPES]

    def apply_next(self):
        """Apply an entry, or several at once, as a snapshot would bring them."""
        entries = [self.draw_one() for _ in range(self.chance.choice([1, 1, 1, 5]))]
        if len(entries) == 1:
            applied = self.replica.table.apply(entries[0])
            for watcher in self.replica._watchers:
                watcher(0, applied.events)
            return
        ahead = reloaded(self.replica.table)
        for entry in entries:
            ahead.apply(entry)
        self.replica.install_state(0, reloaded(ahead))

    def draw_one(self):
        entry = self.draw.entry()
        self.model.apply(entry)
        return entry


def compare(table, scope, figures):
    """Compare the statistics with a full scan of the table."""
    leases = [lease for lease in table.leases("", "", 10_000) if lease.lock.startswith(scope)]
    locks = {lease.lock for lease in leases}
    waits = [
        waiter
        for waiter in table.waiters.copy_waiters()
        if any(lock.startswith(scope) for lock in waiter.locks)
    ]
    waited = sorted((-len(table.waiters.queue(lock)), lock) for lock in locks)
    beginnings = [top_level_prefix(lock) for lock in locks]
    counts = sorted({(-beginnings.count(one), one) for one in beginnings if one})

    assert (figures.held_lock_count, figures.hold_count) == (len(locks), len(leases))
    assert figures.waiter_count == len(waits)
    most = overview_figures.RANKING_LIMIT_MAX
    holds = sorted((one.fencing_token, one.lock) for one in leases)
    assert figures.locks_waited_for.first(most) == [one for one in waited if one[0]][:most]
    unheld = [lock for lock in table.waiters.queues.keys() - locks if lock.startswith(scope)]
    ranks = sorted((-len(table.waiters.queue(lock)), lock) for lock in unheld)
    assert figures.unheld_waited_for.first(most) == ranks[:most]
    assert figures.holds.first(most) == holds[:most]
    assert figures.prefixes.first(most) == counts[:most]
    return len(waits), len(leases) - len(locks)


@pytest.fixture(params=[(100, 1_000), (1, 1), (1, 2)], ids=str)
def _small(request, monkeypatch):
    """Shrink the limits, so that a few locks need many steps and overflow the rankings."""
    listed, kept = request.param
    monkeypatch.setattr(overview_figures, "LEASES_PER_STEP", 2)
    monkeypatch.setattr(overview_figures, "RANKING_LIMIT_MAX", listed)
    monkeypatch.setattr(overview_figures, "RANKING_SIZE_MIN", kept)


@pytest.mark.usefixtures("_small")
def test_incremental_statistics_match_a_full_scan():
    waits = shared = 0
    for seed in range(RUNS):
        watched = ObservedReplica(seed, events_kept=random.Random(seed).choice([8, 1_000]))
        for _ in range(ENTRIES):
            watched.apply_next()
            for scope, figures in zip(SCOPES, watched.figures, strict=True):
                # Some statistics are updated rarely, and some while they are still being built.
                for _ in range(watched.chance.choice([0, 1, 3, 200])):
                    if figures.step():
                        seen = compare(watched.replica.table, scope, figures)
                        waits, shared = waits + seen[0], shared + seen[1]
                        break

    assert waits > 500 * RUNS / 40
    assert shared > 500 * RUNS / 40


NAMES = [f"{part}{end}" for part in ("a/", "a/b/", "b:", "b", "é/", "") for end in "abcdefgh"]


@pytest.mark.usefixtures("_small")
@pytest.mark.parametrize("seed", range(sized(3, 10)))
def test_prefix_counts_follow_acquires_and_releases(seed):
    chance, stand = random.Random(seed), ReplicaHarness()
    stand.replica.start_leading(1)
    log = EventLog(stand.replica, events_max=20)
    followed = [
        (scope, OverviewStatistics(stand.replica, log, scope))
        for scope in (("",), ("a",), ("a/b", "b"), ("a/a", "a/b/c", "é/"))
    ]
    compared = 0
    for number in range(1, 400):
        lock = chance.choice(NAMES)
        held = stand.replica.table.find_lease(lock, f"secret-{lock}")
        stand.propose(release(lock, held.secret) if held else acquire(lock), first=number)
        for scope, figures in followed:
            if chance.random() < 1 / 2 and any(
                figures.step() for _ in range(chance.choice([1, 9]))
            ):
                compare(stand.replica.table, scope, figures)
                compared += 1

    assert compared > 200
