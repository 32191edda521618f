"""Formats locks, holders and waiters for human-readable output. No I/O."""

from collections.abc import Iterable, Sequence
from typing import Final, TypeVar

import msgspec
from msgspec import UnsetType

from gorilla.cli.terminal.tables import (
    Cell,
    Column,
    NameValueList,
    StyledText,
    Table,
    View,
    join_nonempty,
)
from gorilla.cli.terminal.times import format_timestamp, seconds_between
from gorilla.text.quantities import format_count, format_duration
from gorilla.wire.bodies import (
    ConcernBody,
    HeldLockBody,
    LockBody,
    LockStateBody,
    RunBody,
    WaiterBody,
)
from gorilla.wire.events import ReleasedEventBody
from gorilla.wire.history import HoldEntryBody
from gorilla.wire.jobs import JobBody, JobCountsBody, JobFindingBody, JobRunBody, ScheduleBody
from gorilla.wire.lock_requests import SHARED, GroupBody
from gorilla.wire.lock_views import ExplainedHolderBody, ExplanationBody, LinkBody
from gorilla.wire.schedules import format_due_time

_T = TypeVar("_T")

_EXPIRY_HIGHLIGHT_THRESHOLD_S: Final = 10
"""A hold is highlighted if fewer than this many seconds remain."""

_OUTCOME_TEXTS: Final = {"lost": "lost its lock", "unknown": "ended without an outcome"}
_JOB_STYLES: Final = {"missed": "bad", "failed": "bad", "ok": "good", "unscheduled": "dim"}
_STUCK_RUN_NAMES: Final = {"hanging": "hanging", "silentMachine": "lost contact"}
"""The names of a job's state, by the cause of its overrun."""

LIST_COLUMNS: Final = (
    Column("RESOURCE", flexible=True),
    Column("OWNER", flexible=True),
    Column("FENCING", right=True),
    Column("HELD", right=True),
    Column("LEFT", right=True),
    Column("QUEUE", right=True),
    Column("NOTE", flexible=True),
)


WAIT_END_REASON_TEXTS: Final = {
    "timeout": "timed out",
    "hung_up": "hung up",
    "node_lost": "its node was lost",
    "unclaimed": "did not claim it",
    "replaced": "asked again",
    "session_ended": "its session ended",
    "refused": "was refused",
    "got_another": "got another lock",
}


def unset_to_none(value: _T | UnsetType | None) -> _T | None:
    """Return the value of an optional response field, or None if it is unset."""
    return None if isinstance(value, UnsetType) else value


def format_own_lock(lock: LockBody, *, with_token: bool = True) -> NameValueList:
    """Format the details of a lock that the caller holds, optionally with its token."""
    due = format_due_time(lock.once_for or "", lock.due_at or "")
    return NameValueList(
        [
            ("resource", lock.resource),
            ("owner", lock.owner),
            ("token", lock.token if with_token else None),
            ("fencing token", lock.fencing_token),
            ("left", _format_expiry(lock)),
            ("mode", _format_mode(lock)),
            ("session", unset_to_none(lock.session)),
            ("waited", _format_optional_duration(unset_to_none(lock.waited))),
            ("due", due) if due else ("label", unset_to_none(lock.once_for)),
            ("reason", unset_to_none(lock.reason)),
            ("metadata", format_metadata(lock.metadata)),
            ("release requested", _format_release_request(lock)),
            (
                "checkpoint",
                _format_checkpoint(
                    lock.checkpoint, lock.checkpoint_saved_by, lock.checkpoint_saved_at
                ),
            ),
        ]
    )


def format_lock_group(body: GroupBody) -> tuple[View, ...]:
    """Format a group of locks that the caller holds, with their tokens."""
    columns = (
        Column("RESOURCE", flexible=True),
        Column("FENCING", right=True),
        Column("LEFT", right=True),
        Column("TOKEN"),
    )
    rows: list[list[Cell]] = [
        [lock.resource, lock.fencing_token, format_duration(lock.timeout), lock.token]
        for lock in body.locks
    ]
    first = body.locks[0]
    return NameValueList([("owner", first.owner), ("group token", body.group)]), Table(
        columns, rows
    )


def format_owner_with_identity(
    entry: HeldLockBody | WaiterBody | ExplainedHolderBody | HoldEntryBody,
) -> str:
    """Format an owner with its authenticated identity: ``deploy-7 (ci-shop)``."""
    identity = unset_to_none(entry.identity)
    return f"{entry.owner} ({identity})" if identity else entry.owner


