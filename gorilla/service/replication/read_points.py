"""Decides when a node may serve a read from its own state, and how old that state is."""

from gorilla.service.errors import StartingError
from gorilla.service.ports import Consensus, ConsensusView, Role
from gorilla.service.replication.replica import LockReplica
from gorilla.service.settings import LockSettings
from gorilla.service.time import EventLoop


class ReadBarrier:
    def __init__(
        self, consensus: Consensus, replica: LockReplica, loop: EventLoop, settings: LockSettings
    ) -> None:
        self._consensus = consensus
        self._replica = replica
        self._loop = loop
        self._settings = settings

    async def wait_for_linearizable_read(self) -> int:
        """Wait until a linearizable read is possible; return its cluster time.

        Raises:
            NotServedError: No leader confirmed that this node's state is the latest.

        """
        timeout_s = self._settings.request_deadline_s
        if self._consensus.view().leader is None:
            timeout_s = min(timeout_s, self._settings.leader_grace_s)
        point = await self._consensus.read_point(self._loop.time() + timeout_s)
        return max(self._replica.table.now_ms, point.now_ms)

    async def read_time(self, *, stale: bool) -> tuple[int, int | None]:
        """Return the cluster time of a read and, for a stale read, the age of the state.

        Args:
            stale: Read the state at once, without the leader's confirmation.

        Raises:
            NotServedError: As :meth:`wait_for_linearizable_read`; or there is no state yet.

        """
        if not stale:
            return await self.wait_for_linearizable_read(), None
        view = self._consensus.view()
        if not (self._replica.applied_index or view.caught_up):
            raise StartingError("this node has no state yet")
        age_ms = _state_age_ms(view, self._replica)
        return max(self._replica.table.now_ms, self._replica.now_ms()), age_ms


def _state_age_ms(view: ConsensusView, replica: LockReplica) -> int:
    """Return the approximate age of this node's state, for display only.

    On a leader, it is the time since the last contact with a majority. On a follower that has
    applied all known commits, it is the time since the last contact with the leader. Otherwise it
    is the age of the last applied entry.
    """
    if view.role is Role.LEADER:
        contact_s = _seconds_since_majority_contact(view)
    elif view.leader is not None and view.caught_up and view.applied_index >= view.commit_index:
        contact_s = _seconds_since_contact(view, view.leader.id)
    else:
        contact_s = None
    return replica.last_entry_age_ms() if contact_s is None else int(contact_s * 1_000)


def _seconds_since_contact(view: ConsensusView, member_id: str) -> float | None:
    for progress in view.progress:
        if progress.member.id == member_id:
            return progress.heard_s
    return None


def _seconds_since_majority_contact(view: ConsensusView) -> float | None:
    """Return the seconds since this node last heard from enough peers to form a majority."""
    others = [progress for progress in view.progress if progress.member.id != view.me.id]
    needed = (len(others) + 1) // 2
    if not needed:
        return 0.0
    heard_s = sorted(progress.heard_s for progress in others if progress.heard_s is not None)
    return heard_s[needed - 1] if len(heard_s) >= needed else None
