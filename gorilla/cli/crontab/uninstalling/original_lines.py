"""Recovers the exact text that a line had before its conversion, if nobody has edited its work.

The conversion forgets how a log was spelled, and rewrites some commands. But a derived name has a
digest of the original text, which identifies that text among a few candidates. A later conversion
of the recovered line then gives the job the name that it still has on other machines.
"""

import re
from collections.abc import Iterator
from itertools import product
from typing import Final

from gorilla.cli.crontab.converting.conversion import Decisions, convert_crontab
from gorilla.cli.crontab.reading.invocations import Invocation, find_invocations
from gorilla.cli.crontab.reading.job_names import propose_name, split_digest
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab
from gorilla.cli.invocation import PROGRAM

_LOG_SPELLINGS: Final = (
    "{0}{1} 2>&1",
    "1{0}{1} 2>&1",
    "{0}{1} 2{0}{1}",
    "2{0}{1} >&2",
    "&{0}{1}",
    "2{0}{1} {0}{1}",
    "2{0}{1} 1{0}{1}",
)
_GAPS: Final = (*(" " * count for count in range(9)), "\t")
_CONDITIONAL_PATTERN: Final = r"if (.*?); then (.*); fi"


def recover_original(line: CronLine, cron: Cron) -> CronLine | None:
    """Return the line whose conversion has this line's name, work and log; or None."""
    escaped, rest = line.split_command(cron)
    # Supercronic unescapes nothing, so the words have the backslashes of the original.
    found = find_invocations(line._replace(command=escaped), Cron.SUPERCRONIC, {})
    if len(found) != 1 or not _is_whole_line(found[0]):
        return None
    invocation = found[0]
    digest = split_digest(invocation.name.text)[1] if invocation.name else ""
    tail = escaped[invocation.arguments[-1].end :]
    job_input = rest if (tail + rest).startswith("%") else ""
    for job in _list_candidates(escaped, invocation) if digest else ():
        if split_digest(propose_name("", line.user, job + job_input, ()))[1] != digest:
            continue
        original = line._replace(command=job + tail + rest)
        if _converts_to(original, invocation, cron):
            return original
    return None


def _is_whole_line(invocation: Invocation) -> bool:
    own = invocation.own
    has_more = invocation.before or own.operator or own.redirections or own.keywords
    return bool(invocation.work) and own.words[0] == invocation.program and not has_more


def _list_candidates(text: str, invocation: Invocation) -> Iterator[str]:
    work = invocation.work[-1]
    works = [work]
    if conditional := re.fullmatch(_CONDITIONAL_PATTERN, work):
        works.append(f"{conditional[1]} && {conditional[2]}")
    log = invocation.options.get("--log")
    if log is None:
        yield from works
        return
    files = [text[log.start : log.end], log.text, f'"{log.text}"', f"'{log.text}'"]
    # After a `cd`, the original named the log relative to that directory.
    for slash in re.finditer("/", log.text):
        files += [log.text[slash.end() :], f".{log.text[slash.start() :]}"]
    operators = [">> ", ">>", "> ", ">"]
    for job, gap, spelling, operator, file in product(
        works, _GAPS, _LOG_SPELLINGS, operators, files
    ):
        yield job + gap + spelling.format(operator, file)


def _converts_to(original: CronLine, invocation: Invocation, cron: Cron) -> bool:
    """Return whether ``install`` would write this work and log, so that no edit is lost."""
    line = original._replace(number=1)
    conversion = convert_crontab(
        Crontab((line.head + line.command,), (line,), (), (), line.variables),
        prefix="",
        crons=[cron],
        local=(),
        find_gorilla=lambda _: PROGRAM,
        decisions=Decisions(writes_certain=True),
    )
    converted = line._replace(command=conversion.text.removeprefix(line.head).removesuffix("\n"))
    escaped = converted._replace(command=converted.split_command(cron)[0])
    found = find_invocations(escaped, Cron.SUPERCRONIC, {})
    return len(found) == 1 and _describe_work(found[0]) == _describe_work(invocation)


def _describe_work(invocation: Invocation) -> tuple[bool, list[str], str | None]:
    log = invocation.options.get("--log")
    return invocation.line is None, invocation.work, log.text if log else None
