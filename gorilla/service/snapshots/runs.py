"""Updates a snapshot's job runs from the history, so that finished jobs don't run again."""

import re
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from gorilla.domain.commands import DueTime, ForgetRuns, LeaveJob, PauseJob, RetireJob
from gorilla.domain.holders import make_holder
from gorilla.domain.labels import parse_label_expression
from gorilla.domain.limits import OWNER_CHARS_MAX, REASON_CHARS_MAX
from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.rules.departures import with_ended_schedule, without_machine
from gorilla.domain.rules.pauses import with_pause
from gorilla.domain.rules.results import remove_runs, with_recorded_period
from gorilla.domain.rules.schedules import (
    is_start_before_end,
    schedules_after_start,
    with_schedule_begun,
)
from gorilla.domain.state.results import JobRun, RunHistory, RunInProgress, Schedule, Starter
from gorilla.domain.table import LockTable
from gorilla.domain.versions import (
    FAILURE_TEXTS_LEVEL,
    JOB_PAUSES_LEVEL,
    JOB_PROVENANCE_LEVEL,
    JOBS_LEVEL,
    WORK_RESULTS_LEVEL,
)
from gorilla.service.audit.departures import parse_departure
from gorilla.service.history.records import SESSION_EXPIRED_REASON, EndedBy, Hold
from gorilla.service.jobs.calendar import canonical_expression
from gorilla.service.snapshots.archive import (
    LISTED_ITEMS_MAX,
    MachineDeparture,
    PauseChange,
    PostSnapshotHistory,
    RunRemoval,
)
from gorilla.text.quantities import format_count
from gorilla.wire.names import to_nfc, unicode_spellings
from gorilla.wire.schedules import format_due_time

_SCHEDULE_IN_REASON_PATTERN: Final = re.compile(r"\[schedule (.*?)\]")
_DURATION_IN_REASON_PATTERN: Final = re.compile(r"\[for (\d[\d.eE+-]*)\] ?(.*)")

LockLabel = tuple[str, str]
"""A lock's name and one of its run labels."""


def runs_in_progress(table: LockTable) -> dict[int, RunInProgress]:
    """Return the job runs in progress, by the fencing tokens of their holds."""
    works = (work for work in table.results.work.values() if work.label)
    return {lease.fencing_token: work for work in works for lease in table.holders(work.lock)}


def carry_over_runs(
    table: LockTable, later_history: PostSnapshotHistory | None, taken_ms: int
) -> list[str]:
    """Replay into ``table`` the job runs since its snapshot; return an explanation.

    Args:
        later_history: The history after the snapshot, or None if there is none. The explanation
            then names only the runs in progress.
        taken_ms: The wall time of the snapshot.

    """
    replay = _RunReplay(table, taken_ms)
    if later_history is not None:
        for _, step in sorted(replay.steps(later_history), key=lambda one: one[0]):
            step()
    return replay.explain_changes(has_history=later_history is not None)


