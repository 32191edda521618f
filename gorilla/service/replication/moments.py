"""The points at which a node may answer reads, and the time left of a lease in an answer."""

import math

from msgspec.structs import replace

from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.outcomes import (
    Granted,
    GrantedAll,
    Renewed,
    RenewedAll,
    Replayed,
    SessionAlive,
)
from gorilla.service.errors import StartingError
from gorilla.service.ports import Consensus
from gorilla.service.replication import staleness
from gorilla.service.replication.replica import LockReplica
from gorilla.service.settings import LockSettings
from gorilla.service.time import SLEWED_MAX, EventLoop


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


def left_ms(remaining_ms: int, passed_s: float) -> int:
    """Return the time left of a lease at the moment when the answer goes out (milliseconds).

    ``remaining_ms`` counts from the entry's stamp. The stamp came after the request, so at most the
    time since the request has passed (``passed_s``, by the event loop's clock, which may be
    slewed). A lease lasts a little longer than promised. Half of that surplus covers a prompt
    answer, so that it shows exactly the time that was asked for.
    """
    passed_ms = math.ceil(passed_s / (1 - SLEWED_MAX) * 1_000)
    spare_ms = (deadline_ms(0, remaining_ms) - remaining_ms) // 2
    return remaining_ms if passed_ms <= spare_ms else max(0, remaining_ms - passed_ms)


def replayed_now(replayed: Replayed, passed_s: float) -> Replayed:
    """Return a repeated answer with the time that is left now, as :func:`left_ms` counts it."""
    earlier = replayed.outcome
    if not isinstance(earlier, Granted | GrantedAll | Renewed | RenewedAll | SessionAlive):
        return replayed
    left = left_ms(earlier.remaining_ms, passed_s)
    return Replayed(replace(earlier, remaining_ms=left))
