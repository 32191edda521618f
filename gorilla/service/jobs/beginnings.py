"""Finds the problems and warnings that have begun within a period.

A finding is reported unless the findings at the period's start had all of its topics. If it is in
doubt whether the previous period ended with such a finding, the finding is reported again.
"""

from collections.abc import Hashable

from msgspec.structs import replace

from gorilla.domain.limits import PAUSES_PER_LOCK_MAX
from gorilla.domain.state.results import RunHistory
from gorilla.service.jobs.causes import Cause
from gorilla.service.jobs.comparisons import Comparison
from gorilla.service.jobs.instability import may_have_dropped_relapse
from gorilla.service.jobs.problems import Finding, Kind, name_broken_topic
from gorilla.service.jobs.records import began_ms, list_ended_runs, parse_expression_of
from gorilla.service.jobs.states import JobStatus, ScheduleStatus
from gorilla.service.jobs.takeovers import may_have_been_open


def list_unreported_findings(comparison: Comparison) -> list[Finding]:
    """Return the findings at the period's end that have a new topic, the worst first."""
    reported = _collect_reported_topics(comparison)
    unreported = []
    for finding in comparison.new_findings:
        if finding.topics <= reported:
            continue
        news = _without_reported_machines(finding, reported)
        if _ends_instability(comparison, news):
            news = _describe_settling(comparison, news)
        unreported.append(news)
        reported |= finding.topics
    return unreported


def _without_reported_machines(finding: Finding, reported: set[Hashable]) -> Finding:
    absences = tuple(
        absence for absence in finding.absences if (finding.kind, absence.machine) not in reported
    )
    return replace(finding, absences=absences)


# What has been reported


def _collect_reported_topics(comparison: Comparison) -> set[Hashable]:
    """Return the topics that a reader has certainly heard of."""
    before, since_ms = comparison.before, comparison.period.since_ms
    if before is None:
        return set()
    assert since_ms is not None
    topics: set[Hashable] = set()
    for finding in comparison.old_findings:
        if not _may_only_seem_missed(finding, comparison.present, since_ms):
            topics |= finding.topics
    if may_have_been_open(before, comparison.after, since_ms, comparison.now_ms):
        assert before.runs.last is not None
        topics.discard(name_broken_topic(parse_expression_of(before.runs.last)))
    for status in before.live_schedules:
        if may_have_dropped_relapse(before.runs, status, since_ms):
            topics.discard(name_broken_topic(status.schedule.expression))
    return topics


def _may_only_seem_missed(finding: Finding, present: JobStatus, since_ms: int) -> bool:
    """Return whether ``finding`` is a miss that the job may not have had at ``since_ms``."""
    if finding.kind is not Kind.MISSED:
        return False
    missed = finding.schedule
    assert missed is not None
    due_ms = missed.due_wall_ms
    if _may_have_dropped_pause(present.runs, due_ms, since_ms):
        return True
    label = missed.calendar.label(due_ms)
    if beginnings_ms := _list_beginnings_ms(present, label):
        # A first start at 05:00 may state 03:00 as its time; at 04:30, the job was unknown.
        # And a run that began at 03:00 seems to have begun at 05:00 after an outage of two hours.
        return min(beginnings_ms) > since_ms and _was_started_in_time(present.runs, missed, label)
    # The due time may have had a run that was going on then, and whose record has been dropped.
    return present.runs.may_have_dropped(label, due_ms) and since_ms < missed.calendar.after(due_ms)


def _may_have_dropped_pause(runs: RunHistory, due_ms: int, since_ms: int) -> bool:
    """Return whether a pause after ``since_ms`` may have displaced one that excused ``due_ms``."""
    if len(runs.pauses) < PAUSES_PER_LOCK_MAX:
        return False
    oldest, latest = runs.pauses[0], runs.pauses[-1]
    return due_ms < oldest.from_wall_ms and since_ms < latest.from_wall_ms


def _list_beginnings_ms(job: JobStatus, label: str) -> list[int]:
    beginnings_ms = [began_ms(run) for run in list_ended_runs(job.runs) if run.label == label]
    if job.active is not None and job.active.work.label == label:
        beginnings_ms.append(job.active.began_wall_ms)
    return beginnings_ms


def _was_started_in_time(runs: RunHistory, missed: ScheduleStatus, label: str) -> bool:
    """Return whether the schedule's first or last start shows that a due time was not missed."""
    schedule = runs.find_schedule(label) or missed.schedule
    if missed.due_wall_ms == schedule.first_due_wall_ms and not schedule.registered_wall_ms:
        return True
    if all(run.label != label for run in list_ended_runs(runs)):
        return False  # the beginning of the run in progress is exact, whatever its start states
    is_last_due_time = missed.due_wall_ms == schedule.last_due_wall_ms
    return is_last_due_time and schedule.last_start_wall_ms < missed.missed_wall_ms


# Unstable jobs that settle into failure


def _ends_instability(comparison: Comparison, finding: Finding) -> bool:
    """Return whether ``finding`` is the plain failure or miss of a formerly unstable job."""
    # While a schedule is unstable, its failures lack this topic, like all other kinds.
    if name_broken_topic(finding.expression) not in finding.topics:
        return False
    return bool(_list_old_instabilities(comparison, finding.expression))


def _describe_settling(comparison: Comparison, failure: Finding) -> Finding:
    """Say how an unstable job has settled: it has stopped running, or it fails steadily."""
    expression = failure.expression
    for finding in comparison.new_findings:
        if finding.kind is Kind.MISSED and finding.expression == expression:
            return finding
    if any(parse_expression_of(run) == expression for run in comparison.successes):
        return failure  # it has not only failed since the previous report
    return replace(failure, ended=_list_old_instabilities(comparison, expression))


def _list_old_instabilities(comparison: Comparison, expression: str) -> tuple[Finding, ...]:
    return tuple(
        finding
        for finding in comparison.old_findings
        if finding.cause is Cause.UNSTABLE and finding.expression == expression
    )
