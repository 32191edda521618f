"""Writes the crontab that ``gorilla crontab install`` proposes, and prints nothing."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting.conversion import Conversion, Decisions, convert_crontab
from gorilla.cli.crontab.converting.machine_rules import find_shortest_interval_s
from gorilla.cli.crontab.converting.wrapping import NewJob
from gorilla.cli.crontab.findings import Finding, FindingKind
from gorilla.cli.crontab.installing.descriptions import add_description, read_comment
from gorilla.cli.crontab.installing.notifier import NotifierOptions
from gorilla.cli.crontab.options import PREFIX_DEFAULT, is_plain_prefix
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
        return cls(source, {number: number for number in range(1, len(source.lines) + 1)})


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
        lines = list(self.source.lines)
        lines[doubt.line - 1] = doubt.better
        self.source = _parse_lines(lines)

    def write(self) -> Draft:
        decisions = Decisions(writes_certain=True, choose_options=_choose_options, local=self.local)
        conversion = self._convert(self.source, decisions)
        crontab = _parse_lines(conversion.text.split("\n")[:-1])
        # The marks come last, so that accepting one doubt doesn't undo a certain better line.
        if accepted := [new.number for old, new in self._pair(crontab) if old in self.accepted]:
            marked = self._convert(crontab, Decisions(accepted=accepted))
            crontab = _parse_lines(marked.text.split("\n")[:-1])
        crontab = self._add_descriptions(crontab)
        lines = dict(self._pair(crontab))
        self._require_local(crontab, lines)
        unconverted = {number for number, line in lines.items() if _is_unconverted(crontab, line)}
        return Draft(
            self._add_notifier(crontab),
            self._trace_lines(crontab),
            [one for one in conversion.doubts if one.line not in self.accepted],
            conversion.settled,
            [
                one
                for one in conversion.notes
                if one.kind is not FindingKind.UNCONVERTED or one.line in unconverted
            ],
        )

    def propose_descriptions(self, draft: Draft) -> dict[int, str]:
        """Return the comment above each line that the draft converts, by the source's numbers."""
        proposals = {}
        # The notifier's new line is the last, and has no original.
        for original, line in zip(self._original.jobs, draft.crontab.jobs, strict=False):
            if not _is_unconverted(self._original, original):
                continue
            comment = read_comment(self._original, original)
            if comment and add_description(line, comment, self._cron):
                proposals[original.number] = comment
        return proposals

    def list_lost_lines(self, installed: Crontab, draft: Draft) -> list[str]:
        """Return the installed jobs and variables that the draft has in no form."""
        kept, names = {*self.source.lines, *draft.crontab.lines}, list_job_names(draft.crontab)
        converted = _parse_lines(self._convert(installed, Decisions()).text.split("\n")[:-1])
        for old, new in zip(installed.jobs, converted.jobs, strict=True):
            if names.intersection(_list_names(new)):
                kept.add(old.head + old.command)
        return [text for _, text in _list_effective_lines(installed) if text not in kept]

    def _convert(self, crontab: Crontab, decisions: Decisions) -> Conversion:
        return convert_crontab(
            crontab,
            prefix=self._prefix,
            crons=[self._cron] if self._cron else list(Cron),
            local=(),
            find_gorilla=find_gorilla_path,
            decisions=decisions,
        )

    def _pair(self, crontab: Crontab) -> Iterator[tuple[int, CronLine]]:
        """Yield the number of each job in the source, and its line in the converted crontab."""
        return zip((line.number for line in self.source.jobs), crontab.jobs, strict=True)

    def _trace_lines(self, crontab: Crontab) -> dict[int, int]:
        pairs = zip(_list_effective_lines(crontab), _list_effective_lines(self.source), strict=True)
        return {new: old for (new, _), (old, _) in pairs}

    def _require_local(self, crontab: Crontab, lines: Mapping[int, CronLine]) -> None:
        for number in sorted(self.local):
            if not is_marked_local(crontab, lines[number]):
                raise CommandError(
                    f"Line {number} can't be made local automatically. Remove gorilla from the "
                    f"line, and put `{LOCAL_MARK}` above it."
                )

    def _add_descriptions(self, crontab: Crontab) -> Crontab:
        texts = list(crontab.lines)
        for number, line in self._pair(crontab):
            description = self.descriptions.get(number)
            if description and (described := add_description(line, description, self._cron)):
                texts[line.number - 1] = described.head + described.command
        return _parse_lines(texts)

    def _add_notifier(self, crontab: Crontab) -> Crontab:
        is_wanted = self._notifier.destinations and crontab.jobs
        if not is_wanted or any(map(is_notifier, crontab.jobs)):
            return crontab
        line = self._notifier.write_line(crontab, self._prefix, self._cron)
        return _parse_lines([*crontab.lines, line])


def infer_prefix(crontab: Crontab) -> str:
    """Return the prefix that the converted jobs share, so that a new line joins them."""
    prefixes = {name[: name.rfind("/") + 1] for name in list_job_names(crontab)}
    prefix = prefixes.pop() if len(prefixes) == 1 else ""
    return prefix if is_plain_prefix(prefix) and prefix else PREFIX_DEFAULT


def list_job_names(crontab: Crontab) -> set[str]:
    """Return the names in the lines of ``gorilla cron``."""
    return {name for line in crontab.jobs for name in _list_names(line)}


def _choose_options(job: NewJob) -> list[str]:
    """Derive the options from the line alone, so that all machines write the same."""
    # A machine whose guard fails must not use up the only attempt.
    options = [] if job.has_line_guard else ["--attempts", "1"]
    # A dead machine's lease then ends before the start for the next due time gives up.
    if (interval_s := find_shortest_interval_s(job.line.schedule)) < LEASE_S_DEFAULT:
        options += ["--timeout", f"{interval_s // _MINUTE_S}m"]
    return options


def _list_names(line: CronLine) -> list[str]:
    return [
        one.name.text for one in find_invocations(line) if one.name and one.subcommand == "cron"
    ]


def _is_unconverted(crontab: Crontab, line: CronLine) -> bool:
    uses_gorilla = find_invocations(line) or may_use_gorilla(line) or is_notifier(line)
    return not (uses_gorilla or is_marked_local(crontab, line))


def _list_effective_lines(crontab: Crontab) -> list[tuple[int, str]]:
    return [one for one in enumerate(crontab.lines, start=1) if not is_comment_or_blank(one[1])]


def _parse_lines(lines: Sequence[str]) -> Crontab:
    try:
        return parse_crontab("".join(f"{x}\n" for x in lines).encode(errors="surrogateescape"))
    except ValueError as error:
        raise CommandError(f"The converted crontab {error}.") from error
