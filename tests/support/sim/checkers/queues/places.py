"""A queue place that is reserved between two requests is not lost.

In the log: an owner that repeats its request retains its position and its ticket. At the clients: a
place that was reported as reserved is not given up by its node before the reservation ends, nor, in
the fault-free period, expired by the table.
"""

from collections.abc import Iterator

from gorilla.domain.commands import AcquireCommand, is_for_group, requested_locks
from gorilla.domain.events import LeftEvent, WaitEndReason
from gorilla.domain.outcomes import Queued
from tests.support.sim.record.history import History, QueueOperation, Step
from tests.support.sim.record.lock_log import Scene, Wait, scenes, unwrap_command

TOLERANCE_MS = 50
"""Tolerance for a reported reservation: two machines' clocks, and one round."""
_TABLE = {WaitEndReason.TIMEOUT, WaitEndReason.UNCLAIMED}


def check(history: History) -> Iterator[str]:
    """Yield every place that was lost by a repeated request, or during its reservation."""
    told = {ask.mark: ask for ask in history.asks if ask.kept_ms and ask.mark}
    replaced: list[Wait] = []
    for scene in scenes(history):
        if isinstance(scene.event, LeftEvent):
            wait = scene.state.waits.get(scene.event.ticket)
            if wait is None:
                continue
            if scene.event.why is WaitEndReason.REPLACED:
                replaced.append(wait)
            elif ask := told.get(wait.secret.encode()):
                yield from _check_reservation(scene, scene.event, ask, history)
        elif scene.event is None and scene.step is not None:
            yield from _check_repeated_request(scene.step, replaced)
            replaced.clear()


def _check_repeated_request(step: Step, replaced: list[Wait]) -> Iterator[str]:
    """Report a step that moves a repeated request to the end of the queue."""
    if step.command is None or not isinstance(step.outcome, Queued):
        return
    command = unwrap_command(step.command)
    # A scheduled job may give way to an earlier due time; ``starts`` checks that.
    if not isinstance(command, AcquireCommand) or getattr(command, "due", None):
        return
    is_group = is_for_group(command)
    locks = requested_locks(command)
    for wait in replaced:
        is_same = (wait.locks, wait.slots, wait.is_group) == (locks, command.slots, is_group)
        if is_same and wait.ticket != step.outcome.ticket:
            yield f"{wait} asked again and stands at {step.outcome}"


def _check_reservation(
    scene: Scene, event: LeftEvent, ask: QueueOperation, history: History
) -> Iterator[str]:
    until = ask.kept_from + (ask.kept_ms - TOLERANCE_MS) / 1_000
    is_calm = ask.invoked_at >= history.calm_from
    if scene.entry.at < until and (
        event.why is WaitEndReason.HUNG_UP or (is_calm and event.why in _TABLE)
    ):
        yield f"at {scene.entry.index} {event.why} although kept until {until:.3f}: {ask}"
