"""The entry point of the ``gorilla`` command-line tool."""

import gc
import os
import sys

from gorilla import WINDOWS_UNSUPPORTED_MESSAGE
from gorilla.module_path import put_own_modules_first

TYPE_CHECKING = False  # until sys.path is fixed, `typing` could be another program's module
if TYPE_CHECKING:
    from typing import NoReturn


INTERNAL_ERROR_EXIT_CODE = 70
"""The exit code of an internal failure, ``ExitCode.SOFTWARE``. Python's default exit code of 1 is
not used, because ``gorilla`` exits with 1 when a lock is held."""

GC_THRESHOLD_OBJECTS = 100_000
"""Threshold of the garbage collector: more objects than startup allocates. Almost none of them are
garbage, so collections would only slow the startup."""


def main() -> "NoReturn":
    """Run ``gorilla``, or tell the user which missing package to install."""
    if sys.platform == "win32":
        sys.stderr.write(f"gorilla: {WINDOWS_UNSUPPORTED_MESSAGE}\n")
        sys.exit(2)  # ExitCode.USAGE
    try:
        gc.set_threshold(GC_THRESHOLD_OBJECTS)
        put_own_modules_first()
        _undo_locale_coercion()
        _run_app()
    except (SystemExit, KeyboardInterrupt):
        raise
    except BaseException as error:  # left uncaught, it would give exit code 1
        try:
            _report_internal_error(error)
        except Exception:  # reporting may fail too, for lack of memory
            os.write(2, b"gorilla: Internal error.\n")
        finally:
            os._exit(INTERNAL_ERROR_EXIT_CODE)  # even if nobody reads stderr, or no memory is left


def _undo_locale_coercion() -> None:
    """Restore ``LC_CTYPE``, which Python sets in the C locale, for the commands that we start."""
    if os.environ.get("LC_CTYPE") not in {"C.UTF-8", "C.utf8", "UTF-8"}:
        return
    try:
        with open("/proc/self/environ", "rb") as file:  # noqa: PTH123 - pathlib is slow to import
            entries = [entry.partition(b"=") for entry in file.read().split(b"\0")]
    except OSError:
        return  # the original value is unknown
    del os.environ["LC_CTYPE"]
    os.environb.update({name: value for name, _, value in entries if name == b"LC_CTYPE"})


def _run_app() -> "NoReturn":
    import signal  # noqa: PLC0415 - one's own

    # While modules are being imported, Ctrl-C exits silently, as it does in other programs.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        from gorilla.cli.app import main as run  # noqa: PLC0415 - it needs packages of an extra
    except ModuleNotFoundError as error:
        from gorilla.cli.failures import CLI_EXTRA_PACKAGES, explain_error  # noqa: PLC0415

        if error.name not in CLI_EXTRA_PACKAGES:
            raise
        failure = explain_error(error)
        sys.stderr.write(f"gorilla: {failure.sentence}\n")
        sys.exit(int(failure.code))
    run()


def _report_internal_error(error: BaseException) -> None:
    """Report an internal error on stderr, without importing any further module."""
    if os.environ.get("GORILLA_DEBUG"):
        sys.excepthook(type(error), error, error.__traceback__)
    sys.stderr.write(
        f"gorilla: Internal error: {type(error).__name__}: {error}."
        " Set GORILLA_DEBUG=1 to see where.\n"
    )
    sys.stderr.flush()


if __name__ == "__main__":
    main()
