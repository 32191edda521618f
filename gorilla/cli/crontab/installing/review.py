"""Checks a draft, and has each of its doubtful lines decided before anything is installed."""

import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Final

import click

from gorilla.cli.crontab.checking.report import CheckReport
from gorilla.cli.crontab.converting.doubts import advise_once
from gorilla.cli.crontab.findings import Finding, FindingKind
from gorilla.cli.crontab.installing.draft import Draft, Drafter
from gorilla.cli.crontab.reading.invocations import may_use_gorilla
from gorilla.cli.crontab.reading.lines import Crontab
from gorilla.cli.crontab.reading.marks import ACCEPT_MARK, LOCAL_MARK
from gorilla.cli.crontab.reading.selection import find_selector, select_lines
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_quote

_ANSWERS: Final = {
    "w": "write the better line",
    "a": "accept the line as it is",
    "l": "run it on every machine (local)",
    "s": "stop",
}


@contextmanager
def review_drafts(
    drafter: Drafter,
    check: Callable[[Crontab], AbstractContextManager[CheckReport]],
    out: Output,
    *,
    accept: Collection[str],
    may_ask: bool,
) -> Iterator[tuple[Draft, CheckReport]]:
    """Provide the first draft without a problem or a doubt, with the report of its check.

    Raises:
        CommandError: A line has a problem, or a doubt was not decided.

    """
    selected = select_lines(drafter.source, accept)
    may_ask = may_ask and sys.stdin is not None and sys.stdin.isatty()
    with _settle_draft(drafter, check, out, selected, may_ask=may_ask) as (draft, report):
        if not (may_ask and _offer_descriptions(out, drafter, draft)):
            yield draft, report
            return
    with _settle_draft(drafter, check, out, selected, may_ask=may_ask) as described:
        yield described


@contextmanager
def _settle_draft(
    drafter: Drafter,
    check: Callable[[Crontab], AbstractContextManager[CheckReport]],
    out: Output,
    selected: set[int],
    *,
    may_ask: bool,
) -> Iterator[tuple[Draft, CheckReport]]:
    """``selected`` are the lines whose doubts ``--accept`` decides."""
    while True:  # each round needs a new decision
        draft = drafter.write()
        with check(draft.crontab) as report:
            doubts, problems = _group_doubts(draft, report), _list_problems(draft, report)
            if not (doubts or problems):
                yield draft, report
                return
        acceptable = {at for at, line in doubts.items() if all(x.can_be_accepted for x in line)}
        if accepted := (acceptable & selected) - drafter.accepted:
            drafter.accepted |= accepted
            continue
        # A decision may also solve a problem of its own line, but no answer should be in vain.
        troubled = {*doubts, *(draft.source_numbers.get(one.line) for one in problems)}
        if not (may_ask and troubled <= acceptable):
            raise _build_refusal(out, drafter.source, draft, doubts, problems)
        for line_doubts in doubts.values():
            _ask(out, drafter, line_doubts)


def describe_finding(draft: Draft, finding: Finding) -> str:
    """Describe a finding with the number that its line has in the user's own crontab."""
    number = draft.source_numbers.get(finding.line, 0)
    place = "the notifier's new line: " if finding.line and not number else ""
    return place + finding._replace(line=number).describe()


def _list_problems(draft: Draft, report: CheckReport) -> list[Finding]:
    """Another schedule is no problem here, because an edit is what the installation is for."""
    found = (one for one in report.findings if one.grade == "problem")
    problems = [one for one in found if one.kind is not FindingKind.OTHER_SCHEDULE]
    troubled = {one.line for one in problems}
    return sorted([*problems, *(x for x in _refuse_unconverted(draft) if x.line not in troubled)])


def _refuse_unconverted(draft: Draft) -> Iterator[Finding]:
    """A job must not run on every machine unless the user has said so."""
    reasons = {note.line: note.text for note in draft.notes if note.kind is FindingKind.UNCONVERTED}
    for line in draft.crontab.jobs:
        reason = reasons.get(draft.source_numbers.get(line.number, 0))
        if reason and line.schedule != "@reboot":
            text = (
                f"it can't be converted, so it would run on every machine: {reason}. If it belongs "
                f"to each machine, put `{LOCAL_MARK}` above it, or select it with --local TEXT"
            )
            yield Finding(line.number, "problem", text)


