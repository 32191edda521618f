"""Contract tests that every ``HistoryStore`` must pass, in memory and in PostgreSQL."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from msgspec.structs import replace

from gorilla.domain.events import (
    AcquiredWithLabel,
    CheckpointSaved,
    Event,
    ReleasedWithOutcome,
    WaitEndReason,
)
from gorilla.service.history.records import (
    EndedBy,
    HistoryEntryKind,
    HistoryGap,
    HistoryPage,
    HistoryQuery,
    HistoryStart,
    HistoryState,
    HistoryStore,
    Hold,
    Retention,
    WriterTerm,
    fold_events,
    hold_from_lease,
)
from tests.support.service.history_events import WALL_MS, EventMaker, HistoryNode

ONE = WriterTerm("c1", 1)
TWO = WriterTerm("c1", 2)
WHOLE = HistoryStart(number=0, at_ms=WALL_MS, is_whole=True, fencing_floor=0)

Case = Callable[[HistoryStore], Awaitable[None]]
CASES: list[Case] = []


def case(function: Case) -> Case:
    CASES.append(function)
    return function


async def settle(history: HistoryStore, claim: WriterTerm, **more: Any) -> HistoryState:
    """Call ``HistoryStore.reconcile_holds`` at the history's current position."""
    state = await history.state(claim.cluster_id)
    assert state is not None
    return await history.reconcile_holds(claim, state.number, **more)


async def begun(history: HistoryStore, events: Sequence[Event] = ()) -> None:
    """Begin a complete history, and write ``events`` to it."""
    await history.begin(ONE, WHOLE)
    if events:
        await history.append(ONE, 0, fold_events(events))


async def found(history: HistoryStore, **question: Any) -> HistoryPage:
    return await history.find("c1", HistoryQuery(**question))


async def holds(history: HistoryStore, **question: Any) -> list[Hold]:
    entries = (await found(history, **question)).entries
    assert all(isinstance(one, Hold) for one in entries)
    return list(entries)  # type: ignore[arg-type] # just asserted


def at(number: int) -> int:
    """Wall time of an event."""
    return WALL_MS + number * 10


@case
async def a_hold_is_one_row_from_its_grant_to_its_end(history: HistoryStore) -> None:
    maker = EventMaker()
    token = maker.acquired("db", "anna", slots=3, session=4, waited_ms=250, reason="backup")
    maker.extended(token)
    maker.extended(token, 90_000)
    maker.released(token)
    await begun(history, maker.made)

    [hold] = await holds(history)

    assert (hold.resource, hold.owner, hold.fencing_token) == ("db", "anna", token)
    assert (hold.granted_ms, hold.ended_ms, hold.held_ms) == (at(1), at(4), 30)
    assert (hold.slots, hold.session, hold.waited_ms, hold.reason) == (3, 4, 250, "backup")
    assert (hold.until_ms, hold.extensions) == (at(3) + 90_000, 2)
    assert (hold.ended_by, hold.end_reason, hold.forced_by) == (EndedBy.RELEASED, None, None)


@case
async def a_hold_has_its_label_its_last_checkpoint_and_its_outcome(history: HistoryStore) -> None:
    def head(number: int, token: int) -> tuple[int, int, int, str, str, int]:
        return (number, number * 10, at(number), "db", "anna", token)

    await begun(history)
    for event in (
        AcquiredWithLabel(*head(1, 1), 30_000, label="monday"),
        CheckpointSaved(*head(2, 1), 7),
        CheckpointSaved(*head(3, 1), 7),
        ReleasedWithOutcome(*head(4, 1), 30, exit_code=2**32 - 1, signal="SIGTERM", label="monday"),
        AcquiredWithLabel(*head(5, 2), 30_000, label="monday"),
        ReleasedWithOutcome(*head(6, 2), 10, succeeded=True, exit_code=0, label="monday"),
        AcquiredWithLabel(*head(7, 3), 30_000, label="tuesday"),
    ):
        await history.append(ONE, event.number - 1, fold_events([event]))

    assert [
        (one.once_for, one.outcome, one.exit_code, one.signal, one.checkpoint_ms)
        for one in await holds(history)
    ] == [
        ("tuesday", None, None, None, None),
        ("monday", "succeeded", 0, None, None),
        ("monday", "failed", 2**32 - 1, "SIGTERM", at(3)),
    ]
    assert [one.fencing_token for one in await holds(history, outcome="failed")] == [1]
    assert (await found(history, kind=HistoryEntryKind.WAIT, outcome="failed")).entries == ()


