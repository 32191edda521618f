"""Finds the programs of a crontab line on this machine, also behind wrappers like ``nice``."""

import os
import re
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from itertools import dropwhile, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.lines import DEFAULT_PATH, DEFAULT_SHELL, CronLine
from gorilla.cli.crontab.reading.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    Word,
    parse_shell_line,
)
from gorilla.cli.invocation import PROGRAM
from gorilla.text.shell import shell_quote

SETUP_PROGRAMS: Final = frozenset(
    {"", ".", ":", "[", "[[", "cd", "command", "export", "mountpoint", "set", "sleep", "source"}
    | {"test", "true", "ulimit", "umask", "unset", "which"}
)
"""Commands that prepare or guard a job, and do none of its work."""

_BASH_BUILTINS: Final = frozenset(
    {"[[", "builtin", "declare", "disown", "let", "mapfile", "popd", "pushd", "readarray", "shopt"}
    | {"source", "typeset"}
)
_POSIX_REMEDIES: Final = {
    "source": "write . instead",
    "==": "write = instead",
    ">&": "write > FILE 2>&1 instead",
}
_BUILTINS: Final = (SETUP_PROGRAMS - {"mountpoint", "sleep", "which"}) | frozenset(
    {"break", "continue", "echo", "exec", "exit", "false", "for", "kill", "printf", "pwd", "read"}
    | {"alias", "getopts", "hash", "jobs", "readonly", "shift", "time", "trap", "type", "wait"}
    | _BASH_BUILTINS
)
_INERT_BUILTINS: Final = frozenset(
    {"", ":", "cd", "echo", "export", "printf", "set", "sleep", "true", "ulimit", "umask", "unset"}
)
"""These neither create a directory nor test for one."""

_UNKNOWN_PATTERN: Final = r"[$`~*?\[{(]"
"""Matches a path that the shell may expand."""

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


def locate_gorilla(line: CronLine) -> str:
    """Return the name of ``gorilla`` if the line's ``PATH`` has it, or else this program's path."""
    if shutil.which(PROGRAM, path=line.variables.get("PATH", DEFAULT_PATH)):
        return PROGRAM
    own = sys.argv[0] if Path(sys.argv[0]).name == PROGRAM else shutil.which(PROGRAM)
    return str(Path(own).absolute()) if own else PROGRAM


def find_gorilla_path(line: CronLine) -> str:
    """Return the shell text that starts ``gorilla`` in the line."""
    return shell_quote(locate_gorilla(line))


def find_bash_path(line: CronLine) -> str:
    """Return the shell text that starts bash in the line, or "" if there is no bash."""
    shell = line.variables.get("SHELL", "")
    if re.fullmatch(r"[\w./-]*/bash", shell):
        return shell
    if shutil.which("bash", path=line.variables.get("PATH", DEFAULT_PATH)):
        return "bash"
    return shutil.which("bash", path=f"{DEFAULT_PATH}:/usr/local/bin") or ""


def unwrap_programs(words: Sequence[Word]) -> Iterator[Sequence[Word]]:
    """Yield a command's words, and then those of each command that a wrapper in it starts."""
    while words:
        yield words
        words = _find_wrapped_command(words)


def skip_options(arguments: Sequence[str]) -> list[str]:
    """Return the arguments from the first operand on, such as an interpreter's script."""
    return list(dropwhile(lambda text: text.startswith("-"), arguments))


def _find_wrapped_command(words: Sequence[Word]) -> Sequence[Word]:
    """Return the words of the command that a wrapper starts; none if they are unknown.

    For ``timeout -k 5 60 job a``, that is ``job a``.
    """
    wrapper = _WRAPPERS.get(words[0].text.rpartition("/")[2])
    if wrapper is None:
        return ()
    letters, operands_left = wrapper
    at = 1
    while at < len(words):
        text = words[at].text
        if _hides_wrapped_command(text, letters):
            return ()
        if text.startswith("-"):
            takes_value = text[-1] in letters and text[1:].isalpha()
            at += 2 if takes_value else 1
            continue
        if operands_left:
            operands_left -= 1
        elif not re.match(r"\w+=", text):
            break
        at += 1
    return words[at:]


def _hides_wrapped_command(option: str, letters: str) -> bool:
    """A long option may take the next word or not, and ``flock -c`` takes a whole line."""
    if option == "-c":
        return "c" not in letters
    return re.fullmatch("--[^=]+", option) is not None


