"""A node's handling of membership changes: proposals, learners and removed members."""

from typing import Final

from gorilla.consensus.codec import MembershipChange
from gorilla.consensus.journal import Journal
from gorilla.consensus.ports import SendMessage
from gorilla.consensus.raft.leader import LeaderRole
from gorilla.consensus.raft.library import RaftCore
from gorilla.consensus.raft.links import ConnectedPeers
from gorilla.consensus.raft.membership import (
    CHANGE_IN_PROGRESS_MESSAGE,
    MembershipChangeRefusedError,
    MembershipLog,
    RemovedError,
    Voters,
    change_in_flight,
    check_change,
    check_new_member,
)
from gorilla.service.ports import Member

DRAINING_ELECTION_DELAY_S: Final = 3.0
"""Extra election delay of a draining node (seconds).

It still becomes leader as a last resort, so the service continues if no other member can lead.
"""


class MembershipManager:
    """The engine's interface for membership changes, learners and leadership transfer."""

    def __init__(
        self,
        core: RaftCore,
        journal: Journal,
        membership: MembershipLog,
        voters: Voters,
        leading: LeaderRole,
        links: ConnectedPeers,
        *,
        send: SendMessage,
    ) -> None:
        self._core = core
        self._journal = journal
        self._membership = membership
        self._voters = voters
        self._leading = leading
        self._links = links
        self._send = send
        self.learners: dict[str, Member] = {}
        """Learners by id: they get the log from this leader, but count in no majority."""

    # -- on the leader

    def check(self, kind: str, member: Member) -> None:
        """Raise an error if this membership change can't be proposed now.

        Raises:
            MembershipChangeRefusedError: This node is not the leader, or the change is not allowed
                now.

        """
        if not self._leading.is_open:
            raise MembershipChangeRefusedError("this node does not lead: ask the leader")
        if self._core.is_changing_membership:
            raise MembershipChangeRefusedError(CHANGE_IN_PROGRESS_MESSAGE)
        me, committed = self._voters.me.id, self._core.raftCommitIndex
        check_change(kind, member, self._membership.as_of(), me, self._journal[:], committed)

    def change(self, kind: str, member: Member) -> None:
        """Propose one change; it takes effect as soon as it is in the log.

        Raises:
            MembershipChangeRefusedError: This node is not the leader, or the change is not allowed
                now. Nothing was changed.

        """
        self.check(kind, member)
        self._core.change_membership(kind, member)

    def add_learner(self, member: Member) -> None:
        """Add a learner: a node that receives the log but is not a member yet.

        Raises:
            MembershipChangeRefusedError: The node is or was a member, a change is in flight, or
                this node is not the leader.

        """
        if member.id not in self.learners:
            if not self._leading.is_open:
                raise MembershipChangeRefusedError("this node does not lead: ask the leader")
            if self.is_changing:  # its invitation must list a committed membership
                raise MembershipChangeRefusedError(CHANGE_IN_PROGRESS_MESSAGE)
            # The learner may share its name with a member that leaves before it becomes a voter.
            check_new_member(member, self._membership.as_of(), is_name_free=True)
            self.learners[member.id] = member
            self._core.add_learner(member, is_linked=member.id in self._links)

    def drop_learner(self, peer: str) -> None:
        """Remove a learner, and stop replicating to it unless it has become a member."""
        member = self.learners.pop(peer, None)
        if member is not None and peer not in self._voters.members:
            self._leading.handle_disconnect(peer)
            self._core.drop_learner(member, is_linked=peer in self._links)

    def begin_transfer(self, to: str) -> None:
        """Start a leadership transfer to ``to``; no batches are accepted until it ends.

        Raises:
            MembershipChangeRefusedError: This node is not the leader, or ``to`` is not another
                member.

        """
        if not self._leading.is_open:
            raise MembershipChangeRefusedError("this node does not lead: ask the leader")
        if to not in self._voters.members:
            raise MembershipChangeRefusedError(f"{to} is not another member")
        self._leading.successor = self._voters.get_node(to)

    def end_transfer(self) -> None:
        """End a leadership transfer, and accept batches again if this node still leads."""
        self._leading.successor = None

    @property
    def is_serving_leader(self) -> bool:
        """Whether this node is the leader and is ready to serve requests."""
        return self._leading.is_open

    @property
    def is_changing(self) -> bool:
        """Whether a membership change has been proposed but not yet committed."""
        committed = self._core.raftCommitIndex
        return self._core.is_changing_membership or change_in_flight(self._journal[:], committed)

    def is_linked(self, peer: str) -> bool:
        return peer in self._links

    def reported_level(self, peer: str) -> int | None:
        """Return the feature level that a node reported on its last link; None if it had none."""
        return self._links.levels.get(peer)

    def is_change_in_effect(self, kind: str, member: Member) -> bool:
        """Return whether the committed membership reflects this change."""
        members = self._membership.as_of(self._core.raftCommitIndex).members
        if kind == "rem":
            return all(other.id != member.id for other in members)
        return member in members

    def has_caught_up(self, peer: str, behind_max: int) -> bool:
        """Return whether a linked node has acknowledged all but the last ``behind_max`` entries."""
        match = self._core.match_index(peer)
        return peer in self._links and 0 < match >= self._journal.last_index - behind_max

    # -- on every node

    @property
    def draining_peers(self) -> set[str]:
        """Ids of the connected members that report that they are draining."""
        return self._links.drained

    def set_draining(self, *, draining: bool) -> None:
        """Delay this node's campaigns while it is draining, so that another member leads."""
        self._leading.delay_campaigns(DRAINING_ELECTION_DELAY_S if draining else 0.0)

    @property
    def removed_ids(self) -> frozenset[str]:
        return self._voters.removed

    @property
    def members(self) -> tuple[Member, ...]:
        """The members of the latest membership, always including this node."""
        return (self._voters.me, *self._voters.members.values())

    def is_removed(self, peer: str) -> bool:
        """Return whether the removal of a member with this id is committed."""
        if peer not in self._voters.removed:
            return False
        return peer in self._membership.as_of(self._core.raftCommitIndex).removed

    def apply_latest_membership(self, *, is_leader: bool) -> None:
        """Adopt the latest membership, and drop the state of former members and learners."""
        before = self._voters.members
        self._voters.refresh()
        for peer in before.keys() - self._voters.members.keys():
            self._leading.forget(self._voters.get_node(peer))
        for peer in list(self.learners):
            if not is_leader or peer in self._voters.members:
                self.drop_learner(peer)

    def on_change_committed(self, index: int, change: MembershipChange) -> None:
        """Handle a committed membership change: notify a removed member, which must then stop.

        Raises:
            RemovedError: This node was removed.

        """
        if change.kind != "rem":
            return
        if change.member.id == self._voters.me.id:
            raise RemovedError(f"this node was removed from the cluster (log index {index})")
        self._send(change.member.id, {"type": "removed", "index": index})
