"""Finds out whether a leading test of the date would make a repeated run skip its work.

Such a run would count as a success. The test is evaluated without the job's lock, so only commands
that compare values or set variables are executed.
"""

import re
import subprocess
from collections.abc import Sequence
from itertools import chain, pairwise, takewhile
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.job_names import SHELL_PATTERN
from gorilla.cli.crontab.reading.line_guards import LineGuard, find_line_guard, split_pipelines
from gorilla.cli.crontab.reading.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    parse_shell_line,
)
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.run.lock import DUE_AT_VARIABLE
from gorilla.text.shell import format_command, shell_join

_TEST_TIMEOUT_S: Final = 60.0

_TESTING_PATTERN: Final = r"\[\[?|test|expr|case|date|[ef]?grep"
_SETTING_PATTERN: Final = r"|export|cd"
_ARITHMETIC_PATTERN: Final = r"\(\([^()`]*\)\)|(?<![\w$<>])\([\d\s$#*/%+|-]+\)"
"""Matches ``((...))``, or a group of numbers like ``(60 * 60)``."""
_SUBSTITUTION_PATTERN: Final = rf"{_ARITHMETIC_PATTERN}|\(([^()`]*)\)|`([^()`]*)`"
"""Matches the innermost arithmetic, or the innermost substitution and its commands."""
_CALCULATION_PATTERN: Final = (
    r"\s*(?:\w+=\S*\s+)*(?:\S*/)?(?:date|expr|n?cal|echo|awk|cut|grep|tail|tr)(?:\s.*)?"
)
_ENDING_PROGRAMS: Final = frozenset({"exit", "true", ":"})
_IDLE_PROGRAMS: Final = _ENDING_PROGRAMS | {"", "echo", "printf", "logger"}

_Commands = Sequence[SimpleCommand]


class _DateTest(NamedTuple):
    """A test as shell text, the result that leads to the work, and the line with that result."""

    script: str
    needed_result: bool
    forced_line: str


def find_skipped_work(words: Sequence[str]) -> list[str] | None:
    """If the command ``SHELL -c LINE`` would skip its work now, return one that does the work."""
    if not words or not re.fullmatch(SHELL_PATTERN, words[0]):
        return None
    at = next((at for at, word in enumerate(words[:-1], 1) if re.fullmatch("-[a-z]*c", word)), 0)
    test = _find_date_test(words[at]) if at else None
    if test is None or _evaluate(words[0], test.script) == test.needed_result:
        return None
    return [*words[:at], test.forced_line, *words[at + 1 :]]


def format_locked_run(name: str, options: Sequence[str], work: Sequence[str]) -> str:
    # Only the first -- ends the options; a second one would be taken for the command.
    separator = "" if name.startswith("-") else " --"
    return f"{format_command('gorilla run', [name], *options)}{separator} {shell_join(*work)}"


def build_skip_error(name: str, how: str) -> CommandError:
    return CommandError(
        f"{name} did not run, and nothing was recorded: the line's test of the date would skip the "
        "work now. If the work is still to be done, check that it is right with today's date. To "
        f"run it under its lock, set the crontab's variables, and {how}",
        ExitCode.CONFLICT,
    )


