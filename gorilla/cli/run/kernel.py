"""Linux-specific kernel features, with fallbacks for other systems.

A process can die with its parent and adopt orphaned descendants. A timer includes the time that the
machine is suspended. Signals are read from a file descriptor, which also shows whether the kernel
sent them.
"""

import contextlib
import ctypes
import os
import select
import signal
import struct
import sys
from collections.abc import Iterable
from math import inf
from typing import Final, NamedTuple

from gorilla.client.core.clock import compensate_sleep_s, now_s

IS_LINUX: Final = os.uname().sysname == "Linux"

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_PR_SET_CHILD_SUBREAPER: Final = 36
_CLOCK_BOOTTIME: Final = 7
_SIGINFO: Final = struct.Struct("=Iii116x")  # number, errno, code
_SI_KERNEL: Final = 0x80

POLL_INTERVAL_S: Final = 0.05
"""Seconds between two polls of the clock if the kernel has no suspend-aware timer."""

_libc: Final = ctypes.CDLL(None, use_errno=True) if IS_LINUX else None


def _prctl(option: int, value: int | bytes) -> bool:
    return _libc is not None and _libc.prctl(option, value, 0, 0, 0) == 0


def die_with_parent() -> bool:
    """Have the kernel kill this process when its parent thread ends; return whether it will."""
    return _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def adopt_orphans() -> bool:
    """Become the parent of orphaned descendants (a subreaper); return whether that is supported."""
    return _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def set_process_name(name: str) -> None:
    """Set the name of this process in ``ps`` (at most 15 characters)."""
    _prctl(_PR_SET_NAME, name.encode())


class DeadlineSelector:
    """Waits until a file descriptor is readable, or until a deadline on the ``now_s`` clock."""

    def __init__(self) -> None:
        self._poll = select.poll()
        self._timer = _create_timerfd()
        if self._timer is not None:
            self.add(self._timer)

    def add(self, file: int) -> None:
        self._poll.register(file, select.POLLIN)

    def remove(self, file: int) -> None:
        self._poll.unregister(file)

    def wait_until(self, at_s: float) -> set[int]:
        """Wait until ``at_s`` at most, and return the descriptors that are readable or closed."""
        while True:
            left_s = at_s - now_s()
            ready = {file for file, _ in self._poll.poll(self._poll_timeout_ms(left_s))} - {
                self._timer
            }
            if ready or left_s <= 0:
                return ready

    def _poll_timeout_ms(self, left_s: float) -> float | None:
        """Return the poll timeout, or None if the kernel timer will wake the poll."""
        if self._timer is None or left_s <= 0:
            return max(0.0, min(POLL_INTERVAL_S, left_s)) * 1000
        _set_timer(self._timer, compensate_sleep_s(left_s))
        return None

    def close(self) -> None:
        if self._timer is not None:
            os.close(self._timer)


def _create_timerfd() -> int | None:
    if _libc is None:
        return None
    # The flags are those of open: the file is not inherited, and reads never block.
    file = int(_libc.timerfd_create(_CLOCK_BOOTTIME, os.O_CLOEXEC | os.O_NONBLOCK))
    return file if file >= 0 else None


def _set_timer(timer: int, in_s: float) -> None:
    """Set the timer to expire in ``in_s`` seconds, and clear an earlier expiry."""
    assert _libc is not None
    whole, rest = (0, 0) if in_s == inf else divmod(max(1, int(in_s * 1e9)), 10**9)
    setting = (ctypes.c_long * 4)(0, 0, whole, rest)
    if _libc.timerfd_settime(timer, 0, setting, None) != 0:
        raise OSError(ctypes.get_errno(), "timerfd_settime")


class ReceivedSignal(NamedTuple):
    """A signal that was received."""

    number: int
    from_terminal: bool
    """Whether the kernel sent the signal on behalf of the terminal, as for Ctrl-C. Such a signal
    goes to the whole foreground process group."""


class SignalReader:
    """Receives signals through a file descriptor, so that they do not interrupt this process."""

    def __init__(self, numbers: Iterable[int]) -> None:
        """Receive the given signals from now on. Any threads must be started after this call."""
        self._numbers = frozenset(numbers)
        self._old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())
        self._old_handlers = {}
        self._read_end, self._write_end = -1, -1
        if _libc is not None:
            signal.pthread_sigmask(signal.SIG_BLOCK, self._numbers)
            self._read_end = _create_signalfd(self._numbers)
            return
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._read_end, False)
        os.set_blocking(self._write_end, False)
        signal.set_wakeup_fd(self._write_end, warn_on_full_buffer=False)
        self._old_handlers = {n: signal.signal(n, lambda *_: None) for n in self._numbers}

    def fileno(self) -> int:
        """Return a file descriptor that is readable when a signal has arrived."""
        return self._read_end

    def read(self) -> list[ReceivedSignal]:
        try:
            data = os.read(self._read_end, 32 * _SIGINFO.size)
        except BlockingIOError:
            return []
        if _libc is not None:
            return [
                ReceivedSignal(number, code == _SI_KERNEL)
                for number, _, code in _unpack_siginfo(data)
            ]
        # The sender is unknown here, but these signals usually come from the keyboard.
        keys = (signal.SIGINT, signal.SIGQUIT)
        return [
            ReceivedSignal(number, number in keys) for number in data if number in self._numbers
        ]

    def close(self) -> None:
        """Stop receiving signals, and restore the previous handlers and mask."""
        if self._write_end >= 0:
            signal.set_wakeup_fd(-1)
            for number, handler in self._old_handlers.items():
                signal.signal(number, handler)
            os.close(self._write_end)
        os.close(self._read_end)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._old_mask)


def _unpack_siginfo(data: bytes) -> Iterable[tuple[int, int, int]]:
    return _SIGINFO.iter_unpack(data)


def _create_signalfd(numbers: Iterable[int]) -> int:
    assert _libc is not None
    bits = 8 * ctypes.sizeof(ctypes.c_ulong)
    members = (ctypes.c_ulong * (1024 // bits))()
    for number in numbers:
        members[(number - 1) // bits] |= 1 << (number - 1) % bits
    file = int(_libc.signalfd(-1, members, os.O_CLOEXEC | os.O_NONBLOCK))
    if file < 0:
        raise OSError(ctypes.get_errno(), "signalfd")
    return file


def raise_priority(niceness: int) -> None:
    """Give this process a higher priority than ``niceness``, if that is permitted.

    Linux may share CPU time among sessions first (autogroup), and niceness then counts only within
    a session: a command that starts hundreds of sessions would starve this process. Real-time
    processes come first regardless.
    """
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, niceness - 10)
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            # Children of this process do not inherit the real-time policy.
            os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(1))
