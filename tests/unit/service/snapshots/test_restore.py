"""A restore recovers the locks, raises the fencing counter and holds off new grants."""

from hashlib import sha256

import msgspec
import pytest

from gorilla.domain.access import AccessGrant, AccessToken, AccessTokens, CreateAccessToken
from gorilla.domain.commands import (
    ENTRY_VERSION,
    Acquire,
    Batch,
    Entry,
    EntryStamp,
    OpenSession,
    Release,
    Renew,
)
from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.domain.outcomes import Granted, InRestoreHoldOff, Released, Renewed
from gorilla.domain.table import LockTable
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.snapshots.archive import (
    SURVIVING_MEMBER_SNAPSHOT_ID,
    PostSnapshotHistory,
    SeveralClustersError,
    SnapshotCorruptError,
    SnapshotFromLaterReleaseError,
    SnapshotNotFoundError,
    StoredSnapshot,
    TokenChange,
    TokenOperation,
)
from gorilla.service.snapshots.packing import FORMAT_VERSION
from gorilla.service.snapshots.restore import (
    build_empty_state,
    choose_snapshot,
    hold_off_for_empty_state,
    hold_off_for_restore,
    load_and_verify,
    plan_restore,
    replay_token_revocations,
)
from gorilla.service.snapshots.writer import CapturedState, SnapshotWriter
from tests.support.service.archive import (
    ListedState,
    ManualClock,
    MemoryArchive,
    NodeState,
    restore_latest,
)

HOUR_MS = 3_600_000
TAKEN_AT_MS = ManualClock().wall_ms()


def apply(table: LockTable, now_ms: int, *commands: Acquire | Release | Renew, origin: str = "o"):
    numbered = tuple(enumerate(commands, start=1))
    batch = Batch(f"{origin}{now_ms}", 0, True, numbered)
    applied = table.apply(Entry(ENTRY_VERSION, EntryStamp(1, now_ms, now_ms), (batch,)))
    return [outcome for _, _, outcome in applied.outcomes]


def acquire(lock: str, holder: str = "anna", ttl_ms: int = 60_000) -> Acquire:
    return Acquire(lock, holder, ttl_ms, f"secret-of-{lock}")


async def store_snapshot(
    archive: MemoryArchive, table: LockTable, cluster_id: str = "c1"
) -> StoredSnapshot:
    class TableState(NodeState):
        def capture(self) -> CapturedState:
            return CapturedState(
                cluster_id=cluster_id,
                node="n1",
                term=table.term,
                applied_index=9,
                now_ms=table.now_ms,
                lock_count=table.lease_count,
                fencing_counter=table.fencing_counter,
                chain=table.chain.hex(),
                state=table.freeze(),
            )

    return await SnapshotWriter(archive, TableState(), ManualClock()).take()


@pytest.fixture
def archive() -> MemoryArchive:
    return MemoryArchive()


@pytest.fixture
def table() -> LockTable:
    made = LockTable()
    apply(made, 1_000, acquire("db"), acquire("cron", ttl_ms=2 * 60_000))
    return made


async def prepared(archive: MemoryArchive, **options):
    return await restore_latest(archive, max_timeout_ms=HOUR_MS, **options)


async def test_locks_are_restored_with_their_tokens_and_full_timeouts(archive, table):
    await store_snapshot(archive, table)

    restore = await prepared(archive)
    made = LockTable.load(restore.genesis)

    back = made.find_lease("db", "secret-of-db")
    assert back is not None
    assert back.restored
    assert back.expires_at_ms - made.now_ms >= 60_000
    assert made.lease_count == 2
    assert restore.plan.source.longest_ttl_ms == 120_000


async def test_first_fencing_token_after_a_restore_exceeds_all_earlier_ones(archive, table):
    await store_snapshot(archive, table)

    restore = await prepared(archive, hold_s=0)
    made = LockTable.load(restore.genesis)
    (granted,) = apply(made, made.now_ms, acquire("new"))

    assert made.fencing_counter - 1 == restore.fencing_floor == archive.floors[-1]
    assert isinstance(granted, Granted)
    assert granted.lease.fencing_token > table.fencing_counter + FENCING_EPOCH_SIZE


async def test_two_restores_of_one_snapshot_get_different_fencing_floors(archive, table):
    await store_snapshot(archive, table)

    first, second = await prepared(archive), await prepared(archive)

    assert second.fencing_floor > first.fencing_floor