def _group_doubts(draft: Draft, report: CheckReport) -> dict[int, list[Finding]]:
    """Return the doubts of the conversion and of the check, by the source's lines."""
    checked = [one._replace(line=draft.source_numbers[one.line]) for one in report.doubts]
    unique = {(one.line, one.kind): one for one in (*checked, *draft.doubts)}
    groups: dict[int, list[Finding]] = {}
    for doubt in advise_once(unique.values()):
        groups.setdefault(doubt.line, []).append(doubt)
    return groups


def _show_doubts(out: Output, source: Crontab, doubts: Sequence[Finding]) -> None:
    number = doubts[0].line
    out.say(f"line {number} is doubtful: {source.lines[number - 1].expandtabs(1)}", "warn")
    for doubt in doubts:
        out.say(f"  Why: {doubt.full_text.expandtabs(1)}")


def _ask(out: Output, drafter: Drafter, doubts: Sequence[Finding]) -> None:
    _show_doubts(out, drafter.source, doubts)
    better = next((one for one in doubts if one.better), None)
    keys = [key for key in _ANSWERS if better or key != "w"]
    menu = "".join(f"  {key}: {_ANSWERS[key]}\n" for key in keys)
    answer = click.prompt(f"{menu}Your choice", type=click.Choice(keys), err=True)
    if answer == "w" and better:
        drafter.take_better_line(better)
    elif answer == "a":
        drafter.accepted.add(doubts[0].line)
    elif answer == "l":
        drafter.local.add(doubts[0].line)
    else:
        raise CommandError("Nothing was changed.", ExitCode.CONFLICT)


def _offer_descriptions(out: Output, drafter: Drafter, draft: Draft) -> bool:
    """Show the comments above the new jobs, and return whether the user takes them."""
    proposals = drafter.propose_descriptions(draft)
    if not proposals:
        return False
    out.say("These comments can describe their jobs in messages and on the web page:")
    for number, description in proposals.items():
        out.say(f"  line {number}: {description}")
    out.say("They would leave this machine, and everybody who may see a job could read them.")
    if not click.confirm("Use them as descriptions?", err=True):
        return False
    drafter.descriptions = proposals
    return True


def _build_refusal(
    out: Output,
    source: Crontab,
    draft: Draft,
    doubts: Mapping[int, Sequence[Finding]],
    problems: Sequence[Finding],
) -> CommandError:
    """Show each problem, and each doubt with the ways to decide it."""
    advised = {draft.source_numbers.get(problem.line, 0) for problem in problems}
    for line_doubts in doubts.values():
        _show_doubts(out, source, advise_once(line_doubts, advised))
        for advice in _advise(source, line_doubts):
            out.say(f"  {advice}")
    for problem in problems:
        out.say(describe_finding(draft, problem).expandtabs(1), "bad")
    tasks = [f"correct {format_count(len(problems), 'problem')}"] if problems else []
    tasks += [f"decide about {format_count(len(doubts), 'doubtful line')}"] if doubts else []
    return CommandError(
        f"Nothing was changed. First {' and '.join(tasks)}, then run the command again.",
        ExitCode.CONFLICT,
    )


def _advise(source: Crontab, doubts: Sequence[Finding]) -> Iterator[str]:
    line = next(one for one in source.jobs if one.number == doubts[0].line)
    selector = find_selector(source, line)
    # Above a converted line, the mark alone would be a contradiction.
    removal = "remove gorilla from it and " if may_use_gorilla(line) else ""
    ways = {"--local": f"run it on every machine, {removal}put `{LOCAL_MARK}` above it"}
    if all(one.can_be_accepted for one in doubts):
        ways = {"--accept": f"keep it as it is, put `{ACCEPT_MARK}` above it", **ways}
    for name, way in ways.items():
        yield f"To {way}, or add {name} {shell_quote(selector)}" if selector else f"To {way}."
