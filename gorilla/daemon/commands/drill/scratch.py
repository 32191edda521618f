"""The scratch cluster of a drill, and its directory, which is removed even after a crash.

The directory stays locked while this process or one of its children lives, since they inherit the
lock. A small process waits for the lock and then removes the directory. If that process was killed
too, the next drill removes the directory.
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
from gorilla.daemon.commands.children import build_gorillad_command, describe_exit
from gorilla.daemon.commands.drill import scratch_removal
from gorilla.daemon.commands.local_client import LocalClient, NodeUnreachableError
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.domain.state.snapshot_format import FrozenTable, decode_snapshot
from gorilla.wire.bodies import HeldLockBody, LockListBody

DIRECTORY_PREFIX: Final = "gorilla-drill-"
REMOVAL_TIMEOUT_S: Final = 60.0

_ABANDONED_AFTER_S: Final = 60.0
"""Minimum age at which an unlocked directory counts as abandoned: a new one is not locked yet."""


SCRATCH_PORT_RANGE: Final = range(20_000, 32_000)
"""Ports below the ephemeral range of common systems, so no outgoing connection takes them."""

READY_POLL_INTERVAL_S: Final = 0.1
READY_REQUEST_TIMEOUT_S: Final = 5.0
PAGE_TIMEOUT_S: Final = 30.0
LOCKS_PER_PAGE: Final = 1_000

_HOST: Final = "127.0.0.1"
_PORT_ATTEMPTS: Final = 1_000
_CONFIG_TEMPLATE: Final = """\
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
_MEMBER_TEMPLATE: Final = """
[[member]]
name = "{name}"
http = "{host}:{http}"
peer = "{host}:{peer}"
"""


class ScratchDirectory(msgspec.Struct, frozen=True):
    """A scratch directory. Children must inherit ``lock``, a file descriptor."""

    directory: Path
    lock: int


