"""``gorilla cron``: ``gorilla run`` for a crontab line, which already states the schedule."""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Final

import click
from msgspec.structs import replace
from typing_extensions import override

from gorilla.cli.crontab.reading.daemon import (
    CRONTAB_VARIABLE,
    RERUN_VARIABLE,
    Daemon,
    find_daemon,
    find_zone,
    name_zone,
)
from gorilla.cli.crontab.reading.lines import DEFAULT_SHELL, Cron
from gorilla.cli.crontab.reading.own_line import OwnLine, find_own_line, find_stated_line
from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.options import TIMEOUT_TYPE, WAIT_TYPE, LeafCommand, flag, option
from gorilla.cli.run.arguments import CommandWithProgram
from gorilla.cli.run.commands import (
    JobDefinition,
    RunArguments,
    add_run_options,
    build_run_job,
    record_unstarted_run,
    run_job,
)
from gorilla.cli.run.job import StartError
from gorilla.cli.run_once import schedule_option
from gorilla.client.errors import AttemptsExhausted, RequestRefused
from gorilla.text.shell import format_command
from gorilla.wire.problems import ProblemCode
from gorilla.wire.schedules import split_zone_prefix

LEASE_S_DEFAULT: Final = 300
"""With this lease, a job survives three minutes without the cluster, and a dead holder blocks the
job for at most five."""

_EnterSurroundings = Callable[[], AbstractContextManager[object]]

_OPTIONS_IN_HELP: Final = (
    "line",
    "max_runtime",
    "attempts",
    "log",
    "description",
    "failure_text",
    "schedule",
    "time_zone",
    "grace",
    "timeout",
)
"""The parameters that most cron jobs need. The reference and the man page have all of them."""


class _CronCommand(CommandWithProgram):
    """``gorilla cron``, whose help omits the rare options; they are still parsed and completed."""

    @override
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        by_name = {parameter.name: parameter for parameter in self.params}
        shown = [by_name[name] for name in _OPTIONS_IN_HELP]
        LeafCommand(self.name, params=shown).format_options(ctx, formatter)
        with formatter.section("Other options"):
            formatter.write_text(
                "Rarely needed options, such as --and, --wait and --no-skip-overdue, are described "
                "in the man page (man gorilla) and in the manual (docs/reference/cli.md). You can "
                "also find most of them in gorilla run --help, where some have other defaults."
            )


