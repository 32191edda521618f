"""First come, first served, strictly.

Every grant is compatible not only with the holders but also with every waiter that has a smaller
ticket (a request that did not queue counts as last). An exclusive grant needs no waiter ahead, a
shared grant no exclusive waiter ahead, and a counted grant room for all holders and earlier
waiters. So conflicting requests are served in the order of their tickets; adjacent shared waiters,
and counted waiters for which there is room, may claim in any order. Tickets are issued in the order
of the log, and each waiter's position is reported correctly.
"""

from collections.abc import Iterator

from gorilla.domain.events import Acquired, QueuedEvent
from tests.support.sim.record.history import History
from tests.support.sim.record.lock_log import Scene, is_compatible, scenes


def check(history: History) -> Iterator[str]:
    """Yield every grant that overtook a waiter, and every ticket out of order."""
    largest = 0
    for scene in scenes(history):
        match scene.event:
            case Acquired():
                yield from _overtaking(scene, scene.event)
            case QueuedEvent():
                event = scene.event
                ahead = scene.state.ahead(event.lock)
                if event.position != len(ahead) + 1 or event.ticket < largest:
                    yield f"at {scene.entry.index} out of order behind {len(ahead)}: {event}"
                largest = event.ticket


def _overtaking(scene: Scene, event: Acquired) -> Iterator[str]:
    granted = scene.granted
    ahead = [one for one in scene.state.ahead(event.lock) if one is not granted]
    if granted is not None:
        ahead = [one for one in ahead if one.ticket < granted.ticket]
    slots = [one.slots for one in (*scene.state.holders(event.lock), *ahead)]
    if ahead and not is_compatible(event.slots, slots, scene.state.policy(event.lock).limit):
        who = f"ticket {granted.ticket}" if granted is not None else "who did not queue"
        yield (
            f"at {scene.entry.index} {event.holder} ({who}) gets {event.lock} ({event.slots})"
            f" before {', '.join(map(str, ahead))}"
        )