class _RunReplay:
    def __init__(self, table: LockTable, taken_ms: int) -> None:
        self._table = table
        self._results = table.results
        self._taken_ms = taken_ms
        self._has_jobs = table.cluster_version >= JOBS_LEVEL
        self._in_progress = runs_in_progress(table)
        self._succeeded: list[LockLabel] = []
        self._unknown: list[LockLabel] = []
        self._left_out: list[LockLabel] = []
        self._forgotten: set[LockLabel] = set()
        self._paused: set[LockLabel] = set()
        self._departed: set[LockLabel] = set()

    def steps(self, later_history: PostSnapshotHistory) -> Iterator[tuple[int, Callable[[], None]]]:
        """Yield the replay steps for run starts, run ends and removals, each with its wall time."""
        for hold in later_history.runs:
            is_new = hold.fencing_token not in self._in_progress
            if is_new:
                yield hold.granted_ms, partial(self._replay_start, hold)
            if is_new or hold.ended_ms is not None:
                yield hold.ended_ms or hold.granted_ms, partial(self._replay_end, hold)
        for removal in later_history.run_removals:
            yield removal.at_ms, partial(self._replay_removal, removal)
        for change in later_history.pause_changes:
            yield change.at_ms, partial(self._replay_pause, change)
        for departure in later_history.departures:
            yield departure.at_ms, partial(self._replay_departure, departure)

    def _can_record_runs(self, lock: str) -> bool:
        known = self._results.runs.items
        has_room = lock in known or len(known) < self._table.bounds.labelled_locks
        return has_room and self._table.cluster_version >= WORK_RESULTS_LEVEL

    def _replay_start(self, hold: Hold) -> None:
        if not (self._has_jobs and self._can_record_runs(hold.resource)):
            return
        runs = self._results.renew_retention(hold.resource, self._table.now_ms)
        if hold.due_ms and hold.time_zone:
            expression = parse_label_expression(hold.once_for or "")
            due = DueTime(
                expression, hold.time_zone, hold.grace_ms or 0, hold.granted_ms, hold.due_ms, 0
            )
            runs = _with_start(runs, due, _holder_name(hold), self._table.cluster_version)
        self._results.set_runs(runs.lock, with_recorded_period(runs, hold.period_s or 0))

    def _replay_end(self, hold: Hold) -> None:
        lock, label, end = hold.resource, hold.once_for or "", _classify_run_end(hold)
        work = RunInProgress(lock, label, 0, hold.period_s or 0, hold.due_ms or 0)
        if hold.fencing_token in self._in_progress:
            # Its lease is restored, and must not count as a lost run when it expires.
            work = self._results.work.pop(lock)
        if hold.ended_by in {None, EndedBy.UNKNOWN}:
            self._unknown.append((lock, label))
        has_room = self._can_record_runs(lock)
        if end is RunEndStatus.SUCCEEDED:
            (self._succeeded if has_room else self._left_out).append((lock, label))
        if not has_room:
            return
        # The history does not say whether the work began, so every run counts as an attempt.
        version = self._table.cluster_version
        run = _make_run(hold, work, version)
        self._results.add_run(lock, run, self._table.now_ms, cluster_version=version)

    def _find_runs(self, lock: str) -> RunHistory | None:
        known = self._results.runs.items
        return next((known[one] for one in (lock, *unicode_spellings(lock)) if one in known), None)

    def _replay_pause(self, change: PauseChange) -> None:
        self._paused.add((change.lock, ""))
        runs = self._find_runs(change.lock)
        if runs is None or self._table.cluster_version < JOB_PAUSES_LEVEL:
            return
        command = PauseJob(runs.lock, 0)
        if change.pauses and (found := _DURATION_IN_REASON_PATTERN.match(change.reason)):
            by = change.by[:OWNER_CHARS_MAX]
            command = PauseJob(runs.lock, round(float(found[1]) * 1_000), by, found[2])
        runs = with_pause(runs, command, change.at_ms, self._table.cluster_version)
        self._results.set_runs(runs.lock, runs)

    def _replay_departure(self, departure: MachineDeparture) -> None:
        """Repeat what the record says has happened; the snapshot may lack machines that stayed."""
        recorded, runs = parse_departure(departure.reason), self._find_runs(departure.lock)
        if recorded is None:
            return
        self._departed.add((departure.lock, ""))
        if runs is None or self._table.cluster_version < JOB_PROVENANCE_LEVEL:
            return
        machine, reason = recorded.machine, recorded.reason[:REASON_CHARS_MAX]
        command = LeaveJob(runs.lock, machine, (), machine, recorded.user, by=machine)
        if departure.is_dismissal:
            by = departure.by[:OWNER_CHARS_MAX]
            command = LeaveJob(runs.lock, machine, (), by=by, reason=reason)
        for expression in recorded.outcome.left:
            if (left := without_machine(runs, expression, command, departure.at_ms)) is not None:
                runs = runs.with_schedule(left)
        for schedule in runs.schedules:
            if schedule.expression in recorded.outcome.ended:
                runs = with_ended_schedule(runs, schedule, command, departure.at_ms)
        self._results.set_runs(runs.lock, runs)
        self._results.renew_retention(runs.lock, self._table.now_ms)

    def _replay_removal(self, removal: RunRemoval) -> None:
        runs = self._find_runs(removal.lock)
        # Clocks differ, so the snapshot may or may not already reflect an earlier operation.
        is_later = removal.at_ms >= self._taken_ms
        is_repeated = False
        if runs is not None and (is_later or _last_use_ms(runs) <= removal.at_ms):
            command = _make_removal_command(removal, runs)
            is_repeated = command is not None and bool(
                remove_runs(self._results, command, removal.at_ms)
            )
        if is_later or is_repeated:
            self._forgotten.add((removal.lock, ""))

    def explain_changes(self, *, has_history: bool) -> list[str]:
        def is_done(one: LockLabel) -> bool:
            return self._results.find_successful_run(*one) is not None

        running = [(work.lock, work.label) for work in runs_in_progress(self._table).values()]
        done = [one for one in self._succeeded if is_done(one)]
        groups: tuple[tuple[Collection[LockLabel], str], ...] = (
            (
                done,
                f"Carried over {format_count(len(done), 'successful run')} from the history: {{}}.",
            ),
            (
                [one for one in (*self._unknown, *running) if not is_done(one)],
                "These runs had begun, and their outcome is unknown. They can run again, so check "
                "whether they did their work: {}.",
            ),
            (
                self._left_out,
                "These runs succeeded, but CAN RUN AGAIN, because the snapshot's cluster version "
                "or its job limit leaves no room for them: {}.",
            ),
            (
                self._forgotten,
                "Labels were forgotten or jobs retired since, and the restore repeats that. Check "
                "these locks with gorilla job show: {}.",
            ),
            (
                self._paused,
                "Jobs were paused or resumed since. Check them with gorilla job show: {}.",
            ),
            (
                self._departed,
                "Machines have left jobs since. A schedule that ended and was only registered "
                "again is not monitored until its next start. Check with gorilla job show: {}.",
            ),
        )
        paragraphs = [text.format(_format_labels(labels)) for labels, text in groups if labels]
        if has_history and not self._succeeded and not self._left_out:
            paragraphs.insert(0, "The history has no successful run to carry over.")
        return paragraphs


