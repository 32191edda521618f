"""Reads a notifier's messages, and judges them by what really happened at the site.

A named cause is true, each real problem is told by the first delivery after its stated time, none
is told twice, and a recovery ends a problem that was told. No code of the product is used here.

The stated times are: five seconds after a failure; the grace for a miss; the next due time for an
overrun; half a lease after that for a hang, or after the death for a silent machine; 65 minutes or
ten due times for an unstable job that only fails; the grace of a lost machine's second due time.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from math import inf
from typing import Any

from tests.support.scheduled_year.facts import (
    EXIT_CODE,
    EXPIRED,
    STOPPED,
    SUCCEEDED,
    Due,
    Line,
    Run,
)
from tests.support.scheduled_year.oracle import ViolationError
from tests.support.scheduled_year.users import WEEK_S

SETTLE_S = 65 * 60
TAKEOVER_S = 5
_SLACK_S = 0.1
"""A node's stamp and the machine's own record of an event differ by a request's time."""

BROKEN, UNSTABLE, OVERRUN, HANGING, SILENT = (
    "broken",
    "unstable",
    "overrun",
    "hanging",
    "silentMachine",
)
_LESSER_CHANGES = {
    "that, the job (failed(?!, and)|missed|was stopped)": {BROKEN},
    "that, the job is unstable": {UNSTABLE},
    "that, the job hangs": {OVERRUN, HANGING},
    "that, the job has lost contact": {OVERRUN, SILENT},
    "that, the job is (too slow|still running)": {OVERRUN},
}
"""What a reader learns from the sentences that follow a job's main change."""

_NAMES = r"((?:web-\d+(?:, | and )?)+)"


