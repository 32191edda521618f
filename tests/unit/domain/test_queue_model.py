"""The whole lock table against a naive reference model, and a replica that keeps restarting.

Each run is one seed, which a failure names. Set ``GORILLA_TEST_EXAMPLES=5000`` to try more examples
than a normal run does.

This test found 38 of 39 bugs planted in a copy of the table: in wake-ups, turns, places taken over,
modes and bounds, groups, sessions, keys, policies, time and snapshots. ``test_keys`` covers the
case that it generates too rarely: a wait whose key another request has reused.
"""

import os
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.domain.builders import entry
from tests.support.domain.queue_commands import Draw, FleetDraw
from tests.support.domain.queue_replicas import Replicas
from tests.support.selection import sized

EXAMPLES = int(os.environ.get("GORILLA_TEST_EXAMPLES", sized(25, 200)))
ENTRIES = 50


def played(seed: int, kind: type[Draw] = Draw, *, is_newest: bool = False) -> Counter[str]:
    replicas = Replicas()
    if is_newest:
        replicas.apply(replace(entry(0), raises_to=FEATURE_LEVEL))
    draw = kind(seed, replicas.model)
    restarts = random.Random(seed)
    for _ in range(ENTRIES):
        if restarts.random() < 1 / 6:
            replicas.restart()
        replicas.apply(draw.entry())
    return replicas.seen


SEEN = {
    **dict.fromkeys(["Granted", "Queued", "GrantedAll"], 1_000),
    **dict.fromkeys(["LimitReached", "HoldMismatch", "KeyConflict", "Released", "Held"], 300),
    **dict.fromkeys(["ReleasedAll", "TtlTooShort", "Renewed", "PolicyRefused"], 100),
    **dict.fromkeys(["ForceReleased", "ReleaseRequested", "Deadlock", "ReservedForWaiter"], 30),
    **dict.fromkeys(["RenewedAll", "SessionEnded", "CoolingDown"], 8),
    **dict.fromkeys(["Replayed Granted", "Replayed GrantedAll"], 40),
    **dict.fromkeys(["Replayed TimedOut", "Replayed PolicyRefused"], 8),
    **dict.fromkeys(["left: turn", "left: replaced", "left: timeout"], 200),
    **dict.fromkeys(["left: unclaimed", "left: hung_up", "left: session_ended"], 20),
    **dict.fromkeys(["left: node_lost"], 15),
    **dict.fromkeys(["left: refused"], 4),
    **dict.fromkeys(["GapLifted", "asked: ForceReleaseOne"], 8),
    **dict.fromkeys(["asked: ReleaseAfterFailure"], 100),
    **dict.fromkeys(["asked: SetPolicyV3"], 30),
}
"""The minimum count of each case in 200 runs for the test to be meaningful."""

SEEN_AT_NEWEST_VERSION = {"asked: RenewAndLeaveGroup": 150}


@pytest.mark.parametrize("is_newest", [False, True], ids=["first versions", "newest version"])
def test_the_lock_table_matches_the_reference_model(is_newest):
    seen: Counter[str] = Counter()
    for seed in range(EXAMPLES):
        try:
            seen.update(played(seed, is_newest=is_newest))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise

    wanted = SEEN_AT_NEWEST_VERSION if is_newest else SEEN
    thin = {what: seen[what] for what in wanted if seen[what] < wanted[what] * EXAMPLES / 200}
    assert thin == {}, seen


def test_the_lock_table_matches_the_reference_model_while_policies_change_limits():
    seen: Counter[str] = Counter()
    for seed in range(EXAMPLES):
        try:
            seen.update(played(seed, FleetDraw))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise

    expected = ["GrantedAll", "Deadlock", "HoldMismatch", "SessionEnded", "left: refused"]
    assert [what for what in expected if not seen[what]] == [], seen
