"""Under any fault, a command dies before a rival gets its lock: real nodes, real processes.

``make test-run-safety ROUNDS=100`` runs many rounds. Each injects a fault into three commands; a
failure prints the seed, which repeats the faults and their timing (not the machine's scheduling).
"""

import os
import random

import pytest

from tests.support.seeds import SEED
from tests.support.selection import sized
from tests.support.stress.run_faults import FAULTS
from tests.support.stress.run_safety import running_safety, table

pytestmark = pytest.mark.e2e

ROUNDS = int(os.environ.get("GORILLA_TEST_ROUNDS", sized(2, 4)))
LEASE_S = 3.0
ROUND_S_MAX = 120
ROUNDS_TO_FIND = 5
"""Several rounds are needed: on a busy machine, the rival may be even later than a late guard."""


@pytest.mark.timeout(120 + ROUNDS * ROUND_S_MAX)
def test_command_dies_before_a_rival_gets_its_lock_under_any_fault(tmp_path):
    rng = random.Random(SEED)
    faults = list(FAULTS)
    measured = []
    try:
        with running_safety(tmp_path, rng, LEASE_S) as safety:
            for number in range(ROUNDS):
                if number % len(faults) == 0 and len(faults) < ROUNDS:
                    rng.shuffle(faults)
                measured += safety.round(faults[number % len(faults)])
                print(f"\nround {number + 1} of {ROUNDS}: {measured[-1].fault}", flush=True)
    finally:
        print(f"\nseed {SEED}\n{table(measured)}")

    assert too_late(measured) == [], f"a command outlived its lock; seed {SEED}"


@pytest.mark.long  # repeats rounds of the test above, to test the checker
def test_safety_test_detects_a_guard_that_kills_too_late(tmp_path):
    program = "tests.support.stress.late_run"
    with running_safety(tmp_path, random.Random(SEED), LEASE_S, program) as safety:
        rounds = (safety.round("wrapper stopped") for _ in range(ROUNDS_TO_FIND))
        found = next((found for measured in rounds if (found := too_late(measured))), [])

    assert {one.kind for one in found} & {"stubborn", "tree"}


def too_late(measured):
    return [one for one in measured if min(one.after_beat_s, one.after_end_s) <= 0]
