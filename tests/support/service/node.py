"""A single in-memory node, whose consensus can drop, delay, duplicate or refuse offers.

Everything runs on virtual time: sleeping is free, and waiting with nothing scheduled is an error.
"""

import asyncio
import functools
import selectors
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from enum import StrEnum
from typing import Any

from typing_extensions import override

from gorilla.domain import codec
from gorilla.domain.access import RecordAccessTokenUse
from gorilla.domain.commands import Batch, Entry
from gorilla.domain.outcomes import Outcome
from gorilla.domain.table import LockTable
from gorilla.service.access.authentication import (
    AccessControl,
    AccessMode,
    CredentialVerifier,
    VerifiedCredential,
)
from gorilla.service.access.quotas import IdentityLimits
from gorilla.service.access.tokens import TokenService
from gorilla.service.audit.archive import AuditArchive
from gorilla.service.audit.records import AuditStore
from gorilla.service.cluster import ClusterService
from gorilla.service.errors import NoLeaderError
from gorilla.service.events import EventLog, EventService
from gorilla.service.locks.concerns import ConcernMonitor, ConcernSettings
from gorilla.service.locks.overviews import OverviewService
from gorilla.service.locks.service import LockService
from gorilla.service.locks.sessions import SessionService
from gorilla.service.ports import ConsensusView, Member, MemberProgress, ReadPoint, Role
from gorilla.service.replication.proposals import ProposalLimits, Proposals
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.submission import CommandSubmitter
from gorilla.service.settings import LockSettings
from gorilla.tls.names import ClientCertificate
from gorilla.wire.names import ELECTION_LOCK_PREFIX
from tests.support.domain.builders import raised
from tests.support.service.acquiring import request_lock

ORIGIN = "gorilla-1/a"
WALL_START_MS = 1_700_000_000_000

_JUMP_S_MIN = 1e-6
"""Less than this might be lost in rounding, and virtual time would stand still."""


class _JumpingSelector(selectors.DefaultSelector):
    """A selector that advances virtual time instead of blocking."""

    now_s = 1_000.0

    @override
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events = super().select(0)
        if events:
            return events
        if timeout is None:
            raise RuntimeError("nothing is scheduled: this would wait for ever")
        if timeout > 0:
            self.now_s += max(timeout, _JUMP_S_MIN)
        return events


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock jumps to the next timer whenever it is idle."""

    def __init__(self) -> None:
        self._virtual = _JumpingSelector()
        super().__init__(self._virtual)
        # After 200 days, the real resolution is lost in rounding, and no timer would be due.
        self._clock_resolution = 1e-8

    @override
    def time(self) -> float:
        return self._virtual.now_s


def on_virtual_time(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Make a coroutine function a test that runs on virtual time."""

    @functools.wraps(test)
    def run(*args: Any, **kwargs: Any) -> None:
        with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
            runner.run(test(*args, **kwargs))

    return run


async def turns(count: int = 3) -> None:
    """Run ``count`` iterations of the event loop without advancing time."""
    for _ in range(count):
        await asyncio.sleep(0)


