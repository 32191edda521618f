"""The actions that the cluster bootstrap state machine returns, and its messages to operators."""

from collections.abc import Sequence
from dataclasses import dataclass

from gorilla.consensus.formation.messages import ClusterAnnouncement
from gorilla.consensus.identity import DirectoryIdentity
from gorilla.consensus.ports import Message
from gorilla.consensus.remedies import REPLACE_MEMBER_ADVICE
from gorilla.service.ports import UnformedReason


@dataclass(frozen=True)
class SendToPeer:
    peer: str
    message: Message


@dataclass(frozen=True)
class SaveIdentity:
    """Action: write this identity to disk, durably."""

    identity: DirectoryIdentity


@dataclass(frozen=True)
class StoreChunk:
    """Action: append a chunk to the initial state (genesis) file; ``offset`` 0 restarts it."""

    offset: int
    data: bytes


@dataclass(frozen=True)
class CommitGenesis:
    """Action: durably rename the verified initial state (genesis) file to its final name."""


@dataclass(frozen=True)
class ServeChunk:
    """Action: read a chunk of the initial state (genesis) file and send it to the peer."""

    peer: str
    offset: int


@dataclass(frozen=True)
class CloseLink:
    peer: str


@dataclass(frozen=True)
class JoinCluster:
    """Action: finish the cluster bootstrap, because this node is now a member."""

    identity: DirectoryIdentity


@dataclass(frozen=True)
class FailFormation:
    """Action: abort the cluster bootstrap. ``text`` tells the operator how to fix the problem."""

    text: str


@dataclass(frozen=True)
class InvitationOutcome:
    """Action: report a peer's response to an invitation; ``objection`` is None if it accepted."""

    peer: str
    objection: str | None


Action = (
    SendToPeer
    | SaveIdentity
    | StoreChunk
    | CommitGenesis
    | ServeChunk
    | CloseLink
    | JoinCluster
    | FailFormation
    | InvitationOutcome
)


@dataclass(frozen=True)
class AwaitedMember:
    """A member that the cluster bootstrap is waiting for, and the reason."""

    name: str
    reason: str
    public: str | None = None
    """Explanation that is safe to show to unauthenticated callers, if the name is not enough.
    ``reason`` is only logged."""
    code: UnformedReason | None = None


def format_public_waiting_reason(waiting: Sequence[AwaitedMember]) -> str | None:
    """Describe what the bootstrap is waiting for, without addresses or ids; None if nothing."""
    if not waiting:
        return None
    names = " and ".join(awaited.name for awaited in waiting)
    return waiting[0].public or f"it is waiting for {names} to form the cluster"


def explain_promise_to_other_directory(name: str, coordinator: str) -> str:
    """Explain that a member promised to form a cluster with another copy of the coordinator."""
    return (
        f"{name} has agreed to form a cluster with another data directory of {coordinator}. Start "
        f"{coordinator} with that directory; if it is lost, empty the data directory of {name} (it "
        "holds no data yet) and start it again"
    )


def explain_promise_to_other_coordinator(identity: DirectoryIdentity) -> str:
    """Explain that this coordinator already promised to form a cluster with another coordinator."""
    return (
        f"it has agreed to form a cluster with another coordinator ({identity.promised_to}) under "
        "an earlier configuration; empty its data directory (it holds no data yet) and start it "
        "again"
    )


def explain_restore_on_two_members(name: str) -> str:
    """Explain that a snapshot was restored both on this node and on member ``name``."""
    return (
        f"a state was restored both here and on {name}: stop one of the two, empty its data "
        "directory, and start it again"
    )


def explain_member_list_mismatch(theirs: tuple[str, ...], ours: tuple[str, ...]) -> str:
    """Explain that two nodes are configured with different member lists."""
    return (
        f"it lists the members {', '.join(theirs)}, but this node lists {', '.join(ours)}: both "
        "lists must be the same, in the same order"
    )


def explain_directory_not_in_cluster(formed: ClusterAnnouncement, me: DirectoryIdentity) -> str:
    """Explain that the cluster was formed without this data directory."""
    return (
        f"a cluster ({formed.cluster_id}) was formed without this data directory of {me.name}: "
        f"bring back the directory that belongs to the member, or remove {me.name} from the "
        "cluster and add it again with an empty one"
    )


def explain_outdated_directory(formed: ClusterAnnouncement, me: DirectoryIdentity) -> str:
    """Explain that this data directory is an old copy from before the node became a member."""
    return (
        f"{me.name} is a member of cluster {formed.cluster_id}, but its data directory does not "
        f"know this: it is an older copy. Bring back the latest one; if it is lost, "
        f"{REPLACE_MEMBER_ADVICE}"
    )


def explain_oversized_genesis(size: int, bytes_max: int) -> str:
    """Explain that the cluster's initial state exceeds the size limit (bytes)."""
    return (
        f"the state from which the cluster starts has {size} bytes, but at most {bytes_max} are "
        "allowed here"
    )
