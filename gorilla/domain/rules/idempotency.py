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
    Superseded,
    UnreplayedOutcome,
)
from gorilla.domain.rules.acquire import RequestKey
from gorilla.domain.state.idempotency_keys import (
    REQUEST_DIGEST_BYTES,
    KeyRecord,
    estimate_grant_bytes,
    is_of_another_identity,
    is_same_request,
    scope_to_identity,
)
from gorilla.domain.state.working_state import WorkingState
from gorilla.domain.versions import IDENTITY_KEYS_LEVEL


def execute_once(
    state: WorkingState,
    command: IdempotentCommand,
    origin: str,
    execute: Callable[[str, UnkeyedCommand, RequestKey], UnreplayedOutcome],
) -> Outcome:
    """Execute a command at most once for its idempotency key; a repeat gets the first outcome."""
    keys, now_ms, key, fingerprint = state.keys, state.now_ms, command.key, command.fingerprint
    slot, number, known = keys.find_slot(key, fingerprint, now_ms)
    outcome: UnreplayedOutcome | None = None
    if known is not None and number > known.number:
        known, outcome = None, keys.capacity_refusal(fingerprint, is_slot_in_use=True)
    else:
        if not slot:
            key = _choose_storage_key(state, command)
            known = keys.find(key, now_ms)
        if (unexecuted := _refuse_or_replay(state, key, fingerprint, known)) is not None:
            return unexecuted
    # A request that is still queued, or whose wait ended without a recorded outcome, is executed
    # again. If it is still queued, it retains its place.
    outcome = outcome or execute(origin, command.command, (key, fingerprint))
    size = 0
    if type(outcome) is Queued:
        request = command.command
        locks = 1
        if isinstance(request, AcquireAll | AcquireV3) and is_for_group(request):
            locks = len(request.locks)
        size = estimate_grant_bytes(request, locks)
    elif known is not None:
        _end_wait_of_refused_retry(state, known)
    keys.store(key, fingerprint, outcome, now_ms, slot, number, size)
    return outcome


def _refuse_or_replay(
    state: WorkingState, key: str, fingerprint: bytes, known: KeyRecord | None
) -> Outcome | None:
    """Return the outcome of a request that must not be executed, or None.

    ``known`` is the record of the key, or of its slot if the key's number is not higher.
    """
    keys, now_ms = state.keys, state.now_ms
    if known is None:
        keys.make_room(now_ms)
        return keys.capacity_refusal(fingerprint)
    if known.key != key:
        return Superseded()
    if not is_same_request(known.fingerprint, fingerprint):
        return KeyConflict()
    if known.outcome is None:
        return keys.capacity_refusal(fingerprint, is_slot_in_use=True)
    if isinstance(known.outcome, Queued):
        return None
    if known.slot:  # a repeat is a use of the slot, too
        keys.store(key, known.fingerprint, known.outcome, now_ms, known.slot, known.number)
    return Replayed(_refresh_remaining_time(state, known.outcome))


def is_repeated_request(state: WorkingState, key: str, fingerprint: bytes) -> bool:
    """Return whether this request may have been made before with this key, so it is not new."""
    slot, number, latest = state.keys.find_slot(key, fingerprint, state.now_ms)
    if slot:
        if latest is None or number > latest.number:
            return False
        # A superseded request is never executed, but an earlier attempt may have taken effect.
        return latest.key != key or latest.outcome is not None
    names = (key, scope_to_identity(key, fingerprint[REQUEST_DIGEST_BYTES:]))
    records = (state.keys.get(name, state.now_ms) for name in names)
    return any(one is not None and is_same_request(one.fingerprint, fingerprint) for one in records)


def _choose_storage_key(state: WorkingState, command: IdempotentCommand) -> str:
    """Return the name under which a plain key is stored.

    This is the client's key unless another identity already uses it. So a retry still finds its
    first attempt if that was made before cluster version 3, or if one of the two went to a node
    that does not enforce access control.
    """
    identity = command.fingerprint[REQUEST_DIGEST_BYTES:]
    if not identity or state.cluster_version < IDENTITY_KEYS_LEVEL:
        return command.key
    own = scope_to_identity(command.key, identity)
    if state.keys.find(own, state.now_ms) is not None:
        return own
    plain = state.keys.find(command.key, state.now_ms)
    return own if is_of_another_identity(plain, identity) else command.key


def _end_wait_of_refused_retry(state: WorkingState, key_record: KeyRecord) -> None:
    """End the wait of a request whose retry was refused, since a key has only one outcome."""
    queued = key_record.outcome
    wait = state.waiters.get(queued.ticket) if isinstance(queued, Queued) else None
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