class LoopClock:
    """A ``Clock`` that follows the event loop; tests may set ``skew_s`` and ``wall_step_ms``."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._time_s = loop.time
        self._started_s = loop.time()
        self.skew_s = 0.0
        self.wall_step_ms = 0

    def stop(self) -> None:
        """Stand still, so that no lease expires while a test waits for a real database."""
        stopped_s = self._time_s()
        self._time_s = lambda: stopped_s

    def monotonic(self) -> float:
        return self._time_s() + self.skew_s

    def wall_ms(self) -> int:
        passed_s = self._time_s() - self._started_s
        return WALL_START_MS + int(passed_s * 1_000) + self.wall_step_ms


class Fate(StrEnum):
    """What happens to an offer that consensus accepted."""

    DELIVER = "deliver"
    DROP = "drop"
    DELAY = "delay"
    """The batch arrives when :meth:`MemoryConsensus.deliver_delayed` is called."""
    DUPLICATE = "duplicate"
    """The batch arrives immediately, and a second time as if delayed."""
    REFUSE = "refuse"


def member(name: str) -> Member:
    return Member(id=f"id-{name}", name=name, peer=f"{name}:4100", http=f"{name}:4000")


class MemoryConsensus:
    """A one-node ``Consensus`` that appends and applies an offer in the next loop iteration.

    Attributes:
        fates: The fates of the next offers, one each; after them, ``fate`` applies.
        offered: Every accepted batch, whatever its fate.
        entries: The log.
        on_change: Called when the leader changes, as real consensus notifies ``Proposals``.

    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.fate = Fate.DELIVER
        self.fates: deque[Fate] = deque()
        self.offered: list[Batch] = []
        self.entries: list[Entry] = []
        self.on_change: Callable[[], None] = lambda: None
        self.me = member("gorilla-1")
        self.leader: Member | None = None
        self.term = 0
        self.caught_up = False
        self.progress: tuple[MemberProgress, ...] = ()
        self._loop = loop
        self._replica: LockReplica | None = None
        self._delayed: list[bytes] = []
        self._waiting: deque[bytes] = deque()
        self._reads: list[asyncio.Future[None]] = []
        self._pulse: asyncio.TimerHandle | None = None

    @property
    def replica(self) -> LockReplica:
        assert self._replica is not None, "attach a replica first"
        return self._replica

    @property
    def index(self) -> int:
        return len(self.entries)

    # Controlled by the test

    def attach(self, replica: LockReplica) -> None:
        """Drive ``replica``; nobody leads yet."""
        self._replica = replica

    def elect(self, leader: Member | None = None) -> None:
        """Begin a new term. This node still writes the log; ``leader`` only changes the view."""
        self.term += 1
        self.leader = leader or self.me
        self.caught_up = True
        self.replica.stop_leading()
        self.replica.start_leading(self.term)
        for read in self._reads:
            if not read.done():
                read.set_result(None)
        self._reads.clear()
        self._commit_soon()
        self.on_change()

    def lose_leader(self) -> None:
        """Lose the leader: offers are no longer accepted, and nothing is written."""
        self.leader = None
        self.replica.stop_leading()
        self.on_change()

    def deliver_delayed(self, rearrange: Callable[[list[bytes]], None] | None = None) -> None:
        """Deliver the delayed batches, in their original order or as ``rearrange`` sorts them."""
        if rearrange is not None:
            rearrange(self._delayed)
        self._waiting.extend(self._delayed)
        self._delayed.clear()
        self._commit_soon()

    def write(self, batch: Batch) -> None:
        """Write and apply a batch, as if another node had offered it."""
        self._waiting.append(codec.encode_batch(batch))
        self._commit()

    # Called by the service

    def view(self) -> ConsensusView:
        is_leader = self.leader is not None and self.leader.id == self.me.id
        return ConsensusView(
            cluster_id="cluster",
            me=self.me,
            role=Role.LEADER if is_leader else Role.FOLLOWER,
            term=self.term,
            leader=self.leader,
            commit_index=self.index,
            applied_index=self.index,
            last_index=self.index,
            snapshot_index=0,
            caught_up=self.caught_up,
            progress=self.progress,
        )

    def submit_batch(self, offer: int, batch: bytes) -> bool:
        if self.leader is None:
            return False
        fate = self.fates.popleft() if self.fates else self.fate
        self.offered.append(codec.decode_batch(batch))
        match fate:
            case Fate.DELIVER:
                self._waiting.append(batch)
            case Fate.DUPLICATE:
                self._waiting.append(batch)
                self._delayed.append(batch)
            case Fate.DELAY:
                self._delayed.append(batch)
            case Fate.REFUSE:
                self._loop.call_soon(self.replica.on_batch_refused, offer)
            case Fate.DROP:
                pass
        self._commit_soon()
        return True

    async def read_point(self, deadline_s: float) -> ReadPoint:
        while self.leader is None:
            elected = self._loop.create_future()
            self._reads.append(elected)
            left_s = max(0.0, deadline_s - self._loop.time())
            await asyncio.wait([elected], timeout=left_s)
            if not elected.done():
                raise NoLeaderError("no leader confirmed the read in time")
        if self.replica.has_unapplied_expiry():
            self._commit()
        return ReadPoint(self.index, self.replica.now_ms())

    # The log

    def _commit_soon(self) -> None:
        self._loop.call_soon(self._commit)

    def _commit(self) -> None:
        """Write at most one entry, and apply it."""
        if self.leader is None:
            return
        payload = self.replica.compose_entry(list(self._waiting))
        self._waiting.clear()
        if payload is not None:
            self.entries.append(codec.decode_entry(payload))
            self.replica.apply(self.index, payload)
        self._arm_pulse()

    def _arm_pulse(self) -> None:
        if self._pulse is not None:
            self._pulse.cancel()
            self._pulse = None
        wait_s = self.replica.next_timed_entry_in_s()
        if wait_s is not None:
            self._pulse = self._loop.call_later(wait_s, self._commit)


