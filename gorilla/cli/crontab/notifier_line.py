"""Recognises the crontab line of ``gorilla job notify``."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress

from gorilla.cli.crontab.crontab_lines import Cron, CronLine
from gorilla.cli.crontab.invocations import PRINTING_PROGRAMS, Invocation, is_gorilla
from gorilla.cli.crontab.shell_words import ShellSyntaxError, Word, parse_shell_line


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
            for at, word in enumerate(() if own.program in PRINTING_PROGRAMS else own.words):
                arguments = own.words[at + 1 :]
                is_program = is_gorilla(word) or (not word.is_known and word in own.arguments[:1])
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
