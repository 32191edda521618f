"""Builds the job that a crontab line starts, and compares its schedule and zone with cron's."""

from datetime import timedelta
from typing import NamedTuple

from msgspec.structs import replace

from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, Daemon, find_zone, name_zone
from gorilla.cli.crontab.reading.invocations import Invocation
from gorilla.cli.crontab.reading.lines import Cron, CronLine
from gorilla.cli.crontab.reading.own_line import OwnLine
from gorilla.cli.crontab.reading.surroundings import Surroundings
from gorilla.cli.crontab.reading.time_fields import are_equal_schedules, validate_schedule
from gorilla.cli.crontab.starting.cron import build_cron_job, cron as cron_command
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState
from gorilla.cli.run.commands import RunArguments, build_run_job, run as run_command
from gorilla.cli.run.lock import JobOptions
from gorilla.cli.settings import Settings
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.client.periods import parse_zone
from gorilla.client.provenance import read_machine_name
from gorilla.wire.schedules import split_zone_prefix


class CheckedJob(NamedTuple):
    """An invocation of ``gorilla cron`` or ``gorilla run`` whose options are valid.

    Attributes:
        settings: The settings with which the line connects.
        machine: The name that the line gives to this machine.

    """

    line: CronLine
    invocation: Invocation
    surroundings: Surroundings
    settings: Settings
    options: JobOptions
    machine: str

    @property
    def name(self) -> str:
        return self.options.resource

    @property
    def schedule(self) -> str:
        """The cron expression, or "" if the line only takes a lock or has a label."""
        return self._read_field("schedule")

    @property
    def zone(self) -> str:
        """The schedule's time zone, or ""."""
        return self._read_field("time_zone")

    def _read_field(self, name: str) -> str:
        start = self.options.scheduled_start
        return str(start.schedule_fields.get(name, "")) if start else ""


def parse_job(
    line: CronLine, invocation: Invocation, surroundings: Surroundings, daemon: Daemon
) -> CheckedJob:
    """Parse the invocation as ``gorilla`` would.

    Raises:
        click.ClickException: An option is unknown or invalid.
        CommandError: The options contradict each other, or cron goes by another schedule or zone.
        ValueError: A value is invalid.

    """
    is_cron, cli = invocation.subcommand == "cron", CliState()
    if invocation.options.keys() & {"-h", "--help"}:
        raise CommandError("gorilla would only print its help")
    with surroundings.entered():
        command = cron_command if is_cron else run_command
        context = command.make_context(invocation.subcommand, _list_arguments(invocation), obj=cli)
        arguments, settings, machine = (
            RunArguments(**context.params),
            cli.settings,
            read_machine_name(),
        )
    is_zone_stated = _states_zone(arguments)
    if is_cron or arguments.schedule:
        _require_schedule_of_line(line, arguments.schedule)
    if is_cron:
        _require_crontab_variable(arguments, surroundings, daemon)
        own = OwnLine("this line", line, invocation)
        options = build_cron_job(cli, arguments, own, daemon, surroundings.entered).options
    else:
        arguments = _add_zone_of_variable(arguments, surroundings)
        with surroundings.entered():
            options = build_run_job(cli, arguments).options
    job = CheckedJob(line, invocation, surroundings, settings, options, machine)
    if job.schedule:
        _require_zone_of_daemon(job, daemon, is_stated=is_zone_stated)
    return job


def _list_arguments(invocation: Invocation) -> list[str]:
    label = invocation.options.get("--once-for")
    # Otherwise gorilla would warn of a label that the shell has yet to expand.
    words = []
    for word in invocation.arguments:
        is_unknown_label = word == label and not word.is_known
        words.append("label" if is_unknown_label else word.text)
    words.remove(invocation.subcommand)
    return words


def _require_schedule_of_line(line: CronLine, option: str | None) -> None:
    """Raise CommandError or ValueError unless the job is due when cron starts the line."""
    stated = split_zone_prefix(option or "")[1]
    if line.schedule == "@reboot" or line.has_more_fields:
        if not stated:
            raise CommandError("gorilla cron can't use the line's time fields; add --schedule")
    elif not stated:
        validate_schedule(line.schedule)
    elif not are_equal_schedules(stated, line.schedule):
        raise CommandError(
            f"--schedule {stated!r} differs from the line's {line.schedule!r}, so starts would be "
            "skipped or due times missed"
        )


def _require_crontab_variable(
    arguments: RunArguments, surroundings: Surroundings, daemon: Daemon
) -> None:
    needs_variable = daemon.cron is Cron.SUPERCRONIC and not arguments.schedule
    if needs_variable and CRONTAB_VARIABLE not in surroundings.environment:
        raise CommandError(f"gorilla cron won't find its line; set {CRONTAB_VARIABLE}")


def _states_zone(arguments: RunArguments) -> bool:
    return bool(arguments.time_zone or split_zone_prefix(arguments.schedule or "")[0])


def _add_zone_of_variable(arguments: RunArguments, surroundings: Surroundings) -> RunArguments:
    """Name the zone that ``gorilla run`` takes from the line's ``TZ``, unlike this process."""
    if not arguments.schedule or _states_zone(arguments):
        return arguments
    return replace(arguments, time_zone=name_zone(surroundings.environment.get("TZ")))


def _require_zone_of_daemon(job: CheckedJob, daemon: Daemon, *, is_stated: bool) -> None:
    try:
        zone = find_zone(daemon, job.line.variables) or name_zone(None)
    except CommandError:
        if is_stated:
            return  # the user knows better
        raise
    if job.zone != zone and _sample_offsets(job.zone) != _sample_offsets(zone):
        raise CommandError(
            f"gorilla reads the schedule in {job.zone}, but cron starts the line in {zone}; write "
            f"--time-zone {zone}"
        )


def _sample_offsets(zone: str) -> list[timedelta | None]:
    now, parsed = wall_clock_now(), parse_zone(zone)
    return [(now + timedelta(weeks=weeks)).astimezone(parsed).utcoffset() for weeks in range(52)]
