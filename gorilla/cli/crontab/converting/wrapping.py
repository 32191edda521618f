"""Wraps the command of a crontab line in ``gorilla cron NAME -c``, if that keeps its text."""

import re
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting.log_redirections import find_log
from gorilla.cli.crontab.reading.invocations import find_invocations, may_use_gorilla
from gorilla.cli.crontab.reading.job_names import SHELL_PATTERN, propose_name
from gorilla.cli.crontab.reading.line_guards import find_line_guard
from gorilla.cli.crontab.reading.lines import (
    DEFAULT_SHELL,
    Cron,
    CronLine,
    Crontab,
    count_bytes,
)
from gorilla.cli.crontab.reading.shell_words import (
    ShellLine,
    ShellSyntaxError,
    SimpleCommand,
    list_joint_redirections,
    parse_shell_line,
    quote_line,
)
from gorilla.cli.crontab.reading.time_fields import expand_schedule
from gorilla.text.shell import shell_quote

PYTHON_REMEDY: Final = "set it at the beginning of the job's own command instead"


class NewJob(NamedTuple):
    """A line that is being converted; its guard, if any, may differ between machines."""

    line: CronLine
    name: str
    has_line_guard: bool


class UnconvertibleError(ValueError):
    """A line must stay as it is; the message is the reason."""


class LineWrapper:
    """Converts the lines of one crontab, and gives each a name that no other line has."""

    def __init__(
        self,
        crontab: Crontab,
        *,
        prefix: str,
        crons: Collection[Cron],
        find_gorilla: Callable[[CronLine], str],
        choose_options: Callable[[NewJob], Sequence[str]] | None = None,
    ) -> None:
        self._prefix = prefix
        self._crons = crons
        self._find_gorilla = find_gorilla
        self._choose_options = choose_options
        self._invoking: set[int] = set()
        self._taken: set[str] = set()
        for line in crontab.jobs:
            for invocation in find_invocations(line):
                self._invoking.add(line.number)
                if invocation.name:
                    self._taken.add(invocation.name.text)
        self._repeats: Counter[str] = Counter()

    def uses_gorilla(self, line: CronLine) -> bool:
        return line.number in self._invoking or may_use_gorilla(line)

    def wrap(self, line: CronLine) -> CronLine:
        """Return the converted line, or raise UnconvertibleError."""
        _require_convertible(line)
        job, rest = _split_job(line, self._crons)
        commands = _parse_job(line, line.shell_text(min(self._crons))).commands
        # The input is a part of the job, and so of its name. A comment is not.
        named_text = job + rest if rest.startswith("%") else job
        name = self._find_free_name(propose_name(self._prefix, line.user, named_text, commands))
        options = self._list_options(line, name, commands)
        start = " ".join([self._find_gorilla(line), "cron", name, *options])
        command = f"{start} -c {quote_line(job)}{rest}"
        bytes_max = min(cron.command_bytes_max for cron in self._crons)
        if log := find_log(line, self._crons):
            work = quote_line(job.removesuffix(log.redirection))
            logging = f"{start} --log {log.file} -c {work}{rest}"
            # The log's path can repeat the directory of a `cd`.
            if count_bytes(logging) <= bytes_max:
                command = logging
        _require_length(command, bytes_max)
        self._taken.add(name)
        return line._replace(command=command)

    def _list_options(
        self, line: CronLine, name: str, commands: Sequence[SimpleCommand]
    ) -> list[str]:
        options = []
        if _runs_in_background(line, commands):
            options.append("--wait-all")  # or the lock would be released while the work goes on
        if self._choose_options:
            line_guard = find_line_guard(commands)
            has_line_guard = line_guard is not None and line_guard.may_differ
            options += map(shell_quote, self._choose_options(NewJob(line, name, has_line_guard)))
        return options

    def _find_free_name(self, proposed: str) -> str:
        while True:
            repeats = self._repeats[proposed]
            name = f"{proposed}-{repeats + 1}" if repeats else proposed
            if name not in self._taken:
                return name
            self._repeats[proposed] += 1


