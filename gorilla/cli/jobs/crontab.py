"""``gorilla crontab``: converts a crontab to ``gorilla cron``, and checks the result."""

import os
import pwd
import re
import shutil
import sys
from functools import partial
from pathlib import Path
from typing import Final

import click

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.jobs.check import CrontabCheck
from gorilla.cli.jobs.cluster_check import ClusterCheck
from gorilla.cli.jobs.convert import convert_crontab
from gorilla.cli.jobs.crontab_lines import (
    CRONTAB_BYTES_MAX,
    DEFAULT_PATH,
    Cron,
    CronLine,
    Crontab,
    parse_crontab,
)
from gorilla.cli.jobs.daemon import CRONTAB_VARIABLE, Daemon, find_daemon
from gorilla.cli.jobs.own_line import is_system_crontab, read_user_crontab
from gorilla.cli.options import (
    DIRECTORY_TYPE,
    FILE_TYPE,
    SEARCH_PREFIX_TYPE,
    CommandGroup,
    flag,
    option,
    selector_option,
)
from gorilla.cli.terminal.output import translate_write_error
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_quote
from gorilla.text.unicode import escape_invisible
from gorilla.values.files import FileError, read_small_file

PREFIX_DEFAULT: Final = "cron/"

_ANY_CRON: Final = "any"
_PREFIX_PATTERN: Final = r"(?:\w[\w@+:./-]{0,150})?"
_USER_AND_PROGRAM_PATTERN: Final = (
    r"(?!(?:cd|command|exec|source|test|time|(?:ba)?sh|node|perl|php|python|ruby)\d*\s)"
    r"[a-z_][\w-]*\s+"
    r"(?:\S*/s?bin/|(?:cd|(?:ba)?sh|php|python3?)\s)"
)
_COMMON_USERS: Final = frozenset({"root", "www-data", "apache", "nginx", "postgres", "nobody"})

_FILE_ARGUMENT: Final = click.argument("file", required=False, type=FILE_TYPE)
_SYSTEM_OPTION: Final = flag(
    "--system/--no-system",
    "Whether the lines have a user column. [only in /etc/crontab and cron.d]",
    default=None,
)
_CRON_HELP: Final = f"The daemon that reads the crontab: {', '.join(Cron)}"
_PREFIX_HELP: Final = f"[{PREFIX_DEFAULT}, or {PREFIX_DEFAULT}FILE/ for a file in cron.d]"


@click.group(cls=CommandGroup)
def crontab() -> None:
    """Convert a crontab to gorilla cron, and check it.

    FILE is a crontab, or - for stdin. The default is your own: the file that GORILLA_CRONTAB names,
    or else the output of crontab -l.
    """


