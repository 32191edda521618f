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
        return next((self.options[name] for name in LINE_OPTIONS if name in self.options), None)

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
    for reader in [cron] if cron else [Cron.DEBIAN, Cron.SUPERCRONIC]:
        text = line.shell_text(reader)
        with suppress(ShellSyntaxError):
            return [
                one._replace(
                    corrected=one.corrected and line.with_shell_text(one.corrected, reader)
                )
                for one in _find_in_text(text, variables)
            ]
    return []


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
    with suppress(ShellSyntaxError):
        commands = parse_shell_line(line.shell_text(cron or Cron.DEBIAN), variables).commands
        for index, own in enumerate(commands):
            for at, word in enumerate(() if own.program in _PRINTING_PROGRAMS else own.words):
                arguments = own.words[at + 1 :]
                is_program = _is_gorilla(word) or (not word.is_known and word in own.arguments[:1])
                if is_program and _names_notifier(arguments):
                    return Invocation(
                        word, "notify", None, {}, arguments, (), commands[:index], own
                    )
    return None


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
        if found := _parse_invocation(command, parsed.commands[:at]):
            outside = _find_outside(parsed.commands[at:])
            corrected = outside and _move_inside(text, parsed, found)
            yield found._replace(outside=outside, corrected=corrected)
            continue
        for one in _find_nested(command, text, variables):
            outside = one.outside or _find_outside(parsed.commands[at:])
            before = parsed.commands[:at] + one.before
            yield one._replace(before=before, outside=outside, corrected="", is_nested=True)


def _find_nested(
    command: SimpleCommand, text: str, variables: Mapping[str, str]
) -> Iterator[Invocation]:
    """Search the argument of ``sh -c``, ``flock -c`` or ``su -c``, which is a line of its own."""
    for option, word in zip(command.words, command.words[1:], strict=False):
        is_line = re.fullmatch("-[a-z]*c", option.text) and len(word.text) < len(text)
        if is_line and "gorilla" in word.text:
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
    """Return what follows the first command and would also act after a skipped run, or ""."""
    depth, operator, is_fallback = commands[0].depth, "", False
    for command in commands:
        if operator and command.words:
            return operator
        if not is_fallback and (truncation := find_truncation(command)):
            return truncation
        # A skipped run exits with 0, so the pipeline after || does not run then.
        depth = min(depth, command.depth)
        if command.depth > depth or command.operator in {"(", ")"}:
            continue
        is_fallback = command.operator == "||" or (is_fallback and command.operator[:1] == "|")
        operator = "" if is_fallback else command.operator
    return ""


def find_truncation(command: SimpleCommand) -> str:
    """Return the first redirection that empties a file, or ""."""
    for redirection, target in command.redirections:
        streams = rf"{_STREAM_PATTERN}|\d+|-" if redirection.endswith("&") else _STREAM_PATTERN
        is_stream = re.fullmatch(streams, target.text)
        if re.fullmatch(_TRUNCATING_PATTERN, redirection) and not is_stream:
            return f"{redirection} {target.text}"
    return ""


def _move_inside(text: str, parsed: ShellLine, found: Invocation) -> str:
    """Return ``text`` with everything after the invocation's command inside ``-c``, or ""."""
    inner = found.command or ((found.line,) if found.line else ())
    is_compound = found.own.depth or re.search(r"\b(?:then|do|in)\s", text[: found.program.start])
    if is_compound or not inner or inner[-1] != found.arguments[-1]:
        return ""
    if any(target.start < inner[0].start for _, target in found.own.redirections):
        return ""
    head = re.sub(r"[ \t]+(?:(?:--|-c|--command)[ \t]+)?$", "", text[: inner[0].start])
    job = text[inner[0].start : inner[-1].end] if found.command else inner[0].text
    if not found.command and re.search("[;&|]", job):
        job = f"({job})"
    return f"{head} -c {quote_line(job + text[inner[-1].end : parsed.end])}{text[parsed.end :]}"