def _parse_job(line: CronLine, text: str) -> ShellLine:
    """Parse the text as POSIX shell if that is possible, because released names depend on it."""
    try:
        return parse_shell_line(text, {}, knows_bash=False)
    except ShellSyntaxError:
        if not line.variables.get("SHELL", "").endswith("bash"):
            raise
        return parse_shell_line(text, {})


def _require_convertible(line: CronLine) -> None:
    """Raise UnconvertibleError if the line can't be converted for any daemon."""
    if line.schedule == "@reboot":
        raise UnconvertibleError("@reboot belongs to each machine, and has no due times")
    try:
        expand_schedule(line.schedule)
    except ValueError as error:
        raise UnconvertibleError(str(error)) from None
    if line.has_more_fields:
        raise UnconvertibleError("it has more than five time fields")
    if line.command.startswith("-"):
        raise UnconvertibleError("its command begins with an option of cron")
    if line.command.endswith("\\"):
        raise UnconvertibleError(
            "it ends with a backslash, which only busybox reads as a continuation"
        )
    shell = line.variables.get("SHELL", DEFAULT_SHELL)
    if not re.fullmatch(SHELL_PATTERN, shell):
        raise UnconvertibleError(f"SHELL={shell} may have other rules for quotes")
    if line.variables.get("PYTHONHOME"):
        raise UnconvertibleError(f"PYTHONHOME can keep gorilla from starting; {PYTHON_REMEDY}")


def _split_job(line: CronLine, crons: Collection[Cron]) -> tuple[str, str]:
    """Return the part of the command that goes between the quotes, and the rest, as written."""
    cuts = {_find_cut(line, cron) for cron in crons}
    if len(cuts) > 1:
        raise UnconvertibleError(
            "cron daemons differ in how they read its %, # or step of days; name yours with --cron"
        )
    if isinstance(cut := cuts.pop(), str):
        raise UnconvertibleError(cut)
    # Directly after the closing quote, # would not begin a comment.
    return line.command[:cut], re.sub("^#", " #", line.command[cut:])


def _find_cut(line: CronLine, cron: Cron) -> int | str:
    """Return where the command's comment or input begins, or why ``cron`` can't run the result."""
    if not cron.has_input and re.fullmatch(r"\S+ \S+ (?:\*/.*|[^*]\S* \S+ \*/.*)", line.schedule):
        return f"{cron} reads its step of days differently from Gorilla; list the days instead"
    (written, rest), text = line.split_command(cron), line.shell_text(cron)
    try:
        end = _parse_job(line, text).end
    except ShellSyntaxError as error:
        return _explain_syntax_error(error, rest)
    if not end:
        return "it has no command"
    if "#" in text[end:] and re.search(r"\$'|\bcase\b", text[:end]):
        return "its # may not begin a comment; move the comment to a line of its own"
    # Unescaping moves a comment, but changes neither the number of # nor the blanks before it.
    comment_at = len("#".join(written.split("#")[: text[:end].count("#") + 1]))
    return comment_at - len(text[end:].partition("#")[0])


def _explain_syntax_error(error: ShellSyntaxError, rest: str) -> str:
    """``rest`` is what cron has cut off, which is the usual cause, as in ``$(date +%F)``."""
    if not rest:
        return f"it has {error}"
    cause = f"cron ends its command at the first {rest[0]}, which leaves {error}"
    return f"{cause}; write \\% instead" if rest.startswith("%") else cause


def _require_length(command: str, bytes_max: int) -> None:
    size = count_bytes(command)
    if size > bytes_max:
        raise UnconvertibleError(
            f"its command would have {size} bytes, and cron accepts {bytes_max}; move it into a "
            "script"
        )


def _runs_in_background(line: CronLine, commands: Sequence[SimpleCommand]) -> bool:
    if any(command.operator == "&" for command in commands):
        return True
    if line.variables.get("SHELL", "").endswith(("bash", "zsh")):
        return False
    # For dash, the usual /bin/sh, `job &> log` is `job & > log`.
    return bool(list_joint_redirections(commands))
