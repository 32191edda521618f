"""Checks the lines of a crontab as cron would start them, without running anything."""

import os
import pwd
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, chdir, contextmanager, suppress
from datetime import timedelta
from typing import Any, Final, Literal, NamedTuple

import click
import msgspec

from gorilla.cli.crontab.convert import (
    MALFORMED_REASON,
    PYTHON_REMEDY,
    is_marked_local,
    is_notifier,
)
from gorilla.cli.crontab.cron import cron as cron_command
from gorilla.cli.crontab.crontab_lines import (
    COMMAND_BYTES_MAX,
    DEFAULT_PATH,
    DEFAULT_SHELL,
    Cron,
    CronLine,
    Crontab,
)
from gorilla.cli.crontab.daemon import CRONTAB_VARIABLE, Daemon, find_zone, name_zone
from gorilla.cli.crontab.invocations import Invocation, find_invocations, may_use_gorilla
from gorilla.cli.crontab.own_line import find_own_line, list_variables
from gorilla.cli.crontab.programs import SETUP_PROGRAMS, ProgramSearch, unwrap_programs
from gorilla.cli.crontab.shell_words import ShellSyntaxError, has_substitution, parse_shell_line
from gorilla.cli.crontab.time_fields import are_equal_schedules, validate_schedule
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState
from gorilla.cli.run.commands import parse_run_options, run as run_command
from gorilla.cli.run.lock import JobOptions
from gorilla.cli.settings import GlobalOptions
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.client.periods import parse_zone
from gorilla.wire.schedules import split_zone_prefix

_FREE_TEXT_OPTIONS: Final = frozenset({"-c", "--command", "--once-for", "--reason", "--owner"})
"""The options whose values a check does not depend on."""

Grade = Literal["problem", "unchecked", "note"]


class Finding(msgspec.Struct, frozen=True, order=True):
    """A result of the check. Line 0 stands for the whole crontab."""

    line: int
    grade: Grade
    text: str


class Surroundings(NamedTuple):
    """The user, the variables and the directory with which cron starts ``gorilla``."""

    user: pwd.struct_passwd | None
    environment: Mapping[str, str]
    directory: str

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Take these surroundings for a while. Only root can take another user's."""
        with ExitStack() as undo:
            undo.callback(_replace_environment, dict(os.environ))
            _replace_environment(self.environment)
            with suppress(OSError):  # a missing directory is reported with the line's commands
                undo.enter_context(chdir(self.directory))
            if (user := self.user) and user.pw_uid != os.geteuid():
                undo.callback(os.setgroups, os.getgroups())
                os.initgroups(user.pw_name, user.pw_gid)
                undo.callback(os.setegid, os.getegid())
                os.setegid(user.pw_gid)
                undo.callback(os.seteuid, os.geteuid())
                os.seteuid(user.pw_uid)
            yield


class Job(NamedTuple):
    """An invocation of ``gorilla`` whose options are valid.

    Attributes:
        schedule: The fields ``schedule``, ``time_zone`` and ``grace`` of its requests, or nothing.

    """

    line: CronLine
    invocation: Invocation
    surroundings: Surroundings
    given: GlobalOptions
    options: JobOptions
    schedule: Mapping[str, Any]


