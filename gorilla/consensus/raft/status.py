"""The status of a node: role, leader, progress of the members."""

from collections.abc import Callable, Mapping, Sequence

from gorilla.consensus.codec import MemberNode
from gorilla.consensus.journal import Journal
from gorilla.consensus.journal.losses import is_lossy
from gorilla.consensus.raft.compaction import Compactor
from gorilla.consensus.raft.election import Election
from gorilla.consensus.raft.follower import FollowerSide
from gorilla.consensus.raft.leader import LeaderSide
from gorilla.consensus.raft.library import RaftCore
from gorilla.service.ports import ConsensusView, Member, MemberProgress, Role


class Links:
    """The connected members: when each was last heard, its software, whether it is drained."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Measure by ``clock`` (seconds), in which pauses of this node count."""
        self._clock = clock
        self._heard: dict[str, float] = {}
        self.versions: dict[str, str] = {}
        self.levels: dict[str, int] = {}
        self.drained: set[str] = set()
        """Members that report that an operator drained them."""

    def up(self, peer: str, version: str | None, level: int) -> None:
        """Note a new connection, with the peer's version and feature level."""
        self._heard[peer] = self._clock()
        self.levels[peer] = level
        if version is not None:
            self.versions[peer] = version

    def down(self, peer: str) -> None:
        """Note a broken connection."""
        self._heard.pop(peer, None)
        self.drained.discard(peer)

    def touch(self, peer: str) -> None:
        """Note a message."""
        if peer in self._heard:
            self._heard[peer] = self._clock()

    def heard_s(self, peer: str) -> float | None:
        """Return how long ago (seconds) ``peer`` was heard, None when it isn't connected."""
        heard = self._heard.get(peer)
        return None if heard is None else self._clock() - heard

    def __contains__(self, peer: object) -> bool:
        """Return whether ``peer`` is connected."""
        return peer in self._heard


class NodeReader:
    """Reads the parts of an engine; changes nothing."""

    def __init__(
        self,
        *,
        cluster_id: str,
        core: RaftCore,
        journal: Journal,
        election: Election,
        leading: LeaderSide,
        following: FollowerSide,
        compactor: Compactor,
        links: Links,
    ) -> None:
        """Read from these parts."""
        self._cluster_id = cluster_id
        self._core = core
        self._journal = journal
        self._election = election
        self._leading = leading
        self._following = following
        self._compactor = compactor
        self._links = links

    def role(self) -> Role:
        """Return the node's role in its term."""
        if self._core.leads:
            return Role.LEADER
        return Role.CANDIDATE if self._core.is_candidate else Role.FOLLOWER

    def known_leader(self, me: str, now: float, peers: Sequence[str]) -> str | None:
        """Return the id of a leader believed to have its majority, None if there is none."""
        if self._core.leads:
            serves = self._leading.is_open and self._election.has_quorum(now, peers)
            return me if serves else None
        return self._core.leader_id if self._election.leader_alive(now, peers) else None

    def view(
        self,
        me: Member,
        roster: Mapping[str, Member],
        node_of: Callable[[str], MemberNode],
        now: float,
    ) -> ConsensusView:
        """Return the complete status of the node."""
        core = self._core
        leader = self.known_leader(me.id, now, list(roster))
        return ConsensusView(
            cluster_id=self._cluster_id,
            me=me,
            role=self.role(),
            term=core.raftCurrentTerm,
            leader=None if leader is None else me if leader == me.id else node_of(leader).member,
            commit_index=core.raftCommitIndex,
            applied_index=core.raftLastApplied,
            last_index=self._journal.last_index,
            snapshot_index=self._compactor.snapshot_index,
            caught_up=self._leading.is_open or self._following.caught_up,
            progress=tuple(map(self._progress, roster.values())),
            disk_losses=self._journal.frames.losses.count,
            relearning=self._journal.frames.is_lossy,
        )

    def _progress(self, member: Member) -> MemberProgress:
        core, ledger, frames = self._core, self._leading.ledger, self._journal.frames
        match = (core.match_index(member.id) or ledger.match(member.id)) if core.leads else None
        return MemberProgress(
            member=member,
            connected=member.id in self._links,
            match_index=match,
            heard_s=self._links.heard_s(member.id),
            version=self._links.versions.get(member.id),
            level=self._links.levels.get(member.id),
            draining=member.id in self._links.drained,
            disk_losses=frames.losses_of(member.id),
            relearning=is_lossy(frames.life_of(member.id)),
        )
