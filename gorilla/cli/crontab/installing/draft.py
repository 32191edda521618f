"""Writes the crontab that ``gorilla crontab install`` proposes, and prints nothing.

The *source* is the crontab that the user knows, and the *draft* is its converted form. Marks move
the draft's lines down, so messages use the source's numbers.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting.conversion import Conversion, Decisions, convert_crontab
from gorilla.cli.crontab.converting.machine_rules import find_shortest_interval_s
from gorilla.cli.crontab.converting.wrapping import NewJob
from gorilla.cli.crontab.findings import Finding, FindingKind
from gorilla.cli.crontab.installing.descriptions import add_description, read_comment
from gorilla.cli.crontab.installing.notifier import NotifierOptions
from gorilla.cli.crontab.installing.prefixes import list_job_names
from gorilla.cli.crontab.reading.invocations import find_invocations, is_notifier, may_use_gorilla
from gorilla.cli.crontab.reading.lines import (
    Cron,
    CronLine,
    Crontab,
    is_comment_or_blank,
    parse_crontab,
)
from gorilla.cli.crontab.reading.marks import LOCAL_MARK, is_marked_local
from gorilla.cli.crontab.reading.programs import find_gorilla_path
from gorilla.cli.crontab.starting.cron import LEASE_S_DEFAULT
from gorilla.cli.failures import CommandError

_MINUTE_S: Final = 60


class Draft(NamedTuple):
    """A proposed crontab. Its doubts and notes have the numbers of the source's lines.

    Attributes:
        source_numbers: The number in the source of each of the draft's lines that it has too.
        settled: The doubts whose certain better lines were written.

    """

    crontab: Crontab
    source_numbers: Mapping[int, int]
    doubts: Sequence[Finding] = ()
    settled: Sequence[Finding] = ()
    notes: Sequence[Finding] = ()

    @classmethod
    def copy(cls, source: Crontab) -> "Draft":
        """Return a draft that changes nothing."""
        return cls(source, {number: number for number in range(1, len(source.lines) + 1)})

    def find_source_number(self, draft_number: int) -> int:
        """Return 0 for a line that only the draft has, and for the whole crontab."""
        return self.source_numbers.get(draft_number, 0)

    def explain_unconverted_lines(self) -> dict[int, str]:
        """Return why each line that could not be converted was left, by the source's numbers."""
        reasons = {}
        for note in self.notes:
            if note.kind is FindingKind.UNCONVERTED:
                reasons[note.line] = note.text
        return reasons

    def describe_finding(self, finding: Finding) -> str:
        """Describe a finding of the draft's check with the number that the user knows."""
        source_number = self.find_source_number(finding.line)
        description = finding._replace(line=source_number).describe()
        if finding.line and not source_number:
            return f"the notifier's new line: {description}"
        return description


