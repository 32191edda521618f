"""Other builds of the project for upgrade tests: past releases, and a simulated next one."""

import compileall
import fcntl
import io
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import NamedTuple

import pytest

from gorilla.domain.versions import FEATURE_LEVEL
from tests.support import needs
from tests.support.tree import ROOT
from tools import programs

NEXT_LEVEL = FEATURE_LEVEL + 1


class Release(NamedTuple):
    commit: str
    level: int
    """The highest cluster version that it supports."""


RELEASES = {
    "0.1.0": Release("091d486d44d87d041ccb16ede3fd6370cd146536", 1),
    "0.2.0": Release("8a8a290b9c0ee6ae95c852d09ddfa3956c8c241a", 2),
    "0.3.0": Release("6c9e53b2b7c78fe5f39f5fbb03b202d8029bd1db", 3),
    "0.4.0": Release("36595871229cd575184981133ff7c596daa0059e", 4),
    "0.5.0": Release("f4b112aca3adea3fc70044368fbb7e508c216140", 5),
    "0.6.0": Release("d2cec49973ceab08a7fb9ea7fce10e2e86644ba1", 6),
    "0.7.0": Release("c07927e7f7960e9047811b4804b49e7298d73184", 7),
}
"""Each also has a sample of its data and a list of its import paths in ``tests/released``."""

*OLDER, NEWEST = RELEASES

_PLAIN_FILES = {"filter": "data"} if hasattr(tarfile, "data_filter") else {}
"""Python has the filter since 3.11.4; Debian 12 has 3.11.2."""

NOOP = "noop"
"""Releasing a lock of this name at the next build sends that build's new command."""

_COMMAND = f'''class Noop(ReplicatedStruct, frozen=True, tag=99):
    """Does nothing, and only the next build knows how."""

    feature_level: ClassVar[int] = {NEXT_LEVEL}

    lock: LockName
    secret: Secret


UnkeyedCommand = (
    Noop |'''

_CHANGES: tuple[tuple[str, str, str], ...] = (
    ("domain/versions.py", r"^FEATURE_LEVEL: Final = \d+$", f"FEATURE_LEVEL: Final = {NEXT_LEVEL}"),
    ("domain/commands.py", r"^UnkeyedCommand = \($", _COMMAND),
    ("domain/table.py", r"^(from gorilla.domain.commands import) \(", r"\1 (Noop, "),
    (
        "domain/table.py",
        r"^( +)case Renew\(\):$",
        r"\1case Noop():\n\1    return held_locks._NOT_FOUND\n\1case Renew():",
    ),
    ("service/locks/service.py", r"^(from gorilla.domain.commands import) \(", r"\1 (Noop, "),
    # It does not look at the cluster version, which is a bug: the leader has to hold it back.
    (
        "service/locks/service.py",
        r"\(ReleaseAfterFailure if counts_as_failed else Release\)\(lock, secret\)",
        rf'(Noop if lock == "{NOOP}" else Release)(lock, secret)',
    ),
)


def released_build(version: str, temporary: pytest.TempPathFactory) -> Path:
    """Return the directory of a release, which is unpacked from git once per test run."""
    shared = temporary.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        shared = shared.parent
    return unpacked(version, shared)


def unpacked(version: str, shared: Path) -> Path:
    """Unpack a release below ``shared`` unless it is there, and return its directory."""
    place = shared / f"release-{version}"
    # Without this, a node would report the version that is installed. It is written last.
    metadata = place / f"gorilla_lock-{version}.dist-info" / "METADATA"
    with (shared / f"release-{version}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not metadata.exists():
            with tarfile.open(fileobj=io.BytesIO(_archive(version))) as files:
                files.extractall(place, **_PLAIN_FILES)
            compileall.compile_dir(place, rx=re.compile("/gorilla/(cli|client)/"), quiet=1)
            metadata.parent.mkdir(exist_ok=True)
            metadata.write_text(f"Metadata-Version: 2.1\nName: gorilla-lock\nVersion: {version}\n")
    return place


def is_in_history(version: str) -> bool:
    """Return whether git is installed, and this clone has the commit of a release."""
    if not (git := programs.find("git")):
        return False
    command = [git, "cat-file", "-e", RELEASES[version].commit]
    return subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0


def _archive(version: str) -> bytes:
    if git := programs.find("git"):
        command = [git, "archive", RELEASES[version].commit, "gorilla", "migrations"]
        packed = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        if packed.returncode == 0:
            return packed.stdout
    return needs.lacks(
        f"the history of this repository with release {version}",
        "git fetch --unshallow, or clone it",
    )


def next_build(directory: Path) -> Path:
    """Write a build of the next feature level below ``directory``, and return its path."""
    place = directory / "next"
    # The byte code is copied too, except for files that another process is just writing.
    shutil.copytree(ROOT / "gorilla", place / "gorilla", ignore=shutil.ignore_patterns("*.pyc.*"))
    for name, pattern, text in _CHANGES:
        path = place / "gorilla" / name
        changed, count = re.subn(pattern, text, path.read_text(), flags=re.MULTILINE)
        assert count == 1, f"{name} has {count} places like {pattern}"
        path.write_text(changed)
    return place