@contextmanager
def scratch_directory(parent: Path) -> Iterator[ScratchDirectory]:
    """Create a private directory in ``parent``, and remove it after the block.

    Raises:
        CommandError: The directory can't be created.

    """
    _remove_abandoned_directories(parent)
    try:
        directory = Path(tempfile.mkdtemp(prefix=DIRECTORY_PREFIX, dir=parent))
    except OSError as error:
        raise CommandError(
            f"{parent} can't be used: {error.strerror}; name another directory with --scratch",
            ExitCode.USAGE,
        ) from error
    lock = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    # In its own session, the remover survives Ctrl-C and the closing of the terminal.
    remover = subprocess.Popen(  # noqa: S603 - our own program
        [sys.executable, "-I", "-S", scratch_removal.__file__, str(directory)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield ScratchDirectory(directory, lock)
    finally:
        os.close(lock)
        with suppress(subprocess.TimeoutExpired):
            remover.wait(REMOVAL_TIMEOUT_S)


def _remove_abandoned_directories(parent: Path) -> None:
    """Remove the directories of drills that were killed together with their remover process."""
    with suppress(OSError):
        for path in parent.glob(f"{DIRECTORY_PREFIX}*"):
            status = path.lstat()
            age_s = time.time_ns() / 1e9 - status.st_mtime
            if status.st_uid == os.getuid() and age_s > _ABANDONED_AFTER_S:
                scratch_removal.remove(path, wait=False)


def check_free_space(directory: Path, needed: int) -> None:
    """Check that twice the ``needed`` bytes are free, so that the drill never fills the disk.

    Raises:
        CommandError: There is too little free space.

    """
    free = shutil.disk_usage(directory).free
    if free < 2 * needed:
        raise CommandError(
            f"the scratch cluster needs {_format_mib(needed)} in {directory.parent}, and as much "
            f"must remain free, but only {_format_mib(free)} are free: name another directory "
            "with --scratch",
            ExitCode.NO_ROOM,
        )


def _format_mib(count: int) -> str:
    return f"{-(-count // (1024 * 1024))} MiB"


class _ReadyResponse(msgspec.Struct, frozen=True):
    ready: bool


class ScratchCluster:
    """Nodes on this machine with their own ports, secret and data, and no database."""

    def __init__(self, scratch: ScratchDirectory, count: int, taken: Collection[int]) -> None:
        """Configure ``count`` nodes in the scratch directory, on none of the ``taken`` ports."""
        self._scratch = scratch
        self._path = scratch.directory / "cluster.toml"
        self.config: Final[ClusterConfig] = _write_config(self._path, count, taken)
        self.names: Final = [member.name for member in self.config.members]
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def restore(self, state: Sequence[bytes]) -> None:
        """Write the cluster's initial state, as ``gorillad restore`` does."""
        first = self.names[0]
        write_genesis(self.config.data_dir(first), first, state)

    @contextmanager
    def run_nodes(self) -> Iterator[None]:
        """Run the nodes during the block, then kill them: they need no graceful shutdown."""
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
        # If this process is killed, the nodes' stdin closes and they stop.
        command = build_gorillad_command(
            "run", "--config", str(self._path), "--node", name, "--stop-with-stdin"
        )
        with self._log_path(name).open("wb") as log:
            return subprocess.Popen(  # noqa: S603 - our own program
                command,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=given,
                pass_fds=[self._scratch.lock],
                start_new_session=True,
            )

    def _log_path(self, name: str) -> Path:
        return self._scratch.directory / f"{name}.log"

    async def wait_until_ready(self) -> None:
        """Wait until every node has the state and serves requests.

        Raises:
            CommandError: A node exited.

        """
        waiting = list(self.names)
        while waiting:
            responses = await asyncio.gather(
                *(
                    self._client(name).try_get("/_ready", _ReadyResponse, READY_REQUEST_TIMEOUT_S)
                    for name in waiting
                )
            )
            waiting = [
                n for n, response in zip(waiting, responses, strict=True) if response is None
            ]
            self._check_alive()
            if waiting:
                await asyncio.sleep(READY_POLL_INTERVAL_S)  # noqa: TID251 - another process has no event

    def _check_alive(self) -> None:
        for name, process in self._processes.items():
            code = process.poll()
            if code is not None:
                lines = self._log_path(name).read_text(errors="replace").strip().splitlines()
                why = f": {lines[-1]}" if lines else ""
                raise CommandError(
                    f"the restored cluster does not work: {name} {describe_exit(code)}{why}",
                    ExitCode.NOT_RESTORED,
                )

    async def iterate_locks(self, name: str) -> AsyncIterator[HeldLockBody]:
        """Yield every lock that the node lists, ordered by name.

        Raises:
            CommandError: The node does not respond.

        """
        client, cursor = self._client(name), ""
        while True:
            path = f"/api/v1/locks?limit={LOCKS_PER_PAGE}{cursor}"
            try:
                page = await client.request("GET", path, LockListBody, timeout_s=PAGE_TIMEOUT_S)
            except (CommandError, NodeUnreachableError) as error:
                self._check_alive()
                raise CommandError(
                    f"the restored cluster can't be read: {error}", ExitCode.NOT_RESTORED
                ) from error
            for lock in page.locks:
                yield lock
            if page.cursor is None:
                return
            cursor = f"&cursor={quote(page.cursor, safe='')}"

    def read_snapshot_state(self, name: str) -> FrozenTable:
        """Return the state in a node's local snapshot. The nodes must have been stopped.

        Raises:
            CommandError: The node has no snapshot.

        """
        with DirectoryDisk(self.config.data_dir(name)) as disk:
            snapshot = SnapshotStore(disk).latest()
            if snapshot is None:
                raise CommandError(
                    f"{name} did not store the restored state", ExitCode.NOT_RESTORED
                )
            return decode_snapshot(snapshot.chunks())

    def _client(self, name: str) -> LocalClient:
        return LocalClient(self.config, self.config.member(name))


def _write_config(path: Path, node_count: int, taken_ports: Collection[int]) -> ClusterConfig:
    ports = _find_free_ports(2 * node_count, taken_ports)
    members = [
        _MEMBER_TEMPLATE.format(
            name=f"n{i + 1}", host=_HOST, http=ports[2 * i], peer=ports[2 * i + 1]
        )
        for i in range(node_count)
    ]
    data = msgspec.json.encode(str(path.parent / "data")).decode()
    text = _CONFIG_TEMPLATE.format(secret=secrets.token_hex(32), data=data) + "".join(members)
    path.write_text(text)  # in a directory that only this user can enter
    return load_config(path, {})


def _find_free_ports(count: int, taken_ports: Collection[int]) -> list[int]:
    """Return ``count`` free ports on this machine, none of them in ``taken_ports``."""
    found: list[int] = []
    for _ in range(_PORT_ATTEMPTS):
        port = secrets.choice(SCRATCH_PORT_RANGE)
        if port in taken_ports or port in found:
            continue
        with suppress(OSError), socket.create_server((_HOST, port)):
            found.append(port)
        if len(found) == count:
            return found
    raise CommandError("there are no free ports for a scratch cluster", ExitCode.NO_ROOM)
