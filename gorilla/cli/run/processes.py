"""Starts the command of ``gorilla run``, and signals its process tree."""

import contextlib
import errno
import os
import signal
import socket
import sys
from collections.abc import Iterator, Mapping
from itertools import islice
from math import inf
from pathlib import Path
from typing import Final

import msgspec

from gorilla.cli.run.kernel import IS_LINUX, DeadlineSelector, die_with_parent

# -- starting the command, as if our caller had started it directly

SIGNALS_IGNORED_BY_GUARD: Final = frozenset({
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2,
    signal.SIGALRM, signal.SIGPIPE, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU,
})  # fmt: skip
_SIGNALS_IGNORED_BY_PYTHON: Final = frozenset({signal.SIGPIPE, signal.SIGXFSZ})
"""Signals that Python ignores; a command expects their default action."""
_SIGNALS_TO_RESTORE: Final = (
    SIGNALS_IGNORED_BY_GUARD | _SIGNALS_IGNORED_BY_PYTHON | {signal.SIGCHLD}
)
"""The signals that the guard process handles differently from its caller, and that must be reset
for the command."""

_SYSTEMD_PID_VARIABLES: Final = ("LISTEN_PID", "WATCHDOG_PID")
"""Environment variables in which systemd names the process that owns its sockets or its
watchdog."""
_SYSTEMD_PIDFD_VARIABLE: Final = "LISTEN_PIDFDID"

_SHELL: Final = "/bin/sh"
_FIRST_LINE_BYTES_MAX: Final = 256
_STDOUT: Final = 1
_STDERR: Final = 2
_LOG_ERROR_PREFIX: Final = b"log "


class CommandNotStarted(Exception):  # noqa: N818 - the command's fault, and reported as an exit code
    """The command can't be executed, or its log can't be opened; ``number`` is the errno."""

    def __init__(self, number: int, *, is_log: bool = False) -> None:
        super().__init__(os.strerror(number))
        self.number = number
        self.is_log = is_log


