"""Finds out whether a job keeps changing between failure and success, from its retained runs."""

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise, zip_longest
from typing import Final, NamedTuple

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, RunHistory
from gorilla.service.jobs.records import ActiveRun, as_active_run, belongs_to_schedule
from gorilla.service.jobs.states import ScheduleStatus
from gorilla.service.jobs.takeovers import is_prompt_takeover

RELAPSE_MS_MAX: Final = 65 * 60_000
"""A job is unstable if it fails, succeeds, and fails again within this time. It has settled when
its runs have had one outcome for as long. This is over an hour, so that jitter decides nothing."""

STEADY_FAILURES: Final = 10
STEADY_SUCCESSES: Final = 60
"""So many runs with one outcome settle a job too, before those that show the relapse are dropped.
The failed run of each standby counts, because each is recorded."""


class _Streaks(NamedTuple):
    """A job's latest streaks of equal outcomes, in order; only ``successes`` may be empty."""

    earlier: list[JobRun]
    between: list[JobRun]
    failures: list[JobRun]
    successes: list[JobRun]


def may_be_unstable(runs: RunHistory, at_ms: int) -> bool:
    """Return false if, from ``at_ms`` on, only a new run can make the job unstable."""
    if not runs.done or not runs.undone:
        return False
    if runs.undone[-1].wall_ms <= at_ms - RELAPSE_MS_MAX:
        return False
    # The recovery, the relapse, and the settling can each take that long.
    earlier_ms = range(at_ms - 3 * RELAPSE_MS_MAX, runs.done[-1].wall_ms + 1)
    return any(run.wall_ms in earlier_ms for run in runs.undone[:-1])


def find_relapse(
    ended: Sequence[JobRun], active: ActiveRun | None, at_ms: int, *, is_failing: bool
) -> JobRun | None:
    """Unstable: the latest failures came soon after earlier ones, and the job has yet to settle.

    Args:
        ended: The successes and failures of one schedule, oldest first.
        is_failing: False if a final failure among them is no problem, as a takeover is awaited.

    Returns:
        The latest failure of an unstable job.

    """
    outcomes = list(_select_outcomes(ended, active))
    if len(outcomes) <= 1:
        return None
    if not is_failing and not _is_success(outcomes[-1]):
        outcomes.pop()
    streaks = _split_streaks(outcomes)
    if streaks is None:
        return None
    earlier, between, failures, successes = streaks
    if _has_recovered(earlier[-1], between, failures[0].wall_ms):
        return None  # these are two separate problems
    if _has_recovered(failures[-1], successes, at_ms) or _has_failed_steadily(
        ended, streaks, at_ms
    ):
        return None
    return failures[-1]


def _split_streaks(outcomes: Sequence[JobRun]) -> _Streaks | None:
    streaks = [list(streak) for _, streak in groupby(outcomes, _is_success)]
    if not _is_success(outcomes[-1]):
        streaks.append([])
    if len(streaks) < len(_Streaks._fields):
        return None
    return _Streaks(*streaks[-len(_Streaks._fields) :])


def _has_failed_steadily(ended: Sequence[JobRun], streaks: _Streaks, at_ms: int) -> bool:
    """Return whether the latest failures have lasted so long that they are a plain failure."""
    until_ms = streaks.successes[0].wall_ms if streaks.successes else at_ms
    if until_ms - streaks.failures[0].wall_ms >= RELAPSE_MS_MAX:
        return True
    if len(streaks.failures) == 1:
        return False  # many standbys may have failed at one due time
    streak_ms = range(streaks.between[-1].wall_ms + 1, until_ms + 1)
    failed_runs = [run for run in ended if run.wall_ms in streak_ms and not _is_success(run)]
    return len(failed_runs) >= STEADY_FAILURES


def may_have_dropped_relapse(past: RunHistory, status: ScheduleStatus, at_ms: int) -> bool:
    """Return whether many later failures may have dropped those that made a job unstable.

    Only the gaps between the successes remain of them. ``past`` has the runs up to ``at_ms``.
    """
    schedule, after = status.schedule, status.calendar.after
    if not schedule.dropped_due_wall_ms or len(past.undone) >= STEADY_FAILURES:
        return False
    done_ms = [run.due_wall_ms for run in past.done if belongs_to_schedule(schedule, run)]
    last_ms = steady_ms = max(done_ms, default=0)
    for _ in range(STEADY_FAILURES):
        steady_ms = after(steady_ms)
    if at_ms >= min(steady_ms, after(last_ms) + RELAPSE_MS_MAX):
        return False  # it would have settled by then
    for earlier_ms, later_ms in pairwise(done_ms):
        is_recent = last_ms - later_ms < RELAPSE_MS_MAX
        if is_recent and after(earlier_ms) < later_ms:
            return True
    return False


def _has_recovered(failure: JobRun, successes: Sequence[JobRun], at_ms: int) -> bool:
    return len(successes) >= STEADY_SUCCESSES or not 0 <= at_ms - failure.wall_ms < RELAPSE_MS_MAX


def _select_outcomes(ended: Sequence[JobRun], active: ActiveRun | None) -> Iterator[JobRun]:
    """Leave out catch-ups of earlier due times, and failures that a standby took over."""
    due_ms = 0
    for run, later in zip_longest(ended, ended[1:]):
        if run.due_wall_ms < due_ms:
            continue
        due_ms = run.due_wall_ms
        following = active if later is None else as_active_run("", later)
        if following is None or not is_prompt_takeover(run, following):
            yield run


def _is_success(run: JobRun) -> bool:
    return run.end is RunEndStatus.SUCCEEDED
