"""Failures of the commands of ``gorillad``: a clear message and an exit code, never a traceback."""

from enum import IntEnum


class Exit(IntEnum):
    DONE = 0
    FAILED = 1
    """The command was understood and could not be carried out."""
    USAGE = 2
    """The command line, the configuration or the machine must be changed first."""
    NO_DATABASE = 10
    """Of a drill: the database with the snapshots can't be used."""
    NO_SNAPSHOT = 11
    """Of a drill: there is no snapshot."""
    DAMAGED = 12
    """Of a drill: the snapshot is damaged."""
    LATER_RELEASE = 13
    """Of a drill: a later release stored the snapshot."""
    TOO_OLD = 14
    """Of a drill: the snapshot is older than it may be."""
    NOT_RESTORED = 15
    """Of a drill: the restored cluster does not work, or differs from the snapshot."""
    NO_ROOM = 16
    """Of a drill: this machine has too little room for a scratch cluster."""
    OVERDUE = 17
    """Of a drill: it took longer than it may."""
    STOPPED_ITSELF = 70
    """A node stopped rather than risk what it promised (EX_SOFTWARE)."""
    REMOVED = 71
    """A node was removed from its cluster. Starting it again with the same data is of no use."""


class CommandError(Exception):
    """A command can't continue; the message says why and what to do."""

    def __init__(self, message: str, code: Exit = Exit.FAILED) -> None:
        super().__init__(message)
        self.code = code
