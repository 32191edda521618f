"""The options that the subcommands of ``gorilla crontab`` share, and what they select."""

import os
import pwd
import re
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import click

from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, Daemon, find_daemon
from gorilla.cli.crontab.reading.lines import (
    CRONTAB_BYTES_MAX,
    Cron,
    CronLine,
    Crontab,
    parse_crontab,
)
from gorilla.cli.crontab.reading.own_line import read_user_crontab
from gorilla.cli.crontab.reading.selection import is_selected
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.options import (
    FILE_TYPE,
    flag,
    option,
)
from gorilla.cli.settings import GlobalOptions
from gorilla.values.files import FileError, read_small_file

PREFIX_DEFAULT: Final = "cron/"

_PREFIX_PATTERN: Final = r"(?:\w[\w@+:./-]{0,150})?"
_USER_AND_PROGRAM_PATTERN: Final = (
    r"(?!(?:cd|command|exec|source|test|time|(?:ba)?sh|node|perl|php|python|ruby)\d*\s)"
    r"[a-z_][\w-]*\s+"
    r"(?:\S*/s?bin/|(?:cd|(?:ba)?sh|php|python3?)\s)"
)
_COMMON_USERS: Final = frozenset({"root", "www-data", "apache", "nginx", "postgres", "nobody"})

FILE_ARGUMENT: Final = click.argument("file", required=False, type=FILE_TYPE)
SYSTEM_OPTION: Final = flag(
    "--system/--no-system",
    "Whether each line has a user name after its time fields, as in a system crontab. [default: "
    "only in /etc/crontab and in cron.d]",
    default=None,
)
LOCAL_OPTION: Final = option(
    "--local TEXT",
    "Don't convert the lines that contain this text, because they must run on every machine. "
    "Repeat the option for more texts.",
    multiple=True,
)
CRON_HELP: Final = f"The cron daemon that reads the crontab: {', '.join(Cron)}"
PREFIX_HELP: Final = f"[default: {PREFIX_DEFAULT}, or {PREFIX_DEFAULT}FILE/ for a file in cron.d]"


def choose_prefix(given: str | None, file: str | None) -> str:
    """Keep the files of cron.d apart: with other variables, the same command is another job."""
    if given is not None:
        return given
    path = Path(file or "-").absolute()
    if path.name == "-" or path.parent.name != "cron.d":
        return PREFIX_DEFAULT
    return PREFIX_DEFAULT + re.sub(r"[^\w-]", "-", path.name, flags=re.ASCII)[:100] + "/"


def choose_daemon(name: str | None) -> Daemon:
    found = find_daemon()
    return found if name in {None, found.cron} else Daemon(Cron(str(name)))


def read_crontab(file: str | None, *, system: bool | None) -> Crontab:
    if file is None:
        file = os.environ.get(CRONTAB_VARIABLE) or None
    if file == "":
        raise CommandError("FILE is empty. Is its variable set?")
    is_system = file is not None and has_system_path(file)
    try:
        has_user_column = is_system if system is None else system
        parsed = parse_crontab(_read_content(file), has_user_column=has_user_column)
    except FileError as error:
        raise CommandError(f"{error}.".replace("?.", "?"), ExitCode.IO) from error
    except ValueError as error:
        raise CommandError(f"The crontab {error}.") from error
    is_kind_unknown = system is None and file is not None and not is_system
    if is_kind_unknown and (line := find_user_column(parsed)):
        raise CommandError(
            f"Line {line.number} has {line.command.split()[0]} after its time fields. If that is a "
            "user, add --system, and otherwise --no-system."
        )
    return parsed


def has_system_path(file: str) -> bool:
    """Return whether a file is a system crontab, or a copy in a directory of the same name."""
    parts = Path(file).absolute().parts
    return parts[-2:] == ("etc", "crontab") or "cron.d" in parts[-2:-1]


def is_plain_prefix(prefix: str) -> bool:
    return re.fullmatch(_PREFIX_PATTERN, prefix) is not None


def require_plain_prefix(prefix: str) -> None:
    if not is_plain_prefix(prefix):
        raise CommandError("--prefix: use at most 150 letters, digits and - _ . / : @ +.")


def require_local_lines(crontab: Crontab, texts: Iterable[str]) -> None:
    """Refuse a mistyped ``--local``, because its line would be converted."""
    for text in texts:
        if not (text.strip() and any(is_selected(line, [text]) for line in crontab.jobs)):
            raise CommandError(f"--local: no line's command contains {text!r}.")


def refuse_connection_options(given: GlobalOptions) -> None:
    if given.endpoints or given.context or given.token:
        raise CommandError(
            "This command uses cron's settings, so leave out --endpoint, --context and --token. "
            "Choose the cluster with gorilla context, or in the crontab."
        )


def _read_content(file: str | None) -> bytes:
    if file == "-":
        return sys.stdin.buffer.read(CRONTAB_BYTES_MAX + 1) if sys.stdin else b""
    return read_user_crontab() if file is None else read_small_file(file)


def find_user_column(parsed: Crontab) -> CronLine | None:
    """Return a line that seems to have a user column, which would be taken for a command."""
    users = _COMMON_USERS | {user.pw_name for user in pwd.getpwall()} - {"mail", "sync"}
    for line in parsed.jobs:
        first, second, *_ = [*line.command.split(), "", ""]
        may_be_user = first in users or re.match(_USER_AND_PROGRAM_PATTERN, line.command)
        if not second:
            continue
        if first in _COMMON_USERS:
            return line
        if may_be_user and not shutil.which(first):
            return line
    return None
