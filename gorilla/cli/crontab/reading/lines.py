"""Parses a crontab, and derives the text and the input that cron gives to each line's shell."""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple

CRONTAB_BYTES_MAX: Final = 1 << 20
CRONTAB_LINES_MAX: Final = 10_000
"""The most lines of a crontab, as in Debian's cron."""

DEFAULT_PATH: Final = "/usr/bin:/bin"
DEFAULT_SHELL: Final = "/bin/sh"

# Patterns are compiled on first use, because `gorilla cron` imports this module at each start.
_VARIABLE_PATTERN: Final = r"""[ \t]*["']?([^\s="']+)["']?\s*=\s*(.*\S|)\s*"""
_SCHEDULE_PATTERN: Final = r"[ \t]*-?(@\S+|[\d*?~]\S*(?:[ \t]+\S+){4})[ \t]+"
_USER_PATTERN: Final = r"(\S+)[ \t]+"
_TIME_FIELD_PATTERN: Final = r"(?i)(?!#)(?:[\d*?,/#-]|sun|mon|tue|wed|thu|fri|sat)+[ \t]"
_INVISIBLE_CHARACTERS: Final = {"\xa0": "a no-break space", "\ufeff": "a byte-order mark"}
_BEFORE_INPUT_PATTERN: Final = r"(?:\\.?|[^\\%])*"


class Cron(StrEnum):
    """The cron daemons, which differ in how they read ``%``, ``#`` and backslashes."""

    DEBIAN = "debian"
    CRONIE = "cronie"
    BUSYBOX = "busybox"
    SUPERCRONIC = "supercronic"

    @property
    def has_input(self) -> bool:
        """Whether ``%`` ends the command and begins its input."""
        return self in {Cron.DEBIAN, Cron.CRONIE}

    @property
    def command_bytes_max(self) -> int:
        """The length of the longest command, with its input, that the daemon reads."""
        return {Cron.DEBIAN: 998, Cron.CRONIE: 131_071}.get(self, CRONTAB_BYTES_MAX)


class CronLine(NamedTuple):
    """A line of a crontab that starts a job.

    Attributes:
        number: The line's number, from 1.
        head: The text before the command, as written: the time fields, the user, and blanks.
        command: The rest of the line, as written.
        schedule: The five time fields with one space between them, or a name like ``@daily``.
        user: The user column of a system crontab, or "".
        variables: The variables that the lines above have set.

    """

    number: int
    head: str
    command: str
    schedule: str
    user: str
    variables: Mapping[str, str]

    @property
    def has_more_fields(self) -> bool:
        """Whether a sixth time field follows, so that ``schedule`` is incomplete."""
        return re.match(_TIME_FIELD_PATTERN, self.command) is not None

    def move_option_to_head(self) -> "CronLine":
        """Return the line as cronie reads it: a leading ``-n`` is not a part of the command."""
        found = re.fullmatch(r"(-n[ \t]+)(\S.*)", self.command)
        return self._replace(head=self.head + found[1], command=found[2]) if found else self

    def split_command(self, cron: Cron = Cron.DEBIAN) -> tuple[str, str]:
        """Split the command, as written, where ``cron`` ends the shell's text."""
        if cron.has_input:
            pattern = _BEFORE_INPUT_PATTERN
        elif cron is Cron.BUSYBOX:
            pattern = "[^#]*"  # even between quotes, # begins a comment
        else:
            pattern = ".*"
        found = re.match(pattern, self.command)
        assert found is not None
        return found[0], self.command[found.end() :]

    def shell_text(self, cron: Cron = Cron.DEBIAN) -> str:
        """Return the text that ``cron`` passes to ``$SHELL -c``."""
        text = self.split_command(cron)[0]
        if not cron.has_input:
            return text
        # Only Debian's cron also turns two backslashes into one.
        escaped = "%\\" if cron is Cron.DEBIAN else "%"
        return re.sub(r"\\(.)", lambda pair: pair[1] if pair[1] in escaped else pair[0], text)

    def input_text(self, cron: Cron = Cron.DEBIAN) -> str:
        """Return the standard input that ``cron`` gives to the shell; ``cat%a%b`` has two lines."""
        if not cron.has_input:
            return ""
        written = self.split_command(cron)[1].removeprefix("%")
        if not written:
            return ""
        text = re.sub(r"\\?%", lambda found: "\n" if found[0] == "%" else "%", written)
        return text.removesuffix("\n") + "\n"

    def with_shell_text(self, text: str, cron: Cron = Cron.DEBIAN) -> str:
        """Return the whole line, rewritten so that ``cron`` passes ``text`` to the shell."""
        if cron is Cron.DEBIAN:
            text = re.sub(r"%|\\(?=[\\%]|$)", r"\\\g<0>", text)
        elif cron is Cron.CRONIE:
            text = text.replace("%", "\\%")
        return self.head + text + self.split_command(cron)[1]


