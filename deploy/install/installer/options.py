"""The options of ``install.sh``."""

import argparse
import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NoReturn

from installer.console import InstallError

_DEFAULT_WAIT_S: Final = "120"


@dataclass(frozen=True)
class Options:
    python: str
    wait_s: int
    rollback: bool
    uninstall: bool
    overwrite: bool
    force: bool
    ca_step: int | None = None
    adopt_data: bool = False
    delete_data: bool = False
    users: Sequence[str] = ()


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:  # type: ignore[explicit-override]
        raise InstallError(f"{message}; --help lists the options")


def parse_options(arguments: Sequence[str], *, is_client: bool) -> Options:
    parser = _Parser(
        prog="install.sh",
        description=f"Installs or upgrades the {'client' if is_client else 'node'} of this folder. "
        "It is safe to repeat and to interrupt.",
        epilog="The variable PYTHON names the interpreter, and WAIT_S how many seconds to wait for "
        f"a node (default {_DEFAULT_WAIT_S}).",
        allow_abbrev=False,
    )
    action = parser.add_mutually_exclusive_group()
    for group, flag, text in (
        (action, "--rollback", "go back from the folder's release to the machine's previous one"),
        (action, "--uninstall", "remove the installation, but not a node's data"),
        (parser, "--overwrite", "also replace what was changed on this machine"),
        (parser, "--force", "go on although running jobs or the cluster's majority are at risk"),
    ):
        group.add_argument(flag, action="store_true", help=text)
    if is_client:
        text = "connect this user to the cluster; repeatable (default: as before, or root)"
        parser.add_argument(
            "--user", dest="users", action="append", default=[], metavar="NAME", help=text
        )
    else:
        text = "the step of the change to a new certificate authority"
        parser.add_argument("--ca-step", type=int, choices=(1, 2), help=text)
        text = "the data on this machine belongs to the folder's cluster, without a record of that"
        parser.add_argument("--adopt-data", action="store_true", help=text)
        text = "with --uninstall: delete the node's data too"
        parser.add_argument("--delete-data", action="store_true", help=text)
    given = vars(parser.parse_args(arguments))
    wait_s = os.environ.get("WAIT_S") or _DEFAULT_WAIT_S
    if not (wait_s.isascii() and wait_s.isdigit()):
        raise InstallError("WAIT_S is a number of seconds, such as 600")
    options = Options(os.environ.get("PYTHON") or sys.executable, int(wait_s), **given)
    if options.delete_data and not options.uninstall:
        raise InstallError("--delete-data is only for --uninstall")
    if options.users and options.uninstall:
        raise InstallError("--uninstall is for all users; one user can run gorilla context remove")
    return options
