"""Detection of locks that need attention, on virtual time."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from gorilla.service.errors import StorageUnavailableError
from gorilla.service.history.records import Hold
from gorilla.service.locks import concerns
from gorilla.service.locks.concerns import ConcernKind, ConcernMonitor, usual_hold_range
from gorilla.service.settings import LockSettings
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, on_virtual_time

MINUTE_S = 60
DAY_MS = 86_400_000
ALL = ("",)


class ConcernNode(Node):
    """A node with helpers that hold, extend and wait for locks."""

    def __init__(self, **more):
        super().__init__(settings=LockSettings(max_wait_ms=DAY_MS), **more)
        self.tasks = []

    async def take(self, lock, holder="anna", ttl_s=600, **more):
        return (
            await request_lock(self.locks, lock=lock, holder=holder, ttl_ms=ttl_s * 1000, **more)
        ).lease

    async def hold(self, lock, seconds, holder="anna"):
        """Hold a lock for ``seconds``, extending it as a client does."""
        lease = await self.take(lock, holder, ttl_s=60)
        for _ in range(seconds // 20):
            await asyncio.sleep(20)
            lease = await self.take(lock, holder, ttl_s=60)
        return lease

    async def record_past_holds(self, lock, *minutes):
        for length in minutes:
            lease = await self.hold(lock, length * MINUTE_S)
            await self.locks.release(lock=lock, secret=lease.secret)

    async def queue(self, lock, holder="ben", **more):
        waiting = request_lock(
            self.locks, lock=lock, holder=holder, ttl_ms=60_000, wait_ms=DAY_MS, **more
        )
        self.tasks.append(asyncio.ensure_future(waiting))
        await asyncio.sleep(0.1)

    def kind(self, lock):
        found = self.concerns.concern_for(lock)
        return found and found.kind

    async def swept(self, scope=ALL, limit=20, watch=None):
        watch = watch or self.concerns
        await watch.sweep()
        found, count = watch.list_concerns(scope, limit)
        return [one.lock for one in found], count


@pytest.mark.parametrize(
    ("lengths", "usual"),
    [([], None), ([4, 5], None), ([5, 4, 9], (4, 9)), ([4, 49, 5, 0, 5], (4, 5))],
)
def test_usual_duration_ignores_a_single_outlier(lengths, usual):
    assert usual_hold_range(lengths) == usual


@on_virtual_time
async def test_a_hold_with_waiters_is_flagged_as_overdue_when_far_longer_than_usual():
    node = ConcernNode()
    await node.record_past_holds("deploy", 4, 5, 4)
    await node.hold("deploy", 14 * MINUTE_S)
    await node.queue("deploy", reason="hotfix")
    assert await node.swept() == ([], 0)

    await node.hold("deploy", 2 * MINUTE_S)

    assert await node.swept() == (["deploy"], 1)
    found = node.concerns.concern_for("deploy")
    assert (found.kind, found.hold.holder, found.length_ms // 60_000) == ("overdue", "anna", 16)
    assert [round(one / 60_000) for one in found.usual] == [4, 5]
    assert (found.queue.length, found.queue.first.reason) == (1, "hotfix")
    assert node.concerns.counts() == {"overdue": 1, "silent": 0, "failed": 0}

    # The concern disappears immediately, not at the next sweep.
    await node.locks.release(lock="deploy", secret=found.hold.secret)
    assert node.concerns.list_concerns(ALL, 20) == ([], 0)


@pytest.mark.parametrize(
    ("lock", "before", "is_waited_for"),
    [("elections/b", (1, 1, 1), False), ("new", (1, 1), True), ("elections/a", (1, 1, 1), True)],
)
def test_a_long_duration_alone_does_not_flag_a_hold_as_overdue(lock, before, is_waited_for):
    @on_virtual_time
    async def run():
        node = ConcernNode()
        await node.record_past_holds(lock, *before)
        await node.take(lock, ttl_s=60)
        if is_waited_for:
            await node.queue(lock)
        await node.hold(lock, 10 * MINUTE_S)
        assert len(node.replica.table.waiters) == is_waited_for
        assert (await node.swept(), node.kind(lock)) == (([], 0), None)

    run()


@on_virtual_time
async def test_a_holder_is_flagged_as_silent_after_half_its_timeout_without_an_extension():
    node = ConcernNode()
    session = (await node.sessions.open(holder="carla", ttl_ms=600_000)).session
    await node.take("alone")
    await node.take("elections/a")
    await node.take("in-session", "carla", ttl_s=0, session=session.id)
    for holder in ("anna", "dora"):
        await node.take("shared", holder, slots=0)
    locks = ["alone", "elections/a", "in-session", "shared"]
    for number, lock in enumerate(locks):
        await node.queue(lock, f"waiter-{number}")
    await asyncio.sleep(290)
    assert await node.swept() == ([], 0)

    await node.take("shared", "anna", slots=0)
    await asyncio.sleep(20)
    assert await node.swept() == (locks, 4)
    assert {node.kind(lock) for lock in locks} == {ConcernKind.SILENT}
    assert node.concerns.concern_for("shared").hold.holder == "dora"
    assert await node.swept(scope=("a", "e", "i"), limit=1) == (["alone"], 3)

    await node.take("alone")
    await node.sessions.keep_alive(session.id)
    assert await node.swept() == (["elections/a", "shared"], 2)


@on_virtual_time
async def test_holder_that_never_extends_is_not_silent_within_its_usual_duration():
    node = ConcernNode()
    await node.record_past_holds("report", 7, 8, 7)
    await node.take("report")
    await node.queue("report")
    await asyncio.sleep(7 * MINUTE_S)
    assert node.kind("report") is None
    await asyncio.sleep(2 * MINUTE_S)
    assert node.kind("report") is ConcernKind.SILENT


@on_virtual_time
async def test_time_without_a_quorum_does_not_count_towards_flagging_a_holder_as_silent():
    node = ConcernNode()
    await node.take("silent-before")
    await node.queue("silent-before")
    await asyncio.sleep(310)
    await node.take("db")
    await node.queue("db", "carla")
    assert await node.swept() == (["silent-before"], 1)

    node.consensus.lose_leader()
    await asyncio.sleep(400)
    assert (node.concerns.list_concerns(ALL, 20), node.kind("silent-before")) == (None, None)
    assert not any(node.concerns.counts().values())
    await node.concerns.sweep()

    node.consensus.elect()
    assert node.concerns.list_concerns(ALL, 20) is None  # unknown, not empty, until the next sweep
    assert len(node.replica.table.waiters) == 2
    assert (node.kind("silent-before"), node.kind("db")) == (ConcernKind.SILENT, None)
    node.consensus.caught_up = False
    assert node.concerns.list_concerns(ALL, 20) is None


class FakeHistory:
    """A history in which every lock was held three times for a minute."""

    def __init__(self):
        self.asked = []
        self.is_down = False

    async def run_query(self, query):
        self.asked.append(query.resource)
        if self.is_down:
            raise StorageUnavailableError("the database is down")
        hold = Hold(fencing_token=1, resource="", owner="", granted_ms=0, is_grant_known=True)
        entries = 3 * [msgspec.structs.replace(hold, held_ms=60_000)]
        return SimpleNamespace(found=SimpleNamespace(entries=entries))


@on_virtual_time
async def test_new_node_reads_usual_hold_durations_from_the_history():
    node, history = ConcernNode(), FakeHistory()
    watch = ConcernMonitor(node.locks, node.consensus, node.loop, node.concerns.settings, history)
    await node.take("deploy", ttl_s=60)
    await node.queue("deploy")
    await watch.sweep()
    assert history.asked == []

    await node.hold("deploy", 4 * MINUTE_S)
    history.is_down = True
    assert [await node.swept(watch=watch) for _ in range(2)] == 2 * [([], 0)]
    history.is_down = False
    await node.hold("deploy", MINUTE_S)
    await watch.sweep()
    assert [await node.swept(watch=watch) for _ in range(2)] == 2 * [(["deploy"], 1)]
    assert history.asked == ["deploy", "deploy"]


@on_virtual_time
async def test_the_periodic_check_skips_new_locks_without_waiters_and_slows_down_for_many(
    monkeypatch,
):
    node = ConcernNode()
    for number in range(50):
        await node.take(f"held/{number}")
    await node.queue("held/7")
    await asyncio.sleep(310)
    looked_at, holders = set(), node.replica.table.holders
    monkeypatch.setattr(
        node.replica.table, "holders", lambda one: looked_at.add(one) or holders(one)
    )
    assert await node.concerns.sweep() == concerns.SWEEP_PAUSE_S
    assert looked_at == {"held/7"}

    for number in range(10, 50):
        await node.queue(f"held/{number}", f"waiter-{number}")
    monkeypatch.setattr("gorilla.service.pacing.LEASES_PER_STEP", 2)
    monkeypatch.setattr(concerns, "CONCERNS_PER_SWEEP_MAX", 30)
    assert await node.concerns.sweep() > 40 * concerns.SWEEP_PAUSE_PER_STEP_S
    assert node.concerns.counts()[ConcernKind.SILENT] == 30


@on_virtual_time
async def test_failed_runs_under_one_prefix_do_not_hide_those_under_another(monkeypatch):
    monkeypatch.setattr(concerns, "CONCERNS_PER_SWEEP_MAX", 3)
    node = ConcernNode()
    for lock in [*(f"a/{number}" for number in range(6)), "b/backup"]:
        await node.take(lock, ttl_s=1, once_for="night")
    await asyncio.sleep(2)

    assert await node.swept(("b/",)) == (["b/backup"], 1)
    assert await node.swept(limit=2) == (["a/0", "a/1"], 7)
    assert node.concerns.counts()[ConcernKind.FAILED] == 7


@on_virtual_time
async def test_a_failed_lock_stays_flagged_while_it_is_held_and_is_listed_once():
    node = ConcernNode()
    await node.take("backup", ttl_s=1, once_for="night")
    await asyncio.sleep(2)
    await node.take("backup", once_for="night")
    await node.queue("backup")

    for seconds, kind in ((100, "failed"), (210, "silent")):
        await asyncio.sleep(seconds)

        assert (await node.swept(), node.kind("backup")) == ((["backup"], 1), kind)
        assert node.concerns.counts()[kind] == 1


@on_virtual_time
async def test_a_hung_holder_without_waiters_is_overdue_but_the_gauge_counts_it_only_with_one():
    node = ConcernNode()
    await node.record_past_holds("invoices", 1, 1, 1)
    await node.take("invoices", ttl_s=3600)
    await asyncio.sleep(2 * MINUTE_S)
    assert await node.swept() == ([], 0)

    await asyncio.sleep(2 * MINUTE_S)
    assert (await node.swept(), node.kind("invoices")) == ((["invoices"], 1), "overdue")
    assert await node.swept(("other/",)) == ([], 0)
    assert not any(node.concerns.counts().values())

    await node.queue("invoices")
    assert await node.swept() == (["invoices"], 1)
    assert node.concerns.counts()[ConcernKind.OVERDUE] == 1


@on_virtual_time
async def test_an_overdue_hold_without_waiters_does_not_take_a_failed_run_out_of_the_gauge():
    node = ConcernNode()
    await node.record_past_holds("backup", 1, 1, 1)
    await node.take("backup", ttl_s=1, once_for="night")
    await asyncio.sleep(2)
    await node.hold("backup", 4 * MINUTE_S)

    assert await node.swept() == (["backup"], 1)
    assert node.concerns.counts() == {"overdue": 0, "silent": 0, "failed": 1}
