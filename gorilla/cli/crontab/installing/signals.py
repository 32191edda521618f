"""Lets an installation clean up after a signal, and keeps signals out of its critical steps."""

import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager


def exit_on_hangup() -> AbstractContextManager[None]:
    """Treat a closed terminal like SIGTERM, which unwinds the stack."""
    return _handle([signal.SIGHUP], lambda number: sys.exit(128 + number))


@contextmanager
def defer_signals() -> Iterator[None]:
    """Act on SIGINT, SIGTERM and SIGHUP only after the block."""
    received: list[int] = []
    try:
        with _handle([signal.SIGINT, signal.SIGTERM, signal.SIGHUP], received.append):
            yield
    finally:
        if received:
            signal.raise_signal(received[0])


@contextmanager
def _handle(numbers: Iterable[int], react: Callable[[int], object]) -> Iterator[None]:
    with ExitStack() as undo:
        for number in numbers:
            if signal.getsignal(number) is not signal.SIG_IGN:
                previous = signal.signal(number, lambda received, _frame: react(received))
                undo.callback(signal.signal, number, previous)
        yield
