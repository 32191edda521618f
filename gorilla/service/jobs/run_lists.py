"""Lists a job's latest runs, together with the due times that had none."""

from collections.abc import Iterable, Iterator
from heapq import merge

from gorilla.domain.state.results import JobPause, JobRun, RunHistory
from gorilla.service.jobs.records import MissedRun, RunListEntry, belongs_to_schedule
from gorilla.service.jobs.rules import find_excused_times
from gorilla.service.jobs.states import JobStatus, ScheduleStatus


def recent_runs(status: JobStatus, now_ms: int, limit: int, labels_kept: int) -> list[RunListEntry]:
    """Return the latest runs and missed due times, the latest first."""
    runs, active = status.runs, status.active
    ended = {run.fencing_token: run for run in (*runs.done, *runs.undone, runs.last) if run}
    labels = {run.label for run in ended.values()} | {active.work.label if active else ""}
    is_full = len(runs.done) >= labels_kept
    sources: list[Iterable[RunListEntry]] = [
        sorted(ended.values(), key=_run_sort_key, reverse=True)
    ]
    for schedule in status.live_schedules:
        from_ms = _successes_retained_since_ms(schedule, runs, is_full=is_full)
        sources.append(_iter_overdue_runs(schedule, from_ms, now_ms, runs.pauses))
    shown: list[RunListEntry] = [] if active is None else [active]
    for entry in merge(*sources, key=_run_sort_key, reverse=True):
        if isinstance(entry, MissedRun) and entry.label in labels:
            continue
        shown.append(entry)
        if len(shown) >= limit:
            break
    return shown


def _run_sort_key(entry: RunListEntry) -> tuple[int, int]:
    if isinstance(entry, JobRun):
        return entry.due_wall_ms or entry.wall_ms, entry.fencing_token
    assert isinstance(entry, MissedRun)
    return entry.due_wall_ms, 0


def _successes_retained_since_ms(status: ScheduleStatus, runs: RunHistory, *, is_full: bool) -> int:
    """Return the time since which all successful runs are retained, so misses can be detected."""
    schedule = status.schedule
    own = (run for run in runs.done if belongs_to_schedule(schedule, run))
    oldest_ms = next((run.wall_ms for run in own), 0) if is_full else 0
    return max(schedule.first_due_wall_ms, oldest_ms)


def _iter_overdue_runs(
    status: ScheduleStatus, from_ms: int, now_ms: int, pauses: tuple[JobPause, ...]
) -> Iterator[MissedRun]:
    """Yield the due times since ``from_ms`` whose grace period has passed, latest first."""
    calendar, stated_ms = status.calendar, status.schedule.grace_ms
    due_ms = calendar.at_or_before(now_ms - stated_ms)
    while due_ms >= from_ms:
        missed_ms = due_ms + calendar.grace_ms(due_ms, stated_ms)
        if excused := find_excused_times(pauses, status.schedule, due_ms, missed_ms):
            due_ms = excused[0]
        elif missed_ms <= now_ms:
            yield MissedRun(calendar.label(due_ms), due_ms)
        due_ms = calendar.at_or_before(due_ms - 1)
