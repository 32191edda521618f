"""Starts ``gorillad`` by a fork of a process that has loaded it, which saves a second each time.

What starts is still a process of its own, with its own environment, files and signals. A command
that needs a fresh interpreter gets one, and so does every command in ``make ci-long``.
"""

import multiprocessing
import multiprocessing.connection
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path

GORILLAD = [sys.executable, "-m", "gorilla.daemon"]
ROOT = Path(__file__).parents[2]

_context = multiprocessing.get_context("forkserver")
_status = threading.Lock()
"""An exit code can be read only once, and ``start`` reads those of all processes."""
_is_enabled = False


def enable() -> None:
    """Fork from now on. Benchmarks don't: they measure starts and memory."""
    global _is_enabled  # noqa: PLW0603 - once for a run of the tests
    _context.set_forkserver_preload(["tests.support.preloaded"])
    _is_enabled = True


class Forked:
    """As much of ``subprocess.Popen`` as tests use of a node."""

    def __init__(
        self, command: Sequence[str], cwd: Path, env: Mapping[str, str], out: Path, err: Path
    ) -> None:
        self.args = command
        arguments = (command[len(GORILLAD) :], cwd, dict(env), out, err)
        self._process = _context.Process(target=_gorillad, args=arguments, daemon=True)
        with _status:
            self._process.start()
        self.pid = self._process.pid

    def poll(self) -> int | None:
        with _status:
            return self._process.exitcode

    returncode = property(poll)

    def wait(self, timeout: float | None = None) -> int:
        if self.poll() is None:
            multiprocessing.connection.wait([self._process.sentinel], timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            try:
                os.kill(self.pid, number)
            except ProcessLookupError:  # its exit code is on the way
                self.wait()

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def start(
    command: Sequence[str], cwd: Path, env: Mapping[str, str], out: Path, err: Path
) -> Forked | subprocess.Popen[bytes]:
    """Start a command that appends its output to files."""
    with out.open("ab") as stdout, err.open("ab") as stderr:
        if _can_fork(command, cwd, env):
            return Forked(command, cwd, env, out, err)
        return subprocess.Popen(
            command, cwd=cwd, env=env, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr
        )


def run(
    command: Sequence[str], cwd: Path, env: Mapping[str, str], timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Run a command to its end."""
    with tempfile.TemporaryDirectory() as directory:
        out, err = Path(directory, "out"), Path(directory, "err")
        process = start(command, cwd, env, out, err)
        try:
            code = process.wait(timeout_s)
        finally:
            process.kill()
            process.wait()
        return subprocess.CompletedProcess(command, code, out.read_text(), err.read_text())


def _can_fork(command: Sequence[str], cwd: Path, env: Mapping[str, str]) -> bool:
    # The interpreter and libraries read their variables as they are loaded.
    changed = {name for name, _ in env.items() ^ os.environ.items()} - {"PYTEST_CURRENT_TEST"}
    return (
        _is_enabled
        and list(command[: len(GORILLAD)]) == GORILLAD
        and (cwd == ROOT or not (cwd / "gorilla").exists())
        and all(name.startswith("GORILLA_") for name in changed)
    )


def _gorillad(arguments: list[str], cwd: Path, env: dict[str, str], out: Path, err: Path) -> None:
    for number, path in ((1, out), (2, err)):
        with path.open("ab") as file:
            os.dup2(file.fileno(), number)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    sys.argv = ["gorillad", *map(str, arguments)]
    sys.exit(sys.modules["gorilla.daemon.__main__"].main())