def _holder_name(hold: Hold) -> str:
    return make_holder(hold.owner, hold.identity or "")


def _with_start(runs: RunHistory, due: DueTime, holder: str, cluster_version: int) -> RunHistory:
    if is_start_before_end(runs, due):
        return runs
    runs = replace(runs, schedules=tuple(_with_starters_assumed(x, due) for x in runs.schedules))
    if cluster_version >= JOB_PROVENANCE_LEVEL:
        runs = with_schedule_begun(runs, due, holder)
    return replace(runs, schedules=schedules_after_start(runs, due, holder, cluster_version))


def _with_starters_assumed(schedule: Schedule, due: DueTime) -> Schedule:
    """Assume that the machines of the latest due time started ``due`` too.

    The history has only the start that got the lock, so all other machines would look lost.
    """
    latest_ms = schedule.last_due_wall_ms
    if schedule.expression != due.expression or due.wall_ms <= latest_ms:
        return schedule
    starters = (_with_start_assumed(one, latest_ms, due.wall_ms) for one in schedule.starters)
    return replace(schedule, starters=tuple(starters))


def _with_start_assumed(starter: Starter, latest_ms: int, due_ms: int) -> Starter:
    if starter.left_wall_ms or starter.last_due_wall_ms < latest_ms:
        return starter
    # Without a start time, an assumed start can't make two users seem to share the job.
    users = (
        replace(one, awaited_after_wall_ms=due_ms, started_wall_ms=0)
        if latest_ms <= one.awaited_after_wall_ms < due_ms
        else one
        for one in starter.users
    )
    return replace(starter, last_due_wall_ms=due_ms, users=tuple(users))


def _make_run(hold: Hold, work: RunInProgress, cluster_version: int) -> JobRun:
    """Return the run of an ended hold, with the fields that the cluster version has."""
    end, ended_ms = _classify_run_end(hold), hold.ended_ms or hold.granted_ms
    fields = (hold.once_for or "", _holder_name(hold), hold.fencing_token, ended_ms, end)
    run = JobRun(*fields, hold.exit_code, hold.signal or "")
    if cluster_version >= JOBS_LEVEL:
        run = replace(
            run, held_ms=hold.held_ms, period_s=work.period_s, due_wall_ms=work.due_wall_ms
        )
    if cluster_version >= FAILURE_TEXTS_LEVEL:
        run = replace(run, failure=hold.failure)
    if cluster_version >= JOB_PROVENANCE_LEVEL:
        is_forced = hold.ended_by is EndedBy.FORCED if end is RunEndStatus.LOST else None
        run = replace(run, machine=work.machine, is_forced=is_forced)
    return run


def _classify_run_end(hold: Hold) -> RunEndStatus:
    if hold.outcome is not None:
        return RunEndStatus(hold.outcome)
    is_lost = hold.ended_by in {EndedBy.EXPIRED, EndedBy.FORCED}
    return (
        RunEndStatus.LOST
        if is_lost or hold.end_reason == SESSION_EXPIRED_REASON
        else RunEndStatus.UNKNOWN
    )


def _all_runs(runs: RunHistory) -> list[JobRun]:
    return [run for run in (*runs.done, *runs.undone, runs.last) if run is not None]


def _last_use_ms(runs: RunHistory) -> int:
    starts = (one.last_start_wall_ms for one in (*runs.schedules, *runs.ended))
    return max((*starts, *(run.wall_ms for run in _all_runs(runs))), default=0)


def _make_removal_command(removal: RunRemoval, runs: RunHistory) -> ForgetRuns | None:
    """Rebuild the command that ``removal`` recorded; return None if its label is unknown."""
    if removal.retires:
        schedule = _SCHEDULE_IN_REASON_PATTERN.match(removal.reason)
        return RetireJob(runs.lock, canonical_expression(schedule[1]) if schedule else "")
    if not removal.reason.startswith("[label "):
        return ForgetRuns(runs.lock, "")
    # A label may contain brackets, so the record alone does not show where the label ends.
    reason = f"{to_nfc(removal.reason)} "
    named = [run.label for run in _all_runs(runs) if reason.startswith(f"[label {run.label}] ")]
    return ForgetRuns(runs.lock, max(named, key=len)) if named else None


def _format_labels(labels: Collection[LockLabel]) -> str:
    shown = ((lock, format_due_time(label, with_schedule=True) or label) for lock, label in labels)
    names = sorted({f"{lock} for {label}" if label else lock for lock, label in shown})
    more = f"; and {len(names) - LISTED_ITEMS_MAX} more" if len(names) > LISTED_ITEMS_MAX else ""
    return "; ".join(names[:LISTED_ITEMS_MAX]) + more
