"""Takes ``gorilla`` out of a job's line, if the job then does what it did under the lock."""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.invocations import LINE_OPTIONS, Invocation, find_invocations
from gorilla.cli.crontab.reading.job_names import SHELL_PATTERN
from gorilla.cli.crontab.reading.lines import DEFAULT_SHELL, Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    Word,
    ends_with_escape,
    escape_last_backslash,
    has_substitution,
    parse_shell_line,
)
from gorilla.cli.crontab.reading.time_fields import are_equal_schedules
from gorilla.text.shell import shell_quote
from gorilla.wire.schedules import split_zone_prefix

_OPTION_PATTERN: Final = r"-[cqo]|--(?!help$)[a-z-]+"
_LITERAL_PATTERN: Final = r"""(?:'[^']*'|"(?:\\.|[^"\\$`])*"|\\.|[^'"\\$`~*?\[{(])*"""
_RUN_VARIABLE_PATTERN: Final = (
    r"\bGORILLA_(?:CHECKPOINT|DUE_AT|FENCING_TOKEN|LOCK_|SESSION)\w*|\bgorilla checkpoint\b"
)
_SHELL_CHANGERS: Final = frozenset(
    {".", "alias", "declare", "eval", "for", "read", "set", "shopt", "source", "trap"}
)
"""After these, a subshell has variables or options that a new shell would lack."""

_SHELL_BUILTINS: Final = SETUP_PROGRAMS | _SHELL_CHANGERS | {"exec", "exit", "time"}
_SHADOWED_PROGRAMS: Final = frozenset({"echo", "kill", "time"})
"""Gorilla starts these as programs, but a shell has its own, which behave differently."""


class InexactError(ValueError):
    """A line can't be unwrapped exactly; the message is the reason."""


class Unwrapped(NamedTuple):
    """A line without ``gorilla``, and the invocations that were taken out of it."""

    line: CronLine
    invocations: tuple[Invocation, ...]

    @property
    def dropped_options(self) -> list[str]:
        names = {name for invocation in self.invocations for name in invocation.options}
        return sorted(names - {*LINE_OPTIONS, "--log"})


def find_scheduled_invocation(line: CronLine, cron: Cron | None) -> Invocation | None:
    """Return the line's first ``gorilla cron`` or ``gorilla run --schedule``."""
    for invocation in find_invocations(line, cron):
        if invocation.subcommand == "cron" or "--schedule" in invocation.options:
            return invocation
    return None


def has_scheduled_jobs(crontab: Crontab) -> bool:
    return any(find_scheduled_invocation(line, None) for line in crontab.jobs)


def unwrap_line(line: CronLine, cron: Cron) -> Unwrapped:
    """Take each scheduled invocation out of the line, or raise InexactError."""
    invocations = []
    while invocation := find_scheduled_invocation(line, cron):
        invocations.append(invocation)
        text = _unwrap_text(line.shell_text(cron), invocation, line)
        line = _write_line(line, text, cron)
    return Unwrapped(line, tuple(invocations))


def _write_line(line: CronLine, text: str, cron: Cron) -> CronLine:
    """Return the line that gives ``text`` to the shell, with the user's own backslashes."""
    escaped, rest = line.split_command(cron)
    # Supercronic unescapes nothing, so this finds the invocation in the text as it is written.
    if invocation := find_scheduled_invocation(line._replace(command=escaped), Cron.SUPERCRONIC):
        with suppress(InexactError):
            written = line._replace(command=_unwrap_text(escaped, invocation, line) + rest)
            if written.shell_text(cron) == text and written.split_command(cron)[1] == rest:
                return written
    return line._replace(command=line.with_shell_text(text, cron).removeprefix(line.head))


def _unwrap_text(text: str, invocation: Invocation, line: CronLine) -> str:
    _require_plain_arguments(text, invocation)
    _require_same_conditions(text, invocation, line)
    return remove_invocation(text, invocation, line)


def remove_invocation(text: str, invocation: Invocation, line: CronLine) -> str:
    """Return the shell text with the job's work in gorilla's place, or raise InexactError."""
    last = invocation.arguments[-1]
    own_end = max(word.end for word in (last, *invocation.own.targets))
    # The log comes last, because the other redirections never applied to the job's output.
    redirections = text[last.end : own_end] + _write_log(text, invocation)
    before, after = text[: invocation.program.start], redirections + text[own_end:]
    if invocation.line:
        work = _write_shell_line(text, invocation, line.variables, before=before, after=after)
    else:
        first = invocation.command[0]
        work = escape_last_backslash(text[first.start : last.end])
        if first.text in _SHADOWED_PROGRAMS and not _list_wrappers(invocation):
            work = f"env {work}"
    return before + work + after


