"""The route that ends the hold-off (the period without grants after a restore) early."""

import logging

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import OPERATE_PERMISSION, WRITE_PROBLEMS, RouteGroup, route
from gorilla.api.dependencies import ApiDependencies
from gorilla.domain.commands import EndHoldOff
from gorilla.domain.outcomes import Done
from gorilla.service.hold_off import describe_hold_off
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.hold_off import EndHoldOffBody, HoldOffReportBody
from gorilla.wire.problems import ProblemCode as Code

log = logging.getLogger(__name__)


class HoldOffRoutes(RouteGroup):
    tag = "cluster"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._reads = deps.reads

    @route(
        "POST",
        "/api/v1/cluster/end-hold-off",
        "endHoldOff",
        OPERATE_PERMISSION,
        body=EndHoldOffBody,
        example={"owner": "anna", "reason": "all jobs were restarted"},
        problems=(Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def end_hold_off(
        self, call: ApiCall, owner: str, reason: str, key: IdempotencyKey | None
    ) -> HoldOffReportBody:
        """End the hold-off after a restore.

        Locks are granted again, including any that the lost cluster granted after its snapshot. If
        such a holder is still running, its lock then has two holders. Restored sessions get no
        further keepalive, and the hold-off lasts until their last keepalive has expired. The
        request is safe to repeat.

        Returns:
            The remaining hold-off.
        """
        # This node may not have applied the finalisation that another node has just confirmed.
        await self._reads.wait_for_linearizable_read()
        done = call.expect_outcome(
            await self._commands.submit_if_supported(EndHoldOff(), key), Done
        )
        if done.changed and not call.replayed:
            log.warning("%r ended the hold-off early: %r", call.caller.format_actor(owner), reason)
        left = describe_hold_off(self._commands.replica)
        return HoldOffReportBody(shortened=done.changed, hold_off=left)
