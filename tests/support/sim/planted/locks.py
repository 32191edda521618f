"""Bugs to plant in the lock table and the lock service, without product changes."""

from collections.abc import Iterable
from contextlib import AbstractContextManager
from typing import Any

from gorilla.client.core.clock import LeaseClock
from gorilla.domain import limits
from gorilla.domain.commands import Batch
from gorilla.domain.outcomes import Outcome
from gorilla.domain.rules import acquire, held_locks, sessions
from gorilla.domain.state.leases import LockRecords
from gorilla.domain.table import LockTable
from gorilla.service.errors import NoLeaderError
from gorilla.service.replication import proposals
from gorilla.service.replication.replica import LockReplica
from gorilla.service.time import ClusterClock
from tests.support.sim.patching import both, replaced


def double_apply() -> AbstractContextManager[None]:
    """Skip deduplication, so that a command that is offered again is applied again."""

    def apply_batch(self: Any, batch: Batch, outcomes: list[tuple[str, int, Outcome]]) -> None:
        for number, command in batch.commands:
            outcomes.append((batch.origin, number, self._execute(command, batch.origin)))

    return replaced(LockTable, _apply_batch=apply_batch)


def fencing_lost_at_snapshot() -> AbstractContextManager[None]:
    """After loading a snapshot, derive the fencing counter from the remaining leases."""

    def load(
        cls: Any, chunks: Iterable[bytes], bounds: Any = limits.BOUNDS, **more: Any
    ) -> LockTable:
        loaded: LockTable = original(cls, chunks, bounds, **more)
        left = [lease.fencing_token for lease in loaded.leases()]
        loaded._state.fencing_counter = max(left, default=0)
        return loaded

    original = LockTable.load.__func__  # type: ignore[attr-defined]  # a classmethod has one
    return replaced(LockTable, load=classmethod(load))


def expiry_by_wall_clock() -> AbstractContextManager[None]:
    """Let cluster time follow the leader's wall clock."""

    def now_ms(self: Any) -> int:
        if not hasattr(self, "wall_start_ms") or self._base_ms != self.wall_base_ms:
            self.wall_base_ms, self.wall_start_ms = self._base_ms, self._clock.wall_ms()
        moved_ms = self._clock.wall_ms() - self.wall_start_ms
        self._shown_ms = max(self._shown_ms, self._base_ms + moved_ms)
        return int(self._shown_ms)

    return replaced(ClusterClock, now_ms=now_ms)


def expiry_by_slewed_clock() -> AbstractContextManager[None]:
    """Let cluster time follow the leader's clock that NTP corrects."""

    class Slewed:
        def __init__(self, clock: Any) -> None:
            self.monotonic = clock.slewed

    def begin(self: Any, clock: Any) -> None:
        original(self, Slewed(clock))

    original = ClusterClock.__init__
    return replaced(ClusterClock, __init__=begin)


def lease_counted_on_slewed_clock() -> AbstractContextManager[None]:
    """Let a client time its lease only on the clock that NTP slews."""
    return replaced(LeaseClock, _compare_clocks=lambda _self, _shown_s: (0.0, 0.0))


def early_expiry() -> AbstractContextManager[None]:
    """End leases a little before their time."""

    def deadline_ms(now_ms: int, ttl_ms: int) -> int:
        return now_ms + ttl_ms * 9 // 10

    return both(
        both(
            replaced(acquire, deadline_ms=deadline_ms),
            replaced(held_locks, deadline_ms=deadline_ms),
        ),
        replaced(sessions, deadline_ms=deadline_ms),
    )


def any_token_works() -> AbstractContextManager[None]:
    """Accept any token for a lock as its holder's token."""
    return replaced(
        LockRecords, find_lease=lambda self, lock, _secret: next(iter(self.holders(lock)), None)
    )


def time_jumps_at_election() -> AbstractContextManager[None]:
    """Let a new leader's cluster time jump ahead of what the state has."""

    def start_leading(self: Any, term: int) -> None:
        original(self, term)
        self._cluster_clock.start(self.table.now_ms + 1_500)

    original = LockReplica.start_leading
    return replaced(LockReplica, start_leading=start_leading)


def unknown_told_as_undone() -> AbstractContextManager[None]:
    """Report an unknown outcome as a definite failure."""

    def unknown(waited_s: float) -> NoLeaderError:
        return NoLeaderError(f"nothing was done in {waited_s} s")

    return replaced(proposals, OutcomeUnknownError=unknown)
