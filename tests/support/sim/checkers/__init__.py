"""The invariant checkers, one per module; each docstring states the invariant."""

from collections.abc import Callable, Iterator

from tests.support.sim.checkers import mishaps, progress, stepping_aside
from tests.support.sim.checkers.events import (
    event_effects,
    event_logs,
    event_readers,
    event_streams,
)
from tests.support.sim.checkers.history import past, prompt, record, record_settled, record_writes
from tests.support.sim.checkers.locks import (
    acknowledged,
    checkpoints,
    definite,
    fencing,
    forcing,
    kept_tokens,
    keys,
    labels,
    left_groups,
    linearizable,
    modes,
    overlap,
    policies,
    sessions,
    several,
    slots,
    starts,
    views,
)
from tests.support.sim.checkers.queues import claims, deadlocks, left_behind, places, queue_order
from tests.support.sim.checkers.raft import (
    acks,
    apply_order,
    digests,
    elections,
    logs,
    majority,
    memberships,
    read_index,
    votes,
    vouching,
)
from tests.support.sim.record.history import History, Violation

ALL: dict[str, Callable[[History], Iterator[str]]] = {
    "elections": elections.check,
    "votes": votes.check,
    "logs": logs.check,
    "acks": acks.check,
    "majority": majority.check,
    "vouching": vouching.check,
    "read index": read_index.check,
    "memberships": memberships.check,
    "apply order": apply_order.check,
    "digests": digests.check,
    "fencing": fencing.check,
    "overlap": overlap.check,
    "acknowledged": acknowledged.check,
    "definite": definite.check,
    "modes": modes.check,
    "queue order": queue_order.check,
    "places": places.check,
    "claims": claims.check,
    "deadlocks": deadlocks.check,
    "left behind": left_behind.check,
    "keys": keys.check,
    "slots": slots.check,
    "kept tokens": kept_tokens.check,
    "left groups": left_groups.check,
    "sessions": sessions.check,
    "several": several.check,
    "policies": policies.check,
    "forcing": forcing.check,
    "checkpoints": checkpoints.check,
    "labels": labels.check,
    "starts": starts.check,
    "views": views.check,
    "record": record.check,
    "record writes": record_writes.check,
    "record settled": record_settled.check,
    "past": past.check,
    "prompt": prompt.check,
    "event effects": event_effects.check,
    "event logs": event_logs.check,
    "event streams": event_streams.check,
    "event readers": event_readers.check,
    "linearizable": linearizable.check,
    "stepping aside": stepping_aside.check,
    "progress": progress.check,
    "mishaps": mishaps.check,
}


def violations(history: History, *, without: str = "") -> list[Violation]:
    """Return the violations that all checkers, except the one named ``without``, find."""
    return [
        Violation(name, text)
        for name, check in ALL.items()
        if name != without
        for text in check(history)
    ]
