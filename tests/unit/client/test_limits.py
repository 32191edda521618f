"""The order of calls that queue in a client, and the effect of queueing on their timeouts."""

import random
import resource

import pytest

from gorilla.client import ClientSettings
from gorilla.client.calls import Call, locks
from gorilla.client.calls.call import decode_empty
from gorilla.client.core.limits import (
    WAITING_REQUESTS_MAX,
    ConcurrencyLimit,
    ConcurrencyLimits,
    Permit,
)
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import EndpointSelector, send_with_retries
from tests.support.client.scripted import ScriptedIo, ok

NEVER_S = float("inf")


class QueueingIo(ScriptedIo):
    """A scripted ``Io`` that calls ``meanwhile`` while a call is queued."""

    def __init__(self) -> None:
        super().__init__([ok()])
        self.meanwhile = lambda: None

    def wakeup(self):
        return self

    def set(self) -> None:
        pass

    async def wait(self, _timeout_s: float) -> None:
        self.meanwhile()


def try_queued_acquire(limit: ConcurrencyLimit, permit: Permit, *, first: bool = False) -> bool:
    return run_now(limit.acquire(permit, 0.0, first=first))


def test_permits_are_granted_in_fifo_order_with_retries_first():
    limit = ConcurrencyLimit(QueueingIo(), 1)
    present, early, gone, late, repeated = (Permit(NEVER_S) for _ in range(5))
    assert limit.try_acquire(present)
    assert not any(try_queued_acquire(limit, permit) for permit in (early, gone, late))
    assert not try_queued_acquire(limit, repeated, first=True)
    limit.release(gone)

    for following in (repeated, early, late):
        limit.release(present)
        assert not limit.try_acquire(Permit(NEVER_S))
        assert try_queued_acquire(limit, following)
        present = following

    limit.release(present)
    assert (limit.granted, limit.queued) == (0, 0)


def test_leaked_permit_expires_at_its_deadline():
    io = QueueingIo()
    limit, waiting = ConcurrencyLimit(io, 1), Permit(NEVER_S)
    assert limit.try_acquire(Permit(io.now_s() + 15))
    assert not try_queued_acquire(limit, waiting)

    io.pass_time(16)

    assert try_queued_acquire(limit, waiting)


def test_queueing_time_counts_towards_neither_the_lease_nor_the_attempt_timeout():
    io = QueueingIo()
    limit, before = ConcurrencyLimit(io, 1), Permit(NEVER_S)
    limit.try_acquire(before)
    io.meanwhile = lambda: (io.pass_time(8), limit.release(before))
    endpoints, began_s = EndpointSelector(ClientSettings().endpoints, random.Random(1)), io.now_s()

    answered = run_now(
        send_with_retries(io, endpoints, locks.release("a", "t"), 15.0, 6.0, limit=limit)
    )

    [attempt] = io.attempts
    assert answered.sent_s == attempt.at_s == began_s + 8
    assert (attempt.timeout_s, limit.granted) == (6.0, 0)


def test_reserved_wait_permit_is_usable_once_and_only_by_its_waiter_until_it_expires():
    io = QueueingIo()
    limits = ConcurrencyLimits(io)
    for waiter in ("back", "gone"):
        limits.keep_place(waiter, 5)

    assert not limits.take_place("other", Permit(NEVER_S))
    assert limits.take_place("back", Permit(NEVER_S))
    assert not limits.take_place("back", Permit(NEVER_S))
    assert limits.waits.granted == 2
    io.pass_time(6)
    assert not limits.take_place("gone", Permit(NEVER_S))
    assert limits.waits.granted == 1


def test_a_batch_queues_with_extensions_and_never_behind_acquires():
    limits = ConcurrencyLimits(QueueingIo())
    batch = limits.for_call(Call(method="POST", path="/api/v1/batch", decode=decode_empty))

    assert batch is limits.for_call(locks.extend("a", "t", 3))
    assert batch is not limits.for_call(
        Call(method="POST", path="/api/v1/locks/a", decode=decode_empty)
    )


@pytest.mark.parametrize(
    ("files", "waits"),
    [(1_024, 512), (10**6, WAITING_REQUESTS_MAX), (resource.RLIM_INFINITY, WAITING_REQUESTS_MAX)],
)
def test_waits_use_at_most_half_of_the_file_descriptor_limit(monkeypatch, files, waits):
    monkeypatch.setattr(resource, "getrlimit", lambda _which: (files, files))

    assert ConcurrencyLimits(QueueingIo()).waits.size == waits
