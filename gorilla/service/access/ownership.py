"""The choice of a holder: whether a caller counts as the one that has a lock already."""

from collections.abc import Iterable

from gorilla.domain.holders import holder_of, instance_of, is_same, owner_of, with_instance
from gorilla.domain.table import LockTable


def holder_for(
    table: LockTable, owner: str, identity: str, locks: Iterable[str], session: str = ""
) -> str:
    """Return the holder as which a caller asks for locks.

    While access control is being turned on or off, some holders have an identity and others do not.
    A caller without one, or a holder without one, is then told apart by the owner alone, as
    before: a job that asks again must not find its own lock in its way.

    Args:
        table: The present state of this node.
        owner: The owner that the caller names, with the request's instance if it has one.
        identity: The caller's identity; empty while identities do not count.
        locks: The locks that it asks for.
        session: The secret of its session, if it has one.

    """
    owner, instance = owner_of(owner), instance_of(owner)
    if session:
        known = table.session(session)
        if known is not None and is_same(known.holder, owner, identity):
            return with_instance(known.holder, instance)
    holder, anonymous = holder_of(owner, identity, instance), holder_of(owner, "", instance)
    for lock in locks:
        leases = table.holders(lock)
        if any(lease.holder == holder for lease in leases):
            return holder
        for lease in leases:
            if is_same(lease.holder, owner, identity) and instance_of(lease.holder) == instance:
                return lease.holder
        if identity and table.waiters.first_of(lock, anonymous) is not None:
            return anonymous
    return holder
