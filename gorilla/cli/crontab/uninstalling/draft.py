"""Writes the crontab that ``gorilla crontab uninstall`` proposes, and prints nothing."""

import re
from collections import defaultdict
from typing import Final

from gorilla.cli.crontab.converting.unwrapping import InexactError, Unwrapped, unwrap_line
from gorilla.cli.crontab.reading.invocations import find_notifier, is_notifier
from gorilla.cli.crontab.reading.line_guards import PIPES, is_test
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab, parse_crontab
from gorilla.cli.crontab.reading.marks import (
    ACCEPT_MARK,
    LOCAL_MARK,
    find_tools,
    is_marked_local,
    labels_next_line,
)
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS
from gorilla.cli.crontab.reading.shell_words import ShellSyntaxError, parse_shell_line
from gorilla.cli.crontab.uninstalling.original_lines import recover_original

_JOB_PATTERN: Final = r"""\bgorilla[)}`'"]*\s+(?:cron\s|run\s.*--schedule\b)"""
_GORILLA_PATTERN: Final = r"""(?:^|[\s/('"`])gorilla[)}`'"]*\s+[a-z-]"""


class PlainDraft:
    """A crontab without its converted lines and notifiers. Numbers are those of the source.

    Attributes:
        source: The crontab as it is.
        crontab: The result; it may be installed only if there are no refusals.
        refusals: Why a line can't be unwrapped exactly.
        unwrapped: The jobs that have lost ``gorilla``.
        notifiers: The lines that are removed.
        dropped: For each option that has no equivalent, the lines that had it.
        warnings: What a user must know about a line that stays, or that a tool writes.

    """

    def __init__(self, source: Crontab, cron: Cron | None) -> None:
        self.refusals: dict[int, str] = {}
        self.unwrapped: list[Unwrapped] = []
        self.notifiers: list[CronLine] = []
        self.dropped: dict[str, list[int]] = defaultdict(list)
        self.warnings: list[str] = []
        self.source = source
        self._cron = cron
        self._tools = find_tools(source)
        self._texts = dict(enumerate(source.lines, start=1))
        for line in source.jobs:
            try:
                self._edit(line.move_option_to_head() if cron is Cron.CRONIE else line)
            except InexactError as error:
                self.refusals[line.number] = str(error)
        self._warn_of_comments()
        text = "".join(f"{text}\n" for text in self._texts.values())
        self.crontab = parse_crontab(text.encode(errors="surrogateescape"))

    @property
    def is_changed(self) -> bool:
        return bool(self.unwrapped or self.notifiers)

    def _edit(self, line: CronLine) -> None:
        number, unwrapped = line.number, self._unwrap(line)
        plain = unwrapped.line
        if _is_only_notifier(plain, self._cron):
            self.notifiers.append(line)
            del self._texts[number]
            # Under the notifier's label, Ansible would overwrite the next job.
            if labels_next_line(self._texts.get(number - 1, "")):
                del self._texts[number - 1]
        else:
            self._check_remainder(plain)
            if not unwrapped.invocations:
                return
            self.unwrapped.append(unwrapped)
            self._texts[number] = plain.head + plain.command
            for name in unwrapped.dropped_options:
                self.dropped[name].append(number)
        # The local marks stay, because a later installation must not convert their lines.
        if self._texts.get(number - 1) == ACCEPT_MARK:
            del self._texts[number - 1]
        if tool := self._tools.get(number):
            self.warnings.append(
                f"{tool} writes line {number}, and will put gorilla back; make the same change in "
                f"the source of {tool}."
            )

    def _unwrap(self, line: CronLine) -> Unwrapped:
        cron, *others = [self._cron] if self._cron else Cron
        unwrapped = unwrap_line(line, cron)
        if any(unwrap_line(line, other).line != unwrapped.line for other in others):
            raise InexactError("no cron daemon was found, and they differ in how they read it")
        original = recover_original(line, cron) if unwrapped.invocations else None
        return unwrapped._replace(line=original) if original else unwrapped

    def _check_remainder(self, line: CronLine) -> None:
        """Refuse a job or a notifier that is still there, and warn of any other use of Gorilla."""
        text = line.shell_text(self._cron or Cron.DEBIAN)
        try:
            text = text[: parse_shell_line(text, {}).end]
        except ShellSyntaxError:
            text = line.command
        is_left = re.search(_JOB_PATTERN, text) or is_notifier(line._replace(command=text))
        if is_left and not is_marked_local(self.source, line):
            raise InexactError(
                "it seems to start a job or a notifier that can't be separated from the rest; to "
                f"keep the line as it is, put `{LOCAL_MARK}` above it"
            )
        if is_left or re.search(_GORILLA_PATTERN, text):
            self.warnings.append(
                f"line {line.number} still uses gorilla, for something other than a job's "
                "schedule, and needs the cluster."
            )

    def _warn_of_comments(self) -> None:
        for number, text in enumerate(self.source.lines, start=1):
            if re.match(rf"\s*#+\s*[\d*@].*{_JOB_PATTERN}", text):
                self.warnings.append(
                    f"line {number} is a comment, and keeps its gorilla; remove that before you "
                    "enable the line."
                )


def _is_only_notifier(line: CronLine, cron: Cron | None) -> bool:
    """Return whether the line starts a notifier, and its other commands only serve that one."""
    notifier = find_notifier(line, cron)
    if notifier is None:
        return False
    if not all(one.program in SETUP_PROGRAMS or is_test([one]) for one in notifier.before):
        return False
    commands = parse_shell_line(line.shell_text(cron or Cron.DEBIAN), {}).commands
    operator = notifier.own.operator
    for command in commands[len(notifier.before) + 1 :]:
        if command.words and operator not in {*PIPES, "&&", "||"}:
            return False
        operator = command.operator
    return True
