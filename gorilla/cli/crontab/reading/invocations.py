"""Finds ``gorilla cron``, ``run`` and ``job notify`` in a line, and what runs outside them."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.lines import Cron, CronLine
from gorilla.cli.crontab.reading.shell_words import (
    ShellLine,
    ShellSyntaxError,
    SimpleCommand,
    Word,
    escape_last_backslash,
    parse_shell_line,
    quote_line,
)

FLAG_PATTERN: Final = (
    r"-[qh]|--(?:no-.*|help|quiet|shared|session|pass-token|wait-all|skip-overdue|failure-text"
    r"|signal-command-only)"
)
"""Matches the options of ``gorilla cron`` and ``gorilla run`` that take no value."""

_PROGRAM_PATTERN: Final = r"(?:.*/)?gorilla|gorilla\.cli"
LINE_OPTIONS: Final = ("-c", "--command")
_PRINTING_PROGRAMS: Final = frozenset({"echo", "printf", "logger"})
_TRUNCATING_PATTERN: Final = r"&>|\d*>[|&]?"
_STREAM_PATTERN: Final = r"/dev/(?:null|stdout|stderr|console|tty\w*|fd/\d+)|/proc/\w+/fd/\d+"


class Invocation(NamedTuple):
    """One ``gorilla cron``, ``gorilla run`` or ``gorilla job notify`` in a crontab line.

    Attributes:
        program: The word that names ``gorilla``.
        subcommand: "cron", "run" or "notify".
        name: The job's name, or None if it is missing.
        options: The value of each option of ``gorilla``, by its name as written; "" for a flag.
        arguments: All words after ``program``.
        command: The wrapped command's words; empty with ``-c``.
        before: The commands that precede the invocation.
        own: The command that contains the invocation, with its assignments and wrappers.
        outside: The first operator or redirection, like ``|`` or ``> file``, that follows outside
            the quotes, and so also acts on a machine that skips the job; or "".
        corrected: If there is one, the whole crontab line with that part inside ``-c``. Empty if
            that can't be derived, for example inside ``if``.
        is_nested: Whether the invocation is in an argument of another program, like ``su -c``.

    """

    program: Word
    subcommand: str
    name: Word | None
    options: Mapping[str, Word]
    arguments: tuple[Word, ...]
    command: tuple[Word, ...]
    before: tuple[SimpleCommand, ...]
    own: SimpleCommand
    outside: str = ""
    corrected: str = ""
    is_nested: bool = False

    @property
    def line(self) -> Word | None:
        """The value of ``-c``."""
        for name in LINE_OPTIONS:
            if name in self.options:
                return self.options[name]
        return None

    @property
    def work_words(self) -> tuple[Word, ...]:
        """The value of ``-c``, or the words of the wrapped command."""
        return (self.line,) if self.line else self.command

    @property
    def work(self) -> list[str]:
        return [word.text for word in self.work_words]


def find_invocations(
    line: CronLine, cron: Cron | None = None, environment: Mapping[str, str] | None = None
) -> list[Invocation]:
    """Return the invocations in ``line``, from left to right; none if the shell would refuse it.

    Args:
        line: The crontab line.
        cron: The daemon that reads the line. By default Debian's, unless the line is only complete
            if ``%`` is plain text.
        environment: The variables of the line's shell; by default, those that the crontab sets.

    """
    variables = line.variables if environment is None else environment
    readers = [cron] if cron else [Cron.DEBIAN, Cron.SUPERCRONIC]
    for reader in readers:
        try:
            found = list(_find_in_text(line.shell_text(reader), variables))
        except ShellSyntaxError:
            continue
        return [_complete_correction(invocation, line, reader) for invocation in found]
    return []


def _complete_correction(invocation: Invocation, line: CronLine, cron: Cron) -> Invocation:
    """Turn the corrected shell text, if there is one, into a whole crontab line."""
    if not invocation.corrected:
        return invocation
    return invocation._replace(corrected=line.with_shell_text(invocation.corrected, cron))


def may_use_gorilla(line: CronLine) -> bool:
    """Return whether the line seems to have an invocation, even if none can be parsed."""
    return re.search(r"(?i)\bgorilla[)}`'\"]*\s+(?:cron|run)\s", line.command) is not None


def _is_gorilla(word: Word) -> bool:
    return bool(re.fullmatch(_PROGRAM_PATTERN, word.text)) and "=" not in word.text


def is_notifier(line: CronLine) -> bool:
    """Return whether the line seems to start the notifier, even through a shell of its own."""
    if "notify" not in line.command:
        return False
    expanded = re.sub(
        r"\$\{?(\w+)\}?", lambda found: line.variables.get(found[1], found[0]), line.command
    )
    is_named = re.search(r"\bgorilla[)}`'\"]*\s.*\bjob\s+notify\b", expanded)
    return bool(is_named or find_notifier(line))


def find_notifier(
    line: CronLine, cron: Cron | None = None, environment: Mapping[str, str] | None = None
) -> Invocation | None:
    """Return the line's own ``gorilla job notify``, with the subcommand "notify".

    The result has no name and no options; its arguments include ``job`` and ``notify``. Its program
    is unknown for ``$(which gorilla)``. A notifier in the argument of ``sh -c`` is not returned.
    """
    variables = line.variables if environment is None else environment
    try:
        commands = parse_shell_line(line.shell_text(cron or Cron.DEBIAN), variables).commands
    except ShellSyntaxError:
        return None
    for index, own in enumerate(commands):
        if own.program in _PRINTING_PROGRAMS:
            continue
        for at, word in enumerate(own.words):
            arguments = own.words[at + 1 :]
            if _may_be_gorilla(word, own) and _names_notifier(arguments):
                return Invocation(word, "notify", None, {}, arguments, (), commands[:index], own)
    return None


def _may_be_gorilla(word: Word, command: SimpleCommand) -> bool:
    is_unknown_program = not word.is_known and word in command.arguments[:1]
    return is_unknown_program or _is_gorilla(word)


def _names_notifier(arguments: Sequence[Word]) -> bool:
    """Return whether only global options come before ``job``, and between it and ``notify``."""
    text = "".join(f"{word.text}\0" for word in arguments)
    options = r"(?:-[^\0]+\0(?:[^-\0][^\0]*\0)?)*"
    return re.match(rf"{options}job\0{options}notify\0", text) is not None


def _find_in_text(text: str, variables: Mapping[str, str]) -> Iterator[Invocation]:
    parsed = parse_shell_line(text, variables)
    for at, command in enumerate(parsed.commands):
        if command.program in _PRINTING_PROGRAMS:
            continue
        before = parsed.commands[:at]
        if found := _parse_invocation(command, before):
            if outside := _find_outside(parsed.commands[at:]):
                found = found._replace(outside=outside, corrected=_move_inside(text, parsed, found))
            yield found
            continue
        for nested in _find_nested(command, text, variables):
            outside = nested.outside or _find_outside(parsed.commands[at:])
            yield nested._replace(
                before=before + nested.before, outside=outside, corrected="", is_nested=True
            )


def _find_nested(
    command: SimpleCommand, text: str, variables: Mapping[str, str]
) -> Iterator[Invocation]:
    """Search the argument of ``sh -c``, ``flock -c`` or ``su -c``, which is a line of its own."""
    for option, word in zip(command.words, command.words[1:], strict=False):
        if not re.fullmatch("-[a-z]*c", option.text) or "gorilla" not in word.text:
            continue
        if len(word.text) >= len(text):
            continue  # a variable that expands to its own line would recurse forever
        with suppress(ShellSyntaxError):
            yield from _find_in_text(word.text, variables)


def _parse_invocation(own: SimpleCommand, before: tuple[SimpleCommand, ...]) -> Invocation | None:
    for at, program in enumerate(own.words):
        if not _is_gorilla(program):
            continue
        arguments = own.words[at + 1 :]
        options, names, command = _split_arguments(arguments)
        if names and names[0].text in {"cron", "run"}:
            name = names[1] if names[1:] else None
            return Invocation(
                program, names[0].text, name, options, arguments, command, before, own
            )
    return None


def _split_arguments(
    arguments: Sequence[Word],
) -> tuple[dict[str, Word], list[Word], tuple[Word, ...]]:
    """Return the options, the subcommand and the name, and the wrapped command."""
    options: dict[str, Word] = {}
    names: list[Word] = []
    words = iter(arguments)
    for word in words:
        option, equals, value = word.text.partition("=")
        if word.text == "--":
            break
        if not word.text.startswith("-"):
            if names[1:]:
                return options, names, (word, *words)
            names.append(word)
        elif equals or re.fullmatch(FLAG_PATTERN, option):
            options[option] = word._replace(text=value)
        else:
            options[option] = next(words, word._replace(text=""))
    return options, names, tuple(words)


def _find_outside(commands: Sequence[SimpleCommand]) -> str:
    """Return what follows the first command and would also act after a skipped run, or "".

    That is ``&&`` in ``gorilla … && upload``, and ``> log`` in ``gorilla … > log``. A skipped run
    exits with 0, so the pipeline in ``gorilla … || echo failed | mail`` does not run then.
    """
    depth, operator, is_fallback = commands[0].depth, "", False
    for command in commands:
        if operator and command.words:
            return operator
        if not is_fallback and (truncation := find_truncation(command)):
            return truncation
        depth = min(depth, command.depth)
        if command.depth > depth or command.operator in {"(", ")"}:
            continue  # a group counts as one command
        continues_fallback = is_fallback and command.operator.startswith("|")
        is_fallback = command.operator == "||" or continues_fallback
        operator = "" if is_fallback else command.operator
    return ""


def find_truncation(command: SimpleCommand) -> str:
    """Return the first redirection that empties a file, or ""."""
    for operator, target in command.redirections:
        if re.fullmatch(_TRUNCATING_PATTERN, operator) and not _is_stream(operator, target):
            return f"{operator} {target.text}"
    return ""


def _is_stream(operator: str, target: Word) -> bool:
    """Return whether a redirection leads to no file, as in ``> /dev/null`` and ``2>&1``."""
    if operator.endswith("&") and re.fullmatch(r"\d+|-", target.text):
        return True
    return re.fullmatch(_STREAM_PATTERN, target.text) is not None


def _move_inside(text: str, parsed: ShellLine, found: Invocation) -> str:
    """Return ``text`` with everything after the invocation's command inside ``-c``, or "".

    ``gorilla cron a -- dump | gzip`` becomes ``gorilla cron a -c 'dump | gzip'``.
    """
    inner = found.command or found.work_words
    if not inner or inner[-1] != found.arguments[-1]:
        return ""
    if _is_in_compound_command(text, found):
        return ""
    start, end = inner[0].start, inner[-1].end
    if any(target.start < start for target in found.own.targets):
        return ""
    if found.command:
        job = text[start:end]
    elif re.search("[;&|]", inner[0].text):
        job = f"({escape_last_backslash(inner[0].text)})"
    else:
        job = escape_last_backslash(inner[0].text)
    head = re.sub(r"[ \t]+(?:(?:--|-c|--command)[ \t]+)?$", "", text[:start])
    return f"{head} -c {quote_line(job + text[end : parsed.end])}{text[parsed.end :]}"


def _is_in_compound_command(text: str, invocation: Invocation) -> bool:
    """Return whether the invocation is in brackets, a conditional or a loop."""
    if invocation.own.depth:
        return True
    return re.search(r"\b(?:then|do|in)\s", text[: invocation.program.start]) is not None
