"""Parses a crontab, and derives the text and the input that cron gives to each line's shell."""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple

CRONTAB_BYTES_MAX: Final = 1 << 20
CRONTAB_LINES_MAX: Final = 10_000
"""The most lines of a crontab, as in Debian's cron."""

COMMAND_BYTES_MAX: Final = 998
"""The longest command, with its input, that Debian's cron accepts."""

DEFAULT_PATH: Final = "/usr/bin:/bin"
DEFAULT_SHELL: Final = "/bin/sh"

# Patterns are compiled on first use, because `gorilla cron` imports this module at each start.
_VARIABLE_PATTERN: Final = r"""[ \t]*["']?([^\s="']+)["']?\s*=\s*(.*\S|)\s*"""
_SCHEDULE_PATTERN: Final = r"[ \t]*-?(@\S+|[\d*?~]\S*(?:[ \t]+\S+){4})[ \t]+"
_USER_PATTERN: Final = r"(\S+)[ \t]+"
_TIME_FIELD_PATTERN: Final = r"(?i)(?!#)(?:[\d*?,/#-]|sun|mon|tue|wed|thu|fri|sat)+[ \t]"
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

    def split_command(self, cron: Cron = Cron.DEBIAN) -> tuple[str, str]:
        """Split the command, as written, where ``cron`` ends the shell's text."""
        pattern = (
            _BEFORE_INPUT_PATTERN if cron.has_input else "[^#]*" if cron is Cron.BUSYBOX else ".*"
        )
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

    def with_shell_text(self, text: str, cron: Cron = Cron.DEBIAN) -> str:
        """Return the whole line, rewritten so that ``cron`` passes ``text`` to the shell."""
        if cron.has_input:
            text = re.sub(r"%|\\(?=[\\%]|$)" if cron is Cron.DEBIAN else "%", r"\\\g<0>", text)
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


def parse_crontab(content: bytes, *, has_user_column: bool = False) -> Crontab:
    """Parse a user's or a system crontab. Bytes that aren't UTF-8 become surrogate escapes.

    Raises:
        ValueError: The content can't be a crontab. The message follows the file's name.

    """
    if b"\0" in content:
        raise ValueError("has NUL bytes, as in UTF-16, which cron can't read; save it as UTF-8")
    if len(content) > CRONTAB_BYTES_MAX or content.count(b"\n") > CRONTAB_LINES_MAX:
        raise ValueError(f"has more than {CRONTAB_LINES_MAX} lines or {CRONTAB_BYTES_MAX} bytes")
    text = content.decode(errors="surrogateescape")
    *lines, unfinished = re.split(r"\r?\n" if "\n" in text else r"\r", text.removeprefix("\ufeff"))
    flaws = {
        "a byte-order mark": text.startswith("\ufeff"),
        "CRLF line endings": "\r\n" in text,
        "CR line endings": "\r" in text and "\n" not in text,
        "no newline at its end": not is_comment_or_blank(unfinished),
    }
    lines += [unfinished] if unfinished else []
    jobs, malformed = [], []
    variables: dict[str, str] = {}
    for number, line in enumerate(lines, start=1):
        if is_comment_or_blank(line):
            continue
        if found := re.fullmatch(_VARIABLE_PATTERN, line, re.ASCII):
            variables = variables | {found[1]: re.sub(r"""^(["'])(.*)\1$""", r"\2", found[2])}
        elif job := _parse_job(number, line, variables, has_user_column=has_user_column):
            jobs.append(job)
        else:
            malformed.append(number)
    found_flaws = tuple(flaw for flaw, is_found in flaws.items() if is_found)
    return Crontab(tuple(lines), tuple(jobs), tuple(malformed), found_flaws, variables)


def is_comment_or_blank(line: str) -> bool:
    return line.lstrip(" \t")[:1] in {"", "#"}


def _parse_job(
    number: int, line: str, variables: Mapping[str, str], *, has_user_column: bool
) -> CronLine | None:
    user = _USER_PATTERN if has_user_column else "()"
    found = re.fullmatch(rf"({_SCHEDULE_PATTERN}{user})(\S.*)", line, re.ASCII)
    if found is None:
        return None
    return CronLine(number, found[1], found[4], " ".join(found[2].split()), found[3], variables)