def _require_plain_arguments(text: str, invocation: Invocation) -> None:
    """Raise InexactError unless it is certain which words are Gorilla's, and which the job's."""
    if invocation.is_nested:
        raise InexactError("gorilla is inside an argument of another program")
    for name in invocation.options:
        if not re.fullmatch(_OPTION_PATTERN, name):
            raise InexactError(f"{name!r} is not a single option of a job")
    if invocation.name is None or bool(invocation.line) == bool(invocation.command):
        raise InexactError("gorilla has no name or no single command")
    if invocation.command:
        first = invocation.command[0]
        is_separated = invocation.arguments[invocation.arguments.index(first) - 1].text == "--"
        are_words_known = first.is_known and invocation.name.is_known
        if not (is_separated or are_words_known):
            raise InexactError("a variable hides where its command begins; put -- before that")
    for target in invocation.own.targets:
        if target.start < invocation.arguments[-1].end:
            raise InexactError(f"{text[target.start : target.end]} is redirected before its end")


def _require_same_conditions(text: str, invocation: Invocation, line: CronLine) -> None:
    """Raise InexactError if the job would run at other times, or in other surroundings."""
    shell = line.variables.get("SHELL") or DEFAULT_SHELL
    if not re.fullmatch(SHELL_PATTERN, shell):
        raise InexactError(f"SHELL={shell} may have other rules for quotes")
    if invocation.line and re.search(r"\bSHELL=", text[: invocation.program.start]):
        raise InexactError("it sets SHELL for gorilla")
    stated = invocation.options.get("--schedule")
    if stated and not are_equal_schedules(split_zone_prefix(stated.text)[1], line.schedule):
        raise InexactError(
            f"it is due at {stated.text!r}, but cron would run it at each {line.schedule!r}"
        )
    if found := re.search(_RUN_VARIABLE_PATTERN, " ".join(invocation.work)):
        raise InexactError(f"its command uses {found[0]}, which works only under gorilla")
    wrappers = _list_wrappers(invocation)
    if "--log" in invocation.options and {"env", "sudo"}.intersection(wrappers):
        raise InexactError("its log may be opened by another user, or in another directory")


def _list_wrappers(invocation: Invocation) -> list[str]:
    """Return the programs like ``nice`` that start ``gorilla``, and could start any other."""
    wrappers: list[str] = []
    for program, *_ in unwrap_programs(invocation.own.arguments):
        if program == invocation.program:
            return wrappers
        wrappers.append(program.text.rpartition("/")[2])
    raise InexactError(f"gorilla is started by {wrappers[-1] if wrappers else 'another program'}")


def _write_log(text: str, invocation: Invocation) -> str:
    """Return the redirections that replace ``--log``, or ""."""
    log = invocation.options.get("--log")
    if log is None:
        return ""
    if log.text == "/dev/null":
        return " > /dev/null 2>&1"
    return f" >> {_read_value(text, log)} 2>&1"


def _read_value(text: str, value: Word) -> str:
    """Return an option's value as it is written, also in the form ``--option=value``."""
    written = text[value.start : value.end]
    if joined := re.fullmatch(r"--[a-z]+=([^~#].*)", written):
        return joined[1]
    if re.match(r"""["']?-""", written) or not value.text:
        raise InexactError(f"{written} is not a plain option with a value")
    return written


def _write_shell_line(
    text: str, invocation: Invocation, variables: Mapping[str, str], *, before: str, after: str
) -> str:
    """Return the value of ``-c`` in the plainest form that works between the given texts.

    The forms are ``a; b``, then ``( a; b )``, and then ``/bin/sh -c 'a; b'``.
    """
    assert invocation.line is not None
    argument, work = _read_value(text, invocation.line), invocation.line.text.lstrip(" \t")
    in_new_shell = f"{shell_quote(variables.get('SHELL') or DEFAULT_SHELL)} -c {argument}"
    if _needs_new_shell(invocation, argument, work):
        return in_new_shell
    try:
        parsed = parse_shell_line(work, {})
    except ShellSyntaxError:
        return in_new_shell
    if not parsed.end:
        return in_new_shell  # the work has no command
    is_whole_line = not before.strip() and after.lstrip()[:1] in {"", "#"}
    if is_whole_line:
        return work
    # A comment would hide what follows, and $?, $$ and $! would be those of the outer shell.
    has_comment = work[parsed.end :].strip()
    if has_comment or re.search(r"\$\{?[?$!]", work):
        return in_new_shell
    if len(parsed.commands) == 1 and _is_plain_program(work, parsed.commands[0]):
        return work
    return f"( {work} )"  # bash reads (( as arithmetic


def _needs_new_shell(invocation: Invocation, argument: str, work: str) -> bool:
    """Return whether the line's own shell would run the work otherwise than gorilla's shell did."""
    if invocation.own.words[0] != invocation.program:
        return True  # a wrapper or an assignment before gorilla applies to the whole work
    if not re.fullmatch(_LITERAL_PATTERN, argument) or work.startswith("-"):
        return True
    if ends_with_escape(work):
        return True
    return any(map(_changes_shell, invocation.before))


def _changes_shell(command: SimpleCommand) -> bool:
    is_assignment = bool(command.assignments) and not command.arguments
    return is_assignment or command.program in _SHELL_CHANGERS


def _is_plain_program(text: str, command: SimpleCommand) -> bool:
    """Return whether the command means the same without parentheses, whatever surrounds it."""
    if command.keywords or command.redirections or has_substitution(text):
        return False
    return command.program not in _SHELL_BUILTINS
