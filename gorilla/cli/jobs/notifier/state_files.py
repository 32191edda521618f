"""What a notifier remembers on its own machine, because the cluster can't, and cron starts anew."""

import hashlib
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Generic, TypeVar

import msgspec

from gorilla.cli.local_state import find_state_directory
from gorilla.cli.terminal.output import Output

_T = TypeVar("_T", bound=msgspec.Struct)


class StateFile(Generic[_T]):
    """One value in a file. If the file can't be written, this process still has the value."""

    def __init__(self, name: str, key: Sequence[str], kind: type[_T]) -> None:
        """``key`` tells this notifier from the user's others, and has no secret."""
        # Machines may share a home directory.
        digest = hashlib.sha256(ascii([socket.gethostname(), *key]).encode()).hexdigest()[:16]
        self._path = find_state_directory() / f"{name}-{digest}.json"
        self.value: _T | None = None
        with suppress(OSError, msgspec.DecodeError):
            self.value = msgspec.json.decode(self._path.read_bytes(), type=kind)

    def store(self, value: _T | None, consequence: str = "") -> bool:
        """Return whether the file was written; if not, warn of the ``consequence``, if any."""
        self.value = value
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._path.write_bytes(msgspec.json.encode(value))
        except OSError as error:
            if consequence:
                Output().warn(
                    f"{self._path} can't be written ({error.strerror}), so {consequence}. Set "
                    "XDG_STATE_HOME to a writable directory."
                )
            return False
        return True

    def clear(self) -> None:
        if self.value is not None:
            self.store(None)
