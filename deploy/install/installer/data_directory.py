"""A node's data directory: whose data it has, and whether the unit can write it."""

import contextlib
import os
import shutil
from hashlib import sha256
from pathlib import Path
from typing import Final

from installer.console import InstallError
from installer.machine import Machine, ProgramError, put_file, read_if_present

_IDENTITY_FILE: Final = "identity.json"
_HIDDEN_FROM_UNIT: Final = ("home", "root", "run/user", "tmp", "var/tmp", "dev")
"""See ProtectHome, PrivateTmp and PrivateDevices in gorillad.service."""

_DROP_IN: Final = """\
# Written by install.sh, for the node's data directory.
[Unit]
RequiresMountsFor="{path}"

[Service]
ReadWritePaths="{path}"
"""


class DataDirectory:
    def __init__(self, path: Path, machine: Machine) -> None:
        self.path, self._machine = path, machine
        # Not inside, because a node refuses an empty directory that has other files.
        self._record = path.with_name(f".{path.name}.cluster")

    @property
    def has_data(self) -> bool:
        return (self.path / _IDENTITY_FILE).exists()

    @property
    def has_record(self) -> bool:
        return self._record.exists()

    def find_neighbours(self) -> list[Path]:
        """Return the directories with nodes' data in the same parent."""
        return sorted(file.parent for file in self.path.parent.glob(f"*/{_IDENTITY_FILE}"))

    def require_cluster(self, secrets: set[bytes]) -> None:
        """Refuse data that was not recorded for a cluster with one of these secrets."""
        recorded = set((read_if_present(self._record) or b"").split())
        if self.has_data and not recorded & _digests(secrets):
            whose = "another cluster" if recorded else "an earlier installation"
            raise InstallError(
                f"{self.path} has the data of {whose}, with its locks and access tokens; nothing "
                "was changed. For a new cluster, move that directory away. If the data does belong "
                "to this cluster, add --adopt-data to this line"
            )

    def record_cluster(self, secrets: set[bytes]) -> None:
        """Record the cluster beside the data, which can outlast /etc/gorilla and the machine."""
        if self.path.parent.is_dir():
            put_file(self._record, b"\n".join(sorted(_digests(secrets))) + b"\n", 0o600)

    def prepare(self) -> None:
        """Create the directory if it is missing, and fail unless the unit could write it."""
        machine, advice = self._machine, "nothing was changed. Correct GORILLA_NODE_DATA_DIR in env"
        for name in _HIDDEN_FROM_UNIT:
            if self.path.is_relative_to(machine.root / name):
                raise InstallError(
                    f"the unit hides {machine.root / name} from the node, so {self.path} can't be "
                    f"its data directory; {advice}"
                )
        missing = [path for path in (self.path, *self.path.parents) if not path.exists()]
        for path in reversed(missing):
            path.mkdir(mode=0o700)
            shutil.chown(path, machine.user, machine.group)
        try:
            machine.run_as_node("/bin/sh", "-c", 'test -w "$0" && test -x "$0"', self.path)
        except ProgramError:
            raise InstallError(
                f"the user {machine.user} can't write the data directory {self.path}; {advice}, or "
                "the owner and mode of that directory"
            ) from None

    def drop_in(self) -> bytes | None:
        """Return the addition that the unit needs to write the directory, if it needs one."""
        if self.path.is_relative_to(self._machine.state.resolve()):
            return None
        # The parent outlasts a restore, which moves the node's directory away.
        path = str(self.path.parent if self.path.parent != self._machine.root else self.path)
        escaped = path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
        return os.fsencode(_DROP_IN.format(path=escaped))

    def delete(self) -> None:
        """Delete a node's data, but never the files of a directory that is not a node's."""
        if self.has_data:
            # The identity goes last, so that a deletion that failed can be repeated.
            for path in sorted(self.path.iterdir(), key=lambda one: one.name == _IDENTITY_FILE):
                if path.is_dir() and not path.is_symlink():
                    shutil.rmtree(path)
                else:
                    path.unlink()
        with contextlib.suppress(OSError):  # it is missing, a mount point, or has other files
            self.path.rmdir()
        self._record.unlink(missing_ok=True)


def _digests(secrets: set[bytes]) -> set[bytes]:
    return {sha256(b"data directory: " + secret).hexdigest().encode() for secret in secrets}
