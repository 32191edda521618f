"""Finds the lines that ``--local`` and ``--accept`` select, by the text that the user wrote."""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import product
from typing import Final

from gorilla.cli.crontab.reading.invocations import Invocation, find_invocations, is_notifier
from gorilla.cli.crontab.reading.job_names import split_digest
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.marks import ACCEPT_MARK, LOCAL_MARK
from gorilla.cli.crontab.reading.shell_words import Word

_SELECTOR_CHARS_MIN: Final = 4
_MARK_PATTERN: Final = f"{LOCAL_MARK}|{ACCEPT_MARK}"
_CORRECTION_PATTERN: Final = (
    r"; exit 1; \}|\|\| \[ \$\? = 1 \]; \}|\bcode=\$\?|\bexit \$code\b|\$\{code\}"
    r"|\bif |; then |; fi\b"
)
"""Matches the words that the better lines for doubts add to a job's work."""


def select_lines(crontab: Crontab, texts: Collection[str]) -> set[int]:
    """Return the numbers of the jobs that one of the texts selects."""
    selected = set()
    for line in crontab.jobs:
        if is_selected(line, texts) and not is_notifier(line):
            selected.add(line.number)
    return selected


def is_selected(line: CronLine, texts: Collection[str]) -> bool:
    """Return whether the user wrote one of the texts, so that a conversion adds no match."""
    if not texts:
        return False
    parts, name = _list_written_parts(line)
    if name in set(texts):
        return True
    return any(text in part for text, part in product(texts, parts))


def find_selector(crontab: Crontab, line: CronLine) -> str:
    """Return a text that selects only this line, whether or not it is converted; or ""."""
    other_parts: list[str] = []
    other_names = set()
    for other in crontab.jobs:
        if other is not line:
            parts, name = _list_written_parts(other)
            other_parts += parts
            other_names.add(name)
    other_text = "\n".join(other_parts)
    for text in _propose_selectors(line):
        if text not in other_text and text not in other_names:
            return text
    return ""


def _propose_selectors(line: CronLine) -> Iterator[str]:
    """Yield the line's longer words that are not options, and then its whole parts."""
    parts, _ = _list_written_parts(line)
    for written in " ".join(parts).split():
        word = written.strip("'\";")
        if len(word) >= _SELECTOR_CHARS_MIN and not word.startswith("-"):
            yield word
    for part in parts:
        if text := part.strip():
            yield text


def _list_written_parts(line: CronLine) -> tuple[list[str], str | None]:
    """Return the command without what a conversion writes, and the name if the user chose it."""
    invocation = _find_wrapper(line)
    if invocation is None or invocation.name is None:
        return re.split(_MARK_PATTERN, line.command), None
    command = line.command
    work = _read_work(command, invocation)
    before, after = command[: invocation.program.start], command[invocation.arguments[-1].end :]
    parts = re.split(f"{_MARK_PATTERN}|{_CORRECTION_PATTERN}", f"{before}{work}{after}")
    if log := invocation.options.get("--log"):
        parts.append(_read_log(command[log.start : log.end], work))
    name = invocation.name.text
    return parts, None if any(split_digest(name)) else name


def _find_wrapper(line: CronLine) -> Invocation | None:
    """Return the line's ``gorilla cron``, if a conversion can have written it."""
    # Supercronic removes no escapes, so the words are those of the crontab's own text.
    for command in (line.split_command()[0], line.command):
        found = find_invocations(line._replace(command=command), Cron.SUPERCRONIC)
        if len(found) != 1:
            continue
        if found[0].subcommand == "cron" and not found[0].is_nested:
            return found[0]
    return None


def _read_work(command: str, invocation: Invocation) -> str:
    words = invocation.work_words
    if not words:
        return ""
    if invocation.line or _is_pipefail_shell(words):
        return words[-1].text
    return command[words[0].start : words[-1].end]


def _is_pipefail_shell(words: Sequence[Word]) -> bool:
    return [word.text for word in words[1:-1]] == ["-o", "pipefail", "-c"]


def _read_log(written: str, work: str) -> str:
    """Return the path of ``--log`` without the directory of a ``cd``, which a conversion adds."""
    path = written.removeprefix("--log=").replace('"', "")
    change = re.search(r"""\bcd\s+["']?([^\s;&"']+)""", work)
    return path.removeprefix(f"{change[1].rstrip('/')}/") if change else path
