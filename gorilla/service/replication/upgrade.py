"""The end of a rolling upgrade: the leader raises the cluster version.

``gorilla.domain.versions`` explains cluster versions; docs/operations/upgrading.md is for
operators.
"""

import asyncio
import logging
from typing import Final

from gorilla.domain.commands import Command
from gorilla.domain.versions import command_level
from gorilla.service.background import is_set_within
from gorilla.service.errors import UpgradeUnfinishedError
from gorilla.service.ports import Consensus, ConsensusView, Role
from gorilla.service.replication.replica import LockReplica

_log = logging.getLogger("gorilla.service.upgrade")

LOOK_EVERY_S: Final = 1.0


def require_level(command: Command, replica: LockReplica) -> None:
    """Refuse a command that must not be written until an upgrade is finalised.

    Raises:
        UpgradeUnfinishedError: The cluster version is too low, as far as this node knows.

    """
    needed, version = command_level(command), replica.table.cluster_version
    if needed > version:
        raise UpgradeUnfinishedError(needed, version)


class UpgradeFinaliser:
    """The task that raises the cluster version, as far as the operator and all members allow."""

    def __init__(self, consensus: Consensus, replica: LockReplica, allowed: int) -> None:
        """``allowed`` is the highest level that the operator permits."""
        self._consensus = consensus
        self._replica = replica
        self._allowed = allowed
        self._logged = ""

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            self.step()
            await is_set_within(stop, LOOK_EVERY_S)

    def step(self) -> None:
        """Raise the cluster version if this node leads and nothing is in the way."""
        view = self._consensus.view()
        if view.role is not Role.LEADER or not self._replica.is_leading:
            return
        if self._replica.is_founding:
            return  # its first entry raises the version
        target = min(self._allowed, self._replica.supported)
        if target <= self._replica.table.cluster_version:
            return
        obstacle = _obstacle(view, target)
        if obstacle is None:
            self._log_once(
                f"every member supports feature level {target}: the upgrade is finalised"
            )
            self._replica.raise_to(target)
        else:
            self._log_once(f"the cluster version is not raised to {target} yet: {obstacle}")

    def _log_once(self, text: str) -> None:
        """Log a message for the operator, unless it repeats the last one."""
        if text != self._logged:
            self._logged = text
            _log.info("%s", text)


def _obstacle(view: ConsensusView, target: int) -> str | None:
    """Return the reason why a member can't take ``target``, or None."""
    for other in view.progress:
        if not other.connected or other.level is None:
            return f"{other.member.name} is not connected"
        if other.level < target:
            return f"{other.member.name} supports feature level {other.level}"
    return None
