"""Reads and writes the comments that a user or a tool attaches to a crontab's jobs."""

import re
from collections.abc import Sequence
from difflib import get_close_matches
from typing import Final

from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab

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
    has_input = cron is None or cron.has_input
    command, rest = line.split_command() if has_input else (line.command, "")
    return f"{line.head}{command} {mark}{rest}"


def find_near_marks(crontab: Crontab) -> dict[int, tuple[int, str]]:
    """Return for a job's number the number of a comment that resembles a mark, and that mark."""
    jobs = {line.number: line for line in crontab.jobs}
    found, pending = {}, None
    for number, text in enumerate(crontab.lines, start=1):
        is_disabled_job = re.match(_DISABLED_JOB_PATTERN, text)
        mark = "" if is_disabled_job else _read_near_mark(text.partition("#")[2])
        pending = (number, mark) if mark else pending
        if number in jobs and pending:
            found[number] = pending
        if number in jobs or is_disabled_job:
            pending = None
    return found


def find_tools(crontab: Crontab) -> dict[int, str]:
    """Return the name of the tool that writes a job's line, by the line's number."""
    jobs = {line.number for line in crontab.jobs}
    tools, of_line, of_block = {}, "", ""
    of_file = _find_file_tool(crontab.lines[: min(jobs, default=1) - 1])
    for number, text in enumerate(crontab.lines, start=1):
        if block := re.match(r"\s*# (Begin|End) Whenever generated tasks", text):
            of_block = {"Begin": "whenever", "End": ""}[block[1]]
        if number in jobs:
            own = "django-crontab" if re.search(r"#\s*django-cronjobs\b", text) else ""
            tools[number] = own or of_line or of_block or of_file
        if named := re.match(_LINE_TOOL_PATTERN, text):
            of_line = named[1]
        elif number in jobs or re.match(_DISABLED_JOB_PATTERN, text):
            of_line = ""
    return {number: tool for number, tool in tools.items() if tool}


def _find_file_tool(header: Sequence[str]) -> str:
    """Return the tool that the comments before the first job name as the whole file's author."""
    found = next(filter(None, (re.match(_FILE_TOOL_PATTERN, text) for text in header)), None)
    return (found[1] or found[2]).capitalize() if found else ""


def _has_mark(crontab: Crontab, line: CronLine, word: str) -> bool:
    """Return whether the mark ends the line, or is the comment directly above it."""
    pattern = rf"(?i)#\s*gorilla:\s*{word}\b"
    above = crontab.lines[line.number - 2].lstrip() if line.number > 1 else ""
    return bool(re.match(pattern, above) or re.search(pattern, line.command))


def _read_near_mark(comment: str) -> str:
    words = (word.lower() for word in re.findall(_NEAR_MARK_PATTERN, comment))
    close = (one for word in words for one in get_close_matches(word, _MARKS, cutoff=0.75))
    return _MARKS.get(next(close, ""), "")
