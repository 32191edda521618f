"""Bugs to plant in consensus: each patch disables one safeguard, without product changes."""

from contextlib import AbstractContextManager
from typing import Any

from gorilla.consensus.driver import EngineDriver
from gorilla.consensus.journal import Journal
from gorilla.consensus.journal.log import Log
from gorilla.consensus.journal.losses import DataLossDetector
from gorilla.consensus.journal.records import LogState
from gorilla.consensus.raft import follower, inbox, leader, safeguards
from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.leader import LeaderRole
from gorilla.consensus.raft.library import RaftCore
from gorilla.consensus.raft.outbox import Outbox
from gorilla.consensus.raft.reads import ReadIndexRounds
from gorilla.consensus.raft.safeguards import AckTracker, Append, Conflict, rewrite_append
from gorilla.consensus.snapshots.store import SnapshotWriter
from gorilla.service.ports import ReadPoint
from tests.support.sim.patching import both, replaced


def no_sync_before_promises() -> AbstractContextManager[None]:
    """Acknowledge and vote first, and sync the journal some iterations later."""

    def flush(self: Any) -> None:
        messages, self.messages = self.messages, []
        for peer, message in messages:
            self._wire.send(peer, message)
        self._wire.flush()
        self.turns = getattr(self, "turns", 0) + 1
        if self.turns % 8 == 0:
            original_sync(self._journal)

    original_sync = Journal.sync
    return both(replaced(Outbox, flush=flush), replaced(Journal, sync=lambda _: None))


def votes_after_a_loss() -> AbstractContextManager[None]:
    """Let a member vote, and count it, although its disk has lost what it had confirmed."""
    return both(
        replaced(DataLossDetector, is_missing_data=property(lambda _: False)),
        replaced(inbox, is_missing_data=lambda _: False),
    )


def acks_of_any_term() -> AbstractContextManager[None]:
    """Count acknowledgements of an earlier leadership, and beyond the log."""

    def validate_ack(self: Any, peer: str, ack: Any, last_index: int, sent: int) -> Any:
        return original(self, peer, ack | {"term": self.term}, max(last_index, 1 << 60), sent)

    original = AckTracker.validate_ack
    return replaced(AckTracker, validate_ack=validate_ack)


def truncate_on_redundant_append() -> AbstractContextManager[None]:
    """Let the library truncate every entry after a redundant append (H5)."""

    def rewrite(message: Any, log: Any, committed: int) -> Append | Conflict:
        plan = rewrite_append(message, log, committed)
        previous = message["prevLogIdx"]
        if isinstance(plan, Conflict) or previous is None or previous < log.first_index:
            return plan
        return Append(message, is_gap=plan.is_gap)

    return replaced(follower, rewrite_append=rewrite)


def ack_more_than_proved() -> AbstractContextManager[None]:
    """Acknowledge the whole log when a redundant append only proves a part of it."""

    def rewrite(message: Any, log: Any, committed: int) -> Append | Conflict:
        plan = rewrite_append(message, log, committed)
        return plan if isinstance(plan, Conflict) else Append(plan.message, is_gap=plan.is_gap)

    return replaced(follower, rewrite_append=rewrite)


def commit_more_than_proved() -> AbstractContextManager[None]:
    """Adopt the leader's commit index although the log's tail may differ from the leader's."""

    def rewrite(message: Any, log: Any, committed: int) -> Append | Conflict:
        plan = rewrite_append(message, log, committed)
        if isinstance(plan, Append):
            plan.message["commit_index"] = message["commit_index"]
        return plan

    return replaced(follower, rewrite_append=rewrite)


def commit_on_snapshot_message() -> AbstractContextManager[None]:
    """Commit whatever the log holds when a chunk of a snapshot arrives (H1)."""

    def heartbeat(message: Any) -> Any:
        return original(message) | {"commit_index": message["index"] + 10}

    original = safeguards.reduce_to_heartbeat
    return replaced(follower, reduce_to_heartbeat=heartbeat)


