"""Proxies for consensus and membership, so that the API can respond while the node starts."""

from collections.abc import Callable, Sequence

from gorilla.consensus.formation.actions import AwaitedMember, format_public_waiting_reason
from gorilla.service.errors import StartingError
from gorilla.service.ports import (
    Change,
    ChangeReport,
    Consensus,
    ConsensusView,
    Member,
    MembershipPort,
    ReadPoint,
    Role,
    UnformedReason,
)

_STARTING_MESSAGE = "the node is starting: it does not take part in the cluster yet"


class ConsensusGate:
    """A ``service.ports.Consensus`` proxy that reports "starting" until it is opened."""

    def __init__(self, me: Member) -> None:
        self._me = me
        self._inner: Consensus | None = None
        self._cluster_id = ""
        self._percent: Callable[[], int] = lambda: 0
        self._unformed: str | None = None
        self._unformed_reason: UnformedReason | None = None

    def set_awaited_members(self, waiting: Sequence[AwaitedMember]) -> None:
        """Set the reason, shown in the status, why this node belongs to no cluster yet."""
        self._unformed = format_public_waiting_reason(waiting)
        self._unformed_reason = waiting[0].code if waiting else None

    def set_startup_progress(self, cluster_id: str, percent: Callable[[], int]) -> None:
        """Set the cluster id (empty if none yet) and a function that reports start-up progress."""
        self._cluster_id, self._percent = cluster_id, percent

    def open(self, consensus: Consensus) -> None:
        """Delegate all further calls to ``consensus``."""
        self._inner = consensus

    def view(self) -> ConsensusView:
        """Return the node's consensus state; while starting, report a follower with no leader."""
        if self._inner is not None:
            return self._inner.view()
        return ConsensusView(
            cluster_id=self._cluster_id,
            me=self._me,
            role=Role.FOLLOWER,
            term=0,
            leader=None,
            commit_index=0,
            applied_index=0,
            last_index=0,
            snapshot_index=0,
            caught_up=False,
            progress=(),
            read_percent=self._percent() if self._cluster_id else None,
            unformed=self._unformed,
            unformed_reason=self._unformed_reason,
        )

    def submit_batch(self, batch_number: int, batch: bytes) -> bool:
        """Submit a batch of commands to the leader; return False while the node is starting."""
        return self._inner is not None and self._inner.submit_batch(batch_number, batch)

    async def read_point(self, deadline_s: float) -> ReadPoint:
        """Wait until a linearizable read may be served.

        Raises:
            StartingError: The cluster is not formed yet, or the node is still reading its journal.

        """
        if self._inner is None:
            # With access control on, `status` and `doctor` see nothing but this message.
            why = self._unformed
            raise StartingError(
                _STARTING_MESSAGE if why is None else f"this node is starting: {why}"
            )
        return await self._inner.read_point(deadline_s)


class MembershipGate:
    """A proxy for the service's membership port that reports "starting" until it is opened."""

    def __init__(self) -> None:
        self._inner: MembershipPort | None = None

    def open(self, membership: MembershipPort) -> None:
        """Delegate all further calls to ``membership``."""
        self._inner = membership

    async def change(
        self, change: Change, *, force: bool, dry_run: bool, deadline_s: float
    ) -> ChangeReport:
        """Make a membership change.

        Raises:
            StartingError: The cluster is not formed yet, or the node is still reading its journal.

        """
        if self._inner is None:
            raise StartingError(_STARTING_MESSAGE)
        return await self._inner.change(change, force=force, dry_run=dry_run, deadline_s=deadline_s)
