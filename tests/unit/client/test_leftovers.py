"""Grants that nobody uses are released in the background; on virtual time."""

import asyncio
import gc
from datetime import UTC, datetime
from typing import Any

import pytest

from gorilla.client.core import cleanup
from gorilla.client.core.ports import HttpResponse
from gorilla.client.errors import LockLost, OutcomeUnknown, Unavailable
from tests.support.api.direct import request_json
from tests.support.client.memory import Fate, MemoryClient, client, holders, tasks
from tests.support.service.node import on_virtual_time

RECOVERY_S = 10
"""Time for an attempt that still hangs, a pause, and the attempt that succeeds."""

STARTED_AT = datetime(2023, 11, 14, tzinfo=UTC)


def set_fate(program: MemoryClient, fate: Fate) -> None:
    program.io.fate = lambda _call: fate


def make_lock(factory: Any, kind: str, **options: Any) -> Any:
    options = {"timeout": 600} | options
    if kind == "group":
        return factory.locks(["db", "log"], **options)
    if kind == "any":
        return factory.lock_any(["db", "log"], **options)
    return factory.lock("db", **options)


async def abandon_acquire(
    program: MemoryClient, lock: Any, fate: Fate = Fate.UNANSWERED, *, is_cancelled: bool = False
) -> None:
    """Acquire during an outage, which goes on afterwards."""
    set_fate(program, fate)
    with pytest.raises(TimeoutError if is_cancelled else OutcomeUnknown):
        async with asyncio.timeout(1 if is_cancelled else None):
            await lock.acquire()


def sent_methods(program: MemoryClient) -> list[str]:
    return [call.method for call in program.io.sent]


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("lock", {}),
        ("lock", {"wait": 5}),
        ("lock", {"mode": "shared"}),
        ("lock", {"limit": 2}),
        ("lock", {"owner": "job", "reuse": False}),
        ("group", {}),
        ("any", {}),
        ("session", {"timeout": None}),
        ("session", {"mode": "shared"}),
    ],
)
@on_virtual_time
async def test_grant_that_never_arrived_is_released_after_the_outage(kind, options, is_cancelled):
    program = client()
    factory = await program.session(ttl=900).open() if kind == "session" else program
    await abandon_acquire(program, make_lock(factory, kind, **options), is_cancelled=is_cancelled)
    await asyncio.sleep(100)
    assert len(holders(program)) == 1

    set_fate(program, Fate.SERVED)
    await asyncio.sleep(RECOVERY_S)

    assert holders(program) == holders(program, "log") == []
    await program.close()


@pytest.mark.parametrize("kind", ["lock", "group"])
@on_virtual_time
async def test_undo_returns_the_attempt_of_a_job(kind):
    program = client()
    job = make_lock(program, kind, schedule="@daily", started_at=STARTED_AT, attempts=1, wait=0)
    await abandon_acquire(program, job)
    set_fate(program, Fate.SERVED)
    await asyncio.sleep(RECOVERY_S)

    async with job as held:
        assert held.fencing_token > 1


@on_virtual_time
async def test_undo_of_a_lost_request_only_reads_and_ends_by_itself():
    program = client()
    await request_json(program.io.node, "PUT", "policies?prefix=db", minGap=3_000)
    await abandon_acquire(program, make_lock(program, "lock"), Fate.LOST)
    set_fate(program, Fate.SERVED)
    program.io.sent.clear()

    await asyncio.sleep(2_000)

    assert set(sent_methods(program)) == {"GET"}
    assert len(program.io.sent) <= 12
    async with program.lock("db", timeout=30):
        pass


@on_virtual_time
async def test_undo_finds_a_grant_whose_request_arrives_after_its_first_read():
    program = client()
    await abandon_acquire(program, make_lock(program, "lock"), Fate.LOST)
    late = program.io.sent[-1]
    set_fate(program, Fate.SERVED)
    await asyncio.sleep(20)

    assert (await program.io._serve(late)).status == 200
    await asyncio.sleep(20)

    assert holders(program) == []


