"""The lock service against an in-memory consensus, on virtual time."""

import asyncio
import re
from itertools import islice

import pytest

from gorilla.domain.outcomes import (
    Granted,
    Held,
    InRestoreHoldOff,
    NotFound,
    NotHolder,
    Released,
    Renewed,
    TtlTooShort,
)
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.service.errors import NoLeaderError, OutcomeUnknownError, StartingError
from gorilla.service.locks.reads import PAGE_SIZE_MAX
from gorilla.service.ports import MemberProgress
from gorilla.service.replication.submission import new_secrets
from gorilla.service.settings import LockSettings
from gorilla.service.time import CLOCK_SLEW_FRACTION_MAX
from tests.support.service.acquiring import request_lock
from tests.support.service.node import WALL_START_MS, Fate, Node, member, on_virtual_time


async def acquire(node: Node, lock: str, holder: str = "ann", ttl_ms: int = 60_000) -> Granted:
    outcome = await request_lock(node.locks, lock=lock, holder=holder, ttl_ms=ttl_ms)
    assert isinstance(outcome, Granted)
    return outcome


# Commands


@on_virtual_time
async def test_a_free_lock_is_granted_and_a_held_one_is_not():
    node = Node()

    granted = await acquire(node, "db", "ann")
    held = await request_lock(node.locks, lock="db", holder="bob", ttl_ms=1_000)

    assert granted.is_new
    assert granted.remaining_ms == 60_000
    assert isinstance(held, Held)
    assert held.holder == "ann"


@on_virtual_time
async def test_repeated_acquire_by_the_holder_returns_the_same_lease_and_secret():
    node = Node()
    first = await acquire(node, "db")

    second = await acquire(node, "db")

    assert not second.is_new
    assert second.lease.secret == first.lease.secret
    assert second.lease.fencing_token == first.lease.fencing_token


@on_virtual_time
async def test_metadata_is_returned_unchanged():
    node = Node()
    await request_lock(node.locks, lock="db", holder="ann", ttl_ms=1_000, metadata=b'["x",{"y":1}]')

    shown = await node.locks.show("db")

    assert shown.holders[0].lease.metadata == b'["x",{"y":1}]'


@on_virtual_time
async def test_a_ttl_above_the_maximum_is_capped_in_acquire_and_renew():
    node = Node(settings=LockSettings(max_timeout_ms=10_000))

    granted = await acquire(node, "db", ttl_ms=3_600_000)
    renewed = await node.locks.renew("db", granted.lease.secret, ttl_ms=3_600_000)

    assert granted.remaining_ms == 10_000
    assert isinstance(renewed, Renewed)
    assert renewed.remaining_ms == 10_000


@on_virtual_time
async def test_a_second_release_of_the_same_lease_returns_not_found():
    node = Node()
    granted = await acquire(node, "db")

    first = await node.locks.release("db", granted.lease.secret)
    second = await node.locks.release("db", granted.lease.secret)

    assert first == Released(granted.lease.fencing_token)
    assert second == NotFound()


@on_virtual_time
async def test_a_renewal_issues_a_new_secret_and_invalidates_the_old_secret():
    node = Node()
    granted = await acquire(node, "db")

    renewed = await node.locks.renew("db", granted.lease.secret, ttl_ms=90_000)

    assert isinstance(renewed, Renewed)
    assert renewed.lease.secret != granted.lease.secret
    assert renewed.lease.fencing_token == granted.lease.fencing_token
    assert await node.locks.status("db", granted.lease.secret) == NotFound()
    assert await node.locks.release("db", granted.lease.secret) == NotFound()


@on_virtual_time
async def test_a_renewal_is_refused_if_it_names_another_holder_or_would_shorten_the_lease():
    node = Node()
    secret = (await acquire(node, "db", "ann", ttl_ms=60_000)).lease.secret

    wrong = await node.locks.renew("db", secret, ttl_ms=90_000, holder="bob")
    short = await node.locks.renew("db", secret, ttl_ms=1_000, holder="ann")

    assert wrong == NotHolder("ann")
    assert isinstance(short, TtlTooShort)


@pytest.mark.parametrize("secret", ["", "x" * 65, "x" * 10_000])
@on_virtual_time
async def test_malformed_lease_secret_is_not_found_without_a_proposal(secret):
    node = Node()
    await acquire(node, "db")
    before = len(node.consensus.offered)

    assert await node.locks.release("db", secret) == NotFound()
    assert await node.locks.renew("db", secret, ttl_ms=1_000) == NotFound()
    assert await node.locks.status("db", secret) == NotFound()
    assert len(node.consensus.offered) == before


