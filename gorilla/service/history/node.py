"""The node as the history writer sees it, and the order in which nodes are to write."""

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from gorilla.domain.outcomes import Lease
from gorilla.domain.versions import SHARED_HISTORY_LEVEL
from gorilla.service.ports import ConsensusView, Role

PLACE_MAX: Final = 2
"""Most nodes that a node waits for before it writes, however many come first."""


class Duty(msgspec.Struct, frozen=True, kw_only=True):
    """A node's place in the order of writers: it writes what those before it have left."""

    term: int
    """The term that it leads, or whose leader it follows."""
    place: int = 0
    """Number of nodes that come first."""
    place_without: int = 0
    """Its place if it has dropped events that the history lacks, as others may still have them."""


class HistorySource(Protocol):
    """The node as the history writer needs it, beside the events. No method may block."""

    def cluster_id(self) -> str:
        """Return the cluster's id; empty while it has not been formed."""
        ...

    def duty(self) -> Duty | None:
        """Return this node's place among the writers; None: it must not write now."""
        ...

    def fencing_counter(self) -> int:
        """Return the largest fencing token ever given."""
        ...

    def leases(self, after: str, limit: int) -> Sequence[Lease]:
        """Return about ``limit`` leases of locks whose names come after ``after``, in order."""
        ...

    def lease(self, resource: str, fencing_token: int) -> Lease | None:
        """Return the lease of that number; None when it is held no more."""
        ...

    def stamped_wall_ms(self) -> int:
        """Return the wall time of the last applied entry, as its leader stamped it."""
        ...


def duty_of(view: ConsensusView, cluster_version: int) -> Duty | None:
    """Return a node's place among the writers: followers in order of their names, the leader last.

    Nodes may disagree for a while. Then two write, which is safe, or none does until the next in
    order has waited long enough.

    Args:
        view: The node's view of consensus.
        cluster_version: Below ``SHARED_HISTORY_LEVEL`` only the leader writes, as a release may
            lead that does not know of other writers.

    """
    is_leader, leader = view.role is Role.LEADER, view.leader
    if not view.caught_up:
        return None
    if cluster_version < SHARED_HISTORY_LEVEL:
        return Duty(term=view.term) if is_leader else None
    if not is_leader and (leader is None or view.role is not Role.FOLLOWER):
        return None
    others = [one.member for one in view.progress if one.connected]
    before = [
        one
        for one in others
        if is_leader or (leader is not None and one.id != leader.id and one.name < view.me.name)
    ]
    return Duty(
        term=view.term,
        place=min(PLACE_MAX, len(before)),
        place_without=PLACE_MAX + 1 if others else 0,
    )
