"""The points at which a node may answer reads."""

from gorilla.service.errors import StartingError
from gorilla.service.ports import Consensus
from gorilla.service.replication import staleness
from gorilla.service.replication.replica import LockReplica
from gorilla.service.settings import LockSettings
from gorilla.service.time import EventLoop


class ReadPoints:
    """The points in the log that reads are answered from."""

    def __init__(
        self, consensus: Consensus, replica: LockReplica, loop: EventLoop, settings: LockSettings
    ) -> None:
        """Confirm reads from ``replica`` through ``consensus``."""
        self._consensus = consensus
        self._replica = replica
        self._loop = loop
        self._settings = settings

    async def confirmed_ms(self) -> int:
        """Wait until a linearizable read is possible; return its cluster time.

        Raises:
            NotServedError: No leader confirmed that this node's state is the latest.

        """
        patience_s = self._settings.request_deadline_s
        if self._consensus.view().leader is None:
            patience_s = min(patience_s, self._settings.leader_grace_s)
        point = await self._consensus.read_point(self._loop.time() + patience_s)
        return max(self._replica.table.now_ms, point.now_ms)

    async def moment(self, *, stale: bool) -> tuple[int, int | None]:
        """Return the cluster time of a read and, for a stale read, the age of the state.

        Args:
            stale: Read the state at once, without the leader's confirmation.

        Raises:
            NotServedError: As :meth:`confirmed_ms`; or there is no state yet.

        """
        if not stale:
            return await self.confirmed_ms(), None
        view = self._consensus.view()
        if not (self._replica.applied_index or view.caught_up):
            raise StartingError("this node has no state yet")
        age_ms = staleness.age_ms(view, self._replica)
        return max(self._replica.table.now_ms, self._replica.now_ms()), age_ms