@on_virtual_time
async def test_restored_cluster_refuses_grants_with_the_remaining_hold_off():
    node = Node(table=build_restored_table(LockTable(), fencing_floor=0, hold_ms=30_000))

    outcome = await request_lock(node.locks, lock="db", holder="ann", ttl_ms=1_000)

    assert outcome == InRestoreHoldOff(30_000)


@on_virtual_time
async def test_command_without_an_outcome_fails_as_unknown_at_the_deadline():
    node = Node(settings=LockSettings(request_deadline_s=3.0))
    node.consensus.fate = Fate.DROP
    started_s = node.loop.time()

    with pytest.raises(OutcomeUnknownError):
        await acquire(node, "db")

    assert node.loop.time() - started_s == pytest.approx(3.0, abs=0.01)


@on_virtual_time
async def test_remaining_time_counts_from_the_response_not_from_the_grant():
    node = Node()
    node.is_deaf = True
    asked = asyncio.ensure_future(acquire(node, "db", ttl_ms=60_000))
    await asyncio.sleep(0.5)
    node.is_deaf = False

    late = await asked
    prompt = await node.locks.renew("db", late.lease.secret, ttl_ms=60_000)

    assert late.remaining_ms == pytest.approx(
        60_000 - 1_000 / (1 - CLOCK_SLEW_FRACTION_MAX), abs=10
    )
    assert isinstance(prompt, Renewed)
    assert prompt.remaining_ms == 60_000


def test_secrets_have_at_least_128_random_bits_and_need_no_escaping():
    made = set(islice(new_secrets(), 1_000))

    assert len(made) == 1_000
    assert all(re.fullmatch(r"[A-Za-z0-9_-]{24}", secret) for secret in made)


# Reads


@on_virtual_time
async def test_status_shows_the_remaining_time_of_the_lease():
    node = Node()
    secret = (await acquire(node, "db", ttl_ms=60_000)).lease.secret
    await asyncio.sleep(20)

    view = await node.locks.status("db", secret)

    assert not isinstance(view, NotFound)
    assert 39_990 <= view.remaining_ms <= 40_020
    assert view.expires_wall_ms == view.lease.expires_wall_ms


@on_virtual_time
async def test_expired_lease_disappears_from_every_read():
    node = Node()
    secret = (await acquire(node, "db", ttl_ms=1_000)).lease.secret
    await asyncio.sleep(1.1)

    assert await node.locks.status("db", secret) == NotFound()
    assert not (await node.locks.show("db")).held
    assert (await node.locks.list()).leases == ()


@on_virtual_time
async def test_free_lock_is_shown_with_its_largest_fencing_token():
    node = Node()
    granted = await acquire(node, "db")
    await node.locks.release("db", granted.lease.secret)

    used = await node.locks.show("db")
    unused = await node.locks.show("other")

    assert (used.held, used.holders, used.fencing_token) == (False, (), 1)
    assert (unused.held, unused.holders, unused.fencing_token) == (False, (), None)
    assert (used.slots, used.waiters) == (1, ())


@on_virtual_time
async def test_a_read_waits_for_a_leader_and_fails_definitely_without_one():
    node = Node()
    await acquire(node, "db")
    node.consensus.lose_leader()
    started_s = node.loop.time()

    with pytest.raises(NoLeaderError):
        await node.locks.show("db")

    assert node.loop.time() - started_s == pytest.approx(2.0, abs=0.01)


@on_virtual_time
async def test_pages_follow_each_other_without_gap_or_repeat():
    node = Node()
    for number in range(7):
        await acquire(node, f"job/{number}")
    await acquire(node, "other")
    seen, cursor = [], None
    while True:
        page = await node.locks.list(prefix="job/", after=cursor, limit=3)
        seen.append([view.lease.lock for view in page.leases])
        cursor = page.cursor
        if cursor is None:
            break

    assert seen == [["job/0", "job/1", "job/2"], ["job/3", "job/4", "job/5"], ["job/6"]]


@on_virtual_time
async def test_a_full_last_page_has_no_cursor():
    node = Node()
    for number in range(3):
        await acquire(node, f"job/{number}")

    page = await node.locks.list(limit=3)

    assert len(page.leases) == 3
    assert page.cursor is None