def format_list_row(lock: HeldLockBody) -> Sequence[Cell]:
    return (
        lock.resource,
        format_owner_with_identity(lock),
        lock.fencing_token,
        format_duration(hold_duration_s(lock)),
        format_time_left(lock.timeout),
        unset_to_none(lock.waiting) or "",
        _format_holder_note(lock),
    )


def hold_duration_s(lock: HeldLockBody | LockBody) -> float:
    """Return for how many seconds a lock has been held, without using this machine's clock."""
    return max(seconds_between(lock.created_at, lock.expire_at) - lock.timeout, 0.0)


def format_time_left(seconds: float) -> Cell:
    """Format the remaining time of a hold, highlighted if it is short."""
    text = format_duration(seconds)
    return StyledText(text, "warn") if seconds < _EXPIRY_HIGHLIGHT_THRESHOLD_S else text


def format_outcome(record: RunBody | JobRunBody | HoldEntryBody | ReleasedEventBody) -> str:
    """Describe the outcome of work under a lock (``failed with exit code 3``), if reported."""
    outcome, code, signal = (
        unset_to_none(record.outcome),
        unset_to_none(record.exit_code),
        unset_to_none(record.signal),
    )
    how = f" by {signal}" if signal else f" with exit code {code}" if code else ""
    return "" if outcome is None else _OUTCOME_TEXTS.get(outcome, outcome) + how


def format_run_outcome(run: RunBody) -> StyledText:
    return StyledText(format_outcome(run), "good" if run.outcome == "succeeded" else "bad")


def format_label(label: str, job: JobBody | None = None) -> str:
    """Return the due time of a scheduled run, or else the label itself.

    With the ``job``, the due time is in UTC, and has its schedule if the job has several.
    """
    runs, schedules = (job.runs, job.schedules) if job else ((), ())
    due_at = next((run.due_at for run in runs if run.label == label and run.due_at), "")
    expressions = {one.schedule for one in schedules} | {x.schedule for x in runs if x.schedule}
    return format_due_time(label, due_at, with_schedule=len(expressions) > 1) or label


def format_label_note(label: str | UnsetType | None) -> str:
    """Return ``due …`` or ``label …`` for the notes of a hold or an event; "" without a label."""
    if not label:
        return ""
    due = format_due_time(label)
    return f"due {due}" if due else f"label {label}"


def format_run(run: RunBody | None, job: JobBody | None = None) -> Cell:
    """Describe a labelled run in one line: due time or label, outcome, owner and end."""
    if run is None:
        return None
    text, style = format_run_outcome(run)
    label = format_label(run.label, job)
    subject = label if label == run.label else f"due {label}"
    return StyledText(f"{subject}: {text} ({run.owner}, {format_timestamp(run.at)} UTC)", style)


def format_job_state(job: JobBody, schedule: ScheduleBody | None = None) -> StyledText:
    """Return a job's or a schedule's state with its flags, such as ``failed, running``."""
    subject = schedule or job
    findings = [x for x in job.findings or () if not schedule or x.schedule == schedule.schedule]
    is_paused, stuck = not schedule and job.paused, _name_stuck_run(findings)
    is_replaced = (is_paused and job.state == "pending") or _is_missed_by_overrun(subject, findings)
    causes = {finding.cause for finding in findings}
    is_differing = "schedulesDiffer" in causes
    has_lost_standby = "lostStandby" in causes if is_differing else job.lost_standby
    flags = {
        subject.state: not is_replaced,
        "paused": is_paused,
        "failed": subject.failing or subject.state == "failed",
        "running": (subject.running or subject.state == "running") and not stuck,
        stuck or "overrun": subject.overrun,
        "unstable": "unstable" in causes,
        "off schedule": subject.off_schedule,
        "future run": subject.future_run,
        "lost standby": not schedule and has_lost_standby,
        "schedules differ": is_differing,
        "shared by users": any(one.kind == "sharedByUsers" for one in findings),
    }
    names = [name for name, is_set in flags.items() if is_set]
    style = _JOB_STYLES.get(subject.state, "")
    if style != "bad" and set(names) - {subject.state, "running"}:
        style = "warn"
    return StyledText(", ".join(names), style)


def _name_stuck_run(findings: Sequence[JobFindingBody]) -> str:
    return next((_STUCK_RUN_NAMES[x.cause] for x in findings if x.cause in _STUCK_RUN_NAMES), "")


def _is_missed_by_overrun(job: JobBody | ScheduleBody, findings: Sequence[JobFindingBody]) -> bool:
    """Return whether the node has left a miss out, because a run that is too long caused it."""
    kinds = {one.kind for one in findings}
    return job.state == "missed" and "overrun" in kinds and "missed" not in kinds