class InheritedProcessState(msgspec.Struct, frozen=True):
    """The state that this process inherited from its caller, and that the command must get too."""

    ignored: frozenset[int]
    blocked: frozenset[int]
    niceness: int
    pid: int = msgspec.field(default_factory=os.getpid)

    @classmethod
    def now(cls) -> "InheritedProcessState":
        """Return the current state, before anything is changed."""
        numbers = _SIGNALS_TO_RESTORE - _SIGNALS_IGNORED_BY_PYTHON
        return cls(
            ignored=frozenset(n for n in numbers if signal.getsignal(n) is signal.SIG_IGN),
            blocked=frozenset(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
            niceness=os.getpriority(os.PRIO_PROCESS, 0),
        )

    def environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return the command's environment, with systemd's process id variables updated.

        Args:
            variables: The intended variables. In a systemd variable, the wrapper's process id is
                replaced by the command's.

        """
        own = {
            n: str(os.getpid()) for n in _SYSTEMD_PID_VARIABLES if variables.get(n) == str(self.pid)
        }
        found = {**variables, **own}
        if own:
            found.pop(_SYSTEMD_PIDFD_VARIABLE, None)
        return found

    def restore(self) -> None:
        """Restore the inherited state in a process that is about to become the command."""
        for number in _SIGNALS_TO_RESTORE:
            signal.signal(number, signal.SIG_IGN if number in self.ignored else signal.SIG_DFL)
        with contextlib.suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, 0, self.niceness)
        signal.set_wakeup_fd(-1)
        signal.pthread_sigmask(signal.SIG_SETMASK, self.blocked)


class CommandSpec(msgspec.Struct, frozen=True):
    """A command to start, with its process group and the process state that it inherits.

    Attributes:
        words: The program and its arguments.
        group: The process group that the command joins, or 0 for a new group.
        log: The file to which both of the command's streams are appended.
        stderr: The descriptor that replaces the command's standard error, even with a log.
        log_handover: The socket over which the reader of ``stderr`` gets the open log.

    """

    words: tuple[str, ...]
    group: int = 0
    inherited: InheritedProcessState = msgspec.field(default_factory=InheritedProcessState.now)
    log: str | None = None
    stderr: int | None = None
    log_handover: socket.socket | None = None


def start_command(
    command: CommandSpec, environment: Mapping[str, str], *, until_s: float = inf
) -> int:
    """Start a command as a child that is killed when this process ends; return its process id.

    This process must have only one thread.

    Args:
        command: The command to start.
        environment: The environment of the command.
        until_s: The time until which to wait for the exec, since a file server may hang. After
            that, the command counts as started, and exits by itself if it can't be executed.

    Raises:
        CommandNotStarted: The command can't be executed, or its log can't be opened.

    """
    read_end, write_end = os.pipe()
    parent = os.getpid()
    pid = os.fork()
    if pid == 0:
        _exec_in_child(command, environment, parent, write_end)
    os.close(write_end)
    with contextlib.suppress(OSError):  # the child has set its group itself, or has exited
        os.setpgid(pid, command.group or pid)
    if failure := _read_exec_error(read_end, until_s):
        os.waitpid(pid, 0)
        number = failure.removeprefix(_LOG_ERROR_PREFIX)
        raise CommandNotStarted(int(number), is_log=number != failure)
    return pid


def _read_exec_error(read_end: int, until_s: float) -> bytes:
    """Return the errno of a failed exec as text, or b"" after a successful exec or a timeout."""
    watch = DeadlineSelector()
    watch.add(read_end)
    try:
        return os.read(read_end, 64) if watch.wait_until(until_s) else b""
    finally:
        watch.close()
        os.close(read_end)


def _exec_in_child(
    command: CommandSpec, environment: Mapping[str, str], parent: int, write_end: int
) -> None:
    """Replace this process with the command. Never returns."""
    try:
        die_with_parent()
        if os.getppid() != parent:
            os._exit(128 + signal.SIGKILL)
        os.setpgid(0, command.group)
        _redirect_output(command)
        command.inherited.restore()
        found = command.inherited.environment(environment)
        _execvp(command.words, found)
    except CommandNotStarted as error:
        os.write(write_end, _LOG_ERROR_PREFIX + str(error.number).encode())
    except OSError as error:
        os.write(write_end, str(error.errno or errno.EIO).encode())
    except BaseException:  # the forked child must never return to the caller
        os.write(write_end, str(errno.EINVAL).encode())
    finally:
        os._exit(127)


def _redirect_output(command: CommandSpec) -> None:
    """Connect the streams of the process that is about to become the command.

    This process opens the log, as a shell's child does, so that a file server that hangs blocks
    neither the extensions nor the kill.
    """
    log = None if command.log is None else _open_log(command.log)
    if log is not None and command.log_handover is not None:
        socket.send_fds(command.log_handover, [b"\0"], [log])
    stderr = log if command.stderr is None else command.stderr
    for file, stream in ((stderr, _STDERR), (log, _STDOUT)):
        if file is not None:
            os.dup2(file, stream)
            os.set_inheritable(stream, True)  # noqa: FBT003 - dup2 leaves an equal descriptor alone


def _open_log(path: str) -> int:
    """Open the file as ``>>`` does, but don't wait for the reader of a named pipe."""
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOCTTY
    try:
        log = os.open(path, flags | (os.O_NONBLOCK if Path(path).is_fifo() else 0), 0o666)
    except OSError as error:
        raise CommandNotStarted(error.errno or errno.EIO, is_log=True) from error
    os.set_blocking(log, True)
    return log


def _execvp(words: tuple[str, ...], environment: Mapping[str, str]) -> None:
    """Exec the command; as in C's ``execvp``, a script without ``#!`` runs in the shell."""
    path = find_executable(words[0]) or words[0]
    try:
        os.execvpe(path, words, environment)  # noqa: S606 - what it is for
    except OSError as error:
        if error.errno != errno.ENOEXEC or b"\0" in read_first_line(path):
            raise
    os.execve(_SHELL, [_SHELL, "--", path, *words[1:]], environment)  # noqa: S606


def find_executable(program: str) -> str | None:
    """Return the file that a shell would execute for ``program``, or None if there is none."""
    directories = [""] if os.sep in program else [one or os.curdir for one in os.get_exec_path()]
    paths = (os.path.join(directory, program) for directory in directories)  # noqa: PTH118 - as typed
    return next(
        (path for path in paths if os.access(path, os.X_OK) and not Path(path).is_dir()), None
    )


def read_first_line(path: str) -> bytes:
    """Return a file's first line (its ``#!`` line, if any), or b"" if the file is unreadable."""
    try:
        with Path(path).open("rb") as file:
            return file.readline(_FIRST_LINE_BYTES_MAX)
    except OSError:
        return b""


# -- the tree of processes

_PROC_DIRECTORY: Final = Path("/proc")
PROCESSES_LISTED_MAX: Final = 20
"""The largest number of processes that a message names."""

_TREE_SCANS_MAX: Final = 8
"""Maximum number of scans of the process tree, in case a command keeps creating processes."""

STATE_STOPPED: Final = "T"
"""The ``/proc`` state letter of a process that was stopped by SIGSTOP or Ctrl-Z. Such a process
handles no signal until it continues."""


class ProcessInfo(msgspec.Struct, frozen=True):
    """A process in the command's process tree, as listed in messages."""

    pid: int
    name: str
    state: str
    """The process state as one letter, as in ``ps``. D is uninterruptible sleep, in which the
    process can't be killed."""


def format_processes(processes: tuple[ProcessInfo, ...]) -> str:
    """Format a list of processes for a message."""
    if not processes:
        return "something that /proc does not show"
    more = " and others" if len(processes) > PROCESSES_LISTED_MAX else ""
    return ", ".join(_format_process(one) for one in processes[:PROCESSES_LISTED_MAX]) + more


def _format_process(process: ProcessInfo) -> str:
    return f"{process.name} ({process.pid}{', stopped' if process.state == STATE_STOPPED else ''})"


class _ProcStat(msgspec.Struct, frozen=True):
    name: str
    state: str
    parent: int
    group: int


def _read_proc_stat(pid: int) -> _ProcStat | None:
    try:
        text = (_PROC_DIRECTORY / str(pid) / "stat").read_text(errors="replace")
    except OSError:
        return None
    head, _, tail = text.rpartition(")")
    state, parent, group, *_ = tail.split()
    return _ProcStat(head.partition("(")[2], state, int(parent), int(group))


def parent_pid(pid: int) -> int:
    """Return the id of a process's parent, or 0 if it is unknown."""
    stat = _read_proc_stat(pid)
    return 0 if stat is None else stat.parent


def list_children(pid: int) -> list[int]:
    """Return the current children of a process, including zombies."""
    found: list[int] = []
    try:
        for thread in (_PROC_DIRECTORY / str(pid) / "task").iterdir():
            found += map(int, (thread / "children").read_text().split())
    except FileNotFoundError:
        if (_PROC_DIRECTORY / str(pid)).exists() and not _kernel_lists_children():
            return _scan_proc_for_children(pid)
    except OSError:
        return found  # the process has just ended, or is not visible
    return found


def _kernel_lists_children() -> bool:
    own = str(os.getpid())
    return (_PROC_DIRECTORY / own / "task" / own / "children").exists()


def _scan_proc_for_children(parent: int) -> list[int]:
    """Find a process's children by scanning ``/proc``, for kernels that do not list children."""
    numbers = [int(path.name) for path in _PROC_DIRECTORY.glob("[0-9]*")]
    stats = ((pid, _read_proc_stat(pid)) for pid in numbers)
    return [pid for pid, stat in stats if stat is not None and stat.parent == parent]


def iter_descendants(root: int) -> Iterator[int]:
    """Yield every descendant of ``root``, parents before their children.

    If a parent exits meanwhile, ``root`` inherits its children, so the children of ``root`` are
    read repeatedly.
    """
    seen: set[int] = set()
    for _ in range(_TREE_SCANS_MAX):
        level = [pid for pid in list_children(root) if pid not in seen]
        if not level:
            return
        while level:
            seen.update(level)
            yield from level
            level = [child for pid in level for child in list_children(pid) if child not in seen]


def _is_in_group(pid: int, group: int) -> bool:
    stat = _read_proc_stat(pid)
    return stat is not None and stat.group == group


def _signal_descendant(pid: int, signum: int, root: int) -> None:
    """Send a signal to a descendant of ``root``, never to a process that has reused its id."""
    with contextlib.suppress(OSError):  # the process has ended, or belongs to somebody else
        if sys.platform == "linux" and hasattr(os, "pidfd_open"):
            file = os.pidfd_open(pid)
            try:
                if is_descendant(pid, root):
                    signal.pidfd_send_signal(file, signum)
            finally:
                os.close(file)
        else:
            os.kill(pid, signum)


def is_descendant(pid: int, root: int) -> bool:
    """Return whether a process descends from ``root``."""
    while pid > 1:
        stat = _read_proc_stat(pid)
        if stat is None:
            return False
        if stat.parent == root:
            return True
        pid = stat.parent
    return False


class ProcessTree:
    """The command and all processes that it started, seen from its parent process.

    The parent adopts orphans, so all these processes remain its descendants. If it has no child
    left, then nothing is left, whatever groups and sessions were created. Outside Linux, or without
    /proc, the command's process group takes the place of the tree.

    Attributes:
        command: The process id of the command.
        code: The exit code of the command (128 + n after signal n), or None while it runs.
        is_killed: Whether a signal killed the command itself; the exit code does not show that,
            because a shell exits with 128 + n too.
        is_listed: Whether /proc lists the processes of the tree.

    """

    def __init__(self, command: int, group: int) -> None:
        """Watch a child of this process.

        Args:
            command: The child's process id.
            group: The child's process group, or 0 if the child leads its own group.

        """
        self.command = command
        self.code: int | None = None
        self.is_killed = False
        self._group = group or command
        self._own_group = None if group else command
        self._is_reaped = False
        self._root = os.getpid()
        self.is_listed = IS_LINUX and _read_proc_stat(self._root) is not None

    # -- signals

    def signal_command(self, signum: int) -> None:
        if not self._is_reaped:
            with contextlib.suppress(OSError):
                os.kill(self.command, signum)

    def signal_group(self, signum: int) -> None:
        """Send a signal to the command and its descendants in the same process group."""
        if self._has_own_group():
            self._signal_own_group(signum)
            return
        # List all processes before signalling any: children of a dead parent move elsewhere in the
        # tree.
        members = [pid for pid in iter_descendants(self._root) if _is_in_group(pid, self._group)]
        self.signal_command(signum)
        for pid in members:
            if pid != self.command:
                _signal_descendant(pid, signum, self._root)

    def signal_all(self, signum: int) -> None:
        """Send a signal to all processes of the tree, as far as that is permitted."""
        everyone = list(iter_descendants(self._root))
        if self._has_own_group():
            self._signal_own_group(signum)
            everyone = [pid for pid in everyone if not _is_in_group(pid, self._group)]
        elif not everyone:  # /proc is unavailable
            self.signal_command(signum)
        for pid in everyone:
            _signal_descendant(pid, signum, self._root)

    def signal_outside_group(self, signum: int) -> None:
        """Send a signal to all processes outside the command's process group."""
        for pid in [
            pid for pid in iter_descendants(self._root) if not _is_in_group(pid, self._group)
        ]:
            _signal_descendant(pid, signum, self._root)

    def resume_stopped_processes(self) -> None:
        """Send SIGCONT to stopped processes, which handle no other signal until then."""
        if not self.is_listed:
            self.signal_all(signal.SIGCONT)
        for one in list(iter_living_descendants(self._root)):
            if one.state == STATE_STOPPED:
                _signal_descendant(one.pid, signal.SIGCONT, self._root)

    def _has_own_group(self) -> bool:
        """Return whether the command leads a process group whose id can't have been reused yet.

        The id stays reserved until the command is reaped and the last member has ended.
        """
        group = self._own_group
        if self._is_reaped and group is not None and (self.is_listed or not _group_exists(group)):
            self._own_group = None
        return self._own_group is not None

    def _signal_own_group(self, signum: int) -> None:
        # killpg signals all members at once, so none can fork in between.
        assert self._own_group is not None
        with contextlib.suppress(OSError):
            os.killpg(self._own_group, signum)

    # -- exits

    def poll_exits(self) -> None:
        """Record the command's exit code if it has exited, and reap other exited children.

        Where the system has ``waitid``, the process id of the command, and with it that of its
        group, stays reserved until :meth:`reap_command`.
        """
        if self.code is None and (code := self._poll_command()) is not None:
            self.code, self.is_killed = (128 - code, True) if code < 0 else (code, False)
        for pid in list_children(self._root):
            if pid != self.command:
                with contextlib.suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)

    def _poll_command(self) -> int | None:
        """Return the command's exit code or its negated signal number, or None while it runs."""
        try:
            if hasattr(os, "waitid"):  # macOS has it from Python 3.13 on
                end = os.waitid(os.P_PID, self.command, os.WEXITED | os.WNOHANG | os.WNOWAIT)
                if end is None:
                    return None
                return int(end.si_status if end.si_code == os.CLD_EXITED else -end.si_status)
            pid, status = os.waitpid(self.command, os.WNOHANG)
        except ChildProcessError:
            return 128 + signal.SIGKILL  # already reaped, so its exit code is unknown
        self._is_reaped = pid != 0
        return os.waitstatus_to_exitcode(status) if self._is_reaped else None

    def reap_command(self) -> bool:
        """Reap the exited command, which frees its id; return whether no process is left."""
        if not self._is_reaped:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(self.command, 0)
            self._is_reaped = True
        return not has_children() and not self._has_own_group()

    def is_only_command_left(self) -> bool:
        """Return whether the command has ended and nothing else seems to be left."""
        return self.code is not None and set(list_children(self._root)) <= {self.command}

    def list_leftover_processes(self) -> tuple[ProcessInfo, ...]:
        """Return the living processes other than the command, as many as a message can list."""
        living = iter_living_descendants(self._root)
        return tuple(
            islice(
                (process for process in living if process.pid != self.command),
                PROCESSES_LISTED_MAX + 1,
            )
        )


