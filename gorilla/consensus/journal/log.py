"""The in-memory log: entries, term, vote and last known commit index, with their invariants.

The journal changes the log and records each change; recovery replays the records on an empty log.
Both use the same code, so a restart restores the same state.
"""

from typing import Final

from gorilla.consensus.journal.errors import JournalInvariantError
from gorilla.consensus.journal.records import (
    Append,
    Close,
    Compact,
    JournalEntry,
    LogState,
    Record,
    Reset,
    SetCommit,
    SetTerm,
    Truncate,
)


class EntryList(list[JournalEntry]):
    """The list of log entries that PySyncObj reads; a subclass, so that methods can be attached."""


class Log:
    """The Raft log in memory: entries with consecutive indexes, and the term and vote.

    When replay starts at a segment whose predecessors were removed, the log starts with a gap: the
    entries from ``first_index`` to ``missing_to`` existed but can't be read. They must all be
    compacted away by the end of the replay; otherwise a required segment is missing.
    """

    def __init__(self) -> None:
        self.entries: Final = EntryList()
        self.first_index = 0
        self.last_index = 0
        """Index of the last entry, or 0 if the log is empty."""
        self.last_term = 0
        """Term of the last entry; 0 when there is none."""
        self.missing_to = 0
        self.term = 0
        self.vote: str | None = None
        self.commit = 0
        self.bytes_in_memory = 0

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry with this index; None when there is none."""
        if self.entries and self.first_index <= index <= self.last_index:
            return self.entries[index - self.first_index][2]
        return None

    def has_consecutive_entries(self, prev: JournalEntry, last: JournalEntry) -> bool:
        """Return whether the log contains these two consecutive entries, by index and term."""
        return [entry[1:] for entry in self._entry_pair_at(prev[1])] == [prev[1:], last[1:]]

    def find_snapshot_mismatch(
        self, snapshot: tuple[JournalEntry, JournalEntry] | None
    ) -> str | None:
        """Return why the log doesn't match a snapshot with these last two entries, or None.

        Without a snapshot the log must start at entry 1; otherwise it must overlap the snapshot.
        """
        if snapshot is None:
            problem = self.first_index > 1 and f"it starts at entry {self.first_index}"
            against = "there is no snapshot"
        else:
            prev, last = snapshot
            against = f"the snapshot ends with entry {last[1]}"
            if self.first_index > prev[1]:
                problem = f"it starts at entry {self.first_index}"
            else:
                clash = self.has_consecutive_entries(prev, last) and self._entry_pair_at(
                    prev[1]
                ) != [prev, last]
                problem = clash and f"its entry {prev[1]} or {last[1]} differs"
        return f"the log does not match the snapshot: {problem}, {against}" if problem else None

    def _entry_pair_at(self, index: int) -> list[JournalEntry]:
        position = index - self.first_index
        return self.entries[position : position + 2] if position >= 0 else []

    def log_state(self) -> LogState:
        """Return the log's bounds, term, vote and commit index, for the next segment's header."""
        return LogState(self.first_index, self.last_index, self.term, self.vote, self.commit)

    def restart(self, log_state: LogState) -> None:
        """Reset the log to the state in a segment's header, without the earlier entries."""
        self.reset()
        self.first_index, self.missing_to = log_state.first, log_state.last
        self.last_index = log_state.last
        self.term, self.vote, self.commit = log_state.term, log_state.vote, log_state.commit

    def add(self, command: bytes, index: int, term: int) -> None:
        """Append an entry; an empty log accepts any index."""
        entries = self.entries
        if entries:
            last, last_term = self.last_index, self.last_term
            if index != last + 1 or term < last_term:
                raise JournalInvariantError(
                    f"entry {index} of term {term} can't follow entry {last} of term {last_term}"
                )
        elif self.missing_to:
            if index != self.missing_to + 1:
                raise JournalInvariantError(f"entry {index} can't follow {self.missing_to}")
        else:
            self.first_index = index
        entries.append((command, index, term))
        self.last_index, self.last_term = index, term
        self.bytes_in_memory += len(command)

    def truncate(self, first: int) -> None:
        """Drop the entries from index ``first`` on; the first entry of the log always stays."""
        if not self.first_index < first <= self.last_index:
            raise JournalInvariantError(
                f"can't drop the entries from {first} on: "
                f"the log is {self.first_index}..{self.last_index}"
            )
        entries = self.entries
        keep = max(0, first - entries[0][1]) if entries else 0
        self.bytes_in_memory -= sum(len(command) for command, _, _ in entries[keep:])
        del entries[keep:]
        if not entries:
            self.missing_to = first - 1
        self.last_index, self.last_term = first - 1, entries[-1][2] if entries else 0
        self.commit = min(self.commit, first - 1)

    def compact(self, first: int) -> None:
        """Drop the entries below index ``first``; the last entry of the log always stays."""
        if not self.first_index < first <= self.last_index:
            raise JournalInvariantError(
                f"can't forget the entries below {first}: "
                f"the log is {self.first_index}..{self.last_index}"
            )
        self.first_index = first
        if self.missing_to >= first:
            return
        self.missing_to = 0
        entries = self.entries
        count = first - entries[0][1]
        self.bytes_in_memory -= sum(len(command) for command, _, _ in entries[:count])
        del entries[:count]

    def reset(self) -> None:
        """Drop all entries and reset the commit index; keep the term and vote."""
        del self.entries[:]
        self.last_index = self.last_term = 0
        self.first_index = self.missing_to = self.commit = self.bytes_in_memory = 0

    def set_term(self, term: int, vote: str | None) -> bool:
        """Set the term and vote; return whether either changed."""
        if term < self.term:
            raise JournalInvariantError(f"the term can't go back from {self.term} to {term}")
        if term == self.term and self.vote is not None and vote != self.vote:
            raise JournalInvariantError(
                f"a vote for {vote} in term {term}, after one for {self.vote}"
            )
        changed = (term, vote) != (self.term, self.vote)
        self.term, self.vote = term, vote
        return changed

    def set_commit(self, index: int) -> None:
        """Set the last known commit index, capped at the last index of the log.

        Without the cap, entries appended later would look committed after a restart.
        """
        self.commit = min(self.last_index, index)

    def replay(self, record: Record) -> None:
        """Apply a journal record to the log during recovery."""
        match record:
            case Append(command, index, term):
                self.add(command, index, term)
            case Truncate(first):
                self.truncate(first)
            case SetTerm(term, vote):
                self.set_term(term, vote)
            case SetCommit(index):
                self.set_commit(index)
            case Reset():
                self.reset()
            case Compact(first):
                self.compact(first)
            case Close():
                raise JournalInvariantError("a closing record among others")
