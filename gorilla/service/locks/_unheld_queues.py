"""The requests that wait although nobody holds their lock, and why they wait."""

from collections.abc import Iterable, Iterator
from typing import Final

from gorilla.domain.holders import owner_of
from gorilla.domain.table import TableReader
from gorilla.service.locks.concerns import QueueSummary
from gorilla.text.quantities import format_duration

LOOKUPS_MAX: Final = 20_000
"""No further queue is examined after this many waiters and locks: a few milliseconds of work."""


def list_unheld_queues(
    table: TableReader, locks: Iterable[str], scope: tuple[str, ...], now_ms: int
) -> Iterator[QueueSummary]:
    """Yield the queues of the unheld ``locks``.

    A request for several locks counts once, and not at all if a held lock of ``scope`` shows it.
    """
    seen: set[int] = set()
    lookups = 0
    for lock in locks:
        queue, waiters = table.waiters.queue(lock), []
        for ticket in sorted(queue.keys() - seen):
            waiter = queue[ticket]
            lookups += len(waiter.locks)
            if not any(table.holders(name) for name in waiter.locks if name.startswith(scope)):
                waiters.append(waiter)
        if waiters:
            why = _explain_wait(table, lock, now_ms)
            yield QueueSummary(lock, len(waiters), waiters[0], why=why)
        seen.update(queue)
        lookups += len(queue)
        if lookups > LOOKUPS_MAX:
            return


def _explain_wait(table: TableReader, lock: str, now_ms: int) -> str:
    """Name no other lock, which the caller may not be allowed to see."""
    until_ms = table.cooling_until_ms(lock)
    if until_ms > now_ms:
        left = format_duration((until_ms - now_ms) / 1_000)
        _, delay_until_ms, lost_by = table.lock_delay(lock) or (lock, 0, "")
        if delay_until_ms == until_ms:
            return f"lock delay for {left} more, after {lost_by} lost the lock"
        return f"minimum gap between grants for {left} more"
    first = next(iter(table.waiters.queue(lock).values()))
    needs_others = len(first.locks) > 1 and not first.is_any
    if needs_others and not table.has_turn(first, lock):
        return f"reserved for {owner_of(first.holder)}, who also needs other locks"
    return "reserved until a waiter claims its turn"
