"""A node answers history queries correctly up to the time that it reports as complete.

The holders and the failed waits at an instant match the log up to the response's last event, unless
a gap is reported for that instant. The response states its position and its lag behind the node
correctly, and nothing that happened before ``completeUpTo`` is missing.
"""

from collections.abc import Iterator

from gorilla.service.history.queries import HistoryResult
from gorilla.service.history.records import EndedBy, HistoryEntryKind, HistoryQuery, Hold
from tests.support.sim.record.expected_history import ExpectedHistory, HoldEvents, MissingRanges
from tests.support.sim.record.history import History
from tests.support.sim.record.recorded import HistoryRead


def check(history: History) -> Iterator[str]:
    """Yield a violation for every history response that contradicts the log."""
    if not history.recorded.readings:
        return
    canon, settled, missing = (
        ExpectedHistory(history),
        _settled_positions(history),
        MissingRanges(history),
    )
    for reading in history.recorded.readings:
        if reading.told is not None:
            found = _check_response(canon, missing, settled, reading)
            yield from (f"{text}: {reading}: {reading.told}" for text in found)


def _settled_positions(history: History) -> dict[int, int]:
    """Map each position of the stored history to the last event settled at that point."""
    settled, most = dict[int, int](), 0
    for write in history.recorded.writes:
        if write.name == "reconcile_holds" and write.is_changed:
            most = max(most, write.last_applied)
        settled[write.after.number] = most
    return settled


def _check_response(
    canon: ExpectedHistory, missing: MissingRanges, settled: dict[int, int], reading: HistoryRead
) -> Iterator[str]:
    told = reading.told
    assert told is not None
    state, complete, asked = told.found.state, told.complete, reading.question
    if state is None or complete is None:
        if told.found.entries or (state is None) is not (complete is None):
            yield "tells something of nothing"
        return
    if (complete.number, complete.behind) != (state.number, max(0, reading.number - state.number)):
        yield f"is at {state.number} at a node that was at {reading.number}"
    yield from _check_complete_time(canon, reading, told)
    at_ms = asked.at_ms
    assert at_ms is not None
    is_before = state.began_ms is not None and at_ms <= state.began_ms
    is_whole = state.unsettled_ms is None and state.number >= settled.get(state.number, 0)
    if is_before or told.found.gaps or not is_whole or at_ms >= complete.at_ms:
        return
    shown = {one.sort_key()[1] for one in told.found.entries}
    so = set(_expected_matches(canon, asked, state.number))
    last = settled.get(state.number, state.number)
    unclear = _find_incomparable(canon, missing, asked.kind, last)
    unclear |= {one.sort_key()[1] for one in told.found.entries if _is_uncertain(one)}
    so, shown = so - unclear, shown - unclear
    if shown != so:
        yield f"tells {sorted(shown)} of {sorted(so)}"


def _find_incomparable(
    canon: ExpectedHistory, missing: MissingRanges, kind: HistoryEntryKind, settled: int
) -> set[int]:
    """Return the holds or waits that gaps make impossible to compare with the log."""
    if kind is HistoryEntryKind.WAIT:
        # A wait is stored only when it ends, so a gap there also hides it at earlier times.
        return {number for number in canon.left if missing.span_of(number)}
    return {
        token
        for token, story in canon.stories.items()
        if missing.touching(story)
        and not canon.is_one_clock(missing.settled_before(story), settled)
    }


def _is_uncertain(entry: object) -> bool:
    """Return whether an entry is a hold whose end is recorded as unknown."""
    return isinstance(entry, Hold) and entry.ended_by is EndedBy.UNKNOWN


def _check_complete_time(
    canon: ExpectedHistory, reading: HistoryRead, told: HistoryResult
) -> Iterator[str]:
    """Check the reported complete time against the next event, if one clock stamped both."""
    assert told.complete is not None
    assert told.found.state is not None
    number = told.complete.number
    following = next(canon.after(number), None)
    term = reading.term if reading.number == number else canon.term(number)
    is_clear = reading.number == number or canon.is_at(number, told.found.state.at_ms)
    is_one_clock = is_clear and following is not None and canon.term(number + 1) == term
    if following is not None and is_one_clock and following.wall_ms < told.complete.at_ms:
        yield f"is not complete until {told.complete.at_ms}: {following}"


def _expected_matches(canon: ExpectedHistory, asked: HistoryQuery, number: int) -> Iterator[int]:
    """Yield the fencing tokens of the holds, or the numbers of the waits, that match a query."""
    if asked.kind is HistoryEntryKind.HOLD:
        yield from (t for t, story in canon.stories.items() if _was_held(story, asked, number))
        return
    at_ms = asked.at_ms or 0
    for left in canon.left.values():
        began_ms = left.wall_ms - left.waited_ms
        is_it = left.lock == asked.resource and left.number <= number
        if is_it and began_ms <= at_ms < left.wall_ms:
            yield left.number


def _was_held(story: HoldEvents, asked: HistoryQuery, number: int) -> bool:
    grant, end, at_ms = story.grant, story.end, asked.at_ms or 0
    if grant.lock != asked.resource or grant.number > number or grant.wall_ms > at_ms:
        return False
    return end is None or end.number > number or max(end.wall_ms, grant.wall_ms) > at_ms
