"""Finds out whether a job keeps changing between failure and success, from its retained runs."""

from collections.abc import Iterator, Sequence
from itertools import groupby, zip_longest
from typing import Final

from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, RunHistory
from gorilla.service.jobs.records import ActiveRun, as_active_run
from gorilla.service.jobs.takeovers import is_prompt_takeover

RELAPSE_MS_MAX: Final = 65 * 60_000
"""A job is unstable if it fails, succeeds, and fails again within this time. It has settled when
its runs have had one outcome for as long. This is over an hour, so that jitter decides nothing."""

STEADY_FAILURES: Final = 10
STEADY_SUCCESSES: Final = 60
"""So many equal outcomes in a row settle a job too, before the runs that show the relapse are
dropped."""


def may_be_unstable(runs: RunHistory, at_ms: int) -> bool:
    """Return false if, from ``at_ms`` on, only a new run can make the job unstable."""
    return len(runs.undone) > 1 and runs.undone[-1].wall_ms > at_ms - RELAPSE_MS_MAX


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
    if outcomes and not is_failing and not _is_success(outcomes[-1]):
        outcomes.pop()
    streaks = [list(same) for _, same in groupby(outcomes, _is_success)]
    successes = streaks.pop() if streaks and _is_success(streaks[-1][0]) else []
    if len(streaks) < 3:  # noqa: PLR2004
        return None
    earlier, between, failures = streaks[-3:]
    failing_until_ms = successes[0].wall_ms if successes else at_ms
    is_relapse = not _has_recovered(earlier[-1], between, failures[0].wall_ms)
    is_steady = (
        len(failures) >= STEADY_FAILURES or failing_until_ms - failures[0].wall_ms >= RELAPSE_MS_MAX
    )
    has_settled = is_steady or _has_recovered(failures[-1], successes, at_ms)
    return failures[-1] if is_relapse and not has_settled else None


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
        if _is_success(run) or not (following and is_prompt_takeover(run, following)):
            yield run


def _is_success(run: JobRun) -> bool:
    return run.end is RunEndStatus.SUCCEEDED
