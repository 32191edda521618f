"""Nodes as child processes: their command line, output and exit status."""

import asyncio
import contextlib
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Final

LINE_BYTES_MAX: Final = 64 * 1024
OUTPUT_DRAIN_TIMEOUT_S: Final = 2.0
"""How long to keep reading a child's output after it exits. The limit is needed because another
process may hold the pipe open."""

LineCallback = Callable[[str, str], None]
"""A callback that receives the name of a process and one line of its output."""


class ChildProcess:
    """A child process whose output is forwarded line by line.

    Its stdin is a pipe from the supervisor. When the supervisor exits, the pipe closes and the
    child stops.

    Attributes:
        name: The prefix of each line of output.

    """

    def __init__(
        self, name: str, process: asyncio.subprocess.Process, on_line: LineCallback
    ) -> None:
        self.name = name
        self._process = process
        self._on_line = on_line
        assert process.stdout is not None
        self._forwarding = asyncio.create_task(self._forward_output(process.stdout))

    @classmethod
    async def start(
        cls,
        name: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        on_line: LineCallback,
    ) -> "ChildProcess":
        """Start ``command`` in its own session, so that Ctrl-C reaches only the supervisor."""
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            limit=LINE_BYTES_MAX,
            env=dict(environment),
            start_new_session=True,
        )
        return cls(name, process, on_line)

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def is_running(self) -> bool:
        return self._process.returncode is None

    async def wait(self) -> int:
        """Wait until the process has exited and its output is read; return the exit code."""
        code = await self._process.wait()
        await asyncio.wait({self._forwarding}, timeout=OUTPUT_DRAIN_TIMEOUT_S)
        self._forwarding.cancel()
        return code

    def terminate(self) -> None:
        self._send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self._send_signal(signal.SIGKILL)

    def _send_signal(self, number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            self._process.send_signal(number)

    async def _forward_output(self, output: asyncio.StreamReader) -> None:
        while True:
            try:
                line = await output.readuntil(b"\n")
            except asyncio.IncompleteReadError as end:
                if end.partial:
                    self._on_line(self.name, _decode_line(end.partial))
                return
            except asyncio.LimitOverrunError:
                line = await output.read(LINE_BYTES_MAX)
            self._on_line(self.name, _decode_line(line))


def _decode_line(line: bytes) -> str:
    return line.decode(errors="replace").rstrip("\r\n")


def describe_exit(code: int) -> str:
    if code >= 0:
        return f"ended with exit code {code}"
    try:
        return f"was ended by {signal.Signals(-code).name}"
    except ValueError:
        return f"was ended by signal {-code}"


def build_gorillad_command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "gorilla.daemon", *arguments]