@case
async def events_appended_singly_give_the_same_row_as_a_batch(history: HistoryStore) -> None:
    together, apart = EventMaker(), EventMaker()
    for maker in (together, apart):
        token = maker.acquired("db", reason="x")
        maker.extended(token)
        maker.left("db")
        maker.forced(token, "stuck for hours", "olga")
    await begun(history, together.made)
    expected = await holds(history)
    await history.begin(WriterTerm("c2", 1), WHOLE)
    for event in apart.made:
        await history.append(WriterTerm("c2", 1), event.number - 1, fold_events([event]))

    got = (await history.find("c2", HistoryQuery())).entries

    assert [(one.cluster_id, "") for one in got] == [("c2", "")]
    assert [_without_cluster(one) for one in got] == [_without_cluster(one) for one in expected]
    assert (expected[0].end_reason, expected[0].forced_by) == ("stuck for hours", "olga")


def _without_cluster(row: Any) -> tuple[object, ...]:
    return tuple(getattr(row, name) for name in row.__struct_fields__ if name != "cluster_id")


@case
async def every_kind_of_hold_end_is_recorded_distinctly(history: HistoryStore) -> None:
    maker = EventMaker()
    tokens = [maker.acquired(f"lock-{n}", session=n % 2) for n in range(6)]
    maker.released(tokens[0])
    maker.expired(tokens[1])
    maker.forced(tokens[2])
    maker.released(tokens[3], session=1)
    maker.expired(tokens[4], session=1)
    await begun(history, maker.made)

    ends = [(hold.ended_by, hold.end_reason) for hold in reversed(await holds(history))]

    assert ends == [
        ("released", None),
        ("expired", None),
        ("forced", "stuck"),
        ("session", "its session was ended"),
        ("session", "its session ran out"),
        (None, None),
    ]


@case
async def a_wait_that_ended_without_a_grant_is_a_row(history: HistoryStore) -> None:
    maker = EventMaker()
    maker.others()
    maker.left("db", "bert", WaitEndReason.HUNG_UP, waited_ms=15)
    await begun(history, maker.made)

    answer = await found(history, kind=HistoryEntryKind.WAIT)

    [wait] = answer.entries
    assert (wait.resource, wait.owner, wait.why, wait.ticket) == (
        "db",
        "bert",
        WaitEndReason.HUNG_UP,
        99,
    )
    assert (wait.began_ms, wait.ended_ms, wait.waited_ms) == (at(4) - 15, at(4), 15)
    assert answer.state.number == 4
    assert (answer.state.hold_count, answer.state.wait_count) == (0, 1)
    assert await holds(history) == []


@case
async def events_are_applied_only_right_after_the_last_one(history: HistoryStore) -> None:
    maker = EventMaker()
    maker.many(3)
    await begun(history, maker.made[:2])

    again = await history.append(ONE, 0, fold_events(maker.made[:2]))
    overlapping = await history.append(ONE, 1, fold_events(maker.made[1:4]))
    ahead = await history.append(ONE, 4, fold_events(maker.made[4:]))
    right = await history.append(ONE, 2, fold_events(maker.made[2:]))

    assert [state.number for state in (again, overlapping, ahead, right)] == [2, 2, 2, 6]
    assert right.hold_count == 3
    assert right == await history.state("c1")


