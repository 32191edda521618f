"""``gorilla crontab check``: reports the lines that would not work under cron."""

import os
from collections.abc import Sequence

import click

from gorilla.cli.crontab.checking.report import CheckReport, Place, check_crontab, register_jobs
from gorilla.cli.crontab.findings import Finding, sort_findings
from gorilla.cli.crontab.options import (
    CRON_HELP,
    FILE_ARGUMENT,
    PREFIX_HELP,
    SYSTEM_OPTION,
    choose_daemon,
    choose_prefix,
    read_crontab,
    refuse_connection_options,
)
from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.crontab.reading.own_line import is_system_crontab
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
    "Register the jobs whose lines pass the check with the cluster. If cron never starts a "
    "registered job, the job is reported as missed after its next due time.",
)
@selector_option(
    "--prefix TEXT",
    "Also list the jobs with this prefix that exist in the cluster, but not in the crontab. "
    f"{PREFIX_HELP}",
    SEARCH_PREFIX_TYPE,
)
@option("--cron NAME", f"{CRON_HELP}. [default: this machine's]", click.Choice([*map(str, Cron)]))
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
    """Find the crontab lines that would not work under cron, without running any of them.

    The command reads FILE, or else your own crontab, and checks that cron accepts it. In each line
    with gorilla cron, gorilla run or gorilla job notify, it checks the quotes, the options, the
    schedule and the programs. It also checks that the line can reach the cluster, and has the right
    to acquire its lock.

    The check uses the settings that the line has under cron: the crontab's variables and the config
    file, but not your shell's environment. A line that may behave differently under gorilla cron is
    reported as doubtful, with a better line. Doubtful lines don't change the exit code.

    The exit code is 0 if no problem was found, 1 if a line has a problem, 4 if no line uses
    gorilla, and 75 if a line could not be checked.
    """
    refuse_connection_options(cli.given)
    path = os.path.abspath(file or "-")  # noqa: PTH100 - keeps links
    system_file = path if is_system_crontab(path) else None
    with check_crontab(
        read_crontab(file, system=system),
        choose_daemon(cron),
        prefix=choose_prefix(prefix, file),
        place=Place.INSTALLED if file is None or system_file else Place.DRAFT,
        system_file=system_file,
        deadline_s=cli.given.deadline,
    ) as report:
        new_schedules, failures = register_jobs(report) if register else (0, ())
    findings = sort_findings([*report.findings, *failures])
    cli.out.show({"findings": [finding.to_json() for finding in findings]})
    # Not folded like other text, because corrected lines are copied from here.
    if cli.out.form == "table":
        for finding in findings:
            cli.out.write(escape_invisible(finding.describe().expandtabs(1)) + "\n")
    cli.out.flush()
    if register:
        cli.out.say(f"Registered {format_count(new_schedules, 'new schedule')}.")
    _require_pass(report, findings)
    cli.out.say(_summarize_pass(report))
    return ExitCode.OK


def _require_pass(report: CheckReport, findings: Sequence[Finding]) -> None:
    if problems := sum(finding.grade == "problem" for finding in findings):
        raise CommandError(f"Found {format_count(problems, 'problem')}.", ExitCode.CONFLICT)
    if unchecked := {finding.line for finding in findings if finding.grade == "unchecked"}:
        raise CommandError(
            f"{format_count(len(unchecked), 'line')} could not be checked.", ExitCode.UNKNOWN
        )
    if not (report.jobs or report.notifiers):
        raise CommandError(
            "No line uses gorilla, so nothing was checked. See: gorilla crontab convert --help",
            ExitCode.NOT_FOUND,
        )


def _summarize_pass(report: CheckReport) -> str:
    counts = {"job": len(report.jobs), "notifier": len(report.notifiers)}
    checked = " and ".join(format_count(count, noun) for noun, count in counts.items() if count)
    if report.doubts:
        lines = format_count(len({doubt.line for doubt in report.doubts}), "doubtful line")
        return f"Checked {checked}, and found {lines}."
    notes = f", but see {format_count(len(report.findings), 'note')}" if report.findings else ""
    return f"Found no problem in {checked}{notes}."
