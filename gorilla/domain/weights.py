"""The weight of a command: an estimate of its work, as the number of locks that it touches.

The leader fills entries by weight, so that no node is busy with one entry for long. No outcome
depends on a weight, so nodes need not agree on it.
"""

from typing import Final

from msgspec.structs import replace

from gorilla.domain import codec, limits
from gorilla.domain.commands import (
    EXCLUSIVE,
    Acquire,
    AcquireAll,
    AcquireV3,
    Batch,
    ClaimTurn,
    Command,
    EndSession,
    IdempotentCommand,
    LeaveQueue,
    Renew,
    RenewAll,
)
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.table import TableReader

_SCANNED_PARTIES_PER_WEIGHT_UNIT: Final = 128
"""How many holders and waiters can be scanned in the time of one unit of weight (processing one
lock)."""


def estimate_weight(table: TableReader, command: Command) -> int:
    """Return the weight of ``command`` if it were applied to ``table`` now; at least 1."""
    match command:
        case IdempotentCommand():
            return estimate_weight(table, command.command)
        case Acquire() | Renew():
            return 1
        case AcquireAll() | AcquireV3():
            return _acquire_weight(table, command) or 1
        case ClaimTurn() | LeaveQueue():
            waiter = table.find_waiter(command.ticket, command.secret)
            return 1 if waiter is None else _acquire_weight(table, waiter)
        case RenewAll():
            leases = table.group_leases(command.secret)
            return sum(_holders_weight(table, lease.lock) for lease in leases) or 1
        case _:
            return sum(_wake_weight(table, lock) for lock in _locks_freed_by(table, command)) or 1


def _locks_freed_by(table: TableReader, command: Command) -> list[str]:
    """Return the locks that ``command`` may free."""
    if isinstance(command, EndSession):
        session = table.session(command.session)
        return [] if session is None else table.session_locks(session)
    lock = getattr(command, "lock", "")
    return (
        [lock] if lock else [one.lock for one in table.group_leases(getattr(command, "secret", ""))]
    )


def _wake_weight(table: TableReader, lock: str) -> int:
    """Return the weight of freeing ``lock``: waking the next waiter touches all of its locks."""
    first = next(iter(table.waiters.queue(lock).values()), None)
    return _holders_weight(table, lock) if first is None else _acquire_weight(table, first)


def _holders_weight(table: TableReader, lock: str) -> int:
    """Return the weight of changing one lease of ``lock``, which copies the list of its holders."""
    return 1 + len(table.holders(lock)) // _SCANNED_PARTIES_PER_WEIGHT_UNIT


def _acquire_weight(table: TableReader, request: AcquireAll | AcquireV3 | Waiter) -> int:
    """Return the weight of a request: its number of locks, more if they have many holders."""
    if request.slots == EXCLUSIVE or len(request.locks) <= 1:
        return len(request.locks)
    lines = (len(table.holders(lock)) + len(table.waiters.queue(lock)) for lock in request.locks)
    return sum(
        1 + min(line, limits.SLOTS_MAX) // _SCANNED_PARTIES_PER_WEIGHT_UNIT for line in lines
    )


def split_by_weight(table: TableReader, batch: Batch) -> list[tuple[bytes, int]]:
    """Return ``batch`` as encoded batches that each fit an entry, in order and with their weights.

    A command that is heavier than an entry gets a batch of its own.
    """
    parts: list[list[tuple[int, Command]]] = [[]]
    weights = [0]
    for numbered in batch.commands:
        weight = estimate_weight(table, numbered[1])
        if weights[-1] and weights[-1] + weight > limits.ENTRY_WEIGHT_MAX:
            parts.append([])
            weights.append(0)
        parts[-1].append(numbered)
        weights[-1] += weight
    encoded = (codec.encode_batch(replace(batch, commands=tuple(part))) for part in parts)
    return list(zip(encoded, weights, strict=True))
