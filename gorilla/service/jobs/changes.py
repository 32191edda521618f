"""Lists what has changed in a job within a period, the most important first."""

from gorilla.service.jobs.beginnings import list_unreported_findings
from gorilla.service.jobs.comparisons import Comparison, Period
from gorilla.service.jobs.endings import find_improvement, find_return, list_schedule_ends
from gorilla.service.jobs.instability import may_be_unstable
from gorilla.service.jobs.lapses import find_repair, find_skip
from gorilla.service.jobs.past import START_LAG_MS_MAX
from gorilla.service.jobs.problems import Finding
from gorilla.service.jobs.records import list_latest_runs
from gorilla.service.jobs.states import JobStatus


def list_changes(comparison: Comparison) -> list[Finding]:
    """Return all that a reader has yet to hear about a job."""
    unreported = list_unreported_findings(comparison)
    problems = [finding for finding in unreported if finding.is_problem]
    warnings = [finding for finding in unreported if not finding.is_problem]
    # Beside a new problem, the end of another is not worth a word.
    improvement = None if problems else find_improvement(comparison)
    changes = (
        *problems,
        improvement,
        *list_schedule_ends(comparison),
        *warnings,
        find_skip(comparison),
        find_repair(comparison),
        find_return(comparison),
    )
    return [change for change in changes if change is not None]


def may_have_changed(present: JobStatus, period: Period) -> bool:
    """Return false if ``present`` shows, without calendar work, that there is no change."""
    if period.since_ms is None:
        return present.is_problem or present.has_warning or _is_in_flux(present, period.until_ms)
    # The margin also covers the difference between the leader's clock and this node's estimate.
    return _is_in_flux(present, period.since_ms - 2 * START_LAG_MS_MAX)


def _is_in_flux(present: JobStatus, since_ms: int) -> bool:
    """Return whether the job's findings may have changed after ``since_ms``."""
    if present.since_wall_ms > since_ms:
        return True
    # The cause of an overrun and an instability change with time, while the status stays valid.
    if present.is_overrun and present.is_running:
        return True
    if may_be_unstable(present.runs, since_ms):
        return True
    # The status of a job without a schedule is valid since ever, so only its runs show a change.
    return any(run.wall_ms > since_ms for run in list_latest_runs(present.runs))
