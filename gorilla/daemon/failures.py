"""The exit codes of ``gorillad``, and the error that is reported without a traceback."""

from enum import IntEnum


class ExitCode(IntEnum):
    DONE = 0
    FAILED = 1
    """The command was valid, but failed."""
    USAGE = 2
    """The command line, the configuration or the machine must be changed first."""
    NO_DATABASE = 10
    """The restore drill can't use the database with the snapshots."""
    NO_SNAPSHOT = 11
    """The restore drill found no snapshot."""
    DAMAGED = 12
    """The restore drill found that the snapshot is damaged."""
    LATER_RELEASE = 13
    """The restore drill can't read the snapshot, because a later release stored it."""
    TOO_OLD = 14
    """The restore drill found that the snapshot is older than ``--max-age``."""
    NOT_RESTORED = 15
    """The cluster that the drill restored does not work, or differs from the snapshot."""
    NO_ROOM = 16
    """This machine lacks the disk space or the ports for the restore drill's scratch cluster."""
    OVERDUE = 17
    """The restore drill exceeded its ``--timeout``."""
    STOPPED_ITSELF = 70
    """The node stopped itself rather than risk violating a guarantee (EX_SOFTWARE)."""
    REMOVED = 71
    """The node was removed from its cluster; restarting it with the same data is pointless."""


class CommandError(Exception):
    """A command can't continue; the message says why and what to do."""

    def __init__(self, message: str, code: ExitCode = ExitCode.FAILED) -> None:
        super().__init__(message)
        self.code = code