def describe_job_finding(finding: JobFindingBody) -> str:
    """Return the node's words for a problem or warning, which can follow the job's name."""
    return f"{finding.title}. {finding.why}"


def describe_job_problem(job: JobBody) -> str:
    """Return why a job needs attention, or "" if it does not, without the node's findings."""
    parts = [
        f"missed the run due at {format_timestamp(schedule.due_at)} UTC ({schedule.schedule})"
        for schedule in job.schedules
        if schedule.state == "missed" and not schedule.replaced_by
    ]
    if job.failing or job.state == "failed":
        parts.append(_describe_failed_run(job))
    if job.running and job.state in {"missed", "failed"}:
        parts.append("a run is in progress")
    if job.overrun:
        parts.append("too slow: a run has lasted past the next due time")
    if job.off_schedule:
        parts.append(f"off schedule: {job.off_schedule}")
    if job.future_run:
        due = format_label(job.future_run, job)
        parts.append(f"the run for {due} was made before its due time")
    # A later release may know more kinds of problems.
    return "; ".join(parts) or ("needs attention" if job.problem else "")


def describe_job_pause(job: JobBody) -> str:
    """Return until when a job is paused, by whom and why; or "" if it is not paused."""
    if not (pause := job.paused):
        return ""
    until = f"until {format_timestamp(pause.until)} UTC"
    return join_nonempty([until + (f", by {pause.by}" if pause.by else ""), pause.reason], ": ")


def describe_job_condition(job: JobBody) -> str:
    """Return a job's problems, warnings and pause; or "" if it has none of them."""
    pause = f"paused {describe_job_pause(job)}" if job.paused else ""
    if job.findings:
        # All titles come first, because a table may cut the text.
        titles = join_nonempty([*dict.fromkeys(one.title for one in job.findings), pause])
        return f"{titles}. {job.findings[0].why}"
    return join_nonempty([describe_job_problem(job), job.lost_standby or "", pause])


def split_failure_lines(text: str) -> list[str]:
    """Return the lines of a failure text that are not blank; tables escape what is invisible."""
    return [line.expandtabs(4).rstrip() for line in text.split("\n") if line.strip()]


def _describe_failed_run(job: JobBody) -> str:
    failing = {one.schedule for one in job.schedules if one.failing or one.state == "failed"}
    for run in job.runs:
        is_relevant = run.schedule in failing or not (run.schedule and failing)
        if run.outcome in {"failed", "lost"} and is_relevant:
            end = f"{format_outcome(run)} at {format_timestamp(run.at)} UTC"
            return f"the run for {format_label(run.label, job)} {end}, on {run.owner}"
    return "a run failed"


def format_job_counts(counts: JobCountsBody, jobs: Iterable[JobBody] = ()) -> str:
    """Return a sentence without a full stop, such as ``11 of 12 jobs are on time: 1 missed``.

    The counts know no causes. So pass the ``jobs`` that are shown, to count each under its name.
    """
    total = counts.missed + counts.failed + counts.running + counts.pending + counts.ok
    unscheduled = total + counts.unscheduled - counts.scheduled
    verb = "is" if 1 in {counts.on_time, counts.scheduled} else "are"
    on_time = f"{counts.on_time} of {format_count(counts.scheduled, 'job')} {verb} on time"
    others = {
        **_count_late_jobs(counts, jobs),
        "off schedule": counts.off_schedule,
        "with a future run": counts.future_run,
        "pending": counts.pending,
    }
    # A paused job is counted under its state too.
    paused = f" ({counts.paused} of these paused)" if counts.paused else ""
    differing = counts.schedules_differ or 0
    lost_standbys = (counts.lost_standby or 0) - differing
    parts = [
        on_time if counts.scheduled else "",
        ", ".join(f"{count} {state}" for state, count in others.items() if count) + paused,
        f"{lost_standbys} with a lost standby" if lost_standbys else "",
        f"{differing} with schedules that differ between machines" if differing else "",
        f"{format_count(unscheduled, 'job')} without a schedule" if unscheduled else "",
    ]
    return "; ".join(filter(None, parts)) or "No job is known"


def _count_late_jobs(counts: JobCountsBody, jobs: Iterable[JobBody]) -> dict[str, int]:
    late = {"missed": counts.missed, "failed": counts.failed, "overrun": counts.overrun}
    for job in jobs:
        findings = job.findings or ()
        counted = job.state if job.state in late else "overrun"
        if job.overrun and (counted == "overrun" or _is_missed_by_overrun(job, findings)):
            name = _name_stuck_run(findings) or "overrun"
            late[counted] -= 1
            late[name] = late.get(name, 0) + 1
    return late


