"""Rewrites the lines of a crontab as ``gorilla cron NAME -c 'LINE'``, and prints nothing."""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting.converted_lines import ConvertedLine
from gorilla.cli.crontab.converting.doubts import (
    judge_jobs,
    note_lenient_curls,
    parse_converted_lines,
)
from gorilla.cli.crontab.converting.log_redirections import may_switch_user
from gorilla.cli.crontab.converting.wrapping import LineWrapper, NewJob, UnconvertibleError
from gorilla.cli.crontab.findings import DoubtKind, Finding, FindingKind
from gorilla.cli.crontab.reading.invocations import find_notifier, is_notifier
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab, explain_malformed_line
from gorilla.cli.crontab.reading.marks import (
    ACCEPT_MARK,
    LOCAL_MARK,
    append_mark,
    find_tools,
    is_accepted,
    is_marked_local,
)
from gorilla.cli.crontab.reading.programs import find_bash_path, unwrap_programs
from gorilla.cli.crontab.reading.selection import is_selected
from gorilla.cli.crontab.reading.shell_words import Word
from gorilla.cli.invocation import PROGRAM

_REWRITES_MAX: Final = len(DoubtKind)
"""How often one line can be replaced by a better line, each of which settles one doubt."""

_COMMENT_KEEPERS: Final = frozenset({"Ansible", "Puppet", "Chef"})
"""These tools find their line by the comment above it."""


class Decisions(NamedTuple):
    """What to write beyond the plain conversion. All numbers are those of the input's lines.

    Attributes:
        writes_certain: Whether each line is replaced by its better line, if that is certain.
        choose_options: Returns more words for ``gorilla cron`` in a newly converted line.
        accepted: The lines to mark as accepted.
        local: The lines to mark as belonging to each machine; a converted one loses ``gorilla``.

    """

    writes_certain: bool = False
    choose_options: Callable[[NewJob], Sequence[str]] | None = None
    accepted: Collection[int] = ()
    local: Collection[int] = ()


class Conversion(NamedTuple):
    """A whole crontab, and what to say about it, by the numbers of the input's lines.

    Attributes:
        text: The crontab.
        converted: The number of newly converted lines.
        notes: Why lines were left alone, and remarks that need no decision.
        doubts: The doubts that remain.
        settled: The doubts whose better lines were written.
        logging: The number of newly converted lines with ``--log``.

    """

    text: str
    converted: int
    notes: list[Finding]
    doubts: list[Finding]
    settled: list[Finding]
    logging: int


def convert_crontab(
    crontab: Crontab,
    *,
    prefix: str,
    crons: Collection[Cron],
    local: Sequence[str],
    find_gorilla: Callable[[CronLine], str],
    find_bash: Callable[[CronLine], str] = find_bash_path,
    decisions: Decisions | None = None,
) -> Conversion:
    """Convert each job whose meaning can be kept.

    Args:
        crontab: The crontab.
        prefix: The beginning of each name.
        crons: The daemons that may read the result.
        local: A line that contains one of these texts is marked as belonging to each machine.
        find_gorilla: Returns the shell text that starts ``gorilla`` in a line.
        find_bash: Returns the shell text that starts bash in a line, or "".
        decisions: By default, doubts are only reported.

    """
    decisions = decisions or Decisions()
    wrapper = LineWrapper(
        crontab,
        prefix=prefix,
        crons=crons,
        find_gorilla=find_gorilla,
        choose_options=decisions.choose_options,
    )
    draft = _Draft(crontab, None if len(crons) > 1 else min(crons), find_bash)
    for line in crontab.jobs:
        if is_notifier(line):
            draft.keep_notifier(line, find_gorilla)
        elif wrapper.uses_gorilla(line):
            draft.keep_converted(line)
        elif is_marked_local(crontab, line):
            draft.leave(line, "it is marked as belonging to each machine")
        elif line.number in decisions.local or is_selected(line, local):
            draft.marks[line.number] = LOCAL_MARK
            draft.leave(line, "--local selects it, and a comment now marks it")
        else:
            draft.wrap(line, wrapper)
    return draft.finish(decisions)


