"""``gorilla cron``: ``gorilla run`` for a crontab line, which already states the schedule."""

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import click
from msgspec.structs import replace

from gorilla.cli.crontab.crontab_lines import DEFAULT_SHELL, Cron
from gorilla.cli.crontab.daemon import CRONTAB_VARIABLE, Daemon, find_daemon, find_zone, name_zone
from gorilla.cli.crontab.own_line import OwnLine, find_own_line, find_split_line
from gorilla.cli.failures import CommandError, explain_error
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.options import TIMEOUT_TYPE, WAIT_TYPE, flag, option
from gorilla.cli.run.commands import (
    RunCommand,
    add_run_options,
    parse_run_options,
    record_unstarted_run,
    run_job,
)
from gorilla.client.errors import RequestRefused
from gorilla.wire.problems import ProblemCode
from gorilla.wire.schedules import split_zone_prefix

LEASE_S_DEFAULT: Final = 300
"""With this lease, a job survives three minutes without the cluster, and a dead holder blocks the
job for at most five."""


@click.command(
    "cron",
    cls=RunCommand,
    examples=[
        "gorilla cron db/backup -c 'pg_dump shop | gzip > /backups/shop.gz'",
        "gorilla cron mail/digest --attempts 1 --max-runtime 2h -- ./send-digest",
        "gorilla cron db/vacuum --schedule @daily --grace 20h -- vacuumdb --all",
    ],
)
@click.argument("resource", metavar="NAME")
@add_run_options(
    line=option(
        "-c, --command LINE",
        "Instead of COMMAND, run this line with the crontab's shell, so that its pipes, && and "
        "redirections are under the lock too.",
        to="line",
    ),
    time_zone=option("--time-zone ZONE", "Time zone of the schedule. [that of the cron daemon]"),
    skip_overdue=flag(
        "--skip-overdue/--no-skip-overdue",
        "Give up when the next due time comes. Turn this off if each due time has work of its "
        "own. [on, except with --started-at]",
        to="skip_overdue",
        default=None,
    ),
    failure_text=flag(
        "--failure-text/--no-failure-text",
        "If the command fails, send the last 1 KiB of its standard error to the cluster. Whoever "
        "may see the job can read it. [on]",
        to="failure_text",
        default=True,
    ),
    wait=option(
        "--wait SECONDS",
        "Longest time to wait for the lock, also through an outage. [until the next due time]",
        WAIT_TYPE,
    ),
    quiet=flag(
        "-q, --quiet",
        "Don't report who holds the lock, or who has done the work. [on, unless typed by hand]",
    ),
    timeout=option(
        "--timeout SECONDS",
        "How long the lock outlives a crash. The job survives an outage of about 60 % of this.",
        TIMEOUT_TYPE,
        default=LEASE_S_DEFAULT,
    ),
    **dict.fromkeys(("once_for", "once_per", "alternatives", "shared", "limit")),
)
@click.pass_obj
def cron(cli: CliState, /, **given: Any) -> int:
    """Run a crontab line once for each due time, on one of the machines that have it.

    The schedule is that of the line with this NAME in crontab -l, /etc/crontab or /etc/cron.d, or
    in the file that GORILLA_CRONTAB names; with --schedule, none is needed. One machine runs the
    command. The others wait, take over if it fails or dies, and otherwise exit with 0. So put
    pipes, && and redirections inside the quotes of -c: outside, they would act on every machine,
    and the line is refused. While the job is paused, every start exits with 0.

    Typed by hand, the same command runs the job for its latest due time, with the crontab's shell
    and variables, or says that it is done. In everything else, this is gorilla run --schedule.
    """
    daemon, own = find_daemon(), None
    is_by_hand = daemon.is_bypassed
    command = given["command"] or [given["line"]]
    if given["schedule"] is None:
        own = find_own_line(given["resource"], command, daemon.cron)
        given["schedule"], variables = _read_schedule(own), own.line.variables
        split = own if own.invocation.outside else None
    else:
        split = find_split_line(given["resource"], command, given["schedule"], daemon.cron)
        inherited = {"CRON_TZ"} if is_by_hand else {"CRON_TZ", "SHELL"}
        variables = {name: os.environ[name] for name in inherited & os.environ.keys()}
    has_zone = given["time_zone"] is not None or split_zone_prefix(given["schedule"])[0]
    zone = None if has_zone else find_zone(daemon, variables)
    if own and not daemon.is_ancestor:
        _imitate_cron(own)
    if not has_zone:
        # Without these variables, the client chooses the machine's zone, and the node checks it.
        is_masked = "TZ" in os.environ or "CRON_TZ" in os.environ
        given["time_zone"] = zone or (name_zone(None) if is_masked else None)
    if given["skip_overdue"] is None:
        given["skip_overdue"] = given["started_at"] is None
    given["quiet"] |= not is_by_hand
    words, options = parse_run_options(cli, skips_when_paused=True, **given)
    if given["line"]:
        words = (_choose_shell(daemon, variables), *words[1:])
    if is_by_hand:
        start = replace(options.once["schedule"], is_explicit=True)
        options = replace(options, once={"schedule": start})
    if split:
        # The full message quotes the line, which may contain secrets.
        cause = f"The job did not run: a part of {split.place} is outside the quotes of -c."
        record_unstarted_run(cli, options, CommandError(cause))
        raise CommandError(_describe_outside_part(split))
    try:
        return run_job(cli, words, options)
    except RequestRefused as error:
        if error.code != ProblemCode.UPGRADE_UNFINISHED or not given["skip_overdue"]:
            raise
        failure = explain_error(error)
        raise CommandError(
            f"{failure.sentence} The job did not run. Until the cluster has version 5, gorilla "
            "cron needs --no-skip-overdue.",
            failure.code,
        ) from error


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


def _imitate_cron(own: OwnLine) -> None:
    """Take the variables and the directory that cron gives to the line, which may rely on them."""
    assigned = {word.text.partition("=")[0] for word in own.invocation.own.words}
    os.environ.update({k: v for k, v in own.line.variables.items() if k not in assigned})
    has_directory = any(command.program == "cd" for command in own.invocation.before)
    if not (has_directory or os.environ.get(CRONTAB_VARIABLE)):
        with suppress(KeyError, OSError):
            os.chdir(os.environ["HOME"])


def _choose_shell(daemon: Daemon, variables: Mapping[str, str]) -> str:
    """Return the shell that cron would have given the line to; a person's ``SHELL`` may differ."""
    is_inherited = daemon.is_ancestor and daemon.cron is Cron.BUSYBOX
    return (os.environ if is_inherited else variables).get("SHELL") or DEFAULT_SHELL


def _describe_outside_part(own: OwnLine) -> str:
    outside, corrected = own.invocation.outside, own.invocation.corrected
    cause = (
        f"The job did not run: in {own.place}, `{outside}` is outside the quotes, so it also acts "
        f"on machines that skip the job, and may have emptied a file already."
    )
    if not corrected:
        return f"{cause} Move it inside the quotes of -c."
    return f"{PROGRAM}: {cause} Write:\n{corrected}"  # only one-line messages get the prefix
