"""Turns a timeout or a stop signal into an exception, so that a command's cleanup code runs."""

import logging
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType
from typing import Final

_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP)
_RERAISE_DELAY_S: Final = 0.01
_FAILED_REPORT_MESSAGE: Final = "Exception in default exception handler"


class TimeLimitError(KeyboardInterrupt):
    """The time limit has passed. As a ``KeyboardInterrupt``, it propagates out of an event loop."""


@contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """Raise :class:`TimeLimitError` in the block when its time is up.

    SIGTERM and SIGHUP raise ``KeyboardInterrupt``, as Ctrl-C does; an ignored SIGHUP stays ignored.
    """
    before = {number: signal.getsignal(number) for number in (signal.SIGALRM, *_STOP_SIGNALS)}
    hook = sys.unraisablehook
    sys.unraisablehook = partial(_reraise_interrupt, hook)
    for number in _STOP_SIGNALS:
        if before[number] is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    # asyncio logs a task's exception when the task is collected, which may be after this block.
    logging.getLogger("asyncio").addFilter(_is_unrelated_to_interrupt)
    _raise_after(seconds, TimeLimitError)
    try:
        yield
    finally:
        sys.unraisablehook = hook
        signal.setitimer(signal.ITIMER_REAL, 0)
        for number, handler in before.items():
            signal.signal(number, handler)


def _is_unrelated_to_interrupt(record: logging.LogRecord) -> bool:
    """Return whether an asyncio log record is about anything other than an interrupted task."""
    error = record.exc_info[1] if record.exc_info else None
    is_interrupt = isinstance(error, KeyboardInterrupt)
    # An interrupt can leave a task half constructed, and asyncio then fails to describe that task.
    return not (is_interrupt or record.msg == _FAILED_REPORT_MESSAGE)


def _raise_after(seconds: float, error: type[BaseException]) -> None:
    def handler(_number: int, _frame: FrameType | None) -> None:
        raise error

    signal.signal(signal.SIGALRM, handler)
    signal.setitimer(signal.ITIMER_REAL, seconds)


def _reraise_interrupt(
    hook: Callable[["sys.UnraisableHookArgs"], object], unraisable: "sys.UnraisableHookArgs"
) -> None:
    """Re-raise an interruption that arrived in a finalizer, where Python swallows exceptions."""
    if issubclass(unraisable.exc_type, KeyboardInterrupt):
        _raise_after(_RERAISE_DELAY_S, unraisable.exc_type)
    else:
        hook(unraisable)
