"""Errors of the journal. Each one stops the node, which never continues without its journal."""

from gorilla.consensus.remedies import SET_ASIDE


class JournalError(Exception):
    """Base class of the errors of the journal."""


class CorruptJournalError(JournalError):
    """What is on disk is not what was written: the node must not start from it.

    Attributes:
        file: Name of the file in the data directory.
        offset: Where in the file the trouble starts (bytes).
        problem: What is wrong with it.
        remedy: What the operator should do.
    """

    def __init__(self, file: str, offset: int, problem: str, remedy: str = SET_ASIDE) -> None:
        super().__init__(f"{file} at byte {offset}: {problem}. {remedy}.")
        self.file = file
        self.offset = offset
        self.problem = problem
        self.remedy = remedy


class JournalFailedError(JournalError):
    """Writing failed once, so nothing about the journal can be promised from now on.

    A failed sync is never tried again: the operating system may have dropped the data and would
    report success the second time. The process stops; recovery at the next start finds out what
    is there.
    """


class JournalInvariantError(JournalError):
    """The caller asked for something that no correct Raft node does. Nothing was recorded."""
