"""Whether empty nodes may form a cluster: not by themselves in place of one that was lost."""

import asyncio
import logging

from gorilla.config import ClusterConfig
from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.formation.actions import AwaitedMember
from gorilla.consensus.restored_state import keep_genesis
from gorilla.service.ports import Clock
from gorilla.service.snapshots.keeper import ArchiveError, SnapshotArchive
from gorilla.service.snapshots.known_clusters import described, of_name
from gorilla.service.snapshots.restore import prepare_anew

log = logging.getLogger(__name__)


async def objection(
    config: ClusterConfig, archive: SnapshotArchive | None, disk: DirectoryDisk, clock: Clock
) -> AwaitedMember | None:
    """Return why the first member must not form a cluster without a first state; None if it may.

    For a cluster that is ``disposable``, this writes the first state to ``disk``.
    """
    if archive is None:
        return None
    name, node = config.cluster.name, config.members[0].name
    try:
        earlier = of_name(await archive.clusters(), name)
        if earlier and config.cluster.disposable:
            anew = await prepare_anew(
                archive, name, hold_ms=0, node=node, wall_ms=clock.wall_ms(), is_automatic=True
            )
            await asyncio.to_thread(keep_genesis, disk, anew.genesis)
            log.warning("cluster.disposable: beginning anew, without the locks of earlier clusters")
            return None
    except ArchiveError as error:
        return AwaitedMember(
            "the database",
            f"the first start must ask the database whether this cluster existed before [{error}]. "
            "It is asked again. To start without it, unset database.url (GORILLA_DATABASE_URL) "
            "here; fencing tokens then begin at 1, and holders of an earlier cluster get rivals",
            "it is waiting for the database, which must say whether this cluster existed before; "
            "its log has the error",
        )
    if not earlier:
        return None
    more = f"; and {len(earlier) - 1} more" if earlier[1:] else ""
    other = (
        "If that is another cluster, give each its own cluster.name"
        if earlier[0].name
        else "Its name is not recorded: if it is another cluster, begin anew"
    )
    return AwaitedMember(
        "the operator",
        f"all data directories are empty, but the database knows an earlier cluster "
        f"[{described(earlier[0])}{more}], whose holders may still be at work. Bring the "
        f"directories back, or run one of these here, with the same configuration: `gorillad "
        f"restore --node {node}` to get its locks back, `gorillad begin-anew --node {node}` to do "
        f"without them. {other}",
        "all data directories are empty, but the database knows an earlier cluster: run "
        f"`gorillad restore` or `gorillad begin-anew` on {node}",
    )
