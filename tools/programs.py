"""The programs that the tests need besides Python, and where each comes from.

``python -m tools.programs`` prints the Debian packages of the missing programs that ``make ci``
can't install by itself, or with ``--path`` the PATH of the tests.

This module imports only the standard library: ``.ci/run`` uses it before there is an environment.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final, NamedTuple

PROGRAMS_DIRECTORY: Final = Path(sys.prefix, "programs", "bin")
"""Where ``make ci`` puts the programs that the machine lacks."""

_SBIN_DIRECTORIES: Final = ("/usr/sbin", "/sbin")
"""Debian installs servers here, and has these directories only in root's PATH."""


class Program(NamedTuple):
    """The packages that provide a program, and the requirements on it.

    Attributes:
        debian: Its packages in Debian, if there are any.
        conda: Its package in conda-forge, if there is one.
        aliases: Its other names.
        unpacks: Whether Debian's package is small, and works when it is only unpacked.
        suite: The release of Debian to unpack it from, if the machine's may be too old.
        since: The minimum version.
        version_argument: The argument with which it prints its version.
        is_long: Whether only the tests of ``make ci-long`` need it.

    """

    debian: str
    conda: str | None = None
    aliases: tuple[str, ...] = ()
    unpacks: bool = False
    suite: str | None = None
    since: tuple[int, ...] = ()
    version_argument: str = "--version"
    is_long: bool = False

    @property
    def needs_system_package(self) -> bool:
        """Whether ``make programs`` can't install it."""
        return not (self.conda or self.unpacks)


PROGRAMS: Final = {
    "bash": Program("bash", "bash"),
    "bwrap": Program("bubblewrap", "bubblewrap"),
    "busybox": Program("busybox-static", unpacks=True, version_argument="--help", is_long=True),
    "cc": Program("gcc libc6-dev", "gcc", aliases=("gcc",)),
    "chromium": Program("chromium", aliases=("chromium-browser", "google-chrome")),
    "coredns": Program("", "coredns", is_long=True),
    "cron": Program("cron", unpacks=True),
    "crontab": Program("cron", unpacks=True),
    "curl": Program("curl", "curl"),
    "etcd": Program("etcd-server", "etcd", is_long=True),
    # The peer of the benchmarks; conda-forge and Debian 12 have only 3.4.
    "etcd-3.5": Program(
        "etcd-server", aliases=("etcd",), unpacks=True, suite="trixie", since=(3, 5), is_long=True
    ),
    "fish": Program("fish", "fish"),
    "git": Program("git", "git"),
    # Debian 12's is too old. conda-forge's "go" would bring its own C compiler.
    "go": Program("", "go-nocgo", since=(1, 25), version_argument="version"),
    "haproxy": Program("haproxy", unpacks=True),
    "helm": Program("", "kubernetes-helm", since=(3, 19), version_argument="version"),
    "ip": Program("iproute2", unpacks=True, version_argument="-V", is_long=True),
    "jq": Program("jq", "jq"),
    "kube-apiserver": Program("", "kubernetes-server", is_long=True),
    "kube-controller-manager": Program("", "kubernetes-server", is_long=True),
    "kube-scheduler": Program("", "kubernetes-server", is_long=True),
    "kubectl": Program("", "kubernetes-client", is_long=True),
    "mount": Program("mount", "util-linux"),
    "nginx": Program("nginx", "nginx"),
    "node": Program("nodejs", "nodejs", since=(20, 14)),
    "npm": Program("npm", "nodejs"),
    "nsenter": Program("util-linux", "util-linux"),
    "openssl": Program("openssl", "openssl"),
    "promtool": Program("prometheus", unpacks=True),  # conda-forge's has only the server
    "ps": Program("procps", "procps-ng"),
    "shellcheck": Program("shellcheck", "shellcheck"),
    "setsid": Program("util-linux", "util-linux"),
    "unshare": Program("util-linux", "util-linux"),
    "zsh": Program("zsh", "zsh"),
}


def search_path() -> str:
    """Return the PATH of the tests: the user's, the system's servers, then our own programs."""
    return os.pathsep.join(
        dict.fromkeys([*os.get_exec_path(), *_SBIN_DIRECTORIES, str(PROGRAMS_DIRECTORY)])
    )


def find(name: str) -> str | None:
    """Return the path of a program, or None if it is missing or too old."""
    program = PROGRAMS[name]
    places = search_path().split(os.pathsep)
    found = (shutil.which(one, path=place) for one in (name, *program.aliases) for place in places)
    return next((path for path in found if path and not _is_older(path, program)), None)


def _is_older(path: str, program: Program) -> bool:
    if not program.since:
        return False
    command = [path, program.version_argument]
    result = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
    version = re.search(r"(\d+)\.(\d+)", result.stdout)
    return version is not None and tuple(map(int, version.groups())) < program.since


def missing(*, is_long: bool = False) -> list[str]:
    """Return the missing programs that ``make ci`` needs, or ``make ci-long`` if ``is_long``."""
    needed = (name for name, program in PROGRAMS.items() if is_long or not program.is_long)
    return [name for name in needed if find(name) is None]


if __name__ == "__main__":
    _missing = (PROGRAMS[name] for name in missing())
    _packages = " ".join(program.debian for program in _missing if program.needs_system_package)
    sys.stdout.write(f"{search_path() if sys.argv[1:] == ['--path'] else _packages}\n")
