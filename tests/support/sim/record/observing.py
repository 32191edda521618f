"""Records a global view of the cluster during a run, for the checkers."""

from typing import Any

from gorilla.consensus.codec import decode_membership_change
from tests.support.sim.machine.scheduler import Scheduler
from tests.support.sim.nodes.node import MatchPoint, SimNode
from tests.support.sim.record.history import (
    AckCounted,
    Committed,
    History,
    MembershipChanged,
    SentChange,
    Vouched,
)
from tests.support.sim.record.votes import VoteCast

CHECKED_ENTRIES_MAX = 50
"""How many of the latest applied entries are looked up in a new leader's log."""


class Observer:
    """Records votes, commits and membership changes, with access to all nodes' logs."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.history = History()
        self.nodes: dict[str, SimNode] = {}
        """The members, and the nodes that are joining."""
        self.retired: list[SimNode] = []
        """The nodes that are gone for good: removed, or their disks lost."""
        self.applied: dict[int, int] = {}
        """By index, the term of everything that was applied anywhere."""
        self._committed_in: dict[int, int] = {}
        """By index, the term of the node that applied it first: it was committed by then."""
        self.happened: dict[str, int] = {}
        """The run's counters, by name."""
        self.newest_applied = 0
        """The highest index that any node has applied."""
        self._vouched_by: dict[tuple[int, int], tuple[str, ...]] = {}
        """By index and term, the leader's voters when it vouched for the entry."""
        self._sizes: dict[int, int] = {}
        self._counted: dict[tuple[str, str], MatchPoint] = {}

    def happens(self, what: str, times: int = 1) -> None:
        """Add ``times`` to the run's counter of this name."""
        if times:
            self.happened[what] = self.happened.get(what, 0) + times

    def says(self, node: str, peer: str, message: dict[str, Any]) -> None:
        """Record the vote, the vouched entry or the membership changes in a node's message."""
        candidate = {"response_vote": peer, "request_vote": node}.get(message["type"])
        if candidate is not None:
            vote = VoteCast(self.scheduler.now, node, message["term"], candidate)
            self.history.votes.append(vote)
        if "vouched" in message:
            self.happens("shortcut: an entry is vouched for")
            journal = self.nodes[node].journal
            assert journal is not None
            self.nodes[node].look_at_membership()
            self._vouched_by[message["prevLogIdx"], message["term"]] = self.nodes[node].voters
            self.history.vouched.append(
                Vouched(self.scheduler.now, node, message["prevLogIdx"], journal.durable_index)
            )
        for command, index, term in message.get("entries", ()):
            process = self.nodes[node].process if node in self.nodes else None
            if (
                process is not None
                and term == message["term"]
                and decode_membership_change(command)
            ):
                committed = process.engine._core.raftCommitIndex
                self.history.sent_changes.append(SentChange(node, term, index, committed))

    def counts(self, node: SimNode, peer: str, claim: MatchPoint) -> None:
        """Record whether a follower has the entry that its leader counts as acknowledged."""
        follower = self.nodes.get(peer)
        known = self._counted.get((node.id, peer))
        if follower is None or known == claim or follower.is_beyond(claim.term):
            return
        self._counted[node.id, peer] = claim
        is_there = follower.had(claim.index, claim.entry_term)
        self.history.counted.append(
            AckCounted(self.scheduler.now, node.id, peer, claim.term, claim.index, is_there)
        )

    def applies(self, node: SimNode, index: int, term: int) -> None:
        """Record which nodes have synced an entry when it is first applied."""
        if index <= self.newest_applied:
            return
        self.newest_applied = index
        self.applied[index] = term
        self._committed_in[index] = term if node.journal is None else node.journal.getCurrentTerm()
        nodes = [*self.nodes.values(), *self.retired]
        for one in nodes:
            one.look_at_membership()
        holders = [one for one in nodes if one.had(index, term)]
        memberships = {one.voters: None for one in holders}
        if node.process is not None and len(node.process.membership_at(index).members) == 1:
            # A sole voter can commit an entry, add a second voter and apply in one iteration.
            memberships[(node.id,)] = None
        if (voters := self._vouched_by.get((index, term))) is not None:
            # The leader may have added a voter since, in an entry that follows this one.
            memberships[voters] = None
        self.history.commits.append(
            Committed(
                at=self.scheduler.now,
                node=node.id,
                index=index,
                term=term,
                holders=tuple(one.id for one in holders if one.has_synced(index)),
                memberships=tuple(memberships),
            )
        )

    def commits_change(self, changed: MembershipChanged) -> None:
        """Record a membership change that a node applies."""
        self.history.changes.append(changed)
        process = self.nodes[changed.node].process
        if process is not None and changed.index not in self._sizes:
            self._sizes[changed.index] = size = len(process.membership_at(changed.index).members)
            self.happens(f"members then: {size}")

    def missing_committed_entries(self, node: SimNode, term: int) -> tuple[int, ...]:
        """Return the recent indices committed in earlier terms that a new leader lacks.

        An entry may be older than the term that commits it. A candidate that won its votes before
        that term, and counts them late, need not have the entry.
        """
        newest = list(self._committed_in.items())[-CHECKED_ENTRIES_MAX:]
        wanted = [index for index, committed_in in newest if committed_in < term]
        return tuple(index for index in wanted if not node.holds(index, self.applied[index]))

    def members(self) -> list[str]:
        """Return the ids of all nodes whose removal is not committed."""
        removed = self.removed()
        return [one for one in self.nodes if one not in removed]

    def removed(self) -> list[str]:
        """Return the ids of those whose removal is committed."""
        return [change.member for change in self.history.changes if change.kind == "rem"]

    def orphaned_nodes(self) -> list[str]:
        """Return the removed nodes that know no current member, so can't learn of their removal."""
        removed = self.removed()
        return [
            one.id
            for one in self.nodes.values()
            if one.id in removed and one.is_up and not any(map(one.dials, self.members()))
        ]
