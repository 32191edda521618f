"""The age of a node's own copy of the state; for display, as it rests on clocks and contacts."""

from gorilla.service.ports import ConsensusView, Role
from gorilla.service.replication.replica import LockReplica


def age_ms(view: ConsensusView, replica: LockReplica) -> int:
    """Return the approximate age of this node's state (milliseconds).

    For a leader, it is the time since its latest contact with a majority; for a follower that has
    applied all it heard of, since its latest contact with the leader. Otherwise it is the time
    since the latest stamp.
    """
    if view.role is Role.LEADER:
        contact_s = _majority_contact_s(view)
    elif view.leader is not None and view.caught_up and view.applied_index >= view.commit_index:
        contact_s = _contact_s(view, view.leader.id)
    else:
        contact_s = None
    return replica.stamped_ago_ms() if contact_s is None else int(contact_s * 1_000)


def _contact_s(view: ConsensusView, member_id: str) -> float | None:
    for progress in view.progress:
        if progress.member.id == member_id:
            return progress.heard_s
    return None


def _majority_contact_s(view: ConsensusView) -> float | None:
    """Return the time since this node last heard from enough others for a majority (seconds)."""
    others = [progress for progress in view.progress if progress.member.id != view.me.id]
    needed = (len(others) + 1) // 2
    if not needed:
        return 0.0
    heard_s = sorted(progress.heard_s for progress in others if progress.heard_s is not None)
    return heard_s[needed - 1] if len(heard_s) >= needed else None
