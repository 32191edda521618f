"""The open holds in the stored history are exactly the current holders, also after a gap.

After every transaction that leaves the history settled, its holds without an end match the log at
the history's last event. If a node settled it from a later state, the check resumes once the events
up to that state are written.
"""

from collections.abc import Iterator

from tests.support.sim.record.expected_history import ExpectedHistory
from tests.support.sim.record.history import History


def check(history: History) -> Iterator[str]:
    """Yield every hold that is wrongly shown as open, or wrongly missing."""
    if not history.recorded.writes:
        return
    canon, settled_at, number, held = ExpectedHistory(history), 0, -1, frozenset[int]()
    for write in history.recorded.writes:
        if write.name == "reconcile_holds" and write.is_changed:
            settled_at = max(settled_at, write.last_applied)
        if write.after.unsettled_ms is not None or write.after.number < settled_at:
            continue
        if write.after.number != number:
            number = write.after.number
            held = canon.held_at(number)
        if write.shown - held:
            yield f"at {number} shows as held {sorted(write.shown - held)}: {write}"
        if held - write.shown:
            yield f"at {number} does not show {sorted(held - write.shown)}: {write}"