@case
async def a_leader_of_an_earlier_term_writes_nothing_once_a_later_one_has(
    history: HistoryStore,
) -> None:
    maker = EventMaker()
    maker.many(2)
    await begun(history, maker.made[:2])
    await history.append(ONE, 2, fold_events(maker.made[2:3]))
    gap = HistoryGap(first_number=4, last_number=9, from_ms=at(3), to_ms=at(9))
    later = await history.record_gap(TWO, gap)

    late = await history.append(ONE, 9, fold_events(maker.made[3:]))
    skipped = await history.record_gap(
        ONE, HistoryGap(first_number=10, last_number=12, from_ms=0, to_ms=1)
    )
    seen_late = fold_events([_grant_of_token_3()]).holds
    settled = await settle(history, ONE, seen=seen_late, lost=[2], now_ms=at(9), is_done=True)

    assert late == skipped == settled == later == await history.state("c1")
    assert await history.prune(ONE, Retention(days=30, rows=1), 10) == 0
    assert [hold.ended_by for hold in await holds(history)] == [None, EndedBy.RELEASED]
    assert (await found(history)).gaps == (gap,)


def _grant_of_token_3() -> Event:
    maker = EventMaker()
    maker.tokens = 2
    maker.acquired("seen by a leader of the past")
    return maker.made[0]


@case
async def racing_writers_apply_each_event_once(history: HistoryStore) -> None:
    maker = EventMaker()
    maker.many(40)
    await begun(history)

    async def write(step: int) -> None:
        number = 0
        while number < len(maker.made):
            events = maker.made[number : number + step]
            number = (await history.append(ONE, number, fold_events(events))).number

    await asyncio.gather(*(write(step) for step in (3, 5, 7, 80)))

    rows = await holds(history, limit=100)
    assert [row.fencing_token for row in rows] == list(range(40, 0, -1))
    assert (await history.state("c1")).hold_count == 40


@case
async def beginning_a_history_is_idempotent(history: HistoryStore) -> None:
    first = await history.begin(ONE, WHOLE)
    late = HistoryStart(number=70, at_ms=at(70), is_whole=False, fencing_floor=0)

    second = await history.begin(TWO, late)

    assert (first.number, first.began_ms, first.unsettled_ms) == (0, None, None)
    assert (second.number, second.began_ms) == (0, None)
    assert await history.state("nobody's") is None
    assert (await history.find("nobody's", HistoryQuery())).state is None


@case
async def holds_are_found_by_instant(history: HistoryStore) -> None:
    maker = EventMaker()
    first = maker.acquired("db", "anna")
    maker.acquired("other", "carl")
    maker.released(first)
    maker.acquired("db", "bert")
    await begun(history, maker.made)

    async def owners(at_ms: int) -> list[str]:
        return [hold.owner for hold in await holds(history, resource="db", at_ms=at_ms)]

    assert await owners(at(1) - 1) == []
    assert await owners(at(1)) == ["anna"]
    assert await owners(at(3) - 1) == ["anna"]
    assert await owners(at(3)) == []
    assert await owners(at(4)) == await owners(at(4_000)) == ["bert"]
    assert [hold.owner for hold in await holds(history, at_ms=at(2))] == ["carl", "anna"]


@case
async def holds_are_found_by_every_filter(history: HistoryStore) -> None:
    maker = EventMaker()
    one = maker.acquired("app/a", "anna")
    maker.released(maker.acquired("app/b", "bert"))
    maker.expired(maker.acquired("db_%", "anna"))
    maker.acquired("db", "carl")
    await begun(history, maker.made)

    async def tokens(**question: Any) -> list[int]:
        return [hold.fencing_token for hold in await holds(history, **question)]

    assert await tokens() == [4, 3, 2, one]
    assert await tokens(resource="db") == [4]
    assert await tokens(owner="anna") == [3, one]
    assert await tokens(prefix="app/") == [2, one]
    assert await tokens(prefix="db_%") == [3]
    assert await tokens(seen=("app/", "db_%")) == [3, 2, one]
    assert await tokens(seen=("app/",), prefix="d") == []
    assert await tokens(seen=()) == []
    assert await tokens(is_ended=False) == [4, one]
    assert await tokens(is_ended=True) == [3, 2]
    assert await tokens(ended_by=EndedBy.EXPIRED) == [3]
    assert await tokens(from_ms=at(4), to_ms=at(5)) == [3, one]
    assert await tokens(to_ms=at(2)) == [2, one]
    assert await tokens(from_ms=at(6)) == [4, one]
    assert await tokens(began_from_ms=at(4)) == [4, 3]