def vote_forgotten() -> AbstractContextManager[None]:
    """Come back from a restart without memory of the vote given (H9)."""
    return replaced(Journal, getVotedForNodeId=lambda _: None)


def vote_forgotten_at_rotation() -> AbstractContextManager[None]:
    """Leave the vote out of the state that a new journal segment starts with."""

    def log_state(self: Any) -> LogState:
        return original(self)._replace(vote=None)

    original = Log.log_state
    return replaced(Log, log_state=log_state)


def commit_index_beyond_proof() -> AbstractContextManager[None]:
    """Believe after a restart that all of the log is committed (H8)."""
    return replaced(Journal, getRaftCommitIndex=lambda self: max(1, self.last_index))


def journal_cleared_at_start() -> AbstractContextManager[None]:
    """Start from the snapshot alone, as the library does unless its log fits exactly (H2)."""

    def align_with_snapshot(self: Any, prev: Any, last: Any) -> None:
        self.clear()
        self.add(*prev)
        self.add(*last)

    return replaced(Journal, align_with_snapshot=align_with_snapshot)


def snapshot_not_synced() -> AbstractContextManager[None]:
    """Publish a snapshot that is not on disk yet."""

    def commit_file(self: Any) -> None:
        self._file.write(self._encoder.end())
        self._size = self._file.size()
        self._file.close()

    return replaced(SnapshotWriter, commit_file=commit_file)


def reads_without_majority() -> AbstractContextManager[None]:
    """Let a leader serve reads without confirming its leadership."""

    def close(self: Any, members: int, now_ms: Any) -> None:
        del members
        original(self, 1, now_ms)

    original = ReadIndexRounds.confirm_acked_rounds
    return replaced(ReadIndexRounds, confirm_acked_rounds=close)


def stale_reads() -> AbstractContextManager[None]:
    """Answer reads from the node's own state as it stands."""

    async def read_point(self: Any, deadline_s: float) -> ReadPoint:
        del deadline_s
        return ReadPoint(self.view().applied_index, 0)

    return replaced(EngineDriver, read_point=read_point)


def reset_ignored() -> AbstractContextManager[None]:
    """Never rewind a follower's next index, even if it reports missing entries (H51)."""

    def deliver_ack(self: Any, node: Any, ack: Any) -> None:
        original(self, node, ack | {"reset": False})

    original = RaftCore.deliver_ack
    return replaced(RaftCore, deliver_ack=deliver_ack)


def spared_for_good() -> AbstractContextManager[None]:
    """Never resume replication to a follower that was skipped for an entry."""
    return replaced(LeaderRole, _resume=lambda _: None)


def two_of_five_commit() -> AbstractContextManager[None]:
    """Let a follower commit with the leader alone, whatever the number of voters."""

    def announce_leader_sync(self: Any) -> None:
        with replaced(leader, is_majority=lambda *_: True):
            original(self)

    original = LeaderRole.announce_leader_sync
    return replaced(LeaderRole, announce_leader_sync=announce_leader_sync)


def read_misses_a_vouched_entry() -> AbstractContextManager[None]:
    """Read at the leader's commit index, although a follower may have acknowledged more."""

    def announce_leader_sync(self: Any) -> None:
        original(self)
        self._vouched = 0

    original = LeaderRole.announce_leader_sync
    return replaced(LeaderRole, announce_leader_sync=announce_leader_sync)


def vouched_before_the_sync() -> AbstractContextManager[None]:
    """Vouch for an entry that the leader has not synced."""

    def propose(self: Any, now: float) -> None:
        original(self, now)
        if self.may_vouch:
            self.announce_leader_sync()

    original = LeaderRole._propose
    return replaced(LeaderRole, _propose=propose)


def applied_before_the_sync() -> AbstractContextManager[None]:
    """Let a follower apply a vouched entry before its own sync."""

    def run_iteration(self: Any) -> bool:
        if not self._core.leads:
            self._apply_committed(self._core.now, has_housekeeping=False)
        return original(self)

    original = Engine.run_iteration
    return replaced(Engine, run_iteration=run_iteration)
