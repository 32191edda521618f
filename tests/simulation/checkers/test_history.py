"""The history checkers reject wrong histories of three holds and one wait."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from gorilla.domain.events import Event
from gorilla.service.history.queries import HistoryCompleteness, HistoryResult
from gorilla.service.history.records import (
    EndedBy,
    EndedWait,
    HistoryEntryKind,
    HistoryGap,
    HistoryPage,
    HistoryQuery,
    HistoryState,
    Hold,
)
from tests.support.service.history_events import WALL_MS, EventMaker
from tests.support.sim.checkers.history import past, prompt, record, record_settled, record_writes
from tests.support.sim.record.examples import objections
from tests.support.sim.record.history import (
    Committed,
    Effects,
    History,
    QueueOperation,
    RequestKind,
    RequestSpec,
    Result,
    Step,
)
from tests.support.sim.record.recorded import HistoryRead, Write

BEGUN = HistoryState(number=0, at_ms=WALL_MS, term=1, began_number=1, began_ms=None)


def events() -> list[Event]:
    """Return the events: a is extended and released, b expires, c stays held, bert gives up."""
    maker = EventMaker()
    first = maker.acquired("a")  # 1
    second = maker.acquired("b")  # 2
    maker.extended(first)  # 3
    maker.acquired("c")  # 4
    maker.left("a")  # 5
    maker.released(first)  # 6
    maker.expired(second)  # 7
    return maker.made


def write(name: str, before: HistoryState, after: HistoryState, **more: Any) -> Write:
    values: dict[str, Any] = {"at": 1.0, "node": "n0", "term": 1, "first_kept": 1}
    values |= {"last_applied": 7, "span": (0, 0), "is_changed": True, "shown": frozenset()}
    return Write(name=name, before=before, after=after, **values | more)


def held(token: int, **more: Any) -> Hold:
    at_ms = WALL_MS + 10 * {1: 1, 2: 2, 3: 4}[token]
    values: dict[str, Any] = {"cluster_id": "c", "resource": "abc"[token - 1], "owner": "anna"}
    values |= {"granted_ms": at_ms, "is_grant_known": True, "slots": 1, "session": 0}
    values |= {"waited_ms": 0, "reason": "", "until_ms": at_ms + 30_000, "extensions": 0}
    values |= dict.fromkeys(("ended_ms", "ended_by", "end_reason", "forced_by", "held_ms"))
    return Hold(fencing_token=token, **values | more)


A = held(
    1,
    until_ms=WALL_MS + 60_030,
    extensions=1,
    ended_ms=WALL_MS + 60,
    ended_by=EndedBy.RELEASED,
    held_ms=50,
)
B = held(2, ended_ms=WALL_MS + 70, ended_by=EndedBy.EXPIRED, held_ms=50)
C = held(3)
BERT = EndedWait(
    cluster_id="c",
    number=5,
    resource="a",
    owner="bert",
    ticket=99,
    began_ms=WALL_MS + 43,
    ended_ms=WALL_MS + 50,
    waited_ms=7,
    why="timeout",
)
FOUR = replace(BEGUN, number=4, at_ms=WALL_MS + 40, hold_count=3)
SEVEN = replace(FOUR, number=7, at_ms=WALL_MS + 70, wait_count=1)
GAP = HistoryGap(first_number=5, last_number=6, from_ms=WALL_MS + 40, to_ms=WALL_MS + 70)
SKIPPED = replace(FOUR, number=6, at_ms=WALL_MS + 70, unsettled_ms=WALL_MS + 40)


def complete_history() -> History:
    """Return a correct history that was written in two transactions."""
    history = History()
    history.effects = [
        Effects(one.now_ms / 1_000, one.number, one.now_ms, (), (Step(None, "", None, (one,)),))
        for one in events()
    ]
    history.commits = [Committed(0.0, "n0", one.index, 1, (), ()) for one in history.effects]
    recorded = history.recorded
    recorded.writes = [
        write("append", BEGUN, FOUR, span=(1, 4), shown=frozenset({1, 2, 3})),
        write("append", FOUR, SEVEN, span=(5, 7), shown=frozenset({3})),
    ]
    recorded.is_over, recorded.state = True, SEVEN
    recorded.holds, recorded.waits = [A, B, C], [BERT]
    return history


def history_with_gap() -> History:
    """Return a history that lacks events 5 and 6: the end of bert's wait and a's release."""
    history = complete_history()
    recorded = history.recorded
    before = replace(SKIPPED, number=7)
    seven = replace(before, unsettled_ms=None)
    recorded.writes[1:] = [
        write("record_gap", FOUR, SKIPPED, span=(5, 6), first_kept=7, shown=frozenset({1, 2, 3})),
        write("append", SKIPPED, before, span=(7, 7), shown=frozenset({1, 3})),
        write("reconcile_holds", before, seven, shown=frozenset({3})),
    ]
    lost = replace(
        A,
        extensions=None,
        ended_ms=WALL_MS + 70,
        ended_by=EndedBy.UNKNOWN,
        held_ms=None,
        last_seen_ms=WALL_MS + 40,
    )
    recorded.state, recorded.gaps = seven, [GAP]
    recorded.holds, recorded.waits = [lost, replace(B, extensions=None), C], []
    return history


@pytest.mark.parametrize("made", [complete_history, history_with_gap])
@pytest.mark.parametrize("checker", [record, record_writes])
def test_a_correctly_written_history_is_accepted_with_or_without_a_gap(
    made: Callable[[], History], checker: Any
):
    assert not objections(checker.check, made())


def replace_write(one: Write, **more: Any) -> Write:
    values = {name: getattr(one, name) for name in Write.__dataclass_fields__}
    return Write(**values | more)


@pytest.mark.parametrize(
    ("row", "wrong"),
    [
        (0, {"owner": "bert"}),
        (0, {"extensions": 2}),
        (0, {"extensions": None}),
        (0, {"until_ms": WALL_MS}),
        (0, {"granted_ms": WALL_MS}),
        (0, {"ended_by": EndedBy.EXPIRED}),
        (0, {"ended_by": EndedBy.UNKNOWN}),
        (0, {"ended_ms": None, "ended_by": None, "held_ms": None}),
        (0, {"is_grant_known": False, "slots": None}),
        (1, {"held_ms": 0}),
        (2, {"ended_ms": WALL_MS + 99, "ended_by": EndedBy.UNKNOWN}),
        (2, {"fencing_token": 9}),
    ],
)
def test_a_hold_row_that_contradicts_the_log_is_detected(row: int, wrong: dict[str, Any]):
    history = complete_history()
    history.recorded.holds[row] = replace(history.recorded.holds[row], **wrong)

    assert objections(record.check, history)


@pytest.mark.parametrize(
    "wrong",
    [
        {"state": replace(SEVEN, number=6)},
        {"state": replace(SEVEN, unsettled_ms=0)},
        {"state": replace(SEVEN, hold_count=4)},
        {"state": None},
        {"holds": [A, B]},
        {"waits": []},
        {"waits": [replace(BERT, owner="anna")]},
    ],
)
def test_a_history_with_missing_rows_or_a_wrong_state_is_detected(wrong: dict[str, Any]):
    history = complete_history()
    for name, value in wrong.items():
        setattr(history.recorded, name, value)

    assert objections(record.check, history)


@pytest.mark.parametrize(
    "wrong",
    [
        {"ended_ms": None, "ended_by": None, "last_seen_ms": None},
        {"ended_by": EndedBy.RELEASED},
        {"last_seen_ms": WALL_MS + 65},
        {"ended_ms": WALL_MS + 55},
        {"extensions": 0},
    ],
)
def test_an_impossible_row_for_a_hold_that_ended_in_a_gap_is_detected(wrong: dict[str, Any]):
    history = history_with_gap()
    history.recorded.holds[0] = replace(history.recorded.holds[0], **wrong)

    assert objections(record.check, history)


@pytest.mark.parametrize(
    ("at", "wrong"),
    [
        (1, {"after": replace(SEVEN, number=3)}),
        (1, {"after": replace(SEVEN, term=0)}),
        (1, {"term": 0}),
        (1, {"span": (6, 7)}),
        (1, {"span": (3, 7)}),
        (1, {"span": (0, 0)}),
        (1, {"is_changed": False}),
    ],
)
def test_a_write_with_a_stale_term_or_a_wrong_event_range_is_detected(
    at: int, wrong: dict[str, Any]
):
    history = complete_history()
    history.recorded.writes[at] = replace_write(history.recorded.writes[at], **wrong)

    assert objections(record_writes.check, history)


def test_a_gap_must_be_recorded_and_cover_only_events_that_the_writer_dropped():
    still_there, untold = history_with_gap(), history_with_gap()
    still_there.recorded.writes[1] = replace_write(still_there.recorded.writes[1], first_kept=6)
    untold.recorded.gaps = []

    assert objections(record_writes.check, still_there)
    assert objections(record_writes.check, untold)


def test_reconciling_holds_before_appending_the_events_after_a_gap_is_detected():
    history = history_with_gap()
    writes = history.recorded.writes
    history.recorded.writes = [*writes[:2], writes[3], writes[2]]

    assert any("looked" in text for text in objections(record_writes.check, history))


def test_holds_may_be_reconciled_after_another_node_appended_the_events():
    history = history_with_gap()
    writes = history.recorded.writes
    writes[2] = replace_write(writes[2], node="another")

    assert objections(record_writes.check, history) == []


@pytest.mark.parametrize(("looked_at", "is_found"), [(7, False), (4, True)])
def test_reconciling_open_holds_from_a_stale_lookup_is_detected(looked_at: int, is_found: bool):
    history = history_with_gap()
    writes = history.recorded.writes
    writes[-1] = replace_write(writes[-1], looked_at=looked_at)

    assert bool(objections(record_writes.check, history)) is is_found


@pytest.mark.parametrize(
    ("shown", "is_found"), [({3}, False), ({2, 3}, True), (set(), True), ({1, 3}, True)]
)
def test_the_open_holds_in_a_reconciled_history_must_match_the_log(shown: set[int], is_found: bool):
    for history in (complete_history(), history_with_gap()):
        writes = history.recorded.writes
        writes[-1] = replace_write(writes[-1], shown=frozenset(shown))

        assert bool(objections(record_settled.check, history)) is is_found


def test_open_holds_are_not_checked_until_the_history_is_reconciled():
    history = history_with_gap()
    del history.recorded.writes[-1]

    assert not objections(record_settled.check, history)


def told(history: History, question: HistoryQuery, *entries: Any, **more: Any) -> list[str]:
    """Return the violations found in a response from a node that had applied everything."""
    gaps = tuple(more.pop("gaps", ()))
    found = HistoryPage(state=SEVEN, entries=entries, has_more=False, gaps=gaps, began_ms=None)
    values: dict[str, Any] = {"number": 7, "at_ms": WALL_MS + 90, "behind": 0} | more
    answer = HistoryResult(found=found, complete=HistoryCompleteness(**values))
    reading = HistoryRead(question=question, node="n0", number=7, term=1, told=answer)
    history.recorded.readings.append(reading)
    return objections(past.check, history)


@pytest.mark.parametrize(
    ("after_ms", "shown"), [(5, ()), (10, (A,)), (59, (A,)), (60, ()), (80, ())]
)
def test_a_query_must_return_the_holders_at_the_requested_time(
    after_ms: int, shown: tuple[Hold, ...]
):
    asked = HistoryQuery(resource="a", at_ms=WALL_MS + after_ms)

    assert not told(complete_history(), asked, *shown)
    assert told(complete_history(), asked, *(() if shown else (A,)))


def test_a_query_must_return_the_failed_waits_at_the_requested_time():
    asked = HistoryQuery(kind=HistoryEntryKind.WAIT, resource="a", at_ms=WALL_MS + 45)

    assert not told(complete_history(), asked, BERT)
    assert told(complete_history(), asked)
    assert not told(history_with_gap(), asked), "that is in a gap"


def test_an_inexact_response_is_accepted_in_a_reported_gap_or_incomplete_period():
    asked = HistoryQuery(resource="a", at_ms=WALL_MS + 45)

    assert not told(complete_history(), asked, gaps=[GAP])
    assert not told(complete_history(), replace(asked, at_ms=WALL_MS + 95), A)


@pytest.mark.parametrize("wrong", [{"number": 6}, {"behind": 1}])
def test_a_response_that_misreports_its_position_or_lag_is_detected(wrong: dict[str, int]):
    assert told(complete_history(), HistoryQuery(resource="a", at_ms=WALL_MS + 5), **wrong)


def test_a_response_that_overstates_its_completeness_is_detected():
    history = complete_history()
    event = replace(events()[-1], number=8, wall_ms=WALL_MS + 80, fencing_token=3)
    history.effects.append(Effects(0.08, 8, 80, (), (Step(None, "", None, (event,)),)))
    history.commits.append(Committed(0.0, "n0", 8, 1, (), ()))

    assert told(history, HistoryQuery(resource="c", at_ms=WALL_MS + 5))


@pytest.mark.parametrize(
    ("result", "after_s", "is_found"),
    [
        (Result.GRANTED, 0.2, False),
        (Result.GRANTED, 0.9, True),
        (Result.DEFINITE, 0.2, True),
        (Result.UNKNOWN, 9.0, True),
    ],
)
def test_a_slow_or_failed_request_while_the_database_hangs_is_detected(
    result: Result, after_s: float, is_found: bool
):
    history = History()
    history.recorded.hung = (10.0, 13.0)
    for at in (8.0, 11.0):
        ask = QueueOperation(
            number=1, client="ann", spec=RequestSpec(RequestKind.ACQUIRE), node="n0", invoked_at=at
        )
        ask.result, ask.returned_at = result, at + after_s
        history.asks.append(ask)

    assert len(objections(prompt.check, history)) == is_found
