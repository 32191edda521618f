"""``gorilla crontab convert``: prints a crontab in which each job runs on one machine."""

import re
from functools import partial
from pathlib import Path
from typing import Final

import click

from gorilla.cli.crontab.converting.conversion import Conversion, convert_crontab
from gorilla.cli.crontab.converting.doubts import advise_once
from gorilla.cli.crontab.findings import FindingKind
from gorilla.cli.crontab.options import (
    CRON_HELP,
    FILE_ARGUMENT,
    LOCAL_OPTION,
    PREFIX_HELP,
    SYSTEM_OPTION,
    choose_daemon,
    choose_prefix,
    read_crontab,
    require_local_lines,
    require_plain_prefix,
)
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.marks import ACCEPT_MARK, LOCAL_MARK
from gorilla.cli.crontab.reading.programs import locate_gorilla
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.options import (
    DIRECTORY_TYPE,
    SEARCH_PREFIX_TYPE,
    LeafCommand,
    option,
)
from gorilla.cli.terminal.output import translate_write_error
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_quote

_ANY_CRON: Final = "any"


@click.command(
    cls=LeafCommand,
    examples=[
        "gorilla crontab convert --prefix shop/ > crontab.new",
        "gorilla crontab convert /etc/cron.d/shop --local logrotate",
    ],
)
@FILE_ARGUMENT
@option(
    "--prefix TEXT",
    f"The beginning of each job's name; end it with a slash. {PREFIX_HELP}",
    SEARCH_PREFIX_TYPE,
)
@LOCAL_OPTION
@option(
    "--gorilla PATH",
    "The path of gorilla to write into the lines. [default: just gorilla if cron's PATH has it, "
    "and otherwise its full path]",
    DIRECTORY_TYPE,
    to="program",
)
@option(
    "--cron NAME",
    f"{CRON_HELP}. With the value any, only lines that all these daemons read in the same way are "
    "converted. [default: this machine's]",
    click.Choice([*map(str, Cron), _ANY_CRON]),
)
@SYSTEM_OPTION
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
    """Print a converted crontab, in which each job runs on only one of the machines that have it.

    The command reads FILE, or else your own crontab, and installs nothing. Each job's line becomes
    gorilla cron NAME -c 'LINE'. If a line is left unchanged, the reason is printed to standard
    error. NAME is derived from the prefix and the line's command, so machines with the same crontab
    get the same names.

    If a line must run on every machine, put the comment "# gorilla: local" above it or at its end,
    and it is not converted.

    A line that may behave differently after the conversion is reported as doubtful, together with a
    better line if there is one. To keep the line and stop the report, put the comment "# gorilla:
    accept" above it or at its end.
    """
    prefix = choose_prefix(prefix, file)
    require_plain_prefix(prefix)
    parsed = read_crontab(file, system=system)
    require_local_lines(parsed, local)
    crons = _list_possible_crons(cron, parsed)
    find_gorilla = partial(_find_gorilla, program)
    result = convert_crontab(
        parsed, prefix=prefix, crons=crons, local=local, find_gorilla=find_gorilla
    )
    try:
        cli.out.stdout.buffer.write(result.text.encode(errors="surrogateescape"))
    except OSError as error:
        raise translate_write_error(error) from error
    cli.out.flush()
    _report_lines(cli, parsed, result)
    _report_totals(cli, parsed, result)


def _list_possible_crons(name: str | None, crontab: Crontab) -> list[Cron]:
    """Return the daemons that may read the result; ``name`` is the value of ``--cron``."""
    if name != _ANY_CRON and (known := choose_daemon(name).cron):
        return [known]
    if any(line.user for line in crontab.jobs):
        return [Cron.DEBIAN, Cron.CRONIE]  # the others have no system crontabs
    return list(Cron)


def _report_lines(cli: CliState, parsed: Crontab, result: Conversion) -> None:
    for flaw in parsed.flaws:
        cli.out.warn(f"the crontab has {flaw}, which cron misreads. The output is mended.")
    messages = []
    for note in result.notes:
        state = " is left alone" if note.kind is FindingKind.UNCONVERTED else ""
        messages.append((note.line, f"{state}: {note.text}.", ""))
    doubts = advise_once(result.doubts)
    messages += [(doubt.line, f" is doubtful: {doubt.full_text}", "warn") for doubt in doubts]
    for number, text, style in sorted(messages, key=lambda message: message[0]):
        cli.out.say(f"line {number}{text}", style)


def _report_totals(cli: CliState, parsed: Crontab, result: Conversion) -> None:
    total = format_count(len(parsed.jobs) + len(parsed.malformed), "line")
    cli.out.say(f"Converted {result.converted} of {total}; nothing was installed.")
    if doubtful := {doubt.line for doubt in result.doubts if doubt.can_be_accepted}:
        cli.out.say(
            f"Decide about {format_count(len(doubtful), 'doubtful line')}: write a better line, or "
            f"put `{ACCEPT_MARK}` above the line, or `{LOCAL_MARK}` above the original.",
            "warn",
        )
    if result.logging:
        cli.out.say(
            "With --log, the end of a failed run's error output leaves the machine, unless you add "
            "--no-failure-text. Such lines need this release of gorilla on every machine."
        )
    if result.converted:
        cli.out.say("From now on, a long outage of the cluster stops these jobs.")
        cli.out.say("A hung run blocks the later ones, unless you add --max-runtime before -c.")
        if any(line.variables.get("MAILTO") == "" for line in parsed.jobs):
            cli.out.warn("MAILTO is empty, so only gorilla job list will show gorilla's errors.")


def _find_gorilla(program: str | None, line: CronLine) -> str:
    """Return the shell text that starts ``gorilla`` with the line's ``PATH``."""
    program = program or locate_gorilla(line)
    if Path(program).name != PROGRAM or re.search(r"[%#\\'\n]", program):
        raise CommandError(
            f"A crontab can't start {program}. Give --gorilla a plain path of gorilla."
        )
    return shell_quote(program)
