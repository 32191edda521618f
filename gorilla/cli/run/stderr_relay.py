"""The relay: a process that passes the command's standard error on, and remembers its end.

It is a process of its own, so that a reader that blocks delays neither the wrapper nor the guard,
and so that processes which outlive the run can still write. It exits when the last of them has.
"""

import gc
import os
import select
import signal
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import pairwise
from typing import Final, NoReturn

from gorilla.cli.run.kernel import set_process_name
from gorilla.cli.run.line_secrets import find_line_secrets
from gorilla.cli.run.processes import SIGNALS_IGNORED_BY_GUARD
from gorilla.wire.failure_text import FAILURE_BYTES_MAX, clean_failure_text

PROCESS_NAME: Final = "gorilla-stderr"

_TAIL_BYTES_MAX: Final = 8 * FAILURE_BYTES_MAX
"""More than is sent, because cleaning removes colours, and masks only whole secrets."""
_READ_BYTES_MAX: Final = 1024 * 1024
"""The capacity of the largest pipe, so that one read empties it."""
_RESPONSE_TIMEOUT_S: Final = 1.0
_MESSAGE_END: Final = b"\0"
_STDERR: Final = 2


class StderrRelay:
    """The wrapper's handle on the relay of one run.

    The wrapper closes its half of a socket when the command has ended. The relay then sends the
    text. Once it has passed all output on, it sends the log's write error, or an empty message.

    Attributes:
        sink: The relay's pipe, which replaces the command's standard error.
        log_handover: With a log, the socket to which the command's process sends the open file.

    """

    def __init__(self, words: Sequence[str], *, has_log: bool) -> None:
        """Fork the relay for the command ``words``; this process must have only one thread."""
        source, self.sink = os.pipe()
        self._control, far_end = socket.socketpair()
        self.log_handover: socket.socket | None
        self.log_handover, log_receiver = socket.socketpair() if has_log else (None, None)
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS_IGNORED_BY_GUARD)
        self._pid = os.fork()
        if self._pid == 0:
            _run_relay(source, far_end, log_receiver, words)  # the signals stay blocked there
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        os.close(source)
        far_end.close()
        if log_receiver is not None:
            log_receiver.close()
        self._received = b""

    @property
    def log_error(self) -> str:
        """Why output is missing in the log, or ""; known after :meth:`wait_until_flushed`."""
        return b"".join(self._received.split(_MESSAGE_END)[1:2]).decode(errors="replace")

    def read_failure_text(self) -> str:
        """Return the clean end of what was written so far; empty if the relay doesn't respond."""
        with suppress(OSError):
            self._control.shutdown(socket.SHUT_WR)
        self._receive(1, _RESPONSE_TIMEOUT_S)
        return self._received.partition(_MESSAGE_END)[0].decode(errors="replace")

    def wait_until_flushed(self, wait_for_file: Callable[[int], bool]) -> None:
        """Wait until the reader has the output up to :meth:`read_failure_text`.

        Our exit may end a container, and the relay with it. ``wait_for_file`` waits until a
        descriptor is readable, or returns False to give up.
        """
        messages = 2
        while self._received.count(_MESSAGE_END) < messages:
            if not wait_for_file(self._control.fileno()) or self._receive(messages, 0):
                return

    def close(self) -> None:
        """Reap the relay, unless it is still needed. The guard must have exited."""
        os.close(self.sink)
        if self.log_handover is not None:
            self.log_handover.close()
        self.read_failure_text()
        if self._receive(3, _RESPONSE_TIMEOUT_S):
            with suppress(ChildProcessError):  # it was killed with the guard, or SIGCHLD is ignored
                os.waitpid(self._pid, 0)
        self._control.close()

    def _receive(self, messages: int, timeout_s: float) -> bool:
        """Wait until so many messages have arrived in all; return whether the relay has exited."""
        self._control.settimeout(timeout_s)
        try:
            while self._received.count(_MESSAGE_END) < messages:
                if not (data := self._control.recv(_TAIL_BYTES_MAX)):
                    return True
                self._received += data
        except OSError as error:
            return isinstance(error, ConnectionError)
        return False


