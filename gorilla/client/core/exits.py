"""Describes the exception that ends a lock's ``with`` block: its exit code, and its text."""

from contextlib import suppress
from types import FrameType
from typing import Final

_EXIT_CODE_MODULUS: Final = 256
"""A process keeps only the lowest byte of its exit code."""


def find_exit_code(error: BaseException) -> int | None:
    """Return the exit code that ``error`` carries; None if it is not a deliberate exit.

    An exit with 0 from a signal handler does not count, because the signal interrupted the work.
    """
    is_of_click = any(
        kind.__name__ == "Exit" and kind.__module__.partition(".")[0] in {"click", "typer"}
        for kind in type(error).__mro__
    )
    if not (is_of_click or isinstance(error, SystemExit)):
        return None
    code = getattr(error, "exit_code" if is_of_click else "code", 1)
    if not isinstance(code, int | None):
        return 1  # Python prints it as a message
    if code:
        return code % _EXIT_CODE_MODULUS or 1
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        if _is_signal_handler(trace.tb_frame, trace.tb_next.tb_frame):
            return None
        trace = trace.tb_next
    return 0


def describe_exception(error: BaseException, *, with_message: bool) -> str:
    """Return the failure text for ``error``: its type as in a traceback, and maybe its message."""
    from gorilla.wire.failure_text import FAILURE_BYTES_MAX, clean_failure_text  # noqa: PLC0415  not for a success

    kind = type(error)
    is_plain = kind.__module__ in {"builtins", "__main__"}
    name = kind.__name__ if is_plain else f"{kind.__module__}.{kind.__name__}"
    with suppress(Exception):  # a faulty ``__str__`` must not prevent the release
        if with_message and (message := clean_failure_text(str(error))):
            room = max(1, FAILURE_BYTES_MAX - len(f"{name}: ".encode()))
            return f"{name}: {message.encode()[-room:].decode(errors='ignore')}"
    return name


def _is_signal_handler(caller: FrameType, frame: FrameType) -> bool:
    """Return whether ``frame`` runs a signal handler: an installed one, or one given ``caller``."""
    import signal  # noqa: PLC0415  not for a plain lock

    handlers = map(signal.getsignal, signal.valid_signals())
    return any(getattr(one, "__code__", None) is frame.f_code for one in handlers) or any(
        value is caller or (type(value) is tuple and any(one is caller for one in value))
        for value in list(frame.f_locals.values())
    )
