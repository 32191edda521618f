"""Checks the commands of a crontab's lines as cron would start them, without running anything."""

import io
import os
from collections.abc import Collection, Hashable, Iterator, Sequence
from contextlib import redirect_stderr
from itertools import pairwise
from typing import Final

import click

from gorilla.cli.crontab.checking.jobs import CheckedJob, parse_job
from gorilla.cli.crontab.checking.notifiers import (
    Notifier,
    check_notifier_output,
    check_notifier_timing,
    parse_notifier,
)
from gorilla.cli.crontab.converting.wrapping import PYTHON_REMEDY
from gorilla.cli.crontab.findings import Finding, FindingKind, Grade
from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, Daemon
from gorilla.cli.crontab.reading.invocations import (
    Invocation,
    find_invocations,
    find_notifier,
    find_truncation,
    is_notifier,
    may_use_gorilla,
)
from gorilla.cli.crontab.reading.line_guards import PIPES, is_test, split_pipelines
from gorilla.cli.crontab.reading.lines import DEFAULT_SHELL, Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.marks import is_accepted, is_marked_local
from gorilla.cli.crontab.reading.own_line import OwnLineFinder, list_variables
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, ProgramSearch, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    Word,
    has_substitution,
    parse_shell_line,
)
from gorilla.cli.crontab.reading.surroundings import (
    Surroundings,
    find_possible_path,
    find_surroundings,
)
from gorilla.cli.crontab.reading.time_fields import are_equal_schedules, normalize_schedule
from gorilla.cli.failures import CommandError

_FREE_TEXT_OPTIONS: Final = frozenset(
    {"-c", "--command", "--once-for", "--reason", "--owner", "--description", "--log"}
)
"""The options whose values a check does not depend on."""

_Results = Iterator[tuple[Grade, str]]