@case
async def pages_go_from_the_newest_to_the_oldest_and_new_rows_do_not_move_them(
    history: HistoryStore,
) -> None:
    maker = EventMaker()
    maker.many(7)
    await begun(history, maker.made)
    tokens: list[int] = []
    before: tuple[int, int] | None = None
    has_more = True

    while has_more:
        page = await found(history, limit=3, before=before)
        tokens += [hold.sort_key()[1] for hold in page.entries]
        before, has_more = page.entries[-1].sort_key(), page.has_more
        number = len(maker.made)
        maker.many(1)
        await history.append(ONE, number, fold_events(maker.made[number:]))

    assert tokens == [7, 6, 5, 4, 3, 2, 1]


@case
async def pruning_deletes_the_oldest_rows_and_retains_open_holds(history: HistoryStore) -> None:
    maker = EventMaker()
    held = maker.acquired("held for long")
    maker.many(6)
    await begun(history, maker.made)
    keep = Retention(days=36_500, rows=4)

    first = await history.prune(ONE, keep, 2)
    second = await history.prune(ONE, keep, 2)
    third = await history.prune(ONE, keep, 2)

    assert (first, second, third) == (2, 1, 0)
    assert [hold.fencing_token for hold in await holds(history)] == [7, 6, 5, held]
    assert (await history.state("c1")).hold_count == 4


@case
async def a_lock_is_found_under_every_spelling_of_its_name(history: HistoryStore) -> None:
    maker = EventMaker()
    for name in ("b\u00fcro", "bu\u0308ro", "buro"):
        maker.acquired(name)
    await begun(history, maker.made)

    for asked in ("b\u00fcro", "bu\u0308ro"):
        assert len(await holds(history, resource=asked)) == 2
        assert len(await holds(history, prefix=asked[:-2])) == 2


@case
async def every_valid_lock_name_can_be_stored(history: HistoryStore) -> None:
    names = ["ü/%2F", 'quo"te\\u0000', "\ud7ff\U0001f98d", "a:b $1 %(x)s ::", "nul\0nul"]
    maker = EventMaker()
    for name in names:
        maker.forced(maker.acquired(name, name, reason=name), name, name)
    await begun(history, maker.made)

    rows = list(reversed(await holds(history)))

    expected = [*names[:-1], "nul\ufffdnul"]
    assert [row.resource for row in rows] == expected
    assert [row.forced_by for row in rows] == expected
    assert [one.resource for one in await holds(history, resource=names[1])] == [names[1]]


@case
async def reconciliation_does_nothing_after_another_write(history: HistoryStore) -> None:
    maker = EventMaker()
    lost = maker.acquired()
    await begun(history, maker.made)
    await history.record_gap(
        ONE, HistoryGap(first_number=2, last_number=2, from_ms=at(1), to_ms=at(2))
    )
    maker.number = 2
    maker.acquired("b")
    added = await history.append(ONE, 2, fold_events(maker.made[1:]))

    late = await history.reconcile_holds(ONE, 2, lost=[lost], now_ms=at(3), is_done=True)

    assert (late.number, late.unsettled_ms) == (3, added.unsettled_ms)
    assert [hold.ended_by for hold in await holds(history)] == [None, None]


