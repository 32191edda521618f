"""Peer admission: at the end of a handshake, each side decides whether to accept the link.

Only peers that authenticated with the cluster secret get this far. A node of the same cluster is
admitted even if this node's membership doesn't list it: the membership may be stale, and the
entries that update it could come from that very node. Only a permanently removed id is rejected.
"""

from collections.abc import Callable, Sequence

from gorilla.consensus.peers.handshake import PeerInfo, Refusal, RefusalReason
from gorilla.service.ports import Member


def find_refusal(
    me: Member,
    cluster_id: str | None,
    members: Sequence[Member],
    peer: PeerInfo,
    removed: Callable[[str], bool] | None = None,
) -> Refusal | None:
    """Return the reason to refuse a link to ``peer``, or None to admit it.

    Args:
        me: This node.
        cluster_id: None until this node belongs to a cluster. Until then it knows only the names of
            the future members, not their ids.
        members: The current members, including this node.
        peer: The other side.
        removed: Returns whether a member id was permanently removed. If None, no id counts as
            removed.

    """
    if peer.id == me.id or peer.name == me.name:
        return _refuse_duplicate_identity(me, peer)
    if cluster_id is None:
        # Formation decides whether this node may adopt a formed peer's cluster.
        is_known = (
            peer.cluster_id is not None or _find_member_by_name(members, peer.name) is not None
        )
        return None if is_known else _refuse_non_member(me, peer)
    if peer.cluster_id not in (None, cluster_id):
        return Refusal(
            RefusalReason.OTHER_CLUSTER,
            f"{me.name} belongs to cluster {cluster_id}, {peer.name} to cluster {peer.cluster_id}: "
            f"one of them has the wrong data directory or the wrong address",
        )
    if removed is not None and removed(peer.id):
        return _refuse_removed(peer)
    return _find_name_conflict(me, members, peer)


def _find_name_conflict(me: Member, members: Sequence[Member], peer: PeerInfo) -> Refusal | None:
    """Return a refusal if the peer has a known member's id but another name; otherwise None."""
    if any(member.id == peer.id and member.name != peer.name for member in members):
        return _refuse_non_member(me, peer)
    # A peer without a cluster is a future initial member or is waiting to be added, perhaps to
    # replace a member of the same name whose data directory was lost.
    return None


def _find_member_by_name(members: Sequence[Member], name: str) -> Member | None:
    return next((member for member in members if member.name == name), None)


def _refuse_duplicate_identity(me: Member, peer: PeerInfo) -> Refusal:
    if peer.id == me.id and peer.name == me.name:
        return Refusal(
            RefusalReason.SAME_NAME,
            f"both ends of the connection are {me.name} with the same data directory: its address "
            f"is listed for another member too, or a copy of the directory is in use",
        )
    if peer.id == me.id:
        return Refusal(
            RefusalReason.SAME_NAME,
            f"{me.name} and {peer.name} use copies of one data directory: give each node its own",
        )
    return Refusal(
        RefusalReason.SAME_NAME,
        f"two nodes with different data directories are both called {me.name}: stop or rename one",
    )


def _refuse_removed(peer: PeerInfo) -> Refusal:
    return Refusal(
        RefusalReason.REMOVED,
        f"{peer.name} was removed from the cluster, and its data directory no longer belongs to a "
        f"member. To add it again, set that directory aside, start {peer.name} with an empty one, "
        "and add it",
    )


def _refuse_non_member(me: Member, peer: PeerInfo) -> Refusal:
    return Refusal(
        RefusalReason.NOT_A_MEMBER,
        f"{peer.name} is not a member of the cluster that {me.name} knows: add it there, or "
        f"correct its list of members",
    )
