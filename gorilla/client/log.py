"""The client's log, ``gorilla.client``.

``logging`` is never imported here: it is slow to load, and a finalizer may log in the middle of any
import, including that of ``logging`` itself. A program that has not loaded it has not configured it
either, so warnings and errors then go to stderr, as they would by default.
"""

import contextlib
import sys
from typing import Any, Final


class _Log:
    """A proxy for the ``gorilla.client`` logger that works without importing ``logging``."""

    def __init__(self) -> None:
        self._is_muted = False

    def mute(self) -> None:
        """Log nothing until :meth:`unmute`, for programs that report these events themselves."""
        self._is_muted = True

    def unmute(self) -> None:
        self._is_muted = False

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401  whatever a logger has
        if self._is_muted:
            return _discard_message
        logging: Any = sys.modules.get("logging")
        if hasattr(logging, "captureWarnings"):  # defined last in logging, so it has loaded
            return getattr(logging.getLogger("gorilla.client"), name)
        return {
            "warning": _write_to_stderr,
            "error": _write_to_stderr,
            "exception": _write_exception_to_stderr,
        }.get(name, _discard_message)


def _discard_message(*_arguments: object) -> None:
    pass


def _write_to_stderr(message: str, *arguments: object) -> None:
    # Ignore errors: even if stderr is missing, closed or busy, the caller must continue, for
    # example to report a lost lock.
    with contextlib.suppress(AttributeError, OSError, RuntimeError, ValueError):
        sys.stderr.write(f"{message % arguments if arguments else message}\n")


def _write_exception_to_stderr(message: str, *arguments: object) -> None:
    _write_to_stderr(message, *arguments)
    if (error := sys.exception()) is not None:
        sys.__excepthook__(type(error), error, error.__traceback__)


log: Final = _Log()
