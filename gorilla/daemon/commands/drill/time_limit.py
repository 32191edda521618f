"""Ends a command at a time limit, or at a signal, wherever it is; blocks still clean up."""

import logging
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

_ENDS: Final = (signal.SIGTERM, signal.SIGHUP)


class OverdueError(KeyboardInterrupt):
    """The time limit has passed. Like Ctrl-C, it also gets through an event loop."""


@contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """Raise :class:`OverdueError` in the block when its time is up.

    SIGTERM and SIGHUP raise ``KeyboardInterrupt``, as Ctrl-C does; an ignored SIGHUP stays ignored.
    """
    before = {number: signal.getsignal(number) for number in (signal.SIGALRM, *_ENDS)}
    signal.signal(signal.SIGALRM, _overdue)
    for number in _ENDS:
        if before[number] is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    # A task is reported when it is forgotten, which may be after this block.
    logging.getLogger("asyncio").addFilter(_is_fault)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        for number, handler in before.items():
            signal.signal(number, handler)


def _is_fault(record: logging.LogRecord) -> bool:
    """Return whether asyncio reports more than a task that was interrupted with all others."""
    return record.exc_info is None or not isinstance(record.exc_info[1], KeyboardInterrupt)


def _overdue(_number: int, _frame: FrameType | None) -> None:
    raise OverdueError
