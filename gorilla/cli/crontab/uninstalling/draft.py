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
        dropped_options: For each option that has no equivalent, the lines that had it.
        warnings: What a user must know about a line that stays, or that a tool writes.

    """

    def __init__(self, source: Crontab, cron: Cron | None) -> None:
        self.refusals: dict[int, str] = {}
        self.unwrapped: list[Unwrapped] = []
        self.notifiers: list[CronLine] = []
        self.dropped_options: dict[str, list[int]] = defaultdict(list)
        self.warnings: list[str] = []
        self.source = source
        self._cron = cron
        self._tools = find_tools(source)
        self._texts = dict(enumerate(source.lines, start=1))
        for line in source.jobs:
            try:
                self._edit_line(line.move_option_to_head() if cron is Cron.CRONIE else line)
            except InexactError as error:
                self.refusals[line.number] = str(error)
        self._warn_of_comments()
        text = "".join(f"{text}\n" for text in self._texts.values())
        self.crontab = parse_crontab(text.encode(errors="surrogateescape"))

    @property
    def is_changed(self) -> bool:
        return bool(self.unwrapped or self.notifiers)

    def list_unwrapped_names(self) -> list[str]:
        names: list[str] = []
        for unwrapped in self.unwrapped:
            words = [invocation.name for invocation in unwrapped.invocations]
            names += [word.text for word in words if word]
        return names

    def _edit_line(self, line: CronLine) -> None:
        unwrapped = self._unwrap(line)
        if _is_only_notifier(unwrapped.line, self._cron):
            self._remove_notifier(line)
        else:
            self._check_remainder(unwrapped.line)
            if not unwrapped.invocations:
                return
            self._replace_job(unwrapped)
        # The local marks stay, because a later installation must not convert their lines.
        if self._texts.get(line.number - 1) == ACCEPT_MARK:
            del self._texts[line.number - 1]
        if tool := self._tools.get(line.number):
            self.warnings.append(
                f"{tool} writes line {line.number}, and will put gorilla back; make the same "
                f"change in the source of {tool}."
            )

    def _remove_notifier(self, line: CronLine) -> None:
        self.notifiers.append(line)
        del self._texts[line.number]
        # Under the notifier's label, Ansible would overwrite the next job.
        if labels_next_line(self._texts.get(line.number - 1, "")):
            del self._texts[line.number - 1]

    def _replace_job(self, unwrapped: Unwrapped) -> None:
        plain = unwrapped.line
        self.unwrapped.append(unwrapped)
        self._texts[plain.number] = plain.head + plain.command
        for option in unwrapped.dropped_options:
            self.dropped_options[option].append(plain.number)

    def _unwrap(self, line: CronLine) -> Unwrapped:
        """Take gorilla out of the line, and prefer the exact text from before its conversion."""
        cron = self._cron or Cron.DEBIAN
        unwrapped = unwrap_line(line, cron)
        if self._cron is None:
            _require_same_under_all_daemons(line, unwrapped.line)
        if not unwrapped.invocations:
            return unwrapped
        if original := recover_original(line, cron):
            return unwrapped._replace(line=original)
        return unwrapped

    def _check_remainder(self, line: CronLine) -> None:
        """Refuse a job or a notifier that is still there, and warn of any other use of Gorilla."""
        text = _read_without_comment(line, self._cron or Cron.DEBIAN)
        has_start = re.search(_JOB_PATTERN, text) or is_notifier(line._replace(command=text))
        if has_start and not is_marked_local(self.source, line):
            raise InexactError(
                "it seems to start a job or a notifier that can't be separated from the rest; to "
                f"keep the line as it is, put `{LOCAL_MARK}` above it"
            )
        if has_start or re.search(_GORILLA_PATTERN, text):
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


def _require_same_under_all_daemons(line: CronLine, plain: CronLine) -> None:
    for cron in Cron:
        if unwrap_line(line, cron).line != plain:
            raise InexactError("no cron daemon was found, and they differ in how they read it")


def _read_without_comment(line: CronLine, cron: Cron) -> str:
    """Return the text that the shell runs, or the whole command if the shell would refuse it."""
    text = line.shell_text(cron)
    try:
        return text[: parse_shell_line(text, {}).end]
    except ShellSyntaxError:
        return line.command


def _is_only_notifier(line: CronLine, cron: Cron | None) -> bool:
    """Return whether the line starts a notifier, and its other commands only serve that one.

    That is so in ``cd /srv && gorilla job notify | mail anna``, but not with ``; backup`` after it.
    """
    notifier = find_notifier(line, cron)
    if notifier is None:
        return False
    for command in notifier.before:
        if command.program not in SETUP_PROGRAMS and not is_test([command]):
            return False
    commands = parse_shell_line(line.shell_text(cron or Cron.DEBIAN), {}).commands
    operator = notifier.own.operator
    for command in commands[len(notifier.before) + 1 :]:
        depends_on_previous = operator in {*PIPES, "&&", "||"}
        if command.words and not depends_on_previous:
            return False
        operator = command.operator
    return True