def _evaluate(shell: str, script: str) -> bool:
    try:
        done = subprocess.run(  # noqa: S603 - a part of the user's own line
            [shell, "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            timeout=_TEST_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(
            f"Nothing was run, because the line's test of the date has no result: {error}",
            ExitCode.CONFLICT,
        ) from error
    return done.returncode == 0


# Reading the test


def _find_date_test(line: str) -> _DateTest | None:
    try:
        commands = parse_shell_line(line, {}).commands
    except ShellSyntaxError:
        return None
    guard = find_line_guard(commands)
    if guard is None:
        return None
    settings = [
        command
        for command in commands[: guard.start]
        if _is_harmless(line, command, _SETTING_PATTERN)
    ]
    date_pattern = _build_date_pattern(line, settings)
    read_test = _read_case if commands[guard.start].program == "case" else _read_condition
    test = read_test(line, commands, guard, date_pattern)
    if test is None:
        return None
    script = "\n".join([*(_quote_words(line, command) for command in settings), test.script])
    # A test of the due time has the same result in a repeated run.
    return None if DUE_AT_VARIABLE in script else test._replace(script=script)


def _build_date_pattern(line: str, settings: _Commands) -> str:
    """Match ``date`` and the variables that are computed from it, as in ``DAY=$(date +%d)``."""
    pattern = r"\bdate\b"
    for word in chain.from_iterable(command.words for command in settings):
        name, _, value = line[word.start : word.end].partition("=")
        if name.isidentifier() and re.search(pattern, value):
            pattern += rf"|\b{name}\b"
    return pattern


def _read_condition(
    line: str, commands: _Commands, guard: LineGuard, date_pattern: str
) -> _DateTest | None:
    pipelines = list(split_pipelines(commands[guard.start : guard.end]))
    tests = [pipeline for pipeline in pipelines if _tests_date(line, pipeline, date_pattern)]
    needed = _find_needed_result(commands[guard.end - 1 :])
    if needed is None or not tests:
        return None
    # Next to other tests, the date decides alone in `DATE && OTHER`, but not in `DATE || OTHER`.
    operators = {pipeline[-1].operator for pipeline in pipelines[:-1]}
    if len(tests) < len(pipelines) and operators != {"&&" if needed else "||"}:
        return None
    parts: list[str] = []
    forced_line = line
    for pipeline in reversed(tests):
        is_negated = "!" in pipeline[0].keywords
        text = " | ".join(_quote_words(line, command) for command in pipeline)
        parts[:0] = [f"! {text}" if is_negated else text, pipeline[-1].operator]
        start, end = pipeline[0].words[0].start, pipeline[-1].words[-1].end
        constant = "false" if needed == is_negated else "true"
        forced_line = forced_line[:start] + constant + forced_line[end:]
    return _DateTest(" ".join(parts[:-1]), needed, forced_line)


def _read_case(
    line: str, commands: _Commands, guard: LineGuard, date_pattern: str
) -> _DateTest | None:
    """The test is whether the first pattern matches."""
    head = next(split_pipelines(commands[guard.start :]))
    needed = _find_needed_result(commands[guard.start + len(head) - 1 :])
    if needed is None or head[-1].operator != ")" or not _tests_date(line, head[:1], date_pattern):
        return None
    start, end = head[0].words[0].start, head[-1].operator_at
    forced_line = f"{line[:start]}case yes in {'yes' if needed else 'no'}{line[end:]}"
    return _DateTest(f"{line[start:end]}) true;; *) false;; esac", needed, forced_line)


def _tests_date(line: str, pipeline: _Commands, date_pattern: str) -> bool:
    if not all(_is_harmless(line, command, _TESTING_PATTERN) for command in pipeline):
        return False
    return any(re.search(date_pattern, _quote_words(line, command)) for command in pipeline)


def _is_harmless(line: str, command: SimpleCommand, program_pattern: str) -> bool:
    """Return false if the command may do work, as in ``[ "$(export-day $(date +%F))" ]``."""
    if not command.words:
        return False
    text = _quote_words(line, command)
    if not (text.startswith("((") or re.fullmatch(program_pattern, command.program)):
        return False
    while found := re.search(_SUBSTITUTION_PATTERN, text):
        steps = re.findall("[^;&|]+", re.sub("'[^']*'", "", found[1] or found[2] or ""))
        if not all(re.fullmatch(_CALCULATION_PATTERN, step) for step in steps):
            return False
        text = f"{text[: found.start()]}0{text[found.end() :]}"
    return "(" not in text and "`" not in text


def _quote_words(line: str, command: SimpleCommand) -> str:
    """Return the command as it is written, without its redirections."""
    return " ".join(line[word.start : word.end] for word in command.words)


# Finding the branch that has the work


def _find_needed_result(commands: _Commands) -> bool | None:
    """Return the result of the test ``commands[0]`` that leads to work; None if both results do."""
    split = _find_other_branch(commands)
    first, other = commands[1:split], commands[split:]
    leads_to_first = commands[0].operator != "||"
    if any(command.program == "exit" for command in takewhile(_is_idle, first)):
        return not leads_to_first
    if all(map(_is_idle, takewhile(_continues_branch, other))):
        return leads_to_first
    return not leads_to_first if all(map(_is_idle, first)) else None


def _find_other_branch(commands: _Commands) -> int:
    """Return the index of the command after the test's ``else``, ``;;`` or ``||``, or the end."""
    test = commands[0]
    separator = {"&&": "||", ")": ";;"}.get(test.operator)
    for at, (previous, command) in enumerate(pairwise(commands), 1):
        is_else = not {"else", "elif"}.isdisjoint(command.keywords)
        if previous.level == test.level and (is_else or previous.operator == separator):
            return at
    return len(commands)


def _is_idle(command: SimpleCommand) -> bool:
    is_default_pattern = command.texts == ["*"]
    is_piped = command.operator == "|"
    return is_default_pattern or (command.program in _IDLE_PROGRAMS and not is_piped)


def _continues_branch(command: SimpleCommand) -> bool:
    return command.program not in _ENDING_PROGRAMS and {"fi", "esac"}.isdisjoint(command.keywords)
