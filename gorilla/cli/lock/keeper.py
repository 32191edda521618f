"""The keeper: the background process that keeps the lock of ``lock acquire --keep-alive`` alive.

The keeper keeps a session alive, so the token of the session's lock never changes. It never
releases a lock that the command has handed over: work may still be running, so the lock expires as
after a crash.
"""

import contextlib
import os
import select
import signal
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, BinaryIO, Final, NoReturn

import msgspec

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState
from gorilla.cli.terminal.notices import is_timeout_lowered
from gorilla.client.core.clock import now_s
from gorilla.client.errors import GorillaError, SessionNotFound
from gorilla.text.quantities import format_duration

if TYPE_CHECKING:
    from gorilla.wire.sessions import SessionBody

PROCESS_NAME: Final = "gorilla-keeper"

HEARTBEATS_PER_TTL: Final = 3
"""Number of heartbeats sent per session TTL. One is enough, so two may be lost."""
HEARTBEAT_RETRY_S: Final = 1.0
"""Longest pause in seconds after a failed heartbeat."""

_LOCK_ACQUIRED_MESSAGE: Final = b"!\n"


class _SessionHandover(msgspec.Struct, frozen=True):
    secret: str
    ttl_s: float


@contextlib.contextmanager
def start_keeper(
    cli: CliState, owner: str, ttl_s: float, *, keep_alive_s: float, while_pid: int | None
) -> Iterator[Callable[[], "SessionBody"]]:
    """Fork the keeper process, and yield a function that opens a session for it to keep alive.

    This process must have only one thread. A new session replaces one that was lost. If the block
    fails, or this process dies in it, the keeper ends the session.

    Args:
        cli: The invocation, whose settings the keeper uses.
        owner: The owner of the session.
        ttl_s: How long the session outlives the keeper.
        keep_alive_s: The longest time for which the session is kept alive after the ``with`` block.
        while_pid: If given, the keeper exits when the process with this id exits.

    Raises:
        CommandError: There is no such process, or the keeper has died.

    """
    if while_pid is not None and not _make_liveness_check(while_pid)():
        raise CommandError(f"--while-pid: there is no process {while_pid} on this machine.")
    _ = cli.settings  # report invalid settings here, not in the keeper
    read_end, write_end = os.pipe()
    if os.fork() == 0:
        os.close(write_end)
        _run_keeper(cli, read_end, keep_alive_s, while_pid)
    os.close(read_end)

    def open_session() -> "SessionBody":
        session = cli.client().sessions.open(ttl_s, owner)
        _send_to_keeper(
            keeper, msgspec.json.encode(_SessionHandover(session.id, session.ttl)) + b"\n"
        )
        if is_timeout_lowered(ttl_s, session.ttl):
            cli.out.warn(
                f"--timeout is {format_duration(session.ttl)}, not {format_duration(ttl_s)}: the "
                "cluster allows no more (locks.max_timeout_s)."
            )
        return session

    with os.fdopen(write_end, "wb", buffering=0) as keeper:
        yield open_session
        _send_to_keeper(keeper, _LOCK_ACQUIRED_MESSAGE)


def _send_to_keeper(keeper: BinaryIO, message: bytes) -> None:
    try:
        keeper.write(message)
    except BrokenPipeError as error:
        raise CommandError(
            "Nothing keeps the lock alive: its keeper has ended.", ExitCode.LOST
        ) from error


def _make_liveness_check(pid: int) -> Callable[[], bool]:
    """Return a function that checks whether the process ``pid`` is still running."""
    with contextlib.suppress(AttributeError, OSError):
        # A pidfd also detects a zombie, and is not fooled by a reused process id.
        file = os.pidfd_open(pid)  # type: ignore[attr-defined,unused-ignore]
        return lambda: not select.select([file], [], [], 0)[0]

    def exists() -> bool:
        try:
            os.kill(pid, 0)
        except OSError as error:
            return isinstance(error, PermissionError)
        return True

    return exists