@click.command(
    "cron",
    cls=_CronCommand,
    examples=[
        "gorilla cron db/backup --description 'Dump of the shop' -c /srv/backup.sh",
        "gorilla cron db/dump -- bash -o pipefail -c 'pg_dump | gzip > new.gz && mv new.gz db.gz'",
        "gorilla cron shop/invoices --log invoices.log -- ./send-invoices",
        "gorilla cron mail/digest --attempts 1 --max-runtime 2h -- ./send-digest",
        "gorilla cron db/vacuum --schedule @daily --grace 20h -- vacuumdb --all",
    ],
)
@click.argument("resource", metavar="NAME")
@add_run_options(
    line=option(
        "-c, --command LINE",
        "Instead of COMMAND, run this line with the crontab's shell. Keep pipes, && and "
        "redirections inside the quotes. Outside, they would also act on the machines that skip "
        "the job, so gorilla cron refuses such a line.",
        to="line",
    ),
    schedule=schedule_option(
        "The job's schedule, like '0 22 * * *' or @daily, for a job that has no crontab line, as "
        "under anacron. By default, the schedule is read from the line with this NAME in crontab "
        "-l, /etc/crontab or /etc/cron.d, or in the file named in GORILLA_CRONTAB."
    ),
    time_zone=option(
        "--time-zone ZONE",
        "Time zone of the schedule, like Europe/Berlin. [default: the zone of the cron daemon]",
    ),
    skip_overdue=flag(
        "--skip-overdue/--no-skip-overdue",
        "Stop waiting for the lock when the next due time comes, and exit with 3. Turn this off if "
        "no due time may be skipped, as for an export of each hour. [default: on, except with "
        "--started-at]",
        to="skip_overdue",
        default=None,
    ),
    failure_text=flag(
        "--failure-text/--no-failure-text",
        "If the command fails, send the last 1 KiB of its standard error to the cluster. Everybody "
        "who may see the job can read that text. [default: on]",
        to="failure_text",
        default=True,
        show_default=False,
    ),
    wait=option(
        "--wait SECONDS",
        "Longest time to wait for the lock, including time in which the cluster is unavailable. "
        "[default: until the next due time]",
        WAIT_TYPE,
    ),
    quiet=flag(
        "-q, --quiet",
        "Don't report who holds the lock, or who has already done the work. [default: on, unless "
        "you type the command by hand]",
    ),
    timeout=option(
        "--timeout SECONDS",
        "If the job's machine dies, the lock expires within this time. This does not limit the "
        "job's run time. With the default, a running job survives a cluster outage of about three "
        "minutes.",
        TIMEOUT_TYPE,
        default=LEASE_S_DEFAULT,
    ),
    **dict.fromkeys(("once_for", "once_per", "alternatives", "shared", "limit")),
)
@click.pass_obj
def cron(cli: CliState, /, **given: Any) -> int:
    """Run a cron job on only one of the machines that have its crontab line.

    Put the same line into the crontab of each machine, or let gorilla crontab install convert the
    lines that you have:

    \b
      0 3 * * * /usr/local/bin/gorilla cron cron/backup -c './dump && ./upload'

    NAME identifies the job on all machines. Each time the job is due, one machine runs the command.
    The other machines wait, at most until the next due time, and exit with 0 when the run has
    succeeded. If the run fails or its machine dies, a waiting machine runs the command again,
    unless the line has --attempts 1, which gorilla crontab install usually adds. While the job is
    paused, gorilla cron runs nothing and exits with 0.

    If the command fails, the end of its error output leaves the machine: it is sent to the cluster,
    to show why the run failed. To prevent that, add --no-failure-text.

    If you type the same gorilla cron command in a terminal, it runs the job for its latest due
    time, with the crontab's shell and variables. If that due time already has a successful run, it
    only says so. To repeat a failed run, gorilla job run NAME is simpler.
    """  # noqa: D301 - click keeps the lines after \b
    arguments = RunArguments(**given)
    if RERUN_VARIABLE in os.environ:
        from gorilla.cli.crontab.starting import rerun_start  # noqa: PLC0415 - only for gorilla job run

        if request := rerun_start.pop_rerun_request(arguments.resource):
            build_job = partial(_build_job_of_own_line, cli, arguments, is_rerun=True)
            return rerun_start.rerun_job(cli, request, build_job)
    words, options = _build_job_of_own_line(cli, arguments)
    try:
        return run_job(cli, words, options)
    except AttemptsExhausted as error:
        if not options.once["schedule"].provenance.is_crontab:
            raise
        sentence, code = explain_error(error)
        rerun = format_command("gorilla job run", [options.resource])
        raise CommandError(f"{sentence} Or use: {rerun}", code) from error
    except RequestRefused as error:
        if error.code != ProblemCode.UPGRADE_UNFINISHED or not _skips_overdue(arguments):
            raise
        failure = explain_error(error)
        raise CommandError(
            f"{failure.sentence} The job did not run. Until the cluster has version 5, gorilla "
            "cron needs --no-skip-overdue.",
            failure.code,
        ) from error


def _build_job_of_own_line(
    cli: CliState, arguments: RunArguments, *, is_rerun: bool = False
) -> JobDefinition:
    """Find the line and build its job; a rerun already has the line's variables and directory."""
    daemon = find_daemon()
    name, work = arguments.resource, arguments.command or [arguments.line or ""]
    enter_surroundings: _EnterSurroundings = nullcontext
    own: OwnLine | None
    if arguments.schedule is not None:
        own = find_stated_line(name, work, arguments.schedule, daemon.cron)
    else:
        own = find_own_line(name, work, daemon.cron)
        if not (daemon.is_ancestor or is_rerun):
            enter_surroundings = partial(_imitate_cron, own)
    words, options = build_cron_job(cli, arguments, own, daemon, enter_surroundings)
    if own and own.invocation.outside:
        cause = f"The job did not run: a part of {own.place} is outside the quotes of -c."
        refusal = StartError(_describe_outside_part(own), ExitCode.USAGE, cause)
        record_unstarted_run(cli, options, refusal)
        raise refusal
    return JobDefinition(words, options)


