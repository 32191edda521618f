"""The restore drill: its scratch state, its comparison, the missing locks and its report."""

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from gorilla.api.presentation import held_lock_body
from gorilla.daemon.commands.drill.command import compare_locks
from gorilla.daemon.commands.drill.report import (
    DrillReport,
    MissingLocksSummary,
    RestoreSummary,
    SnapshotSummary,
    format_text,
)
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.domain.table import LockTable
from gorilla.service.history.records import HistoryGap, HistoryStart, WriterTerm, fold_events
from gorilla.service.locks.reads import LeaseView
from gorilla.service.snapshots.archive import StoredSnapshot
from gorilla.service.snapshots.drill import (
    build_drill_state,
    find_grants_since_snapshot,
    find_part_changed_by_restore,
)
from gorilla.service.snapshots.restore import all_leases
from tests.support.service.history import MemoryHistory
from tests.support.service.history_events import WALL_MS, EventMaker
from tests.support.storage.stored_snapshots import full_table, table_of

ONE = WriterTerm("c1", 1)


async def shown(table):
    for lease in all_leases(table):
        yield held_lock_body(LeaseView(lease, 5, 9))


def snapshot_at(events, tokens):
    """Return the metadata of a snapshot taken after ``events`` events."""
    return StoredSnapshot(
        id=1,
        cluster_id="c1",
        node="n1",
        taken_at=datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=WALL_MS + events * 10),
        term=1,
        applied_index=9,
        cluster_now_ms=0,
        lock_count=0,
        fencing_counter=tokens,
        chain="",
        format_version=1,
        digest="",
        size_bytes=0,
    )


async def written(maker, count=None):
    history = MemoryHistory()
    await history.begin(ONE, HistoryStart(number=0, at_ms=WALL_MS, is_whole=True, fencing_floor=0))
    await history.append(ONE, 0, fold_events(maker.made[:count]))
    return history


async def test_the_drill_state_has_the_same_locks_with_leases_that_do_not_expire_during_the_drill():
    table = table_of(["a", "b", "c"], ttl_ms=1_000)

    state = build_drill_state(table, hold_ms=5_000, wall_ms=WALL_MS)
    made = LockTable.load(state)

    assert tuple(made.freeze().chunks()) == state
    assert await compare_locks(table, shown(made)) == 3
    assert made.next_expiry_ms() > made.now_ms + 3_600_000
    assert [lease.ttl_ms for lease in all_leases(made)] == [1_000] * 3


@pytest.mark.parametrize(
    ("names", "first"),
    [(["a", "c"], "c"), (["a", "b"], "c"), (["a", "b", "c", "d"], "d"), (["b", "a", "c"], "a")],
)
async def test_drill_detects_a_missing_added_or_changed_lock(names, first):
    with pytest.raises(CommandError, match=f"first at the lock '{first}'") as raised:
        await compare_locks(table_of(["a", "b", "c"]), shown(table_of(names)))

    assert raised.value.code == ExitCode.NOT_RESTORED


@pytest.mark.parametrize("age_ms", [0, 30 * 86_400_000])
def test_drill_restores_sessions_policies_and_access_tokens(age_ms):
    table = full_table()

    made = LockTable.load(
        build_drill_state(table, hold_ms=5_000, wall_ms=WALL_MS + age_ms)
    ).freeze()

    assert (len(made.sessions), len(made.policies), len(made.access)) == (1, 1, 1)
    assert find_part_changed_by_restore(table.freeze(), made) == ""


@pytest.mark.parametrize("part", ["sessions", "policies", "access"])
def test_drill_detects_missing_or_changed_state_other_than_locks(part):
    taken = full_table().freeze()
    [one] = getattr(taken, part)
    name = {"sessions": "holder", "policies": "owners", "access": "digest"}[part]
    other = msgspec.structs.replace(one, **{name: "bert"})

    told = [
        find_part_changed_by_restore(taken, msgspec.structs.replace(taken, **{part: found}))
        for found in ([], [other], [one, one])
    ]

    assert told == [{"access": "access tokens"}.get(part, part)] * 3


async def test_drill_reports_locks_granted_since_the_snapshot_and_still_held():
    maker = EventMaker()
    maker.acquired("before")
    taken = snapshot_at(len(maker.made), maker.tokens)
    maker.released(maker.acquired("over"))
    maker.acquired("later")

    found = await find_grants_since_snapshot(await written(maker), taken, last_event=1)

    assert found is not None
    assert [hold.resource for hold in found.holds] == ["later"]
    assert found.is_complete
    assert found.until_ms == WALL_MS + len(maker.made) * 10


async def test_grants_since_a_snapshot_are_unknown_if_the_history_ends_before_the_snapshot():
    maker = EventMaker()
    for _ in range(3):
        maker.acquired()
    taken = snapshot_at(3, 3)

    assert await find_grants_since_snapshot(await written(maker, 2), taken, last_event=3) is None
    assert await find_grants_since_snapshot(MemoryHistory(), taken, last_event=3) is None


async def test_missing_locks_are_marked_incomplete_after_a_history_gap():
    maker = EventMaker()
    maker.acquired()
    history = await written(maker)
    gap = HistoryGap(first_number=2, last_number=9, from_ms=WALL_MS + 10, to_ms=WALL_MS + 90)
    await history.record_gap(ONE, gap)

    found = await find_grants_since_snapshot(history, snapshot_at(1, 1), last_event=1)

    assert found is not None
    assert not found.is_complete


REPORT = DrillReport(
    snapshot=SnapshotSummary(
        id=17,
        cluster_id="c1",
        node="n1",
        taken_at=datetime(2026, 3, 1, 4, tzinfo=UTC),
        age_seconds=300,
        locks=1_204,
        size_bytes=1,
    ),
    restore=RestoreSummary(
        nodes=3,
        compared_locks=1_204,
        compared_sessions=0,
        compared_policies=1,
        compared_access_tokens=12,
        read_seconds=1,
        prepare_seconds=1,
        start_seconds=2,
        total_seconds=4,
        hold_seconds=60,
    ),
    missing=MissingLocksSummary(known_from=None),
)


@pytest.mark.parametrize(
    ("missing", "sentence"),
    [
        (
            MissingLocksSummary(known_from=None),
            "What happened in the last 5m 00s would be missing.",
        ),
        (
            MissingLocksSummary(known_from="cluster", held_locks=0, is_complete=True),
            "No lock would be missing.",
        ),
        (
            MissingLocksSummary(known_from="cluster", grants=1),
            "The cluster has granted 1 lock since; a restore would lose those still held.",
        ),
        (
            MissingLocksSummary(known_from="history", held_locks=2),
            "A restore would lose at least 2 locks granted since and still held.",
        ),
    ],
)
def test_report_states_which_locks_would_be_missing(missing, sentence):
    told = " ".join(format_text(msgspec.structs.replace(REPORT, missing=missing)).split())

    assert "1,204 locks, 1 policy and 12 access tokens came back unchanged." in told
    assert sentence in told


def test_report_states_what_a_restore_never_recovers():
    told = " ".join(format_text(REPORT).split())

    assert "except for tokens that the audit trail shows as revoked or rotated since" in told
    assert "Snapshots do not include waiting requests" in told
