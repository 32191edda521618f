"""Whether the node's user may still use its data.

A node that loses that right keeps writing to its open files, and fails only at its next snapshot.
"""

import os
import pwd
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from gorilla.consensus.disk import LOCK_FILE_NAME

_UNIT: Final = Path("/etc/systemd/system/gorillad.service")
_STATE_DIRECTORIES: Final = Path("/var/lib")


class NodeUser(NamedTuple):
    """The user that runs a node."""

    uid: int
    gids: frozenset[int]

    def is_locked_out(self, found: os.stat_result) -> bool:
        """Return whether a file belongs to another user, and its mode does not make up for that."""
        is_directory = stat.S_ISDIR(found.st_mode)
        return self._lacks(stat.S_IRWXO if is_directory else stat.S_IROTH | stat.S_IWOTH, found)

    def may_pass(self, directory: os.stat_result) -> bool:
        return not self._lacks(stat.S_IXOTH, directory)

    def _lacks(self, needed: int, found: os.stat_result) -> bool:
        if self.uid in {0, found.st_uid}:
            return False
        granted = found.st_mode >> 3 if found.st_gid in self.gids else found.st_mode
        return granted & needed != needed


def find_node_user(directory: Path) -> NodeUser | None:
    """Return the user of the node that runs on a directory, or else of its unit, if known."""
    for find in (_find_user_of_process, _find_user_of_unit):
        with suppress(OSError, LookupError, ValueError):
            if user := find(directory):
                return user
    return None


def format_user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _find_user_of_process(directory: Path) -> NodeUser | None:
    lock_file = directory / LOCK_FILE_NAME
    process = Path("/proc", str(int(lock_file.read_text())))
    # The number may be stale, or from another container.
    if not any(_is_same_file(file, lock_file) for file in (process / "fd").iterdir()):
        return None
    status = (process / "status").read_text(errors="replace")
    ids = {
        name: [int(number) for number in numbers.split()]
        for name, numbers in re.findall(r"(?m)^(Uid|Gid|Groups):(.*)$", status)
    }
    # The last id of a line is the one for files.
    return NodeUser(ids["Uid"][-1], frozenset([ids["Gid"][-1], *ids["Groups"]]))


def _is_same_file(descriptor: Path, file: Path) -> bool:
    try:
        return descriptor.samefile(file)
    except FileNotFoundError:
        return False  # a connection has closed


def _find_user_of_unit(directory: Path) -> NodeUser | None:
    files = (_UNIT, *sorted(_UNIT.with_suffix(".service.d").glob("*.conf")))
    text = "\n".join(file.read_text() for file in files)
    unit = dict(re.findall(r"(?m)^(User|StateDirectory)=(\S*)", text))
    if not directory.resolve().is_relative_to(_STATE_DIRECTORIES / unit["StateDirectory"]):
        return None
    user = pwd.getpwnam(unit.get("User") or "root")
    return NodeUser(user.pw_uid, frozenset(os.getgrouplist(user.pw_name, user.pw_gid)))