async def test_a_restore_delays_new_grants_but_allows_extensions_and_releases(archive, table):
    await store_snapshot(archive, table)

    restore = await prepared(archive)
    made = LockTable.load(restore.genesis)
    start_ms = made.now_ms
    early, extended, released = apply(
        made,
        start_ms,
        acquire("new"),
        Renew("db", "secret-of-db", "next", 60_000),
        Release("cron", "secret-of-cron"),
    )
    (still,) = apply(made, start_ms + HOUR_MS, acquire("new"))
    (granted,) = apply(made, start_ms + restore.hold.ms, acquire("new"))

    assert isinstance(early, InRestoreHoldOff)
    assert isinstance(extended, Renewed)
    assert isinstance(released, Released)
    assert isinstance(still, InRestoreHoldOff), "a slow clock of the lost holder is allowed for"
    assert isinstance(granted, Granted)


async def test_the_hold_off_covers_a_session_ttl_above_the_configured_maximum(archive, table):
    apply(table, 2_000, OpenSession("secret", "anna", 2 * HOUR_MS, b"[]"))
    await store_snapshot(archive, table)

    assert (await prepared(archive)).hold.ms > 2 * HOUR_MS


async def test_without_an_audit_trail_a_restore_warns_that_revoked_tokens_become_valid_again(
    archive, table
):
    await store_snapshot(archive, table)
    assert "audit trail" not in (await prepared(archive)).said
    apply(table, 2_000, CreateAccessToken("ci", b"x" * 32, (AccessGrant(1, ("",)),), "root"))
    await store_snapshot(archive, table)

    told = (await prepared(archive)).said

    assert "revoked or rotated since are valid again" in told


async def test_restore_explains_the_hold_off_and_how_to_change_it(archive, table):
    await store_snapshot(archive, table)

    usual = await prepared(archive)
    short = await prepared(archive, hold_s=90)
    none = await prepared(archive, hold_s=0)

    assert usual.said.startswith("Restored 2 locks as of 1970-01-01T00:16:40 UTC")
    assert "longest timeout, 1h 00m" in usual.hold.reason
    assert "--hold SECONDS" in usual.hold.reason
    assert short.hold.ms == 90_000
    assert "two may hold it" in none.hold.reason


def aftermath(**changes) -> PostSnapshotHistory:
    fields = {"until_ms": 0, "is_complete": True, "runs": (), "run_removals": (), "hold_count": 7}
    return PostSnapshotHistory(
        **{"longest_timeout_ms": 0, "now_ms": TAKEN_AT_MS, **fields, **changes}
    )


@pytest.mark.parametrize(("in_history_ms", "proposal_s"), [(5_000, 121), (600_000, 601)])
async def test_the_suggested_hold_off_covers_the_longest_timeout_seen_but_is_not_the_default(
    archive, table, in_history_ms, proposal_s
):
    await store_snapshot(archive, table)
    archive.later = aftermath(longest_timeout_ms=in_history_ms)

    restore = await prepared(archive)

    assert restore.plan.proposal_s == proposal_s
    assert (
        "locks and sessions: 2m 00s; in the history's last 7 holds" in restore.plan.proposal_reason
    )
    assert restore.hold.ms > HOUR_MS


async def test_no_hold_off_is_suggested_for_a_snapshot_without_any_lock_timeout(archive):
    await store_snapshot(archive, LockTable())

    assert (await prepared(archive)).plan.proposal_s is None


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({}, "known up to 1970-01-01T01:16:40 UTC, 9h 00m ago. Of any later time"),
        ({"is_complete": False}, "INCOMPLETE"),
        ({"now_ms": 0}, "A CLOCK IS WRONG"),
    ],
)
async def test_restore_plan_reports_up_to_what_time_the_history_is_recorded(
    archive, table, changes, told
):
    source = await load_and_verify(archive, (await store_snapshot(archive, table)).id)
    now_ms = TAKEN_AT_MS + 10 * HOUR_MS
    archive.later = aftermath(**{"until_ms": TAKEN_AT_MS + HOUR_MS, "now_ms": now_ms, **changes})

    plan = await plan_restore(archive, source, max_timeout_ms=1, wall_ms=now_ms)

    assert told in " ".join(plan.findings)