def start_stderr_relay(words: Sequence[str], *, has_log: bool) -> StderrRelay | None:
    """Start a relay, unless the command's standard error is closed, or a terminal that it needs."""
    is_kept = not has_log and (sys.__stderr__ is None or os.isatty(_STDERR))
    return None if is_kept else StderrRelay(words, has_log=has_log)


def _run_relay(
    source: int, control: socket.socket, log_receiver: socket.socket | None, words: Sequence[str]
) -> NoReturn:
    try:
        os.setpgid(0, 0)  # the command may still write after the wrapper's group was killed
        gc.disable()
        set_process_name(PROCESS_NAME)
        # Nobody may wait for another inherited descriptor, such as that of a file lock. With a log,
        # that includes our standard error, which cron reads to its end.
        target = _STDERR if log_receiver is None else log_receiver.fileno()
        kept = sorted((-1, target, source, control.fileno(), os.sysconf("SC_OPEN_MAX")))
        for low, high in pairwise(kept):
            if low + 1 < high:
                os.closerange(low + 1, high)
        _RelayLoop(source, log_receiver).run(control, words)
    finally:
        os._exit(0)


class _RelayLoop:
    """Copies the pipe to standard error or the log. A second thread responds if a write blocks."""

    def __init__(self, source: int, log_receiver: socket.socket | None) -> None:
        os.set_blocking(source, False)
        self._source = source
        self._log_receiver = log_receiver
        self._log_error = ""
        self._is_open = True
        self._tail = b""
        self._pending: deque[bytes] = deque()
        """At most one read of each thread."""
        self._reading, self._writing = threading.Lock(), threading.Lock()

    def run(self, control: socket.socket, words: Sequence[str]) -> None:
        responder = threading.Thread(target=self._respond, args=(control, words))
        responder.start()
        while self._is_open:
            _wait_for(self._source, select.POLLIN)
            self._read()
            self._write_pending()
        with self._reading:
            os.close(self._source)
        responder.join()

    def _respond(self, control: socket.socket, words: Sequence[str]) -> None:
        with suppress(OSError):  # the wrapper has died
            control.recv(1)
        self._read()
        tail = self._tail
        # The environment has the variables of the crontab, and those before `gorilla` on the line.
        secrets = find_line_secrets(words, os.environ) if tail else ()
        text = clean_failure_text(tail, secrets, is_cut=len(tail) == _TAIL_BYTES_MAX)
        with suppress(OSError):
            control.sendall(text.encode() + _MESSAGE_END)
        self._write_pending()
        with suppress(OSError):
            control.sendall(self._log_error.encode() + _MESSAGE_END)

    def _read(self) -> None:
        with self._reading, suppress(BlockingIOError):
            if self._is_open and (data := os.read(self._source, _READ_BYTES_MAX)):
                self._tail = (self._tail + data)[-_TAIL_BYTES_MAX:]
                self._pending.append(data)
            else:
                self._is_open = False

    def _write_pending(self) -> None:
        with self._writing:
            while self._pending:
                data = self._pending.popleft()
                try:
                    if rest := data[os.write(self._target, data) :]:
                        self._pending.appendleft(rest)
                except BlockingIOError:  # another process has made the stream non-blocking
                    self._pending.appendleft(data)
                    _wait_for(self._target, select.POLLOUT)
                except OSError as error:
                    self._handle_write_error(error)

    @cached_property
    def _target(self) -> int:
        """The descriptor to write to. The log was sent before the command could write anything."""
        if self._log_receiver is None:
            return _STDERR
        _, files, _, _ = socket.recv_fds(self._log_receiver, 1, 1)
        return files[0]

    def _handle_write_error(self, error: OSError) -> None:
        if self._log_receiver is None or isinstance(error, BrokenPipeError):
            self._is_open = False  # the command gets SIGPIPE: a pipe has no other error
        else:
            self._log_error = error.strerror or str(error)  # after >>, a full disk kills nobody


def _wait_for(file: int, event: int) -> None:
    poll = select.poll()
    poll.register(file, event)
    poll.poll()
