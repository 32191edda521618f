"""Turns the comment above a job's line into the job's ``--description``."""

import re
import textwrap
from typing import Final

from gorilla.cli.crontab.reading.invocations import find_invocations, is_notifier
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab, count_bytes
from gorilla.cli.crontab.reading.marks import ACCEPT_MARK
from gorilla.cli.crontab.reading.shell_words import quote_line
from gorilla.wire.job_provenance import DESCRIPTION_CHARS_MAX

_DECORATION: Final = "#-=*_~ \t"
_NO_PROSE_PATTERN: Final = (
    r"(?i)(?:@[a-z]+|[\d*][\d*,/~-]*(?:\s+[\d*][\d*,/~-]*){2}\s+\S+\s+\S+)\s+\S"  # a disabled job
    r"|(?:export\s+)?\w+\s*="  # a disabled variable, which may hold a secret
    r"|m(?:in(?:ute)?)?\s+h(?:our)?\s+(?:dom|day)\b|[|*.][ |*]*(?:\||\.-|user-name)"  # a legend
    r"|gorilla:|(?:Begin|End) Whenever"
)


def read_comment(crontab: Crontab, line: CronLine) -> str:
    """Return the paragraph of comments directly above a job as one line, or ""."""
    paragraph: list[str] = []
    for index in reversed(range(line.number - 1)):
        text = crontab.lines[index].strip()
        if text == ACCEPT_MARK:
            continue
        if not text.startswith("#") or re.match(_NO_PROSE_PATTERN, text.lstrip("# \t")):
            break
        if words := text.strip(_DECORATION):
            paragraph.insert(0, words)
        elif paragraph:
            break
    comment = textwrap.shorten(" ".join(paragraph), DESCRIPTION_CHARS_MAX, placeholder=" ...")
    return comment if comment.isprintable() and re.search(r"\w", comment) else ""


def add_description(line: CronLine, description: str, cron: Cron | None) -> CronLine | None:
    """Return a converted line with the description, or None if the line can't carry that text."""
    invocations = find_invocations(line, cron)
    if len(invocations) != 1 or invocations[0].name is None:
        return None
    start = f" cron {invocations[0].name.text} "
    empty = line._replace(head="", command="")
    option = empty.with_shell_text(f"--description {quote_line(description)}", cron or Cron.DEBIAN)
    described = line._replace(command=line.command.replace(start, f"{start}{option} ", 1))
    # The lowest limit of all daemons, because the crontab may be copied to other machines.
    if count_bytes(described.command) > Cron.DEBIAN.command_bytes_max or is_notifier(described):
        return None
    readers = [cron] if cron else list(Cron)
    is_exact = all(_read_description(described, reader) == description for reader in readers)
    return described if is_exact else None


def _read_description(line: CronLine, cron: Cron) -> str | None:
    for invocation in find_invocations(line, cron):
        if word := invocation.options.get("--description"):
            return word.text
    return None
