"""A lock group is granted completely or not at all, in the log and in every response.

A step grants exactly the requested locks, in the requested order, and every response matches the
grant in the log.
"""

from collections.abc import Iterator

from gorilla.domain.commands import Acquire, AcquireAll, AcquireV3, ClaimTurn
from gorilla.domain.events import Acquired
from gorilla.domain.holders import owner_of
from tests.support.sim.record.history import History, QueueOperation, RequestKind, Result
from tests.support.sim.record.lock_log import Scene, new_leases, scenes, unwrap_command


def check(history: History) -> Iterator[str]:
    """Yield every grant of fewer or more locks than were requested."""
    granted_at: dict[int, tuple[str, str, float]] = {}
    for scene in scenes(history):
        if scene.event is not None or scene.step is None:
            continue
        yield from _check_complete_grant(scene)
        for event in scene.step.events:
            if isinstance(event, Acquired):
                if event.fencing_token <= max(granted_at, default=0):
                    yield f"at {scene.entry.index} the number does not rise: {event}"
                granted_at[event.fencing_token] = (
                    event.lock,
                    owner_of(event.holder),
                    scene.entry.at,
                )
    for ask in history.asks:
        yield from _check_response(ask, granted_at)


def _check_response(
    ask: QueueOperation, granted_at: dict[int, tuple[str, str, float]]
) -> Iterator[str]:
    if ask.kind in {RequestKind.ACQUIRE, RequestKind.SEVERAL} and ask.result is Result.GRANTED:
        known = [granted_at.get(number) for number in ask.fencing]
        told = [(lock, ask.client) for lock in ask.spec.locks]
        if [one[:2] for one in known if one and one[2] <= ask.returned_at] != told:
            yield f"told what the log does not have ({known}): {ask}"


def _check_complete_grant(scene: Scene) -> Iterator[str]:
    step = scene.step
    assert step is not None
    began = [event for event in step.events if isinstance(event, Acquired)]
    leases = new_leases(step)
    if [one.fencing_token for one in began] != [one.fencing_token for one in leases]:
        yield f"at {scene.entry.index} begun are {began}, told are {leases}"
    if step.command is None or not leases:
        return
    command, locks = unwrap_command(step.command), tuple(one.lock for one in leases)
    asked: tuple[str, ...] = ()
    if isinstance(command, ClaimTurn):
        asked = scene.granted.locks if scene.granted is not None else ()
    elif isinstance(command, AcquireAll | AcquireV3):
        asked = command.locks
    elif isinstance(command, Acquire):
        asked = (command.lock,)
    if locks != asked:
        yield f"at {scene.entry.index} of {asked} only {locks} are granted"
