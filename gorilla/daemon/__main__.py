"""The entry point of ``gorillad``, which runs a node, or a whole cluster on one machine."""

import gc
import sys

from gorilla import WINDOWS_UNSUPPORTED_MESSAGE
from gorilla.module_path import put_own_modules_first

TYPE_CHECKING = False  # until our own modules are first on the path, `typing` may be shadowed
if TYPE_CHECKING:
    from collections.abc import Sequence

GC_THRESHOLD_OBJECTS = 10_000
"""The garbage collector's threshold: net allocations between two collections.

With Python's default of 700, collection took 7 % of a busy node's time, although a node produces
hardly any garbage, and even more at startup. Scanning this many objects takes a millisecond."""


def main(argv: "Sequence[str] | None" = None) -> int:
    if sys.platform == "win32":
        sys.stderr.write(f"gorillad: {WINDOWS_UNSUPPORTED_MESSAGE}\n")
        return 2  # ExitCode.USAGE
    if argv is None:
        put_own_modules_first()
        gc.set_threshold(GC_THRESHOLD_OBJECTS)
    from gorilla.daemon import core_dumps  # noqa: PLC0415 - among one's own modules
    from gorilla.daemon.command_line import main as run  # noqa: PLC0415

    if argv is None:
        core_dumps.disable()
    return run(argv)


if __name__ == "__main__":
    sys.exit(main())
