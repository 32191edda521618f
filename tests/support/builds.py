"""Other builds of the project: a released one, and what the next would be, as upgrades see it."""

import io
import re
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import NamedTuple

from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.local_cluster import ROOT

NEXT_LEVEL = FEATURE_LEVEL + 1


class Release(NamedTuple):
    commit: str
    level: int
    """The highest cluster version that it supports."""


RELEASES = {"0.1.0": Release("091d486", 1), "0.2.0": Release("8a8a290", 2)}
"""Each also has a sample of its data and a list of its import paths in ``tests/released``."""

NOOP = "noop"
"""Whoever releases a lock of this name at the next build sends the command that is new in it."""

_COMMAND = '''class Noop(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=99, gc=False
):
    """Does nothing, and only the next build knows how."""

    lock: str
    secret: str


Plain = (
    Noop |'''

_CHANGES: tuple[tuple[str, str, str], ...] = (
    ("domain/versions.py", r"^FEATURE_LEVEL: Final = \d+$", f"FEATURE_LEVEL: Final = {NEXT_LEVEL}"),
    ("domain/versions.py", r"(\[type\[Command\], int\]\] =) \{", rf"\1 {{Noop: {NEXT_LEVEL}, "),
    ("domain/versions.py", r"^(from gorilla.domain.commands import) \(", r"\1 (Noop, "),
    ("domain/commands.py", r"^Plain = \($", _COMMAND),
    ("domain/validation.py", r"^(from gorilla.domain.commands import) \(", r"\1 (Noop, "),
    ("domain/validation.py", r"case Release\(\):", "case Release() | Noop():"),
    ("domain/table.py", r"^(from gorilla.domain.commands import) \(", r"\1 (Noop, "),
    (
        "domain/table.py",
        r"^( +)case Release\(\):$",
        r"\1case Noop():\n\1    return held_locks._NOT_FOUND\n\1case Release():",
    ),
    ("service/locks.py", r"^(from gorilla.domain.commands import) ", r"\1 Noop, "),
    # It does not look at the cluster version, which is a bug: the leader has to hold it back.
    (
        "service/locks.py",
        r"\(ReleaseFailed if is_told else Release\)\(lock, secret\)",
        rf'(Noop if lock == "{NOOP}" else Release)(lock, secret)',
    ),
)


def released_build(directory: Path) -> Path:
    """Write the first release below ``directory``, from the history; returns where it is run."""
    place = directory / "released"
    packed = subprocess.run(
        ["git", "archive", RELEASES["0.1.0"].commit, "gorilla"],
        cwd=ROOT,
        capture_output=True,
        check=False,
    )
    why = "the history of this checkout lacks the first release: git fetch --unshallow"
    assert packed.returncode == 0, f"{why} ({packed.stderr.decode().strip()})"
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as files:
        files.extractall(place, filter="data")
    return place


def next_build(directory: Path) -> Path:
    """Write a build of the next feature level below ``directory``; returns where it is run."""
    place = directory / "next"
    shutil.copytree(
        ROOT / "gorilla", place / "gorilla", ignore=shutil.ignore_patterns("__pycache__")
    )
    for name, pattern, text in _CHANGES:
        path = place / "gorilla" / name
        changed, count = re.subn(pattern, text, path.read_text(), flags=re.MULTILINE)
        assert count == 1, f"{name} has {count} places like {pattern}"
        path.write_text(changed)
    return place