@on_virtual_time
async def test_undo_sends_no_probe_for_a_lease_that_could_expire_first():
    program = client(deadline_s=0.2)
    await abandon_acquire(program, program.lock("db", timeout=1.5))
    set_fate(program, Fate.SERVED)
    program.io.sent.clear()

    await asyncio.sleep(RECOVERY_S)

    assert set(sent_methods(program)) == {"GET"}


@pytest.mark.parametrize("in_flight", ["GET", "POST", "DELETE"])
@on_virtual_time
async def test_undo_sends_nothing_more_once_the_retry_has_begun(in_flight):
    program, is_in_flight = client(), asyncio.Event()
    lock = make_lock(program, "lock")
    await abandon_acquire(program, lock)
    set_fate(program, Fate.SERVED)
    send, own_task, of_undo = program.io.send, asyncio.current_task(), []

    async def delay_request(endpoint: str, call: Any, timeout_s: float) -> HttpResponse:
        if asyncio.current_task() is not own_task:
            of_undo.append(call.method)
            if call.method == in_flight:
                is_in_flight.set()
                await asyncio.sleep(1)
        return await send(endpoint, call, timeout_s)

    program.io.send = delay_request
    await asyncio.wait_for(is_in_flight.wait(), RECOVERY_S)

    async with lock as held:
        await asyncio.sleep(100)
        assert (holders(program), held.fencing_token) == ([held.owner], 1)
    await asyncio.sleep(1_000)

    assert of_undo[-1] == in_flight
    assert of_undo.count(in_flight) == 1


@on_virtual_time
async def test_undo_goes_on_after_a_retry_that_failed_too():
    program = client()
    lock = make_lock(program, "lock")
    await abandon_acquire(program, lock)
    set_fate(program, Fate.NOT_SENT)
    with pytest.raises(Unavailable):
        await lock.acquire()

    set_fate(program, Fate.SERVED)
    await asyncio.sleep(RECOVERY_S)

    assert holders(program) == []


@on_virtual_time
async def test_undo_of_a_group_spares_the_lock_that_the_program_has_acquired_since():
    program = client()
    await abandon_acquire(program, make_lock(program, "group"))
    set_fate(program, Fate.SERVED)

    async with program.lock("db", timeout=30) as held:
        await asyncio.sleep(100)
        assert (holders(program), holders(program, "log")) == ([held.owner], [])


@on_virtual_time
async def test_undo_spares_another_program_with_the_same_owner_name():
    program, options = client(), {"owner": "job", "reuse": False}
    async with make_lock(MemoryClient(program.io.node), "lock", **options):
        await abandon_acquire(program, make_lock(program, "lock", **options), Fate.LOST)
        set_fate(program, Fate.SERVED)
        program.io.sent.clear()
        await asyncio.sleep(1_000)

    assert [method for method in sent_methods(program) if method != "GET"] == ["POST"]


@pytest.mark.parametrize("unknown", ["acquire", "release"])
@pytest.mark.parametrize("shared_by", ["owner", "session"])
@on_virtual_time
async def test_grant_that_another_program_may_share_is_left_alone(shared_by, unknown):
    program = client()
    session = await program.session(ttl=900).open()
    lock = session.lock("db") if shared_by == "session" else make_lock(program, "lock", owner="job")
    held = await lock.acquire() if unknown == "release" else None
    set_fate(program, Fate.UNANSWERED if held is None else Fate.LOST)
    with pytest.raises(OutcomeUnknown):
        await (lock.acquire() if held is None else held.release())
    assert session.id  # from now on, others may know it

    set_fate(program, Fate.SERVED)
    await asyncio.sleep(100)

    assert len(holders(program)) == 1
    await program.close()


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.SILENT])
@pytest.mark.parametrize("block_s", [0, 220], ids=["idle", "unanswered extension"])
@pytest.mark.parametrize("kind", ["lock", "group", "session"])
@on_virtual_time
async def test_unconfirmed_release_is_repeated_with_its_outcome(kind, block_s, fate):
    program = client()
    factory = await program.session(ttl=900).open() if kind == "session" else program
    async with make_lock(factory, kind, once_for="today"):
        set_fate(program, fate)
        await asyncio.sleep(block_s)
    await asyncio.sleep(30)
    assert len(holders(program)) == 1

    set_fate(program, Fate.SERVED)
    await asyncio.sleep(RECOVERY_S)

    assert holders(program) == holders(program, "log") == []
    assert (await request_json(program.io.node, "GET", "runs/db"))["done"]
    await program.close()


