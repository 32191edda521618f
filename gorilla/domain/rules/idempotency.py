"""The rule that a command with an idempotency key is executed at most once."""

from collections.abc import Callable

import msgspec

from gorilla.domain.commands import (
    AcquireAll,
    AcquireV3,
    IdempotentCommand,
    UnkeyedCommand,
    is_for_group,
)
from gorilla.domain.events import WaitEndReason
from gorilla.domain.holders import HOLDER_PART_SEPARATOR
from gorilla.domain.lease_clock import remaining_ms
from gorilla.domain.outcomes import (
    Granted,
    GrantedAll,
    KeyConflict,
    Outcome,
    Queued,
    Renewed,
    RenewedAll,
    Replayed,
    SessionAlive,
    UnreplayedOutcome,
)
from gorilla.domain.rules.acquire import RequestKey
from gorilla.domain.state.idempotency_keys import (
    REQUEST_DIGEST_BYTES,
    KeyRecord,
    estimate_grant_bytes,
    is_same_request,
)
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import IDENTITY_KEYS_LEVEL


def execute_once(
    state: WorkingState,
    command: IdempotentCommand,
    execute: Callable[[UnkeyedCommand, RequestKey], UnreplayedOutcome],
) -> Outcome:
    """Execute a command at most once for its idempotency key; a repeat gets the first outcome."""
    key = command.key
    if command.fingerprint[REQUEST_DIGEST_BYTES:] and state.cluster_version >= IDENTITY_KEYS_LEVEL:
        key = _choose_storage_key(state, command)
    known = state.keys.find(key, state.now_ms)
    if known is not None and not is_same_request(known.fingerprint, command.fingerprint):
        return KeyConflict()
    if known is not None and not isinstance(known.outcome, Queued):
        return Replayed(_refresh_remaining_time(state, known.outcome))
    full = state.keys.capacity_refusal() if known is None else None
    if full is not None:
        return full
    # A request that is still queued, or whose wait ended without a recorded outcome, is executed
    # again. If it is still queued, it retains its place.
    outcome = execute(command.command, (key, command.fingerprint))
    size = 0
    if isinstance(outcome, Queued):
        request = command.command
        locks = 1
        if isinstance(request, AcquireAll | AcquireV3) and is_for_group(request):
            locks = len(request.locks)
        size = estimate_grant_bytes(request, locks)
    elif known is not None:
        _end_wait_of_refused_retry(state, known)
    state.keys.store(key, command.fingerprint, outcome, state.now_ms, granted_bytes=size)
    return outcome


def is_repeated_request(state: WorkingState, key: str, fingerprint: bytes) -> bool:
    """Return whether this request was made before with this key, so that it is a repeat."""
    records = (
        state.keys.get(one, state.now_ms) for one in (key, _identity_scoped_key(key, fingerprint))
    )
    return any(one is not None and is_same_request(one.fingerprint, fingerprint) for one in records)


def _identity_scoped_key(key: str, fingerprint: bytes) -> str:
    return f"{key}{HOLDER_PART_SEPARATOR}{fingerprint[REQUEST_DIGEST_BYTES:].hex()}"


def _choose_storage_key(state: WorkingState, command: IdempotentCommand) -> str:
    """Return the key under which an authenticated caller's request is stored.

    This is the client's key unless another identity already uses it. So a retry still finds its
    first attempt if that was made before cluster version 3, or if one of the two went to a node
    that does not enforce access control.
    """
    identity = command.fingerprint[REQUEST_DIGEST_BYTES:]
    own = _identity_scoped_key(command.key, command.fingerprint)
    if state.keys.find(own, state.now_ms) is not None:
        return own
    plain = state.keys.find(command.key, state.now_ms)
    is_taken = plain is not None and plain.fingerprint[REQUEST_DIGEST_BYTES:] not in {b"", identity}
    return own if is_taken else command.key


def _end_wait_of_refused_retry(state: WorkingState, key_record: KeyRecord) -> None:
    """End the wait of a request whose retry was refused, since a key has only one outcome."""
    assert isinstance(key_record.outcome, Queued)
    wait = state.waiters.get(key_record.outcome.ticket)
    if wait is not None and wait.key == key_record.key:
        state.end_wait(wait, WaitEndReason.REPLACED)


def _refresh_remaining_time(state: WorkingState, outcome: UnreplayedOutcome) -> UnreplayedOutcome:
    """Return a stored outcome with its ``remaining_ms`` brought up to date."""
    match outcome:
        case Granted(lease) | Renewed(lease):
            leases = [lease]
        case GrantedAll(several) | RenewedAll(several):
            leases = list(several)
        case SessionAlive(session):
            kept = state.sessions.get(session.id)
            left_ms = 0 if kept is None else remaining_ms(state.now_ms, kept.expires_at_ms)
            return msgspec.structs.replace(outcome, remaining_ms=left_ms)
        case _:
            return outcome
    alive = [state.records.find_lease(lease.lock, lease.secret) for lease in leases]
    left = [0 if lease is None else state.remaining_ms(lease) for lease in alive]
    return msgspec.structs.replace(outcome, remaining_ms=min(left))
