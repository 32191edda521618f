"""Finds a failure or a miss that began and ended within a period, so that neither end shows it."""

from gorilla.domain.state.results import JobRun
from gorilla.service.jobs.causes import Cause, find_failure_cause
from gorilla.service.jobs.comparisons import Comparison
from gorilla.service.jobs.endings import find_lost_overrun
from gorilla.service.jobs.instability import RELAPSE_MS_MAX
from gorilla.service.jobs.past import is_older_than_retained
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.records import MissedRun, list_failures, parse_expression_of
from gorilla.service.jobs.rules import find_excused_times
from gorilla.service.jobs.states import JobStatus, ScheduleStatus

# Failures


def find_repair(comparison: Comparison) -> Finding | None:
    """Return the latest failure that a success has followed, unless it is known or routine."""
    if not comparison.successes:
        return None
    latest_success = comparison.successes[-1]
    for failure in reversed(list_failures(comparison.after.runs)):
        if failure.fencing_token > latest_success.fencing_token:
            continue
        if _is_reported(comparison, failure) or _is_routine(comparison, failure):
            continue
        return Finding(Kind.REPAIRED, find_failure_cause(failure), None, failure)
    return None


def _is_reported(comparison: Comparison, failure: JobRun) -> bool:
    """Return whether a failure belongs to an earlier period, or to another finding."""
    if failure.wall_ms <= comparison.reported_until_ms:
        return True
    if failure == find_lost_overrun(comparison):
        return True
    findings = _list_schedule_findings(comparison, parse_expression_of(failure))
    return any(finding.is_broken for finding in findings)


def _is_routine(comparison: Comparison, failure: JobRun) -> bool:
    """Return whether another attempt has done the work, and the machine is known to fail.

    If web-1 fails every night and web-2 takes over, only the first night is reported. That starts
    afresh when web-1 has had a success, and its reported failure is more than about an hour old.
    """
    runs = comparison.after.runs
    if not any(run.label == failure.label for run in runs.done):
        return False
    reported = _find_reported_failure(comparison, failure.known_machine)
    if reported is None:
        return False
    if is_older_than_retained(runs, reported.wall_ms, comparison.successes_max):
        return False  # the machine may have succeeded since
    if failure.wall_ms - reported.wall_ms < RELAPSE_MS_MAX:
        return True
    tokens_between = range(reported.fencing_token, failure.fencing_token)
    succeeded = {run.known_machine for run in runs.done if run.fencing_token in tokens_between}
    return failure.known_machine not in succeeded


def _find_reported_failure(comparison: Comparison, machine: str) -> JobRun | None:
    """Return a machine's latest failure in earlier periods."""
    for failure in reversed(list_failures(comparison.after.runs)):
        if failure.wall_ms <= comparison.reported_until_ms and failure.known_machine == machine:
            return failure
    return None


# Due times without an outcome


def find_skip(comparison: Comparison) -> Finding | None:
    """Return the latest due time without an outcome that is just before one of the successes."""
    job = comparison.after
    statuses = {status.schedule.expression: status for status in job.schedules}
    attended_labels = _collect_attended_labels(job)
    for success in reversed(comparison.successes):
        status = statuses.get(parse_expression_of(success))
        if status is None or _is_gap_explained(comparison, status):
            continue
        previous = _find_due_time_before(job, status, success)
        if previous is not None and previous.label not in attended_labels:
            return _describe_skip(job, status, previous)
    return None


def _collect_attended_labels(job: JobStatus) -> set[str]:
    """Return the labels whose runs have succeeded, have failed, or are in progress."""
    labels = {run.label for run in (*job.runs.done, *list_failures(job.runs))}
    if job.active is not None:
        labels.add(job.active.work.label)
    return labels


def _is_gap_explained(comparison: Comparison, status: ScheduleStatus) -> bool:
    findings = _list_schedule_findings(comparison, status.schedule.expression)
    return any(finding.is_broken or finding.kind is Kind.OVERRUN for finding in findings)


def _find_due_time_before(job: JobStatus, status: ScheduleStatus, run: JobRun) -> MissedRun | None:
    """Return the due time before that of ``run``, if that must have a run in the job's record."""
    schedule, calendar = status.schedule, status.calendar
    due_ms = calendar.at_or_before(run.due_wall_ms - 1)
    if due_ms < schedule.first_due_wall_ms or due_ms <= schedule.dropped_due_wall_ms:
        return None
    missed_ms = due_ms + calendar.grace_ms(due_ms, schedule.grace_ms)
    if find_excused_times(job.runs.pauses, schedule, due_ms, missed_ms):
        return None
    return MissedRun(calendar.label(due_ms), due_ms)


def _describe_skip(job: JobStatus, status: ScheduleStatus, skipped: MissedRun) -> Finding:
    for run in reversed(job.runs.undone):
        if run.label == skipped.label:
            return Finding(Kind.SKIPPED, Cause.STOPPED, status, run)
    return Finding(Kind.SKIPPED, None, status, skipped)


def _list_schedule_findings(comparison: Comparison, expression: str) -> list[Finding]:
    """Return the findings of a schedule at either end of the period."""
    findings = (*comparison.old_findings, *comparison.new_findings)
    return [finding for finding in findings if finding.expression == expression]