@crontab.command(
    examples=[
        "gorilla crontab convert --prefix shop/ > crontab.new",
        "gorilla crontab convert /etc/cron.d/shop --local logrotate",
    ]
)
@_FILE_ARGUMENT
@option("--prefix TEXT", f"The beginning of each job's name. {_PREFIX_HELP}", SEARCH_PREFIX_TYPE)
@option(
    "--local TEXT",
    "Mark the lines that contain this text as belonging to each machine; repeat for more.",
    multiple=True,
)
@option(
    "--gorilla PATH",
    "How the lines start gorilla. [by its name if cron's PATH finds it, or else by its path]",
    DIRECTORY_TYPE,
    to="program",
)
@option(
    "--cron NAME",
    f"{_CRON_HELP}; or any, to convert only what means the same to all. [this machine's]",
    click.Choice([*map(str, Cron), _ANY_CRON]),
)
@_SYSTEM_OPTION
@click.pass_obj
def convert(
    cli: CliState,
    /,
    *,
    file: str | None,
    prefix: str | None,
    local: tuple[str, ...],
    program: str | None,
    cron: str | None,
    system: bool | None,
) -> None:
    """Print a crontab in which each job runs on only one of its machines.

    Each line becomes gorilla cron NAME -c 'LINE', or is left alone with a reason on stderr. Nothing
    is installed. A name depends only on the line's command, so machines with the same crontab get
    the same names. A line that must run on every machine has "# gorilla: local" above it or at its
    end.
    """
    prefix = _choose_prefix(prefix, file)
    if not re.fullmatch(_PREFIX_PATTERN, prefix):
        raise CommandError("--prefix: use at most 150 letters, digits and - _ . / : @ +.")
    parsed = _read_crontab(file, system=system)
    for text in local:
        if not (text.strip() and any(text in line.command for line in parsed.jobs)):
            raise CommandError(f"--local: no line's command contains {text!r}.")
    known = None if cron == _ANY_CRON else _choose_daemon(cron).cron
    has_users = any(line.user for line in parsed.jobs)
    crons = [known] if known else [one for one in Cron if one.has_input or not has_users]
    find_gorilla = partial(_find_gorilla, program)
    result = convert_crontab(
        parsed, prefix=prefix, crons=crons, local=local, find_gorilla=find_gorilla
    )
    try:
        cli.out.stdout.buffer.write(result.text.encode(errors="surrogateescape"))
    except OSError as error:
        raise translate_write_error(error) from error
    cli.out.flush()
    for flaw in parsed.flaws:
        cli.out.warn(f"the crontab has {flaw}, which cron misreads. The output is mended.")
    for note in result.notes:
        verb = " is left alone" if note.is_left else ""
        cli.out.say(f"line {note.number}{verb}: {note.text}.", "" if note.is_left else "warn")
    total = format_count(len(parsed.jobs) + len(parsed.malformed), "line")
    cli.out.say(f"Converted {result.converted} of {total}; nothing was installed.")
    if result.converted:
        cli.out.say("From now on, a long outage of the cluster stops these jobs.")
        cli.out.say("A hung run blocks the later ones, unless you add --max-runtime before -c.")
        if any(line.variables.get("MAILTO") == "" for line in parsed.jobs):
            cli.out.warn("MAILTO is empty, so only gorilla job list will show gorilla's errors.")


@crontab.command(
    examples=["gorilla crontab check crontab.new", "gorilla crontab check --register"],
)
@_FILE_ARGUMENT
@flag(
    "--register",
    "Make the jobs without a problem known to the cluster, so that a line that never starts is "
    "missed after its next due time.",
)
@selector_option(
    "--prefix TEXT",
    f"List the cluster's jobs below this prefix that the crontab lacks. {_PREFIX_HELP}",
    SEARCH_PREFIX_TYPE,
)
@option("--cron NAME", f"{_CRON_HELP}. [this machine's]", click.Choice([*map(str, Cron)]))
@_SYSTEM_OPTION
@click.pass_obj
def check(
    cli: CliState,
    /,
    *,
    file: str | None,
    register: bool,
    prefix: str | None,
    cron: str | None,
    system: bool | None,
) -> int:
    """Find the lines that would not work under cron, without running any.

    Checks each line with gorilla cron or gorilla run: its quotes, options, schedule and programs,
    and the cluster and the right to its lock. As under cron, only the crontab's variables and the
    config file count, and not your environment.

    Exit codes: 0 no problem was found; 1 a line has a problem; 4 no line uses gorilla; 75 a line
    could not be checked.
    """
    if cli.given.endpoints or cli.given.context or cli.given.token:
        raise CommandError(
            "The check uses cron's settings, so leave out --endpoint, --context and --token. "
            "Choose the cluster with gorilla context, or in the crontab."
        )
    is_installed = file is None or is_system_crontab(os.path.abspath(file))  # noqa: PTH100 - keeps links
    parsed = _read_crontab(file, system=system)
    lines = CrontabCheck(parsed, _choose_daemon(cron), is_installed=is_installed)
    cluster = ClusterCheck(lines, _choose_prefix(prefix, file), cli.given.deadline)
    for job in lines.jobs:
        cluster.check_job(job, registers=register)
    findings = sorted(set(lines.findings))
    cli.out.show({"findings": findings})
    # Not folded like other text, because corrected lines are copied from here.
    for one in findings if cli.out.form == "table" else ():
        place = f"line {one.line}: " if one.line else ""
        cli.out.write(escape_invisible(f"{place}{one.grade}: {one.text}".expandtabs(1)) + "\n")
    cli.out.flush()
    if register:
        cli.out.say(f"Registered {format_count(cluster.registered, 'new schedule')}.")
    grades = [one.grade for one in findings]
    if problems := grades.count("problem"):
        raise CommandError(f"Found {format_count(problems, 'problem')}.", ExitCode.CONFLICT)
    if unchecked := grades.count("unchecked"):
        raise CommandError(
            f"{format_count(unchecked, 'line')} could not be checked.", ExitCode.UNKNOWN
        )
    if not lines.jobs:
        raise CommandError(
            "No line uses gorilla, so nothing was checked. See: gorilla crontab convert --help",
            ExitCode.NOT_FOUND,
        )
    notes = f", but see {format_count(len(grades), 'note')}" if grades else ""
    cli.out.say(f"Found no problem in {format_count(len(lines.jobs), 'job')}{notes}.")
    return ExitCode.OK


