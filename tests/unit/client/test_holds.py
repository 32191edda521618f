"""Holds of the client, against the real API in memory and on virtual time.

They use the asyncio client; both clients share the logic (``gorilla.client.core.hold``).
"""

import asyncio
from typing import Any

import pytest

from gorilla.client.calls import Call
from gorilla.client.errors import (
    AlreadyHeld,
    Deadlock,
    LockHeld,
    LockLost,
    LossReason,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WaitTimeout,
)
from tests.support.client.memory import Fate, client, force, holders, tasks
from tests.support.service.node import on_virtual_time


def extends(call: Call[Any]) -> bool:
    return call.method == "PUT"


@on_virtual_time
async def test_a_lock_is_extended_in_the_background_until_its_block_ends():
    one = client()
    async with one.lock("db", timeout=30) as held:
        number = held.fencing_token
        await asyncio.sleep(200)
        assert held.fencing_token == number
        assert holders(one) == [held.owner]
        assert 19 < held.remaining() <= 30
        first, last = one.io.sent[0], one.io.sent[-1]
        assert (first.method, last.method) == ("POST", "PUT")
        assert len(one.io.sent) in {20, 21}

    assert holders(one) == []
    assert tasks() == set()
    with pytest.raises(LockLost) as after:
        held.check()
    assert after.value.reason is LossReason.RELEASED
    assert held.lost is None


@on_virtual_time
async def test_remaining_lease_time_is_measured_from_when_the_request_was_sent():
    one = client()
    held = await one.lock("db", timeout=30, extend=False).acquire()
    await asyncio.sleep(12)
    assert held.remaining() == pytest.approx(18)
    await held.extend()
    assert held.remaining() == pytest.approx(30)
    await held.extend(timeout=60)
    assert held.remaining() == pytest.approx(60)
    await held.release()
    await held.release()
    assert holders(one) == []


@on_virtual_time
async def test_force_release_calls_on_lost_once_and_every_later_use_raises():
    one = client()
    losses = []
    with pytest.raises(LockLost) as end:
        async with one.lock("db", timeout=30, on_lost=losses.append) as held:
            await force(one)
            await asyncio.sleep(31)
            assert [error.reason for error in losses] == [LossReason.NOT_FOUND]
            assert held.lost is losses[0]
            for touch in (held.check, held.remaining, lambda: held.fencing_token):
                with pytest.raises(LockLost):
                    touch()
            for call in (held.extend, held.status, held.release):
                with pytest.raises(LockLost):
                    await call()

    assert end.value is losses[0]
    assert isinstance(end.value.__cause__, NotFound)
    assert len(losses) == 1
    assert tasks() == set()


@on_virtual_time
async def test_lock_that_cannot_be_extended_is_reported_lost_before_the_cluster_frees_it():
    one = client()
    losses: list[tuple[LockLost, float, list[str]]] = []
    loop = asyncio.get_running_loop()

    def on_lost(error: LockLost) -> None:
        losses.append((error, loop.time(), holders(one)))

    began_s = loop.time()
    with pytest.raises(LockLost) as end:
        async with one.lock("db", timeout=30, on_lost=on_lost) as held:
            owner = held.owner
            await asyncio.sleep(15)
            one.io.fate = lambda _call: Fate.SILENT
            await asyncio.sleep(60)

    [(error, at_s, then_held)] = losses
    assert error is end.value
    assert error.reason is LossReason.EXPIRED
    assert isinstance(error.__cause__, Unavailable | OutcomeUnknown)
    # It was last extended after 10 s.
    assert at_s - began_s == pytest.approx(40, abs=0.1)
    assert then_held == [owner], "the cluster counts from later on"


@pytest.mark.parametrize("fate", [Fate.NOT_SENT, Fate.LOST, Fate.UNANSWERED])
@on_virtual_time
async def test_unanswered_extension_is_retried_under_one_key_and_keeps_the_lock(fate: Fate):
    one = client()
    async with one.lock("db", timeout=30) as held:
        number = held.fencing_token
        left = [5]

        def sometimes(call: Call[Any]) -> Fate:
            if extends(call) and left[0]:
                left[0] -= 1
                return fate
            return Fate.SERVED

        one.io.fate = sometimes
        await asyncio.sleep(100)
        assert left == [0]
        assert held.fencing_token == number
        asked = [call.key for call in one.io.sent if extends(call)]
        assert len(set(asked[:6])) == 1, "one extension, one key"
    assert holders(one) == []


@on_virtual_time
async def test_lock_can_be_released_after_an_explicit_extension_with_an_unknown_outcome():
    one = client()
    held = await one.lock("db", timeout=30, extend=False).acquire()
    one.io.fate = lambda call: Fate.LATE if extends(call) else Fate.SERVED
    with pytest.raises(OutcomeUnknown):
        await held.extend()
    one.io.fate = lambda _call: Fate.SERVED

    await held.release()

    assert holders(one) == []


