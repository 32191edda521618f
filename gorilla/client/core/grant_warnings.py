"""Logs warnings about grants and starts that differ from what the program probably expects."""

import threading
from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Final

from gorilla.client.errors import AlreadyDone, AttemptsExhausted, Conflict, Overdue
from gorilla.client.log import log
from gorilla.text.quantities import format_duration
from gorilla.wire.bodies import LockBody
from gorilla.wire.lock_requests import GroupBody

if TYPE_CHECKING:
    from gorilla.client.core.retry import Requester
    from gorilla.client.recurrence import Recurrence

WARNED_LOCK_NAMES_MAX: Final = 4096

ZONE_DIFFERENCE_S_MIN: Final = 15 * 60
"""The smallest difference between the UTC offsets of two time zones."""

SHORT_GRANT_TOLERANCE_FRACTION: Final = 0.01
SHORT_GRANT_TOLERANCE_S: Final = 0.05
"""A grant counts as too short if it falls below the requested timeout by more than
``SHORT_GRANT_TOLERANCE_FRACTION`` of that timeout plus this many seconds."""


class ShortGrantWarnings:
    """Warns about locks that the cluster grants for less time than requested."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._warned: dict[str, None] = {}

    def check(
        self, name: str, requested_s: float, left_s: float, locks: Sequence[LockBody] = ()
    ) -> None:
        """Warn, once per ``name``, if the lock was granted for less than ``requested_s``.

        ``left_s`` is the remaining time in the response; ``locks`` give the full length of the
        grant.
        """
        least_s = requested_s * (1 - SHORT_GRANT_TOLERANCE_FRACTION) - SHORT_GRANT_TOLERANCE_S
        if left_s >= least_s or name in self._warned:
            return
        given_s = max(left_s, min(map(grant_length_s, locks), default=0.0))
        if given_s >= least_s:
            return
        with self._mutex:
            self._warned[name] = None
            while len(self._warned) > WARNED_LOCK_NAMES_MAX:
                del self._warned[next(iter(self._warned))]
        log.warning(
            "%r is granted for %s at a time, not for the requested %s: the cluster allows no more",
            name,
            format_duration(given_s),
            format_duration(requested_s),
        )


def warn_if_already_held(grant: LockBody | GroupBody) -> None:
    """Warn if the cluster returned a hold that the owner already had."""
    if grant.repeated is True:
        locks = grant.locks if isinstance(grant, GroupBody) else (grant,)
        log.warning(
            "%r already held %r (fencing token %d): if another job has the same owner, both are at "
            "work now. Pass reuse=False to exclude it, or reuse=True if this is intended",
            locks[0].owner,
            ", ".join(lock.resource for lock in locks),
            locks[0].fencing_token,
        )


def warn_if_earlier_period_failed(grant: LockBody | GroupBody) -> None:
    """Warn if this run is for a new period, although an earlier period's last run failed."""
    lock = grant.locks[0] if isinstance(grant, GroupBody) else grant
    if lock.failed_run:
        log.warning(
            "this run of %r is for %r, and a later start in that period is skipped; the run for %r "
            "failed and stays undone. To repeat a run, give its label, or state a schedule",
            lock.resource,
            lock.once_for,
            lock.failed_run.label,
        )


def warn_if_start_is_doubtful(
    requester: "Requester", start: "Recurrence", outcome: LockBody | GroupBody | Conflict
) -> None:
    """Show the node's warning about a scheduled start, and the likely cause on this machine."""
    if isinstance(outcome, Conflict):
        if not isinstance(outcome, AlreadyDone | Overdue | AttemptsExhausted):
            return  # the caller may try again, and would repeat the warning
        warning, late_s = outcome.problem and outcome.problem.schedule_warning, 0.0
    else:
        lock = outcome.locks[0] if isinstance(outcome, GroupBody) else outcome
        warning, late_s = lock.schedule_warning, 0.0
        if start.is_explicit and start.started_at and lock.due_at_ms:
            # Nodes don't judge an explicit start, but only the client knows where its zone is from.
            late_s = start.started_at.timestamp() - lock.due_at_ms / 1_000
    if not warning and late_s < ZONE_DIFFERENCE_S_MIN:
        return
    doubt = start.describe_zone_doubt()
    if warning or doubt:
        warning = warning or f"This start is {format_duration(late_s)} after its due time."
        requester.endpoints.show_warning(f"{warning} {doubt}" if doubt else warning)


def grant_length_s(lock: LockBody) -> float:
    """Return the full length of a grant (seconds); older nodes report only whole seconds."""
    if lock.expire_at_ms and lock.updated_at_ms:
        return (lock.expire_at_ms - lock.updated_at_ms) / 1_000
    end, begin = map(datetime.fromisoformat, (lock.expire_at, lock.updated_at))
    return (end - begin).total_seconds()