class Crontab(NamedTuple):
    """A parsed crontab.

    Attributes:
        lines: The text of every line, without its ending.
        jobs: The lines that start a job.
        malformed: The numbers of the lines that are neither a job, a variable nor a comment.
        flaws: How the file was saved in a way that cron does not accept, like "CRLF line endings".
            The other attributes describe the file without these flaws.
        variables: The variables at the end of the file, which supercronic gives to every job.

    """

    lines: tuple[str, ...]
    jobs: tuple[CronLine, ...]
    malformed: tuple[int, ...]
    flaws: tuple[str, ...]
    variables: Mapping[str, str]

    def encode(self) -> bytes:
        """Return the content of the file without its flaws."""
        return "".join(f"{line}\n" for line in self.lines).encode(errors="surrogateescape")


def parse_crontab(content: bytes, *, has_user_column: bool = False) -> Crontab:
    """Parse a user's or a system crontab. Bytes that aren't UTF-8 become surrogate escapes.

    Raises:
        ValueError: The content can't be a crontab. The message follows the file's name.

    """
    if b"\0" in content:
        raise ValueError("has NUL bytes, as in UTF-16, which cron can't read; save it as UTF-8")
    if len(content) > CRONTAB_BYTES_MAX or content.count(b"\n") > CRONTAB_LINES_MAX:
        raise ValueError(f"has more than {CRONTAB_LINES_MAX} lines or {CRONTAB_BYTES_MAX} bytes")
    lines, flaws = _split_lines(content.decode(errors="surrogateescape"))
    jobs, malformed = [], []
    variables: dict[str, str] = {}
    is_shared = False
    for number, line in enumerate(lines, start=1):
        if is_comment_or_blank(line):
            continue
        if found := re.fullmatch(_VARIABLE_PATTERN, line, re.ASCII):
            if is_shared:
                variables = dict(variables)  # the jobs above keep their values
                is_shared = False
            variables[found[1]] = re.sub(r"""^(["'])(.*)\1$""", r"\2", found[2])
        elif job := _parse_job(number, line, variables, has_user_column=has_user_column):
            jobs.append(job)
            is_shared = True
        else:
            malformed.append(number)
    return Crontab(lines, tuple(jobs), tuple(malformed), flaws, variables)


def count_bytes(text: str) -> int:
    return len(text.encode(errors="surrogateescape"))


def is_comment_or_blank(line: str) -> bool:
    return line.lstrip(" \t")[:1] in {"", "#"}


def explain_malformed_line(line: str) -> str:
    """Return why a line is malformed, with the remedy if the cause is a common one."""
    if character := _find_invisible_character(line):
        name = _INVISIBLE_CHARACTERS.get(character, f"the character U+{ord(character):04X}")
        cause = f"it contains {name}, which is invisible; remove that, or type a space instead"
    elif re.match(r"\s*export\s+\w+=", line):
        cause = "cron knows no export; write only NAME=value"
    elif re.match(r"\s*-?[\d*?~@]", line):
        cause = (
            "a job needs five time fields or a name like @daily, a user if the crontab is the "
            "system's, and a command"
        )
    else:
        cause = "a job begins with its time fields, and can't continue on another line"
    return f"it is neither a job, a variable nor a comment: {cause}"


def _find_invisible_character(line: str) -> str:
    for character in line:
        if character != "\t" and not character.isprintable():
            return character
    return ""


def _split_lines(text: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the lines without their endings, and the flaws in how they were saved."""
    ending = r"\r?\n" if "\n" in text else r"\r"
    *lines, unfinished = re.split(ending, text.removeprefix("\ufeff"))
    if unfinished:
        lines.append(unfinished)
    flaws = []
    if text.startswith("\ufeff"):
        flaws.append("a byte-order mark")
    if "\r\n" in text:
        flaws.append("CRLF line endings")
    if "\r" in text and "\n" not in text:
        flaws.append("CR line endings")
    if not is_comment_or_blank(unfinished):
        flaws.append("no newline at its end")
    return tuple(lines), tuple(flaws)


def _parse_job(
    number: int, line: str, variables: Mapping[str, str], *, has_user_column: bool
) -> CronLine | None:
    user = _USER_PATTERN if has_user_column else "()"
    found = re.fullmatch(rf"({_SCHEDULE_PATTERN}{user})(\S.*)", line, re.ASCII)
    if found is None:
        return None
    return CronLine(number, found[1], found[4], " ".join(found[2].split()), found[3], variables)