@on_virtual_time
async def test_remaining_time_is_not_overstated_after_an_unanswered_shortening_of_the_lease():
    one = client()
    held = await one.lock("db", timeout=30, extend=False).acquire()
    one.io.fate = lambda call: Fate.UNANSWERED if extends(call) else Fate.SERVED
    with pytest.raises(OutcomeUnknown):
        await held.extend(timeout=5)
    one.io.fate = lambda _call: Fate.SERVED
    await asyncio.sleep(10)

    left_s = (await held.status()).timeout
    assert 0 < held.remaining() <= left_s
    assert left_s < 6
    await held.release()


@on_virtual_time
async def test_lease_granted_after_a_wait_lasts_its_whole_timeout():
    one = client()
    first = await one.lock("db", timeout=100, owner="first").acquire()
    second = asyncio.ensure_future(one.lock("db", timeout=30, wait=60).acquire())
    await asyncio.sleep(43.5)  # late in a long poll
    await first.release()
    held = await second

    assert held.remaining() == pytest.approx(30, abs=0.1)
    assert [call.method for call in one.io.sent][-1] == "GET"
    await held.release()


@on_virtual_time
async def test_wait_time_is_deducted_from_the_lease_if_the_status_read_fails():
    one = client()
    first = await one.lock("db", timeout=100, owner="first").acquire()
    second = asyncio.ensure_future(one.lock("db", timeout=20, wait=60).acquire())
    await asyncio.sleep(3)
    one.io.fate = lambda call: Fate.NOT_SENT if call.method == "GET" else Fate.SERVED
    await first.release()
    held = await second

    assert 0 < held.remaining() <= 17
    await held.release()


@on_virtual_time
async def test_a_lock_is_not_held_beyond_its_maximum_lifetime():
    one = client()
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    with pytest.raises(LockLost) as end:
        async with one.lock("db", timeout=10, max_lifetime=25):
            await asyncio.sleep(60)

    assert end.value.reason is LossReason.LIFETIME
    assert holders(one) == []
    assert loop.time() - began_s == pytest.approx(60, abs=1)
    extensions = [call for call in one.io.sent if extends(call)]
    assert extensions[-1].body is not None
    assert len(extensions) < 8


@on_virtual_time
async def test_cancel_on_lost_cancels_the_block_when_the_lock_is_lost():
    one = client()
    loop = asyncio.get_running_loop()
    began_s = loop.time()

    async def job() -> None:
        async with one.lock("db", timeout=30, cancel_on_lost=True):
            await asyncio.sleep(1_000)

    task = asyncio.ensure_future(job())
    await asyncio.sleep(5)
    await force(one)
    with pytest.raises(LockLost):
        await task
    assert loop.time() - began_s < 11


@on_virtual_time
async def test_external_cancellation_is_not_turned_into_lock_lost():
    one = client()

    async def job() -> None:
        async with one.lock("db", timeout=30, cancel_on_lost=True):
            await asyncio.sleep(1_000)

    task = asyncio.ensure_future(job())
    await asyncio.sleep(5)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert holders(one) == []
    assert tasks() == set()


@on_virtual_time
async def test_exception_from_the_block_propagates_with_a_note_about_the_loss():
    one = client()
    with pytest.raises(ZeroDivisionError) as end:
        async with one.lock("db", timeout=30):
            await force(one)
            await asyncio.sleep(31)
            raise ZeroDivisionError
    [note] = end.value.__notes__
    assert "'db'" in note
    assert "no longer held" in note


@on_virtual_time
async def test_unnoticed_loss_is_raised_at_the_end_of_the_block():
    one = client()
    with pytest.raises(LockLost) as end:
        async with one.lock("db", timeout=30):
            await force(one)
    assert end.value.reason is LossReason.NOT_FOUND


@on_virtual_time
async def test_failed_release_is_only_logged_by_a_block_but_raised_by_release(
    caplog: pytest.LogCaptureFixture,
):
    one = client(deadline_s=2.0)
    async with one.lock("db", timeout=30):
        one.io.fate = lambda _call: Fate.NOT_SENT
    assert "could not be released" in caplog.text

    one.io.fate = lambda _call: Fate.SERVED
    held = await one.lock("db", timeout=30).acquire()
    one.io.fate = lambda _call: Fate.NOT_SENT
    with pytest.raises(Unavailable):
        await held.release()
    assert tasks() == set()


@on_virtual_time
async def test_acquiring_a_held_lock_fails_in_the_holding_task_and_in_other_tasks():
    one = client()
    async with one.lock("db", timeout=30):
        with pytest.raises(AlreadyHeld):
            await one.lock("db", timeout=30).acquire()
        with pytest.raises(LockHeld) as refused:
            await asyncio.ensure_future(one.lock("db", timeout=30).acquire())
        assert refused.value.holder is not None
    await (await one.lock("db", timeout=30).acquire()).release()


