"""Fakes for the snapshot writer: an in-memory archive and a node's state."""

import hashlib
from collections.abc import Iterator, Sequence
from types import SimpleNamespace

import msgspec

from gorilla.domain.limits import FENCING_TOKEN_MAX
from gorilla.service.errors import StorageUnavailableError
from gorilla.service.ports import FrozenState
from gorilla.service.snapshots.archive import (
    KnownCluster,
    LoadedSnapshot,
    PostSnapshotHistory,
    SnapshotCorruptError,
    SnapshotInfo,
    SnapshotNotFoundError,
    StoredSnapshot,
    TokenChange,
)
from gorilla.service.snapshots.restore import (
    build_restored_state,
    choose_snapshot,
    load_and_verify,
    plan_restore,
)
from gorilla.service.snapshots.writer import CapturedState


class MemoryArchive:
    """An in-memory ``SnapshotArchive``; if ``down`` is set, every call fails with that text."""

    def __init__(self) -> None:
        self.down: str | None = None
        self.kept: list[LoadedSnapshot] = []
        self.floors: list[int] = []
        self.names: dict[str, str] = {}
        self.changes: list[TokenChange] | None = None
        self.later: PostSnapshotHistory | None = None
        self.prunes: list[tuple[int, float]] = []

    def _raise_if_down(self) -> None:
        if self.down is not None:
            raise StorageUnavailableError(self.down)

    async def store(self, meta: SnapshotInfo, pieces: Sequence[bytes]) -> StoredSnapshot:
        self._raise_if_down()
        whole = b"".join(pieces)
        assert meta.digest == hashlib.sha256(whole).hexdigest()
        assert meta.size_bytes == len(whole)
        stored = StoredSnapshot(id=len(self.kept) + 1, **msgspec.structs.asdict(meta))
        self.kept.append(LoadedSnapshot(stored, tuple(pieces)))
        return stored

    async def list(self, limit: int = 100) -> Sequence[StoredSnapshot]:
        self._raise_if_down()
        return [one.meta for one in self.kept[::-1][:limit]]

    async def latest(self, cluster_id: str | None = None) -> StoredSnapshot | None:
        self._raise_if_down()
        if cluster_id is None and self.kept:
            cluster_id = self.kept[-1].meta.cluster_id
        own = [one.meta for one in self.kept if one.meta.cluster_id == cluster_id]
        return max(own, key=lambda meta: (meta.applied_index, meta.id), default=None)

    async def register(self, cluster_id: str, name: str) -> bool:
        self._raise_if_down()
        self.names[cluster_id] = name
        return True

    async def clusters(self) -> Sequence[KnownCluster]:
        self._raise_if_down()
        ids = dict.fromkeys([*(one.meta.cluster_id for one in self.kept[::-1]), *self.names])
        return [
            KnownCluster(id=one, name=self.names.get(one), newest=await self.latest(one))
            for one in ids
        ]

    async def token_changes(self, cluster_id: str, from_ms: int) -> Sequence[TokenChange] | None:
        self._raise_if_down()
        return self.changes and [one for one in self.changes if one.at_ms >= from_ms]

    async def history_after_snapshot(
        self, snapshot, last_event, tokens
    ) -> PostSnapshotHistory | None:
        self._raise_if_down()
        return self.later

    async def load(self, snapshot_id: int) -> LoadedSnapshot:
        self._raise_if_down()
        for one in self.kept:
            if one.meta.id == snapshot_id:
                if hashlib.sha256(b"".join(one.pieces)).hexdigest() != one.meta.digest:
                    raise SnapshotCorruptError(f"snapshot {snapshot_id} is damaged")
                return one
        raise SnapshotNotFoundError(f"there is no snapshot {snapshot_id}")

    async def prune(self, keep_count: int, keep_days: float, cluster_id: str | None = None) -> int:
        self._raise_if_down()
        self.prunes.append((keep_count, keep_days))
        return 0

    async def reserve_fencing_floor(
        self,
        snapshot_id: int | None,
        *,
        node: str,
        hold_ms: int,
        below: int = FENCING_TOKEN_MAX,
        given_up: str = "",
        at_least: int = 0,
    ) -> int:
        highest = max([one.meta.fencing_counter for one in self.kept] + self.floors, default=0)
        self.floors.append(max(highest, at_least) + 1)
        return self.floors[-1]


async def restore_latest(archive, snapshot_id=None, *, hold_s=None, max_timeout_ms=60_000):
    """Do what ``gorillad restore`` does; return the plan, the hold-off and the first state."""
    source = await load_and_verify(
        archive, (await choose_snapshot(archive, snapshot_id)).snapshot_id
    )
    wall_ms = source.table.now_ms + source.table.wall_offset_ms
    plan = await plan_restore(
        archive, source, max_timeout_ms=max_timeout_ms, wall_ms=source.meta.taken_ms
    )
    hold = plan.hold_off(hold_s)
    first = await build_restored_state(archive, source, hold_ms=hold.ms, node="n1", wall_ms=wall_ms)
    return SimpleNamespace(
        plan=plan,
        hold=hold,
        said=" ".join(plan.findings),
        genesis=first.genesis,
        fencing_floor=first.fencing_floor,
    )


class ManualClock:
    """A clock that advances only when the test sets ``now_s``."""

    def __init__(self) -> None:
        self.now_s = 1_000.0

    def monotonic(self) -> float:
        return self.now_s

    def wall_ms(self) -> int:
        return int(self.now_s * 1000)


class ListedState:
    """A frozen state whose chunks are given."""

    def __init__(self, chunks: Sequence[bytes]) -> None:
        self._chunks = chunks

    def chunks(self) -> Iterator[bytes]:
        yield from self._chunks


class NodeState:
    """A fake ``SnapshotSource``, whose applied index :meth:`apply` advances."""

    def __init__(self, state: FrozenState | None = None) -> None:
        self.cluster = "c1"
        self.is_leading = True
        self.index = 1
        self.state: FrozenState = ListedState([b"state"]) if state is None else state

    def apply(self) -> None:
        self.index += 1

    def cluster_id(self) -> str:
        return self.cluster

    def state_fingerprint(self) -> str:
        return f"{self.index:032x}"

    def is_leader(self) -> bool:
        return self.is_leading

    def capture(self) -> CapturedState:
        return CapturedState(
            cluster_id=self.cluster,
            node="n1",
            term=1,
            applied_index=self.index,
            now_ms=self.index * 10,
            lock_count=0,
            fencing_counter=self.index,
            chain=self.state_fingerprint(),
            state=self.state,
        )
