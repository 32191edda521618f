"""Finds the lines of a crontab whose meaning changes when only one machine runs them."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting import exit_code_rules, machine_rules, sharing_rules
from gorilla.cli.crontab.converting.converted_lines import JobLine, Objection, parse_job_line
from gorilla.cli.crontab.converting.wrapping import LineWrapper, UnconvertibleError
from gorilla.cli.crontab.reading.invocations import is_notifier
from gorilla.cli.crontab.reading.job_names import split_digest
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.marks import (
    LOCAL_MARK,
    append_mark,
    find_near_marks,
    find_tools,
    is_accepted,
    is_marked_local,
)
from gorilla.cli.crontab.reading.programs import find_bash_path, find_gorilla_path


class DoubtKind(StrEnum):
    """In the order in which a line's doubts are settled: where the line runs, and then how."""

    TOOL = "tool"
    MARK = "mark"
    EDIT = "edit"
    MACHINE_WORK = "machineWork"
    DISPATCHER = "dispatcher"
    GUARD = "guard"
    FALSE_TEST = "falseTest"
    BACKGROUND = "background"
    FILTER = "filter"
    LAST_COMMAND = "lastCommand"
    PIPELINE = "pipeline"
    SHARED_LOCK = "sharedLock"
    SHARED_PATH = "sharedPath"
    RANDOM_DELAY = "randomDelay"


class Doubt(NamedTuple):
    """A reason why a line may not do under Gorilla what it did under cron alone.

    Attributes:
        number: The line's number.
        kind: The rule that found the doubt.
        why: The reason and the remedy, as sentences without the first capital and last full stop.
            The reason ends at the first full stop or semicolon.
        better: The whole crontab line to write instead, or "".
        is_certain: Whether ``better`` is right without the user's decision.

    """

    number: int
    kind: DoubtKind
    why: str
    better: str = ""
    is_certain: bool = False

    @property
    def can_be_accepted(self) -> bool:
        """Whether the mark ``accept`` settles the doubt."""
        return self.kind is not DoubtKind.TOOL

    @property
    def text(self) -> str:
        """The doubt as it is printed, with its last full stop, or with the better line last."""
        return f"{self.why}. Write: {self.better}" if self.better else f"{self.why}."


_LINE_RULES: Final = (
    (DoubtKind.GUARD, machine_rules.find_machine_guard),
    (DoubtKind.FALSE_TEST, machine_rules.find_false_test),
    (DoubtKind.BACKGROUND, exit_code_rules.find_background),
    (DoubtKind.LAST_COMMAND, exit_code_rules.find_hiding_fallback),
    (DoubtKind.LAST_COMMAND, exit_code_rules.find_hiding_sequence),
    (DoubtKind.FILTER, exit_code_rules.find_filter),
    (DoubtKind.PIPELINE, exit_code_rules.find_hiding_pipeline),
    (DoubtKind.DISPATCHER, machine_rules.find_dispatcher),
    (DoubtKind.RANDOM_DELAY, machine_rules.find_random_delay),
    (DoubtKind.MACHINE_WORK, machine_rules.find_machine_work),
)
_SHARING_RULES: Final = (
    (DoubtKind.SHARED_LOCK, sharing_rules.find_shared_locks),
    (DoubtKind.SHARED_PATH, sharing_rules.find_shared_paths),
)
_TOOL_EFFECTS: Final = {"django-crontab": "can delete the converted job"}


def find_doubts(
    crontab: Crontab,
    cron: Cron | None = None,
    find_bash: Callable[[CronLine], str] | None = None,
    *,
    prefix: str = "cron/",
) -> list[Doubt]:
    """Return the doubts about all lines, converted or not, that no mark has settled.

    A line without ``gorilla`` is judged as ``convert`` would write it, and so is its better line.

    Args:
        crontab: The crontab.
        cron: The daemon that reads the crontab, if it is known.
        find_bash: Returns the shell text that starts bash in a line, or "" if there is no bash. By
            default, this machine is searched.
        prefix: The beginning of the names in the better lines for unconverted lines.

    """
    crons = [cron or Cron.DEBIAN]
    wrapper = LineWrapper(crontab, prefix=prefix, crons=crons, find_gorilla=find_gorilla_path)
    lines = {}
    for line in crontab.jobs:
        if wrapper.uses_gorilla(line):
            lines[line.number] = line
        elif not (is_notifier(line) or is_marked_local(crontab, line)):
            with suppress(UnconvertibleError):
                lines[line.number] = wrapper.wrap(line)
    new = {line.number for line in crontab.jobs if not wrapper.uses_gorilla(line)}
    jobs = parse_job_lines(crontab, lines, new, cron, find_bash or find_bash_path)
    return judge_jobs(crontab, jobs)


def parse_job_lines(
    crontab: Crontab,
    lines: Mapping[int, CronLine],
    new: Collection[int],
    cron: Cron | None,
    find_bash: Callable[[CronLine], str],
) -> list[JobLine]:
    """Take the converted ``lines`` apart; ``crontab`` has those in ``new`` without ``gorilla``."""
    originals = {line.number: line for line in crontab.jobs if line.number in new}
    jobs = (
        parse_job_line(line, cron, find_bash(line), originals.get(number))
        for number, line in lines.items()
    )
    return [job for job in jobs if job]


