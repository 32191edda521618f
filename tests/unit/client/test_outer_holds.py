"""Which holds of an enclosing ``gorilla run`` block a wait, and which do not."""

import pickle

import pytest
from msgspec.structs import replace

from gorilla.client.outer_holds import (
    OUTER_HOLDS_MAX,
    OUTER_HOLDS_VARIABLE,
    HeldOutside,
    OuterHold,
    encode_outer_holds,
    outer_holds,
    refuse_if_blocked_by_outer_hold,
)
from gorilla.wire.bodies import HeldLockBody, LockStateBody
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED

OUTER = OuterHold(resource="a", owner="me", fencing_token=7, granted_at="2025-05-04T10:11:12")


def state(*tokens: int, mode: str = EXCLUSIVE, limit: int = 1) -> LockStateBody:
    holders = tuple(
        HeldLockBody(
            id=token, owner="me", resource="a", timeout=5, metadata=None, fencing_token=token,
            created_at=OUTER.granted_at, updated_at=OUTER.granted_at, expire_at=OUTER.granted_at,
        )
        for token in tokens
    )  # fmt: skip
    return LockStateBody(
        resource="a", held=bool(holders), mode=mode, limit=limit, holders=holders, waiters=(),
        fencing_token=None,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("found", "mode"),
    [
        (state(7), EXCLUSIVE),
        (state(7), SHARED),
        (state(7, mode=SHARED), EXCLUSIVE),
        (state(7, 8, mode=SHARED), EXCLUSIVE),
    ],
)
def test_wait_that_an_outer_hold_blocks_is_refused(found, mode):
    with pytest.raises(HeldOutside) as caught:
        refuse_if_blocked_by_outer_hold([OUTER], found, mode)

    assert caught.value.hold == OUTER
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)


@pytest.mark.parametrize(
    ("found", "mode"),
    [
        (state(), EXCLUSIVE),
        (state(8), EXCLUSIVE),
        (state(7, 8, limit=2), EXCLUSIVE),
        (state(7, mode=SHARED), SHARED),
    ],
)
def test_wait_is_allowed_if_no_outer_hold_blocks_it(found, mode):
    refuse_if_blocked_by_outer_hold([OUTER], found, mode)


def test_wait_is_refused_if_outer_holds_fill_the_semaphore():
    second = replace(OUTER, fencing_token=8)

    with pytest.raises(HeldOutside):
        refuse_if_blocked_by_outer_hold([OUTER, second], state(7, 8, limit=2), EXCLUSIVE)


def test_outer_hold_with_the_same_fencing_token_in_another_cluster_is_ignored():
    refuse_if_blocked_by_outer_hold(
        [replace(OUTER, granted_at="2025-05-04T10:11:13")], state(7), EXCLUSIVE
    )


def test_list_of_enclosing_runs_locks_is_capped_and_keeps_the_innermost():
    environment: dict[str, str] = {}
    for number in range(OUTER_HOLDS_MAX + 5):
        inner = replace(OUTER, fencing_token=number)
        environment[OUTER_HOLDS_VARIABLE] = encode_outer_holds(outer_holds(environment), inner)

    found = outer_holds(environment)

    assert len(found) == OUTER_HOLDS_MAX
    assert found[-1] == inner


@pytest.mark.parametrize("text", ["", "nonsense", '{"a": 1}', '[{"resource": "a"}]'])
def test_malformed_outer_holds_variable_is_ignored(text):
    assert outer_holds({OUTER_HOLDS_VARIABLE: text}) == ()
