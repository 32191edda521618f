"""A forced release of one hold ends that hold and no other.

This is judged by the log. If the targeted hold has already ended, the response names the current
holder, if there is one.
"""

from collections.abc import Iterator

from gorilla.domain.commands import ForceReleaseOne
from gorilla.domain.events import ForceReleasedEvent
from gorilla.domain.holders import owner_of
from gorilla.domain.outcomes import ForceReleased, Held
from tests.support.sim.record.history import History, Step
from tests.support.sim.record.lock_log import State, scenes, unwrap_command


def check(history: History) -> Iterator[str]:
    """Yield every forced release that ended the wrong hold or gave a wrong response."""
    held: dict[str, set[int]] = {}
    for scene in scenes(history):
        if scene.event is None and scene.step is not None and scene.step.command is not None:
            command = unwrap_command(scene.step.command)
            if isinstance(command, ForceReleaseOne):
                found = _check_force(
                    scene.state, command, scene.step, held.get(command.lock, set())
                )
                yield from (f"at {scene.entry.index} {text}: {command}" for text in found)
        if scene.event is None:
            held = {lock: set(holds) for lock, holds in scene.state.held.items()}


def _check_force(
    state: State, command: ForceReleaseOne, step: Step, before: set[int]
) -> Iterator[str]:
    ended = [event.fencing_token for event in step.events if isinstance(event, ForceReleasedEvent)]
    match step.outcome:
        case ForceReleased(fencing_tokens=tokens):
            wanted = [command.fencing_token] if before else []
            if not ended == list(tokens) == wanted:
                yield f"ended {ended} of {before}, and told of {tokens}"
        case Held(holder=holder, fencing_token=token):
            there = [(owner_of(one.holder), one.fencing) for one in state.holders(command.lock)]
            if ended or command.fencing_token in before or (holder, token) not in there:
                yield f"ended {ended} of {before}, and told of {holder} with {token}"
