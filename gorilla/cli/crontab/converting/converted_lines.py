"""A converted line, taken apart so that rules can judge its work and write a better line."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import dropwhile
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting.unwrapping import InexactError, remove_invocation
from gorilla.cli.crontab.findings import DoubtKind, Finding
from gorilla.cli.crontab.reading.invocations import Invocation, find_invocations
from gorilla.cli.crontab.reading.job_names import SHELL_PATTERN
from gorilla.cli.crontab.reading.lines import (
    DEFAULT_SHELL,
    Cron,
    CronLine,
    count_bytes,
)
from gorilla.cli.crontab.reading.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    Word,
    ends_with_escape,
    parse_shell_line,
    quote_line,
)

HOME: Final = "/~"
"""Stands for the user's home directory in the words of a job's commands."""

_ONCE_OPTIONS: Final = frozenset({"--schedule", "--once-per", "--once-for"})
_LITERAL_PATTERN: Final = r"""("(?:\\.|[^"\\])*"|\$')|'[^']*'|\\."""
_RUNNER_PATTERN: Final = r"[ \t]+(?:-c|--command|--)[ \t]+$"


class Work(NamedTuple):
    """A text that a shell runs, with that shell's name and the options that it is started with."""

    text: str
    commands: Sequence[SimpleCommand]
    shell: str
    flags: str = ""

    @property
    def has_pipefail(self) -> bool:
        return "pipefail" in self._list_settings()

    @property
    def stops_at_errors(self) -> bool:
        return re.search(r"(?<!\S)-[a-z]*e|errexit", self._list_settings()) is not None

    def _list_settings(self) -> str:
        settings = [self.flags]
        for command in self.commands:
            if command.program == "set":
                settings += command.texts
        return " ".join(settings)


class _Frame(NamedTuple):
    """The shell text around a job's work: ``{before}{start} {runner} {argument}{after}``."""

    before: str
    start: str
    runner: str
    argument: str
    after: str


class ConvertedLine(NamedTuple):
    """A line with a job that runs on one machine.

    Attributes:
        line: The converted line.
        cron: The daemon that reads the line, if it is known.
        invocation: The line's ``gorilla``.
        work: What ``gorilla`` runs.
        frame: The text around the work, or None if the line can't be rewritten.
        original: The line before its conversion, if the crontab has it in that form.
        bash: The shell text that starts bash, or "".

    """

    line: CronLine
    cron: Cron | None
    invocation: Invocation
    work: Work
    frame: _Frame | None
    original: CronLine | None
    bash: str

    @property
    def name(self) -> str:
        return self.invocation.name.text if self.invocation.name else ""

    @property
    def is_rewritten_exactly(self) -> bool:
        """Whether quoting the work anew gives the shell the same text under the line's daemon."""
        if self.frame is None:
            return False
        unquoted = re.sub(_LITERAL_PATTERN, lambda found: found[1] or "", self.frame.argument)
        if self.frame.runner != "--" and re.search(r"[$`~*?]", unquoted):
            return False  # the outer shell expands -c "dump $DB", but would not -c 'dump $DB'
        if self.cron:
            return True
        # Daemons differ in their escapes, so those must come out as the user wrote them.
        rewritten = self.line.with_shell_text(self.line.shell_text())
        return rewritten == self.line.head + self.line.command

    def build_doubt(
        self, kind: DoubtKind, why: str, better: str = "", *, is_certain: bool = False
    ) -> Finding:
        return Finding(self.line.number, "doubt", why, kind, better, is_certain)

    def list_inner_jobs(self) -> Iterator["ConvertedLine"]:
        """Yield this job, and the job with each line that it gives to ``sh -c`` as its work."""
        yield self
        for command in self.work.commands:
            if inner := _find_inner_work(command.words, self.line):
                yield from self._replace(work=inner, frame=None).list_inner_jobs()

    def list_all_commands(self) -> Iterator[SimpleCommand]:
        """Yield the commands of the work, and then those of the lines that it gives to a shell."""
        for job in self.list_inner_jobs():
            yield from job.work.commands

    def write(self, work: str, *, start: int = 0, end: int | None = None) -> str:
        """Return the line with other work, of which only ``work[start:end]`` is under the lock."""
        if self.frame is None or self.frame.runner == "--" or ends_with_escape(self.work.text):
            return ""
        if end is None:
            end = len(work)
        before, after = self.frame.before + work[:start], work[end:] + self.frame.after
        argument = quote_line(work[start:end])
        return self._render(self.frame._replace(before=before, argument=argument, after=after))

    def write_with_pipefail(self, work: str) -> str:
        """Return the line in which ``bash -o pipefail`` runs ``work``, or ""."""
        if self.frame is None or self.work.has_pipefail:
            return self.write(work)
        shell, _, flag = self.frame.runner.rpartition(" ")
        if shell:  # the line already has `-- bash -c`
            runner = f"{shell} -o pipefail {flag}"
        elif self.bash:
            runner = f"-- {self.bash} -o pipefail -c"
        else:
            return ""
        return self._replace(frame=self.frame._replace(runner=runner)).write(work)

    def write_with_option(self, option: str) -> str:
        if self.frame is None:
            return ""
        return self._render(self.frame._replace(start=f"{self.frame.start} {option}"))

    def write_without_gorilla(self) -> str:
        """Return the line as it runs on every machine, or "" if that can't be derived."""
        if self.original:
            return self.original.head + self.original.command
        own, log = self.invocation.own, self.invocation.options.get("--log")
        if self.frame is None or not self.is_rewritten_exactly:
            return ""
        if own.words[0] != self.invocation.program:
            return ""  # a wrapper or an assignment before gorilla applies to the whole work
        if log and (own.redirections or "--log=" in self.frame.start):
            return ""
        try:
            text = remove_invocation(self.line.shell_text(self.reader), self.invocation, self.line)
        except InexactError:
            return ""
        return self.line.with_shell_text(text, self.reader)

    @property
    def reader(self) -> Cron:
        return self.cron or Cron.DEBIAN

    def _render(self, frame: _Frame) -> str:
        """Return the whole line, or "" if cron or ``gorilla cron`` would refuse it."""
        text = f"{frame.before}{frame.start} {frame.runner} {frame.argument}{frame.after}"
        whole = self.line.with_shell_text(text, self.reader)
        line = self.line._replace(command=whole.removeprefix(self.line.head))
        if count_bytes(line.command) > self.reader.command_bytes_max:
            return ""
        found = find_invocations(line, self.reader)
        if not found or found[0].outside:
            return ""
        return whole


