"""Finds what keeps a checked draft from being installed: problems, and undecided doubts."""

from typing import NamedTuple

from gorilla.cli.crontab.checking.report import CheckReport
from gorilla.cli.crontab.converting.doubts import advise_once
from gorilla.cli.crontab.findings import Finding, FindingKind
from gorilla.cli.crontab.installing.draft import Draft
from gorilla.cli.crontab.reading.marks import LOCAL_MARK


class Obstacles(NamedTuple):
    """What the user must correct or decide.

    Attributes:
        doubts: The doubts of each line, by its number in the source.
        problems: The problems, which have the draft's numbers.
        problem_lines: The source's numbers for those; 0 stands for any line that it lacks.

    """

    doubts: dict[int, list[Finding]]
    problems: list[Finding]
    problem_lines: set[int]

    @property
    def is_empty(self) -> bool:
        return not self.doubts and not self.problems

    @property
    def acceptable_lines(self) -> set[int]:
        """The doubtful lines for which the mark ``accept`` settles every doubt."""
        acceptable = set()
        for number, doubts in self.doubts.items():
            if all(doubt.can_be_accepted for doubt in doubts):
                acceptable.add(number)
        return acceptable

    @property
    def may_be_cleared_by_answers(self) -> bool:
        """Whether asking is worthwhile, because every obstacle is in a line that gets a question.

        An answer may also solve a problem of its own line, for example by making the line local.
        """
        return self.doubts.keys() | self.problem_lines <= self.acceptable_lines


def find_obstacles(draft: Draft, report: CheckReport) -> Obstacles:
    problems = _list_problems(draft, report)
    problem_lines = {draft.find_source_number(problem.line) for problem in problems}
    return Obstacles(_group_doubts(draft, report), problems, problem_lines)


def _list_problems(draft: Draft, report: CheckReport) -> list[Finding]:
    problems = [finding for finding in report.findings if _is_blocking_problem(finding)]
    reported_lines = {problem.line for problem in problems}
    # A job must not run on every machine unless the user has said so.
    reasons = draft.explain_unconverted_lines()
    for line in draft.crontab.jobs:
        if line.number in reported_lines or line.schedule == "@reboot":
            continue
        if reason := reasons.get(draft.find_source_number(line.number)):
            text = (
                f"it can't be converted, so it would run on every machine: {reason}. If it belongs "
                f"to each machine, put `{LOCAL_MARK}` above it, or select it with --local TEXT"
            )
            problems.append(Finding(line.number, "problem", text))
    return sorted(problems)


def _is_blocking_problem(finding: Finding) -> bool:
    """Another schedule is no problem here, because an edit is what the installation is for."""
    return finding.grade == "problem" and finding.kind is not FindingKind.OTHER_SCHEDULE


def _group_doubts(draft: Draft, report: CheckReport) -> dict[int, list[Finding]]:
    """Return the doubts of the check and of the conversion, by the source's lines."""
    unique: dict[tuple[int, str], Finding] = {}
    for doubt in report.doubts:
        number = draft.source_numbers[doubt.line]
        unique[number, doubt.kind] = doubt._replace(line=number)
    # If both have found a doubt, the conversion's counts: it has seen the user's original line.
    for doubt in draft.doubts:
        unique[doubt.line, doubt.kind] = doubt
    groups: dict[int, list[Finding]] = {}
    for doubt in advise_once(unique.values()):
        groups.setdefault(doubt.line, []).append(doubt)
    return groups
