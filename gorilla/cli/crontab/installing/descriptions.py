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
    paragraph = " ".join(_list_paragraph_above(crontab, line))
    comment = textwrap.shorten(paragraph, DESCRIPTION_CHARS_MAX, placeholder=" ...")
    if comment.isprintable() and re.search(r"\w", comment):
        return comment
    return ""


def _list_paragraph_above(crontab: Crontab, line: CronLine) -> list[str]:
    paragraph: list[str] = []
    for index in reversed(range(line.number - 1)):
        text = crontab.lines[index].strip()
        if text == ACCEPT_MARK:
            continue
        if not _is_prose_comment(text):
            break
        words = text.strip(_DECORATION)
        if words:
            paragraph.insert(0, words)
        elif paragraph:
            break  # a rule like `# -----` ends the paragraph above, but may also underline it
    return paragraph


def _is_prose_comment(text: str) -> bool:
    return text.startswith("#") and not re.match(_NO_PROSE_PATTERN, text.lstrip("# \t"))


def add_description(line: CronLine, description: str, cron: Cron | None) -> CronLine | None:
    """Return a converted line with the description, or None if the line can't carry that text."""
    invocations = find_invocations(line, cron)
    if len(invocations) != 1 or invocations[0].name is None:
        return None
    start = f" cron {invocations[0].name.text} "
    option = _escape_for_cron(f"--description {quote_line(description)}", cron or Cron.DEBIAN)
    described = line._replace(command=line.command.replace(start, f"{start}{option} ", 1))
    # The lowest limit of all daemons, because the crontab may be copied to other machines.
    if count_bytes(described.command) > Cron.DEBIAN.command_bytes_max:
        return None
    # A description with the words "job notify" would disguise the line.
    if is_notifier(described):
        return None
    for reader in [cron] if cron else Cron:
        if _read_description(described, reader) != description:
            return None
    return described


def _escape_for_cron(text: str, cron: Cron) -> str:
    return CronLine(0, "", "", "", "", {}).with_shell_text(text, cron)


def _read_description(line: CronLine, cron: Cron) -> str | None:
    for invocation in find_invocations(line, cron):
        if word := invocation.options.get("--description"):
            return word.text
    return None