def build_cron_job(
    cli: CliState,
    arguments: RunArguments,
    own: OwnLine | None,
    daemon: Daemon,
    enter_surroundings: _EnterSurroundings = nullcontext,
) -> JobDefinition:
    """Return the job that ``gorilla cron`` runs for a line; ``crontab check`` asks the same.

    Args:
        cli: The state of the command.
        arguments: The line's arguments, as typed.
        own: The crontab line. Only a job with ``--schedule`` may have none.
        daemon: The daemon that starts the line.
        enter_surroundings: Enters the line's variables and directory, unless this process has
            them. The daemon's zone is found outside, because the line's ``TZ`` is not the daemon's.

    Raises:
        CommandError: The schedule or its zone is unknown, or the options contradict each other.
        ValueError: A value is invalid; the message begins with its name.

    """
    is_by_hand = daemon.is_bypassed
    schedule, zone = arguments.schedule, arguments.time_zone
    if schedule is None:
        assert own is not None
        schedule, variables = _read_schedule(own), own.line.variables
    else:
        inherited = {"CRON_TZ"} if is_by_hand else {"CRON_TZ", "SHELL"}
        with enter_surroundings():
            variables = {name: os.environ[name] for name in inherited & os.environ.keys()}
    is_zone_stated = zone is not None or split_zone_prefix(schedule)[0]
    if not is_zone_stated:
        zone = find_zone(daemon, variables)
    with enter_surroundings():
        if not (is_zone_stated or zone):
            zone = _name_masked_machine_zone()
        completed = replace(
            arguments,
            schedule=schedule,
            time_zone=zone,
            skip_overdue=_skips_overdue(arguments),
            quiet=arguments.quiet or not is_by_hand,
        )
        words, options = build_run_job(cli, completed)
        if options.is_line:
            words = (_choose_shell(daemon, variables), *words[1:])
    start = options.once["schedule"]
    start = replace(
        start,
        is_explicit=start.is_explicit or is_by_hand,
        provenance=replace(start.provenance, is_crontab=own is not None),
    )
    options = replace(
        options, once={"schedule": start}, skips_when_paused=True, is_mailed=not is_by_hand
    )
    return JobDefinition(words, options)


def _skips_overdue(arguments: RunArguments) -> bool:
    if arguments.skip_overdue is not None:
        return arguments.skip_overdue
    return arguments.started_at is None


def _name_masked_machine_zone() -> str | None:
    """Return this machine's zone if a variable hides it; otherwise the client chooses it."""
    if "TZ" in os.environ or "CRON_TZ" in os.environ:
        return name_zone(None)
    return None


def _read_schedule(own: OwnLine) -> str:
    if own.line.schedule == "@reboot":
        raise CommandError(
            f"@reboot in {own.place} has no due times. Remove gorilla cron from it, or use "
            "gorilla run."
        )
    if own.line.has_more_fields:
        raise CommandError(
            f"There are more than five time fields in {own.place}, and schedulers read those "
            "differently. Add --schedule with five fields, or with six if the first is the second."
        )
    return own.line.schedule


@contextmanager
def _imitate_cron(own: OwnLine) -> Iterator[None]:
    """Take the variables and the directory that cron gives to the line; the run keeps them."""
    assigned = {word.text.partition("=")[0] for word in own.invocation.own.words}
    for name, value in own.line.variables.items():
        if name not in assigned:
            os.environ[name] = value
    has_directory = any(command.program == "cd" for command in own.invocation.before)
    if not (has_directory or os.environ.get(CRONTAB_VARIABLE)):
        with suppress(KeyError, OSError):
            os.chdir(os.environ["HOME"])
    yield


def _choose_shell(daemon: Daemon, variables: Mapping[str, str]) -> str:
    """Return the shell that cron would have given the line to; a person's ``SHELL`` may differ."""
    if daemon.is_ancestor and daemon.cron is Cron.BUSYBOX:
        variables = os.environ  # busybox passes its choice on
    return variables.get("SHELL") or DEFAULT_SHELL


def _describe_outside_part(own: OwnLine) -> str:
    outside, corrected = own.invocation.outside, own.invocation.corrected
    cause = (
        f"The job did not run: in {own.place}, `{outside}` is outside the quotes, so it also acts "
        f"on machines that skip the job, and may have emptied a file already."
    )
    if not corrected:
        return f"{cause} Move it inside the quotes of -c."
    # Only one-line messages get the prefix, and a tab would be printed as an escape.
    return f"{PROGRAM}: {cause} Write:\n{corrected.expandtabs(1)}"
