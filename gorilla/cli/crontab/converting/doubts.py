"""Finds the lines of a crontab whose meaning changes when only one machine runs them."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from gorilla.cli.crontab.converting import exit_code_rules, machine_rules, sharing_rules
from gorilla.cli.crontab.converting.converted_lines import ConvertedLine, parse_converted_line
from gorilla.cli.crontab.converting.wrapping import LineWrapper, UnconvertibleError
from gorilla.cli.crontab.findings import DoubtKind, Finding, FindingKind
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

_LINE_RULES: Final = (
    machine_rules.find_differing_line_guard,
    machine_rules.find_false_test,
    exit_code_rules.find_background,
    exit_code_rules.find_hiding_fallback,
    exit_code_rules.find_hiding_sequence,
    exit_code_rules.find_filter,
    exit_code_rules.find_hiding_pipeline,
    machine_rules.find_dispatcher,
    machine_rules.find_random_delay,
    machine_rules.find_machine_work,
)
_TOOL_EFFECTS: Final = {"django-crontab": "can delete the converted job"}


def find_doubts(
    crontab: Crontab,
    cron: Cron | None = None,
    find_bash: Callable[[CronLine], str] | None = None,
    *,
    prefix: str = "cron/",
) -> list[Finding]:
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
    jobs = parse_converted_lines(crontab, lines, new, cron, find_bash or find_bash_path)
    return judge_jobs(crontab, jobs)


def parse_converted_lines(
    crontab: Crontab,
    lines: Mapping[int, CronLine],
    new: Collection[int],
    cron: Cron | None,
    find_bash: Callable[[CronLine], str],
) -> list[ConvertedLine]:
    """Take the converted ``lines`` apart; ``crontab`` has those in ``new`` without ``gorilla``."""
    originals = {line.number: line for line in crontab.jobs if line.number in new}
    jobs = []
    for number, line in lines.items():
        if job := parse_converted_line(line, cron, find_bash(line), originals.get(number)):
            jobs.append(job)
    return jobs


def judge_jobs(crontab: Crontab, jobs: Sequence[ConvertedLine]) -> list[Finding]:
    """Apply every rule to the crontab's jobs. A line gets at most one doubt of each kind."""
    tools = find_tools(crontab)
    accepted = {line.number for line in crontab.jobs if is_accepted(crontab, line)}
    doubts: dict[tuple[int, str], Finding] = {}
    for doubt in _apply_rules(crontab, jobs, tools):
        if doubt.line in accepted and doubt.can_be_accepted:
            continue
        # The tool would undo a change that was made without the user.
        is_certain = doubt.is_certain and doubt.line not in tools
        doubts.setdefault((doubt.line, doubt.kind), doubt._replace(is_certain=is_certain))
    return sorted(doubts.values(), key=lambda doubt: doubt.line)


def advise_once(doubts: Iterable[Finding], advised: Collection[int] = ()) -> list[Finding]:
    """Sort the doubts, and leave a remedy only to the first doubt of each line.

    Each rule knows only its own doubt, so two remedies for a line can contradict each other. The
    other doubts keep their reasons, and get their remedies when the first doubt is gone.

    Args:
        doubts: The doubts of any lines.
        advised: The lines that already have a remedy, for a problem.

    """
    kinds, seen = list[str](DoubtKind), set(advised)
    shown = []
    for doubt in sorted(doubts, key=lambda doubt: (doubt.line, kinds.index(doubt.kind))):
        if doubt.line in seen:
            reason = re.split(r"[.;] ", doubt.text)[0]
            shown.append(Finding(doubt.line, "doubt", reason, doubt.kind))
        else:
            shown.append(doubt)
        seen.add(doubt.line)
    return shown


def note_lenient_curls(
    crontab: Crontab, lines: Iterable[CronLine], cron: Cron | None
) -> Finding | None:
    """Return one note for all converted ``lines`` whose curl ignores errors, at the first."""
    numbers = []
    for line in lines:
        if "curl" not in line.command or is_accepted(crontab, line):
            continue
        job = parse_converted_line(line, cron, bash="")
        if job and exit_code_rules.has_lenient_curl(job):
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
    return Finding(first, "note", text, FindingKind.CURL)


def differ_only_in_digest(name: str, other: str) -> bool:
    """Return whether two names from ``convert`` have the same prefix and program, but no more."""
    (stem, digest), (other_stem, other_digest) = split_digest(name), split_digest(other)
    return stem == other_stem and digest != other_digest


def _apply_rules(
    crontab: Crontab, jobs: Sequence[ConvertedLine], tools: Mapping[int, str]
) -> Iterator[Finding]:
    yield from _find_tool_lines(jobs, tools)
    yield from _find_idle_marks(crontab, jobs)
    yield from _find_edits(crontab, jobs)
    for job in jobs:
        yield from _apply_line_rules(job)
    yield from sharing_rules.find_shared_locks(jobs)
    yield from sharing_rules.find_shared_paths(jobs)


def _apply_line_rules(job: ConvertedLine) -> Iterator[Finding]:
    for inner in job.list_inner_jobs():
        for rule in _LINE_RULES:
            if doubt := rule(inner):
                yield doubt


def _find_tool_lines(jobs: Sequence[ConvertedLine], tools: Mapping[int, str]) -> Iterator[Finding]:
    """A tool undoes the conversion of its line, unless it writes the converted line itself."""
    for job in jobs:
        if job.original and (tool := tools.get(job.line.number)):
            effect = _TOOL_EFFECTS.get(tool, "will put the line back without its lock")
            why = f"{tool} writes this line, and {effect}; make the change in the source of {tool}"
            yield job.build_doubt(DoubtKind.TOOL, why)


def _find_idle_marks(crontab: Crontab, jobs: Sequence[ConvertedLine]) -> Iterator[Finding]:
    """A mark that is misspelt or misplaced has no effect, nor has ``local`` on a converted line."""
    near = find_near_marks(crontab)
    for job in jobs:
        if is_marked_local(crontab, job.line):
            why = "it is marked as local, but gorilla runs it on only one machine"
            yield job.build_doubt(DoubtKind.MARK, why, job.write_without_gorilla())
        elif job.line.number in near:
            number, mark = near[job.line.number]
            why = (
                f"the comment in line {number} has no effect: the mark is exactly `{mark}`, "
                "directly above the line or at its end"
            )
            if mark == LOCAL_MARK:
                better = machine_rules.write_as_local(job)
            else:
                better = append_mark(job.line, mark, job.cron)
            yield job.build_doubt(DoubtKind.MARK, why, better)


def _find_edits(crontab: Crontab, jobs: Sequence[ConvertedLine]) -> Iterator[Finding]:
    """A new line may be an edit of a converted line that is now a comment."""
    active = {job.name for job in jobs}
    former_by_stem = {}
    for text in crontab.lines:
        disabled = re.match(r"\s*#.*gorilla'? cron ([\w@+:./-]+)", text)
        if disabled and disabled[1] not in active:
            former_by_stem[split_digest(disabled[1])[0]] = disabled[1]
    for job in jobs:
        name = former_by_stem.get(split_digest(job.name)[0], "")
        if job.original and differ_only_in_digest(job.name, name):
            why = (
                f"its new name {job.name} differs only in its digest from {name} in a comment. If "
                "this is the same job, keep the old name, or it runs twice during the rollout"
            )
            command = job.line.command.replace(f" cron {job.name} ", f" cron {name} ", 1)
            yield job.build_doubt(DoubtKind.EDIT, why, job.line.head + command)
