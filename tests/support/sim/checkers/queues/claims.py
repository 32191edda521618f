"""A waiter gets its lock only by its own claim, and never after it has left the queue.

Every grant comes from a command: a claim with the wait's own secret, or a repeated request of its
owner. A waiter that hung up, timed out or left for another reason is granted nothing under that
ticket, and neither is a client that received a refusal.
"""

from collections.abc import Iterator

from gorilla.domain.commands import ClaimTurn, LeaveQueue
from gorilla.domain.events import Acquired, LeftEvent
from gorilla.domain.outcomes import Done, Queued
from tests.support.sim.record.history import History, RequestKind, Result, Step
from tests.support.sim.record.lock_log import Scene, new_leases, scenes, unwrap_command

_GRANTS = {RequestKind.ACQUIRE, RequestKind.SEVERAL}
_REFUSALS = {Result.DEFINITE, Result.NOT_NOW, Result.HELD, Result.NOT_FOUND, Result.SUPERSEDED}


def check(history: History) -> Iterator[str]:
    """Yield every grant without a valid claim, and every grant to a waiter that had left."""
    left: dict[int, LeftEvent] = {}
    granted: dict[bytes, int] = {}
    for scene in scenes(history):
        if isinstance(scene.event, LeftEvent):
            left[scene.event.ticket] = scene.event
        elif isinstance(scene.event, Acquired) and scene.step and scene.step.command is None:
            yield f"at {scene.entry.index} granted without a command: {scene.event}"
        elif scene.event is None and scene.step and scene.step.command is not None:
            yield from _check_claim(scene, scene.step, left)
            secrets = [(one.group or one.secret).encode() for one in new_leases(scene.step)]
            granted |= dict.fromkeys(secrets, scene.entry.index)
    for ask in history.asks:
        index = granted.get(ask.mark or b"")
        if ask.kind in _GRANTS and ask.result in _REFUSALS and index is not None:
            yield f"told that it got nothing, granted at {index}: {ask}"


def _check_claim(scene: Scene, step: Step, left: dict[int, LeftEvent]) -> Iterator[str]:
    assert step.command is not None
    command, index = unwrap_command(step.command), scene.entry.index
    if isinstance(step.outcome, Queued) and step.outcome.ticket in left:
        yield f"at {index} ticket {step.outcome.ticket} left and queues again"
    if isinstance(command, LeaveQueue) and isinstance(step.outcome, Done):
        if command.ticket in scene.state.waits:
            yield f"at {index} ticket {command.ticket} hung up and queues on"
    elif isinstance(command, ClaimTurn) and new_leases(step):
        if command.ticket in left:
            yield f"at {index} a claim is granted to one who had left: {left[command.ticket]}"
        elif scene.granted is None or scene.granted.secret != command.secret:
            yield f"at {index} a claim is granted that nobody queues with: {command.ticket}"