@on_virtual_time
async def test_unconfirmed_end_of_a_session_is_repeated():
    program = client()
    async with program.session(ttl=600) as session:
        await session.lock("db").acquire()
        set_fate(program, Fate.NOT_SENT)

    set_fate(program, Fate.SERVED)
    await asyncio.sleep(RECOVERY_S)

    assert holders(program) == []


@pytest.mark.parametrize("is_corrected", [False, True])
@on_virtual_time
async def test_program_that_repeats_its_release_learns_what_the_background_has_saved(is_corrected):
    program = client()
    held = await make_lock(program, "lock").acquire()
    set_fate(program, Fate.NOT_SENT)
    with pytest.raises(Unavailable):
        await held.release(checkpoint=1)
    set_fate(program, Fate.SERVED)
    await asyncio.sleep(RECOVERY_S)
    assert holders(program) == []

    if is_corrected:
        with pytest.raises(LockLost):
            await held.release(checkpoint=2)
    else:
        await held.release()

    async with program.lock("db", timeout=30) as following:
        assert following.checkpoint == 1


@on_virtual_time
async def test_repeated_release_spares_the_next_hold():
    program = client()
    lock = make_lock(program, "lock")
    async with lock:
        set_fate(program, Fate.NOT_SENT)
    set_fate(program, Fate.SERVED)

    async with lock as held:
        await asyncio.sleep(100)
        assert holders(program) == [held.owner]


@on_virtual_time
async def test_leftovers_are_bounded_in_number_rate_and_time(monkeypatch):
    monkeypatch.setattr(cleanup, "LEFTOVERS_MAX", 20)
    program = client(deadline_s=0.2)
    holds = [await program.lock(f"held/{number}", timeout=300).acquire() for number in range(15)]
    set_fate(program, Fate.LOST)
    await asyncio.gather(
        *(held.release() for held in holds),
        *(program.lock(f"new/{number}", timeout=300).acquire() for number in range(15)),
        return_exceptions=True,
    )
    leftovers = program._registry.keeper.leftovers.by_key
    assert len(leftovers) == 20
    program.io.sent.clear()

    await asyncio.sleep(100)
    assert 0 < len(program.io.sent) < 1_000, "the retries of one call at a time"
    await asyncio.sleep(900)

    assert (len(leftovers), program._registry.keeper._timer, tasks()) == (0, None, set())


@on_virtual_time
async def test_close_stops_the_background_at_once():
    program = client()
    await abandon_acquire(program, make_lock(program, "lock"), Fate.SILENT)
    await asyncio.sleep(2)
    assert tasks(), "a read is in flight"
    began_s = program.io.now_s()

    await program.close()

    assert (program.io.now_s(), tasks()) == (began_s, set())
    program.io.sent.clear()
    await asyncio.sleep(100)
    assert program.io.sent == []


@on_virtual_time
async def test_undo_spares_a_hold_of_another_client_in_the_same_session():
    program = client()
    async with program.session(ttl=900) as session:
        await abandon_acquire(program, session.lock("db"), Fate.LOST)
        set_fate(program, Fate.SERVED)

        async with MemoryClient(program.io.node).lock("db", timeout=600, session=session):
            await asyncio.sleep(100)
            assert holders(program) == [session.owner]


@on_virtual_time
async def test_caller_with_a_fixed_identity_finds_its_grant_after_a_pause():
    """``gorilla run`` pauses between its tries, and a new grant would be refused during a gap."""
    program = client()
    program._registry.owners.current()
    lock = make_lock(program, "lock")
    await abandon_acquire(program, lock)
    set_fate(program, Fate.SERVED)
    await asyncio.sleep(RECOVERY_S)

    async with lock as held:
        assert held.fencing_token == 1