@pytest.mark.parametrize(("index", "is_behind"), [(8, True), (10, False)])
async def test_the_plan_recommends_an_archived_snapshot_if_it_is_newer_than_the_surviving_node(
    archive, table, index, is_behind
):
    source = await load_and_verify(archive, (await store_snapshot(archive, table)).id)
    meta = msgspec.structs.replace(
        source.meta, id=SURVIVING_MEMBER_SNAPSHOT_ID, applied_index=index, chain="other"
    )
    survivor = msgspec.structs.replace(source, meta=meta)

    plan = await plan_restore(archive, survivor, max_timeout_ms=1, wall_ms=TAKEN_AT_MS)

    assert ("use --snapshot 1." in plan.findings[0]) == is_behind


def test_default_hold_off_covers_the_longest_timeout_with_a_margin():
    assert hold_off_for_restore(None, longest_ms=1_000_000).ms == 1_001_000


def test_remaining_hold_off_of_an_earlier_restore_is_never_shortened():
    hold = hold_off_for_restore(0, longest_ms=1_000, left_ms=5_000)

    assert hold.ms == 5_000
    assert "earlier restore" in hold.reason


async def test_second_restore_preserves_the_remaining_hold_off(archive, table):
    await store_snapshot(archive, table)
    first = LockTable.load((await prepared(archive)).genesis)
    apply(first, first.now_ms + 1_000)
    await store_snapshot(archive, first, cluster_id="c2")

    second = await prepared(archive, snapshot_id=2, hold_s=1)

    assert second.hold.ms == HOUR_MS + HOUR_MS // 1_000 - 1_000


@pytest.mark.parametrize("hold_s", [-1, float("nan"), float("inf"), 1e12])
async def test_an_invalid_hold_off_is_refused_before_a_fencing_token_floor_is_reserved(
    archive, table, hold_s
):
    await store_snapshot(archive, table)

    with pytest.raises(ValueError, match="--hold must be a number of seconds"):
        await prepared(archive, hold_s=hold_s)

    assert archive.floors == []


async def test_a_damaged_snapshot_is_refused_before_a_fencing_token_floor_is_reserved(
    archive, table
):
    stored = await store_snapshot(archive, table)
    archive.kept[0] = type(archive.kept[0])(stored, (b"damage",))

    with pytest.raises(SnapshotCorruptError):
        await prepared(archive)

    assert archive.floors == []


async def test_snapshot_that_contradicts_its_metadata_is_refused(archive, table):
    class WrongLockCount(NodeState):
        def capture(self) -> CapturedState:
            return msgspec.structs.replace(super().capture(), lock_count=3)

    stored = await SnapshotWriter(archive, WrongLockCount(table.freeze()), ManualClock()).take()

    with pytest.raises(SnapshotCorruptError, match="should contain 3 locks"):
        await load_and_verify(archive, stored.id)


async def test_undecodable_snapshot_is_refused_with_a_one_line_message(archive):
    stored = await SnapshotWriter(
        archive, NodeState(ListedState([b"not a table"])), ManualClock()
    ).take()

    with pytest.raises(SnapshotCorruptError, match="can't be read") as refused:
        await load_and_verify(archive, stored.id)

    assert "\n" not in str(refused.value)


async def test_a_snapshot_from_a_later_release_is_reported_as_such_rather_than_as_damaged(
    archive, table
):
    frozen = table.freeze()
    marks = msgspec.structs.replace(frozen.marks, cluster_version=FEATURE_LEVEL + 1)
    await store_snapshot(archive, LockTable(msgspec.structs.replace(frozen, marks=marks)))
    stored = await store_snapshot(archive, table)
    meta = msgspec.structs.replace(stored, format_version=FORMAT_VERSION + 1)
    archive.kept[1] = msgspec.structs.replace(archive.kept[1], meta=meta)

    for number in (1, 2):
        with pytest.raises(SnapshotFromLaterReleaseError, match=f"snapshot {number} can't be read"):
            await load_and_verify(archive, number)


async def test_operator_must_choose_if_the_archive_has_several_clusters(archive, table):
    wanted = await store_snapshot(archive, table, "0123456789")
    await store_snapshot(archive, table, "c2")

    with pytest.raises(SeveralClustersError, match="--cluster ID") as refused:
        await choose_snapshot(archive, name="gorilla")

    assert [line.split()[0] for line in str(refused.value).splitlines()[1:]] == [
        "c2:",
        "0123456789:",
    ]
    assert (await choose_snapshot(archive, cluster="01234567")).snapshot_id == wanted.id
    assert (await choose_snapshot(archive, 7)).snapshot_id == 7


