"""Finds the problems, absences and schedules that have ended within a period."""

from collections.abc import Iterator

from msgspec.structs import replace

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, Schedule
from gorilla.service.jobs.causes import Cause, find_failure_cause
from gorilla.service.jobs.comparisons import Comparison
from gorilla.service.jobs.moves import list_moves
from gorilla.service.jobs.past import compute_past_status
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.records import belongs_to_schedule, list_failures

# Problems


def find_improvement(comparison: Comparison) -> Finding | None:
    """Return the recovery, or the remaining problem, if the job's worst problem has ended."""
    ended = _list_ended_problems(comparison)
    if not ended:
        return None
    worst = ended[0]
    # A failure that merely disappears, as when an operator forgets its label, is no recovery.
    if not comparison.successes and not _ends_with_time(worst):
        return None
    lost_run = find_lost_overrun(comparison)
    if not any(problem.kind is Kind.OVERRUN for problem in ended):
        lost_run = None
    if remaining := comparison.remaining_problems:
        return replace(remaining[0], ended=ended, lost_run=lost_run)
    cause = find_failure_cause(lost_run) if lost_run else None
    success = comparison.successes[-1] if comparison.successes else None
    return Finding(Kind.RECOVERED, cause, worst.schedule, success, ended=ended, lost_run=lost_run)


def _list_ended_problems(comparison: Comparison) -> tuple[Finding, ...]:
    """Return the problems that are over, the worst first; none while the very worst goes on."""
    # The problems of a schedule that has ended are reported with that end.
    ended_expressions = {schedule.expression for schedule in comparison.after.runs.ended}
    remaining = {_classify(problem) for problem in comparison.remaining_problems}
    ended: list[Finding] = []
    for finding in comparison.old_findings:
        if not finding.is_problem or finding.expression in ended_expressions:
            continue
        if _classify(finding) not in remaining:
            ended.append(finding)
        elif not ended:
            return ()
    return tuple(ended)


def _classify(problem: Finding) -> Kind:
    """A failure that has turned into a miss has not ended, nor the other way round."""
    return Kind.FAILED if problem.is_broken else problem.kind


def _ends_with_time(problem: Finding) -> bool:
    return problem.kind is Kind.OFF_SCHEDULE or problem.cause is Cause.UNSTABLE


def find_lost_overrun(comparison: Comparison) -> JobRun | None:
    """Return the run that overran at the period's start, if it has lost its lease."""
    before = comparison.before
    if before is None or before.active is None or not before.is_overrun:
        return None
    for run in comparison.after.runs.undone:
        if run.fencing_token == before.active.fencing_token and run.end is RunEndStatus.LOST:
            return run
    return None


# Absences


def find_return(comparison: Comparison) -> Finding | None:
    """Return the machines whose warning a start has ended, and not its age or a departure."""
    if comparison.remaining_problems:
        return None  # a recovery would look like the end of those
    returned = set()
    for schedule in comparison.after.runs.schedules:
        for starter in schedule.starters:
            if comparison.period.includes(starter.returned_wall_ms):
                returned.add(starter.machine)
    # A machine that still leaves out another schedule of the job is not back.
    returned -= {absence.machine for absence in comparison.after.absences}
    ended = tuple(absence for absence in comparison.earlier_absences if absence.machine in returned)
    return Finding(Kind.RECOVERED, absences=ended) if ended else None


# Schedules


def list_schedule_ends(comparison: Comparison) -> Iterator[Finding]:
    """Yield the schedules that have ended, and the runs that have failed after such an end."""
    for schedule in comparison.after.runs.ended:
        if not schedule.ended_wall_ms:
            continue  # it appears only after the period
        if failure := _find_failure_after_end(comparison, schedule):
            yield Finding(Kind.FAILED, find_failure_cause(failure), None, failure)
        if comparison.period.includes(schedule.ended_wall_ms):
            yield from _describe_end(comparison, schedule)


def _find_failure_after_end(comparison: Comparison, schedule: Schedule) -> JobRun | None:
    """Such a failure is no lasting problem, so this is the only word of it."""
    for failure in reversed(list_failures(comparison.after.runs)):
        if failure.wall_ms >= schedule.ended_wall_ms and belongs_to_schedule(schedule, failure):
            return failure if comparison.period.includes(failure.wall_ms) else None
    return None


def _describe_end(comparison: Comparison, ended: Schedule) -> Iterator[Finding]:
    """Yield the end with the schedule's last status; nothing if this node lacks its time zone."""
    others = [status.as_live() for status in comparison.after.live_schedules]
    moves = tuple(list_moves(ended, others))
    cause = Cause.MOVED if moves else None
    job = compute_past_status(comparison.present, ended.ended_wall_ms - 1, comparison.now_ms)
    for status in job.schedules:
        if status.schedule.expression == ended.expression:
            yield Finding(Kind.SCHEDULE_ENDED, cause, status, status.failure, moves=moves)
