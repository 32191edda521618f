"""Explains why a lock is unavailable: its holders, what they wait for, and the queue."""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from gorilla.domain.commands import EXCLUSIVE
from gorilla.domain.events import WaitLink
from gorilla.domain.holders import identity_of, instance_of, owner_of
from gorilla.domain.lease_clock import remaining_ms
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.blockers import find_blocker_chain
from gorilla.domain.table import TableReader
from gorilla.text.quantities import format_duration

HOLDERS_SHOWN_MAX: Final = 10


class ExplainedHolder(msgspec.Struct, frozen=True, kw_only=True):
    """A holder of the lock, and the chain of what it waits for."""

    holder: str
    identity: str = ""
    """The holder's authenticated identity, or empty if it has none."""
    instance: str = ""
    since_wall_ms: int
    until_wall_ms: int
    """When the hold ends at the latest, unless it is extended."""
    remaining_ms: int
    held_ms: int
    reason: str
    fencing_token: int
    slots: int
    waits_for: tuple[WaitLink, ...]
    """The chain of waits from this holder: the lock that it waits for, the lock that the holder of
    that lock waits for, and so on."""


class LimitInForce(msgspec.Struct, frozen=True):
    """The number of holders at which a counted lock is full."""

    holders: int
    policy_prefix: str | None = None
    """The prefix of the policy that sets the number, or None if the requests do."""
    is_disputed: bool = False
    """Whether the requests set the number, and some of them state a higher limit."""


def find_limit_in_force(table: TableReader, lock: str) -> LimitInForce | None:
    """Return the limit for the next grant of ``lock``; None unless it is used as a counted lock."""
    requested = {lease.slots for lease in table.holders(lock)}
    first_waiter = next(iter(table.waiters.queue(lock).values()), None)
    if first_waiter is not None:
        requested.add(first_waiter.slots)
    smallest = min(requested, default=EXCLUSIVE)
    if smallest <= EXCLUSIVE:
        return None
    policy = table.policy_of(lock)
    allowed = table.wait_graph.capacity(lock).allowed_by(smallest)
    if policy.limit or allowed < smallest:
        return LimitInForce(allowed, policy.prefix)
    return LimitInForce(allowed, is_disputed=len(requested) > 1)


class Explanation(msgspec.Struct, frozen=True, kw_only=True):
    """The reasons why an owner, or a new caller, can't acquire a lock now."""

    lock: str
    owner: str | None
    """The owner for whom the explanation is made, or None for any new caller."""
    identity: str = ""
    """The owner's authenticated identity, or empty if it has none or it is not relevant."""
    instance: str = ""
    held: bool
    position: int | None = None
    """The owner's position in the queue, starting at 1, or None if the owner is not queued."""
    ready: bool = False
    """Whether the owner's turn has come."""
    ahead: int = 0
    """The number of waiters ahead of the owner."""
    holders: tuple[ExplainedHolder, ...] = ()
    """Other holders, including the owner itself in another session."""
    own_ms: int | None = None
    """The remaining time of the owner's own hold, or None if the owner has no hold."""
    others: int = 0
    """The number of other holders, of which only some are listed."""
    first: str = ""
    """The owner at the head of the queue, if anybody is ahead."""
    first_waits_for: tuple[WaitLink, ...] = ()
    """The chain of blockers of the first waiter, which may wait for more than this lock."""
    limit: LimitInForce | None = None
    cooling_ms: int = 0
    """Time until the lock's policy allows the next grant, after a gap or a lock delay."""
    delay_ms: int = 0
    """The remaining lock delay after a lost hold."""
    lost_by: str = ""
    """The owner whose lost hold started the lock delay."""
    choices: int = 1
    """The number of alternative locks that the owner waits for, or that the first waiter does if
    the owner is not queued."""
    estimate_ms: int | None = None
    """Estimated time until the owner gets the lock, or None if there is too little data."""
    sentence: str = ""
    """The explanation in words."""


def explain(
    table: TableReader, lock: str, owner: str | None, now_ms: int, *, session: int | None = None
) -> Explanation:
    """Explain why ``owner`` can't acquire ``lock`` at ``now_ms``, without estimating the wait.

    The owner's own holds in ``session`` (0: outside sessions; None: in any) are not blockers.
    """
    queue = table.waiters.queue(lock)
    mine = None if owner is None else table.waiters.first_for_holder(lock, owner)
    position = None if mine is None else table.waiters.position(lock, mine.ticket)
    ahead = len(queue) if position is None else position - 1
    own, others = _split_own_leases(table.holders(lock), owner, session, is_queued=mine is not None)
    first = next(iter(queue.values())) if ahead else None
    holders = tuple(_explain_holder(table, lease, now_ms) for lease in others[:HOLDERS_SHOWN_MAX])
    _, delay_until_ms, lost_by = table.lock_delay(lock) or (lock, 0, "")
    choosing = mine or first
    # The other locks of a wait for any one of several are alternatives, not obstacles.
    blockers = (
        ()
        if first is None or first.is_any
        else find_blocker_chain(table.wait_graph, first.party, lock)
    )
    explanation = Explanation(
        lock=lock,
        owner=None if owner is None else owner_of(owner),
        identity=identity_of(owner or ""),
        instance=instance_of(owner or ""),
        held=bool(table.holders(lock)),
        position=position,
        ready=mine is not None and table.has_turn(mine, lock),
        ahead=ahead,
        holders=holders,
        own_ms=max(
            (remaining_ms(now_ms, table.lease_end_ms(lease)) for lease in own), default=None
        ),
        others=len(others),
        first="" if first is None else owner_of(first.holder),
        first_waits_for=blockers,
        limit=find_limit_in_force(table, lock),
        cooling_ms=max(0, table.cooling_until_ms(lock) - now_ms),
        delay_ms=max(0, delay_until_ms - now_ms),
        lost_by=lost_by,
        choices=len(choosing.locks) if choosing is not None and choosing.is_any else 1,
    )
    return msgspec.structs.replace(explanation, sentence=_format_explanation(explanation))