class LineCheck:
    """Checks one line after another, and remembers what later lines and the cluster's check need.

    Attributes:
        jobs: The jobs to check at the cluster.
        notifiers: The notifiers to check at the cluster.
        names: The names of all jobs, including those that could not be checked.

    """

    def __init__(
        self, crontab: Crontab, daemon: Daemon, finder: OwnLineFinder, *, is_installed: bool
    ) -> None:
        self._crontab = crontab
        self._daemon = daemon
        self._cron = daemon.cron or Cron.DEBIAN
        self._finder = finder
        self._is_installed = is_installed
        self._possible_path = find_possible_path(self._cron)
        self._first_jobs: dict[Hashable, CheckedJob] = {}
        """The first job with each name and schedule, and with each name and command."""
        self._warnings: set[str] = set()
        self.jobs: list[CheckedJob] = []
        self.notifiers: list[Notifier] = []
        self.names: set[str] = set()

    def check_lines(self, refused: Collection[int]) -> Iterator[Finding]:
        """Check all lines; of those that the daemon has ``refused``, only the names are read."""
        for written in self._crontab.jobs:
            line = self._read_as_daemon(written)
            start = find_surroundings(line, self._cron)
            invocations = find_invocations(line, self._cron, start.environment)
            self.names.update(invocation.name.text for invocation in invocations if invocation.name)
            if line.number in refused:
                continue
            kind = FindingKind.NOTIFIER if is_notifier(line) else FindingKind.LINE
            for grade, text in self._check_line(line, start, invocations):
                yield Finding(line.number, grade, text, kind)

    def _read_as_daemon(self, line: CronLine) -> CronLine:
        if self._cron is Cron.SUPERCRONIC:
            return line._replace(variables=self._crontab.variables)
        return line.move_option_to_head() if self._cron is Cron.CRONIE else line

    def _check_line(
        self, line: CronLine, start: Surroundings, invocations: Sequence[Invocation]
    ) -> _Results:
        if error := _find_syntax_error(line, self._cron):
            yield "problem", error
            return
        for invocation in invocations:
            yield from self._check_extent_of_lock(line, invocation)
        if not invocations and (notifier := find_notifier(line, self._cron, start.environment)):
            invocations = [notifier]
        if not invocations:
            yield from self._describe_other_line(line)
        elif not start.can_be_entered:
            yield "unchecked", f"it runs as {line.user}; check it as that user, or as root"
        else:
            for invocation in invocations:
                yield from self._check_invocation(line, invocation, start)

    def _describe_other_line(self, line: CronLine) -> _Results:
        if may_use_gorilla(line) or is_notifier(line):
            yield "unchecked", "it seems to use gorilla in a way that only running it would show"
        elif line.schedule != "@reboot" and not is_marked_local(self._crontab, line):
            yield "note", "it runs on every machine, without a lock"

    def _check_extent_of_lock(self, line: CronLine, invocation: Invocation) -> _Results:
        """Report what is outside the lock and belongs inside, and the reverse."""
        if _has_outer_substitution(line.shell_text(self._cron), invocation):
            cause = "a command substitution outside single quotes runs on every machine"
            yield "note", f"{cause}, without the lock; write -c 'LINE'"
        if invocation.outside:
            remedy = (
                f"Write: {invocation.corrected}" if invocation.corrected else "Move it into -c."
            )
            cause = f"`{invocation.outside}` is outside the quotes, so it acts without the lock"
            yield "problem", f"{cause}. {remedy}"
        if is_notifier(line._replace(command=" ".join(invocation.work))):
            cause = f"under gorilla {invocation.subcommand}, the notifier can't report an outage"
            yield "problem", f"{cause}; it has its own lock, so start gorilla job notify directly"
        for grade, text in _check_earlier_commands(invocation.before):
            if grade == "problem" or not is_accepted(self._crontab, line):
                yield grade, text

    def _check_invocation(
        self, line: CronLine, invocation: Invocation, start: Surroundings
    ) -> _Results:
        search = ProgramSearch(start.environment, start.directory, self._possible_path)
        with start.entered():
            for command, following in pairwise((*invocation.before, invocation.own)):
                search.follow(command, following.program)
            search.enter(invocation.own)
        surroundings = Surroundings(start.user, dict(search.environment), search.directory)
        if self._is_set_by_crontab("PYTHONHOME", surroundings):
            yield "problem", f"PYTHONHOME can keep gorilla from starting; {PYTHON_REMEDY}"
        if self._is_set_by_crontab("PYTHONPATH", surroundings):
            yield "note", f"PYTHONPATH also applies to gorilla; {PYTHON_REMEDY}"
        if obstacle := search.obstacle or _find_unknown_part(invocation):
            yield "unchecked", f"{obstacle} is only known when the line runs"
        else:
            yield from self._check_arguments(line, invocation, surroundings, search)
        if not invocation.is_nested:
            yield from _list_search_results(search)
        if search.obstacle and not obstacle:
            yield "note", f"{search.obstacle} was not looked up"

    def _check_arguments(
        self,
        line: CronLine,
        invocation: Invocation,
        surroundings: Surroundings,
        search: ProgramSearch,
    ) -> list[tuple[Grade, str]]:
        """Parse the arguments as ``gorilla`` would; its errors and warnings become findings."""
        check = self._check_notifier if invocation.subcommand == "notify" else self._check_job
        results: list[tuple[Grade, str]] = []
        with redirect_stderr(io.StringIO()) as printed:
            try:
                results += check(line, invocation, surroundings, search)
            except click.ClickException as error:
                results.append(("problem", error.format_message()))
            except (CommandError, ValueError) as error:
                results.append(("problem", str(error)))
        for warning in set(printed.getvalue().splitlines()) - self._warnings:
            self._warnings.add(warning)
            results.append(("note", warning.removeprefix("gorilla: warning: ")))
        return results

    def _check_job(
        self,
        line: CronLine,
        invocation: Invocation,
        surroundings: Surroundings,
        search: ProgramSearch,
    ) -> _Results:
        with surroundings.entered():
            if log := invocation.options.get("--log"):
                search.check_output_file(log)
            search.follow_words(invocation.command)
            work = invocation.work
            if invocation.line:
                search.follow_line(invocation.line.text)
            elif work[1:-1] == ["-o", "pipefail", "-c"] and work[0].endswith("bash"):
                search.follow_line(work[-1], shell=work[0])
        job = parse_job(line, invocation, surroundings, self._daemon)
        self.jobs.append(job)
        if problem := self._find_clash(job) or self._search_for_line(job):
            yield "problem", problem

    def _check_notifier(
        self,
        line: CronLine,
        invocation: Invocation,
        surroundings: Surroundings,
        search: ProgramSearch,
    ) -> _Results:
        with surroundings.entered():
            notifier = parse_notifier(line, invocation, surroundings)
            search.follow_line(notifier.command, shell=DEFAULT_SHELL)
        self.notifiers.append(notifier)
        yield from check_notifier_timing(notifier, self._cron)
        yield from check_notifier_output(notifier, self._cron)

    def _is_set_by_crontab(self, name: str, surroundings: Surroundings) -> bool:
        inherited = os.environ.get(name) if self._cron is Cron.SUPERCRONIC else None
        return surroundings.environment.get(name) not in {None, "", inherited}

    def _find_clash(self, job: CheckedJob) -> str:
        """Return why the job can't share its name with an earlier line, or ""."""
        if not job.schedule:
            return ""
        due_times = normalize_schedule(job.schedule)
        rival = self._first_jobs.setdefault(("schedule", job.name, due_times), job)
        if _identify_work(rival) != _identify_work(job):
            return f"line {rival.line.number} has the same name and schedule; rename one of them"
        if "--schedule" in job.invocation.options:
            return ""
        rival = self._first_jobs.setdefault(("command", job.name, *job.invocation.work), job)
        if not are_equal_schedules(rival.schedule, job.schedule):
            return f"line {rival.line.number} has the same name and command; rename one of them"
        return ""

    def _search_for_line(self, job: CheckedJob) -> str:
        """Search as ``gorilla cron`` will, if the line must be in its place already."""
        if job.invocation.subcommand != "cron" or "--schedule" in job.invocation.options:
            return ""
        if not (self._is_installed or self._is_set_by_crontab(CRONTAB_VARIABLE, job.surroundings)):
            return ""
        try:
            with job.surroundings.entered():
                own = self._finder.find(job.name, job.invocation.work)
        except CommandError as error:
            return f"gorilla cron would run nothing: {error}"
        if not are_equal_schedules(own.line.schedule, job.line.schedule):
            return f"gorilla cron would take its schedule from {own.place}, which differs"
        return ""


