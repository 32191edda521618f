"""Finds the redirection at the end of a line that ``--log FILE`` can replace."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.lines import Cron, CronLine
from gorilla.cli.crontab.reading.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    Word,
    has_substitution,
    parse_shell_line,
)

_PATH_PATTERN: Final = r"(?!-)(?:~(?=/|$))?(?:[\w./@+:,=-]|\$\w++|\$\{\w+\})*"
_STREAM_PATTERN: Final = r"/dev/(?!null$).*|/proc/.*"
_SPELLINGS: Final = frozenset({">> F 2>& 1", ">> F 2>> F", "2>> F >> F", "2>> F >& 2"})
_BASH_SPELLINGS: Final = frozenset({"&>> F"})
_USER_SWITCH_PATTERN: Final = (
    r"(?<![\w.-])(?:su|sudo|runuser|doas|gosu|su-exec|setpriv|setuidgid|chpst)(?![\w./-])"
)


class Log(NamedTuple):
    """The end of a line as it is written, and the shell text of the value of ``--log``."""

    redirection: str
    file: str


def may_switch_user(text: str) -> bool:
    """Return whether a job may run as another user, who can't open the pipe of ``--log``.

    Such a job would fail when it writes to ``/dev/stderr``.
    """
    return re.search(_USER_SWITCH_PATTERN, text) is not None


def find_log(line: CronLine, crons: Collection[Cron]) -> Log | None:
    """Return the line's log, if all output of the whole job is certainly appended to that file.

    For ``cd /srv && job >> job.log 2>&1``, the file is ``/srv/job.log``.
    """
    text = line.shell_text(min(crons))
    variables = {"HOME": "/home"}
    # Busybox passes on few variables, and supercronic passes their last values.
    if all(cron.has_input for cron in crons):
        variables.update(line.variables)
    try:
        parsed = parse_shell_line(text, variables)
    except ShellSyntaxError:
        return None
    if any(may_switch_user(" ".join(command.texts)) for command in parsed.commands):
        return None
    last = parsed.commands[-1]
    outputs = [(operator, target) for operator, target in last.redirections if operator != "<"]
    target = _find_appended_file(outputs, line.variables.get("SHELL", ""))
    if target is None or re.fullmatch(_STREAM_PATTERN, target.text):
        return None
    operator, first = outputs[0]
    job = text[: first.start].rstrip(" \t").removesuffix(operator).rstrip(" \t")
    if job.endswith("\\") or _continues_after(last, len(job)):
        return None
    if not _logs_whole_job(text, parsed.commands, variables):
        return None
    file = _locate_file(text, target, parsed.commands, variables)
    if not file:
        return None
    return Log(text[len(job) : parsed.end], _quote_path(file))


def _continues_after(command: SimpleCommand, at: int) -> bool:
    """Return whether an argument or an input follows the index, as in ``job >> log 2>&1 -v``."""
    inputs = [target for operator, target in command.redirections if operator == "<"]
    return any(word.end > at for word in (*command.words, *inputs))


def _find_appended_file(outputs: Sequence[tuple[str, Word]], shell: str) -> Word | None:
    """Return the file to which the redirections append both streams, and nothing else."""
    if not outputs:
        return None
    file = outputs[0][1]
    parts = []
    for operator, target in outputs:
        parts.append(operator.removeprefix("1"))
        parts.append("F" if target.text == file.text else target.text)
    spelling = " ".join(parts)
    if file.text == "/dev/null":  # here, > is as good as >>
        spelling = re.sub(">+ F", ">> F", spelling).replace(">& F", "&>> F")
    if spelling in _SPELLINGS:
        return file
    if spelling in _BASH_SPELLINGS and shell.endswith("bash"):
        return file
    return None


def _logs_whole_job(
    text: str, commands: Sequence[SimpleCommand], variables: Mapping[str, str]
) -> bool:
    """Return whether the redirections of the last command get all output of the line."""
    *earlier, last = commands
    if not last.words:
        return _is_one_group(earlier)
    if last.keywords or not all(map(_is_silent, earlier)):
        return False
    # The errors of a substitution, and the output of bash's `time`, don't go to the log.
    if last.program == "time":
        return False
    if any(has_substitution(text[word.start : word.end]) for word in last.words):
        return False
    # `DIR=/tmp job >> $DIR/log` sets a variable on which the path may depend.
    return not any(word.text.partition("=")[0] in variables for word in last.assignments)


def _is_one_group(commands: Sequence[SimpleCommand]) -> bool:
    """Return whether one pair of brackets encloses the commands, with none in the background."""
    for command in commands:
        is_enclosed = command.level or command.operator == ")"
        if not is_enclosed or command.operator == "&":
            return False
    return bool(commands)


def _locate_file(
    text: str, target: Word, commands: Sequence[SimpleCommand], variables: Mapping[str, str]
) -> str:
    """Return the log's path as it is before the line's ``cd``, or "" if that is uncertain."""
    *earlier, last = commands
    file = _read_path(text, target)
    if not file or not last.words:
        return file  # a group's log is opened before any cd in the group
    operands = [command.words[1] for command in earlier if command.program == "cd"]
    if not operands:
        return file
    directory = _read_directory(text, operands[0], variables)
    if not directory or len(operands) > 1:
        return ""
    if target.text.startswith("/"):
        return file
    if any(command.operator != "&&" for command in earlier):
        return ""  # after a failed `cd X;`, the log would be elsewhere
    return f"{directory.rstrip('/')}/{file.removeprefix('./')}"


def _read_directory(text: str, operand: Word, variables: Mapping[str, str]) -> str:
    """Return the operand of ``cd``, or "" if ``cd`` may find it elsewhere than a path would."""
    if "CDPATH" in variables and not operand.text.startswith("/"):
        return ""
    directory = _read_path(text, operand)
    return "" if ".." in directory else directory


def _is_silent(command: SimpleCommand) -> bool:
    """Return whether the command is a plain ``cd`` or ``sleep`` before the job's work."""
    if command.program not in {"cd", "sleep"} or command.operator not in {"&&", ";"}:
        return False
    if command.keywords or command.redirections or command.assignments:
        return False
    operands = command.words[1:]
    return len(operands) == 1 and operands[0].is_known


def _read_path(text: str, word: Word) -> str:
    """Return a path without its quotes, or "" unless it is the same on every machine and day."""
    if not word.is_known or not word.text:
        return ""
    path = text[word.start : word.end]
    if quoted := re.fullmatch(r""""([^~].*)"|'([^~$]+)'""", path):
        path = quoted[1] or quoted[2]
    return path if re.fullmatch(_PATH_PATTERN, path) else ""


def _quote_path(path: str) -> str:
    """Quote variables, because the shell splits an argument, unlike a redirection's target."""
    return re.sub(r"^(~/)?(.*\$.*)$", r'\1"\2"', path)
