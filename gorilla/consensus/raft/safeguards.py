"""Pure functions and classes that check or rewrite peer messages before PySyncObj sees them.

The core of PySyncObj's Raft is sound (voting, the commit rule, replication); these safeguards
correct its edge cases. The simulation disables each safeguard in turn, and must then find the
violation that it prevents. Hazard numbers refer to HAZARDS.md.
"""

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from gorilla.consensus.codec import LogEntry
from gorilla.consensus.ports import Message

Ack = Message


class LogView(Protocol):
    """The part of the journal that the safeguards read."""

    @property
    def first_index(self) -> int:
        """Index of the first entry that has not been compacted away."""
        ...

    @property
    def last_index(self) -> int: ...

    @property
    def last_term(self) -> int: ...

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``, or None if the log doesn't hold it."""
        ...


class Append(msgspec.Struct, frozen=True):
    """An append to pass to PySyncObj, and a cap on the index that the reply may acknowledge."""

    message: Message
    ack_cap: int | None = None
    """Upper limit for the next index in the acknowledgement; None for no limit."""
    is_gap: bool = False
    """Whether entries are missing between this node's log and the append. The rejection then gives
    the end of the log, and is sent unchanged."""


class Conflict(msgspec.Struct, frozen=True):
    """The result for an append that contradicts a locally committed entry. The node must stop."""

    index: int


_NO_ENTRIES: Final[Sequence[LogEntry]] = ()


def rewrite_append(message: Message, log: LogView, committed: int) -> Append | Conflict:
    """Strip known entries from an append, so that PySyncObj never drops matching entries (H5).

    PySyncObj truncates after ``prevLogIdx`` whenever its log is longer. Entries that are already
    there are taken out of the message; an append that holds nothing new becomes an empty one at
    the end of the log, whose acknowledgement and commit index are capped to what it proves.

    Args:
        message: ``append_entries`` with ``prevLogIdx``.
        log: This node's log.
        committed: Largest index known to be committed or applied here.

    """
    previous, entries = message["prevLogIdx"], message["entries"]
    if previous == log.last_index and message["prevLogTerm"] == log.last_term:
        return Append(message)  # it continues the log: all of it is new
    if previous is None or previous > log.last_index:
        return Append(message, is_gap=True)
    if previous < log.first_index:
        # Everything up to our first entry is in a snapshot, so it is committed and equal.
        skipped = log.first_index - previous
        if len(entries) <= skipped:
            return _build_empty_append(message, log, committed)
        entries, previous = entries[skipped:], log.first_index
    elif log.term_at(previous) != message["prevLogTerm"]:
        return Conflict(previous) if previous <= committed else Append(message)
    return _strip_matching_entries(message, log, committed, (previous, entries))


def _strip_matching_entries(
    message: Message, log: LogView, committed: int, rest: tuple[int, Sequence[LogEntry]]
) -> Append | Conflict:
    previous, entries = rest
    end = previous + len(entries)
    same = 0
    for _, index, term in entries:
        if index > log.last_index or log.term_at(index) != term:
            break
        same += 1
    if same == len(entries) and end < log.last_index:
        return _build_empty_append(message, log, end)
    if same < len(entries) and entries[same][1] <= committed:
        return Conflict(entries[same][1])
    at = previous + same
    return Append(
        message
        | {
            "prevLogIdx": at,
            "prevLogTerm": log.term_at(at),
            "entries": list(entries[same:]),
            "commit_index": min(message["commit_index"], end),
        }
    )


def _build_empty_append(message: Message, log: LogView, matched: int) -> Append:
    """Make an empty append at the end of the log; ``matched`` is the last index known to match."""
    return Append(
        message
        | {
            "prevLogIdx": log.last_index,
            "prevLogTerm": log.last_term,
            "entries": list(_NO_ENTRIES),
            "commit_index": min(message["commit_index"], matched),
        },
        ack_cap=matched + 1,
    )


