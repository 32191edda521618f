"""One idempotency key, one effect.

In the log: a key has at most one grant or session, and once it has an outcome, a repeat replays
that outcome and has no effect. A wait that another request superseded has the outcome of a timeout.
No node undoes a keyed grant, which another node may have replayed. At the clients: all grants under
one key have the same fencing tokens and lock tokens, and no key conflict is reported.

This holds for numbered keys too, but their repeats may be superseded instead (see ``slots``). A key
that is repeated after its retention time is exempt from then on.
"""

import math
from collections.abc import Container, Iterator

from gorilla.domain.commands import (
    AcquireCommand,
    ClaimTurn,
    IdempotentCommand,
    UndoGrant,
)
from gorilla.domain.events import Acquired, LeftEvent, ReleasedEvent, WaitEndReason
from gorilla.domain.outcomes import (
    Granted,
    GrantedAll,
    Outcome,
    Queued,
    Renewed,
    RenewedAll,
    Replayed,
    SessionAlive,
    Superseded,
    TimedOut,
)
from gorilla.domain.state.idempotency_keys import UNSTORED_OUTCOMES
from tests.support.sim.record.history import History, Result
from tests.support.sim.record.lock_log import Scene, scenes, unwrap_command


def check(history: History) -> Iterator[str]:
    """Yield every key that had two effects or two answers, or whose grant was undone."""
    answers: dict[str, object] = {}
    keys: dict[int, str] = {}
    expired_at = _find_expired_keys(history)
    for scene in scenes(history):
        if isinstance(scene.event, LeftEvent):
            wait = scene.state.waits.get(scene.event.ticket)
            if wait is not None and wait.key and scene.event.why is WaitEndReason.TIMEOUT:
                answers[wait.key] = _replay_identity(TimedOut(0))
        elif scene.event is None and scene.step is not None:
            if key := _superseded(scene, keys):
                answers[key] = _replay_identity(TimedOut(0))
            if scene.entry.index < expired_at.get(_key_of(scene), math.inf):
                yield from _check_outcome(scene, answers)
    yield from _check_undone_grants(history)
    yield from _check_responses(history, expired_at)


def _key_of(scene: Scene) -> str:
    """Return the key of a step's command, or of the wait that it claims; "" if there is none."""
    assert scene.step is not None
    command = scene.step.command
    if isinstance(command, ClaimTurn) and scene.granted is not None:
        return scene.granted.key
    return command.key if isinstance(command, IdempotentCommand) else ""


def _find_expired_keys(history: History) -> dict[str, int]:
    """Return the index at which each key was first executed again after its retention time."""
    executed_ms: dict[str, int] = {}
    expired_at: dict[str, int] = {}
    for entry in history.effects:
        for step in entry.steps:
            if isinstance(step.command, IdempotentCommand) and not isinstance(
                step.outcome, Replayed | Superseded
            ):
                key = step.command.key
                if entry.now_ms - executed_ms.get(key, entry.now_ms) > history.key_kept_ms:
                    expired_at.setdefault(key, entry.index)
                executed_ms[key] = entry.now_ms
    return expired_at


def _check_undone_grants(history: History) -> Iterator[str]:
    keys: dict[int, str] = {}
    for scene in scenes(history):
        if scene.step is None:
            continue
        if isinstance(scene.event, Acquired):
            keys[scene.event.fencing_token] = _key_of(scene)
        elif isinstance(scene.event, ReleasedEvent) and isinstance(scene.step.command, UndoGrant):
            key = keys.get(scene.event.fencing_token)
            if key:
                yield f"at {scene.entry.index} a node undoes the grant of key {key}"


def _superseded(scene: Scene, keys: dict[int, str]) -> str:
    """Return the key of the wait that this step superseded under another key, or "".

    ``keys`` maps the ticket of each wait to its key, and is updated for this step.
    """
    assert scene.step is not None
    command, outcome = scene.step.command, scene.step.outcome
    if command is None or not isinstance(unwrap_command(command), AcquireCommand):
        return ""
    own = command.key if isinstance(command, IdempotentCommand) else ""
    if isinstance(outcome, Queued):
        key, keys[outcome.ticket] = keys.get(outcome.ticket, ""), own
    else:
        key = "" if scene.granted is None else scene.granted.key
    return key if key != own else ""


def _check_outcome(scene: Scene, answers: dict[str, object]) -> Iterator[str]:
    assert scene.step is not None
    outcome, command = scene.step.outcome, scene.step.command
    if scene.granted is not None and scene.granted.key and isinstance(command, ClaimTurn):
        key = scene.granted.key
        if key in answers:
            yield f"at {scene.entry.index} key {key} had {answers[key]} and has {outcome}"
        answers[key] = _replay_identity(outcome)
    if (
        not isinstance(command, IdempotentCommand)
        or outcome is None
        or isinstance(outcome, (*UNSTORED_OUTCOMES, Superseded))
    ):
        return
    known, essence = answers.get(command.key), _replay_identity(outcome)
    if isinstance(outcome, Replayed):
        if known != _replay_identity(outcome.outcome):
            yield f"at {scene.entry.index} key {command.key} had {known}, told is {outcome}"
    elif known is not None:
        yield f"at {scene.entry.index} key {command.key} had {known} and has {outcome}"
    elif not isinstance(outcome, Queued):
        answers[command.key] = essence


def _replay_identity(outcome: Outcome | None) -> object:
    """Return the part of an outcome that must stay the same when it is replayed."""
    match outcome:
        case Granted(lease=lease) | Renewed(lease=lease):
            return (type(outcome).__name__, lease.fencing_token, lease.secret)
        case GrantedAll(leases=leases) | RenewedAll(leases=leases):
            return (type(outcome).__name__, *((one.fencing_token, one.secret) for one in leases))
        case SessionAlive(session=session):
            return ("SessionAlive", session.id)
        case TimedOut():
            return ("TimedOut",)
    return (type(outcome).__name__, outcome)


def _check_responses(history: History, expired: Container[str]) -> Iterator[str]:
    first: dict[str, tuple[tuple[int, ...], tuple[str, ...]]] = {}
    for ask in history.asks:
        if ask.result is Result.CONFLICT:
            yield f"a key of its own is told to be another's: {ask}"
        if (
            ask.spec.key
            and ask.spec.key not in expired
            and ask.result in {Result.GRANTED, Result.RENEWED}
        ):
            got = (ask.fencing, ask.tokens)
            if first.setdefault(ask.spec.key, got) != got:
                yield f"one key, two grants: {ask}, and before {first[ask.spec.key]}"
