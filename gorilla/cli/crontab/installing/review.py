"""Checks a draft, and has each of its doubtful lines decided before anything is installed."""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import Final, NoReturn

import click

from gorilla.cli.crontab.checking.report import CheckReport
from gorilla.cli.crontab.converting.doubts import advise_once
from gorilla.cli.crontab.findings import Finding
from gorilla.cli.crontab.installing.draft import Draft, Drafter
from gorilla.cli.crontab.installing.obstacles import Obstacles, find_obstacles
from gorilla.cli.crontab.reading.invocations import may_use_gorilla
from gorilla.cli.crontab.reading.lines import Crontab
from gorilla.cli.crontab.reading.marks import ACCEPT_MARK, LOCAL_MARK, is_marked_local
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


class Review:
    """Writes and checks one draft after another, until one has no problem and no doubt."""

    def __init__(
        self,
        drafter: Drafter,
        check: Callable[[Crontab], AbstractContextManager[CheckReport]],
        out: Output,
        *,
        accept: Collection[str],
        may_ask: bool,
    ) -> None:
        """``accept`` has the values of ``--accept``."""
        self._drafter = drafter
        self._check = check
        self._out = out
        self._lines_to_accept = select_lines(drafter.source, accept)
        self._may_ask = may_ask

    def run(self, cleanup: ExitStack) -> tuple[Draft, CheckReport]:
        """Return the final draft and the report of its check, whose clients ``cleanup`` closes.

        Raises:
            CommandError: A line has a problem, or a doubt was not decided.

        """
        draft, report = self._settle_draft(cleanup)
        if not self._may_ask:
            return draft, report
        proposals = self._drafter.propose_descriptions(draft)
        if proposals and self._confirm_descriptions(proposals):
            self._drafter.descriptions = proposals
            return self._settle_draft(cleanup)
        return draft, report

    def _settle_draft(self, cleanup: ExitStack) -> tuple[Draft, CheckReport]:
        while True:  # each round needs a new decision
            draft = self._drafter.write()
            with ExitStack() as clients:
                report = clients.enter_context(self._check(draft.crontab))
                obstacles = find_obstacles(draft, report)
                if obstacles.is_empty:
                    cleanup.enter_context(clients.pop_all())
                    return draft, report
            self._collect_decisions(draft, obstacles)

    def _collect_decisions(self, draft: Draft, obstacles: Obstacles) -> None:
        """Give the drafter new decisions, from ``--accept`` or from the user; or else refuse."""
        accepted_by_option = obstacles.acceptable_lines & self._lines_to_accept
        if accepted_by_option - self._drafter.accepted:
            self._drafter.accepted |= accepted_by_option
        elif self._may_ask and obstacles.may_be_cleared_by_answers:
            for number, doubts in obstacles.doubts.items():
                self._ask_about_line(number, doubts)
        else:
            self._refuse_draft(draft, obstacles)

    def _ask_about_line(self, number: int, doubts: Sequence[Finding]) -> None:
        self._show_doubts(number, doubts)
        advised = doubts[0]  # only the first has a remedy
        answers = dict(_ANSWERS)
        if not advised.better or self._makes_line_local(advised):
            del answers["w"]
        menu = "".join(f"  {key}: {meaning}\n" for key, meaning in answers.items())
        answer = click.prompt(f"{menu}Your choice", type=click.Choice(list(answers)), err=True)
        if answer == "w":
            self._drafter.take_better_line(advised)
        elif answer == "a":
            self._drafter.accepted.add(number)
        elif answer == "l":
            self._drafter.local.add(number)
        else:
            raise CommandError("Nothing was changed.", ExitCode.CONFLICT)

    def _makes_line_local(self, doubt: Finding) -> bool:
        """Return whether the better line has the same effect as the answer ``l``."""
        source = self._drafter.source
        line = next(line for line in source.jobs if line.number == doubt.line)
        return is_marked_local(source, line._replace(command=doubt.better))

    def _confirm_descriptions(self, proposals: dict[int, str]) -> bool:
        out = self._out
        out.say("These comments can describe their jobs in messages and on the web page:")
        for number, description in proposals.items():
            out.say(f"  line {number}: {description}")
        out.say("They would leave this machine, and everybody who may see a job could read them.")
        return click.confirm("Use them as descriptions?", err=True)

    def _refuse_draft(self, draft: Draft, obstacles: Obstacles) -> NoReturn:
        """Show each doubt with the ways to decide it, and each problem, and end the command."""
        for number, doubts in obstacles.doubts.items():
            self._show_doubts(number, advise_once(doubts, obstacles.problem_lines))
            can_accept = all(doubt.can_be_accepted for doubt in doubts)
            for way in _list_ways_to_decide(self._drafter.source, number, can_accept=can_accept):
                self._out.say(f"  {way}")
        for problem in obstacles.problems:
            self._out.say(draft.describe_finding(problem).expandtabs(1), "bad")
        tasks = []
        if obstacles.problems:
            tasks.append(f"correct {format_count(len(obstacles.problems), 'problem')}")
        if obstacles.doubts:
            tasks.append(f"decide about {format_count(len(obstacles.doubts), 'doubtful line')}")
        raise CommandError(
            f"Nothing was changed. First {' and '.join(tasks)}, then run the command again.",
            ExitCode.CONFLICT,
        )

    def _show_doubts(self, number: int, doubts: Sequence[Finding]) -> None:
        text = self._drafter.source.lines[number - 1]
        self._out.say(f"line {number} is doubtful: {text.expandtabs(1)}", "warn")
        for doubt in doubts:
            self._out.say(f"  Why: {doubt.full_text.expandtabs(1)}")


def _list_ways_to_decide(source: Crontab, number: int, *, can_accept: bool) -> Iterator[str]:
    line = next(line for line in source.jobs if line.number == number)
    selector = find_selector(source, line)
    if can_accept:
        yield _describe_way(f"keep it as it is, put `{ACCEPT_MARK}` above it", "--accept", selector)
    edit = f"put `{LOCAL_MARK}` above it"
    # Above a converted line, the mark alone would be a contradiction.
    if may_use_gorilla(line):
        edit = f"remove gorilla from it and {edit}"
    yield _describe_way(f"run it on every machine, {edit}", "--local", selector)


def _describe_way(way: str, option: str, selector: str) -> str:
    if not selector:
        return f"To {way}."
    return f"To {way}, or add {option} {shell_quote(selector)}"
