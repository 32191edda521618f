"""Reads from a run's lease whether its machine is still there.

An extension doesn't change a job's record, so a cached status knows nothing about extensions.
"""

import msgspec

from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.table import TableReader
from gorilla.service.jobs.records import ActiveRun


class Extensions(msgspec.Struct, frozen=True):
    """The signs of life of a run: its lease's extensions, or its session's keepalives."""

    fencing_token: int
    ttl_ms: int
    last_wall_ms: int
    """The time of the grant or of the latest extension; 0 if a restore has come since."""
    silent_since_wall_ms: int
    """The same, but later by the time in which no extension could arrive for lack of a leader."""

    @property
    def overdue_after_ms(self) -> int:
        """The time after which an extension is overdue; clients extend after a third of the ttl."""
        return self.ttl_ms // 2

    def is_overdue(self, at_ms: int) -> bool:
        return at_ms - self.silent_since_wall_ms >= self.overdue_after_ms


def read_extensions(table: TableReader, active: ActiveRun | None, now_ms: int) -> Extensions | None:
    """Return the present evidence for ``active``; None if that run has ended."""
    lease = None if active is None else table.lease(active.work.lock)
    if active is None or lease is None or lease.fencing_token != active.fencing_token:
        return None
    session = table.session_of(lease)
    kept = session or lease
    # A restore restarts the ttl, although the run may have ended in the lost cluster.
    is_restored = lease.restored
    if session is not None:
        is_restored = session.expires_wall_ms != session.updated_wall_ms + session.ttl_ms
    silent_ms = table.now_ms - (kept.expires_at_ms - deadline_ms(0, kept.ttl_ms))
    last_ms = 0 if is_restored else kept.updated_wall_ms
    return Extensions(lease.fencing_token, kept.ttl_ms, last_ms, now_ms - silent_ms)