async def test_a_snapshot_of_a_differently_named_cluster_is_used_only_if_selected_explicitly(
    archive, table
):
    shop, staging = (
        await store_snapshot(archive, table, "c1"),
        await store_snapshot(archive, table, "c2"),
    )
    archive.names |= {"c1": "shop", "c2": "staging"}

    assert (await choose_snapshot(archive, name="shop")).snapshot_id == shop.id
    assert (
        await choose_snapshot(archive, cluster="staging", name="shop")
    ).snapshot_id == staging.id
    with pytest.raises(SnapshotNotFoundError, match="no snapshot of cluster other"):
        await choose_snapshot(archive, name="other")
    with pytest.raises(SeveralClustersError):
        await choose_snapshot(archive)


async def test_an_unnamed_cluster_matches_the_configured_name_but_not_an_explicitly_given_one(
    archive, table
):
    old = await store_snapshot(archive, table, "c1")
    await store_snapshot(archive, table, "c2")
    archive.names["c2"] = "gorilla"

    assert (await choose_snapshot(archive, name="shop")).snapshot_id == old.id
    with pytest.raises(SeveralClustersError):
        await choose_snapshot(archive, name="gorilla")
    with pytest.raises(SnapshotNotFoundError):
        await choose_snapshot(archive, cluster="shpo")


async def test_restarting_with_an_empty_state_delays_grants_and_raises_the_fencing_floor(
    archive, table
):
    await store_snapshot(archive, table)
    hold = hold_off_for_empty_state(None, HOUR_MS)

    anew = await build_empty_state(archive, "gorilla", hold_ms=hold.ms, node="n1", wall_ms=1)
    made = LockTable.load(anew.genesis)
    (early,) = apply(made, HOUR_MS, acquire("db"))
    (granted,) = apply(made, hold.ms, acquire("db"))

    assert isinstance(early, InRestoreHoldOff)
    assert granted.lease.fencing_token > table.fencing_counter + FENCING_EPOCH_SIZE


async def test_the_error_for_an_empty_archive_suggests_checking_the_database_url(archive):
    with pytest.raises(SnapshotNotFoundError, match="GORILLA_DATABASE_URL"):
        await choose_snapshot(archive)


CREATED_MS, TAKEN_MS = 1_000, 5_000
NEW, OLD, FORMER = (sha256(secret).digest() for secret in (b"new", b"old", b"former"))
GRANTS = (AccessGrant(2, ("deploy/",)),)
CREATE, ROTATE, REVOKE = TokenOperation.CREATE, TokenOperation.ROTATE, TokenOperation.REVOKE


@pytest.mark.parametrize(
    ("acts", "is_kept", "is_valid", "told"),
    [
        ([], True, True, "shows no revocation or rotation"),
        ([(REVOKE, 6_000)], False, False, "stay revoked: ci."),
        ([(ROTATE, 6_000)], True, False, "nor the new one: ci."),
        ([(ROTATE, 6_000), (REVOKE, 7_000)], False, False, "stay revoked: ci."),
        ([(REVOKE, 6_000), (CREATE, 7_000)], False, False, "are missing: ci."),
        # By a node whose clock is behind.
        ([(REVOKE, 4_000)], False, False, "stay revoked: ci."),
        ([(ROTATE, 4_000)], True, True, "are as in it: ci."),
        # An earlier token of this name.
        ([(REVOKE, 900), (CREATE, 1_001)], True, True, "shows no revocation or rotation"),
    ],
)
def test_restored_token_reflects_later_revocations_and_rotations(acts, is_kept, is_valid, told):
    token = AccessToken(
        "ci", NEW, GRANTS, "root", CREATED_MS, old_digest=OLD, former=((FORMER, 9),)
    )
    tokens = AccessTokens([token])

    said = replay_token_revocations(
        tokens, [TokenChange(act, "ci", at_ms) for act, at_ms in acts], TAKEN_MS
    )

    assert [one.grants for one in tokens] == [GRANTS] * is_kept
    assert [tokens.find(digest) is not None for digest in (NEW, OLD, FORMER)] == [is_valid] * 3
    assert told in " ".join(said)
