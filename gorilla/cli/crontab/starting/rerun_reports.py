"""How ``gorilla job run`` and the ``gorilla cron`` of the line that it starts communicate.

A variable carries the request through the line's shell. The report returns through a named pipe,
because the line may redirect its output, and its exit code can't tell a guard from a run.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

_PIPE_NAME: Final = "report"
_PID_FILE_NAME: Final = "pid"
_REPORT_BYTES_MAX: Final = 1 << 16


class RerunRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What ``gorilla job run`` asks of ``gorilla cron``, which may be of another release.

    Attributes:
        directory: A private directory, with the pipe for the report.
        again: Whether to run the command even if its due time is done.
        added_variables: The variables that cron would not have set, so the job must not get them.

    """

    name: str
    directory: str
    again: bool = False
    added_variables: tuple[str, ...] = ()


class RerunReport(msgspec.Struct, frozen=True):
    """The outcome for the user, and the exit code of ``gorilla job run``."""

    text: str
    code: int


class ReportReceiver:
    """The end of ``gorilla job run``."""

    def __init__(self, directory: str) -> None:
        self._directory = Path(directory)
        os.mkfifo(self._directory / _PIPE_NAME)
        descriptor = os.open(self._directory / _PIPE_NAME, os.O_RDONLY | os.O_NONBLOCK)
        os.set_blocking(descriptor, True)
        self._pipe = os.fdopen(descriptor, "rb")

    def read_sender_pid(self) -> int | None:
        """Return the process id of ``gorilla cron``, or None if it has not begun."""
        try:
            return int((self._directory / _PID_FILE_NAME).read_text())
        except (OSError, ValueError):
            return None

    def wait_for_report(self) -> RerunReport | None:
        """Return the report; or None once no ``gorilla cron`` has the pipe open."""
        try:
            return msgspec.json.decode(self._pipe.readline(_REPORT_BYTES_MAX), type=RerunReport)
        except msgspec.DecodeError:
            return None

    def close(self) -> None:
        self._pipe.close()


@contextmanager
def open_report_pipe(request: RerunRequest) -> Iterator[BinaryIO]:
    """Open the end of ``gorilla cron``; raise OSError if ``gorilla job run`` no longer waits."""
    descriptor = os.open(Path(request.directory, _PIPE_NAME), os.O_WRONLY | os.O_NONBLOCK)
    os.set_blocking(descriptor, True)
    with os.fdopen(descriptor, "wb", buffering=0) as pipe:
        Path(request.directory, _PID_FILE_NAME).write_text(str(os.getpid()))
        yield pipe


def send_report(pipe: BinaryIO, report: RerunReport) -> None:
    text = report.text.encode(errors="backslashreplace").decode()  # a path may be any bytes
    with suppress(BrokenPipeError):
        pipe.write(msgspec.json.encode(RerunReport(text, int(report.code))) + b"\n")