class CrontabCheck:
    """Everything that can be checked without the cluster.

    Attributes:
        findings: The results so far.
        jobs: The jobs to check at the cluster.
        names: The names of all jobs, including those that could not be checked.

    """

    def __init__(self, crontab: Crontab, daemon: Daemon, *, is_installed: bool) -> None:
        self._is_installed = is_installed
        self._crontab = crontab
        self._daemon = daemon
        self._cron = daemon.cron or Cron.DEBIAN
        self.findings = [Finding(at, "problem", MALFORMED_REASON) for at in crontab.malformed]
        self.jobs: list[Job] = []
        self.names: set[str] = set()
        for flaw in crontab.flaws:
            text = f"the crontab has {flaw}, which cron misreads; gorilla crontab convert mends it"
            self.findings.append(Finding(0, "problem", text))
        for job in crontab.jobs:
            line = (
                job._replace(variables=crontab.variables) if self._cron is Cron.SUPERCRONIC else job
            )
            self.findings += (Finding(line.number, *found) for found in self._check_line(line))

    def _check_line(self, line: CronLine) -> Iterator[tuple[Grade, str]]:
        size = len(line.command.encode(errors="surrogateescape"))
        if self._cron.has_input and size > COMMAND_BYTES_MAX:
            yield "problem", f"its command has {size} bytes, and cron accepts {COMMAND_BYTES_MAX}"
        try:
            parse_shell_line(line.shell_text(self._cron), {})
        except ShellSyntaxError as error:
            rest = line.split_command(self._cron)[1]
            cause = f", because {self._cron} cron ends the command at {rest[0]}" if rest else ""
            yield "problem", f"the shell gets {error}{cause}"
            return
        start = self._find_surroundings(line)
        invocations = find_invocations(line, self._cron, start.environment)
        for invocation in invocations:
            self.names.update([invocation.name.text] if invocation.name else [])
            yield from _check_operators(invocation, line.shell_text(self._cron))
            if line.user and start.user is None:
                yield "problem", f"this machine has no user {line.user}"
            elif start.user and os.geteuid() not in {0, start.user.pw_uid}:
                yield "unchecked", f"it runs as {line.user}; check it as that user, or as root"
            else:
                yield from self._check_invocation(line, invocation, start)
        if invocations or is_notifier(line):
            return
        if may_use_gorilla(line):
            yield "unchecked", "it seems to use gorilla in a way that only running it would show"
        elif line.schedule != "@reboot" and not is_marked_local(self._crontab, line):
            yield "note", "it runs on every machine, without a lock"

    def _find_surroundings(self, line: CronLine) -> Surroundings:
        user = None
        with suppress(KeyError, ValueError):
            user = pwd.getpwnam(line.user) if line.user else pwd.getpwuid(os.geteuid())
        home = user.pw_dir if user and line.user else os.path.expanduser("~")  # noqa: PTH111
        variables = {"HOME": home, "PATH": DEFAULT_PATH, "SHELL": DEFAULT_SHELL}
        variables |= {"LOGNAME": user.pw_name} if user else {}
        if self._cron is Cron.SUPERCRONIC:
            return Surroundings(user, {**os.environ, **line.variables}, os.curdir)
        is_busybox = self._cron is Cron.BUSYBOX
        variables |= {
            name: value
            for name, value in line.variables.items()
            if not is_busybox or name in {"PATH", "SHELL"}
        }
        return Surroundings(user, variables, variables["HOME"])

    def _check_invocation(
        self, line: CronLine, invocation: Invocation, start: Surroundings
    ) -> Iterator[tuple[Grade, str]]:
        search = ProgramSearch(start.environment, start.directory)
        with start.entered():
            for command in invocation.before:
                search.follow(command)
            search.follow(invocation.own, keeps_variables=True)
            surroundings = Surroundings(start.user, dict(search.environment), search.directory)
            obstacle = search.obstacle or _find_unknown_part(invocation)
            try:
                if not obstacle:
                    search.follow_job(invocation.line, invocation.command)
            except ShellSyntaxError as error:
                search.missing.append(f"the line after -c has {error}")
        yield from (("problem", text) for text in search.missing if not invocation.is_nested)
        if self._is_set_by_crontab("PYTHONHOME", surroundings):
            yield "problem", f"PYTHONHOME can keep gorilla from starting; {PYTHON_REMEDY}"
        if self._is_set_by_crontab("PYTHONPATH", surroundings):
            yield "note", f"PYTHONPATH also applies to gorilla; {PYTHON_REMEDY}"
        if obstacle:
            yield "unchecked", f"{obstacle} is only known when the line runs"
            return
        if search.obstacle:
            yield "note", f"{search.obstacle} was not looked up"
        try:
            job = self._parse_job(line, invocation, surroundings)
        except (click.ClickException, CommandError, ValueError) as error:
            yield (
                "problem",
                error.format_message() if isinstance(error, click.ClickException) else str(error),
            )
            return
        problems = [*self._find_clashes(job)] or self._search_for_line(job)
        yield from (("problem", text) for text in problems)
        self.jobs.append(job)

    def _is_set_by_crontab(self, name: str, surroundings: Surroundings) -> bool:
        inherited = os.environ.get(name) if self._cron is Cron.SUPERCRONIC else None
        return surroundings.environment.get(name) not in {None, "", inherited}

    def _search_for_line(self, job: Job) -> Iterator[str]:
        """Search as ``gorilla cron`` will, if the line must be in its place already."""
        if job.invocation.subcommand != "cron" or "--schedule" in job.invocation.options:
            return
        if not (self._is_installed or self._is_set_by_crontab(CRONTAB_VARIABLE, job.surroundings)):
            return
        try:
            with job.surroundings.entered():
                own = find_own_line(job.options.resource, job.invocation.work, self._daemon.cron)
        except CommandError as error:
            yield f"gorilla cron would run nothing: {error}"
            return
        if not are_equal_schedules(own.line.schedule, job.line.schedule):
            yield f"gorilla cron would take its schedule from {own.place}, which differs"

    def _parse_job(self, line: CronLine, invocation: Invocation, surroundings: Surroundings) -> Job:
        """Parse the invocation as ``gorilla`` would."""
        is_cron, cli = invocation.subcommand == "cron", CliState()
        label = invocation.options.get("--once-for")
        # Otherwise gorilla would warn of a label that the shell has yet to expand.
        words = [
            "label" if word == label and not word.is_known else word.text
            for word in invocation.arguments
        ]
        words.remove(invocation.subcommand)
        if invocation.options.keys() & {"-h", "--help"}:
            raise CommandError("gorilla would only print its help")
        with surroundings.entered():
            command = cron_command if is_cron else run_command
            given = command.make_context(invocation.subcommand, words, obj=cli).params
        if is_cron or given["schedule"]:
            given |= self._find_schedule(line, given, surroundings, is_cron=is_cron)
        if is_cron and given["skip_overdue"] is None:
            given["skip_overdue"] = True
        with surroundings.entered():
            options = parse_run_options(cli, **given)[1]
        schedule = options.scheduled_start.schedule_fields if options.scheduled_start else {}
        return Job(line, invocation, surroundings, cli.given, options, schedule)

    def _find_schedule(
        self, line: CronLine, given: Mapping[str, Any], surroundings: Surroundings, *, is_cron: bool
    ) -> dict[str, str]:
        """Return the job's schedule and zone; raise CommandError if cron goes by others."""
        zone, schedule = split_zone_prefix(given["schedule"] or "")
        zone, environment = zone or given["time_zone"], surroundings.environment
        if line.schedule == "@reboot" or line.has_more_fields:
            if not schedule:
                raise CommandError("gorilla cron can't use the line's time fields; add --schedule")
        elif not schedule:
            schedule = line.schedule
            validate_schedule(schedule)
            if self._cron is Cron.SUPERCRONIC and CRONTAB_VARIABLE not in environment:
                raise CommandError(f"gorilla cron won't find its line; set {CRONTAB_VARIABLE}")
        elif not are_equal_schedules(schedule, line.schedule):
            raise CommandError(
                f"--schedule {schedule!r} differs from the line's {line.schedule!r}, so starts "
                "would be skipped or due times missed"
            )
        try:
            scheduler_zone = find_zone(self._daemon, line.variables) or name_zone(None)
        except CommandError:
            if zone is None:
                raise
            scheduler_zone = zone
        zone = zone or (scheduler_zone if is_cron else name_zone(environment.get("TZ")))
        if _sample_offsets(zone) != _sample_offsets(scheduler_zone):
            raise CommandError(
                f"gorilla reads the schedule in {zone}, but cron starts the line in "
                f"{scheduler_zone}; write --time-zone {scheduler_zone}"
            )
        return {"schedule": schedule, "time_zone": zone}

    def _find_clashes(self, job: Job) -> Iterator[str]:
        for other in self.jobs:
            if other.options.resource != job.options.resource or not (
                job.schedule and other.schedule
            ):
                continue
            is_same_time = are_equal_schedules(job.schedule["schedule"], other.schedule["schedule"])
            is_same_work = job.invocation.work == other.invocation.work
            own, others = (
                (one.line.user, list_variables(one.line, one.invocation)) for one in (job, other)
            )
            is_same_job = is_same_work and own == others
            is_searched = all("--schedule" not in one.invocation.options for one in (job, other))
            if (is_same_time and not is_same_job) or (is_searched and is_same_work > is_same_time):
                same = "schedule" if is_same_time else "command"
                yield f"line {other.line.number} has the same name and {same}; rename one of them"
                return


