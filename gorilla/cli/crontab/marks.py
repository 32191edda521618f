"""Reads the comments that a user or a tool attaches to a crontab's jobs."""

import re
from typing import Final

from gorilla.cli.crontab.crontab_lines import CronLine, Crontab

LOCAL_MARK: Final = "# gorilla: local"
ACCEPT_MARK: Final = "# gorilla: accept"


def is_marked_local(crontab: Crontab, line: CronLine) -> bool:
    return _has_mark(crontab, line, "local")


def is_accepted(crontab: Crontab, line: CronLine) -> bool:
    return _has_mark(crontab, line, "accept")


def _has_mark(crontab: Crontab, line: CronLine, word: str) -> bool:
    """Return whether the mark ends the line, or is the comment directly above it."""
    pattern = rf"(?i)#\s*gorilla:\s*{word}\b"
    above = crontab.lines[line.number - 2].lstrip() if line.number > 1 else ""
    return bool(re.match(pattern, above) or re.search(pattern, line.command))
