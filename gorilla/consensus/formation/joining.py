"""Joining an existing cluster: the node receives an invitation and records it on disk.

A node without data that connects to an existing cluster waits until the member that is adding it
sends an invitation. Before accepting, the node durably records that it belongs to that cluster, and
from then on it follows no other cluster. It is not a voter until the log lists it as a member.
"""

from collections.abc import Iterable

import msgspec

from gorilla.consensus.formation.actions import AwaitedMember
from gorilla.consensus.formation.messages import ClusterAnnouncement, Invite
from gorilla.consensus.identity import DirectoryIdentity, GenesisRef
from gorilla.consensus.peers.handshake import PeerInfo
from gorilla.consensus.raft.safeguards import is_majority
from gorilla.service.ports import Member, UnformedReason


def find_objection_to_invitation(
    me: DirectoryIdentity, genesis: GenesisRef | None, inviter: PeerInfo, invite: Invite
) -> str | None:
    """Return why this node must not accept an invitation, or None if it may accept.

    Args:
        me: This node.
        genesis: The initial state for a new cluster, if one was restored on this node.
        inviter: The inviting node.
        invite: The invitation.

    """
    if me.formed:
        again = me.joining and me.cluster_id == invite.cluster_id
        return None if again else f"{me.name} already belongs to cluster {me.cluster_id}"
    if (invite.joiner.id, invite.joiner.name) != (me.node_id, me.name):
        return (
            f"the invitation is for {invite.joiner.name} ({invite.joiner.id}), but this is "
            f"{me.name} ({me.node_id})"
        )
    ids = {member.id for member in invite.members}
    if inviter.cluster_id != invite.cluster_id or inviter.id not in ids or me.node_id in ids:
        return (
            f"{me.name} accepts an invitation only from a member of the cluster, and only while it "
            "is not a member itself"
        )
    return _find_commitment_to_other_cluster(me, genesis)


def _find_commitment_to_other_cluster(
    me: DirectoryIdentity, genesis: GenesisRef | None
) -> str | None:
    if me.promised_to is not None:
        return (
            f"{me.name} has agreed to form another cluster; empty its data directory (it holds no "
            "data yet) and start it again"
        )
    if genesis is not None:
        return (
            f"a snapshot for a new cluster was restored on {me.name}; empty its data directory and "
            "start it again"
        )
    return None


def build_joined_identity(me: DirectoryIdentity, invite: Invite) -> DirectoryIdentity:
    """Return this node's identity after it accepts the invitation."""
    return msgspec.structs.replace(
        me, cluster_id=invite.cluster_id, members=invite.members, joining=True
    )


def explain_waiting_to_be_added(
    me: DirectoryIdentity, clusters: Iterable[tuple[str, ClusterAnnouncement]], configured: int
) -> AwaitedMember:
    """Explain that a cluster already exists and this node has not been added to it.

    Args:
        me: This node.
        clusters: For each connected member, its name and its description of its cluster.
        configured: The number of members in this node's configuration.

    """
    known = sorted(clusters, key=lambda one: one[0])
    ids = sorted({formed.cluster_id for _, formed in known})
    names = ", ".join(name for name, _ in known)
    if len(ids) > 1:
        return AwaitedMember(
            "the cluster",
            f"{names} belong to different clusters ({', '.join(ids)}): correct the list of "
            f"members of {me.name}",
            "its configured members belong to different clusters",
        )
    lost = next((m for _, one in known for m in one.members if m.name == me.name), None)
    exists = f"it is not a member of cluster {ids[0]}, which already exists"
    sees_majority = is_majority(len(known), configured)
    if lost is not None and not sees_majority:
        advice = (
            f"its data directory is empty, and it finds the cluster's data only on {names}, which "
            f"is not a majority: start the other members. {_format_restore_advice(names)}"
        )
        return AwaitedMember("the cluster", f"{exists}; {advice}", advice)
    # The peers list only their initial members, not those added later.
    or_rescue = "" if sees_majority else f". {_format_restore_advice(names)}"
    return AwaitedMember(
        "the cluster",
        f"{me.name} is waiting to be added: {exists}. Add it at one of the nodes of that cluster "
        f"({names}){or_rescue if lost is None else _format_replace_advice(me, lost)}",
        "it is waiting to be added to the existing cluster: "
        + (
            f"run `gorilla cluster add`{or_rescue}"
            if lost is None
            else f"bring its data directory back, or run `gorilla cluster replace {me.name}`"
        ),
        UnformedReason.WAITING_TO_BE_ADDED,
    )


def _format_restore_advice(survivors: str) -> str:
    return (
        f"If a majority has lost its disks, keep the data directory of {survivors}, and restore "
        "from it with `gorillad restore --from` (docs/operations/backup-and-restore.md)"
    )


def _format_replace_advice(me: DirectoryIdentity, lost: Member) -> str:
    return (
        f". The cluster knows {me.name} with another data directory ({lost.id}; this one is "
        f'{me.node_id}): bring that one back, or, if it is lost, add this one with "replaces"'
    )