def _has_outer_substitution(text: str, invocation: Invocation) -> bool:
    """Return whether the line's own shell runs a command for the work, as in ``-c "a $(b)"``."""
    if invocation.is_nested:
        return False  # its words are not those of this text
    return any(has_substitution(text[word.start : word.end]) for word in invocation.work_words)


def _list_search_results(search: ProgramSearch) -> _Results:
    for text in search.missing:
        yield "problem", text
    for text in search.uncertain:
        yield "unchecked", text


def _identify_work(job: CheckedJob) -> object:
    return job.invocation.work, job.line.user, list_variables(job.line, job.invocation)


def _find_syntax_error(line: CronLine, cron: Cron) -> str:
    try:
        parse_shell_line(line.shell_text(cron), {})
    except ShellSyntaxError as error:
        rest = line.split_command(cron)[1]
        cause = f", because {cron} cron ends the command at {rest[0]}" if rest else ""
        return f"the shell gets {error}{cause}"
    return ""


def _check_earlier_commands(commands: Sequence[SimpleCommand]) -> _Results:
    """Report the first command before ``gorilla`` that does work, such as writing a file.

    In ``dump; gorilla …`` that is certain. In ``dump && gorilla …``, ``dump`` may be a guard.
    """
    if any(command.program == "case" for command in commands):
        return  # its patterns look like commands; such a line is reported as unchecked
    notes = []
    for at, command in enumerate(commands):
        program = command.program
        if program in {*SETUP_PROGRAMS, "exit"} or _is_plain_line_guard(commands, at):
            continue
        condition = _find_next_condition(commands[at:])
        if not condition or find_truncation(command):
            cause = f"`{program}` runs before gorilla, so without the lock"
            yield "problem", f"{cause}; move it into -c"
            return
        cause = f"`{program}` before {condition} is taken for a guard, and runs on every machine"
        notes.append(f"{cause}; if it does work, move it into -c")
    if notes:
        yield "note", notes[0]


def _is_plain_line_guard(commands: Sequence[SimpleCommand], at: int) -> bool:
    """Return whether a command follows ``if``, or is a known test, or decides on an ``exit``."""
    if _find_last_keyword(commands[: at + 1]) in {"if", "elif"}:
        return True
    while at and commands[at - 1].operator in PIPES:
        at -= 1
    pipeline = next(split_pipelines(commands[at:]), ())
    if not pipeline or not _find_next_condition(commands[at:]):
        return False
    if is_test(pipeline):
        return True
    following = commands[at + len(pipeline) :]
    return bool(following) and following[0].program == "exit"


def _find_last_keyword(commands: Sequence[SimpleCommand]) -> str:
    """Return the last keyword other than ``!`` and the braces, or ""."""
    for command in reversed(commands):
        for keyword in reversed(command.keywords):
            if keyword.isalpha():
                return keyword
    return ""


def _find_next_condition(commands: Sequence[SimpleCommand]) -> str:
    """Return ``&&`` or ``||`` if that follows the first command's pipeline, or else ""."""
    for command in commands:
        if command.operator in {"&&", "||"}:
            return command.operator
        if command.operator not in {*PIPES, "(", ")"}:
            break
    return ""


def _find_unknown_part(invocation: Invocation) -> str:
    """Return the part of the invocation that can't be checked, or ""."""
    if invocation.is_nested:
        return "the environment of the inner shell"
    *_, (program, *_) = unwrap_programs(invocation.own.arguments)
    if program != invocation.program and not program.text.rpartition("/")[2].startswith("python"):
        return f"the environment that {program.text} gives to gorilla"
    if invocation.name and not invocation.name.is_known:
        return invocation.name.text
    for option, value in _list_option_values(invocation):
        if option not in _FREE_TEXT_OPTIONS and not value.is_known:
            return value.text
    return ""


def _list_option_values(invocation: Invocation) -> list[tuple[str, Word]]:
    if invocation.subcommand == "notify":
        # Its options are not parsed, so each word counts as the value of the word before it.
        return [(option.text, value) for option, value in pairwise(invocation.arguments)]
    return list(invocation.options.items())
