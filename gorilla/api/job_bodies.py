"""Builds the response bodies for jobs."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from msgspec import UNSET

from gorilla.api.presentation import pause_body, run_body
from gorilla.domain.holders import owner_of
from gorilla.domain.labels import parse_label_expression
from gorilla.domain.state.results import JobPause, JobRun, Schedule, Starter
from gorilla.service.jobs.monitor import JobCounts
from gorilla.service.jobs.problems import Finding
from gorilla.service.jobs.records import ActiveRun, RunListEntry
from gorilla.service.jobs.states import JobState, JobStatus, ScheduleStatus
from gorilla.service.jobs.views import JobView
from gorilla.service.jobs.words import explain_change, explain_finding
from gorilla.wire.job_changes import JobChangeBody
from gorilla.wire.jobs import (
    EndedScheduleBody,
    JobBody,
    JobCountsBody,
    JobRunBody,
    ScheduleBody,
    ScheduleMachineBody,
)
from gorilla.wire.times import format_timestamp, ms_to_seconds

REPLACED_SCHEDULE_VISIBILITY_MS: Final = 30 * 24 * 3600 * 1000
"""How long job lists still show a schedule that another has replaced. It is shown because it may
really be a second cron entry that has stopped running."""


def job_body(view: JobView, *, with_replaced: bool = False) -> JobBody:
    status, now_ms = view.status, view.now_wall_ms
    since_ms = 0 if with_replaced else now_ms - REPLACED_SCHEDULE_VISIBILITY_MS
    schedules = (x for x in status.schedules if x.replaced_by is None or x.due_wall_ms >= since_ms)
    return JobBody(
        resource=status.runs.lock,
        description=status.runs.description or UNSET,
        **_state_and_flags(status),
        problem=status.is_problem,
        paused=UNSET if status.pause is None else pause_body(status.pause),
        lost_standby=status.lost_standby or UNSET,
        findings=tuple(explain_finding(view, one) for one in view.findings),
        schedules=tuple(_schedule_body(one, now_ms, status.pause) for one in schedules),
        ended_schedules=tuple(map(_ended_schedule_body, status.runs.ended)) or UNSET,
        runs=tuple(job_run_body(entry, now_ms) for entry in view.runs),
        last_success=UNSET if status.last_success is None else run_body(status.last_success),
        waiting=view.waiting,
    )


def job_change_body(view: JobView, findings: Sequence[Finding]) -> JobChangeBody:
    run = findings[0].run
    return JobChangeBody(
        kind=findings[0].kind.value,
        job=job_body(view),
        run=UNSET if run is None else job_run_body(run, view.now_wall_ms),
        finding=explain_change(view, findings),
    )


def job_counts_body(counts: JobCounts) -> JobCountsBody:
    return JobCountsBody(
        **{state.value: counts.states[state] for state in JobState},
        overrun=counts.overrun,
        scheduled=counts.scheduled,
        on_time=counts.on_time,
        off_schedule=counts.off_schedule,
        future_run=counts.future_run,
        problems=counts.problems,
        paused=counts.paused,
        lost_standby=counts.lost_standby,
        schedules_differ=counts.schedules_differ,
        shared_by_users=counts.shared_by_users,
        unwatched=counts.unwatched,
    )


def _state_and_flags(status: JobStatus | ScheduleStatus) -> dict[str, Any]:
    return {
        "state": status.state.value,
        "overrun": status.is_overrun,
        "running": status.is_running,
        "failing": status.is_failing,
        "off_schedule": status.off_schedule or UNSET,
        "future_run": status.future_run or UNSET,
    }


def _schedule_body(status: ScheduleStatus, now_ms: int, pause: JobPause | None) -> ScheduleBody:
    schedule, calendar = status.schedule, status.calendar
    next_ms = calendar.after(now_ms if pause is None else pause.until_wall_ms - 1)
    return ScheduleBody(
        schedule=schedule.expression,
        description=calendar.description,
        time_zone=schedule.zone,
        grace=ms_to_seconds(calendar.grace_ms(status.due_wall_ms, schedule.grace_ms)),
        **_state_and_flags(status),
        due_at=format_timestamp(status.due_wall_ms),
        due_at_ms=status.due_wall_ms,
        next_due_at=format_timestamp(next_ms),
        next_due_at_ms=next_ms,
        started_by=owner_of(schedule.holder),
        attempts=schedule.attempts or UNSET,
        replaced_by=UNSET if status.replaced_by is None else status.replaced_by.expression,
        machines=tuple(_machine_body(status, one) for one in status.machines),
    )


def _ended_schedule_body(schedule: Schedule) -> EndedScheduleBody:
    return EndedScheduleBody(
        schedule=schedule.expression,
        at=format_timestamp(schedule.ended_wall_ms),
        at_ms=schedule.ended_wall_ms,
        by=owner_of(schedule.ended_by),
        reason=schedule.ended_reason or UNSET,
    )


def _machine_body(status: ScheduleStatus, starter: Starter) -> ScheduleMachineBody:
    state = "starting" if starter.has_started else "registered"
    if any(one.machine == starter.machine for one in status.absences):
        state = "missing"
    return ScheduleMachineBody(
        name=starter.machine,
        state=state,
        users=tuple(sorted({one.name for one in starter.users} - {""})),
        crontab=starter.is_crontab,
    )


def job_run_body(entry: RunListEntry, now_ms: int) -> JobRunBody:
    run = entry.work if isinstance(entry, ActiveRun) else entry
    due_ms = run.due_wall_ms
    body = partial(
        JobRunBody,
        label=run.label,
        schedule=parse_label_expression(run.label) if due_ms else UNSET,
        due_at=format_timestamp(due_ms) if due_ms else UNSET,
        due_at_ms=due_ms or UNSET,
    )
    if isinstance(entry, ActiveRun):
        return body(
            outcome="running",
            machine=entry.machine,
            owner=owner_of(entry.holder),
            fencing_token=entry.fencing_token,
            at=format_timestamp(entry.began_wall_ms),
            at_ms=entry.began_wall_ms,
            duration=ms_to_seconds(max(0, now_ms - entry.began_wall_ms)),
        )
    if isinstance(entry, JobRun):
        return body(
            outcome=entry.end.value,
            machine=entry.known_machine,
            owner=owner_of(entry.holder),
            fencing_token=entry.fencing_token,
            at=format_timestamp(entry.wall_ms),
            at_ms=entry.wall_ms,
            duration=UNSET if entry.held_ms is None else ms_to_seconds(entry.held_ms),
            exit_code=UNSET if entry.exit_code is None else entry.exit_code,
            signal=entry.signal or UNSET,
            failure=entry.failure or UNSET,
        )
    return body(outcome="missed", at=format_timestamp(due_ms), at_ms=due_ms)
