"""The spellings of lock names, and the one under which the table has a lock.

The table compares names as they are written. So a command names a lock in NFC, whatever its caller
wrote, and all forms of a name are one lock. Earlier releases stored names as they came. Such a lock
stays in the table under its own spelling: its holder keeps it so, and nobody else gets it any more.
"""

from typing import Final

from msgspec.structs import replace

from gorilla.domain.commands import Acquire, AcquireAll, Release, ReleaseAll
from gorilla.domain.limits import LOCK_NAME_CHARS_MAX
from gorilla.domain.outcomes import Granted, GrantedAll, Lease
from gorilla.domain.table import TableReader
from gorilla.wire.names import composed, spellings

PASSING: Final = "passing."
"""Prefix of the secrets of passing leases, which only show that a spelling is free and are not
kept."""


def granted_as(table: TableReader, lock: str) -> str:
    """Return the name under which new leases of ``lock`` are granted.

    It is in NFC, unless an old policy has a prefix that is not: that policy must still apply.
    """
    for name in spellings(lock):
        prefix = table.policy_of(name).prefix
        if prefix != composed(prefix):
            return name
    return _composed_if_it_fits(lock)


def stored_name(table: TableReader, lock: str) -> str:
    """Return the name under which ``lock`` is in use, or else the one for new leases."""
    if lock.isascii():
        return lock
    used = (name for name in spellings(lock) if _is_used(table, name))
    return next(used, None) or granted_as(table, lock)


def lease_of(table: TableReader, lock: str, secret: str) -> Lease | None:
    """Return the lease of ``lock`` that ``secret`` proves, under whatever spelling, or None."""
    if lock.isascii():
        return table.find(lock, secret)
    found = (table.find(name, secret) for name in spellings(lock))
    return next(filter(None, found), None)


def proved_as(table: TableReader, lock: str, secret: str) -> str:
    """Return the name of the lock that ``secret`` proves, or else the one for new leases."""
    lease = lease_of(table, lock, secret)
    return granted_as(table, lock) if lease is None else lease.lock


def prefix_known_as(table: TableReader, prefix: str) -> str:
    """Return the spelling of ``prefix`` that has a policy, or else its NFC form."""
    ruled = {policy.prefix for policy in table.policies}
    return next((one for one in spellings(prefix) if one in ruled), _composed_if_it_fits(prefix))


def ways_to(table: TableReader, locks: tuple[str, ...]) -> list[tuple[str, ...]]:
    """Return the names under which to ask for ``locks``, one after the other.

    First come the spellings in use, and last the names under which all are granted.
    """
    ways = []
    for lock in locks:
        granted = granted_as(table, lock)
        others = (name for name in spellings(lock) if name != granted)
        ways.append([*(name for name in others if _is_used(table, name)), granted])
    longest = max(map(len, ways))
    return [tuple(way[min(at, len(way) - 1)] for way in ways) for at in range(longest)]


def renamed(
    command: Acquire | AcquireAll, names: tuple[str, ...], secret: str
) -> Acquire | AcquireAll:
    """Return ``command`` for the same locks under other names, with another secret."""
    if isinstance(command, AcquireAll):
        return replace(command, locks=names, secret=secret)
    return replace(command, lock=names[0], secret=secret)


def release_of_passing(outcome: object) -> Release | ReleaseAll | None:
    """Return the command that ends a passing lease, or None if ``outcome`` gave none.

    The passing lease may come from another request of the same owner, which gets its present lease
    again.
    """
    if isinstance(outcome, GrantedAll) and outcome.leases[0].group.startswith(PASSING):
        return ReleaseAll(outcome.leases[0].group)
    if isinstance(outcome, Granted) and outcome.lease.secret.startswith(PASSING):
        return Release(outcome.lease.lock, outcome.lease.secret)
    return None


def _composed_if_it_fits(name: str) -> str:
    """Return a name in NFC, unless it grows too long for commands and answers that way."""
    grown = composed(name)
    return grown if len(grown) <= LOCK_NAME_CHARS_MAX else name


def _is_used(table: TableReader, name: str) -> bool:
    """Return whether ``name`` has a holder or a waiter, or is within the gap of its policy."""
    is_cooling = table.cooling_until_ms(name) > table.now_ms
    return bool(table.holders(name) or table.waiters.queue(name)) or is_cooling
