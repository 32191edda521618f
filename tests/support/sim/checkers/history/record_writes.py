"""The history is written once and in order, and gaps cover only events that were dropped.

At every committed transaction: the history's position never moves back, and the appended or skipped
events start right after it. Once a leader has written, no writer of an earlier term changes
anything. After a gap, the following events are appended first, before they are dropped too, and
only then are the holds settled. The appended and skipped ranges together cover every event exactly
once.
"""

from collections.abc import Iterator

from tests.support.sim.record.history import History
from tests.support.sim.record.recorded import Write


def check(history: History) -> Iterator[str]:
    """Yield a violation for every transaction that had a wrong effect."""
    recorded = history.recorded
    skipping: set[tuple[str, int]] = set()
    for write in recorded.writes:
        yield from (f"at {write.at:.3f} {text}: {write}" for text in _check_write(write))
        yield from _check_settling_order(write, skipping)
    if not recorded.is_over or recorded.state is None:
        return
    wanted = recorded.state.began_number
    moved = [one for one in recorded.writes if one.is_changed and one.span != (0, 0)]
    for write in moved:
        if write.span[0] != wanted:
            yield f"events {wanted} to {write.span[0]} are lost or there twice: {write}"
        wanted = write.span[1] + 1
    if wanted != recorded.state.number + 1:
        yield f"was written up to {wanted - 1} and says {recorded.state.number}"
    skipped = [one.span for one in moved if one.name == "record_gap"]
    if skipped != [(gap.first_number, gap.last_number) for gap in recorded.gaps]:
        yield f"{skipped} were skipped, told is {recorded.gaps}"


def _check_settling_order(write: Write, skipping: set[tuple[str, int]]) -> Iterator[str]:
    """Report a settling of holds that uses an outdated lookup or comes too early.

    After a gap, the events that would be dropped next must be written first.
    """
    if write.is_changed and write.looked_at not in {None, write.after.number}:
        yield f"settled what was looked up at {write.looked_at}, before another wrote: {write}"
    writer = (write.node, write.term)
    if write.name == "reconcile_holds" and write.is_changed and writer in skipping:
        yield f"at {write.at:.3f} looked through holds right behind a gap: {write}"
    if write.name == "record_gap" and write.is_changed:
        skipping.add(writer)
    elif write.name == "append" and write.is_changed:
        skipping.clear()  # also for a writer that was paused while another one appended
    elif write.name != "prune":
        skipping.discard(writer)


def _check_write(write: Write) -> Iterator[str]:
    before, after = write.before, write.after
    if before is None:
        return
    if after.number < before.number or after.term < before.term:
        yield "went back"
    if write.term < before.term and write.is_changed:
        yield f"changed what a leader of term {before.term} had written"
    if write.span == (0, 0):
        if after.number != before.number:
            yield "moved on without events"
    elif write.is_changed and (write.span[0], after.number) != (before.number + 1, write.span[1]):
        yield "was not written where the history is"
    if write.name == "record_gap" and write.is_changed and write.span[1] >= write.first_kept:
        yield f"is told to be lost, and was there from {write.first_kept} on"