def _format_checkpoint(
    value: msgspec.Raw | UnsetType, by: str | UnsetType, at: str | UnsetType
) -> Cell:
    if isinstance(value, UnsetType):
        return None
    return f"{bytes(value).decode()} (saved by {by}, {format_timestamp(str(at))} UTC)"


def format_lock_state(body: LockStateBody, job: JobBody | None = None) -> tuple[View, ...]:
    saved = unset_to_none(body.checkpoint)
    views: list[View] = [
        NameValueList(
            [
                ("resource", body.resource),
                ("state", _format_occupancy(body)),
                (
                    "needs attention",
                    StyledText(describe_lock_concern(body.concern, job), "warn")
                    if body.concern
                    else None,
                ),
                ("job", None if job is None else _format_job(job)),
                ("largest fencing token", body.fencing_token or "none is remembered"),
                ("last run", format_run(unset_to_none(body.last_run), job)),
                (
                    "checkpoint",
                    None
                    if saved is None
                    else _format_checkpoint(saved.checkpoint, saved.saved_by, saved.saved_at),
                ),
            ]
        )
    ]
    if body.holders:
        views.append(_build_holders_table(body))
    if body.waiters:
        views.append(_build_waiters_table(body.waiters))
    if more := unset_to_none(body.more_waiters):
        views.append(f"{more} more wait behind these.")
    return tuple(views)


def _format_job(job: JobBody) -> StyledText:
    text, style = format_job_state(job)
    return StyledText(describe_job_condition(job) or text, style)


def describe_lock_concern(concern: ConcernBody, job: JobBody | None = None) -> str:
    """Describe why a lock needs attention."""
    run, queue = unset_to_none(concern.run), unset_to_none(concern.queue)
    if run is not None:
        how = unset_to_none(run.signal) or (f"exit code {run.exit_code}" if run.exit_code else "")
        end = "lost its lock" if run.outcome == "lost" else f"failed ({how})" if how else "failed"
        label = format_label(run.label, job)
        return f"the run for {label} {end} at {format_timestamp(run.at)} UTC, on {run.owner}"
    length = format_duration(unset_to_none(concern.length) or 0)
    if concern.kind == "silent":
        text = f"no sign of life from {concern.owner} for {length}"
    else:
        usual = (
            format_duration(unset_to_none(one) or 0)
            for one in (concern.usual_min, concern.usual_max)
        )
        text = (
            f"{concern.owner} has held it for {length}, usually {' to '.join(dict.fromkeys(usual))}"
        )
    return text if queue is None else f"{text}; {queue.waiting} waiting"


def _format_occupancy(body: LockStateBody) -> Cell:
    if not body.held:
        return (
            StyledText("free", "good")
            if not body.waiters
            else StyledText("free, and waited for", "warn")
        )
    count = len(body.holders)
    if body.mode == SHARED:
        return f"shared by {count}"
    if body.limit_in_force:
        return f"held by {count} of {body.limit_in_force.limit}"
    return f"held by {count} of {body.limit}" if body.limit > 1 else "held"


def _build_holders_table(body: LockStateBody) -> Table:
    limit_in_force = body.limit_in_force.limit if body.limit_in_force else body.limit
    columns = (
        Column("HOLDER", flexible=True),
        Column("FENCING", right=True),
        Column("HELD", right=True),
        Column("LEFT", right=True),
        Column("ENDS (UTC)"),
        Column("NOTE", flexible=True),
    )
    return Table(
        columns,
        [
            [
                format_owner_with_identity(holder),
                holder.fencing_token,
                format_duration(hold_duration_s(holder)),
                format_time_left(holder.timeout),
                format_timestamp(holder.expire_at),
                _format_holder_note(holder, has_limit=holder.limit != limit_in_force),
            ]
            for holder in body.holders
        ],
    )


def _build_waiters_table(waiters: Sequence[WaiterBody]) -> Table:
    columns = (
        Column("#", right=True),
        Column("WAITER", flexible=True),
        Column("SINCE (UTC)"),
        Column("NOTE", flexible=True),
    )
    return Table(
        columns,
        [
            [
                waiter.position,
                format_owner_with_identity(waiter),
                format_timestamp(waiter.since),
                _format_waiter_note(waiter),
            ]
            for waiter in waiters
        ],
    )


