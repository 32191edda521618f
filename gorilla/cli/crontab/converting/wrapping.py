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
        found = {line.number: find_invocations(line) for line in crontab.jobs}
        self._invoking = {number for number, invocations in found.items() if invocations}
        self._taken = {one.name.text for line in found.values() for one in line if one.name}
        self._repeats: Counter[str] = Counter()

    def uses_gorilla(self, line: CronLine) -> bool:
        return line.number in self._invoking or may_use_gorilla(line)

    def wrap(self, line: CronLine) -> CronLine:
        """Return the converted line, or raise UnconvertibleError."""
        job, rest = _split_job(line, self._crons)
        text = line.shell_text(min(self._crons))
        commands = _parse_job(line, text).commands
        proposed = propose_name(
            self._prefix, line.user, job + rest * rest.startswith("%"), commands
        )
        name = self._find_free_name(proposed)
        # Otherwise the lock would be released while the work goes on.
        options = ["--wait-all"] if _runs_in_background(line, commands) else []
        if self._choose_options:
            guard = find_line_guard(commands)
            has_line_guard = guard is not None and guard.may_differ
            options += map(shell_quote, self._choose_options(NewJob(line, name, has_line_guard)))
        start = " ".join([self._find_gorilla(line), "cron", name, *options])
        command = f"{start} -c {quote_line(job)}{rest}"
        bytes_max = min(cron.command_bytes_max for cron in self._crons)
        if log := find_log(line, self._crons):
            work = quote_line(job.removesuffix(log.redirection))
            logging = f"{start} --log {log.file} -c {work}{rest}"
            # The log's path can repeat the directory of a `cd`.
            command = logging if count_bytes(logging) <= bytes_max else command
        _require_length(command, bytes_max)
        self._taken.add(name)
        return line._replace(command=command)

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


def _split_job(line: CronLine, crons: Collection[Cron]) -> tuple[str, str]:
    """Return the part of the command that goes between the quotes, and the rest, as written."""
    if line.schedule == "@reboot":
        raise UnconvertibleError("@reboot belongs to each machine, and has no due times")
    try:
        expand_schedule(line.schedule)
    except ValueError as error:
        raise UnconvertibleError(str(error)) from None
    shell = line.variables.get("SHELL", DEFAULT_SHELL)
    reasons = {
        "it has more than five time fields": line.has_more_fields,
        "its command begins with an option of cron": line.command.startswith("-"),
        "it ends with a backslash, which only busybox reads as a continuation": (
            line.command.endswith("\\")
        ),
        f"SHELL={shell} may have other rules for quotes": not re.fullmatch(SHELL_PATTERN, shell),
        f"PYTHONHOME can keep gorilla from starting; {PYTHON_REMEDY}": (
            line.variables.get("PYTHONHOME")
        ),
    }
    if reason := next((reason for reason, applies in reasons.items() if applies), None):
        raise UnconvertibleError(reason)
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
        cause = f"cron ends its command at the first {rest[0]}, which leaves" if rest else "it has"
        return f"{cause} {error}" + ("; write \\% instead" if rest.startswith("%") else "")
    if not end:
        return "it has no command"
    if "#" in text[end:] and re.search(r"\$'|\bcase\b", text[:end]):
        return "its # may not begin a comment; move the comment to a line of its own"
    # Unescaping moves a comment, but changes neither the number of # nor the blanks before it.
    comment_at = len("#".join(written.split("#")[: text[:end].count("#") + 1]))
    return comment_at - len(text[end:].partition("#")[0])


def _require_length(command: str, bytes_max: int) -> None:
    size = count_bytes(command)
    if size > bytes_max:
        raise UnconvertibleError(
            f"its command would have {size} bytes, and cron accepts {bytes_max}; move it into a "
            "script"
        )


def _runs_in_background(line: CronLine, commands: Sequence[SimpleCommand]) -> bool:
    # For dash, the usual /bin/sh, `job &> log` is `job & > log`.
    knows_both_streams = line.variables.get("SHELL", "").endswith(("bash", "zsh"))
    return any(
        command.operator == "&"
        or (not knows_both_streams and any(one[0][0] == "&" for one in command.redirections))
        for command in commands
    )
