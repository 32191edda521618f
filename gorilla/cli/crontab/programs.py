"""Finds the programs that a shell line starts, also through wrappers like ``nice``."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from gorilla.cli.crontab.shell_words import SimpleCommand, Word, parse_shell_line

SETUP_PROGRAMS: Final = frozenset(
    {"", ".", ":", "[", "[[", "cd", "command", "export", "mountpoint", "set", "sleep", "source"}
    | {"test", "true", "ulimit", "umask", "unset", "which"}
)
"""Commands that prepare or guard a job, and do none of its work."""

_BUILTINS: Final = (SETUP_PROGRAMS - {"mountpoint", "sleep", "which"}) | frozenset(
    {"break", "continue", "echo", "exec", "exit", "false", "for", "kill", "let", "printf", "pwd"}
    | {"declare", "hash", "read", "shopt", "time", "trap", "type", "wait"}
)
_OPAQUE_BUILTINS: Final = frozenset({".", "source", "eval", "case", "function", "pushd"})
"""After these, the meaning of a word depends on more than the line."""

_WRAPPERS: Final = {
    **dict.fromkeys(("chronic", "cronic", "exec", "nohup", "setsid", "time"), ("", 0)),
    "env": ("uC", 0),
    "flock": ("wE", 1),
    "ionice": ("cn", 0),
    "nice": ("n", 0),
    "sudo": ("gu", 0),
    "timeout": ("ks", 1),
}
"""For each wrapper, the letters of its options that take a value, and its number of operands."""


def unwrap_programs(words: Sequence[Word]) -> Iterator[Sequence[Word]]:
    """Yield a command's words, and then those of each command that a wrapper in it starts."""
    while words:
        yield words
        wrapper = _WRAPPERS.get(words[0].text.rpartition("/")[2])
        if wrapper is None:
            return
        (letters, operands), at = wrapper, 1
        while at < len(words) and (operands or re.match(r"-|\w+=", words[at].text)):
            text = words[at].text
            if text.startswith("--") and text != "--" and "=" not in text:
                return  # the next word may be this option's value
            if text == "-c" and "c" not in letters:
                return
            operands -= bool(operands) and not text.startswith("-")
            at += 2 if text.startswith("-") and text[-1] in letters and text[1:].isalpha() else 1
        words = words[at:]


class ProgramSearch:
    """Follows a line's commands as far as that is possible without running them.

    Attributes:
        environment: The variables after the commands so far.
        directory: The working directory after them.
        missing: What is wrong with each program that can't be started.
        obstacle: Why the later commands can't be followed, or "".

    """

    def __init__(self, environment: Mapping[str, str], directory: str) -> None:
        self.environment = dict(environment)
        self.directory = directory
        self.missing: list[str] = []
        self.obstacle = ""
        self._tested: set[str] = set()

    def follow_job(self, line: Word | None, words: Sequence[Word]) -> None:
        """Follow the line or the words that ``gorilla`` runs. Raises ShellSyntaxError."""
        self._follow_words(words)
        for at in range(len(parse_shell_line(line.text, {}).commands)) if line else ():
            # An earlier command may have set a variable.
            self.follow(parse_shell_line(line.text if line else "", self.environment).commands[at])

    def follow(self, command: SimpleCommand, *, keeps_variables: bool = False) -> None:
        """Look up a command's programs, and apply its ``cd`` or its assignments."""
        before, program, operands = dict(self.environment), command.program, command.arguments[1:]
        self._assign(command.words if program == "export" else command.assignments)
        if program in _OPAQUE_BUILTINS or (program and command.operator == "("):
            self._stop(f"what follows `{program}`")
        elif program == "cd" and operands and operands[-1].is_known:
            self.directory = os.path.join(self.directory, operands[-1].text)  # noqa: PTH118
        elif program == "cd":
            self._stop("what follows `cd`")
        elif program in SETUP_PROGRAMS:
            self._tested.update(word.text for word in operands)
        self._follow_words(command.arguments)
        if program not in {"", "export"} and not keeps_variables:
            self.environment = before

    def _follow_words(self, words: Sequence[Word]) -> None:
        """Look up a program, and the programs that it wraps."""
        previous: Sequence[Word] = words
        for program, *rest in unwrap_programs(words):
            self._assign(previous[: len(previous) - len(rest) - 1])
            previous = (program, *rest)
            if not program.is_known:
                self._stop(f"the command {program.text}")
            if not (self.obstacle or program.text in _BUILTINS or program.text in self._tested):
                self._look_up(program.text)
            if program.text.rpartition("/")[2] == "sudo":
                self._stop("what `sudo` starts")

    def _assign(self, words: Sequence[Word]) -> None:
        for word in words:
            name, equals, value = word.text.partition("=")
            if not (equals and name.isidentifier()):
                continue
            if word.is_known:
                self.environment[name] = value
            else:
                self.environment.pop(name, None)
                if name in {"PATH", "HOME"} or name.startswith("GORILLA_"):
                    self._stop(f"what depends on {name}")

    def _stop(self, obstacle: str) -> None:
        self.obstacle = self.obstacle or obstacle

    def _look_up(self, program: str) -> None:
        path = self.environment.get("PATH", "")
        folders = [""] if "/" in program else path.split(":")
        files = (os.path.join(self.directory, folder, program) for folder in folders)  # noqa: PTH118
        found = [file for file in files if os.path.isfile(file)]  # noqa: PTH113 - never raises
        if not found and "/" in program:
            self.missing.append(f"{program} does not exist")
        elif not found:
            hint = "; cron expands no variable there" if re.search("[$~]", path) else ""
            self.missing.append(
                f"{program} is not in cron's PATH ({path}{hint}): write its full path, or set PATH "
                "in the crontab"
            )
        elif not any(os.access(file, os.X_OK, effective_ids=True) for file in found):
            self.missing.append(f"{found[0]} is not executable")
