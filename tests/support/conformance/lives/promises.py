"""The rules that a client keeps the locks that it uses, and frees the others."""

from collections.abc import Iterator
from itertools import pairwise
from math import inf

from tests.support.conformance.lives.history import LifeBlock, LifeHistory
from tests.support.conformance.proxy import HANGING

JUDGED_LEASE_S_MIN = 9
"""A shorter lease may be lost to delays that are too brief to be measured."""
TOLERATED_DELAY_FRACTION = 1 / 12
"""Of a lease. A client that has waited out a whole attempt still has more than this left."""
SAMPLE_S = 1
"""How often a driver reports a sample."""


def healthy_holders_keep_their_locks(history: LifeHistory) -> Iterator[str]:
    for block in healthy_losers(history):
        if not was_slowed_down(history, block):
            during = f", in the trial '{block.trial}'" if block.trial else ""
            yield f"{block.name} lost its lock although the node could be reached{during}"


def unused_grants_are_released(history: LifeHistory) -> Iterator[str]:
    if left := [f"{one.name} ({one.trial})" for one in history.blocks if one.has_left_a_grant]:
        yield f"the node could be reached, but kept the grant of {', '.join(left)}"


def sessions_end_after_their_blocks(history: LifeHistory) -> Iterator[str]:
    for block in history.blocks:
        if block.session_ended is None:
            continue
        if any(rival.at < (block.finished or inf) for rival in history.rivals_of(block)):
            yield f"a rival got the lock of {block.name}, whose session ended under its work"
        if not block.is_told:
            yield f"{block.name} was not told that its session had ended"


def healthy_losers(history: LifeHistory) -> list[LifeBlock]:
    """Return the blocks that lost a lock without a cause that the documentation names."""
    judged = (one for one in history.blocks if one.lost and one.lease_s >= JUDGED_LEASE_S_MIN)
    return [one for one in judged if not (_was_ended(history, one) or _met_a_fault(history, one))]


def was_slowed_down(history: LifeHistory, block: LifeBlock) -> bool:
    """Return whether the driver, the proxy and the node together were late enough for a loss."""
    lost = block.lost
    since = max(block.began, lost - block.lease_s - SAMPLE_S)
    samples = [since, *(at for at, _ in block.samples if since < at < lost), lost]
    driver_s = sum(max(0, later - earlier - SAMPLE_S) for earlier, later in pairwise(samples))
    proxy_s = sum(late_s for at, late_s in history.delays if at > since and at - late_s < lost)
    node_s = [
        (one.responded or lost) - one.at
        for one in history.exchanges
        if since < one.at < lost and not one.fault and not one.body.get("wait")
    ]
    return driver_s + proxy_s + max(node_s, default=0) > block.lease_s * TOLERATED_DELAY_FRACTION


def _was_ended(history: LifeHistory, block: LifeBlock) -> bool:
    """Return whether its client was closed or is a clone, or its hold was forced or taken over."""
    grants = history.grants_of(block).items()
    heirs = (one for one in history.blocks if one.may_inherit_from(block))
    return bool(
        history.closed.get(block.client, inf) < block.lost
        or block.client in history.clones  # it lacks the threads that extend
        or grants & history.forced.keys()
        or any(grants & history.grants_of(one).items() for one in heirs)
    )


def _met_a_fault(history: LifeHistory, block: LifeBlock) -> bool:
    """Return whether any request was struck meanwhile. A hanging address has a working twin."""
    since = -inf if block.fields.get("keep_session") and not block.trial else block.began
    struck = (one for one in history.exchanges if one.fault not in {None, HANGING})
    return any(one.at < block.lost and (one.responded or one.at) > since for one in struck)