def _choose_prefix(given: str | None, file: str | None) -> str:
    """Keep the files of cron.d apart: with other variables, the same command is another job."""
    if given is not None:
        return given
    path = Path(file or "-").absolute()
    if path.name == "-" or path.parent.name != "cron.d":
        return PREFIX_DEFAULT
    return PREFIX_DEFAULT + re.sub(r"[^\w-]", "-", path.name, flags=re.ASCII)[:100] + "/"


def _choose_daemon(name: str | None) -> Daemon:
    found = find_daemon()
    return found if name in {None, found.cron} else Daemon(Cron(str(name)))


def _read_crontab(file: str | None, *, system: bool | None) -> Crontab:
    file = os.environ.get(CRONTAB_VARIABLE) or None if file is None else file
    if file == "":
        raise CommandError("FILE is empty. Is its variable set?")
    path = Path(file or "").absolute()
    is_system = bool(file) and (
        path.parts[-2:] == ("etc", "crontab") or "cron.d" in path.parts[-2:-1]
    )
    try:
        if file == "-":
            content = sys.stdin.buffer.read(CRONTAB_BYTES_MAX + 1) if sys.stdin else b""
        else:
            content = read_user_crontab() if file is None else read_small_file(file)
        parsed = parse_crontab(content, has_user_column=is_system if system is None else system)
    except FileError as error:
        raise CommandError(f"{error}.".replace("?.", "?"), ExitCode.IO) from error
    except ValueError as error:
        raise CommandError(f"The crontab {error}.") from error
    if system is None and file and not is_system:
        _refuse_user_column(parsed)
    return parsed


def _refuse_user_column(parsed: Crontab) -> None:
    """Refuse a crontab that seems to have a user column, which would be taken for a command."""
    users = _COMMON_USERS | {user.pw_name for user in pwd.getpwall()} - {"mail", "sync"}
    for line in parsed.jobs:
        first, second, *_ = [*line.command.split(), "", ""]
        may_be_user = first in users or re.match(_USER_AND_PROGRAM_PATTERN, line.command)
        if second and (first in _COMMON_USERS or (may_be_user and not shutil.which(first))):
            raise CommandError(
                f"Line {line.number} has {first} after its time fields. If that is a user, add "
                "--system, and otherwise --no-system."
            )


def _find_gorilla(program: str | None, line: CronLine) -> str:
    """Return the shell text that starts ``gorilla`` with the line's ``PATH``."""
    if program is None and not shutil.which(PROGRAM, path=line.variables.get("PATH", DEFAULT_PATH)):
        own = sys.argv[0] if Path(sys.argv[0]).name == PROGRAM else shutil.which(PROGRAM)
        program = own and str(Path(own).absolute())
    if program and (Path(program).name != PROGRAM or re.search(r"[%#\\'\n]", program)):
        raise CommandError(
            f"A crontab can't start {program}. Give --gorilla a plain path of gorilla."
        )
    return shell_quote(program or PROGRAM)