def has_children() -> bool:
    """Reap exited children, and return whether any child is left."""
    try:
        while os.waitpid(-1, os.WNOHANG) != (0, 0):
            continue
    except ChildProcessError:
        return False
    return True


def iter_living_descendants(root: int) -> Iterator[ProcessInfo]:
    """Yield the descendants of ``root``, except zombies."""
    for pid in iter_descendants(root):
        stat = _read_proc_stat(pid)
        if stat is not None and stat.state not in "ZX":
            yield ProcessInfo(pid, stat.name, stat.state)


def list_first_descendants(root: int) -> tuple[ProcessInfo, ...]:
    """Return up to ``PROCESSES_LISTED_MAX`` + 1 living descendants of ``root``, for a message."""
    return tuple(islice(iter_living_descendants(root), PROCESSES_LISTED_MAX + 1))


def _group_exists(group: int) -> bool:
    try:
        with contextlib.suppress(PermissionError):  # its members belong to another user
            os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


def kill_all_descendants(pause_s: float) -> Iterator[float]:
    """Kill every descendant of this process until none is left; yield the pauses between attempts.

    This process must adopt orphans and have no other children.
    """
    root = os.getpid()
    while has_children():
        for pid in iter_descendants(root):
            _signal_descendant(pid, signal.SIGKILL, root)
        yield pause_s
