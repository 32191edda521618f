"""Lists all problems and warnings of a job, and says which of them takes precedence."""

from collections.abc import Hashable, Iterator
from enum import StrEnum
from typing import Final

import msgspec

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun
from gorilla.service.jobs.causes import (
    Cause,
    find_failure_cause,
    find_miss_cause,
    find_overrun_cause,
)
from gorilla.service.jobs.extensions import Extensions
from gorilla.service.jobs.instability import find_relapse, may_be_unstable
from gorilla.service.jobs.moves import Move
from gorilla.service.jobs.records import (
    ActiveRun,
    MissedRun,
    RunListEntry,
    list_failures,
    parse_expression_of,
)
from gorilla.service.jobs.rules import has_overrun
from gorilla.service.jobs.standbys import Absence
from gorilla.service.jobs.states import JobState, JobStatus, ScheduleStatus


class Kind(StrEnum):
    """The table of precedence, worst first; ``gorilla.wire.job_changes`` describes the kinds."""

    # Problems
    MISSED = "missed"
    FAILED = "failed"
    OVERRUN = "overrun"
    OFF_SCHEDULE = "offSchedule"
    FUTURE_RUN = "futureRun"
    # Warnings
    LOST_STANDBY = "lostStandby"
    SHARED_BY_USERS = "sharedByUsers"
    # Events, which leave nothing to attend to
    SCHEDULE_ENDED = "scheduleEnded"
    SKIPPED = "skipped"
    REPAIRED = "repaired"
    RECOVERED = "recovered"


_RANKS: Final = {kind: rank for rank, kind in enumerate(Kind)}


class Finding(msgspec.Struct, frozen=True):
    """A problem, a warning or a change of a job; ``words.py`` explains it.

    Attributes:
        run: The run, or the due time without a run, that the finding is about.
        topics: What a reader knows after hearing of the finding. A finding is news if one of its
            topics is new, so a finding without topics is part of another one.
        absences: The machines that are missing, or that have returned.
        moves: The machines that have another schedule in the place of this one.
        ended: In a change, the problems that are over.
        lost_run: In a change, the run whose lost lease has ended an overrun.

    """

    kind: Kind
    cause: Cause | None = None
    schedule: ScheduleStatus | None = None
    run: RunListEntry | None = None
    topics: frozenset[Hashable] = frozenset()
    absences: tuple[Absence, ...] = ()
    moves: tuple[Move, ...] = ()
    ended: tuple["Finding", ...] = ()
    lost_run: JobRun | None = None

    @property
    def rank(self) -> int:
        return _RANKS[self.kind]

    @property
    def is_problem(self) -> bool:
        return self.rank < _RANKS[Kind.LOST_STANDBY]

    @property
    def is_broken(self) -> bool:
        """Whether work is left undone. A job that alternates between the two is reported once."""
        return self.kind in {Kind.FAILED, Kind.MISSED}

    @property
    def expression(self) -> str:
        """The schedule's expression; empty for the runs without a schedule."""
        return _expression_of(self.schedule)


def list_findings(
    job: JobStatus, extensions: Extensions | None, at_ms: int, *, is_present: bool = False
) -> list[Finding]:
    """Return each problem and warning that ``job`` has at ``at_ms``, the worst first.

    Args:
        is_present: Whether the findings are only shown, and not compared with earlier ones.

    """
    unstable = list(_list_instabilities(job, at_ms))
    expressions = {finding.expression for finding in unstable}
    found = [
        *_list_misses(job, expressions, at_ms),
        *_list_failures(job, expressions),
        *unstable,
        *_list_overruns(job, extensions, at_ms, is_present=is_present),
        *_list_flags(job),
        *_list_disagreement(job),
        *_list_warnings(job),
    ]
    return sorted(found, key=lambda finding: finding.rank)


def has_problem(job: JobStatus, at_ms: int) -> bool:
    """Return whether :func:`list_findings` would have a problem, without calendar work."""
    return job.is_problem or any(_list_instabilities(job, at_ms))


def name_broken_topic(expression: str) -> Hashable:
    return "broken", expression


def _list_misses(job: JobStatus, unstable: set[str], at_ms: int) -> Iterator[Finding]:
    for status in job.live_schedules:
        if status.state is not JobState.MISSED or _is_miss_explained(job, status, at_ms):
            continue
        expression, due_ms = status.schedule.expression, status.due_wall_ms
        topics = frozenset([name_broken_topic(expression)])
        if status.is_failing and expression not in unstable:
            topics = frozenset()  # the failure has that topic, and is the one to be reported
        run = MissedRun(status.calendar.label(due_ms), due_ms)
        yield Finding(Kind.MISSED, find_miss_cause(job, status, at_ms), status, run, topics)


