"""The cluster's membership (Raft's configuration) as of any log index.

A node always uses the newest configuration that its log holds, committed or not (Ongaro, Raft
dissertation 4.1), also right after a restart (H13); a snapshot carries the one as of its last
index (H14).
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from gorilla.consensus.codec import LogEntry, MemberNode, decode_membership_change
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.raft.library import FailStopError
from gorilla.service.ports import Member

REMOVED_IDS_MAX: Final = 256
"""Number of most recently removed member ids that are remembered and barred from rejoining."""


class Membership(msgspec.Struct, frozen=True):
    """The members, in order of member id, and the ids of removed members."""

    members: tuple[Member, ...]
    removed: tuple[str, ...] = ()
    """Ids of removed members, the oldest removal first."""

    @staticmethod
    def from_members(members: Iterable[Member]) -> "Membership":
        """Create a membership with these members and no removed ids."""
        return Membership(_sorted(members))

    def with_change(self, kind: str, member: Member) -> "Membership":
        """Return the membership that results from one ``add``, ``rem`` or ``set`` change."""
        rest = tuple(other for other in self.members if other.id != member.id)
        if kind == "rem":
            earlier = tuple(other for other in self.removed if other != member.id)
            return Membership(rest, (*earlier, member.id)[-REMOVED_IDS_MAX:])
        if kind == "set" and len(rest) == len(self.members):
            return self
        return Membership(_sorted((*rest, member)), self.removed)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[Member, ...] | Membership)


def encode_members(members: Sequence[Member]) -> bytes:
    """Encode a list of members for a snapshot, sorted by id."""
    return _encoder.encode(_sorted(members))


def encode_membership(membership: Membership) -> bytes:
    """Encode a membership for a snapshot, as a plain member list if no member was removed."""
    return _encoder.encode(membership) if membership.removed else encode_members(membership.members)


def decode_membership(data: bytes) -> Membership:
    """Decode the output of :func:`encode_membership` or :func:`encode_members`.

    Raises:
        msgspec.MsgspecError: ``data`` is not an encoded membership.

    """
    decoded = _decoder.decode(data)
    return decoded if isinstance(decoded, Membership) else Membership(decoded)


def _sorted(members: Iterable[Member]) -> tuple[Member, ...]:
    return tuple(sorted(members, key=lambda member: member.id))


def apply_membership_changes(
    membership: Membership, entries: Iterable[LogEntry], *, since: int, until: int | None = None
) -> Membership:
    """Return the membership that results from the changes in ``entries``.

    Args:
        membership: The membership as of index ``since``.
        entries: Log entries, in order.
        since: Changes up to this index are in ``membership`` already.
        until: Ignore changes after this index; None includes all changes, committed or not.

    """
    for command, index, _ in entries:
        if index <= since or (until is not None and index > until):
            continue
        change = decode_membership_change(command)
        if change is not None:
            membership = membership.with_change(change.kind, change.member)
    return membership


class MembershipLog:
    """One node's membership history: a base membership at some index, plus the log's changes.

    The base moves forward with each snapshot, because the log drops the entries that the snapshot
    covers.
    """

    def __init__(
        self, membership: Membership, index: int, entries: Callable[[], Sequence[LogEntry]]
    ) -> None:
        self._membership = membership
        self._entries = entries
        self.index = index
        self.version = 0
        """Incremented whenever the latest membership may have changed."""

    def as_of(self, until: int | None = None) -> Membership:
        """Return the membership as of index ``until``, or the latest membership if it is None."""
        return apply_membership_changes(
            self._membership, self._entries(), since=self.index, until=until
        )

    def mark_changed(self) -> None:
        """Record that a membership change was appended to the log or truncated from it."""
        self.version += 1

    def rebase(self, index: int) -> Membership:
        """Make the membership at a new snapshot's ``index`` the history's base, and return it."""
        self._membership, self.index = self.as_of(index), index
        return self._membership

    def replace(self, membership: Membership, index: int) -> None:
        """Make the membership of an installed snapshot the base of the history."""
        self._membership, self.index = membership, index
        self.mark_changed()


CHANGE_IN_PROGRESS_MESSAGE: Final = (
    "another membership change is in progress: wait until it is finished"
)


class MembershipChangeRefusedError(Exception):
    """A membership change must not be made now; the message says why and what to do."""


class RemovedError(FailStopError):
    """This node is no longer a member of the cluster."""


def check_change(
    kind: str,
    member: Member,
    membership: Membership,
    me: str,
    entries: Iterable[LogEntry],
    committed: int,
) -> None:
    """Refuse a membership change that Raft's one-at-a-time rule does not allow (H12).

    Args:
        kind: ``add``, ``rem`` or ``set``.
        member: The member to change; a removed id is never used again.
        membership: The latest membership.
        me: Id of this node, which leads and has applied an entry of its own term.
        entries: The log.
        committed: Commit index.

    Raises:
        MembershipChangeRefusedError: The change must wait, or be made in another way.

    """
    if change_in_flight(entries, committed):
        raise MembershipChangeRefusedError(CHANGE_IN_PROGRESS_MESSAGE)
    if kind == "add":
        check_new_member(member, membership)
    elif member.id not in {other.id for other in membership.members}:
        raise MembershipChangeRefusedError(f"{member.name} is not a member")
    if kind == "rem" and member.id == me:
        raise MembershipChangeRefusedError(
            "the leader can't remove itself: hand leadership over first"
        )


def check_new_member(member: Member, membership: Membership, *, is_name_free: bool = False) -> None:
    """Refuse a new member whose id or name is taken, or whose id was removed.

    Args:
        member: The new member.
        membership: The latest membership.
        is_name_free: Allow a name that is in use, because its current member will leave first.

    Raises:
        MembershipChangeRefusedError: The id belongs or belonged to a member, or the name belongs to
            one.

    """
    if member.id in membership.removed:
        raise MembershipChangeRefusedError(
            f"{member.id} was removed for good: give the node an empty data directory"
        )
    taken = (
        other for other in membership.members if member.name == other.name and not is_name_free
    )
    if any(member.id == other.id for other in membership.members) or any(taken):
        raise MembershipChangeRefusedError(f"{member.name} is already a member")


def change_in_flight(entries: Iterable[LogEntry], committed: int) -> bool:
    """Return whether a membership change is uncommitted: no other may be proposed then (H12)."""
    return any(
        index > committed and decode_membership_change(command) is not None
        for command, index, _ in entries
    )


log = logging.getLogger("gorilla.consensus.voters")

_UNRECOVERABLE_CLUSTER_SIZE_MAX: Final = 2
"""Largest cluster size at which a member's lost data can't be recovered from the others."""


class Voters:
    """The other voters in the latest membership, and whether this node is a voter."""

    def __init__(
        self,
        membership: MembershipLog,
        me: str,
        joining: Member | None,
        committed: int,
        frames: DataLossDetector | None = None,
    ) -> None:
        """Load the voters from the membership history.

        Args:
            membership: This node's membership history.
            me: This node's member id.
            joining: This node's member record if it was invited and may not be in the log yet.
            committed: Commit index.
            frames: Reports whether this node's disk has lost data.

        Raises:
            RemovedError: This node was removed, or never was a member.

        """
        self._id = me
        self.frames = frames or DataLossDetector(node=me)
        self._membership = membership
        self._is_missing_data = False
        self._me = (
            _find_member(membership.as_of(), me)
            or _find_member(membership.as_of(committed), me)
            or joining
        )
        self.refresh()
        if self._me is None or me in membership.as_of(committed).removed:
            raise RemovedError(f"member {me} is not in the cluster's membership: it was removed")

    def refresh(self) -> None:
        """Reload the voters from the latest membership."""
        newest = self._membership.as_of()
        mine = _find_member(newest, self._id)
        was_lossy, self._is_missing_data = self._is_missing_data, self.frames.is_missing_data
        if (
            self._is_missing_data
            and not was_lossy
            and mine
            and len(newest.members) <= _UNRECOVERABLE_CLUSTER_SIZE_MAX
        ):
            # Based on the surviving log, which may lack members that joined later.
            log.error(
                "too few other members are left to recover what this disk lost: if the cluster "
                "stays without a leader, restore a snapshot (docs/operations/disk-trouble.md)"
            )
        self.is_voter = mine is not None and not self._is_missing_data
        """Whether this node is a member according to its own log and has lost no synced data.
        Otherwise it does not campaign: it is joining, being removed, or recovering from data
        loss."""
        self._me = mine or self._me
        others = [member for member in newest.members if member.id != self._id]
        self.members = {member.id: member for member in others}
        self.ids = sorted(self.members)
        self.removed = frozenset(newest.removed)
        self._nodes = {member.id: MemberNode(member) for member in others}
        self.frames.retain_members(self.ids)
        self._version = self._membership.version

    @property
    def me(self) -> Member:
        """This node's member record, from the latest membership that includes it."""
        assert self._me is not None
        return self._me

    @property
    def is_stale(self) -> bool:
        """Whether the membership or the data loss state may have changed since the last refresh."""
        return (
            self._version != self._membership.version
            or self._is_missing_data is not self.frames.is_missing_data
        )

    def get_node(self, peer: str) -> MemberNode:
        """Return PySyncObj's node for a peer; a non-voter gets a node without addresses."""
        if peer in self._nodes:
            return self._nodes[peer]
        return MemberNode(Member(id=peer, name=peer, peer="", http=""))


def _find_member(membership: Membership, me: str) -> Member | None:
    return next((member for member in membership.members if member.id == me), None)