@on_virtual_time
async def test_list_can_be_filtered_by_holder():
    node = Node()
    await acquire(node, "a", "ann")
    await acquire(node, "b", "bob")
    await acquire(node, "c", "ann")

    page = await node.locks.list(holder="ann")

    assert [view.lease.lock for view in page.leases] == ["a", "c"]


@on_virtual_time
async def test_page_filtered_by_holder_examines_a_bounded_number_of_leases(
    monkeypatch,
):
    monkeypatch.setattr("gorilla.service.locks.reads.LEASES_EXAMINED_MAX", 3)
    node = Node()
    for number in range(8):
        await acquire(node, f"job/{number}", "ann" if number in {4, 6, 7} else "bob")
    pages, cursor = [], None
    while True:
        page = await node.locks.list(holder="ann", after=cursor, limit=1)
        pages.append([view.lease.lock for view in page.leases])
        cursor = page.cursor
        if cursor is None:
            break

    assert pages == [[], ["job/4"], ["job/6"], ["job/7"]]


@pytest.mark.parametrize(("limit", "shown"), [(0, 1), (-5, 1), (10**9, 3)])
@on_virtual_time
async def test_the_size_of_a_page_is_bounded(limit, shown):
    node = Node()
    for lock in "abc":
        await acquire(node, lock)

    page = await node.locks.list(limit=limit)

    assert len(page.leases) == shown <= PAGE_SIZE_MAX


# The time of day


@on_virtual_time
async def test_displayed_expiry_moves_later_after_cluster_time_was_paused():
    node = Node()
    secret = (await acquire(node, "db", ttl_ms=60_000)).lease.secret
    node.consensus.lose_leader()
    await asyncio.sleep(30)
    node.consensus.elect()
    await acquire(node, "other")

    view = await node.locks.status("db", secret)

    assert not isinstance(view, NotFound)
    assert view.lease.expires_wall_ms == pytest.approx(WALL_START_MS + 60_000, abs=50)
    assert view.expires_wall_ms == pytest.approx(WALL_START_MS + 90_000, abs=50)
    assert view.remaining_ms == pytest.approx(60_000, abs=50)


@on_virtual_time
async def test_a_small_wall_clock_step_does_not_change_the_displayed_expiry_of_a_lease():
    node = Node()
    day_ms = 24 * 3_600 * 1_000
    secret = (await acquire(node, "db", ttl_ms=day_ms)).lease.secret
    node.clock.wall_step_ms = 900
    await acquire(node, "other")

    view = await node.locks.status("db", secret)

    assert not isinstance(view, NotFound)
    assert view.expires_wall_ms == view.lease.expires_wall_ms == WALL_START_MS + day_ms


# Stale reads


@on_virtual_time
async def test_a_stale_read_is_answered_at_once_without_a_leader():
    node = Node()
    await acquire(node, "db")
    node.consensus.lose_leader()
    await asyncio.sleep(7)
    started_s = node.loop.time()

    shown = await node.locks.show("db", stale=True)
    page = await node.locks.list(stale=True)

    assert shown.held
    assert shown.age_ms == pytest.approx(7_000, abs=10)
    assert page.age_ms == pytest.approx(7_000, abs=10)
    assert node.loop.time() == started_s


@on_virtual_time
async def test_a_linearizable_read_reports_no_staleness_age():
    node = Node()
    await acquire(node, "db")

    assert (await node.locks.show("db")).age_ms is None
    assert (await node.locks.list()).age_ms is None


@on_virtual_time
async def test_stale_read_age_on_a_follower_is_the_time_since_leader_contact():
    node = Node()
    leader = member("gorilla-2")
    node.consensus.elect(leader)
    await acquire(node, "db")
    await asyncio.sleep(30)
    node.consensus.progress = (MemberProgress(member=leader, connected=True, heard_s=0.25),)

    shown = await node.locks.show("db", stale=True)

    assert shown.age_ms == 250


@on_virtual_time
async def test_stale_read_age_on_a_leader_is_the_time_since_majority_contact():
    node = Node()
    await acquire(node, "db")
    node.consensus.progress = tuple(
        MemberProgress(member=member(f"gorilla-{n}"), connected=True, heard_s=heard_s)
        for n, heard_s in ((2, 0.5), (3, 0.1), (4, None), (5, 9.0))
    )

    shown = await node.locks.show("db", stale=True)

    assert shown.age_ms == 500


@on_virtual_time
async def test_node_without_state_refuses_stale_reads():
    node = Node(elected=False)

    with pytest.raises(StartingError):
        await node.locks.show("db", stale=True)
