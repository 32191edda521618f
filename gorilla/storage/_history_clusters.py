"""Decides which rows of the other clusters in a database a cluster may prune."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Final

import msgspec
from sqlalchemy import Interval, func, null, select, type_coerce, union_all
from sqlalchemy.ext.asyncio import AsyncConnection

from gorilla.service.history.records import Retention
from gorilla.storage.database import has_table
from gorilla.storage.revisions import OUTCOMES_REVISION, schema_revision
from gorilla.storage.tables import clusters as cluster_names, history_cursors as cursors, snapshots

SILENCE_OF_LOST_CLUSTER: Final = timedelta(hours=1)
"""A cluster that has written nothing since it was restored counts as running for this long after
its last write. Even an idle cluster writes every five minutes, when it prunes."""

_SILENCE_OF_STOPPED_CLUSTER: Final = timedelta(days=1)
"""Any other cluster counts as running for this long, because it may only be cut off from the
database."""


class OtherClusters(msgspec.Struct, frozen=True, kw_only=True):
    """The ids of the other clusters whose rows this cluster may prune; all have its name."""

    predecessors: list[str]
    """Lost clusters whose history only this cluster continues; their rows are pruned by age."""
    expired: list[str]
    """Clusters that have written nothing during the retention period."""


class _Cluster(msgspec.Struct, frozen=True):
    predecessor: str
    """Empty if the cluster was not restored."""
    age: timedelta | None
    silence: timedelta
    """The time since the cluster last wrote its history or stored a snapshot."""
    name: str | None


async def classify_other_clusters(
    connection: AsyncConnection, cluster_id: str, keep: Retention
) -> OtherClusters:
    clusters = await _read_clusters(connection)
    running = _find_running_clusters(clusters) | {cluster_id}
    inherited = _find_lost_predecessors(clusters, cluster_id, running)
    inherited_by_others = {
        lost
        for other in running - {cluster_id}
        for lost in _find_lost_predecessors(clusters, other, running)
    }
    retention = timedelta(days=keep.days)
    unexpired = {other for other, cluster in clusters.items() if cluster.silence <= retention}
    predecessors = (inherited - inherited_by_others) & unexpired
    namesakes = await read_namesakes(connection, cluster_id)
    expired = namesakes - unexpired - (inherited_by_others - inherited)
    return OtherClusters(predecessors=sorted(predecessors), expired=sorted(expired))


async def read_namesakes(connection: AsyncConnection, cluster_id: str) -> set[str]:
    """Return the other clusters that are known to have this cluster's name."""
    if not await has_table(connection, cluster_names):
        return set()
    ids, names = cluster_names.c.cluster_id, cluster_names.c.name
    own_name = select(names).where(ids == cluster_id).scalar_subquery()
    return set(await connection.scalars(select(ids).where(names == own_name, ids != cluster_id)))


async def _read_clusters(connection: AsyncConnection) -> dict[str, _Cluster]:
    writes = union_all(
        select(
            cursors.c.cluster_id, cursors.c.predecessor, cursors.c.began_at, cursors.c.written_at
        ),
        select(snapshots.c.cluster_id, null(), null(), snapshots.c.stored_at),
    ).subquery()
    wanted = select(
        writes.c.cluster_id,
        func.coalesce(func.max(writes.c.predecessor), ""),
        type_coerce(func.now() - func.max(writes.c.began_at), Interval),
        type_coerce(func.now() - func.max(writes.c.written_at), Interval),
    ).group_by(writes.c.cluster_id)
    names: dict[str, str] = {}
    if schema_revision(connection) >= OUTCOMES_REVISION:
        names = {
            row.cluster_id: row.name for row in await connection.execute(select(cluster_names))
        }
    return {
        cluster_id: _Cluster(predecessor, age, silence, names.get(cluster_id))
        for cluster_id, predecessor, age, silence in await connection.execute(wanted)
    }


def _find_running_clusters(clusters: Mapping[str, _Cluster]) -> set[str]:
    lost = {
        successor.predecessor
        for successor in clusters.values()
        if successor.predecessor in clusters
        and successor.age is not None
        and clusters[successor.predecessor].silence >= max(successor.age, SILENCE_OF_LOST_CLUSTER)
    }
    return {
        cluster_id
        for cluster_id, cluster in clusters.items()
        if cluster.silence < _SILENCE_OF_STOPPED_CLUSTER and cluster_id not in lost
    }


def _find_lost_predecessors(
    clusters: Mapping[str, _Cluster], cluster_id: str, running: set[str]
) -> set[str]:
    """Return the predecessors of a cluster, up to the first that still runs or has another name.

    Silence alone does not prove a loss: the original of a copy may only be cut off from the
    database. A cluster that replaces a lost cluster takes over its name, and a copy does not.
    """
    name = clusters[cluster_id].name
    namesakes = {other for other, cluster in clusters.items() if name and cluster.name == name}
    lost: set[str] = set()
    earlier = clusters[cluster_id].predecessor
    while earlier in namesakes and earlier not in running and earlier not in lost:
        lost.add(earlier)
        earlier = clusters[earlier].predecessor
    return lost
