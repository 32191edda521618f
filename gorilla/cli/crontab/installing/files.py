"""What ``crontab install`` and ``uninstall`` keep on this machine: a lock, backups and proof."""

import fcntl
import os
import re
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from gorilla.cli.crontab.reading.lines import Crontab, parse_crontab
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.local_state import find_state_directory

BACKUPS_MAX: Final = 10


class InstallFiles:
    """A directory that only the user can read, because a crontab may have secrets."""

    def __init__(self) -> None:
        # Machines and users may share a home directory.
        host = re.sub(r"[^\w.-]", "-", socket.gethostname(), flags=re.ASCII)
        self.directory = (find_state_directory() / f"crontab-{host}-{os.geteuid()}").absolute()
        self._proof_record = self.directory / "proven"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep a second installation out; the system releases the lock of a killed one."""
        try:
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.directory.chmod(0o700)
            file = (self.directory / "lock").open("ab")
        except OSError as error:
            raise CommandError(
                f"No backup can be saved in {self.directory}: {error.strerror}. Set XDG_STATE_HOME "
                "to a writable directory.",
                ExitCode.IO,
            ) from error
        with file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                text = "Another gorilla crontab install or uninstall is running; wait for its end."
                raise CommandError(text, ExitCode.CONFLICT) from None
            yield

    def save_backup(self, content: bytes) -> Path:
        path = self.directory / f"backup-{max(self._list_backup_numbers(), default=0) + 1}"
        write_private_file(path, content)
        return path

    def read_backups(self) -> list[Crontab]:
        """Return the backups that can still be read, the oldest first."""
        backups = []
        for number in self._list_backup_numbers():
            with suppress(OSError, ValueError):
                backups.append(parse_crontab((self.directory / f"backup-{number}").read_bytes()))
        return backups

    def prune_backups(self) -> None:
        """Keep the latest backups, and the first, which is the crontab from before Gorilla."""
        after_first = self._list_backup_numbers()[1:]
        for number in after_first[: -(BACKUPS_MAX - 1)]:
            (self.directory / f"backup-{number}").unlink(missing_ok=True)

    @property
    def is_proven(self) -> bool:
        """Whether cron has passed the proof since the last change that was installed."""
        return self._proof_record.exists()

    def record_proof(self) -> None:
        self._proof_record.touch()

    def forget_proof(self) -> None:
        self._proof_record.unlink(missing_ok=True)

    def _list_backup_numbers(self) -> list[int]:
        numbers = []
        for path in self.directory.iterdir():
            found = re.fullmatch(r"backup-([0-9]+)", path.name)
            if found:
                numbers.append(int(found[1]))
        return sorted(numbers)


def write_private_file(path: Path, content: bytes) -> None:
    """Replace a file at once with one that only its owner can read."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, name = tempfile.mkstemp(dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        Path(name).replace(path)
    finally:
        Path(name).unlink(missing_ok=True)