@case
async def after_a_gap_holds_are_compared_with_what_is_held(history: HistoryStore) -> None:
    maker = EventMaker()
    gone = maker.acquired("gone")
    kept = maker.acquired("kept")
    await begun(history, maker.made)
    maker.released(gone)  # 3: lost
    fresh = maker.acquired("fresh", reason="new")  # 4: lost
    gap = HistoryGap(first_number=3, last_number=4, from_ms=at(2), to_ms=at(5))
    maker.extended(fresh)  # 5
    node = HistoryNode(maker)

    skipped = await history.record_gap(ONE, gap)
    listed = await history.open_holds("c1", 0, 10)
    rest = await history.open_holds("c1", gone, 10)
    await settle(history, ONE, lost=[gone], now_ms=at(5))
    await settle(history, ONE, seen=tuple(map(hold_from_lease, node.leases("", 10))))
    done = await settle(history, ONE, is_done=True)
    await history.append(ONE, 4, fold_events(maker.made[4:]))
    late = await settle(history, ONE, lost=[kept], now_ms=at(5))

    assert (skipped.number, skipped.unsettled_ms) == (4, at(2))
    assert listed == [(gone, "gone"), (kept, "kept")]
    assert rest == [(kept, "kept")]
    assert (done.unsettled_ms, done.hold_count) == (None, 3)
    assert late.number == 5
    rows = {hold.resource: hold for hold in await holds(history)}
    assert (rows["gone"].ended_by, rows["gone"].ended_ms) == (EndedBy.UNKNOWN, at(5))
    assert rows["gone"].last_seen_ms == at(2)
    assert rows["kept"].ended_by is None, "nothing is settled twice"
    assert (rows["fresh"].granted_ms, rows["fresh"].reason) == (at(4), "new")
    assert (rows["fresh"].extensions, rows["fresh"].until_ms) == (None, at(5) + 60_000)


@case
async def end_event_overwrites_an_unknown_end(history: HistoryStore) -> None:
    maker = EventMaker()
    token = maker.acquired("db")
    await begun(history, maker.made)
    maker.extended(token)  # 2: lost
    await history.record_gap(
        ONE, HistoryGap(first_number=2, last_number=2, from_ms=at(1), to_ms=at(3))
    )
    maker.expired(token)  # 3

    await settle(history, ONE, lost=[token], now_ms=at(3))
    await history.append(ONE, 2, fold_events(maker.made[2:]))

    [hold] = await holds(history)
    assert (hold.ended_by, hold.ended_ms, hold.held_ms) == (EndedBy.EXPIRED, at(3), 20)
    assert hold.last_seen_ms is None


@case
async def extension_count_is_unknown_after_a_gap(
    history: HistoryStore,
) -> None:
    maker = EventMaker()
    kept = maker.acquired("kept")
    gone = maker.acquired("gone")
    maker.extended(kept)
    maker.extended(gone)
    await begun(history, maker.made)
    maker.extended(kept, 90_000)  # 5: lost
    await history.record_gap(
        ONE, HistoryGap(first_number=5, last_number=5, from_ms=at(4), to_ms=at(6))
    )
    maker.released(gone)  # 6

    [lease] = HistoryNode(maker).leases("", 10)
    lease = replace(lease, expires_wall_ms=at(5) + 90_000)

    await settle(history, ONE, lost=[gone], now_ms=at(6))
    await settle(history, ONE, seen=[hold_from_lease(lease)])
    await settle(history, ONE, is_done=True)
    before = {hold.resource: hold for hold in await holds(history)}
    maker.extended(kept, 70_000)  # 7
    await history.append(ONE, 5, fold_events(maker.made[5:]))

    rows = {hold.resource: hold for hold in await holds(history)}
    assert (before["kept"].extensions, before["kept"].until_ms) == (None, at(5) + 90_000)
    assert (rows["kept"].extensions, rows["kept"].until_ms) == (None, at(7) + 70_000)
    assert (rows["gone"].extensions, rows["gone"].ended_by) == (None, EndedBy.RELEASED)


@case
async def extension_count_is_unknown_before_reconciliation(history: HistoryStore) -> None:
    maker = EventMaker()
    old = maker.acquired("old")
    await begun(history, maker.made)
    maker.extended(old)  # 2: lost
    await history.record_gap(
        ONE, HistoryGap(first_number=2, last_number=2, from_ms=at(1), to_ms=at(3))
    )
    maker.released(old)  # 3
    new = maker.acquired("new")
    maker.extended(new)
    maker.released(new)

    state = await history.append(ONE, 2, fold_events(maker.made[2:]))

    assert (state.number, state.unsettled_ms) == (6, at(1))
    rows = {hold.resource: hold for hold in await holds(history)}
    assert (rows["old"].extensions, rows["old"].ended_by) == (None, EndedBy.RELEASED)
    assert (rows["new"].extensions, rows["new"].ended_by) == (1, EndedBy.RELEASED)