@pytest.mark.parametrize("options", [{"mode": "shared"}, {"limit": 3}])
@pytest.mark.parametrize("in_session", [False, True])
@on_virtual_time
async def test_undo_takes_no_slot_beside_another_program_with_the_same_name(in_session, options):
    async def make_billing_lock(factory: MemoryClient) -> Any:
        if in_session:
            opened.append(await factory.session(900, owner="billing").open())
            return make_lock(opened[-1], "lock", **options)
        return make_lock(factory, "lock", owner="billing", reuse=False, **options)

    program, opened = client(), []
    other = MemoryClient(program.io.node)
    async with await make_billing_lock(other):
        await asyncio.sleep(2)
        await abandon_acquire(program, await make_billing_lock(program), Fate.LOST)
        set_fate(program, Fate.SERVED)
        program.io.sent.clear()
        await asyncio.sleep(100)

    assert "POST" not in sent_methods(program)
    await program.close()
    await other.close()


@pytest.mark.parametrize("options", [{"mode": "shared"}, {"limit": 3}])
@on_virtual_time
async def test_undo_releases_its_own_slot_beside_another_program_with_the_same_name(options):
    program = client()
    other = MemoryClient(program.io.node)
    options = {**options, "owner": "billing", "reuse": False}
    async with make_lock(other, "lock", **options) as held:
        await abandon_acquire(program, make_lock(program, "lock", **options))
        table = program.io.node.replica.table
        assert table.lease_count == 2
        set_fate(program, Fate.SERVED)
        await asyncio.sleep(10)

        assert table.lease_count == 1
        held.check()
    await program.close()
    await other.close()


async def cancel_acquire(lock: Any) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.1):
            await lock.acquire()


async def cancel_delayed_acquire(program: MemoryClient, lock: Any) -> Any:
    """Cancel an acquire whose undo gets its responses; return the request that has not arrived."""
    fates, sent_before = iter([Fate.SILENT]), len(program.io.sent)
    program.io.fate = lambda _call: next(fates, Fate.SERVED)
    await cancel_acquire(lock)
    await asyncio.sleep(0.9)
    return program.io.sent[sent_before]


@pytest.mark.parametrize("wait_s", [0, 5])
@pytest.mark.parametrize("is_held", [False, True])
@on_virtual_time
async def test_answered_undo_is_followed_by_reads_only_if_the_request_can_still_act(
    is_held, wait_s
):
    program = client()
    rival = await make_lock(program, "lock", owner="rival").acquire() if is_held else None
    late = await cancel_delayed_acquire(program, make_lock(program, "lock", wait=wait_s))
    if rival is not None:
        await rival.release()
    await asyncio.sleep(20)

    await program.io._serve(late)
    await asyncio.sleep(20)

    assert holders(program) == []
    assert ("GET" in sent_methods(program)) == bool(wait_s)


@on_virtual_time
async def test_cancelled_waits_cost_few_reads_and_displace_no_other_leftover(monkeypatch):
    monkeypatch.setattr(cleanup, "LEFTOVERS_MAX", 20)
    program = client(deadline_s=0.2)
    busy = await program.lock("busy", timeout=600, owner="rival").acquire()
    held = await program.lock("log", timeout=600).acquire()
    await abandon_acquire(program, make_lock(program, "lock"), Fate.LOST)
    late = program.io.sent[-1]
    set_fate(program, Fate.SERVED)
    await asyncio.sleep(5)
    is_release_lost = True
    program.io.fate = lambda call: (
        Fate.NOT_SENT if is_release_lost and "/log/" in call.path else Fate.SERVED
    )
    with pytest.raises(Unavailable):
        await held.release()

    waits = [program.lock("busy", timeout=30, wait=60) for _ in range(40)]
    await asyncio.gather(*map(cancel_acquire, waits))
    await asyncio.sleep(2)
    is_release_lost = False
    await program.io._serve(late)
    program.io.sent.clear()
    await asyncio.sleep(30)

    assert holders(program) == holders(program, "log") == []
    assert 0 < sum("/busy" in call.path for call in program.io.sent) <= 30
    await busy.release()


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.SILENT])
@pytest.mark.parametrize("names", [["log"], ["log", "mail"]], ids=["single", "batch"])
@on_virtual_time
async def test_end_of_a_session_under_a_block_reports_unconfirmed_releases(names, fate):
    program = client()
    session = await program.session(ttl=900).open()
    assert session.id  # so that the background repeats nothing
    for name in names:
        await session.lock(name).acquire()

    with pytest.raises(LockLost):
        async with session.lock("db"):
            set_fate(program, fate)
            for _ in range(2):
                with pytest.raises(OutcomeUnknown, match="log"):
                    await session.end()
            set_fate(program, Fate.SERVED)
            await session.end()
            assert (holders(program), holders(program, "log")) == ([session.owner], [])

    await session.end()
    assert not (await request_json(program.io.node, "GET", "sessions"))["sessions"]