def parse_converted_line(
    line: CronLine, cron: Cron | None, bash: str, original: CronLine | None = None
) -> ConvertedLine | None:
    """Return the line's job, or None if the line doesn't run something once for all machines."""
    found = find_invocations(line, cron)
    invocation = next(filter(_runs_once, found), None)
    if invocation is None or not invocation.work:
        return None
    if work := _find_bash_work(invocation.command, line):
        argument = invocation.work_words[-1:]
    else:
        work = parse_work(_write_work(invocation), line, line.variables.get("SHELL", ""))
        argument = invocation.work_words
    if work is None:
        return None
    # Whatever a better line added to the work would be a part of the comment.
    has_comment = "#" in work.text[work.commands[-1].operator_at :]
    frame = None
    if len(found) == 1 and not has_comment:
        frame = _find_frame(line.shell_text(cron or Cron.DEBIAN), invocation, argument)
    return ConvertedLine(line, cron, invocation, work, frame, original, bash)


def _runs_once(invocation: Invocation) -> bool:
    return invocation.subcommand == "cron" or not _ONCE_OPTIONS.isdisjoint(invocation.options)


def _find_bash_work(words: Sequence[Word], line: CronLine) -> Work | None:
    """Return the work of a command like ``bash -o pipefail -c LINE``, which ends with its line."""
    if not words or not words[0].text.endswith("bash"):
        return None
    work = _find_inner_work(words, line)
    if work is None or work.text != words[-1].text:
        return None
    return work


def _write_work(invocation: Invocation) -> str:
    """Return the value of ``-c``, or the wrapped command as shell text."""
    if invocation.line:
        return invocation.line.text
    return " ".join(quote_line(word.text) for word in invocation.command)


def parse_work(text: str, line: CronLine, shell: str, flags: str = "") -> Work | None:
    """Return None if the shell would refuse the text."""
    with suppress(ShellSyntaxError):
        commands = parse_shell_line(text, {"HOME": HOME, **line.variables}).commands
        if commands[1:] and text[commands[-2].operator_at :].rstrip() == ";":
            return parse_work(text[: commands[-2].operator_at], line, shell, flags)
        return Work(text, commands, (shell or DEFAULT_SHELL).rpartition("/")[2], flags)
    return None


def _find_inner_work(words: Sequence[Word], line: CronLine) -> Work | None:
    """Return the line that the command gives to a shell, directly or through flock or su."""
    texts = list(dropwhile(lambda text: not _takes_line(text), (word.text for word in words)))
    if not texts:
        return None
    program, *arguments = texts
    is_shell = re.fullmatch(SHELL_PATTERN, program)
    for at, argument in enumerate(arguments[:-1]):
        if re.fullmatch("-[a-z]*c", argument):
            flags = " ".join(arguments[: at + 1]) if is_shell else ""
            return parse_work(arguments[at + 1], line._replace(variables={}), program, flags)
        if is_shell and "/" in argument:
            break  # the options after a script are the script's
    return None


def _takes_line(program: str) -> bool:
    return re.fullmatch(f"{SHELL_PATTERN}|(?:.*/)?(?:flock|su)", program) is not None


def _find_frame(text: str, invocation: Invocation, argument: Sequence[Word]) -> _Frame | None:
    program, last = invocation.program, invocation.arguments[-1]
    if invocation.is_nested:
        return None
    if any(program.start < target.start < last.end for target in invocation.own.targets):
        return None  # a redirection is among the arguments
    first = (invocation.command or argument)[0]
    introduced = re.search(_RUNNER_PATTERN, text[: first.start])
    if introduced is None:
        return None
    start = text[program.start : introduced.start()] + text[argument[-1].end : last.end]
    runner = text[introduced.start() : argument[0].start].strip()
    written = text[argument[0].start : argument[-1].end]
    return _Frame(text[: program.start], start, runner, written, text[last.end :])
