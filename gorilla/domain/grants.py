"""The rules of a grant: when it is refused, and the lease that it creates."""

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import Acquire, Claim, Leave
from gorilla.domain.events import Acquired, WaitEndReason
from gorilla.domain.holders import owner_of
from gorilla.domain.lease_clock import deadline_ms, remaining_ms
from gorilla.domain.outcomes import (
    Done,
    Fresh,
    Full,
    Gone,
    Granted,
    GrantedAll,
    Lease,
    PolicyRefused,
    Queued,
    Recovering,
    Rule,
)
from gorilla.domain.policies import NO_POLICY, lowered, matches
from gorilla.domain.versions import BOUNDED_GAPS_LEVEL
from gorilla.domain.waiters import Waiter
from gorilla.domain.working_state import WorkingState


def claim(book: WorkingState, command: Claim) -> Fresh:
    """Grant the locks of a waiter whose turn has come, unless the turn has passed."""
    waiter = book.waiters.get(command.ticket)
    if waiter is None or waiter.secret != command.secret:
        return Gone()
    if any(map(book.is_cooling, waiter.locks)) or not book.is_next(waiter):
        # Only a new policy can block it after its turn came.
        book.update(replace(waiter, claim_by_ms=0))
        return Queued(waiter.ticket, position(book, waiter))
    refusal = policy_refusal(book, waiter) or no_room(book, waiter)
    if refusal is not None:
        book.leave(waiter, WaitEndReason.REFUSED)
        return refusal
    book.dequeue(waiter)
    outcome = grant(book, waiter)
    if waiter.key:
        book.keys.finish_wait(waiter.key, waiter.fingerprint, waiter.ticket, outcome, book.now_ms)
    return outcome


def leave(book: WorkingState, command: Leave) -> Fresh:
    """End a wait whose caller hung up."""
    waiter = book.waiters.get(command.ticket)
    if waiter is None or waiter.secret != command.secret:
        return Gone()
    book.leave(waiter, WaitEndReason.HUNG_UP)
    return Done()


def policy_refusal(book: WorkingState, asked: Waiter) -> PolicyRefused | None:
    """Return the refusal of a request by a policy, or None."""
    if not book.policies:
        return None
    for lock in asked.locks:
        policy = book.policies.of(lock)
        if not matches(policy.owners, owner_of(asked.holder)):
            return PolicyRefused(policy.prefix, Rule.OWNERS)
        if policy.holders_max and asked.slots > policy.holders_max:
            return PolicyRefused(policy.prefix, Rule.HOLDERS, policy.holders_max)
    return None


def no_room(book: WorkingState, asked: Waiter) -> Recovering | Full | None:
    """Return the refusal of a request by a bound, or None."""
    refusal = book.refusal(len(asked.locks))
    if refusal is None and asked.session:
        most = book.bounds.session_leases - len(asked.locks)
        if book.overdue is not None and book.sessions.lease_count(asked.session) > most:
            book.overdue.end_at(lock for _, lock in book.sessions.leases(asked.session))
        if book.sessions.lease_count(asked.session) > most:
            return Full("session_leases_max")
    if refusal is None and book.policies and book.cluster_version >= BOUNDED_GAPS_LEVEL:
        begun = sum(bool(book.policies.of(lock).gap_ms) for lock in asked.locks)
        if begun and book.is_full(lambda: len(book.gaps) + begun > book.bounds.gaps):
            return Full("gaps_max")
    return refusal


def grant_plain(book: WorkingState, command: Acquire) -> Granted:
    """Grant a free lock that no policy or session concerns: the path of almost every request."""
    book.fencing_counter += 1
    ttl_ms, now_ms, wall_ms = clamped_ttl(command.ttl_ms), book.now_ms, book.wall_ms
    lease = Lease(
        command.lock,
        command.holder,
        command.secret,
        book.fencing_counter,
        ttl_ms,
        deadline_ms(now_ms, ttl_ms),
        command.metadata,
        wall_ms,
        wall_ms,
        wall_ms + ttl_ms,
        False,  # noqa: FBT003  not restored
        command.slots,
        0,
        "",
        now_ms,
        0,
        command.reason,
    )
    book.begin(lease)
    fields = book.number(command.lock, command.holder)
    book.record(Acquired(*fields, lease.fencing_token, ttl_ms, command.slots, 0, 0, command.reason))
    return Granted(lease, ttl_ms, is_new=True)


def grant(book: WorkingState, asked: Waiter) -> Granted | GrantedAll:
    """Grant a request that nothing blocks or refuses."""
    group = asked.secret if asked.is_group else ""
    secrets = (
        [f"{group}.{n}" for n in range(len(asked.locks))] if asked.is_group else [asked.secret]
    )
    leases = tuple(
        _grant_one(book, asked, lock, secret, group)
        for lock, secret in zip(asked.locks, secrets, strict=True)
    )
    left_ms = min(map(book.remaining_ms, leases))
    if asked.is_group:
        return GrantedAll(leases, left_ms, is_new=True)
    return Granted(leases[0], left_ms, is_new=True)


def _grant_one(book: WorkingState, asked: Waiter, lock: str, secret: str, group: str) -> Lease:
    policy = book.policies.of(lock) if book.policies else NO_POLICY
    now_ms, wall_ms = book.now_ms, book.wall_ms
    ttl_ms = policy.lifetime_ms_max
    if asked.ttl_ms or not asked.session:
        ttl_ms = lowered(lowered(clamped_ttl(asked.ttl_ms), policy.ttl_ms_max), ttl_ms)
    if ttl_ms:
        expires_at_ms, expires_wall_ms = deadline_ms(now_ms, ttl_ms), wall_ms + ttl_ms
    else:
        session = book.sessions.numbered(asked.session)
        expires_at_ms = limits.NEVER_MS
        expires_wall_ms = wall_ms + remaining_ms(now_ms, session.expires_at_ms)
    book.fencing_counter += 1
    token = book.fencing_counter
    # A request that queued has waited, however short that was.
    waited_ms = max(1, now_ms - asked.since_ms) if asked.ticket else 0
    lease = Lease(
        lock,
        asked.holder,
        secret,
        token,
        ttl_ms,
        expires_at_ms,
        asked.metadata,
        wall_ms,
        wall_ms,
        expires_wall_ms,
        False,  # noqa: FBT003  not restored
        asked.slots,
        asked.session,
        group,
        now_ms,
        waited_ms,
        asked.reason,
    )
    book.begin(lease)
    fields = book.number(lock, asked.holder)
    book.record(
        Acquired(
            *fields,
            token,
            ttl_ms,
            asked.slots,
            asked.session,
            waited_ms,
            asked.reason,
            asked.ticket,
        )
    )
    if policy.gap_ms:
        book.cool(lock, now_ms + policy.least_gap_ms)
    return lease


def clamped_ttl(ttl_ms: int) -> int:
    """Clamp a ttl to its limits; the leader has already refused commands beyond them."""
    return max(1, min(ttl_ms, limits.TTL_MS_MAX))


def position(book: WorkingState, waiter: Waiter) -> int:
    """Return the place of a waiter in its queue, from 1; with several queues the largest."""
    return max(book.waiters.position(lock, waiter.ticket) for lock in waiter.locks)