def _split_own_leases(
    leases: Iterable[Lease], owner: str | None, session: int | None, *, is_queued: bool
) -> tuple[list[Lease], list[Lease]]:
    """Return the leases of ``owner`` in ``session`` (see :func:`explain`), and all others."""
    if owner is None:
        return [], list(leases)
    # For a specific waiting or refused request, the instance must match too.
    ignores_instance = not is_queued and session is None
    own: list[Lease] = []
    others: list[Lease] = []
    for lease in leases:
        is_own = (
            owner in {lease.holder, owner_of(lease.holder)}
            and session in (None, lease.session)
            and (ignores_instance or instance_of(lease.holder) == instance_of(owner))
        )
        (own if is_own else others).append(lease)
    return own, others


def hide_forbidden_locks(explanation: Explanation, may_see: Callable[[str], bool]) -> Explanation:
    """Return the explanation without the locks for which ``may_see`` is false."""
    holders = tuple(
        msgspec.structs.replace(holder, waits_for=filter_visible_links(holder.waits_for, may_see))
        for holder in explanation.holders
    )
    first_waits_for = filter_visible_links(explanation.first_waits_for, may_see)
    explanation = msgspec.structs.replace(
        explanation, holders=holders, first_waits_for=first_waits_for
    )
    return msgspec.structs.replace(explanation, sentence=_format_explanation(explanation))


def filter_visible_links(
    links: Iterable[WaitLink], may_see: Callable[[str], bool]
) -> tuple[WaitLink, ...]:
    return tuple(link for link in links if may_see(link.lock))


def _explain_holder(table: TableReader, lease: Lease, now_ms: int) -> ExplainedHolder:
    left_ms = remaining_ms(now_ms, table.lease_end_ms(lease))
    return ExplainedHolder(
        holder=owner_of(lease.holder),
        identity=identity_of(lease.holder),
        instance=instance_of(lease.holder),
        since_wall_ms=lease.created_wall_ms,
        until_wall_ms=now_ms + table.wall_offset_ms + left_ms,
        remaining_ms=left_ms,
        held_ms=max(0, now_ms - lease.granted_ms),
        reason=lease.reason,
        fencing_token=lease.fencing_token,
        slots=lease.slots,
        waits_for=find_blocker_chain(table.wait_graph, (lease.holder, lease.session), lease.lock),
    )


def _format_explanation(explanation: Explanation) -> str:
    who = "A newcomer" if explanation.owner is None else repr(explanation.owner)
    if explanation.ready:
        return f"The turn of {who} has come: {explanation.lock!r} is kept for it until it is taken."
    words = []
    if explanation.own_ms is not None:
        left = format_duration(explanation.own_ms / 1_000)
        words.append(f"{who} already holds {explanation.lock!r}, for {left} more.")
    if explanation.holders or explanation.own_ms is None:
        words.append(_format_holders(explanation))
    if explanation.limit is not None:
        words.append(_format_limit(explanation.limit))
    if explanation.first:
        is_ahead = "is" if explanation.ahead == 1 else "are"
        words.append(
            f"{explanation.ahead} {is_ahead} ahead in the queue; {explanation.first!r} is first."
        )
    if explanation.choices > 1:
        chooser = who if explanation.position else repr(explanation.first)
        words.append(f"{chooser} takes whichever of {explanation.choices} locks is free first.")
    if explanation.delay_ms:
        words.append(
            f"{explanation.lost_by!r} lost it without a release, and may still be at work."
        )
    if explanation.cooling_ms:
        words.append(
            "Its policy allows the next grant in "
            f"{format_duration(explanation.cooling_ms / 1_000)}."
        )
    chains = [holder.waits_for for holder in explanation.holders]
    # Mention the first waiter's blockers only if no holder of this lock explains the wait.
    chains += [explanation.first_waits_for] if not explanation.holders else []
    words += [_format_link(chain[0]) for chain in chains if chain]
    return " ".join(words)


def _format_limit(limit: LimitInForce) -> str:
    if limit.policy_prefix is not None:
        which = repr(limit.policy_prefix) if limit.policy_prefix else "all locks"
        return f"The policy for {which} sets its limit to {limit.holders}."
    if limit.is_disputed:
        return f"Its limit is {limit.holders}, the smallest of those that were requested."
    return f"Its limit is {limit.holders}, as requested."


def _format_link(link: WaitLink) -> str:
    how = "holds" if link.holds else "queued for earlier"
    return f"{link.waiter!r} itself waits for {link.lock!r}, which {link.holder!r} {how}."


def _format_holders(explanation: Explanation) -> str:
    if not explanation.holders:
        return f"Nobody else holds {explanation.lock!r}."
    first = explanation.holders[0]
    why = f" ({first.reason})" if first.reason else ""
    hold = f" and {explanation.others - 1} more hold" if explanation.others > 1 else " holds"
    left = format_duration(first.remaining_ms / 1_000)
    where = ""
    if first.holder == explanation.owner:
        where = " in another session, or in none,"
        if first.identity != explanation.identity:
            where = f" with another identity, {first.identity!r},"
        elif first.instance != explanation.instance:
            where = " in another job with the same owner name,"
    return (
        f"{first.holder!r}{why}{hold} {explanation.lock!r}{where} for at most {left} more, unless "
        "it is extended."
    )
