"""Changes to the cluster itself: membership, leadership and draining.

The leader enforces the rules for these changes. This service guarantees a timely response, limits
the pending changes per node, and reports when the outcome of a change is unknown.
"""

import asyncio
import logging
from typing import Final

from gorilla.service.errors import (
    DrainingError,
    NoLeaderError,
    OutcomeUnknownError,
    OverloadedError,
)
from gorilla.service.ports import Change, ChangeReport, MembershipPort

log = logging.getLogger(__name__)

PENDING_CHANGES_MAX: Final = 8
"""Maximum number of pending changes on a node; the leader makes one at a time anyway."""

CHANGE_RESULT_GRACE_S: Final = 1.0
"""Time after a change's deadline during which its result is still awaited."""


class MembershipService:
    """Sends cluster changes to the leader, and bounds how long each caller waits."""

    def __init__(self, membership: MembershipPort, loop: asyncio.AbstractEventLoop) -> None:
        self._membership = membership
        self._loop = loop
        self._pending_changes = 0
        self._stopping = False

    async def change(
        self, change: Change, *, timeout_s: float, force: bool = False, dry_run: bool = False
    ) -> ChangeReport:
        """Make a change, or report what it would do.

        Args:
            change: The change to make.
            timeout_s: How long the caller waits (seconds).
            force: Skip the checks that members are up and have caught up, but no other check.
            dry_run: Change nothing.

        Raises:
            MemberNotFoundError: No such member; nothing was done.
            ChangeRefusedError: The change is not allowed, or not now; nothing was done.
            NotServedError: No leader, a stopping node or too many changes; nothing was done.
            OutcomeUnknownError: The change may have been made, or may still be.

        """
        if self._stopping:
            raise DrainingError("this node is stopping; try another node")
        if self._pending_changes >= PENDING_CHANGES_MAX:
            message = (
                f"{PENDING_CHANGES_MAX} changes of the cluster are already waiting on this node"
            )
            raise OverloadedError(message)
        self._pending_changes += 1
        try:
            report = await self._change(change, timeout_s, force=force, dry_run=dry_run)
        finally:
            self._pending_changes -= 1
        if report.done and report.steps:
            log.info("the cluster was changed: %s", "; ".join(report.steps))
        return report

    def stop(self) -> None:
        """Refuse new changes; those in flight still complete."""
        self._stopping = True

    async def _change(
        self, change: Change, timeout_s: float, *, force: bool, dry_run: bool
    ) -> ChangeReport:
        deadline_s = self._loop.time() + timeout_s
        try:
            async with asyncio.timeout_at(deadline_s + CHANGE_RESULT_GRACE_S):
                return await self._membership.change(
                    change, force=force, dry_run=dry_run, deadline_s=deadline_s
                )
        except TimeoutError as error:
            if dry_run:
                raise NoLeaderError(f"no leader responded within {timeout_s:g} s") from error
            raise OutcomeUnknownError(timeout_s) from error
