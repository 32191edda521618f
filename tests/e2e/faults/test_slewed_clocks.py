"""Clocks of real processes are slewed, by as much as Linux can: a lock has one holder at a time.

The test's own reference clock is never slewed.
"""

import os
import random
import subprocess
import sys
import time

import pytest

from gorilla.client import Client
from tests.support.machine.slewing import SLEWED_PPM
from tests.support.stress.run_safety import running_safety
from tests.support.tree import ROOT

pytestmark = pytest.mark.e2e

LEASE_S = 8.0
HOLDER = """
import sys, time
from gorilla.client import Client, LockLost
with Client(sys.argv[1]) as client:
    held = client.lock("report", timeout=float(sys.argv[2]), extend=False).acquire()
    print("has it", flush=True)
    try:
        while True:
            held.check()
            passed_s = time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
            time.sleep(0.001)
    except LockLost:
        print(passed_s, flush=True)
"""


@pytest.fixture
def safety(tmp_path):
    with running_safety(tmp_path, random.Random(1), LEASE_S) as safety:
        yield safety


@pytest.mark.parametrize("holder_ppm", [-SLEWED_PPM, 0, SLEWED_PPM])
@pytest.mark.in_turn("holder_ppm")
def test_lock_is_not_granted_again_while_its_holder_still_considers_the_lease_valid(
    holder_ppm, safety
):
    clocks = safety.stage.clocks
    clocks.slew(SLEWED_PPM, holder_ppm)
    holder = subprocess.Popen(
        [sys.executable, "-c", HOLDER, safety.urls[0], str(LEASE_S)],
        env=os.environ | clocks.victims.environment | {"PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        text=True,
    )
    with holder, Client(*safety.urls) as client:
        assert holder.stdout.readline() == "has it\n"
        client.lock("report", timeout=5, wait=60).acquire().release()
        granted_s = time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
        passed_s = float(holder.stdout.readline())

    print(f"granted {granted_s - passed_s:.3f} s after the last check that passed")
    assert passed_s < granted_s


@pytest.mark.long  # repeats a round of test_run_safety.py with slewed clocks
def test_partitioned_command_exits_before_its_lock_is_granted_again(safety):
    safety.stage.rng = AlwaysFast()

    measured = safety.round("clocks slewed, wrapper cut off")

    assert {one.end for one in measured} == {"expired"}
    # Of the margin, half a second, something is left however long the lease is.
    assert min(min(one.after_beat_s, one.after_end_s) for one in measured) > 0.2


class AlwaysFast(random.Random):
    """A ``Random`` that always makes the nodes' clocks fast and the wrapper's slow."""

    def choice(self, among):
        return among[0]
