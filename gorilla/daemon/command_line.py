"""The command line of ``gorillad``: finds a command, runs it, and reports a failure in one line.

Each command declares its arguments in its own module, and only the invoked command is imported.
"""

import argparse
import contextlib
import importlib.util
import logging
import pkgutil
import re
import sys
from collections.abc import Container, Sequence
from typing import Final, NoReturn

from typing_extensions import override

from gorilla.config import ConfigError
from gorilla.daemon.commands.version import print_version
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.logs import is_json_logging, journal_prefix
from gorilla.service.errors import GorillaError
from gorilla.text.extras import install_command
from gorilla.text.unicode import escape_invisible
from gorilla.values.files import FileError

_log = logging.getLogger(__name__)

DESCRIPTION: Final = "gorillad runs the nodes of Gorilla, a distributed lock service."
EPILOG: Final = """\
Environment variables (GORILLA_...) override the --env-file, which overrides the --config file,
which overrides the defaults. gorillad example-config prints a configuration that explains all
settings. On an installed node, the defaults are /etc/gorilla/cluster.toml and /etc/gorilla/env.

exit codes: 0 success, 1 the command failed, 2 the command line or the configuration is wrong,
70 (run) the node stopped itself to avoid breaking a guarantee, 71 (run) the node was removed from
its cluster
"""

COMMANDS: Final = {
    "run": ("run:declare_command", "run one node until SIGTERM or Ctrl-C"),
    "up": (
        "up:declare_command",
        "run all nodes on this machine, with a PostgreSQL if none is configured",
    ),
    "init": (
        "init.command:declare_command",
        "write or update all files that install a cluster, one folder for each machine",
    ),
    "certificate": (
        "certificate:declare_command",
        "issue a certificate for a node or a client with a private CA",
    ),
    "example-config": ("examples:declare_command", "print an example configuration"),
    "check-config": (
        "check_config:declare_command",
        "check the configuration without starting a node, and show non-default settings",
    ),
    "doctor": ("doctor:declare_command", "examine a data directory without changing it"),
    "migrate": ("database:declare_migrate_command", "bring the tables of the database up to date"),
    "version": ("version:declare_command", "print the version"),
    "snapshots": (None, "list, take, verify and test snapshots in PostgreSQL"),
    "snapshots list": ("snapshots:declare_list_command", "list the snapshots, newest first"),
    "snapshots take": (
        "snapshots:declare_take_command",
        "ask a running node to store a snapshot now",
    ),
    "snapshots verify": (
        "snapshots:declare_verify_command",
        "read a snapshot and verify its digest",
    ),
    "snapshots drill": (
        "drill.command:declare_command",
        "restore a snapshot into a scratch cluster on this machine, and compare it",
    ),
    "restore": (
        "restore:declare_restore_command",
        "prepare an empty node to form a new cluster from a snapshot or a survivor's data",
    ),
    "begin-anew": (
        "restore:declare_begin_anew_command",
        "let empty nodes form a cluster without the locks of the one that was lost",
    ),
    "token": (None, "create the first access token of a cluster"),
    "token bootstrap": (
        "token:declare_command",
        "create a token with all permissions, on the machine of a running member",
    ),
}
"""Maps each command to its summary and to the function in ``commands/`` that declares its arguments
and handler. A group of commands has None instead of a function."""

_SERVER_PACKAGES: Final = ("aiohttp", "cryptography")
"""Packages whose absence shows that the ``server`` extra is not installed."""


def main(argv: Sequence[str] | None = None) -> int:
    for package in _SERVER_PACKAGES:
        if importlib.util.find_spec(package) is None:
            return _report_missing_package(package)
    try:
        arguments = parse_arguments(sys.argv[1:] if argv is None else argv)
    except ModuleNotFoundError as error:
        if error.name in sys.stdlib_module_names or (error.name or "").startswith("gorilla"):
            raise
        return _report_missing_package(error.name)
    if arguments.incomplete is not None:
        arguments.incomplete.print_help(sys.stderr)
        sys.exit(ExitCode.USAGE)
    _escape_unencodable_output()
    try:
        return int(arguments.run(arguments))
    except ConfigError as error:
        return _report_failure(error, ExitCode.USAGE)
    except CommandError as error:
        return _report_failure(error, error.code)
    except (GorillaError, FileError, OSError) as error:
        return _report_failure(error, ExitCode.FAILED)
    except KeyboardInterrupt:
        return _report_failure("interrupted", ExitCode.FAILED)


def parse_arguments(argv: Sequence[str]) -> argparse.Namespace:
    """Parse a command line; only the command that it names is loaded."""
    # No option before a command takes a value, so the command's name is the first non-option word.
    words = [word for word in argv if not word.startswith("-")]
    return _build_parser({" ".join(words[:1]), " ".join(words[:2])}).parse_args(argv)


def parser() -> argparse.ArgumentParser:
    """Return the parser of the whole command line; this loads all commands."""
    return _build_parser(COMMANDS)


def _build_parser(loaded_commands: Container[str]) -> argparse.ArgumentParser:
    """Return a parser that lists all commands, with arguments only for ``loaded_commands``.

    Among the parsed arguments, ``incomplete`` is the parser that still expects a command, or None.
    """
    top = _Parser(
        prog="gorillad", description=DESCRIPTION, epilog=EPILOG, formatter_class=_HelpFormatter
    )
    top.add_argument("--version", nargs=0, action=_VersionAction, help="print the version")
    top.set_defaults(incomplete=top)
    groups = {"": top.add_subparsers(title="commands", dest="command", metavar="COMMAND")}
    for path, (declare, summary) in COMMANDS.items():
        group, _, name = path.rpartition(" ")
        description = f"{summary[0].upper()}{summary[1:]}."
        command = groups[group].add_parser(name, help=summary, description=description)
        command.set_defaults(incomplete=None if declare else command)
        if declare is None:
            groups[path] = command.add_subparsers(title="actions", dest="action", metavar="ACTION")
        elif path in loaded_commands:
            pkgutil.resolve_name(f"gorilla.daemon.commands.{declare}")(command)
    return top


class _Parser(argparse.ArgumentParser):
    """A parser whose errors don't quote the password of a misplaced URL."""

    @override
    def error(self, message: str) -> NoReturn:
        super().error(re.sub(r"(?s)(?<=://).*(?=@)|(?<=password=)\S*", "...", message))


class _HelpFormatter(argparse.RawDescriptionHelpFormatter):
    """A help formatter that fits each command and its summary on one line."""

    def __init__(self, prog: str) -> None:
        super().__init__(prog)
        self._action_max_length = 20  # argparse ignores the indentation of commands


class _VersionAction(argparse.Action):
    """Prints the version, which is looked up only when needed."""

    @override
    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        print_version()
        parser.exit()


def _escape_unencodable_output() -> None:
    """Escape characters that the terminal's encoding lacks, so that printing never fails."""
    reconfigure = getattr(sys.stdout, "reconfigure", None)
    if reconfigure is not None:
        reconfigure(errors="backslashreplace")


def _report_missing_package(package: str | None) -> int:
    return _report_failure(
        f"{package} is not installed: {install_command('server')}", ExitCode.USAGE
    )


def _report_failure(error: Exception | str, code: ExitCode) -> int:
    lines = str(error).splitlines() or [type(error).__name__]
    if is_json_logging():
        for line in lines:
            _log.critical("%s", line)
        return int(code)
    with contextlib.suppress(BrokenPipeError):
        prefix = journal_prefix(logging.ERROR)
        for line in lines:
            sys.stderr.write(f"{prefix}gorillad: {escape_invisible(line)}\n")
    return int(code)