class Drafter:
    """Converts a crontab anew after each of the user's decisions.

    Attributes:
        source: The crontab, with the better lines that the user has taken.
        local: The numbers of the source's lines that belong to each machine.
        accepted: The numbers of those whose doubts the user has accepted.
        descriptions: The descriptions that the user has agreed to, by the same numbers.

    """

    def __init__(
        self, source: Crontab, prefix: str, cron: Cron | None, notifier: NotifierOptions
    ) -> None:
        self.source = source
        self.local: set[int] = set()
        self.accepted: set[int] = set()
        self.descriptions: Mapping[int, str] = {}
        self._original = source
        self._prefix = prefix
        self._cron = cron
        self._notifier = notifier

    def take_better_line(self, doubt: Finding) -> None:
        texts = list(self.source.lines)
        texts[doubt.line - 1] = doubt.better
        self.source = _parse_lines(texts)

    def write(self) -> Draft:
        decisions = Decisions(writes_certain=True, choose_options=_choose_options, local=self.local)
        conversion = self._convert(self.source, decisions)
        crontab = _parse_text(conversion.text)
        # In a second conversion, so that accepting one doubt doesn't undo a certain better line.
        crontab = self._mark_accepted_lines(crontab)
        crontab = self._add_descriptions(crontab)
        self._require_local_marks(crontab)
        return Draft(
            crontab=self._add_notifier(crontab),
            source_numbers=self._trace_source_numbers(crontab),
            doubts=[doubt for doubt in conversion.doubts if doubt.line not in self.accepted],
            settled=conversion.settled,
            notes=self._select_notes(conversion.notes, crontab),
        )

    def propose_descriptions(self, draft: Draft) -> dict[int, str]:
        """Return the comment above each line that the draft converts, by the source's numbers."""
        proposals = {}
        # The notifier's new line is the last, and has no original.
        for original, line in zip(self._original.jobs, draft.crontab.jobs, strict=False):
            if not _needs_conversion(self._original, original):
                continue
            comment = read_comment(self._original, original)
            if comment and add_description(line, comment, self._cron):
                proposals[original.number] = comment
        return proposals

    def list_lost_lines(self, installed: Crontab, draft: Draft) -> list[str]:
        """Return the installed jobs and variables that the draft has in no form."""
        kept = {*self.source.lines, *draft.crontab.lines}
        drafted_names = list_job_names(draft.crontab.jobs)
        # An installed `backup` is kept by a draft with `gorilla cron cron/backup-1f2e3d -c backup`.
        converted = _parse_text(self._convert(installed, Decisions()).text)
        for line, converted_line in zip(installed.jobs, converted.jobs, strict=True):
            if drafted_names & list_job_names([converted_line]):
                kept.add(line.head + line.command)
        return [text for text in _list_effective_lines(installed).values() if text not in kept]

    def _convert(self, crontab: Crontab, decisions: Decisions) -> Conversion:
        return convert_crontab(
            crontab,
            prefix=self._prefix,
            crons=[self._cron] if self._cron else list(Cron),
            local=(),
            find_gorilla=find_gorilla_path,
            decisions=decisions,
        )

    def _index_jobs_by_source_number(self, crontab: Crontab) -> dict[int, CronLine]:
        """A conversion adds only comments, so both crontabs have their jobs in the same order."""
        source_numbers = [line.number for line in self.source.jobs]
        return dict(zip(source_numbers, crontab.jobs, strict=True))

    def _trace_source_numbers(self, crontab: Crontab) -> dict[int, int]:
        draft_numbers = _list_effective_lines(crontab).keys()
        source_numbers = _list_effective_lines(self.source).keys()
        return dict(zip(draft_numbers, source_numbers, strict=True))

    def _mark_accepted_lines(self, crontab: Crontab) -> Crontab:
        if not self.accepted:
            return crontab
        jobs = self._index_jobs_by_source_number(crontab)
        draft_numbers = {jobs[number].number for number in self.accepted}
        return _parse_text(self._convert(crontab, Decisions(accepted=draft_numbers)).text)

    def _add_descriptions(self, crontab: Crontab) -> Crontab:
        texts = list(crontab.lines)
        jobs = self._index_jobs_by_source_number(crontab)
        for number, description in self.descriptions.items():
            if described := add_description(jobs[number], description, self._cron):
                texts[described.number - 1] = described.head + described.command
        return _parse_lines(texts)

    def _require_local_marks(self, crontab: Crontab) -> None:
        jobs = self._index_jobs_by_source_number(crontab)
        for number in sorted(self.local):
            if not is_marked_local(crontab, jobs[number]):
                raise CommandError(
                    f"Line {number} can't be made local automatically. Remove gorilla from the "
                    f"line, and put `{LOCAL_MARK}` above it."
                )

    def _add_notifier(self, crontab: Crontab) -> Crontab:
        if not self._notifier.has_destination or not crontab.jobs:
            return crontab
        if any(is_notifier(line) for line in crontab.jobs):
            return crontab
        line = self._notifier.write_line(crontab, self._prefix, self._cron)
        return _parse_lines([*crontab.lines, line])

    def _select_notes(self, notes: Iterable[Finding], crontab: Crontab) -> list[Finding]:
        """Drop the notes on lines that need no conversion, such as those that use gorilla."""
        unconverted = set()
        for number, line in self._index_jobs_by_source_number(crontab).items():
            if _needs_conversion(crontab, line):
                unconverted.add(number)
        selected = []
        for note in notes:
            if note.kind is FindingKind.UNCONVERTED and note.line not in unconverted:
                continue
            selected.append(note)
        return selected


def _choose_options(job: NewJob) -> list[str]:
    """Derive the options from the line alone, so that all machines write the same."""
    options = []
    # With `is-primary && backup`, a machine that is not the primary must not use the only attempt.
    if not job.has_line_guard:
        options += ["--attempts", "1"]
    # With */2, a dead machine's lease then ends before the start two minutes later gives up.
    interval_s = find_shortest_interval_s(job.line.schedule)
    if interval_s < LEASE_S_DEFAULT:
        options += ["--timeout", f"{interval_s // _MINUTE_S}m"]
    return options


def _needs_conversion(crontab: Crontab, line: CronLine) -> bool:
    """Return whether the line would run on every machine, although no mark says that it should."""
    uses_gorilla = find_invocations(line) or may_use_gorilla(line) or is_notifier(line)
    return not uses_gorilla and not is_marked_local(crontab, line)


def _list_effective_lines(crontab: Crontab) -> dict[int, str]:
    """Return the text of each line that is not blank or a comment, by its number."""
    numbered = enumerate(crontab.lines, start=1)
    return {number: text for number, text in numbered if not is_comment_or_blank(text)}


def _parse_lines(texts: Iterable[str]) -> Crontab:
    return _parse_text("".join(f"{text}\n" for text in texts))


def _parse_text(text: str) -> Crontab:
    try:
        return parse_crontab(text.encode(errors="surrogateescape"))
    except ValueError as error:
        raise CommandError(f"The converted crontab {error}.") from error
