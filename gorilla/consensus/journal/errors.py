"""Journal errors. Each of them stops the node, which can't run without its journal."""

from gorilla.consensus.remedies import SET_ASIDE_ADVICE


class JournalError(Exception):
    """Base class of journal errors."""


class CorruptJournalError(JournalError):
    """The journal on disk is damaged, so the node must not start from it.

    Attributes:
        file: Name of the file in the data directory.
        offset: Where in the file the damage starts (bytes).
        problem: What is wrong with it.
        remedy: What the operator should do.
    """

    def __init__(
        self, file: str, offset: int, problem: str, remedy: str = SET_ASIDE_ADVICE
    ) -> None:
        super().__init__(f"{file} at byte {offset}: {problem}. {remedy}.")
        self.file = file
        self.offset = offset
        self.problem = problem
        self.remedy = remedy


class JournalFailedError(JournalError):
    """A write or sync failed, so the journal can no longer guarantee durability.

    A failed sync is never retried: the operating system may have dropped the data and would report
    success the second time. The process stops, and recovery at the next start determines what is on
    disk.
    """


class JournalInvariantError(JournalError):
    """The requested change would violate a Raft invariant. Nothing was recorded."""
