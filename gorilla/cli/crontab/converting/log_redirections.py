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
    """Return the line's log, if all output of the whole job is certainly appended to that file."""
    text = line.shell_text(min(crons))
    # Busybox passes on few variables, and supercronic passes their last values.
    known = line.variables if all(cron.has_input for cron in crons) else {}
    variables = {"HOME": "/home", **known}
    try:
        parsed = parse_shell_line(text, variables)
    except ShellSyntaxError:
        return None
    words = (word.text for command in parsed.commands for word in command.words)
    if any(map(may_switch_user, words)):
        return None
    *earlier, last = parsed.commands
    outputs = [one for one in last.redirections if one[0] != "<"]
    target = _find_appended_file(outputs, line.variables.get("SHELL", ""))
    if target is None or re.fullmatch(_STREAM_PATTERN, target.text):
        return None
    operator, first = outputs[0]
    job = text[: first.start].rstrip(" \t").removesuffix(operator).rstrip(" \t")
    others = (*last.words, *(word for kind, word in last.redirections if kind == "<"))
    if job.endswith("\\") or any(word.end > len(job) for word in others):
        return None
    directory = _find_directory(text, earlier, last, variables)
    file = _read_path(text, target)
    if directory is None or not file:
        return None
    if not target.text.startswith("/") and directory:
        # After a failed `cd X;`, the log would be elsewhere.
        if any(one.operator != "&&" for one in earlier):
            return None
        file = f"{directory.rstrip('/')}/{file.removeprefix('./')}"
    return Log(text[len(job) : parsed.end], _quote_path(file))


def _find_appended_file(outputs: Sequence[tuple[str, Word]], shell: str) -> Word | None:
    """Return the file to which the redirections append both streams, and nothing else."""
    if not outputs:
        return None
    file = outputs[0][1]
    spelling = " ".join(
        f"{operator.removeprefix('1')} {'F' if word.text == file.text else word.text}"
        for operator, word in outputs
    )
    if file.text == "/dev/null":
        spelling = re.sub(">+ F", ">> F", spelling).replace(">& F", "&>> F")
    is_bash = shell.endswith("bash") and spelling in _BASH_SPELLINGS
    return file if is_bash or spelling in _SPELLINGS else None


def _find_directory(
    text: str, earlier: Sequence[SimpleCommand], last: SimpleCommand, variables: Mapping[str, str]
) -> str | None:
    """Return the operand of the line's ``cd``, or ""; None if the log misses a part of the job."""
    if not last.words:
        is_one_group = bool(earlier) and all(one.level or one.operator == ")" for one in earlier)
        return "" if is_one_group and not any(one.operator == "&" for one in earlier) else None
    # The errors of a substitution, and the output of bash's `time`, don't go to the log.
    is_partial = last.program == "time" or any(
        has_substitution(text[word.start : word.end]) for word in last.words
    )
    is_reassigned = any(word.text.partition("=")[0] in variables for word in last.assignments)
    if is_partial or is_reassigned or last.keywords or not all(map(_is_silent, earlier)):
        return None
    changes = [one.words[1] for one in earlier if one.program == "cd"]
    if not changes:
        return ""
    is_plain = changes[0].text.startswith("/") or "CDPATH" not in variables
    directory = _read_path(text, changes[0])
    return (
        directory if directory and is_plain and ".." not in directory and not changes[1:] else None
    )


def _is_silent(command: SimpleCommand) -> bool:
    """Return whether the command is a plain ``cd`` or ``sleep`` before the job's work."""
    is_plain = not (command.keywords or command.redirections or command.assignments)
    has_one_operand = len(command.words) == 2 and command.words[1].is_known  # noqa: PLR2004
    is_waited_for = command.operator in {"&&", ";"}
    return command.program in {"cd", "sleep"} and is_plain and has_one_operand and is_waited_for


def _read_path(text: str, word: Word) -> str:
    """Return a path without its quotes, or "" unless it is the same on every machine and day."""
    written = text[word.start : word.end]
    quoted = re.fullmatch(r""""([^~].*)"|'([^~$]+)'""", written)
    path = (quoted[1] or quoted[2]) if quoted else written
    return path if word.is_known and word.text and re.fullmatch(_PATH_PATTERN, path) else ""


def _quote_path(path: str) -> str:
    """Quote variables, because the shell splits an argument, unlike a redirection's target."""
    return re.sub(r"^(~/)?(.*\$.*)$", r'\1"\2"', path)
