"""The entry point of ``gorillad``: runs one command and reports a failure in one line."""

import argparse
import contextlib
import logging
import sys
from collections.abc import Sequence
from typing import Final

from gorilla.config import ConfigError
from gorilla.daemon.commands.arguments import parser
from gorilla.daemon.failures import CommandError, Exit
from gorilla.extras import install_command
from gorilla.service.errors import GorillaError
from gorilla.text import NOT_A_NAME, is_content, visible

_log = logging.getLogger(__name__)

_FILE_OPTIONS: Final = ("config", "env_file", "ca_cert", "ca_key")


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return the exit code."""
    try:
        from gorilla.daemon.commands.run import COMMANDS  # noqa: PLC0415 - needs packages of an extra
    except ModuleNotFoundError as error:
        if error.name in sys.stdlib_module_names or (error.name or "").startswith("gorilla"):
            raise
        needed = f"{error.name} is not installed: {install_command('server')}"
        return _fail(needed, Exit.USAGE)
    arguments = parser().parse_args(argv)
    if arguments.incomplete is not None:
        arguments.incomplete.print_help(sys.stderr)
        sys.exit(Exit.USAGE)
    _prepare_output()
    try:
        _check_file_names(arguments)
        return int(COMMANDS[arguments.command](arguments))
    except ConfigError as error:
        return _fail(error, Exit.USAGE)
    except CommandError as error:
        return _fail(error, error.code)
    except (GorillaError, OSError) as error:
        return _fail(error, Exit.FAILED)
    except KeyboardInterrupt:
        return _fail("interrupted", Exit.FAILED)


def _check_file_names(arguments: argparse.Namespace) -> None:
    for name in _FILE_OPTIONS:
        if is_content(getattr(arguments, name, None) or ""):
            raise CommandError(f"--{name.replace('_', '-')} {NOT_A_NAME}", Exit.USAGE)


def _prepare_output() -> None:
    """Escape characters that the terminal's encoding lacks, so that no output fails for them."""
    reconfigure = getattr(sys.stdout, "reconfigure", None)
    if reconfigure is not None:
        reconfigure(errors="backslashreplace")


def _fail(error: Exception | str, code: Exit) -> int:
    lines = str(error).splitlines() or [type(error).__name__]
    if _log_is_for_programs():
        for line in lines:
            _log.critical("%s", line)
        return int(code)
    with contextlib.suppress(BrokenPipeError):
        for line in lines:
            sys.stderr.write(f"gorillad: {visible(line)}\n")
    return int(code)


def _log_is_for_programs() -> bool:
    """Return whether this is a node whose log lines are JSON."""
    if not logging.getLogger().handlers:
        return False  # No node has set up its log.
    from gorilla.observability import is_json  # noqa: PLC0415 - needs packages of an extra

    return is_json()