@pytest.mark.parametrize("remedy", ["release", "end"])
@on_virtual_time
async def test_warning_says_how_to_free_a_lock_that_a_shared_session_keeps(remedy, caplog):
    program = client()
    session = await program.session(ttl=60).open()
    assert session.id
    async with session.lock("db") as held:
        set_fate(program, Fate.LOST)
    set_fate(program, Fate.SERVED)
    await asyncio.sleep(200)

    assert len(holders(program)) == 1
    assert "does not expire while its session lasts" in caplog.text
    assert "call its release() again, or end the session" in caplog.text
    await (held.release() if remedy == "release" else session.end())
    assert holders(program) == []
    await program.close()


@pytest.mark.parametrize("options", [{"reuse": False}, {"timeout": 30}])
@on_virtual_time
async def test_shared_session_keeps_no_unreleased_lock_without_reuse_or_with_a_timeout(options):
    program = client()
    async with program.session(ttl=60) as session:
        assert session.id
        async with session.lock("db", **options):
            set_fate(program, Fate.LOST)
        set_fate(program, Fate.SERVED)
        await asyncio.sleep(40)

        assert holders(program) == []


@pytest.mark.parametrize("name", ["gorilla-cleanup", "gorilla-keeper-request"])
@on_virtual_time
async def test_undo_that_is_cancelled_before_it_starts_leaves_no_unawaited_coroutine(name, recwarn):
    program, loop, cancelled = client(), asyncio.get_running_loop(), []

    def cancel_undo() -> None:
        cancelled.extend(task.cancel() for task in tasks() if task.get_name() == name)

    def create_task(_loop: Any, work: Any, **options: Any) -> asyncio.Task[Any]:
        loop.call_soon(cancel_undo)  # runs before the task's first step
        return asyncio.Task(work, **options)

    loop.set_task_factory(create_task)
    await abandon_acquire(program, make_lock(program, "lock"), is_cancelled=True)
    await asyncio.sleep(RECOVERY_S)
    await program.close()
    loop.set_task_factory(None)
    gc.collect(1)

    assert cancelled
    assert [one.message for one in recwarn if one.category is RuntimeWarning] == []


@on_virtual_time
async def test_many_cancelled_waits_leave_one_request_in_flight_during_a_stall():
    program, in_flight = client(), []
    send = program.io.send

    async def count_request(endpoint: str, call: Any, timeout_s: float) -> HttpResponse:
        in_flight.append(None)
        try:
            return await send(endpoint, call, timeout_s)
        finally:
            in_flight.pop()

    program.io.send = count_request  # type: ignore[method-assign]
    waits = [program.lock(f"db/{number}", timeout=600, wait=None) for number in range(200)]
    await asyncio.gather(
        *(abandon_acquire(program, lock, Fate.SILENT, is_cancelled=True) for lock in waits)
    )
    counts = []
    for _ in range(60):
        await asyncio.sleep(0.5)
        counts.append(len(in_flight))

    assert max(counts) <= len(waits)
    assert max(counts[6:]) == 1
    await program.close()
