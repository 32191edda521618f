"""Coordinates the starts of one scheduled job that wait for the cluster during an outage.

A cluster that serves ends overdue waits and orders the others. Clients have no calendar, so without
a cluster they compare start times instead: with ``skip_overdue`` only the newest start goes on
waiting, and otherwise only the oldest sends requests.
"""

from math import inf
from typing import Final

from gorilla.client.calls import locks
from gorilla.client.core.limits import WaitingStart
from gorilla.client.core.retry import Requester
from gorilla.client.errors import (
    GorillaError,
    OutcomeUnknown,
    Overdue,
    Refusal,
    RequestRefused,
    Unavailable,
)
from gorilla.client.recurrence import Recurrence
from gorilla.wire.problems import ProblemCode

POLL_S_PER_OLDER_START: Final = 0.1
POLL_S_MAX: Final = 5.0

PROBE_INTERVAL_S: Final = 15.0
PROBE_TIMEOUT_S: Final = 2.0
"""A start that waits for older starts checks with a read whether the cluster serves again."""

STUCK_AFTER_S: Final = 40.0
"""Older starts are passed if none of them reaches a serving cluster in this time: they may be
suspended, or have wrong settings."""


class QueuedStart:
    """One start's place among the waiting starts of its job; it has none before an outage."""

    def __init__(
        self, requester: Requester, resource: str, start: Recurrence, wait_s: float
    ) -> None:
        fields = start.schedule_fields
        self._requester = requester
        self._resource = resource
        self._skips_overdue = "skip_overdue" in fields
        job = resource, fields["schedule"], fields["time_zone"], self._skips_overdue
        started_at = start.started_at
        assert started_at is not None
        self._own = WaitingStart(repr(job), started_at.timestamp(), wait_s)

    def enter_or_yield(self, error: GorillaError) -> None:
        """Take a place after the outage's ``error``, unless a newer start replaces this one.

        Raises:
            Overdue: A newer start waits instead.
            OutcomeUnknown: The same, but an earlier request may have been granted.

        """
        own, starts = self._own, self._requester.waiting_starts
        starts.add(own)
        # The newer start may be for the same due time, so it must not give up sooner.
        if self._skips_overdue and starts.count(
            own.job,
            lambda other: other.started_wall_s > own.started_wall_s and other.wait_s >= own.wait_s,
        ):
            detail = f"This start is skipped, because a newer start of {self._resource!r} waits too"
            if isinstance(error, OutcomeUnknown):
                raise OutcomeUnknown(f"{detail}. Its request got {error}", error.refusal) from None
            detail = f"{detail}, and the cluster does not serve: {error}"
            refusal = Refusal(code=ProblemCode.OVERDUE, status=409, detail=detail)
            raise Overdue(refusal) from error

    def leave(self) -> None:
        self._requester.waiting_starts.discard(self._own)

    async def wait_for_older_starts(self, until_s: float) -> None:
        """Without ``skip_overdue``, wait until the older starts have reached the cluster."""
        own, requester = self._own, self._requester
        starts, before, probe_s, stuck_s = requester.waiting_starts, 0, -inf, inf
        while not self._skips_overdue and requester.now_s() < min(until_s, stuck_s):
            older = starts.count(own.job, lambda other: other.started_wall_s < own.started_wall_s)
            if not older:
                return
            starts.add(own)
            if older < before:
                stuck_s, probe_s = inf, requester.now_s() + PROBE_INTERVAL_S
            before = older
            if stuck_s == inf and requester.now_s() >= probe_s:
                probe_s = requester.now_s() + PROBE_INTERVAL_S
                if await self._is_cluster_serving():
                    stuck_s = requester.now_s() + STUCK_AFTER_S
            left_s = max(0.0, until_s - requester.now_s())
            await requester.pause(min(older * POLL_S_PER_OLDER_START, POLL_S_MAX, left_s))

    async def _is_cluster_serving(self) -> bool:
        requester = self._requester
        try:
            read = await requester.request(
                locks.explain(self._resource), deadline_s=PROBE_TIMEOUT_S
            )
        except Unavailable as error:
            requester.endpoints.note_outage(requester.now_s(), str(error))
            return False
        except RequestRefused:
            return True
        return not read.value.hold_off