def reduce_to_heartbeat(message: Message) -> Message:
    """Reduce a leader's message to a heartbeat that only resets the election timer (H1).

    An append without ``prevLogIdx`` makes PySyncObj adopt the commit index without a check of the
    log; with commit index 0 it adopts nothing.
    """
    return {
        "type": "append_entries",
        "term": message["term"],
        "commit_index": 0,
        "serialized": None,
    }


def find_conflict_start(log: LogView, next_index: int, committed: int) -> int:
    """Return the first index of a conflicting term, so that one round trip skips the term (H27)."""
    term = log.term_at(next_index)
    if term is None:
        return next_index
    index = next_index
    while index > committed + 1 and log.term_at(index - 1) == term:
        index -= 1
    return index


class AckTracker:
    """Tracks and validates the followers' acknowledgements in the leader's term (H6, H16, H27)."""

    def __init__(self) -> None:
        self.term = 0
        self._match: dict[str, int] = {}
        self._rewound_at: dict[str, int] = {}
        self._refused: set[str] = set()
        """Followers that rejected the append that directly follows their last acknowledged
        entry."""

    def begin_term(self, term: int) -> None:
        """Start tracking ``term``, discarding the acknowledgements of any earlier term."""
        if term != self.term:
            self.term = term
            self._match.clear()
            self._rewound_at.clear()
            self._refused.clear()

    def match_index(self, peer: str) -> int:
        """Return the largest index that ``peer`` acknowledged in this term."""
        return self._match.get(peer, 0)

    def forget(self, peer: str) -> None:
        """Discard the acknowledgements of ``peer``, because it has lost acknowledged entries."""
        self._match.pop(peer, None)
        self._rewound_at.pop(peer, None)
        self._refused.discard(peer)

    def validate_ack(self, peer: str, ack: Ack, last_index: int, sent: int) -> Ack | None:
        """Validate an acknowledgement; return the message for PySyncObj, or None to drop it.

        Args:
            peer: Id of the sender.
            ack: ``next_node_idx`` with ``term`` and ``echo`` (number of the append it answers).
            last_index: The last index of this leader's log.
            sent: Number of the newest append that was sent.

        """
        if ack["term"] != self.term or ack["next_node_idx"] > last_index + 1:
            return None
        match = self._match.get(peer, 0)
        if ack["success"]:
            if ack["next_node_idx"] > match:
                self._match[peer] = ack["next_node_idx"] - 1
            if self._refused:
                self._refused.discard(peer)
        elif ack["reset"]:
            if ack["echo"] <= self._rewound_at.get(peer, 0):
                return ack | {"reset": False}
            self._rewound_at[peer] = sent
            if ack["next_node_idx"] > match:
                return ack
            if peer in self._refused:
                self.forget(peer)  # second rejection: it has lost acknowledged entries
                return ack
            # The follower skipped back a whole term, but still has what it acknowledged in this
            # one.
            self._refused.add(peer)
            return ack | {"next_node_idx": match + 1}
        return ack


class VoteCounter:
    """Counts one vote per member and term (H49)."""

    def __init__(self) -> None:
        self._term = 0
        self._voters: set[str] = set()

    def record_vote(self, peer: str, term: int) -> bool:
        """Record a vote; return False if it is a duplicate or from an earlier term."""
        if term > self._term:
            self._term, self._voters = term, set()
        if term < self._term or peer in self._voters:
            return False
        self._voters.add(peer)
        return True


def is_up_to_date(log: LogView, last_term: int, last_index: int) -> bool:
    """Return whether a candidate's log is at least as complete as ours (Raft 5.4.1)."""
    return (last_term, last_index) >= (log.last_term, log.last_index)


def build_term_update(term: int) -> Message:
    """Make a message that moves PySyncObj to a later term without granting a vote (H33)."""
    return {"type": "request_vote", "term": term, "last_log_index": 0, "last_log_term": -1}


def is_majority(count: int, members: int) -> bool:
    """Return whether ``count`` of ``members`` is more than half."""
    return 2 * count > members