def _check_operators(invocation: Invocation, shell_text: str) -> Iterator[tuple[Grade, str]]:
    work = [invocation.line] if invocation.line else invocation.command
    written = () if invocation.is_nested else (shell_text[word.start : word.end] for word in work)
    if any(map(has_substitution, written)):
        text = "a command substitution outside single quotes runs on every machine"
        yield "note", f"{text}, without the lock; write -c 'LINE'"
    if invocation.outside:
        remedy = f"Write: {invocation.corrected}" if invocation.corrected else "Move it into -c."
        text = f"`{invocation.outside}` is outside the quotes, so it acts without the lock"
        yield "problem", f"{text}. {remedy}"
    for command in invocation.before:
        if command.program not in SETUP_PROGRAMS:
            text = f"`{command.program}` runs before gorilla, so without the lock; move it into -c"
            yield "problem", text
            return


def _find_unknown_part(invocation: Invocation) -> str:
    """Return the part of the invocation that can't be checked, or ""."""
    if invocation.is_nested:
        return "the environment of the inner shell"
    *_, (program, *_) = unwrap_programs(invocation.own.arguments)
    if program != invocation.program and not program.text.rpartition("/")[2].startswith("python"):
        return f"the environment that {program.text} gives to gorilla"
    values = (word for name, word in invocation.options.items() if name not in _FREE_TEXT_OPTIONS)
    return next(
        (word.text for word in (invocation.name, *values) if word and not word.is_known), ""
    )


def _sample_offsets(zone: str) -> list[timedelta | None]:
    now, parsed = wall_clock_now(), parse_zone(zone)
    return [(now + timedelta(weeks=weeks)).astimezone(parsed).utcoffset() for weeks in range(52)]


def _replace_environment(variables: Mapping[str, str]) -> None:
    os.environ.clear()
    os.environ.update(variables)
