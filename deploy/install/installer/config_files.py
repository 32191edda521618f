"""The node's files in /etc: which to install from the folder, and which were edited here."""

import contextlib
import os
import re
import shutil
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Final

from installer.console import Console, InstallError
from installer.machine import (
    Machine,
    keep_copies,
    make_group_directory,
    put_file,
    read_if_present,
)
from installer.releases import BUILD_LOCK_FILE, RUNTIME_LOCK_FILE, WHEELHOUSE

BOTH_CAS_FILE: Final = "ca-both.pem"
CERTIFICATE_FILES: Final = frozenset({"ca.pem", "node.pem", "node.key"})
"""A running node rereads these; any other file takes a restart."""

_FIRST_UNIT_DIGEST: Final = b"184afb331a0eabe9575bf9430c366e9e75205ba23fa22b9a560b0f9eb1fd6162"
"""The digest of the unit of 0.3.0, a release that recorded no digests."""

_NOT_INSTALLED: Final = frozenset(
    {"install.sh", "installer.zip", RUNTIME_LOCK_FILE, BUILD_LOCK_FILE, WHEELHOUSE, BOTH_CAS_FILE}
)


class ConfigFiles:
    """Compares the folder, the machine, and the digests of the versions that were last installed.

    Attributes:
        changed: The new content of each file to install, or None for a file to remove.
        kept: Files that were edited here, and have no new version.
        conflicts: Files that were edited here, and have a new version too.

    """

    def __init__(self, folder: Path, machine: Machine, home: Path, ca_step: int | None) -> None:
        self._machine, self._home, self._record = machine, home, home / "installed"
        self._offered = _read_offered_files(folder, self._record, ca_step)
        self.changed: dict[str, bytes | None] = {}
        self.kept: list[Path] = []
        self.conflicts: list[Path] = []
        for name, new in self._offered.items():
            here, last = read_if_present(self._target(name)), self._last_digest(name)
            if new == here:
                continue
            is_edited = here is not None and _digest(here) != last
            if is_edited and _digest(new) == last:
                self.kept.append(self._target(name))
                continue
            self.changed[name] = new
            only_gains_lines = name == "env" and not last and _lines(here) <= _lines(new)
            if is_edited and not only_gains_lines:
                self.conflicts.append(self._target(name))

    def _target(self, name: str) -> Path:
        unit = self._machine.unit
        return unit if name == unit.name else self._machine.config / name

    def _last_digest(self, name: str) -> bytes:
        unrecorded = _FIRST_UNIT_DIGEST if name == self._machine.unit.name else b""
        return (read_if_present(self._record / name) or unrecorded).strip()

    @contextlib.contextmanager
    def staged(self) -> Iterator[Path]:
        """Provide a copy of /etc/gorilla as it will be, whose paths point into the copy."""
        config, group, stage = self._machine.config, self._machine.group, self._home / "stage"
        shutil.rmtree(stage, ignore_errors=True)
        try:
            make_group_directory(stage, group)
            for path in config.glob("*"):
                # Links keep the permissions with which the node will find the other files.
                (stage / path.name).symlink_to(path)
            for name, content in self.changed.items():
                put_file(stage / name, content, 0o640, group)
            for name in ("cluster.toml", "env"):
                text = (stage / name).read_bytes()
                text = text.replace(os.fsencode(f"{config}/"), os.fsencode(f"{stage}/"))
                put_file(stage / name, text, 0o640, group)
            yield stage
        finally:
            shutil.rmtree(stage, ignore_errors=True)

    def install(self, console: Console) -> None:
        make_group_directory(self._machine.config, self._machine.group)
        self._keep_copies(self.conflicts, console)
        for name, content in self.changed.items():
            if (target := self._target(name)) == self._machine.unit:
                put_file(target, content, 0o644)
            else:
                put_file(target, content, 0o640, self._machine.group)
        self._record.mkdir(mode=0o700, exist_ok=True)
        for name, content in self._offered.items():
            if _digest(content) != self._last_digest(name):
                put_file(self._record / name, _digest(content) or None, 0o600)

    def remove(self, console: Console) -> None:
        """Remove /etc/gorilla and the unit, and keep copies of what did not come from a folder."""
        config, unit = self._machine.config, self._machine.unit
        paths = [*config.glob("*"), *([unit] if unit.exists() else [])]
        edited = [
            path
            for path in paths
            if not path.is_file() or _digest(path.read_bytes()) != self._last_digest(path.name)
        ]
        self._keep_copies(edited, console)
        unit.unlink(missing_ok=True)
        for directory in (config, self._record):
            if directory.is_symlink():
                directory.unlink()
            elif directory.exists():
                shutil.rmtree(directory)

    def _keep_copies(self, edited: list[Path], console: Console) -> None:
        if edited:
            console.say(f"the edited files are kept in {keep_copies(edited, self._home)}")


def _read_offered_files(folder: Path, record: Path, ca_step: int | None) -> dict[str, bytes | None]:
    """Return the files that the folder has for /etc, and None for those that it no longer has."""
    files: dict[str, bytes | None] = {path.name: None for path in record.glob("[!.]*")}
    for path in sorted(folder.glob("[!.]*")):
        if path.name in _NOT_INSTALLED or path.suffix in {".whl", ".csr"}:
            continue
        if not re.fullmatch(r"[A-Za-z0-9._-]+", path.name):
            raise InstallError(f"rename {path.name!r} in the folder: use letters, digits and . _ -")
        if not path.is_file():
            raise InstallError(f"{path.name} in the folder is not a plain file: move it away")
        files[path.name] = path.read_bytes()
    if ca_step:
        files["ca.pem"] = (folder / BOTH_CAS_FILE).read_bytes()
    if ca_step == 1:
        return {name: files[name] for name in files if name not in {"node.pem", "node.key"}}
    return files


def _digest(content: bytes | None) -> bytes:
    return b"" if content is None else sha256(content).hexdigest().encode()


def _lines(content: bytes | None) -> set[bytes]:
    return set((content or b"").splitlines())