class _Draft:
    """The lines of the result. Marks are added last, so that the lines keep their numbers."""

    def __init__(
        self, crontab: Crontab, cron: Cron | None, find_bash: Callable[[CronLine], str]
    ) -> None:
        self.marks: dict[int, str] = {}
        self._crontab = crontab
        self._cron = cron
        self._find_bash = find_bash
        self._tools = find_tools(crontab)
        self._lines = {line.number: line for line in crontab.jobs}
        self._new: set[int] = set()
        self._kept: set[int] = set()
        self._notes: list[Finding] = []
        for number in crontab.malformed:
            reason = explain_malformed_line(crontab.lines[number - 1])
            self._notes.append(Finding(number, "note", reason, FindingKind.UNCONVERTED))

    def leave(self, line: CronLine, reason: str) -> None:
        self._notes.append(Finding(line.number, "note", reason, FindingKind.UNCONVERTED))

    def keep_converted(self, line: CronLine) -> None:
        self._kept.add(line.number)

    def keep_notifier(self, line: CronLine, find_gorilla: Callable[[CronLine], str]) -> None:
        """Leave the notifier without a wrapper, but give it a path that cron finds."""
        word = self._find_replaceable_program(line)
        if word is None or (path := find_gorilla(line)) == PROGRAM:
            reason = "a notifier has its own lock, and must also run while the cluster is away"
            self.leave(line, reason)
            return
        command = line.command[: word.start] + path + line.command[word.end :]
        self._lines[line.number] = line._replace(command=command)
        self._notes.append(Finding(line.number, "note", "the notifier now has the path of gorilla"))

    def _find_replaceable_program(self, line: CronLine) -> Word | None:
        """Return the notifier's bare word ``gorilla``, if a path may be written in its place."""
        notifier = find_notifier(line, self._cron)
        if notifier is None or line.number in self._tools:
            return None
        # This stops at `docker exec` or `ssh`, after which this machine's path would be wrong.
        for program, *_ in unwrap_programs(notifier.own.arguments):
            if program.text != PROGRAM:
                continue
            is_moved_by_escape = "\\" in line.command[: program.end]
            return None if is_moved_by_escape else program
        return None

    def wrap(self, line: CronLine, wrapper: LineWrapper) -> None:
        try:
            self._lines[line.number] = wrapper.wrap(line)
        except UnconvertibleError as error:
            self.leave(line, str(error))
        else:
            self._new.add(line.number)

    def finish(self, decisions: Decisions) -> Conversion:
        if decisions.local or decisions.accepted:
            self._apply_marks(decisions)
        jobs, doubts = self._judge()
        settled: list[Finding] = []
        rewrites_max = _REWRITES_MAX if decisions.writes_certain else 0
        for _ in range(rewrites_max):
            written = self._write_certain_lines(doubts)
            if not written:
                break
            settled += written
            jobs, doubts = self._judge()
        new = [job for job in jobs if job.original]
        self._add_last_notes(new, doubts)
        logging = sum("--log" in job.invocation.options for job in new)
        text = "".join(f"{text}\n" for text in self._list_texts())
        settled.sort(key=lambda doubt: (doubt.line, doubt.kind, doubt.text))
        return Conversion(text, len(new), sorted(self._notes), doubts, settled, logging)

    def _write_certain_lines(self, doubts: Sequence[Finding]) -> list[Finding]:
        """Write the first certain better line of each line, and return the doubts thus settled."""
        settled: dict[int, Finding] = {}
        for doubt in doubts:
            if doubt.line in settled:
                continue  # its better line was derived from the text that is now replaced
            if doubt.better and doubt.is_certain:
                self._replace(doubt.line, doubt.better)
                settled[doubt.line] = doubt
        return list(settled.values())

    def _add_last_notes(self, new: Sequence[ConvertedLine], doubts: Sequence[Finding]) -> None:
        """Add the notes that depend on the final text of the lines."""
        doubtful = {doubt.line for doubt in doubts}
        for job in new:
            for text in _point_out(job, is_doubtful=job.line.number in doubtful):
                self._notes.append(Finding(job.line.number, "note", text))
        if on_curl := note_lenient_curls(self._crontab, self._lines.values(), self._cron):
            self._notes.append(on_curl)
        for line in self._crontab.jobs:
            if line.number in self._kept and self._lines[line.number] == line:
                self.leave(line, "it already uses gorilla")

    def _apply_marks(self, decisions: Decisions) -> None:
        for job in self._parse_jobs():
            number = job.line.number
            if number in decisions.local and (plain := job.write_without_gorilla()):
                self._replace(number, plain)
                if not is_marked_local(self._crontab, job.line):
                    self.marks[number] = LOCAL_MARK
            elif number in decisions.accepted and not is_accepted(self._crontab, job.line):
                self.marks[number] = ACCEPT_MARK

    def _parse_jobs(self) -> list[ConvertedLine]:
        lines = {number: self._lines[number] for number in sorted(self._new | self._kept)}
        return parse_converted_lines(self._crontab, lines, self._new, self._cron, self._find_bash)

    def _judge(self) -> tuple[list[ConvertedLine], list[Finding]]:
        jobs = self._parse_jobs()
        doubts = judge_jobs(self._crontab._replace(jobs=tuple(self._lines.values())), jobs)
        return jobs, [doubt for doubt in doubts if not self._is_newly_accepted(doubt)]

    def _is_newly_accepted(self, doubt: Finding) -> bool:
        return self.marks.get(doubt.line) == ACCEPT_MARK and doubt.can_be_accepted

    def _replace(self, number: int, whole: str) -> None:
        line = self._lines[number]
        self._lines[number] = line._replace(command=whole.removeprefix(line.head))

    def _list_texts(self) -> Iterator[str]:
        for number, text in enumerate(self._crontab.lines, start=1):
            line, mark = self._lines.get(number), self.marks.get(number)
            if line is None:
                yield text
            elif mark is None:
                yield line.head + line.command
            elif self._tools.get(number) in _COMMENT_KEEPERS:
                yield append_mark(line, mark, self._cron)
            else:
                yield mark
                yield line.head + line.command


def _point_out(job: ConvertedLine, *, is_doubtful: bool) -> Iterator[str]:
    """Yield what a user should know about a newly converted line, but needn't decide."""
    if _has_input(job):
        yield "what follows % stays the command's input; if % was meant as text, write \\%"
    if is_doubtful:
        return  # the remedy for a doubt is the line's only advice
    if _redirects_errors(job) and not may_switch_user(job.work.text):
        yield (
            "it redirects its own errors, so gorilla job show will have no cause for its failures; "
            "--log FILE before -c keeps both the log and the cause"
        )


def _has_input(job: ConvertedLine) -> bool:
    if job.frame and "#" in job.frame.after:
        return False  # the % is in a comment
    return job.reader.has_input and bool(job.line.split_command()[1])


def _redirects_errors(job: ConvertedLine) -> bool:
    for command in job.list_all_commands():
        for operator, _ in command.redirections:
            if operator.startswith(("2>", "&>")):
                return True
    return False
