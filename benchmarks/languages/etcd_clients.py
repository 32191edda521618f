"""Installs etcd's clients, as ``lock/`` pins them, into a cache in the environment.

The cache is on no import path, so nothing but the benchmark's programs can use them.
"""

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from benchmarks.started import say
from tools.install import InstallError, debian
from tools.install.packages import install_locked
from tools.javascript.__main__ import NPM_INSTALL_COMMAND
from tools.programs import PROGRAMS, find

LOCKS = Path(__file__).with_name("lock")
CACHE = Path(sys.prefix, "etcd-clients")


def python_packages() -> Path:
    """Return the directory for PYTHONPATH."""

    def install(lock: Path, target: Path) -> None:
        install_locked(lock, "--quiet", "--only-binary=:all:", "--target", str(target))

    return cached("python", LOCKS / "python.txt", install)


def javascript_packages() -> Path:
    """Return the directory for NODE_PATH."""

    def install(lock: Path, target: Path) -> None:
        if (npm := find("npm")) is None:
            raise InstallError("npm is not installed (make programs)")
        for file in (lock, LOCKS / "package.json"):
            shutil.copy(file, target)
        command = [npm, *NPM_INSTALL_COMMAND[1:], "--silent"]
        if subprocess.run(command, cwd=target, check=False).returncode:
            raise InstallError("npm has failed; is its registry reachable?")

    return cached("javascript", LOCKS / "package-lock.json", install) / "node_modules"


def go_packages() -> Path:
    """Return the directory for GOPATH. The source is of the same release as the servers."""

    def install(lock: Path, target: Path) -> None:
        lines = [line for line in lock.read_text().splitlines() if not line.startswith("#")]
        debian.unpack_pinned(dict(map(str.split, lines)), target, str(PROGRAMS["etcd-3.5"].suite))

    return cached("go", LOCKS / "go.txt", install) / "usr" / "share" / "gocode"


def cached(language: str, lock: Path, install: Callable[[Path, Path], None]) -> Path:
    """Return the directory with the packages of a lock file; install them if it has changed."""
    target = CACHE / language
    installed = target / "installed"
    if installed.exists() and installed.read_bytes() == lock.read_bytes():
        return target
    say(f"installing etcd's client in {target}")
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    try:
        install(lock, target)
    except InstallError as error:
        raise SystemExit(f"etcd's client could not be installed from {lock}: {error}") from error
    shutil.copy(lock, installed)
    return target