def _find_missing_part(commands: Sequence[SimpleCommand]) -> str:
    """Return what keeps the shell from running any of the commands, as a noun phrase; or ""."""
    for command, following in pairwise(commands):
        if command.operator in {"&&", "||", "|"} and _is_empty(following):
            return f"no command after {command.operator}"
    keywords: list[str] = []
    for command in commands:
        keywords += command.keywords
    if keywords.count("if") > keywords.count("fi"):
        return "an if without fi"
    return ""


def _is_empty(command: SimpleCommand) -> bool:
    if command.operator == "(":
        return False  # a subshell follows
    return not (command.words or command.redirections or command.keywords)


def _find_bash_syntax(command: SimpleCommand) -> str:
    """Return the first part of the command that dash refuses, or ""."""
    unquoted = [word.text for word in command.words if len(word.text) == word.end - word.start]
    if command.program in _BASH_BUILTINS and command.operator != "||":
        return command.program
    if command.program in {"[", "test"} and "==" in unquoted:
        return "=="
    if command.operator == "|&":
        return "|&"
    if any(text.startswith("<(") for text in unquoted):
        return "<("
    return _find_bash_redirection(command)


def _find_bash_redirection(command: SimpleCommand) -> str:
    if any(operator == "<<<" for operator, _ in command.redirections):
        return "<<<"
    for operator, target in command.redirections:
        is_file = target.is_known and not re.fullmatch(r"\d|-", target.text)
        if operator == ">&" and is_file:
            return ">&"
    return ""


class PossiblePath(NamedTuple):
    """A ``PATH`` that cron may give to its lines instead of the default, and where it is from."""

    folders: str
    source: str


