"""Detects batches that reach the leader before the release on which they depend.

When a lock is held only briefly, the next waiter claims it before the holder has released it, and
the previous holder requests it again. A separate log entry for either command would let no caller
proceed. So the leader delays these batches and writes them in the release's entry. To the lock
table and to the sending nodes, this looks like network delay (docs/adr/0014-turns-and-claims.md).
"""

from typing import Final

from gorilla.domain import codec
from gorilla.domain.commands import (
    EXCLUSIVE,
    AcquireCommand,
    ClaimTurn,
    IdempotentCommand,
    Release,
    ReleaseAfterFailure,
    ReleaseWithOutcome,
    UnkeyedCommand,
    requested_locks,
)
from gorilla.domain.table import LockTable
from gorilla.service.ports import EARLY_BATCH_DELAY_S_MAX, BatchUrgency

SHORT_HOLD_MS: Final = int(EARLY_BATCH_DELAY_S_MAX * 1_000) // 2
"""A hold shorter than this counts as short: the lock's next hold will probably end while the leader
can still delay an early claim."""

PREVIEWED_BYTES_MAX: Final = 2_048
"""Maximum size of a batch or entry that is decoded before its commit. Larger ones mean that the
nodes are busy and already share entries among many commands."""

TRACKED_RELEASES_MAX: Final = 256
"""Maximum number of uncommitted releases that the leader tracks. A claim that follows an untracked
release waits until that release is applied."""

ReleaseCommand = Release | ReleaseAfterFailure | ReleaseWithOutcome


class EarlyBatchDetector:
    """Detects, on the leader, batches that can be delayed to share a log entry with a release."""

    def __init__(self, table: LockTable) -> None:
        self._table = table
        self._released: dict[str, str] = {}
        """For each lock with waiters, the secret of the last release accepted for the log."""

    def urgency(self, data: bytes, now_ms: int) -> BatchUrgency:
        """Return how soon a batch must be appended, and track the releases in it."""
        if len(data) > PREVIEWED_BYTES_MAX:
            return BatchUrgency.NOW
        try:
            commands = codec.decode_batch(data).commands
        except codec.FormatError:
            return BatchUrgency.NOW
        found = {
            self._command_urgency(
                command.command if isinstance(command, IdempotentCommand) else command, now_ms
            )
            for _, command in commands
        }
        return found.pop() if len(found) == 1 else BatchUrgency.NOW

    def _command_urgency(self, command: UnkeyedCommand, now_ms: int) -> BatchUrgency:
        if isinstance(command, ClaimTurn) and self._is_premature_claim(command):
            return BatchUrgency.AFTER_LATER_BATCH
        if isinstance(command, ReleaseCommand):
            self._track_release(command)
        elif isinstance(command, AcquireCommand) and command.wait_ms > 0:
            lock, *others = requested_locks(command)
            if not others and self._was_just_handed_over(lock, command.holder, now_ms):
                return BatchUrgency.WITH_NEXT
        return BatchUrgency.NOW

    def _track_release(self, release: ReleaseCommand) -> None:
        if release.lock in self._table.waiters.queues:
            if len(self._released) >= TRACKED_RELEASES_MAX:
                self._released.clear()
            self._released[release.lock] = release.secret

    def _is_premature_claim(self, claim: ClaimTurn) -> bool:
        """Return whether the claim would be refused even after the releases accepted so far."""
        table = self._table
        waiter = table.find_waiter(claim.ticket, claim.secret)
        if waiter is None or waiter.claim_by_ms or len(waiter.locks) > 1:
            return False
        lock = waiter.locks[0]
        if next(iter(table.waiters.queues[lock])) != waiter.ticket:
            return True
        holders = table.holders(lock)
        return bool(holders) and holders[0].secret != self._released.get(lock)

    def _was_just_handed_over(self, lock: str, requester: str, now_ms: int) -> bool:
        """Return whether another owner got ``lock`` a moment ago, and others still wait for it."""
        holders = self._table.holders(lock) if lock in self._table.waiters.queues else ()
        if not holders or holders[0].slots != EXCLUSIVE or holders[0].holder == requester:
            return False
        return now_ms - holders[0].granted_ms < 2 * SHORT_HOLD_MS
