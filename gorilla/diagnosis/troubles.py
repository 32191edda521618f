"""Says which members of a cluster are up and vote, as the answering node sees it. No I/O."""

from typing import Final

from gorilla.wire.cluster import ClusterBody, MemberBody

SILENT_S_MAX: Final = 2.0
"""A member that was silent for longer counts as down, even if it is still connected (seconds)."""


def is_up(member: MemberBody) -> bool:
    """Return whether a member is connected to the answering node and was heard recently."""
    return member.connected and (member.heard is None or member.heard <= SILENT_S_MAX)


def votes(member: MemberBody) -> bool:
    """Return whether a member is up and votes. One that has to recover lost data does not vote."""
    return is_up(member) and not member.relearning


def has_state(view: ClusterBody) -> bool:
    """Return whether the node that answers has the state of its cluster, and so its version."""
    return bool(view.cluster_id) and view.starting is None


def knows_little(view: ClusterBody) -> bool:
    """Return whether a view is of a starting node that does not know the others' state yet."""
    return view.starting is not None and view.leader is None
