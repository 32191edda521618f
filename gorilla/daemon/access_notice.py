"""Warns in the log, at the start of a node, if access is open or can't work yet."""

import asyncio
import logging
from typing import Final

from gorilla.config import Address
from gorilla.service.access.control import FINALISE, AccessControl, AccessMode
from gorilla.service.background import Recurring
from gorilla.service.cluster import ClusterService

log = logging.getLogger(__name__)

LOOK_EVERY_S: Final = 5.0
"""Interval until a node is ready, and knows the cluster version (seconds)."""


class AccessNotice:
    """Logs one line if access is open to other machines, or if it can't have tokens yet."""

    def __init__(self, access: AccessControl, address: Address, cluster: ClusterService) -> None:
        """Tell ``access`` who can reach the API, and look after it.

        Args:
            access: The access control of this node.
            address: The address where the API listens.
            cluster: Knows when this node is ready.

        """
        self._access = access
        self._cluster = cluster
        self._is_ready = False
        access.is_public = not address.is_loopback
        if access.mode is not AccessMode.OPEN:
            loop = asyncio.get_running_loop()
            Recurring(
                loop, "notice of access", self._look, LOOK_EVERY_S, lambda: not self._is_ready
            ).start()
        elif access.is_public:
            log.warning(
                "access is open: whoever can reach %s may acquire and break every lock; set"
                " access.mode as docs/operations/access.md says, or listen on 127.0.0.1",
                address,
            )

    def _look(self) -> None:
        self._is_ready = self._cluster.readiness().ready
        if self._is_ready and self._access.awaits_upgrade:
            log.warning("access.mode is %s. %s", self._access.mode, FINALISE)
