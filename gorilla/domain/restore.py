"""Builds a new cluster's initial state from a lost cluster's snapshot, and guards lease reuse.

The checks here run in the node, before it proposes a command, so they hold at every cluster
version (docs/adr/0008-postgresql-restores-never-answers.md).
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

import msgspec

from gorilla.domain import limits
from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.outcomes import Lease, Queued, Session
from gorilla.domain.state.leases import LockRecord
from gorilla.domain.state.snapshot_format import FrozenTable, StateScalars
from gorilla.domain.table import LockTable, TableReader

_RUNNING_DIGEST_BYTES: Final = 16
_SECRET_BYTES: Final = 12


def build_restored_table(
    table: LockTable, fencing_floor: int, hold_ms: int, wall_ms: int | None = None
) -> LockTable:
    """Return the table that a new cluster starts from; see :func:`build_restored_state`."""
    return LockTable(build_restored_state(table, fencing_floor, hold_ms, wall_ms), table.bounds)


def build_restored_state(
    table: LockTable,
    fencing_floor: int,
    hold_ms: int,
    wall_ms: int | None = None,
    *,
    spare_ms: int = 0,
) -> FrozenTable:
    """Return the state that a new cluster starts from, without modifying ``table``.

    The lost cluster may have done anything after the snapshot. So the numbers that it may have used
    are skipped, every lease gets its full ttl again, and nothing is granted until every lost grant
    must have expired. A lease or session whose deadline has passed since the snapshot may have
    expired in the lost cluster, and its locks may have gone to others. It still excludes other
    callers, but its secret is revoked.

    Args:
        table: The snapshot's state.
        fencing_floor: The new fencing counter, which the lost cluster certainly did not exceed.
            If it is 0 or too low, the counter begins the next epoch.
        hold_ms: Longest time that a lost grant may still last (milliseconds of cluster time).
        wall_ms: Wall time of the restore; None keeps the snapshot's own.
        spare_ms: Extra time for which leases and sessions last beyond their ttl, so that they can
            be inspected.

    Raises:
        ValueError: No fencing tokens are left, or ``hold_ms`` is negative.

    """
    if hold_ms < 0:
        raise ValueError("hold_ms must not be negative")
    frozen = table.freeze()
    old = frozen.marks
    from_ms = old.now_ms + spare_ms
    offset_ms = old.wall_offset_ms
    if wall_ms is not None:
        offset_ms = min(max(0, wall_ms), limits.WALL_MS_MAX) - old.now_ms
    marks = _restore_scalars(old, fencing_floor, hold_ms, offset_ms)
    # The latest cluster time that the lost cluster can have reached.
    lost_ms = old.now_ms + offset_ms - old.wall_offset_ms
    # Every part of the state that is not named here is carried over unchanged.
    return msgspec.structs.replace(
        frozen,
        marks=marks,
        records=[
            _restore_record(table, one, from_ms, offset_ms, lost_ms) for one in frozen.records
        ],
        origins=[],
        # There are no waiters: their nodes are gone, and so are their callers.
        waiters=[],
        sessions=[_restore_session(one, from_ms, offset_ms, lost_ms) for one in frozen.sessions],
        # The slot of a lost wait retains its number.
        keys=[
            msgspec.structs.replace(key, outcome=None) if isinstance(key.outcome, Queued) else key
            for key in frozen.keys
            if key.slot or not isinstance(key.outcome, Queued)
        ],
        # Events between the last one and the new counter are lost: a watcher that resumes from an
        # earlier event is notified of a gap.
        events=[],
    )


def reuse_delay_ms(
    table: TableReader, locks: Iterable[str], holder: str, session_id: str, now_ms: int
) -> int:
    """Return how long an acquire must be refused because it would reuse a restored lease.

    The owner may have released that lease in the lost cluster. During the hold-off after the
    restore, a later holder may still rely on the lock. Afterwards, the lease's fencing token may be
    lower than that holder's. So a restored lease can be reused only after it was extended with its
    token.
    """
    session = table.session(session_id)
    party = (holder, 0 if session is None else session.number)
    until_ms = (
        max(table.hold_until_ms, table.lease_end_ms(lease) if lease.restored else 0)
        for lock in locks
        for lease in table.holders(lock)
        if (lease.holder, lease.session) == party
    )
    return max(0, max(until_ms, default=0) - now_ms)


def _restore_scalars(
    old_scalars: StateScalars, fencing_floor: int, hold_ms: int, wall_offset_ms: int
) -> StateScalars:
    fencing_counter = fencing_floor
    if (
        not max(old_scalars.fencing_counter, limits.FENCING_EPOCH_SIZE)
        < fencing_floor
        < limits.FENCING_TOKEN_MAX
    ):
        fencing_counter = _next_fencing_epoch(max(old_scalars.fencing_counter, fencing_floor))
    return msgspec.structs.replace(
        old_scalars,
        term=0,  # The new cluster counts its terms from the start.
        wall_offset_ms=wall_offset_ms,
        fencing_counter=fencing_counter,
        # Two restores of one snapshot must not share event numbers either: watchers resume by them.
        event_counter=(
            fencing_counter
            if old_scalars.event_counter < fencing_counter
            else _next_fencing_epoch(old_scalars.event_counter)
        ),
        session_counter=_next_fencing_epoch(old_scalars.session_counter),
        members_index=0,
        members=(),
        hold_until_ms=old_scalars.now_ms + min(hold_ms, limits.CLUSTER_MS_MAX),
        chain=blake2b(
            old_scalars.chain + fencing_counter.to_bytes(8, "big"),
            digest_size=_RUNNING_DIGEST_BYTES,
        ).digest(),
    )


def _restore_record(
    table: TableReader, record: LockRecord, from_ms: int, offset_ms: int, lost_ms: int
) -> LockRecord:
    leases = (
        msgspec.structs.replace(lease, secret=_revoke_secret(lease.secret), group="")
        if table.lease_end_ms(lease) <= lost_ms
        else lease
        for lease in record.holders
    )
    holders = tuple(_restore_lease(lease, from_ms, offset_ms) for lease in leases)
    return LockRecord(record.lock, record.largest_fencing_token, holders)


def _revoke_secret(secret: str) -> str:
    """Return a replacement for ``secret`` that no client has."""
    return blake2b(secret.encode(), digest_size=_SECRET_BYTES).hexdigest()


def _next_fencing_epoch(number: int) -> int:
    """Return the smallest multiple of ``FENCING_EPOCH_SIZE`` above ``number``."""
    jumped = (number // limits.FENCING_EPOCH_SIZE + 1) * limits.FENCING_EPOCH_SIZE
    if jumped > limits.FENCING_TOKEN_MAX:
        raise ValueError("no fencing tokens are left for a restored cluster")
    return jumped


def _restore_session(session: Session, now_ms: int, wall_offset_ms: int, lost_ms: int) -> Session:
    return msgspec.structs.replace(
        session,
        id=_revoke_secret(session.id) if session.expires_at_ms <= lost_ms else session.id,
        expires_at_ms=deadline_ms(now_ms, session.ttl_ms),
        expires_wall_ms=now_ms + wall_offset_ms + session.ttl_ms,
    )


def _restore_lease(lease: Lease, now_ms: int, wall_offset_ms: int) -> Lease:
    """Mark ``lease`` as restored, and restart its ttl unless it lasts as long as its session."""
    if lease.expires_at_ms == limits.NEVER_MS:
        return msgspec.structs.replace(lease, restored=True)
    return msgspec.structs.replace(
        lease,
        expires_at_ms=deadline_ms(now_ms, lease.ttl_ms),
        expires_wall_ms=now_ms + wall_offset_ms + lease.ttl_ms,
        restored=True,
    )
