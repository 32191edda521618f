"""The programs that the tests need besides Python, and where each comes from.

This module imports only Python's own: ``.ci/run`` uses it before there is an environment.
"""

import os
import shutil
import sys
from pathlib import Path
from typing import Final, NamedTuple

OWN: Final = Path(sys.prefix, "programs", "bin")
"""Where ``make ci`` puts the programs that the machine lacks."""


class Program(NamedTuple):
    """The packages that have a program, and its other names."""

    debian: str
    conda: str | None = None
    aliases: tuple[str, ...] = ()


PROGRAMS: Final = {
    "bash": Program("bash"),
    "bwrap": Program("bubblewrap"),
    "cc": Program("gcc libc6-dev", aliases=("gcc",)),
    "chromium": Program("chromium", aliases=("chromium-browser", "google-chrome")),
    "curl": Program("curl"),
    "fish": Program("fish"),
    "git": Program("git"),
    "haproxy": Program("haproxy"),
    "mount": Program("mount"),
    "nginx": Program("nginx"),
    "node": Program("nodejs"),
    "npm": Program("npm"),
    "nsenter": Program("util-linux"),
    "openssl": Program("openssl"),
    "promtool": Program("prometheus"),
    "ps": Program("procps"),
    "unshare": Program("util-linux"),
    "zsh": Program("zsh"),
}


def search_path() -> str:
    """Return the PATH of the tests: the user's, then our own programs."""
    return os.pathsep.join(dict.fromkeys([*os.get_exec_path(), str(OWN)]))


def find(name: str) -> str | None:
    """Return the path of a program, or None if it is not here."""
    found = (shutil.which(one, path=search_path()) for one in (name, *PROGRAMS[name].aliases))
    return next(filter(None, found), None)
