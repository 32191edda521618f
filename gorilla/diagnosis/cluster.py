"""The doctor's checks of a cluster as one of its nodes sees it. No I/O."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from gorilla.diagnosis.findings import Check, Finding, bad, ok, warning
from gorilla.diagnosis.members import has_state, is_up, knows_little, votes
from gorilla.diagnosis.node import NodeReport
from gorilla.wire.cluster import ClusterBody, MemberBody

LAG_MAX: Final = 1_000
"""Entries that a member may be behind without a warning."""

HISTORY_BEHIND_MAX: Final = 8_192
"""Events that may be missing in the history without a warning."""

_PAIR: Final = 2


def check_view(view: ClusterBody) -> Iterator[Finding]:
    """Yield the findings on what every node knows of all members and of the database."""
    yield from _versions(view)
    yield from _disks(view)
    if view.cluster_id:  # before that, nothing is stored
        yield from _database(view)


def is_cut_off(view: ClusterBody) -> bool:
    """Return whether the node that answers sees no majority, though it has started."""
    seen = sum(map(is_up, view.members))
    return not knows_little(view) and 2 * seen <= len(view.members)


def cut_off(view: ClusterBody) -> Finding:
    """Return what a node that is cut off can say: nothing about the others."""
    unseen = " and ".join(one.name for one in view.members if not is_up(one))
    return bad(
        Check.REACHABLE,
        view.node,
        f"It can't see {unseen}, so it can't grant, extend or release locks.",
        "Look at the others. If they see each other, locks work there: repair the network to this "
        f"node. If they don't, start them: {len(view.members) // 2 + 1} of {len(view.members)} "
        "must be up.",
    )


def check_links(view: ClusterBody) -> Iterator[Finding]:
    """Yield whether the node that answers is connected to the others."""
    others = [one for one in view.members if one.name != view.node]
    for one in others:
        if not one.connected:
            text = f"{view.node} has no connection to it."
            yield bad(Check.REACHABLE, one.name, text, until_up(one.name))
    if others and all(one.connected for one in others):
        yield ok(Check.REACHABLE, view.node, "It is connected to every other member.")


def until_up(member: str) -> str:
    """Return what to do about a member that is down."""
    return (
        "Start it, or check its log: its process may be hanging. If its disk is lost: "
        f"gorilla cluster replace {member}."
    )


def check_lag(view: ClusterBody, reports: Iterable[NodeReport]) -> Iterator[Finding]:
    """Yield whether the members keep up with the leader.

    Args:
        view: The best view of the cluster.
        reports: What nodes say of themselves.

    """
    connected = [one for one in view.members if one.connected]
    found = [finding for one in connected for finding in _behind(one, view)]
    found += [finding for one in reports for finding in _catching_up(one)]
    yield from found
    if not found and view.role == "leader":
        most = max((one.lag or 0 for one in connected), default=0)
        text = f"No connected member is more than {most} entries behind the leader."
        yield ok(Check.LAG, view.name, text if most else "Every connected member has all entries.")


def _catching_up(report: NodeReport) -> Iterator[Finding]:
    view = report.view
    if view.cluster_id and view.leader is not None and not view.caught_up:
        behind = view.commit_index - view.applied_index
        entries = "entry" if behind == 1 else "entries"
        left = f": it still has {behind} {entries} to apply" if behind else ""
        yield warning(
            Check.LAG,
            report.about,
            f"It has not caught up{left}.",
            "Check again. If this does not improve, its disk or processor is too slow.",
        )


def _behind(one: MemberBody, view: ClusterBody) -> Iterator[Finding]:
    if one.lag is not None and one.lag > LAG_MAX:
        yield warning(
            Check.LAG,
            one.name,
            f"It is {one.lag} entries behind the leader.",
            "Check again. If this does not improve, its disk or network is too slow.",
        )
    if not is_up(one):
        yield warning(
            Check.LAG,
            one.name,
            f"It is connected, but {view.node} has not heard from it for {one.heard or 0:.0f} s.",
            "Its process may be hanging: check its machine.",
        )


def check_quorum(view: ClusterBody) -> Iterator[Finding]:
    """Yield whether enough members are up, and how many more may fail.

    A node that belongs to no cluster can't tell; the finding that it is not ready says what to do.
    """
    if not view.cluster_id:
        return
    count = len(view.members)
    quorum = count // 2 + 1
    up = sum(map(votes, view.members))
    about = view.name
    if knows_little(view):
        text = f"{view.node} is starting: {view.starting}."
        yield warning(Check.QUORUM, about, text, "Check again when it has started.")
        return
    figures = f"{up} of {count} members are up and {quorum} are needed"
    if up < quorum:
        yield bad(
            Check.QUORUM,
            about,
            f"There is no quorum, so all requests fail: {figures}, according to {view.node}.",
            "Start the members that are down. If their disks are lost: gorilla snapshot restore.",
        )
    elif view.leader is None:
        yield bad(
            Check.QUORUM,
            about,
            f"No leader is known, though {figures}.",
            "Check again in a few seconds. If there is still none, check the logs of the members.",
        )
    else:
        spare = up - quorum
        more = "no more may fail" if spare == 0 else f"{spare} more may fail"
        yield ok(Check.QUORUM, about, f"{view.leader.name} leads; {figures}, so {more}.")
    yield from _size(about, count)


def _size(about: str, count: int) -> Iterator[Finding]:
    if count == 1:
        text = "It has one member, whose disk holds the only copy of the locks."
        yield warning(Check.QUORUM, about, text, "Add two members (gorilla cluster add).")
    elif count == _PAIR:
        text = "It has two members, and stops working if either of them fails."
        yield warning(Check.QUORUM, about, text, "Add a third one (gorilla cluster add).")
    elif count % 2 == 0:
        text = f"Its {count} members tolerate no more losses than {count - 1} would."
        yield warning(Check.QUORUM, about, text, "Add one, or remove one.")


def _versions(view: ClusterBody) -> Iterator[Finding]:
    versions = defaultdict(list)
    for one in view.members:
        if one.version is not None:
            versions[one.version].append(one.name)
    if len(versions) > 1:
        parts = "; ".join(f"{', '.join(names)} {v}" for v, names in sorted(versions.items()))
        yield warning(
            Check.VERSIONS,
            view.name,
            f"An upgrade is not finished: {parts}.",
            "Upgrade the next node, or go back: docs/operations/upgrading.md.",
        )
    else:
        text = f"Every connected member runs {next(iter(versions), view.version)}."
        yield ok(Check.VERSIONS, view.name, text)
    levels = [one.feature_level for one in view.members]
    lowest = min((level for level in levels if level is not None), default=view.cluster_version)
    if has_state(view) and None not in levels and lowest > view.cluster_version:
        yield warning(
            Check.VERSIONS,
            view.name,
            f"The cluster version is {view.cluster_version}, but every member supports {lowest}.",
            f"When all is well, finalise the upgrade: set cluster.finalise_level to {lowest}.",
        )


def _disks(view: ClusterBody) -> Iterator[Finding]:
    """Yield findings about disks that lost confirmed data."""
    for one in view.members:
        if one.relearning:
            yield bad(
                Check.DISK,
                one.name,
                "Its disk lost data that it had confirmed. It is recovering that data, and does not"
                " vote until a majority without it has confirmed everything.",
                "Keep the other members up. If most report the same: gorilla snapshot restore.",
            )
        elif one.disk_losses:
            times = "once" if one.disk_losses == 1 else f"{one.disk_losses} times"
            yield warning(
                Check.DISK,
                one.name,
                f"Its disk has lost confirmed data {times}. All of it has been recovered.",
                "Check that disk for errors, and whether an old image of it was restored. To clear"
                " this warning, start the node with an empty data directory, then:"
                f" gorilla cluster replace {one.name}.",
            )


def _database(view: ClusterBody) -> Iterator[Finding]:
    snapshots, history = view.snapshots, view.history
    if not snapshots.configured:
        yield warning(
            Check.DATABASE,
            "snapshots",
            "No database is configured: if every disk is lost, nothing can be restored.",
            "Set database.url on every node (docs/operations/backup-and-restore.md).",
        )
    elif snapshots.failing_since is not None:
        yield bad(
            Check.DATABASE,
            "snapshots",
            f"Snapshots have failed since {snapshots.failing_since} UTC; locks still work.",
            f"Repair the database, or the network to it; the log of {view.node} has the error.",
        )
    elif snapshots.stored_at is None:
        text = "No snapshot is stored yet."
        yield warning(Check.DATABASE, "snapshots", text, "Store one: gorilla snapshot create.")
    else:
        yield ok(Check.DATABASE, "snapshots", f"The newest is from {snapshots.stored_at} UTC.")
    if not history.configured:
        return
    if history.failing_since is not None:
        yield bad(
            Check.DATABASE,
            "history",
            f"{view.node} has failed to write the history since {history.failing_since} UTC; locks "
            "still work.",
            f"Repair the database, or the network to it; the log of {view.node} has the error.",
        )
    elif history.behind is not None and history.behind > HISTORY_BEHIND_MAX:
        text = f"{history.behind} events are not in the history yet."
        yield warning(
            Check.DATABASE,
            "history",
            text,
            "The database is too slow, or was down: the nodes' logs say which.",
        )
    else:
        yield ok(Check.DATABASE, "history", "It is being written.")
