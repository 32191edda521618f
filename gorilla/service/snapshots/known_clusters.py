"""Which of the clusters in a database are meant: those of one ``cluster.name``.

A cluster gets a new id whenever it is formed, so only its name connects it with the ones before it.
"""

from collections.abc import Sequence
from typing import Final

from gorilla.service.snapshots.keeper import ArchiveError, KnownCluster

DEFAULT_NAME: Final = "gorilla"
ID_CHARS: Final = 8
"""The beginning of an id that lists show, and that is enough to name a cluster."""

LISTED_MAX: Final = 20


class SeveralClustersError(ArchiveError):
    """More than one cluster may be meant; the message has a line for each."""


def of_name(known: Sequence[KnownCluster], name: str | None) -> list[KnownCluster]:
    """Return the clusters that may be called ``name`` (None: anything), unless they were replaced.

    Releases before 0.3.0 recorded no name. Their clusters may have any, unless the operator chose a
    name and the database knows it.
    """
    names = {one.id: one.name for one in known}
    replaced = {
        one.replaces
        for one in known
        # A copy under another name replaces nothing.
        if one.name is None or names.get(one.replaces or "") in (None, one.name)
    }
    left = [one for one in known if one.id not in replaced]
    if name is None:
        return left
    own = [one for one in left if (one.name or DEFAULT_NAME) == name]
    return own or [one for one in left if one.name is None]


def of_id(known: Sequence[KnownCluster], wanted: str) -> list[KnownCluster]:
    """Return the clusters with this id, or with an id that begins so."""
    is_enough = len(wanted) >= ID_CHARS
    return [one for one in known if one.id == wanted or (is_enough and one.id.startswith(wanted))]


def label(cluster_id: str, name: str | None) -> str:
    """Return how a cluster is named to people."""
    return cluster_id if name is None else f"{cluster_id} ({name})"


def described(cluster: KnownCluster) -> str:
    """Return a cluster with what helps to recognise it."""
    named, newest = label(cluster.id, cluster.name), cluster.newest
    if newest is None:
        return f"{named}: no snapshot"
    return (
        f"{named}: snapshot {newest.id} of {newest.taken_at:%Y-%m-%d %H:%M:%S} UTC by "
        f"{newest.node}, {newest.lock_count} locks"
    )


def listed(clusters: Sequence[KnownCluster]) -> str:
    """Return a line for each cluster, each after a line break."""
    lines = [described(one) for one in clusters[:LISTED_MAX]]
    if len(clusters) > LISTED_MAX:
        lines.append(f"and {len(clusters) - LISTED_MAX} older ones")
    return "".join(f"\n  {line}" for line in lines)
