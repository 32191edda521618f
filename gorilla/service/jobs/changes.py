"""Finds what has changed in a job between two points in time.

The table stores no states, so both are reconstructed (docs/adr/0034-notifications.md).
"""

from collections.abc import Hashable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.domain.limits import PAUSES_PER_LOCK_MAX
from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, Schedule
from gorilla.service.jobs.causes import Cause, find_failure_cause
from gorilla.service.jobs.extensions import Extensions
from gorilla.service.jobs.instability import (
    RELAPSE_MS_MAX,
    may_be_unstable,
    may_have_dropped_relapse,
)
from gorilla.service.jobs.moves import list_moves
from gorilla.service.jobs.past import START_LAG_MS_MAX, compute_past_status, is_older_than_retained
from gorilla.service.jobs.problems import Finding, Kind, list_findings, name_broken_topic
from gorilla.service.jobs.records import (
    MissedRun,
    began_ms,
    belongs_to_schedule,
    list_ended_runs,
    list_failures,
    parse_expression_of,
)
from gorilla.service.jobs.rules import find_excused_times
from gorilla.service.jobs.states import JobStatus, ScheduleStatus
from gorilla.service.jobs.takeovers import hide_open_failure, may_have_been_open

_ENDS_WITHOUT_SUCCESS: Final = frozenset({Kind.OFF_SCHEDULE, Cause.UNSTABLE})
"""The problems that time ends. Any other is over only with a success."""


class Period(msgspec.Struct, frozen=True):
    """The time after ``since_ms``, up to and including ``until_ms``."""

    since_ms: int | None
    """None if nothing has been reported yet, so that all problems are new."""
    until_ms: int

    def includes(self, wall_ms: int) -> bool:
        return self.since_ms is not None and self.since_ms < wall_ms <= self.until_ms


def may_have_changed(present: JobStatus, period: Period) -> bool:
    """Return false if ``present`` shows, without calendar work, that there is no change."""
    runs = present.runs
    if period.since_ms is not None:
        # The margin also covers the difference between the leader's clock and this node's estimate.
        settled_ms = period.since_ms - 2 * START_LAG_MS_MAX
    elif present.is_problem or present.has_warning:
        return True
    else:
        settled_ms = period.until_ms
    # These two change with time alone, which the validity of a status doesn't show.
    if (present.is_overrun and present.is_running) or may_be_unstable(runs, settled_ms):
        return True
    latest = (*runs.done[-1:], *runs.undone[-1:], runs.last)
    return present.since_wall_ms > settled_ms or any(x and x.wall_ms > settled_ms for x in latest)


