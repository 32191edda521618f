"""Bugs to plant in membership changes and rolling upgrades, without product changes."""

from contextlib import AbstractContextManager
from typing import Any

from gorilla.consensus.journal import records, recovery
from gorilla.consensus.raft import compaction, membership_changes
from gorilla.consensus.raft.leader import LeaderRole
from gorilla.consensus.raft.membership import (
    Membership,
    MembershipLog,
    Voters,
    apply_membership_changes,
    encode_members,
)
from gorilla.consensus.raft.membership_changes import MembershipManager
from gorilla.consensus.raft.reads import PendingReads
from gorilla.service.replication import upgrade
from gorilla.service.replication.replica import LockReplica
from tests.support.sim.patching import replaced


def changes_at_once() -> AbstractContextManager[None]:
    """Append a membership change while another one is uncommitted (H12)."""

    def check(kind: str, member: Any, membership: Any, me: str, entries: Any, _: int) -> None:
        original(kind, member, membership, me, entries, 1 << 60)

    original = membership_changes.check_change
    return replaced(membership_changes, check_change=check, change_in_flight=lambda *_: False)


def old_membership_after_restart() -> AbstractContextManager[None]:
    """After a restart, use the snapshot's membership and ignore the log's changes (H13)."""

    def init(self: Any, membership: Any, index: int, entries: Any) -> None:
        original_init(self, membership, index, entries)
        log = entries()
        self.started_at = log[-1][1] if log else 0

    def at(self: Any, until: int | None = None) -> Membership:
        if until is not None:
            return original_at(self, until)
        since = max(self.index, self.started_at)
        return apply_membership_changes(self._membership, self._entries(), since=since)

    original_init, original_at = MembershipLog.__init__, MembershipLog.as_of
    return replaced(MembershipLog, __init__=init, as_of=at)


def membership_of_snapshot_too_new() -> AbstractContextManager[None]:
    """Store the newest membership in a snapshot, not the one as of its last entry (H14)."""

    def rebase(self: Any, index: int) -> Membership:
        self._membership, self.index = self.as_of(), index
        return self._membership

    return replaced(MembershipLog, rebase=rebase)


def learner_counted() -> AbstractContextManager[None]:
    """Count a learner's acknowledgement as a voter's (H15)."""

    def process_ack(
        self: Any,
        peer: Any,
        ack: Any,
        now: float,
        *,
        counts_in_quorum: bool,
        has_lost_data: bool = False,
    ) -> Any:
        judged = original(
            self, peer, ack, now, counts_in_quorum=counts_in_quorum, has_lost_data=has_lost_data
        )
        if judged is not None and judged["success"] and not counts_in_quorum:
            matches = self._core._SyncObj__raftMatchIndex
            others = sorted(self._core.otherNodes, key=lambda node: (matches[node], node.id))
            for slowest in others[:1]:
                matches[slowest] = max(matches[slowest], judged["next_node_idx"] - 1)
        return judged

    original = LeaderRole.process_ack
    return replaced(LeaderRole, process_ack=process_ack)


def removed_forgotten_at_snapshot() -> AbstractContextManager[None]:
    """Leave removed members out of snapshots, so that their ids can join again."""
    return replaced(
        compaction, encode_membership=lambda membership: encode_members(membership.members)
    )


def removed_not_told() -> AbstractContextManager[None]:
    """Let a removed member go on as if nothing had happened (H15)."""
    return replaced(
        MembershipManager, on_change_committed=lambda *_: None, is_removed=lambda *_: False
    )


def newcomer_counts_itself() -> AbstractContextManager[None]:
    """Let a node vote, and ask for votes, before its log says that it is a member."""

    def refresh(self: Any) -> None:
        original(self)
        self.is_voter = True

    original = Voters.refresh
    return replaced(Voters, refresh=refresh)


def level_not_checked() -> AbstractContextManager[None]:
    """Write commands of a release that not all members run yet."""
    return replaced(LockReplica, _find_version_error=lambda *_: None)


def version_raised_too_early() -> AbstractContextManager[None]:
    """Raise the cluster version although a member does not support it."""
    return replaced(upgrade, _find_upgrade_blocker=lambda *_: None)


def reads_before_applied() -> AbstractContextManager[None]:
    """Serve a confirmed read before its read index is applied."""

    def resolve(self: Any, applied: int) -> None:
        del applied
        original(self, 1 << 60)

    original = PendingReads.complete_applied
    return replaced(PendingReads, complete_applied=resolve)


def torn_frames_taken() -> AbstractContextManager[None]:
    """Accept a journal frame without verifying its checksum (H23)."""

    def decode_frame(magic: bytes, data: bytes, offset: int, seed: int = 0) -> Any:
        del seed
        start = offset + records.FRAME_HEADER_STRUCT.size
        if start > len(data):
            return None
        found, sequence, length, _ = records.FRAME_HEADER_STRUCT.unpack_from(data, offset)
        if found != magic or length > len(data) - start:
            return None
        return records.Frame(sequence, data[start : start + length], start + length)

    return replaced(recovery, decode_frame=decode_frame)