class Reader:
    """``seen`` counts the events and the causes that were told, so that tests check coverage."""

    def __init__(self, lines: list[Line], lease_s: int) -> None:
        self.seen: Counter[str] = Counter()
        self._lines, self._lease_s = lines, lease_s
        self._now_s = self._before_s = 0.0
        self._known: defaultdict[Line, set[str]] = defaultdict(set)
        """The problems that the reader has heard of, and whose end it has not."""
        self._missing_s: dict[str, float] = {}
        """When the reader last heard that each machine is missing."""
        self._absent_s: dict[str, float] = {}
        """The first due time of that absence."""
        self._away: set[str] = set()
        self._ended: set[Line] = set()
        self._shared_s: dict[Line, float] = {}
        self._failures_s: defaultdict[Line, list[float]] = defaultdict(list)
        self._blamed: dict[Line, str | None] = {}
        self._mishaps: set[object] = set()
        self._text = ""

    def read(self, now_s: float, messages: Sequence[Any]) -> None:
        """Judge a look that has delivered all that it wanted to."""
        self._before_s, self._now_s = self._now_s, now_s
        changes = [change for message in messages for change in message.changes]
        self._text = " | ".join(f"{x.job} {x.kind} {x.cause}: {x.why}" for x in changes)
        troubled = {line.job for line in self._lines if self._known[line]}
        troubled |= {change.job for change in changes}
        self._read_machines(changes)
        for change in changes:
            self.seen[f"{change.kind}: {change.cause}"] += 1
            self._read_change(change)
        for line in self._lines:
            if line.ended_s < now_s - _SLACK_S:
                self._require(line in self._ended, "not told", line, "its end")
            elif line not in self._ended:
                self._check_line(line, has_heard=line.job in troubled)
        if any(message.ok for message in messages):
            real = [x for x in self._lines if x.ended_s == inf and self._find_problems(x)]
            self._require(not real, "false all-clear", None, real)

    def _require(self, holds: Any, broken: str, line: Line | None, detail: object = "") -> None:
        if holds:
            return
        dues = [
            (round(x.at_s - self._now_s), x.fate, sorted(x.starters), [r.end for r in x.runs])
            for x in (line.dues[-8:] if line else ())
        ]
        subject = f"{line.job}, known as {sorted(self._known[line])}" if line else "the site"
        since = f"{self._now_s - self._before_s:.0f} s since the last look"
        raise ViolationError(f"{broken}: {detail}: {subject}; {since}; told [{self._text}]; {dues}")

    # What is told must be true, and new

    def _read_change(self, change: Any) -> None:
        own = [one for one in self._lines if one.job == change.job]
        line = next((one for one in own if one.expression == change.schedule), own[0])
        if change.kind in {"failed", "missed", "overrun", "repaired", "skipped"}:
            self._require(self._is_true(line, change), "false cause", line, change.cause)
        if change.kind in {"failed", "missed", "overrun"}:
            self._read_problem(line, change)
        elif change.kind == "recovered" and not re.match(f"{_NAMES} started", change.why):
            self._require(self._known[line], "recovery without a problem", line)
            self._require(not self._find_problems(line), "false all-clear", line)
            self._known[line].clear()
        elif change.kind in {"repaired", "skipped"}:
            mishap = (line, change.due_at, change.machine)
            is_new = BROKEN not in self._known[line] and mishap not in self._mishaps
            self._require(is_new, "told twice", line)
            self._mishaps.add(mishap)
        self._read_sentences(own, line, change)

    def _read_sentences(self, own: list[Line], line: Line, change: Any) -> None:
        """Read what only the text says; a job has one change in a look."""
        for pattern, problems in _LESSER_CHANGES.items():
            if re.search(pattern, change.why):
                self._known[line] |= problems
        ended_lines = [x for x in own if f"starts the schedule '{x.expression}'" in change.why]
        if "It now runs" in change.why:
            self._require(any(x.machines for x in own), "false cause", line, "its move")
            left = [x for x in own if not x.machines and x not in (*self._ended, *ended_lines)]
            ended_lines += [line] if change.cause == "moved" else left
        for ended in ended_lines:
            self._require(not ended.machines, "false cause", ended, "its end")
            self._require(ended not in self._ended, "told twice", ended, "its end")
            self._ended.add(ended)
            self._known[ended].clear()
        if sharing := re.search(r"users bob and root on (web-\d+)", change.why):
            since = [x for x in line.dues if x.at_s > self._shared_s.get(line, 0)]
            is_new = line not in self._shared_s or not all(x.second_user_on for x in since)
            self._require(is_new, "told twice", line, "two users")
            recent = (x for x in line.dues if x.at_s > self._before_s - 2 * line.period_s)
            is_true = any(x.second_user_on == sharing[1] for x in recent)
            self._require(is_true, "false cause", line, "two users")
            self._shared_s[line] = self._now_s

    def _read_problem(self, line: Line, change: Any) -> None:
        known, cause = self._known[line], change.cause
        if change.kind == "overrun":
            told = {OVERRUN} | ({cause} & {HANGING, SILENT})
        else:
            told = {UNSTABLE if cause == UNSTABLE else BROKEN} | ({cause} & {EXPIRED})
        if self._blamed.get(line, change.machine) != change.machine and change.machine:
            known -= {HANGING, SILENT, EXPIRED}
        self._blamed[line] = change.machine
        if "Another problem remains" in change.why:
            self._require(known, "recovery without a problem", line)
            known.clear()
        has_succeeded = any(
            x.end == SUCCEEDED and x.ended_s > self._before_s for x in line.list_runs()
        )
        # A second user's retry is no takeover, so a standby's failure after it is told again.
        is_further = (has_succeeded or line.dues[-1].second_user_on) and cause != UNSTABLE
        self._require(is_further or not told <= known, "told twice", line, cause)
        if cause == EXIT_CODE:
            recent = [x for x in self._failures_s[line] if x > self._now_s - SETTLE_S]
            self._require(len(recent) < 2, "noise", line, "a third failure within an hour")
            self._failures_s[line] = [*recent, self._now_s]
        if cause == UNSTABLE:
            known.discard(BROKEN)
        known |= told

    def _is_true(self, line: Line, change: Any) -> bool:
        due = next((x for x in line.dues if x.at_s == change.due_at.timestamp()), None)
        if due is None:
            return False
        if change.kind in {"missed", "skipped"}:
            return not due.has_succeeded and _is_cause_of_miss(line, due, change.cause)
        runs = [run for run in due.runs if run.machine == change.machine]
        return any(self._is_cause_of_run(line, run, change.cause) for run in runs)

    def _is_cause_of_run(self, line: Line, run: Run, cause: str) -> bool:
        now_s = self._now_s
        is_late = line.has_overrun(run, now_s + _SLACK_S)
        holds_lock = is_late and run.ended_s > now_s - _SLACK_S
        return {
            "unfinished": holds_lock,
            # Until an extension is overdue, nobody can know of a death.
            HANGING: holds_lock and now_s < run.died_s + self._lease_s / 2,
            SILENT: holds_lock and run.died_s < now_s,
            "slow": is_late and run.end == SUCCEEDED,
            UNSTABLE: run.end != SUCCEEDED and _has_relapsed(line, run.ended_s),
        }.get(cause, run.end == cause)

    def _read_machines(self, changes: Sequence[Any]) -> None:
        missing, back = (
            [(x, name) for x in changes for name in _find_names(f"{_NAMES} {words}", x.why)]
            for words in ("ha(?:s|ve) not started the job", "started the job again")
        )
        for machine in {name for _, name in back}:
            has_started = _find_last_start_s(self._lines, machine) > self._absent_s.get(machine, 0)
            self._require(machine in self._away, "recovery without a problem", None, machine)
            self._require(has_started, "false all-clear", None, machine)
            self._away.remove(machine)
        earlier_s = self._absent_s.copy()
        for change, machine in missing:
            line = next(x for x in self._lines if x.job == change.job)
            self._require(self._list_skipped(line, machine), "false cause", line, machine)
            is_news = _find_last_start_s(self._lines, machine) > earlier_s.get(machine, 0)
            self._require(is_news, "told twice", line, f"{machine} is missing")
            absent_s = line.due_after(_find_last_start_s([line], machine))
            self._absent_s[machine] = max(absent_s, self._absent_s.get(machine, 0))
            self._missing_s[machine] = self._now_s
            self._away.add(machine)

    def _list_skipped(self, line: Line, machine: str) -> list[Due]:
        """Return the latest due times that others ran, although the machine has not left."""
        if line.left_s.get(machine, inf) < self._now_s - _SLACK_S:
            return []
        skipped = []
        for due in reversed(line.dues):
            if machine in due.starters and due.at_s < self._now_s - 2:
                return skipped[::-1]
            skipped += [due] * (machine not in due.starters and _has_counted_run(line, due))
        return []

    # What is real must have been told

    def _check_line(self, line: Line, *, has_heard: bool) -> None:
        known, real = self._known[line], self._find_problems(line)
        self.seen["looks at two problems of one job"] += bool(real and self._find_missing(line))
        for any_of in real:
            self._require(known & any_of, "not told", line, sorted(any_of))
        self._require(has_heard or not self._has_mishap(line), "not told", line, "a past problem")
        for machine, skipped_s in self._find_missing(line).items():
            is_told = self._missing_s.get(machine, 0) > skipped_s - line.period_s
            self._require(is_told, "not told", line, f"{machine} is missing")
        self._require(not (known and self._has_settled(line)), "not told", line, "the recovery")
        self._check_sharing(line)

    def _check_sharing(self, line: Line) -> None:
        sharing = [x for x in line.dues[-3:] if x.second_user_on and x.at_s < self._now_s - 3]
        if line.dues[-1:] == sharing[-1:] != []:
            self._require(line in self._shared_s, "not told", line, "two users")
        elif not sharing and not line.second_user_on:
            self._shared_s.pop(line, None)

    def _has_settled(self, line: Line) -> bool:
        """Return whether all due times have succeeded in time, for long enough to be stable."""
        recent = [x for x in line.dues[-40:] if x.at_s > self._now_s - SETTLE_S - line.period_s]
        runs = [run for due in recent for run in due.runs]
        is_over = all(x.ended_s < self._now_s - _SLACK_S for x in runs)
        is_quick = not any(line.has_overrun(x, self._now_s) for x in runs)
        return is_over and is_quick and all(due.has_succeeded for due in recent)

    def _find_problems(self, line: Line) -> list[set[str]]:
        """Return the problems whose stated time has passed, each as the names that may tell it."""
        now_s, runs = self._now_s - _SLACK_S, line.list_runs()
        if runs and runs[-1].ended_s > now_s:
            return list(self._list_overruns(line, runs[-1]))
        due = next((x for x in line.dues[:-3:-1] if self._is_decided(line, x)), None)
        if due is None or due.has_succeeded or line.dues[-1].has_succeeded or line.is_replaced:
            return []
        if runs and line.has_overrun(runs[-1], now_s) and due.at_s < runs[-1].ended_s:
            return [{EXPIRED} if runs[-1].end == EXPIRED else {OVERRUN, BROKEN}]
        # An unstable job may fail in silence, but neither for long nor by not running at all.
        last_s = max((x.ended_s for x in runs if x.end == SUCCEEDED), default=0)
        failed = [x for x in line.dues[-40:] if x.runs and x.at_s > last_s]
        is_steady = len(failed) > 10 or (failed and now_s > failed[0].runs[-1].ended_s + SETTLE_S)
        return [{BROKEN} if is_steady or not due.runs else {BROKEN, UNSTABLE}]

    def _is_decided(self, line: Line, due: Due) -> bool:
        now_s = self._now_s - _SLACK_S
        if _has_counted_run(line, due):
            return due.runs[-1].ended_s + TAKEOVER_S < now_s
        return due.at_s + line.grace_s < now_s

    def _list_overruns(self, line: Line, run: Run) -> Iterator[set[str]]:
        now_s, next_s = self._now_s - _SLACK_S, line.due_after(run.began_s)
        if now_s < next_s or run.ended_s < inf:
            return
        yield {OVERRUN, BROKEN}
        if now_s > run.died_s + self._lease_s / 2:
            yield {SILENT}
        elif run.died_s == inf and now_s > next_s + self._lease_s / 2:
            yield {HANGING}

    def _has_mishap(self, line: Line) -> bool:
        """Return whether a success since the last look has followed a due time without one."""
        return any(
            not earlier.has_succeeded
            and later.has_succeeded
            and earlier.at_s < line.edited_s  # a replaced line that comes back begins anew
            and self._before_s + _SLACK_S < later.runs[-1].ended_s < self._now_s - _SLACK_S
            and not any(line.has_overrun(x, inf) for x in line.list_runs()[-9:])
            for earlier, later in pairwise(line.dues[-40:])
        )

    def _find_missing(self, line: Line) -> dict[str, float]:
        """Return the machines that must count as lost, each with its first skipped due time."""
        missing = {}
        for machine in {name for due in line.dues[-20:] for name in due.starters}:
            skipped = self._list_skipped(line, machine)
            if len(skipped) < 2 or self._now_s < skipped[1].at_s + line.grace_s + _SLACK_S:
                continue
            *earlier, last = (x for x in line.dues if machine in x.starters)
            usual = {name for x in line.dues if x.at_s < last.at_s for name in x.starters}
            is_replaced = any(x.starters - usual for x in line.dues if x.at_s >= last.at_s)
            times_s = {x.at_s for x in (*earlier, last)}
            was_regular = any({x + line.period_s, x - line.period_s} <= times_s for x in times_s)
            is_back = _find_last_start_s(self._lines, machine) > skipped[-1].at_s
            if was_regular and not (is_back or is_replaced) and self._now_s < last.at_s + WEEK_S:
                missing[machine] = last.at_s + line.period_s
        return missing