class Comparison:
    """A job's findings at both ends of a period.

    Attributes:
        after: The job's status at the period's end.
        earlier_absences: The machines that were missing at the period's start.

    """

    def __init__(
        self,
        present: JobStatus,
        extensions: Extensions | None,
        period: Period,
        now_ms: int,
        successes_max: int,
    ) -> None:
        self._present, self._period, self._now_ms = present, period, now_ms
        self._successes_max = successes_max
        since_ms, until_ms = period.since_ms, period.until_ms
        after = compute_past_status(present, until_ms, now_ms)
        self.after = hide_open_failure(after, until_ms, now_ms)
        self._new = list_findings(self.after, extensions, until_ms)
        self._successes = [run for run in after.runs.done if period.includes(run.wall_ms)]
        self._before: JobStatus | None = None
        self._old: list[Finding] = []
        self._reported_ms = since_ms or 0
        """The failures up to this time have been reported."""
        if since_ms is not None and not is_older_than_retained(
            present.runs, since_ms, successes_max
        ):
            past = compute_past_status(present, since_ms, now_ms)
            self._before = hide_open_failure(past, since_ms, now_ms)
            self._old = list_findings(self._before, extensions, since_ms)
            if self._before is not past and past.runs.last:
                self._reported_ms = past.runs.last.wall_ms - 1
        self.earlier_absences = self._before.absences if self._before else ()

    def list_changes(self) -> list[Finding]:
        """Return all that a reader has yet to hear about the job, the most important first."""
        news = list(self._list_news())
        problems = [one for one in news if one.is_problem] or self._list_improvement()
        return [
            *problems,
            *self._list_ended_schedules(),
            *(one for one in news if not one.is_problem),
            *self._list_skip(),
            *self._list_repair(),
            *self._list_return(),
        ]

    # Problems and warnings that have begun

    def _list_news(self) -> Iterator[Finding]:
        known = self._collect_known_topics()
        for one in self._new:
            if not one.topics <= known:
                unknown = tuple(x for x in one.absences if (one.kind, x.machine) not in known)
                yield self._follow_instability(replace(one, absences=unknown))
                known |= one.topics

    def _collect_known_topics(self) -> set[Hashable]:
        """Return the topics of the earlier findings, except those that may never have been told."""
        before, since_ms = self._before, self._period.since_ms or 0
        if before is None or not self._new:
            return set()
        certain = (x for x in self._old if not _is_miss_in_doubt(x, self._present, since_ms))
        known = {topic for one in certain for topic in one.topics}
        if before.runs.last and may_have_been_open(before, self.after, self._now_ms):
            known.discard(name_broken_topic(parse_expression_of(before.runs.last)))
        for one in before.live_schedules:
            if may_have_dropped_relapse(before.runs, one, since_ms):
                known.discard(name_broken_topic(one.schedule.expression))
        return known

    def _follow_instability(self, new: Finding) -> Finding:
        """Say how an unstable job has settled: it has stopped running, or it fails steadily."""
        own = tuple(x for x in self._old if x.expression == new.expression)
        unstable = tuple(x for x in own if x.cause is Cause.UNSTABLE)
        is_plain_failure = new.kind is Kind.FAILED and new.cause is not Cause.UNSTABLE
        if not (unstable and is_plain_failure and name_broken_topic(new.expression) in new.topics):
            return new
        misses = (x for x in self._new if x.kind is Kind.MISSED and x.expression == new.expression)
        has_succeeded = any(parse_expression_of(x) == new.expression for x in self._successes)
        return next(misses, new if has_succeeded else replace(new, ended=unstable))

    # Problems and warnings that have ended

    def _list_improvement(self) -> list[Finding]:
        """Return the recovery, or the remaining problem if a worse one has ended."""
        gone = {one.expression for one in self.after.runs.ended}
        old = [one for one in self._old if one.is_problem and one.expression not in gone]
        remaining = [one for one in self._new if one.is_problem]
        ended = tuple(x for x in old if not any(_is_same_problem(x, one) for one in remaining))
        if not ended or ended[0] is not old[0]:
            return []
        if not (self._successes or {ended[0].kind, ended[0].cause} & _ENDS_WITHOUT_SUCCESS):
            return []
        lost = self._find_lost_run(ended)
        if remaining:
            return [replace(remaining[0], ended=ended, lost_run=lost)]
        cause = find_failure_cause(lost) if lost else None
        run = self._successes[-1] if self._successes else None
        return [Finding(Kind.RECOVERED, cause, ended[0].schedule, run, ended=ended, lost_run=lost)]

    def _find_lost_run(self, ended: tuple[Finding, ...]) -> JobRun | None:
        """Return the run that overran at the start of the period, if it has lost its lease."""
        active = self._before and self._before.active
        if not (active and any(one.kind is Kind.OVERRUN for one in ended)):
            return None
        lost = (run for run in self.after.runs.undone if run.end is RunEndStatus.LOST)
        return next((run for run in lost if run.fencing_token == active.fencing_token), None)

    def _list_ended_schedules(self) -> Iterator[Finding]:
        runs = self.after.runs
        for schedule in runs.ended:
            ended_ms = schedule.ended_wall_ms
            # Such a failure is no lasting problem, so this is the only word of it.
            late = (x for x in list_failures(runs) if x.wall_ms >= ended_ms)
            own = [x for x in late if belongs_to_schedule(schedule, x)]
            if ended_ms and own and self._period.includes(own[-1].wall_ms):
                yield Finding(Kind.FAILED, find_failure_cause(own[-1]), None, own[-1])
            if self._period.includes(ended_ms):
                last = compute_past_status(self._present, ended_ms - 1, self._now_ms)
                for one in (x for x in last.schedules if x.schedule.ended_wall_ms == ended_ms):
                    if one.schedule.expression == schedule.expression:
                        yield self._describe_end(schedule, one)

    def _describe_end(self, ended: Schedule, last: ScheduleStatus) -> Finding:
        moves = tuple(list_moves(ended, [x.as_live() for x in self.after.live_schedules]))
        cause = Cause.MOVED if moves else None
        return Finding(Kind.SCHEDULE_ENDED, cause, last, last.failure, moves=moves)

    def _list_return(self) -> Iterator[Finding]:
        """Yield the machines whose warning a start has ended, and not its age or a departure."""
        if not self.earlier_absences or any(one.is_problem for one in self._new):
            return
        starters = (x for one in self.after.runs.schedules for x in one.starters)
        back = {one.machine for one in starters if self._period.includes(one.returned_wall_ms)}
        back -= {one.machine for one in self.after.absences}
        absences = tuple(x for x in self.earlier_absences if x.machine in back)
        if absences:
            yield Finding(Kind.RECOVERED, absences=absences)

    # Problems that began and ended within the period

    def _list_repair(self) -> Iterator[Finding]:
        """Yield the latest failure that a success has followed, unless it is routine.

        It is routine if another attempt has done its work, and its machine was reported before.
        """
        if not self._successes:
            return
        told = {x.expression for x in (*self._old, *self._new) if x.is_broken}
        active = self._before and self._before.is_overrun and self._before.active
        failures = list_failures(self.after.runs)
        done = {run.label for run in self.after.runs.done}
        for run in reversed(failures):
            is_told = parse_expression_of(run) in told or (
                active
                and run.end is RunEndStatus.LOST
                and run.fencing_token == active.fencing_token
            )
            is_repaired = run.fencing_token < self._successes[-1].fencing_token
            is_new = run.wall_ms > self._reported_ms and not is_told
            if not (is_new and is_repaired):
                continue
            if not (run.label in done and self._was_machine_failing(failures, run)):
                yield Finding(Kind.REPAIRED, find_failure_cause(run), None, run)
                return

    def _was_machine_failing(self, failures: list[JobRun], run: JobRun) -> bool:
        """Return whether the machine of ``run`` has failed lately, or since its last success."""
        machine, runs = run.known_machine, self.after.runs
        earlier = (x for x in reversed(failures) if x.wall_ms <= self._reported_ms)
        reported = next((x for x in earlier if x.known_machine == machine), None)
        if reported is None or is_older_than_retained(runs, reported.wall_ms, self._successes_max):
            return False
        tokens = range(reported.fencing_token, run.fencing_token)
        has_succeeded = any(
            x.known_machine == machine for x in runs.done if x.fencing_token in tokens
        )
        return not has_succeeded or run.wall_ms - reported.wall_ms < RELAPSE_MS_MAX

    def _list_skip(self) -> Iterator[Finding]:
        """Yield the latest due time without an outcome before a success in the period."""
        if not self._successes:
            return
        after, found = self.after, (*self._old, *self._new)
        labels = {run.label for run in (*after.runs.done, *list_failures(after.runs))}
        labels.add(after.active.work.label if after.active else "")
        told = {one.expression for one in found if one.is_broken or one.kind is Kind.OVERRUN}
        by_expression = {one.schedule.expression: one for one in after.schedules}
        for run in reversed(self._successes):
            status = by_expression.get(parse_expression_of(run))
            if status is None or status.schedule.expression in told:
                continue
            skipped = _find_due_time_before(after, status, run)
            if skipped and skipped.label not in labels:
                yield _make_skip(after, status, skipped)
                return


