"""Every change of a lock produces exactly one event, numbered in the order of the log.

Events are numbered 1, 2, 3 and so on. A command produces exactly the events that match its outcome:
a grant for each lock, an extension or an end. Only the passing of time expires a lease. A fencing
token is granted once and ends once, and has no events before or after. Every change that was
acknowledged to a client has an event.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from gorilla.domain.commands import SaveCheckpoint
from gorilla.domain.events import (
    Acquired,
    AcquiredJob,
    AcquiredWithLabel,
    Event,
    Expired,
    Extended,
    ForceReleasedEvent,
    ReleaseAsked,
    ReleasedEvent,
    ReleasedWithFailure,
    ReleasedWithOutcome,
)
from gorilla.domain.holders import owner_of
from gorilla.domain.outcomes import (
    CheckpointStored,
    ForceReleased,
    Granted,
    GrantedAll,
    Lease,
    Outcome,
    Released,
    ReleasedAll,
    ReleaseRequested,
    Renewed,
    RenewedAll,
    SessionEnded,
)
from tests.support.sim.record.expected_events import ExpectedEvents
from tests.support.sim.record.history import History, QueueOperation, RequestKind, Result, Step

Held = Acquired | Extended | ReleasedEvent | Expired | ForceReleasedEvent | ReleaseAsked
_ENDS = (ReleasedEvent, Expired, ForceReleasedEvent)
_KINDS: dict[type[Event], type[Event]] = {
    AcquiredWithLabel: Acquired,
    AcquiredJob: Acquired,
    ReleasedWithOutcome: ReleasedEvent,
    ReleasedWithFailure: ReleasedEvent,
}
"""Maps event types that only add fields to their base type."""


@dataclass(slots=True)
class _TokenEvents:
    """The events seen so far for one fencing token."""

    lock: str
    holder: str
    kinds: list[type[Event]] = field(default_factory=list)
    at: list[float] = field(default_factory=list)


def check(history: History) -> Iterator[str]:
    """Yield a violation for every missing or superfluous event."""
    happened = ExpectedEvents(history)
    for number, event in enumerate(happened.events, start=1):
        if event.number != number:
            yield f"event {number} is numbered {event.number}: {event}"
            return
    for entry in history.effects:
        for step in entry.steps:
            yield from (f"at {entry.index} {text}" for text in _check_step(step))
    lives: dict[int, _TokenEvents] = {}
    for event, at in zip(happened.events, happened.times, strict=True):
        if isinstance(event, Held):
            yield from _check_token_event(lives, event, at)
    yield from _check_acknowledged(history, lives)


def _check_step(step: Step) -> Iterator[str]:
    """Compare what an outcome says with the events of the same step."""
    found = [event for event in step.events if isinstance(event, Held)]
    if step.command is not None:
        # A command may expire a lease that was overdue when the entry began.
        found = [event for event in found if not isinstance(event, Expired)]
    told = [(_KINDS.get(type(event), type(event)), event.fencing_token) for event in found]
    if step.command is None:
        wrong = [event for event in found if not isinstance(event, Expired)]
        if wrong:
            yield f"time alone did {wrong}"
    elif isinstance(step.outcome, SessionEnded | ReleaseRequested):
        kind = ReleaseAsked if isinstance(step.outcome, ReleaseRequested) else ReleasedEvent
        if [one for one, _ in told] != [kind] * _count(step.outcome):
            yield f"{step.outcome} has the events {found}"
    elif isinstance(step.command, SaveCheckpoint) and isinstance(step.outcome, CheckpointStored):
        if told != [(ReleasedEvent, step.outcome.fencing_token)] * step.command.releases:
            yield f"{step.command} has the events {found}"
    elif told != _expected(step.outcome) and not _is_repeated_acquire(step.outcome, told):
        yield f"{step.outcome} has the events {found}"


def _count(outcome: SessionEnded | ReleaseRequested) -> int:
    return len(outcome.holders) if isinstance(outcome, ReleaseRequested) else outcome.released


def _expected(outcome: Outcome | None) -> list[tuple[type[Event], int]]:
    match outcome:
        case Granted(is_new=True) | GrantedAll(is_new=True):
            return _pair_with_tokens(Acquired, _leases(outcome))
        case Renewed() | RenewedAll():
            return _pair_with_tokens(Extended, _leases(outcome))
        case Released(fencing_token=token):
            return [(ReleasedEvent, token)]
        case ReleasedAll(fencing_tokens=tokens):
            return [(ReleasedEvent, token) for token in tokens]
        case ForceReleased(fencing_tokens=tokens):
            return [(ForceReleasedEvent, token) for token in tokens]
    return []


def _leases(outcome: Granted | GrantedAll | Renewed | RenewedAll) -> tuple[Lease, ...]:
    return outcome.leases if isinstance(outcome, GrantedAll | RenewedAll) else (outcome.lease,)


def _pair_with_tokens(
    kind: type[Event], leases: tuple[Lease, ...]
) -> list[tuple[type[Event], int]]:
    return [(kind, lease.fencing_token) for lease in leases]


def _is_repeated_acquire(outcome: Outcome | None, told: list[tuple[type[Event], int]]) -> bool:
    """Return whether a holder repeated its acquire, and the events only extend its leases."""
    if not isinstance(outcome, Granted | GrantedAll) or outcome.is_new:
        return False
    return [one for one in _pair_with_tokens(Extended, _leases(outcome)) if one in told] == told


def _check_token_event(lives: dict[int, _TokenEvents], event: Held, at: float) -> Iterator[str]:
    token = event.fencing_token
    life = lives.setdefault(token, _TokenEvents(event.lock, event.holder))
    is_begun = Acquired in life.kinds
    is_over = any(kind in _ENDS for kind in life.kinds)
    if is_begun is isinstance(event, Acquired) or is_over:
        yield f"of {token} there was {[kind.__name__ for kind in life.kinds]} before {event}"
    if (life.lock, life.holder) != (event.lock, event.holder):
        yield f"{token} is {life.holder}'s for {life.lock}, and not so in {event}"
    life.kinds.append(_KINDS.get(type(event), type(event)))
    life.at.append(at)


def _check_acknowledged(history: History, lives: dict[int, _TokenEvents]) -> Iterator[str]:
    tokens = {
        token: number
        for ask in history.asks
        for token, number in zip(ask.tokens, ask.fencing, strict=True)
    }
    for ask in history.asks:
        if not all(_had_event(lives, *one, ask) for one in _implied_events(ask, tokens)):
            yield f"no event of {ask}"
    for operation in history.operations:
        if operation.result is Result.GRANTED and operation.fencing not in lives:
            yield f"no event of {operation}"


def _implied_events(
    ask: QueueOperation, tokens: dict[str, int]
) -> list[tuple[int, type[Event], str]]:
    """Return the events that the operation's response implies: (token, kind, lock or "")."""
    pairs = list(zip(ask.spec.locks, ask.fencing, strict=False))
    if ask.result is Result.GRANTED:
        return [(number, Acquired, lock) for lock, number in pairs]
    if ask.result is Result.RENEWED:
        # A client does not always know which locks its group still has.
        lock = ask.spec.locks[0] if ask.kind is RequestKind.EXTEND else ""
        return [(number, Extended, lock) for number in ask.fencing]
    if (
        ask.result is Result.RELEASED
        and ask.kind is RequestKind.RELEASE
        and ask.spec.token in tokens
    ):
        return [(tokens[ask.spec.token], ReleasedEvent, ask.spec.locks[0])]
    return []


def _had_event(
    lives: dict[int, _TokenEvents], number: int, kind: type[Event], lock: str, ask: QueueOperation
) -> bool:
    """Return whether a token had an event of this kind before the response was returned."""
    life = lives.get(number)
    if life is None or owner_of(life.holder) != ask.client or lock not in {"", life.lock}:
        return False
    pairs = zip(life.kinds, life.at, strict=True)
    return any(one is kind and at <= ask.returned_at for one, at in pairs)
