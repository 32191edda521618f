"""The scratch cluster of a drill, and its directory, which is removed however the drill ends.

The directory is locked for as long as this process or one of its children lives, since they inherit
the lock. A small process waits for the lock and then removes the directory. If that was killed too,
the next drill does it.
"""

import asyncio
import fcntl
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec

from gorilla.config import ClusterConfig, load_config
from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.restored_state import write_genesis
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.daemon.commands.children import describe_end, gorillad
from gorilla.daemon.commands.drill import scratch_removal
from gorilla.daemon.commands.local_client import LocalClient, UnreachableError
from gorilla.daemon.failures import CommandError, Exit
from gorilla.domain.state.snapshot_format import FrozenTable, read
from gorilla.wire.bodies import HeldLockBody, LockListBody

PREFIX: Final = "gorilla-drill-"
REMOVAL_S_MAX: Final = 60.0

_YOUNG_S: Final = 60.0
"""Age from which an unlocked directory is certainly abandoned: a new one is not locked yet."""


PORTS: Final = range(20_000, 32_000)
"""Ports that the kernel gives to no outgoing connection, on the usual systems."""

POLL_S: Final = 0.1
ANSWER_TIMEOUT_S: Final = 5.0
PAGE_TIMEOUT_S: Final = 30.0
PAGE: Final = 1_000

_HOST: Final = "127.0.0.1"
_ATTEMPTS: Final = 1_000
_TOML: Final = """\
[cluster]
name = "drill"
secret = "{secret}"

[node]
data_dir = {data}

[access]
mode = "enforce"

[log]
level = "warning"
"""
_MEMBER: Final = """
[[member]]
name = "{name}"
http = "{host}:{http}"
peer = "{host}:{peer}"
"""


class Scratch(msgspec.Struct, frozen=True):
    """A scratch directory. Children must inherit ``lock``, a file descriptor."""

    directory: Path
    lock: int