class ProgramSearch:
    """Follows a line's commands as far as that is possible without running them.

    Attributes:
        environment: The variables after the commands so far.
        directory: The working directory after them.
        missing: What is wrong with each program, directory or output file that can't be used.
        uncertain: The same for each program that only the possible ``PATH`` has.
        obstacle: Why the later commands can't be followed, or "".

    """

    def __init__(
        self,
        environment: Mapping[str, str],
        directory: str,
        possible_path: PossiblePath | None = None,
    ) -> None:
        self.environment = dict(environment)
        self.directory = directory
        self.missing: list[str] = []
        self.uncertain: list[str] = []
        self.obstacle = ""
        self._possible_path = possible_path
        self._tested: set[str] = set()
        self._knows_directories = True
        """False once a command may have created a directory, or tested for it."""

    def follow_line(self, text: str, *, shell: str | None = None) -> None:
        """Follow the line of ``-c``, which ``shell`` or else ``$SHELL`` runs."""
        if shell:
            self.environment["SHELL"] = shell
        try:
            commands = parse_shell_line(text, self.environment).commands
        except ShellSyntaxError as error:
            self.missing.append(f"the line after -c has {error}")
            return
        if missing_part := _find_missing_part(commands):
            self.missing.append(f"the line after -c has {missing_part}")
        for at in range(len(commands)):
            before = dict(self.environment)
            next_program = commands[at + 1].program if at + 1 < len(commands) else ""
            self.follow(commands[at], next_program)
            if self.environment != before:
                # In `BIN=/srv; $BIN/job`, the later words have changed.
                commands = parse_shell_line(text, self.environment).commands

    def follow(self, command: SimpleCommand, next_program: str = "") -> None:
        """Look up a command's programs and files, and apply its ``cd`` or its assignments."""
        before, program = dict(self.environment), command.program
        if command.operator == "||" and next_program != "exit":
            self._knows_directories = False  # the line has another way
        self.enter(command)
        if program not in {"", "export"}:
            self.environment = before
        if program not in _INERT_BUILTINS and command.operator != "|":
            self._knows_directories = False

    def enter(self, command: SimpleCommand) -> None:
        """Follow a command and keep its assignments, as for the job that ``gorilla`` starts."""
        for operator, target in command.redirections:
            if ">" in operator and not operator.endswith("&"):
                self.check_output_file(target)
        self._assign(command.words if command.program == "export" else command.assignments)
        if unknown := _find_bash_syntax(command):
            self._refuse_under_dash(unknown)
        if command.arguments[:1] and command.arguments[0].text == "time":
            self._look_up_time()
        self._apply_builtin(command)
        self.follow_words(command.arguments)

    def follow_words(self, words: Sequence[Word]) -> None:
        """Look up a program, and the programs that it wraps."""
        previous: Sequence[Word] = words
        for program, *rest in unwrap_programs(words):
            self._assign(previous[: len(previous) - len(rest) - 1])
            previous = (program, *rest)
            if not program.is_known:
                self._stop(f"the command {program.text}")
            if self._needs_lookup(program.text):
                self._look_up(program.text)
            if program.text.rpartition("/")[2] == "sudo":
                self._stop("what `sudo` starts")

    def check_output_file(self, file: Word) -> None:
        """Report a file that can't be opened for writing; its name may depend on the date."""
        path = os.path.join(self.directory, file.text)  # noqa: PTH118
        folder = os.path.dirname(path)  # noqa: PTH120
        is_special = path.startswith(("/dev/", "/proc/")) or re.search(_UNKNOWN_PATTERN, folder)
        if is_special or not self._can_judge_directories():
            return
        if not os.path.isdir(folder):  # noqa: PTH112 - never raises
            self.missing.append(f"{file.text} can't be written: there is no directory {folder}")
        elif os.path.isdir(path):  # noqa: PTH112
            self.missing.append(f"{file.text} can't be written: it is a directory")
        elif not os.access(path if os.path.exists(path) else folder, os.W_OK, effective_ids=True):  # noqa: PTH110
            self.missing.append(f"{file.text} can't be written by the line's user")

    def _needs_lookup(self, program: str) -> bool:
        if self.obstacle:
            return False
        # A line like `command -v job && job` expects that the program may be missing.
        return program not in _BUILTINS and program not in self._tested

    def _can_judge_directories(self) -> bool:
        return self._knows_directories and not self.obstacle

    def _apply_builtin(self, command: SimpleCommand) -> None:
        program, operands = command.program, command.arguments[1:]
        defines_function = program and command.operator == "("
        if program in _OPAQUE_BUILTINS or defines_function:
            self._stop(f"what follows `{program}`")
        elif program == "cd":
            self._change_directory(operands[-1] if operands else None)
        elif program in SETUP_PROGRAMS:
            self._tested.update(word.text for word in operands)

    def _look_up_time(self) -> None:
        """For dash, ``time`` is a program, which many machines lack."""
        if not self._find_files("time", self.environment.get("PATH", "")):
            self._refuse_under_dash("time")

    def _refuse_under_dash(self, syntax: str) -> None:
        shell = self.environment.get("SHELL", DEFAULT_SHELL)
        if not self.obstacle and os.path.realpath(shell).endswith("/dash"):
            remedy = _POSIX_REMEDIES.get(syntax, "set SHELL=/bin/bash above it")
            self.missing.append(f"`{syntax}` is unknown to {shell}, which is dash; {remedy}")

    def _change_directory(self, target: Word | None) -> None:
        if target is None or target.text == "-" or re.search(_UNKNOWN_PATTERN, target.text):
            self._stop("what follows `cd`")
            return
        self.directory = os.path.join(self.directory, target.text)  # noqa: PTH118
        if self._can_judge_directories() and not os.path.isdir(self.directory):  # noqa: PTH112
            self.missing.append(f"cd fails: there is no directory {self.directory}")
            self._knows_directories = False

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
        found = self._find_files(program, "" if "/" in program else path)
        if any(os.access(file, os.X_OK, effective_ids=True) for file in found):
            return
        if found:
            self.missing.append(f"{found[0]} is not executable")
        elif "/" in program:
            self.missing.append(f"{program} does not exist")
        else:
            self._report_unlisted(program, path)

    def _report_unlisted(self, program: str, path: str) -> None:
        remedy, possible = "write its full path, or set PATH in the crontab", self._possible_path
        if possible and path == DEFAULT_PATH and self._find_files(program, possible.folders):
            self.uncertain.append(
                f"{program} is not in {path}, and the check can't know whether the line finds it "
                f"with {possible.source}: {remedy}"
            )
        else:
            hint = "; cron expands no variable there" if re.search("[$~]", path) else ""
            self.missing.append(f"{program} is not in cron's PATH ({path}{hint}): {remedy}")

    def _find_files(self, program: str, path: str) -> list[str]:
        files = []
        for folder in path.split(":"):
            file = os.path.join(self.directory, folder, program)  # noqa: PTH118
            if os.path.isfile(file):  # noqa: PTH113 - never raises
                files.append(file)
        return files