def _format_waiter_note(waiter: WaiterBody) -> str:
    limit, mode, several = (
        unset_to_none(waiter.limit),
        unset_to_none(waiter.mode),
        unset_to_none(waiter.resources),
    )
    any_of = unset_to_none(waiter.any_of)
    parts = [
        "its turn has come" if unset_to_none(waiter.ready) else "",
        "wants to share" if mode == SHARED else "",
        f"limit {limit}" if limit else "",
        f"for {len(several)} locks at once: {', '.join(several)}" if several else "",
        f"for any one of {', '.join(any_of)}" if any_of else "",
        f"session {waiter.session}" if unset_to_none(waiter.session) else "",
        waiter.reason or "",
    ]
    return join_nonempty(parts)


def _format_limit(requested: int, lock: HeldLockBody) -> str:
    if lock.limit_in_force and lock.limit_in_force.limit != requested:
        return f"limit {lock.limit_in_force.limit} (requested: {requested})"
    return f"limit {requested}"


def _format_holder_note(lock: HeldLockBody, *, has_limit: bool = True) -> Cell:
    holders, limit, request = (
        unset_to_none(lock.holders),
        unset_to_none(lock.limit),
        unset_to_none(lock.release_requested),
    )
    parts = [
        "shared" if unset_to_none(lock.mode) == SHARED else "",
        _format_limit(limit, lock) if limit and has_limit else "",
        f"{holders} hold it" if holders else "",
        f"session {lock.session}" if unset_to_none(lock.session) else "",
        unset_to_none(lock.reason) or "",
        f"release requested by {request.by}" if request is not None else "",
    ]
    text = join_nonempty(parts)
    return StyledText(text, "warn") if request is not None else text


def _format_expiry(lock: LockBody) -> Cell:
    if unset_to_none(lock.session) is not None and not lock.timeout:
        return None
    return f"{format_duration(lock.timeout)}, until {format_timestamp(lock.expire_at)} UTC"


def _format_mode(lock: LockBody) -> str | None:
    if unset_to_none(lock.mode) == SHARED:
        return SHARED
    limit = unset_to_none(lock.limit)
    return f"one of {limit}" if limit else None


def _format_optional_duration(seconds: float | None) -> str | None:
    return None if seconds is None else format_duration(seconds)


def format_metadata(metadata: msgspec.Raw) -> str | None:
    """Return the metadata of a lock or session as JSON text, or None if there is none."""
    text = bytes(metadata).decode()
    return None if text == "[]" else text


def _format_release_request(lock: LockBody) -> Cell:
    request = unset_to_none(lock.release_requested)
    if request is None:
        return None
    reason = unset_to_none(request.reason)
    return StyledText(
        f"by {request.by}, {format_timestamp(request.at)} UTC" + (f": {reason}" if reason else ""),
        "warn",
    )


def format_explanation_tree(body: ExplanationBody) -> str:
    """Draw a tree of the holders of a lock, and of the locks that each of them waits for."""
    branches: list[list[str]] = []
    for holder in body.holders:
        reason = unset_to_none(holder.reason)
        left = format_duration(holder.remaining)
        held = (
            f"held by {format_owner_with_identity(holder)} "
            f"since {format_timestamp(holder.since)}, {left} left"
        )
        branches.append(
            [held + (f" ({reason})" if reason else ""), *_format_wait_chain(holder.waits_for)]
        )
    if body.ahead:
        branches.append(
            [
                f"{body.ahead} ahead in the queue",
                *_format_wait_chain(unset_to_none(body.first_waits_for) or ()),
            ]
        )
    if cooling := unset_to_none(body.cooling):
        delay = unset_to_none(body.lock_delay)
        why = "" if delay is None else f": {delay.owner} lost it, and may still be at work"
        branches.append([f"kept free by its policy for {format_duration(cooling)}{why}"])
    lines = [body.resource]
    for number, branch in enumerate(branches, start=1):
        lines += _format_tree_branch(branch, last=number == len(branches))
    return "\n".join(lines)


def _format_tree_branch(branch: Sequence[str], *, last: bool) -> list[str]:
    head, *rest = branch
    return [("└─ " if last else "├─ ") + head, *(("   " if last else "│  ") + one for one in rest)]


def _format_wait_chain(links: Sequence[LinkBody]) -> list[str]:
    return [
        f"{'   ' * depth}└─ {one.owner} waits for {one.waits_for}, "
        f"{'held by' if one.holds else 'behind'} {one.held_by}"
        for depth, one in enumerate(links)
    ]
