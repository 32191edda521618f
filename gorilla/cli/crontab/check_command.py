"""``gorilla crontab check``: reports the lines that would not work under cron."""

import os

import click

from gorilla.cli.crontab.check import CrontabCheck
from gorilla.cli.crontab.cluster_check import ClusterCheck
from gorilla.cli.crontab.crontab_lines import (
    Cron,
)
from gorilla.cli.crontab.options import (
    CRON_HELP,
    FILE_ARGUMENT,
    PREFIX_HELP,
    SYSTEM_OPTION,
    choose_daemon,
    choose_prefix,
    read_crontab,
)
from gorilla.cli.crontab.own_line import is_system_crontab
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState
from gorilla.cli.options import (
    SEARCH_PREFIX_TYPE,
    LeafCommand,
    flag,
    option,
    selector_option,
)
from gorilla.text.quantities import format_count
from gorilla.text.unicode import escape_invisible


@click.command(
    cls=LeafCommand,
    examples=["gorilla crontab check crontab.new", "gorilla crontab check --register"],
)
@FILE_ARGUMENT
@flag(
    "--register",
    "Make the jobs without a problem known to the cluster, so that a line that never starts is "
    "missed after its next due time.",
)
@selector_option(
    "--prefix TEXT",
    f"List the cluster's jobs below this prefix that the crontab lacks. {PREFIX_HELP}",
    SEARCH_PREFIX_TYPE,
)
@option("--cron NAME", f"{CRON_HELP}. [this machine's]", click.Choice([*map(str, Cron)]))
@SYSTEM_OPTION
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
    parsed = read_crontab(file, system=system)
    lines = CrontabCheck(parsed, choose_daemon(cron), is_installed=is_installed)
    cluster = ClusterCheck(lines, choose_prefix(prefix, file), cli.given.deadline)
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