def _run_keeper(
    cli: CliState, read_end: int, keep_alive_s: float, while_pid: int | None
) -> NoReturn:
    try:
        from gorilla.cli.run.kernel import set_process_name  # noqa: PLC0415 - only in this process

        os.setsid()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        set_process_name(PROCESS_NAME)
        _close_inherited_files(read_end)
        is_watched_pid_alive = (
            (lambda: True) if while_pid is None else _make_liveness_check(while_pid)
        )
        with os.fdopen(0, "rb", buffering=0) as command:
            line: bytes | None = command.readline()
            while line:
                session = msgspec.json.decode(line, type=_SessionHandover)
                keeper = _SessionKeeper(cli, session, is_watched_pid_alive)
                line = keeper.keep_alive_until_message(command)
                if line == _LOCK_ACQUIRED_MESSAGE:
                    keeper.keep_alive_while_locked(keep_alive_s)
                    break
    finally:
        os._exit(0)


def _close_inherited_files(read_end: int) -> None:
    """Close all inherited files except the pipe; a CI step waits until its output is closed."""
    os.dup2(read_end, 0)
    nowhere = os.open(os.devnull, os.O_WRONLY)
    for file in (1, 2):
        os.dup2(nowhere, file)
    for name in os.listdir("/dev/fd"):  # noqa: PTH208 - numbers
        with contextlib.suppress(OSError):  # the listing's own descriptor is already closed
            if int(name) not in {0, 1, 2}:
                os.close(int(name))


class _SessionKeeper:
    """Sends the heartbeats of one session, first for the command and then for its lock."""

    def __init__(
        self, cli: CliState, session: _SessionHandover, is_watched_pid_alive: Callable[[], bool]
    ) -> None:
        self._cli = cli
        self._secret = session.secret
        self._is_watched_pid_alive = is_watched_pid_alive
        self._every_s = session.ttl_s / HEARTBEATS_PER_TTL
        client = cli.client(deadline_s=self._every_s, attempt_s=self._every_s / HEARTBEATS_PER_TTL)
        client.preload_soon()
        self._sessions = client.sessions
        self._next_s = now_s() + self._every_s

    def keep_alive_until_message(self, command: BinaryIO) -> bytes | None:
        """Send heartbeats while the command waits for the lock.

        Returns:
            The command's next message, or None if there is nothing left to keep alive.

        """
        while not select.select([command], [], [], max(0.0, self._next_s - now_s()))[0]:
            if not self._is_watched_pid_alive():
                return None
            try:
                self._send_heartbeat()
            except SessionNotFound:
                # If the command is still waiting, it opens another session. If it already has the
                # lock, it sends ``_LOCK_ACQUIRED_MESSAGE``.
                line = command.readline()
                return line if line and line != _LOCK_ACQUIRED_MESSAGE else None
            except GorillaError:
                self._schedule_retry()
        if line := command.readline():
            return line
        self._end_session()  # the command has failed or died
        return None

    def keep_alive_while_locked(self, keep_alive_s: float) -> None:
        """Send heartbeats until the lock is released or lost, or the keep-alive period is over."""
        until_s = now_s() + keep_alive_s
        while True:
            time.sleep(max(0.0, min(self._next_s, until_s) - now_s()))
            if now_s() >= until_s or not self._is_watched_pid_alive():
                return
            try:
                self._send_heartbeat()
                if not self._sessions.show(self._secret).locks:
                    break
            except SessionNotFound:
                return
            except GorillaError:
                self._schedule_retry()
        self._end_session()

    def _send_heartbeat(self) -> None:
        self._next_s = now_s() + self._every_s
        self._sessions.keep(self._secret)

    def _schedule_retry(self) -> None:
        self._next_s = min(self._next_s, now_s() + HEARTBEAT_RETRY_S)

    def _end_session(self) -> None:
        self._cli.client().sessions.end(self._secret)