@on_virtual_time
async def test_one_of_two_deadlocked_tasks_gets_a_deadlock_error():
    one = client()
    ready = asyncio.Barrier(2)

    async def job(first: str, second: str) -> str:
        async with one.lock(first, timeout=30):
            await ready.wait()
            try:
                async with one.lock(second, timeout=30, wait=20):
                    return "both"
            except Deadlock as error:
                return f"circle of {len(error.cycle)}"

    ends = await asyncio.gather(job("a", "b"), job("b", "a"))
    assert sorted(ends) == ["both", "circle of 2"]


@on_virtual_time
async def test_limited_wait_times_out_and_unlimited_wait_gets_the_lock():
    one = client()
    async with one.lock("db", timeout=30):

        async def waits(wait: float | None) -> float:
            async with one.lock("db", timeout=30, wait=wait) as held:
                return held.remaining()

        with pytest.raises(WaitTimeout):
            await asyncio.ensure_future(waits(5))
        endless = asyncio.ensure_future(waits(None))
        await asyncio.sleep(1_000)
    assert await endless == pytest.approx(30, abs=0.5)


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({}, "timeout"),
        ({"timeout": 0}, "timeout"),
        ({"timeout": float("nan")}, "timeout"),
        ({"timeout": 1, "wait": -1}, "wait"),
        ({"timeout": 1, "wait": float("inf")}, "wait"),
        ({"timeout": 1, "mode": "both"}, "mode"),
        ({"timeout": 1, "max_lifetime": -3}, "max_lifetime"),
    ],
)
@on_virtual_time
async def test_invalid_option_is_refused_with_its_name(options: dict[str, Any], field: str):
    with pytest.raises(ValueError, match=f"^{field}:"):
        client().lock("db", **options)


@on_virtual_time
async def test_unknown_option_is_a_type_error():
    with pytest.raises(TypeError, match="unknown options of a lock: ttl"):
        client().lock("db", ttl=3)  # type: ignore[call-arg]


# Callbacks


@on_virtual_time
async def test_failing_on_extended_stops_neither_extensions_nor_on_lost(
    caplog: pytest.LogCaptureFixture,
):
    one = client()
    losses: list[LockLost] = []

    def fails(_held: object) -> None:
        raise ZeroDivisionError("of the program")

    with pytest.raises(LockLost):
        async with one.lock("db", timeout=30, on_extended=fails, on_lost=losses.append) as held:
            await asyncio.sleep(100)
            held.check()
            await held.extend()
            await force(one)
            await asyncio.sleep(15)

    assert [lost.reason for lost in losses] == [LossReason.NOT_FOUND]
    assert "on_extended failed for db" in caplog.text
    assert "of the program" in caplog.text
    assert tasks() == set()


@pytest.mark.parametrize("is_plain", [True, False])
@on_virtual_time
async def test_a_callback_may_release_the_lock_that_was_extended(is_plain: bool):
    one = client()
    releasing: list[asyncio.Task[None]] = []

    async def release(held: Any) -> None:
        await held.release()

    def begin(held: Any) -> None:
        releasing.append(asyncio.ensure_future(held.release()))

    held = await one.lock("db", timeout=30, on_extended=begin if is_plain else release).acquire()
    await asyncio.sleep(11)

    assert holders(one) == []
    assert held.lost is None
    assert tasks() == set()
    await asyncio.gather(*releasing)


@on_virtual_time
async def test_explicit_extension_calls_on_extended_which_may_release_the_lock():
    one = client()
    extended: list[object] = []

    async def release(held: Any) -> None:
        extended.append(held)
        await held.release()

    held = await one.lock("db", timeout=30, on_extended=release).acquire()
    await held.extend()

    assert extended == [held]
    assert holders(one) == []
    assert tasks() == set()


@on_virtual_time
async def test_status_call_that_finds_the_lock_lost_calls_on_lost_at_once():
    one = client()
    losses: list[LockLost] = []
    async with one.session(ttl=300) as session:
        alone = await one.lock("db", timeout=300, on_lost=losses.append).acquire()
        within = await session.lock("within", on_lost=losses.append).acquire()
        for held in (alone, within):
            await force(one, held.resource)
            with pytest.raises(LockLost) as lost:
                await held.status()
            await asyncio.sleep(0.1)
            assert losses.pop() is lost.value is held.lost
            assert lost.value.reason is LossReason.NOT_FOUND
    await asyncio.sleep(300)
    assert losses == []
    assert tasks() == set()


@on_virtual_time
async def test_explicit_extension_that_finds_the_lock_lost_calls_on_lost_at_once():
    one = client()
    losses: list[LockLost] = []
    held = await one.lock("db", timeout=300, on_lost=losses.append).acquire()
    await force(one)
    with pytest.raises(LockLost) as lost:
        await held.extend()
    await asyncio.sleep(0.1)

    assert losses == [lost.value]
    assert tasks() == set()
