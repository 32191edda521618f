"""Workers share devices: no device is used twice at once or idles, and no worker starves."""

import pytest

from gorilla.domain.rules import acquire
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.state.working_state import WorkingState
from tests.support.selection import long, sized
from tests.support.sim.patching import both, replaced
from tests.support.virtual.devices import DeviceCluster

ROUNDS = sized(1, 3)


@pytest.mark.parametrize("seed", [1, *map(long, range(2, 11))])
@pytest.mark.parametrize("has_faults", [False, True])
def test_50_workers_share_8_devices_without_violating_an_invariant(seed, has_faults):
    with DeviceCluster(seed, workers=50, devices=8) as shop:
        objections = shop.run(ROUNDS, has_faults=has_faults)

    assert objections == {}
    assert shop.endings.total() == 50 * ROUNDS
    assert len(shop.endings) == 4


def turn_reserves_every_lock():
    def claim(state, command):
        with replaced(Waiter, competes_for=competes_for):
            return original(state, command)

    original, competes_for = acquire.claim_turn, Waiter.competes_for
    return both(replaced(Waiter, competes_for=lambda *_: True), replaced(acquire, claim_turn=claim))


def first_lock_granted_whichever_is_free():
    return replaced(WorkingState, _is_grantable_at=lambda *_: True)


def place_lost_between_requests():
    return replaced(acquire, _is_same_wait=lambda *_: False)


def own_lock_not_recognised():
    def renew_own(state, asked):
        return None if asked.is_any else original(state, asked)

    original = acquire._regrant_own_leases
    return replaced(
        acquire,
        _eligible_any_of_locks=lambda _state, asked: asked.locks,
        _regrant_own_leases=renew_own,
    )


def no_delay_after(is_forgotten):
    def delay_after(state, lease):
        is_expired = state.lease_end_ms(lease) <= state.now_ms
        if not is_forgotten(is_expired, bool(lease.session)):
            original(state, lease)

    original = WorkingState._begin_lock_delay
    return replaced(WorkingState, _begin_lock_delay=delay_after)


def no_delay_after_expiry():
    return no_delay_after(lambda is_expired, in_session: is_expired and not in_session)


def no_delay_after_a_session():
    return no_delay_after(lambda _is_expired, in_session: in_session)


def no_delay_after_force():
    return no_delay_after(lambda is_expired, _in_session: not is_expired)


def delay_after_a_release():
    def record_lease_end(state, lease, **more):
        original(state, lease, **more)
        state._begin_lock_delay(lease)

    original = WorkingState.record_lease_end
    return replaced(WorkingState, record_lease_end=record_lease_end)


@pytest.mark.parametrize(
    ("planted", "checker"),
    [
        (first_lock_granted_whichever_is_free, "twice"),
        long(turn_reserves_every_lock, "idle"),
        long(place_lost_between_requests, "order"),
        long(own_lock_not_recognised, "answers"),
        (no_delay_after_expiry, "twice"),
        long(no_delay_after_a_session, "twice"),
        long(no_delay_after_force, "twice"),
        long(delay_after_a_release, "idle"),
    ],
)
def test_a_planted_bug_is_detected_by_the_expected_checker(planted, checker):
    def objections(seed):
        with planted(), DeviceCluster(seed, workers=20, devices=4) as shop:
            return shop.run(1, has_faults=False)

    assert any(checker in objections(seed) for seed in range(1, 11))
