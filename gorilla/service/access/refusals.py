"""The record of requests without the right to what they ask for, for operators.

The same refusal is logged once a minute, with the number of times, so that a client that asks again
and again does not fill the log.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from gorilla.service.access.callers import AccessError, ForbiddenError
from gorilla.service.audit.records import new_id
from gorilla.service.ports import Clock

log = logging.getLogger(__name__)

KINDS_MAX: Final = 1_000
"""Different refusals that are remembered; the one that was seen last longest ago is forgotten."""

LOCKS_MAX: Final = 16
"""Locks that are told apart among the refusals of one call to one caller.

After that, they are counted by the beginnings of their names, up to the last slash, and in the end
together. So a job with a lock for each order does not make the others be forgotten."""

LOG_EVERY_MS: Final = 60_000


class Refusal(msgspec.Struct, kw_only=True):
    """One kind of refusal, and how often it happened."""

    id: int
    """The id of its record in the audit trail."""
    identity: str
    """Empty: the request proved none."""
    address: str
    operation: str
    """The operation id of the call."""
    right: str
    """The missing right; empty: a valid token was missing."""
    lock: str | None
    """The lock, or the prefix of locks, that the right is missing for; None: it has it for none."""
    reason: str
    is_enforced: bool
    """Whether it was refused; otherwise it was served all the same."""
    count: int = 0
    first_wall_ms: int
    last_wall_ms: int = 0
    logged_wall_ms: int = 0
    logged_count: int = 0
    stored_count: int = 0
    """The count that is in the database."""


class Refusals:
    """The refusals of this node since it started."""

    def __init__(self, clock: Clock) -> None:
        """Date them by ``clock``."""
        self._clock = clock
        self._kinds: dict[tuple[object, ...], Refusal] = {}
        self._locks: dict[tuple[object, ...], set[str]] = {}
        """For each call of each caller: the locks that are told apart."""
        self.total: Counter[tuple[str, bool]] = Counter()
        """Number of requests by operation, and by whether they were refused or served all the same.
        """
        self.on_forget: Callable[[Refusal], object] = lambda _kind: None
        """Called with each kind that is forgotten to make room for others."""
        self.on_add: Callable[[], object] = lambda: None
        """Called after each refusal."""

    def __iter__(self) -> Iterator[Refusal]:
        """Yield the refusals, the last one first."""
        return reversed(self._kinds.values())

    def add(
        self,
        error: AccessError,
        *,
        why: str,
        identity: str,
        address: str,
        operation: str,
        request_id: str,
        is_enforced: bool,
    ) -> None:
        """Record a refusal; ``why`` is the reason in words."""
        self.total[operation, is_enforced] += 1
        right = error.right if isinstance(error, ForbiddenError) else ""
        call = (identity, address, operation, right, is_enforced)
        lock = self._counted_lock(call, error.lock if isinstance(error, ForbiddenError) else None)
        key = (*call, lock)
        now_ms = self._clock.wall_ms()
        kind = self._kinds.pop(key, None)
        if kind is None:
            if len(self._kinds) >= KINDS_MAX:
                self._forget(next(iter(self._kinds)))
            kind = Refusal(
                id=new_id(),
                identity=identity,
                address=address,
                operation=operation,
                right=right,
                lock=lock,
                reason=why,
                is_enforced=is_enforced,
                first_wall_ms=now_ms,
            )
        self._kinds[key] = kind
        kind.count += 1
        kind.last_wall_ms = now_ms
        if now_ms - kind.logged_wall_ms >= LOG_EVERY_MS:
            self._log(kind, request_id)
            kind.logged_wall_ms, kind.logged_count = now_ms, kind.count
        self.on_add()

    def _counted_lock(self, call: tuple[object, ...], lock: str | None) -> str | None:
        """Return the lock under which a refusal is counted, or the beginning of its name."""
        if lock is None:
            return None
        known = self._locks.setdefault(call, set())
        if lock not in known and len(known) >= LOCKS_MAX:
            lock = lock[: lock.rfind("/") + 1]
        if lock not in known and len(known) >= 2 * LOCKS_MAX:
            lock = ""
        known.add(lock)
        return lock

    def _forget(self, key: tuple[object, ...]) -> None:
        kind = self._kinds.pop(key)
        *call, lock = key
        if lock is not None:
            known = self._locks[tuple(call)]
            known.discard(str(lock))
            if not known:
                del self._locks[tuple(call)]
        self.on_forget(kind)

    def _log(self, kind: Refusal, request_id: str) -> None:
        done = "refused" if kind.is_enforced else "would refuse"
        more = kind.count - kind.logged_count - 1
        again = f" (and {more} times since the last line)" if more else ""
        log.warning(
            "%s %s from %s by %r%s: %s",
            done,
            kind.operation,
            kind.address or "an unknown address",
            kind.identity or "nobody",
            again,
            kind.reason,
            extra={"request_id": request_id, "fields": _fields(kind)},
        )


def _fields(kind: Refusal) -> dict[str, object]:
    """Return the fields of a log line for machines."""
    return {
        "event": "refused" if kind.is_enforced else "would_refuse",
        "identity": kind.identity,
        "address": kind.address,
        "operation": kind.operation,
        "right": kind.right,
        "target": kind.lock,
        "count": kind.count - kind.logged_count,
    }