def _find_names(pattern: str, text: str) -> list[str]:
    return re.findall(r"web-\d+", " ".join(re.findall(pattern, text)))


def _find_last_start_s(lines: list[Line], machine: str) -> float:
    return max(
        (x.at_s + 2 for line in lines for x in line.dues if machine in x.starters), default=0
    )


def _has_counted_run(line: Line, due: Due) -> bool:
    """A stopped run counts as no run while attempts are left."""
    return any(run.end != STOPPED or line.attempts for run in due.runs)


def _is_cause_of_miss(line: Line, due: Due, cause: str) -> bool:
    since = [x for x in line.dues if x.at_s >= due.at_s]
    return {
        "notStarted": not due.starters,
        "scheduleChanged": not due.starters and line.edited_s < inf,
        "blocked": any(x.starters and x.fate == "is blocked" for x in since),
        STOPPED: any(run.end == STOPPED for x in since for run in x.runs),
        "skipped": not due.runs,
    }[cause]


def _has_relapsed(line: Line, failed_s: float) -> bool:
    """Return whether failures up to this one began soon after other failures and a success."""
    dues = [x for x in line.dues if x.runs and x.runs[0].ended_s <= failed_s]
    streaks = [list(same) for _, same in groupby(dues, lambda x: x.has_succeeded)]
    if len(streaks) < 3:
        return False
    return streaks[-1][0].runs[0].ended_s - streaks[-3][-1].runs[-1].ended_s < SETTLE_S + 100