def _is_miss_explained(job: JobStatus, missed: ScheduleStatus, at_ms: int) -> bool:
    """Return whether another problem has caused a miss: a late scheduler, or a run that went on."""
    if missed.is_awaiting_late_start:
        return True
    if any(status.overrun_wall_ms <= at_ms for status in job.schedules):
        assert job.active is not None
        return missed.is_running or job.active.began_wall_ms < missed.missed_wall_ms
    failure, calendar = missed.failure, missed.calendar
    if failure is None or not has_overrun(calendar, failure):
        return False
    # A run that hung from 03:00 and was killed at 07:10 explains the misses until 08:00 is missed.
    next_ms = calendar.after(failure.wall_ms)
    return at_ms < next_ms + calendar.grace_ms(next_ms, missed.schedule.grace_ms)


def _list_failures(job: JobStatus, unstable: set[str]) -> Iterator[Finding]:
    for status, failure in _list_series(job):
        if failure is not None:
            is_unstable = _expression_of(status) in unstable
            topics = _collect_failure_topics(status, failure, is_unstable=is_unstable)
            yield Finding(Kind.FAILED, find_failure_cause(failure), status, failure, topics)


def _collect_failure_topics(
    status: ScheduleStatus | None, failure: JobRun, *, is_unstable: bool
) -> frozenset[Hashable]:
    expression = _expression_of(status)
    was_overrun = status is not None and has_overrun(status.calendar, failure)
    topics: set[Hashable] = set()
    if not is_unstable:
        topics.add(name_broken_topic(expression))
        if was_overrun:
            topics.add((Kind.OVERRUN, expression))  # it is no news if the next run overruns too
    if was_overrun and failure.end is RunEndStatus.LOST:
        # How an overrun has ended is news even for a job that was failing already.
        topics.add((Cause.LOST, failure.known_machine))
        topics.add((Cause.SILENT_MACHINE, failure.known_machine))
    return frozenset(topics)


def _list_instabilities(job: JobStatus, at_ms: int) -> Iterator[Finding]:
    if not may_be_unstable(job.runs, at_ms):
        return
    ended = sorted((*job.runs.done, *list_failures(job.runs)), key=lambda run: run.fencing_token)
    for status, failure in _list_series(job):
        expression = _expression_of(status)
        own = [run for run in ended if parse_expression_of(run) == expression]
        if run := find_relapse(own, job.active, at_ms, is_failing=failure is not None):
            topics = frozenset([(Cause.UNSTABLE, expression)])
            yield Finding(Kind.FAILED, Cause.UNSTABLE, status, run, topics)


def _list_overruns(
    job: JobStatus, extensions: Extensions | None, at_ms: int, *, is_present: bool
) -> Iterator[Finding]:
    active = job.active
    if not _are_extensions_of(active, extensions):
        extensions = None
    for status in job.schedules:
        if not status.has_relevant_overrun:
            continue
        cause = find_overrun_cause(status, active, extensions, at_ms, is_present=is_present)
        topics: set[Hashable] = {(Kind.OVERRUN, status.schedule.expression)}
        if cause in {Cause.HANGING, Cause.SILENT_MACHINE}:
            assert active is not None
            topics.add((cause, active.machine))
        run = status.slow if cause is Cause.SLOW else active
        yield Finding(Kind.OVERRUN, cause, status, run, frozenset(topics))


def _are_extensions_of(active: ActiveRun | None, extensions: Extensions | None) -> bool:
    """The extensions are those of the present run, but ``active`` may be an earlier one."""
    if active is None or extensions is None:
        return False
    return extensions.fencing_token == active.fencing_token


def _list_flags(job: JobStatus) -> Iterator[Finding]:
    for status in job.live_schedules:
        flags = {Kind.OFF_SCHEDULE: status.off_schedule, Kind.FUTURE_RUN: status.future_run}
        for kind, text in flags.items():
            if text:
                topics = frozenset([(kind, status.schedule.expression)])
                yield Finding(kind, None, status, topics=topics)


def _list_disagreement(job: JobStatus) -> Iterator[Finding]:
    if job.disagreement is None:
        return
    old, _, moves = job.disagreement
    status = next(status for status in job.live_schedules if status.schedule is old)
    # It has no kind of its own, because released notifiers page for a kind that they don't know.
    cause = Cause.SCHEDULES_DIFFER
    yield Finding(Kind.LOST_STANDBY, cause, status, topics=frozenset([cause]), moves=moves)


def _list_warnings(job: JobStatus) -> Iterator[Finding]:
    for status in job.live_schedules:
        # A machine is named with the schedule that has missed it first.
        absences = tuple(absence for absence in status.absences if absence in job.absences)
        if absences:
            topics = frozenset((Kind.LOST_STANDBY, absence.machine) for absence in absences)
            yield Finding(Kind.LOST_STANDBY, None, status, topics=topics, absences=absences)
        if status.shared:
            users = frozenset((starter.machine, starter.sharing_users) for starter in status.shared)
            yield Finding(Kind.SHARED_BY_USERS, None, status, topics=users)


def _list_series(job: JobStatus) -> list[tuple[ScheduleStatus | None, JobRun | None]]:
    """Return each live schedule, and None for all other runs, with the failure that it has."""
    return [*((status, status.failure) for status in job.live_schedules), (None, job.other_failure)]


def _expression_of(status: ScheduleStatus | None) -> str:
    return "" if status is None else status.schedule.expression
