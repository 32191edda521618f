"""Handles Ctrl-C and SIGTERM so that a command ends properly and releases what it holds.

Python raises KeyboardInterrupt at any point of the program. This may be inside a library's lock,
which then stays locked for ever, or in code that the garbage collector calls, which ignores the
exception. So the clean-up has a time limit, and a second Ctrl-C ends it at once.
"""

import os
import signal
import sys
from typing import TYPE_CHECKING, Final, NoReturn

from gorilla.cli.failures import ExitCode

if TYPE_CHECKING:
    from types import FrameType

CLEANUP_S_MAX: Final = 10.0
"""Time limit in seconds of the clean-up after Ctrl-C. It exceeds the time that a client spends on
releasing its locks.
"""

RERAISE_DELAY_S: Final = 0.01
"""Seconds until a swallowed KeyboardInterrupt is raised again."""


class InterruptHandler:
    """Handles Ctrl-C and SIGTERM for a command, and exits the process.

    Attributes:
        is_over: Whether the command has ended, so that there is nothing to clean up.
        ends_by_interrupt: Whether to die of SIGINT, so that a calling shell aborts its script too.

    """

    def __init__(self) -> None:
        self.is_over = False
        self.ends_by_interrupt = False
        self._is_swallowed = False

    def install(self) -> None:
        """Handle signals from now on, except those that the program's caller has ignored."""
        self.is_over = False
        if signal.getsignal(signal.SIGTERM) is not signal.SIG_IGN:
            signal.signal(signal.SIGTERM, self._handle_sigterm)
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            signal.signal(signal.SIGINT, self._handle_sigint)
            sys.unraisablehook = self._handle_unraisable

    def exit(self, code: int) -> NoReturn:
        """Exit the process, skipping the interpreter's clean-up.

        The command has closed what it opened. The clean-up would take a tenth of a short command's
        time, and after Ctrl-C it could wait for a lock for ever.
        """
        self.is_over = True
        for stream in (sys.stdout, sys.stderr):
            try:
                if stream is not None:
                    stream.flush()
            except (OSError, ValueError):
                if stream is sys.stdout:
                    code = code or ExitCode.IO
        if self.ends_by_interrupt:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
            _die_of_signal(signal.SIGINT)
        os._exit(code)

    def _handle_sigterm(self, signum: int, _frame: "FrameType | None") -> NoReturn:
        if self.is_over:
            _die_of_signal(signum)
        sys.exit(128 + signum)

    def _handle_sigint(self, signum: int, _frame: "FrameType | None") -> NoReturn:
        if self.is_over:
            _die_of_signal(signum)
        signal.signal(signum, signal.SIG_DFL)
        self._set_alarm(CLEANUP_S_MAX)
        raise KeyboardInterrupt

    def _handle_unraisable(self, unraisable: "sys.UnraisableHookArgs") -> None:
        if issubclass(unraisable.exc_type, KeyboardInterrupt):
            self._is_swallowed = True
            self._set_alarm(RERAISE_DELAY_S)
            return
        sys.__unraisablehook__(unraisable)

    def _set_alarm(self, seconds: float) -> None:
        signal.signal(signal.SIGALRM, self._handle_alarm)
        signal.setitimer(signal.ITIMER_REAL, seconds)

    def _handle_alarm(self, _number: int, _frame: "FrameType | None") -> None:
        if self.is_over or not self._is_swallowed:
            _die_of_signal(signal.SIGINT)
        self._is_swallowed = False
        self._set_alarm(CLEANUP_S_MAX)
        raise KeyboardInterrupt


def _die_of_signal(signum: int) -> None:
    """Terminate the process immediately by the signal's default action."""
    signal.signal(signum, signal.SIG_DFL)
    os.kill(os.getpid(), signum)


INTERRUPT_HANDLER: Final = InterruptHandler()
"""The process-wide handler of Ctrl-C and SIGTERM."""