class Node:
    """The whole service on one :class:`MemoryConsensus`; create it on a running event loop.

    While ``is_deaf`` is set, callers get no outcomes, as when a snapshot is installed.
    """

    def __init__(
        self,
        *,
        elected: bool = True,
        bounds: ProposalLimits | None = None,
        settings: LockSettings | None = None,
        table: LockTable | None = None,
        expects_identities: bool = False,
        origin: str = ORIGIN,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.clock = LoopClock(self.loop)
        self.consensus = MemoryConsensus(self.loop)
        self.proposals = Proposals(self.consensus, self.loop, origin, bounds)
        table = raised() if table is None else table
        self.replica = LockReplica(
            self.clock,
            self._resolve,
            self.proposals.on_batch_refused,
            origin,
            table,
            expects_identities=expects_identities,
        )
        self.consensus.attach(self.replica)
        self.consensus.on_change = self.proposals.retry_now
        self.is_deaf = False
        settings = settings or LockSettings()
        commands = CommandSubmitter(self.proposals, self.replica, self.loop, settings)
        reads = ReadBarrier(self.consensus, self.replica, self.loop, settings)
        self.locks = LockService(commands, reads)
        self.commands = commands
        self.sessions = SessionService(commands, reads)
        self.reads = reads
        self.tokens = TokenService(commands, reads)
        self._audits: dict[AccessControl, AuditArchive] = {}
        self.noted: list[RecordAccessTokenUse] = []
        self.cluster = ClusterService(self.consensus, self.replica, self.clock, "1.2.3")
        self.event_log = EventLog(self.replica)
        leaders = ConcernSettings(leader_prefixes=(ELECTION_LOCK_PREFIX,))
        self.concerns = ConcernMonitor(self.locks, self.consensus, self.loop, leaders)
        self.overviews = OverviewService(
            self.locks, reads, self.event_log, self.loop, self.concerns
        )
        self.events = EventService(self.event_log, self.consensus, self.cluster)
        if elected:
            self.consensus.elect()

    def access(
        self,
        mode: AccessMode,
        *,
        verifiers: Iterable[CredentialVerifier] = (),
        authenticate: Callable[[ClientCertificate], VerifiedCredential] | None = None,
        store: AuditStore | None = None,
        is_public: bool = False,
        **limits: int,
    ) -> AccessControl:
        """Return an access control of this node, whose audit trail is stored in ``store``."""
        audit = AuditArchive(store, "gorilla-1", lambda: "cluster", self.clock, jitter=lambda: 1.0)
        made = AccessControl(
            mode,
            self.replica,
            self.reads.wait_for_linearizable_read,
            self.note,
            audit.trail.refusals,
            self.clock,
            self.loop,
            limits=IdentityLimits(**limits),
            verifiers=verifiers,
            certificates=authenticate,
            is_public=is_public,
        )
        self._audits[made] = audit
        return made

    def note(self, used: RecordAccessTokenUse) -> None:
        self.noted.append(used)
        self.proposals.propose(used, self.loop.time() + 5, lambda _outcome: None)

    def audit(self, access: AccessControl) -> AuditArchive:
        """Return the audit trail that ``access`` records its refusals in."""
        return self._audits[access]

    def _resolve(self, number: int, outcome: Outcome) -> None:
        if not self.is_deaf:
            self.proposals.resolve(number, outcome)


async def acquired(node: Node, holder: str, lock: str = "db", **more: Any) -> Any:
    """Acquire a lock with a TTL of ten seconds, and return the outcome."""
    return await request_lock(node.locks, lock=lock, holder=holder, ttl_ms=10_000, **more)


async def waiting(node: Node, holder: str, wait_ms: int = 60_000, **more) -> asyncio.Task:
    """Start a waiting acquire, and return its task once it is queued."""
    call = asyncio.ensure_future(acquired(node, holder, wait_ms=wait_ms, **more))
    await turns(8)
    assert not call.done(), call.result()
    return call
