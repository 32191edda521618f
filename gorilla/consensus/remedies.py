"""Advice to operators for a member that can't continue with its data directory."""

import errno
import os
from typing import Final

REPLACE_MEMBER_ADVICE: Final = (
    "the other members continue without it: start the node with an empty directory and add it in "
    "place of the lost member (docs/operations/membership.md)"
)
"""Advice for a member whose data directory is lost."""

NEWER_RELEASE_ADVICE: Final = "Start the version of Gorilla that wrote it, or a later one"
"""Advice for a file whose format this release does not support."""

SET_ASIDE_ADVICE: Final = (
    f"Stop this node and set its data directory aside; {REPLACE_MEMBER_ADVICE}"
)
"""Advice for a damaged data directory."""

CHECK_DISK_ADVICE: Final = (
    "Check the machine's log for errors of this disk, and check whether an old image of it was "
    "restored"
)
"""Advice for a disk that lost synced data."""

_DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_OUT_OF_FILES_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE})

_PROCESS_FILE_LIMIT_ADVICE: Final = (
    "The process has reached its limit of open files; the disk and its data are intact. Raise the "
    "limit (LimitNOFILE of its service, or ulimit -n), and restart the node"
)
_MACHINE_FILE_LIMIT_ADVICE: Final = (
    "The machine has reached its limit of open files; the disk and its data are intact. Stop the "
    "program that uses them up, or raise the limit (sysctl fs.file-max, on macOS kern.maxfiles), "
    "and start the node if it has stopped"
)
_FREE_SPACE_ADVICE: Final = (
    "Free some space on its file system, outside the data directory, and start the node"
)
_FILE_SIZE_LIMIT_ADVICE: Final = (
    "Raise the file size limit (LimitFSIZE of its service), and start the node"
)
_READ_ONLY_ADVICE: Final = (
    "Disk errors make a file system read-only: check the machine's log for them, repair the disk, "
    "mount the file system for writing, and start the node"
)
_PERMISSION_ADVICE: Final = (
    "Make the user that runs the node the owner of its data directory and of everything in it "
    "(chown -R), with write access; gorillad doctor shows what is wrong"
)
_DISK_FAILURE_ADVICE: Final = (
    "Check the machine's log for errors of this disk, repair it, and start the node. If the disk "
    f"is lost, replace it: {REPLACE_MEMBER_ADVICE}"
)


def is_disk_full(error: OSError) -> bool:
    """Return whether the error only means that the disk is full, so that stored data is intact."""
    return error.errno in _DISK_FULL_ERRNOS


def is_out_of_files(error: BaseException | None) -> bool:
    """Return whether a file was not opened for a limit of open files, so that a retry is safe."""
    return isinstance(error, OSError) and error.errno in _OUT_OF_FILES_ERRNOS


def disk_error_advice(error: OSError) -> str:
    """Return advice for the operator about an operating system error in the data directory."""
    if is_disk_full(error):
        return _FREE_SPACE_ADVICE
    known = {
        errno.EFBIG: _FILE_SIZE_LIMIT_ADVICE,
        errno.EMFILE: _PROCESS_FILE_LIMIT_ADVICE,
        errno.ENFILE: _MACHINE_FILE_LIMIT_ADVICE,
        errno.EROFS: _READ_ONLY_ADVICE,
        errno.EACCES: _PERMISSION_ADVICE,
        errno.EPERM: _PERMISSION_ADVICE,
    }
    return known.get(error.errno or 0, _DISK_FAILURE_ADVICE)


def describe_disk_error(error: OSError) -> str:
    """Format a disk error with the file name (if known), the problem and advice on fixing it."""
    place = "" if error.filename is None else f"{os.fspath(error.filename)}: "
    return f"{place}{error.strerror or error}. {disk_error_advice(error)}"
