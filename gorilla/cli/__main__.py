"""The entry point of ``gorilla``, the command line for people and scripts."""

import gc
import os
import sys

from gorilla import NO_WINDOWS
from gorilla.module_path import own_modules_first

TYPE_CHECKING = False  # until own modules come first, `typing` may be another program's
if TYPE_CHECKING:
    from typing import NoReturn


FAILED = 70
"""The exit code of an internal failure, ``Exit.SOFTWARE``. The interpreter's 1 would mean that a
lock is held."""

OBJECTS_PER_COLLECTION = 100_000
"""More than a start allocates. Next to none of that is garbage, so collections only slow it."""


def main() -> "NoReturn":
    """Run ``gorilla``, or say which package to install first."""
    if sys.platform == "win32":
        sys.stderr.write(f"gorilla: {NO_WINDOWS}\n")
        sys.exit(2)  # Exit.USAGE
    try:
        gc.set_threshold(OBJECTS_PER_COLLECTION)
        own_modules_first()
        _run()
    except (SystemExit, KeyboardInterrupt):
        raise
    except BaseException as error:  # the interpreter would end with 1
        try:
            _report(error)
        except Exception:  # a report needs memory, too
            os.write(2, b"gorilla: Internal error.\n")
        finally:
            os._exit(FAILED)  # even if nobody reads stderr, or no memory is left


def _run() -> "NoReturn":
    import signal  # noqa: PLC0415 - one's own

    # While modules are loaded, Ctrl-C ends the program silently, as it does elsewhere.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        from gorilla.cli.app import main as run  # noqa: PLC0415 - it needs packages of an extra
    except ModuleNotFoundError as error:
        from gorilla.cli.failures import PACKAGES, explained  # noqa: PLC0415

        if error.name not in PACKAGES:
            raise
        failure = explained(error)
        sys.stderr.write(f"gorilla: {failure.sentence}\n")
        sys.exit(int(failure.code))
    run()


def _report(error: BaseException) -> None:
    """Report the error, with as little as may be loaded by now."""
    if os.environ.get("GORILLA_DEBUG"):
        sys.excepthook(type(error), error, error.__traceback__)
    sys.stderr.write(
        f"gorilla: Internal error: {type(error).__name__}: {error}."
        " Set GORILLA_DEBUG=1 to see where.\n"
    )
    sys.stderr.flush()


if __name__ == "__main__":
    main()