def _make_skip(job: JobStatus, status: ScheduleStatus, skipped: MissedRun) -> Finding:
    if stopped := [run for run in job.runs.undone if run.label == skipped.label]:
        return Finding(Kind.SKIPPED, Cause.STOPPED, status, stopped[-1])
    return Finding(Kind.SKIPPED, None, status, skipped)


def _is_same_problem(old: Finding, new: Finding) -> bool:
    return old.kind is new.kind or (old.is_broken and new.is_broken)


def _is_miss_in_doubt(old: Finding, present: JobStatus, since_ms: int) -> bool:
    """Return whether a job may only seem to have been missed at the earlier time.

    A first start may state an earlier time, and a run seems to have begun late after an outage.
    A pause that excused the due time may have been dropped since.
    """
    missed, active = old.schedule, present.active
    if old.kind is not Kind.MISSED or missed is None or missed.is_failing:
        return False
    label, due_ms = missed.calendar.label(missed.due_wall_ms), missed.due_wall_ms
    pauses = present.runs.pauses
    may_have_dropped = len(pauses) == PAUSES_PER_LOCK_MAX and pauses[-1].from_wall_ms > since_ms
    if may_have_dropped and due_ms < pauses[0].from_wall_ms:
        return True
    starts_ms = [began_ms(run) for run in list_ended_runs(present.runs) if run.label == label]
    if active is not None and active.work.label == label:
        starts_ms.append(active.began_wall_ms)
    if not starts_ms and present.runs.may_have_dropped(label, due_ms):
        return since_ms < missed.calendar.after(due_ms)  # the dropped run may have been going on
    schedule = present.runs.find_schedule(label) or missed.schedule
    was_on_time = due_ms == schedule.first_due_wall_ms or (
        due_ms == schedule.last_due_wall_ms and schedule.last_start_wall_ms < missed.missed_wall_ms
    )
    return was_on_time and min(starts_ms, default=0) > since_ms


def _find_due_time_before(job: JobStatus, status: ScheduleStatus, run: JobRun) -> MissedRun | None:
    """Return the due time before that of ``run``, unless it is excused or its record is dropped."""
    schedule, calendar = status.schedule, status.calendar
    due_ms = calendar.at_or_before(run.due_wall_ms - 1)
    if due_ms < max(schedule.first_due_wall_ms, schedule.dropped_due_wall_ms + 1):
        return None
    missed_ms = due_ms + calendar.grace_ms(due_ms, schedule.grace_ms)
    is_excused = find_excused_times(job.runs.pauses, schedule, due_ms, missed_ms)
    return None if is_excused else MissedRun(calendar.label(due_ms), due_ms)
