"""Builders for the lock table's tests, with defaults for everything that a test is not about."""

from collections.abc import Sequence

from msgspec.structs import replace

from gorilla.domain import codec
from gorilla.domain.commands import (
    ENTRY_VERSION,
    Acquire,
    Batch,
    Command,
    Entry,
    EntryStamp,
    Release,
    Renew,
)
from gorilla.domain.outcomes import Granted, Lease, Outcome
from gorilla.domain.table import AppliedEntry, LockTable
from gorilla.domain.versions import FEATURE_LEVEL

WALL_MS = 1_700_000_000_000
"""Wall time at cluster time 0 in these tests."""


def acquire(
    lock: str = "db",
    holder: str = "ann",
    ttl_ms: int = 10_000,
    secret: str = "s1",
    metadata: bytes = b"[]",
) -> Acquire:
    return Acquire(lock, holder, ttl_ms, secret, metadata)


def release(lock: str = "db", secret: str = "s1") -> Release:
    return Release(lock, secret)


def renew(
    lock: str = "db",
    secret: str = "s1",
    new_secret: str = "s2",
    ttl_ms: int = 10_000,
    holder: str | None = None,
) -> Renew:
    return Renew(lock, secret, new_secret, ttl_ms, holder)


def stamp(now_ms: int, term: int = 1) -> EntryStamp:
    return EntryStamp(term, now_ms, WALL_MS + now_ms)


def entry(now_ms: int, *batches: Batch, term: int = 1) -> Entry:
    return Entry(ENTRY_VERSION, stamp(now_ms, term), batches)


def raising(now_ms: int, level: int) -> Entry:
    """Return the entry that raises the cluster version."""
    return Entry(ENTRY_VERSION, stamp(now_ms), (), level)


def raised(level: int = FEATURE_LEVEL) -> LockTable:
    """Return the empty table of a cluster whose version was raised."""
    frozen = LockTable().freeze()
    return LockTable(replace(frozen, marks=replace(frozen.marks, cluster_version=level)))


def batch(
    *commands: tuple[int, Command], origin: str = "n1", confirmed: int = 0, opens: bool = True
) -> Batch:
    return Batch(origin, confirmed, opens, commands)


class Caller:
    """A node process that applies commands to a table and confirms their earlier outcomes."""

    def __init__(self, table: LockTable, origin: str = "caller") -> None:
        self.table = table
        self.origin = origin
        self.asked = 0

    def at(self, now_ms: int, *commands: Command) -> AppliedEntry:
        """Apply one entry at ``now_ms`` that carries ``commands``."""
        confirmed = self.asked
        numbered = tuple(enumerate(commands, start=confirmed + 1))
        self.asked += len(commands)
        return self.table.apply(entry(now_ms, Batch(self.origin, confirmed, True, numbered)))

    def ask(self, now_ms: int, command: Command) -> Outcome:
        """Apply ``command`` and return its outcome."""
        ((origin, number, outcome),) = self.at(now_ms, command).outcomes
        assert (origin, number) == (self.origin, self.asked)
        return outcome

    def granted(self, now_ms: int, command: Command) -> Lease:
        """Apply ``command``, which must be granted, and return the lease."""
        outcome = self.ask(now_ms, command)
        assert isinstance(outcome, Granted), outcome
        return outcome.lease


def pulse(table: LockTable, now_ms: int) -> AppliedEntry:
    """Advance cluster time by applying an empty entry."""
    return table.apply(entry(now_ms))


def outcomes(applied: AppliedEntry) -> Sequence[Outcome]:
    return [outcome for _, _, outcome in applied.outcomes]


def reloaded(table: LockTable) -> LockTable:
    """Return the table as another node would have it from a snapshot."""
    return LockTable.load(table.freeze().chunks(), table.bounds)


def over_the_wire(of: Entry) -> Entry:
    """Return the entry after an encoding round trip."""
    return codec.decode_entry(
        codec.encode_entry(
            of.stamp, [codec.encode_batch(each) for each in of.batches], of.raises_to
        )
    )
