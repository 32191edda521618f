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
    invocation = _find_written_invocation(line, cron)
    if invocation is None or invocation.name is None or not _is_whole_line(invocation):
        return None
    digest = split_digest(invocation.name.text)[1]
    if not digest:
        return None
    written, rest = line.split_command(cron)
    ending = written[invocation.arguments[-1].end :] + rest
    # The digest covers the job's input, but not a comment.
    job_input = rest if ending.startswith("%") else ""
    for job in _list_candidates(written, invocation):
        if split_digest(propose_name("", line.user, job + job_input, ()))[1] != digest:
            continue
        original = line._replace(command=job + ending)
        if _converts_to(original, invocation, cron):
            return original
    return None


def _find_written_invocation(line: CronLine, cron: Cron) -> Invocation | None:
    """Return the line's only invocation, whose words keep the crontab's backslashes."""
    written = line._replace(command=line.split_command(cron)[0])
    # Supercronic unescapes nothing.
    invocations = find_invocations(written, Cron.SUPERCRONIC, {})
    if len(invocations) != 1:
        return None
    return invocations[0]


def _is_whole_line(invocation: Invocation) -> bool:
    """Return whether ``gorilla`` has work, and nothing stands before or after it."""
    own = invocation.own
    if invocation.before or own.keywords or own.words[0] != invocation.program:
        return False
    if own.operator or own.redirections:
        return False
    return bool(invocation.work)


def _list_candidates(text: str, invocation: Invocation) -> Iterator[str]:
    """Yield each text that a conversion could have turned into this work and log."""
    work = invocation.work[-1]
    works = [work]
    # The conversion writes `[ A ] && job` as `if [ A ]; then job; fi`.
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
    expected = _find_written_invocation(converted, cron)
    return expected is not None and _identify_work(expected) == _identify_work(invocation)


def _identify_work(invocation: Invocation) -> tuple[bool, list[str], str | None]:
    log = invocation.options.get("--log")
    return invocation.line is None, invocation.work, log.text if log else None