def judge_jobs(crontab: Crontab, jobs: Sequence[JobLine]) -> list[Doubt]:
    """Apply every rule to the crontab's jobs. A line gets at most one doubt of each kind."""
    tools = find_tools(crontab)
    accepted = {line.number for line in crontab.jobs if is_accepted(crontab, line)}
    doubts: dict[tuple[int, DoubtKind], Doubt] = {}
    for kind, job, found in _apply_rules(crontab, jobs, tools):
        number = job.line.number
        # The tool would undo a change that was made without the user.
        is_certain = found.is_certain and number not in tools
        doubt = Doubt(number, kind, found.why, found.better, is_certain)
        if not (number in accepted and doubt.can_be_accepted):
            doubts.setdefault((number, kind), doubt)
    return sorted(doubts.values(), key=lambda doubt: doubt.number)


def advise_once(doubts: Iterable[Doubt], advised: Collection[int] = ()) -> list[Doubt]:
    """Sort the doubts, and leave a remedy only to the first doubt of each line.

    Each rule knows only its own doubt, so two remedies for a line can contradict each other. The
    other doubts keep their reasons, and get their remedies when the first doubt is gone.

    Args:
        doubts: The doubts of any lines.
        advised: The lines that already have a remedy, for a problem.

    """
    kinds, seen = list(DoubtKind), set(advised)
    shown = []
    for doubt in sorted(doubts, key=lambda doubt: (doubt.number, kinds.index(doubt.kind))):
        reason = re.split(r"[.;] ", doubt.why)[0]
        shown.append(Doubt(doubt.number, doubt.kind, reason) if doubt.number in seen else doubt)
        seen.add(doubt.number)
    return shown


def note_lenient_curls(
    crontab: Crontab, lines: Iterable[CronLine], cron: Cron | None
) -> tuple[int, str] | None:
    """Return one note on all converted ``lines`` whose curl ignores errors, and its first line."""
    numbers = []
    for line in lines:
        job = parse_job_line(line, cron, bash="") if "curl" in line.command else None
        if job and exit_code_rules.has_lenient_curl(job) and not is_accepted(crontab, line):
            numbers.append(line.number)
    if not numbers:
        return None
    first, *others = numbers
    text = (
        "curl without --fail exits with 0 even on HTTP status 500, so such a run counts as a "
        "success; write curl -fsS"
    )
    if others:
        text += f", also in {'lines' if others[1:] else 'line'} {', '.join(map(str, others))}"
    return first, text


def differ_only_in_digest(one: str, other: str) -> bool:
    """Return whether two names from ``convert`` have the same prefix and program, but no more."""
    (stem, digest), (other_stem, other_digest) = split_digest(one), split_digest(other)
    return stem == other_stem and digest != other_digest


def _apply_rules(
    crontab: Crontab, jobs: Sequence[JobLine], tools: Mapping[int, str]
) -> Iterator[tuple[DoubtKind, JobLine, Objection]]:
    yield from ((DoubtKind.TOOL, *found) for found in _find_tool_lines(jobs, tools))
    yield from ((DoubtKind.MARK, *found) for found in _find_idle_marks(crontab, jobs))
    yield from ((DoubtKind.EDIT, *found) for found in _find_edits(crontab, jobs))
    for job in jobs:
        for inner in job.list_inner_jobs():
            yield from ((kind, job, found) for kind, rule in _LINE_RULES if (found := rule(inner)))
    for kind, find_all in _SHARING_RULES:
        yield from ((kind, *found) for found in find_all(jobs))


def _find_tool_lines(
    jobs: Sequence[JobLine], tools: Mapping[int, str]
) -> Iterator[tuple[JobLine, Objection]]:
    """A tool undoes the conversion of its line, unless it writes the converted line itself."""
    for job in jobs:
        if job.original and (tool := tools.get(job.line.number)):
            effect = _TOOL_EFFECTS.get(tool, "will put the line back without its lock")
            why = f"{tool} writes this line, and {effect}; make the change in the source of {tool}"
            yield job, Objection(why)


def _find_idle_marks(
    crontab: Crontab, jobs: Sequence[JobLine]
) -> Iterator[tuple[JobLine, Objection]]:
    """A mark that is misspelt or misplaced has no effect, nor has ``local`` on a converted line."""
    near = find_near_marks(crontab)
    for job in jobs:
        if is_marked_local(crontab, job.line):
            why = "it is marked as local, but gorilla runs it on only one machine"
            yield job, Objection(why, job.write_without_gorilla())
        elif job.line.number in near:
            number, mark = near[job.line.number]
            why = (
                f"the comment in line {number} has no effect: the mark is exactly `{mark}`, "
                "directly above the line or at its end"
            )
            is_local = mark == LOCAL_MARK
            better = (
                machine_rules.write_as_local(job)
                if is_local
                else append_mark(job.line, mark, job.cron)
            )
            yield job, Objection(why, better)


def _find_edits(crontab: Crontab, jobs: Sequence[JobLine]) -> Iterator[tuple[JobLine, Objection]]:
    """A new line may be an edit of a converted line that is now a comment."""
    active = {job.name for job in jobs}
    disabled = (re.match(r"\s*#.*gorilla'? cron ([\w@+:./-]+)", text) for text in crontab.lines)
    former = {split_digest(one[1])[0]: one[1] for one in disabled if one and one[1] not in active}
    for job in jobs:
        name = former.get(split_digest(job.name)[0], "")
        if job.original and differ_only_in_digest(job.name, name):
            why = (
                f"its new name {job.name} differs only in its digest from {name} in a comment. If "
                "this is the same job, keep the old name, or it runs twice during the rollout"
            )
            command = job.line.command.replace(f" cron {job.name} ", f" cron {name} ", 1)
            yield job, Objection(why, job.line.head + command)
