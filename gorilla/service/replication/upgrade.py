"""Finalises a rolling upgrade: the leader raises the cluster version.

``gorilla.domain.versions`` explains cluster versions; docs/operations/upgrading.md is for
operators.
"""

import asyncio
import logging
from typing import Final

from gorilla.domain.commands import Command
from gorilla.domain.versions import command_level
from gorilla.service.background import wait_for_event
from gorilla.service.errors import UpgradeUnfinishedError
from gorilla.service.ports import Consensus, ConsensusView, Role
from gorilla.service.replication.replica import LockReplica

_log = logging.getLogger("gorilla.service.upgrade")

CHECK_INTERVAL_S: Final = 1.0


def require_command_supported(command: Command, replica: LockReplica) -> None:
    """Refuse a command that must not be written until an upgrade is finalised.

    Raises:
        UpgradeUnfinishedError: The cluster version is too low, as far as this node knows.

    """
    needed, version = command_level(command), replica.table.cluster_version
    if needed > version:
        raise UpgradeUnfinishedError(needed, version)


class UpgradeFinaliser:
    """Raises the cluster version, automatically or on request, once all members support it."""

    def __init__(self, consensus: Consensus, replica: LockReplica, allowed: int) -> None:
        """Raise the cluster version automatically up to ``allowed``, and further on request."""
        self._consensus = consensus
        self._replica = replica
        self._allowed = allowed
        self._logged = ""

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            self.finalise_if_possible()
            await wait_for_event(stop, CHECK_INTERVAL_S)

    @property
    def is_active_leader(self) -> bool:
        replica = self._replica
        # The first entry of a new cluster raises the version.
        is_leader = self._consensus.view().role is Role.LEADER
        return is_leader and replica.is_leading and not replica.awaits_first_entry

    @property
    def cluster_version(self) -> int:
        return self._replica.table.cluster_version

    @property
    def required_level(self) -> int:
        return max(self.cluster_version, self._replica.proposed_version)

    def finalise_if_possible(self) -> None:
        """Raise the cluster version as far as the setting allows, if all members support it."""
        target = min(self._allowed, self._replica.supported)
        if target > self.cluster_version and self.is_active_leader:
            obstacle = self.finalise(target)
            if obstacle is not None:
                self._log_once(f"the cluster version is not raised to {target} yet: {obstacle}")

    def finalise(self, target: int, *, dry_run: bool = False) -> str | None:
        """Raise the cluster version with the next entry, or return why that is not possible."""
        obstacle = _find_upgrade_blocker(self._consensus.view(), self._replica.supported, target)
        if obstacle is None and not dry_run:
            self._log_once(
                f"every member supports feature level {target}: the upgrade is finalised"
            )
            self._replica.raise_cluster_version(target)
        return obstacle

    def _log_once(self, text: str) -> None:
        """Log a message for the operator, unless it repeats the last one."""
        if text != self._logged:
            self._logged = text
            _log.info("%s", text)


def _find_upgrade_blocker(view: ConsensusView, supported: int, target: int) -> str | None:
    """Describe the node that prevents raising the cluster version to ``target``, or None."""
    if supported < target:
        return f"{view.me.name} supports feature level {supported}"
    if view.has_learner:
        return "a new node is being added"
    for other in view.progress:
        if not other.connected or other.level is None:
            return f"{other.member.name} is not connected"
        if other.level < target:
            return f"{other.member.name} supports feature level {other.level}"
    return None