@contextmanager
def scratch(parent: Path) -> Iterator[Scratch]:
    """Make a directory in ``parent`` for the block; only this user can read it.

    Raises:
        CommandError: It can't be made.

    """
    _remove_abandoned(parent)
    try:
        directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
    except OSError as error:
        raise CommandError(
            f"{parent} can't be used: {error.strerror}; name another directory with --scratch",
            Exit.USAGE,
        ) from error
    lock = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    # In a session of its own, it outlives a Ctrl-C and the end of the terminal.
    remover = subprocess.Popen(  # noqa: S603 - our own program
        [sys.executable, "-I", "-S", scratch_removal.__file__, str(directory)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield Scratch(directory, lock)
    finally:
        os.close(lock)
        with suppress(subprocess.TimeoutExpired):
            remover.wait(REMOVAL_S_MAX)


def _remove_abandoned(parent: Path) -> None:
    """Remove what drills left that were killed together with their remover."""
    with suppress(OSError):
        for path in parent.glob(f"{PREFIX}*"):
            status = path.lstat()
            age_s = time.time_ns() / 1e9 - status.st_mtime
            if status.st_uid == os.getuid() and age_s > _YOUNG_S:
                scratch_removal.remove(path, wait=False)


def check_room(directory: Path, needed: int) -> None:
    """Refuse to fill the disk: as much as is needed must also remain free.

    Raises:
        CommandError: There is too little room.

    """
    free = shutil.disk_usage(directory).free
    if free < 2 * needed:
        raise CommandError(
            f"the scratch cluster needs {_mib(needed)} in {directory.parent}, and as much must "
            f"remain free, but only {_mib(free)} are free: name another directory with --scratch",
            Exit.NO_ROOM,
        )


def _mib(count: int) -> str:
    return f"{-(-count // (1024 * 1024))} MiB"


class _Ready(msgspec.Struct, frozen=True):
    ready: bool


class ScratchCluster:
    """Nodes on this machine with their own ports, secret and data, and no database."""

    def __init__(self, scratch: Scratch, count: int, taken: Collection[int]) -> None:
        """Configure ``count`` nodes in the scratch directory, on none of the ``taken`` ports."""
        self._scratch = scratch
        self._path = scratch.directory / "cluster.toml"
        self.config: Final[ClusterConfig] = _configured(self._path, count, taken)
        self.names: Final = [member.name for member in self.config.members]
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def restore(self, state: Sequence[bytes]) -> None:
        """Write the first state of the cluster, as ``gorillad restore`` does."""
        first = self.names[0]
        write_genesis(self.config.data_dir(first), first, state)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the nodes for the block. Their data is of no use later, so they are killed."""
        try:
            for name in self.names:
                self._processes[name] = self._start(name)
            yield
        finally:
            for process in self._processes.values():
                process.kill()
            for process in self._processes.values():
                process.wait()

    def _start(self, name: str) -> subprocess.Popen[bytes]:
        given = {k: v for k, v in os.environ.items() if not k.startswith("GORILLA_")}
        # The nodes stop when stdin closes, because this process was killed.
        command = gorillad("run", "--config", str(self._path), "--node", name, "--stop-with-stdin")
        with self._log(name).open("wb") as log:
            return subprocess.Popen(  # noqa: S603 - our own program
                command,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=given,
                pass_fds=[self._scratch.lock],
                start_new_session=True,
            )

    def _log(self, name: str) -> Path:
        return self._scratch.directory / f"{name}.log"

    async def until_ready(self) -> None:
        """Wait until every node has the state and serves requests.

        Raises:
            CommandError: A node ended.

        """
        waiting = list(self.names)
        while waiting:
            answers = await asyncio.gather(
                *(
                    self._client(name).try_get("/_ready", _Ready, ANSWER_TIMEOUT_S)
                    for name in waiting
                )
            )
            waiting = [n for n, answer in zip(waiting, answers, strict=True) if answer is None]
            self._check_alive()
            if waiting:
                await asyncio.sleep(POLL_S)  # noqa: TID251 - another process has no event

    def _check_alive(self) -> None:
        for name, process in self._processes.items():
            code = process.poll()
            if code is not None:
                lines = self._log(name).read_text(errors="replace").strip().splitlines()
                why = f": {lines[-1]}" if lines else ""
                raise CommandError(
                    f"the restored cluster does not work: {name} {describe_end(code)}{why}",
                    Exit.NOT_RESTORED,
                )

    async def locks(self, name: str) -> AsyncIterator[HeldLockBody]:
        """Yield every lock that a node shows, in the order of their names.

        Raises:
            CommandError: The node does not answer.

        """
        client, cursor = self._client(name), ""
        while True:
            path = f"/api/v1/locks?limit={PAGE}{cursor}"
            try:
                page = await client.request("GET", path, LockListBody, timeout_s=PAGE_TIMEOUT_S)
            except (CommandError, UnreachableError) as error:
                self._check_alive()
                raise CommandError(
                    f"the restored cluster can't be read: {error}", Exit.NOT_RESTORED
                ) from error
            for lock in page.locks:
                yield lock
            if page.cursor is None:
                return
            cursor = f"&cursor={quote(page.cursor, safe='')}"

    def state(self, name: str) -> FrozenTable:
        """Return the state that a node has on its disk. No node may run any more.

        Raises:
            CommandError: It has none.

        """
        with DirectoryDisk(self.config.data_dir(name)) as disk:
            snapshot = SnapshotStore(disk).latest()
            if snapshot is None:
                raise CommandError(f"{name} did not keep the restored state", Exit.NOT_RESTORED)
            return read(snapshot.chunks())

    def _client(self, name: str) -> LocalClient:
        return LocalClient(self.config, self.config.member(name))


def _configured(path: Path, count: int, taken: Collection[int]) -> ClusterConfig:
    ports = _free_ports(2 * count, taken)
    members = [
        _MEMBER.format(name=f"n{i + 1}", host=_HOST, http=ports[2 * i], peer=ports[2 * i + 1])
        for i in range(count)
    ]
    data = msgspec.json.encode(str(path.parent / "data")).decode()
    text = _TOML.format(secret=secrets.token_hex(32), data=data) + "".join(members)
    path.write_text(text)  # in a directory that only this user can enter
    return load_config(path, {})


def _free_ports(count: int, taken: Collection[int]) -> list[int]:
    """Return ports of this machine on which nothing listens, and none of the ``taken`` ones."""
    found: list[int] = []
    for _ in range(_ATTEMPTS):
        port = secrets.choice(PORTS)
        if port in taken or port in found:
            continue
        with suppress(OSError), socket.create_server((_HOST, port)):
            found.append(port)
        if len(found) == count:
            return found
    raise CommandError("there are no free ports for a scratch cluster", Exit.NO_ROOM)