@case
async def reconciliation_fills_in_a_missed_grant_from_the_lease(
    history: HistoryStore,
) -> None:
    maker = EventMaker()
    maker.acquired("db", slots=3, session=2, waited_ms=5, reason="mine")
    maker.extended(1)
    beginning = HistoryStart(number=1, at_ms=at(1), is_whole=False, fencing_floor=0)
    await history.begin(ONE, beginning)
    await history.append(ONE, 1, fold_events(maker.made[1:]))
    [lease] = HistoryNode(maker).leases("", 10)

    await settle(history, ONE, seen=[hold_from_lease(lease)])

    [row] = await holds(history)
    assert (row.granted_ms, row.is_grant_known, row.extensions) == (at(1), True, None)
    assert (row.slots, row.session, row.waited_ms, row.reason) == (3, 2, 5, "mine")
    assert (await history.state("c1")).hold_count == 1


@case
async def clock_skew_gives_the_same_end_singly_and_in_a_batch(history: HistoryStore) -> None:
    maker = EventMaker()
    token = maker.acquired("db")
    maker.extended(token)
    maker.released(token)
    slow = replace(maker.made[2], wall_ms=at(2) - 5_000)
    for cluster, runs in (("c1", [[maker.made[1], slow]]), ("c2", [[maker.made[1]], [slow]])):
        claim = WriterTerm(cluster, 1)
        await history.begin(claim, HistoryStart(number=1, at_ms=0, is_whole=False, fencing_floor=0))
        for run in runs:
            await history.append(claim, run[0].number - 1, fold_events(run))

    rows = [(await history.find(cluster, HistoryQuery())).entries[0] for cluster in ("c1", "c2")]

    ended = {(row.granted_ms, row.ended_ms) for row in rows}
    assert ended == {(at(2) - 5_020, at(2) - 5_000)}


@case
async def clock_skew_never_ends_a_hold_before_it_was_last_seen(history: HistoryStore) -> None:
    maker = EventMaker()
    gone = maker.acquired("gone")
    await begun(history, maker.made)
    maker.released(gone)  # 2: lost
    await history.record_gap(
        ONE, HistoryGap(first_number=2, last_number=2, from_ms=at(500), to_ms=at(500))
    )

    await settle(history, ONE, lost=[gone], now_ms=at(3))

    [row] = await holds(history)
    assert (row.last_seen_ms, row.ended_ms) == (at(500), at(500))


@case
async def a_hold_whose_grant_was_missed_is_known_from_its_end(history: HistoryStore) -> None:
    maker = EventMaker()
    token = maker.acquired("db", reason="secret wish")
    maker.extended(token)
    maker.released(token)
    beginning = HistoryStart(number=1, at_ms=at(1), is_whole=False, fencing_floor=0)
    await history.begin(ONE, beginning)

    await history.append(ONE, 1, fold_events(maker.made[1:2]))
    [before] = await holds(history)
    await history.append(ONE, 2, fold_events(maker.made[2:]))
    [after] = await holds(history)

    assert (before.granted_ms, before.is_grant_known) == (at(2), False)
    assert (after.granted_ms, after.is_grant_known) == (at(1), False)
    assert (after.reason, after.slots, after.extensions) == (None, None, None)
    assert (after.ended_by, after.ended_ms) == (EndedBy.RELEASED, at(3))


@case
async def query_returns_the_gaps_that_overlap_its_time_range(history: HistoryStore) -> None:
    await begun(history)
    gaps = [
        HistoryGap(first_number=1, last_number=9, from_ms=at(0), to_ms=at(10)),
        HistoryGap(first_number=10, last_number=20, from_ms=at(15), to_ms=at(21)),
    ]
    for gap in gaps:
        await history.record_gap(ONE, gap)
    again = await history.record_gap(ONE, gaps[1])

    async def told(**question: int) -> list[int]:
        return [gap.first_number for gap in (await found(history, **question)).gaps]

    assert again.number == 20
    assert await told() == [10, 1]
    assert await told(at_ms=at(12)) == []
    assert await told(at_ms=at(15)) == [10]
    assert await told(from_ms=at(10), to_ms=at(12)) == [1]
    assert await told(from_ms=at(22)) == []
