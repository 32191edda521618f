"""Reads and writes the comments that a user or a tool attaches to a crontab's jobs."""

import re
from collections.abc import Sequence
from difflib import get_close_matches
from typing import Final

from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.shell_words import ends_with_escape, escape_last_backslash

LOCAL_MARK: Final = "# gorilla: local"
ACCEPT_MARK: Final = "# gorilla: accept"

_MARKS: Final = {"local": LOCAL_MARK, "accept": ACCEPT_MARK}
_NEAR_MARK_PATTERN: Final = r"(?i)(?<![\w/])gor+il+a[\s:=_.-]{0,4}([a-z]+)(?![\w/])"
_DISABLED_JOB_PATTERN: Final = r"\s*#+\s*(?:@[a-z]+|[\d*]\S*(?:\s+\S+){4})\s+\S"
_LINE_TOOL_PATTERN: Final = r"\s*#\s*(Ansible(?=:)|Puppet(?= Name:)|Chef(?= Name:))"
_FILE_TOOL_PATTERN: Final = r"(?i)\s*#.*?(?:(ansible)[ _]managed|managed by (ansible|puppet|chef))"


def is_marked_local(crontab: Crontab, line: CronLine) -> bool:
    return _has_mark(crontab, line, "local")


def is_accepted(crontab: Crontab, line: CronLine) -> bool:
    return _has_mark(crontab, line, "accept")


def labels_next_line(text: str) -> bool:
    """Return whether a comment is a mark or a tool's label, which applies to whatever follows."""
    return text.strip() in _MARKS.values() or re.match(_LINE_TOOL_PATTERN, text) is not None


def append_mark(line: CronLine, mark: str, cron: Cron | None) -> str:
    """Return the whole line with the mark as its comment, which precedes the command's input."""
    if cron is not None and not cron.has_input:
        return f"{line.head}{line.command} {mark}"
    if ends_with_escape(text := line.shell_text(cron or Cron.DEBIAN)):
        whole = line.with_shell_text(escape_last_backslash(text), cron or Cron.DEBIAN)
        line = line._replace(command=whole.removeprefix(line.head))
    command, rest = line.split_command()
    return f"{line.head}{command} {mark}{rest}"


def find_near_marks(crontab: Crontab) -> dict[int, tuple[int, str]]:
    """Return for a job's number the number of a comment that resembles a mark, and that mark."""
    jobs = {line.number for line in crontab.jobs}
    found, pending = {}, None
    for number, text in enumerate(crontab.lines, start=1):
        if re.match(_DISABLED_JOB_PATTERN, text):
            pending = None  # the comments above were about this job
            continue
        if mark := _read_near_mark(text.partition("#")[2]):
            pending = number, mark
        if number in jobs and pending:
            found[number] = pending
            pending = None
    return found


def find_tools(crontab: Crontab) -> dict[int, str]:
    """Return the name of the tool that writes a job's line, by the line's number.

    A tool signs the line itself, the comment above it, a block of lines, or the whole file.
    """
    jobs = {line.number for line in crontab.jobs}
    tools, of_comment, of_block = {}, "", ""
    of_file = _find_file_tool(crontab.lines[: min(jobs, default=1) - 1])
    for number, text in enumerate(crontab.lines, start=1):
        if number in jobs:
            tools[number] = _find_own_tool(text) or of_comment or of_block or of_file
            of_comment = ""
        elif block := re.match(r"\s*# (Begin|End) Whenever generated tasks", text):
            of_block = {"Begin": "whenever", "End": ""}[block[1]]
        elif named := re.match(_LINE_TOOL_PATTERN, text):
            of_comment = named[1]
        elif re.match(_DISABLED_JOB_PATTERN, text):
            of_comment = ""
    return {number: tool for number, tool in tools.items() if tool}


def _find_own_tool(text: str) -> str:
    """Return the tool that a job's line names in its own comment, or ""."""
    return "django-crontab" if re.search(r"#\s*django-cronjobs\b", text) else ""


def _find_file_tool(header: Sequence[str]) -> str:
    """Return the tool that the comments before the first job name as the whole file's author."""
    for text in header:
        if found := re.match(_FILE_TOOL_PATTERN, text):
            return (found[1] or found[2]).capitalize()
    return ""


def _has_mark(crontab: Crontab, line: CronLine, word: str) -> bool:
    """Return whether the mark ends the line, or is the comment directly above it."""
    pattern = rf"(?i)#\s*gorilla:\s*{word}\b"
    above = crontab.lines[line.number - 2].lstrip() if line.number > 1 else ""
    return bool(re.match(pattern, above) or re.search(pattern, line.command))


def _read_near_mark(comment: str) -> str:
    """Return the mark that a comment like ``Gorila = lokal`` resembles, or ""."""
    for word in re.findall(_NEAR_MARK_PATTERN, comment):
        if close := get_close_matches(word.lower(), _MARKS, cutoff=0.75):
            return _MARKS[close[0]]
    return ""
