"""Derives a job's name from its crontab line. Released names must never change."""

import hashlib
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, skip_options, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    parse_shell_line,
)

SHELL_PATTERN: Final = r"(?:.*/)?(?:a|ba|da|k|mk|z)?sh"
TASK_RUNNERS: Final = frozenset({"artisan", "console", "manage", "rake"})

_INTERPRETER_PATTERN: Final = r"(?:(?:ba|da|k|z)?sh|php|python|perl|ruby|node)[\d.]*"
_SCRIPT_PATTERN: Final = r"(?:[^\s=:]*/)?(\w[\w.-]*)\.(?:sh|bash|php|py|pl|rb|m?js)"
_NAME_STEM_CHARS_MAX: Final = 40
_NAME_DIGEST_CHARS: Final = 6


def propose_name(prefix: str, user: str, job: str, commands: Sequence[SimpleCommand]) -> str:
    """Derive a name from the line's user and command only, so that other edits don't change it."""
    digest = hashlib.sha256(f"{user} {job}".encode(errors="surrogateescape")).hexdigest()
    return f"{prefix}{_name_work(commands)}-{digest[:_NAME_DIGEST_CHARS]}"


def find_derived_prefix(name: str, commands: Sequence[SimpleCommand]) -> str | None:
    """Return the prefix of a name that was proposed for such commands, or else None."""
    start, stem = split_digest(name)[0], _name_work(commands)
    return start.removesuffix(stem) if start.endswith(stem) else None


def make_stem(text: str) -> str:
    """Reduce ``text`` to a part of a name that needs no quotes."""
    return re.sub(r"[^a-z0-9]+", "-", text.lower())[:_NAME_STEM_CHARS_MAX].strip("-")


def split_digest(name: str) -> tuple[str, str]:
    """Return what precedes a proposed name's digest, and the digest; for other names, two ""."""
    found = re.fullmatch(rf"(.+?)-([0-9a-f]{{{_NAME_DIGEST_CHARS}}})(?:-\d{{1,5}})?", name)
    return (found[1], found[2]) if found else ("", "")


def is_same_line(name: str, prefix: str, other: str) -> bool:
    """Return whether ``other`` was derived from the same line as ``name``, with any prefix."""
    stem, digest = split_digest(name.removeprefix(prefix).rpartition("/")[2])
    if not digest or digest not in other:
        return False
    other_stem, other_digest = split_digest(other)
    return other_digest == digest and other_stem.endswith(stem)


def _name_work(commands: Sequence[SimpleCommand]) -> str:
    return make_stem(_describe_work(commands)) or "job"


def _describe_work(commands: Sequence[SimpleCommand]) -> str:
    """Return the name of the main program or script. Other arguments may be secrets."""
    for command in commands:
        if command.program not in SETUP_PROGRAMS:
            return _describe_command(command)
    return ""


def _describe_command(command: SimpleCommand) -> str:
    """Return "backup" for ``nice bash /srv/backup.sh``, and "mail" for ``php artisan mail``."""
    *_, words = unwrap_programs(command.arguments)
    program, *arguments = (word.text for word in words)
    program = program.rpartition("/")[2]
    if re.fullmatch(f"{SHELL_PATTERN}|flock", program) and "-c" in arguments[:-1]:
        with suppress(ShellSyntaxError):
            inner = arguments[arguments.index("-c") + 1]
            return _describe_work(parse_shell_line(inner, {}, knows_bash=False).commands)
    if re.fullmatch(_INTERPRETER_PATTERN, program):
        operands = skip_options(arguments)
        if operands and _is_script(operands[0]):
            program, arguments = operands[0].rpartition("/")[2], operands[1:]
    program = re.sub(f"^{_SCRIPT_PATTERN}$", r"\1", program)
    if program in TASK_RUNNERS and _begins_with_task(arguments):
        return arguments[0]
    return program if re.fullmatch(r"[$\w.+\[-]+", program) else ""


def _is_script(path: str) -> bool:
    return bool(re.fullmatch(_SCRIPT_PATTERN, path)) or path.rpartition("/")[2] in TASK_RUNNERS


def _begins_with_task(arguments: Sequence[str]) -> bool:
    return bool(arguments and re.fullmatch("[a-z][a-z_:-]*", arguments[0]))
