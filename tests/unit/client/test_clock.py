"""The lease clock advances by whichever system clock shows more elapsed time."""

import os
import random
import sys
import time

import pytest
from hypothesis import given, strategies as st

from gorilla.client.core import clock
from gorilla.client.core.clock import (
    CLOCK_COMPARISON_INTERVAL_S,
    CLOCK_SLEW_FRACTION_MAX,
    LeaseClock,
    compensate_sleep_s,
    platform_clocks,
)

LINUX = platform_clocks("linux")
RATES = st.sampled_from([0.9, 0.95, 1.0, 1.05, 1.1])
STEPS = st.lists(st.tuples(st.floats(0.0001, 100), RATES, RATES, st.sampled_from([0, 0, 30])))


class Machine:
    """A machine's fake system clocks; each reading takes ``read_takes_s`` seconds."""

    def __init__(self) -> None:
        self.shows = dict.fromkeys(LINUX, 0.0)
        self.shows[LINUX.steady] = 5_000.0
        self.read_takes_s = 0.0

    def read(self, number: int) -> float:
        self.advance(self.read_takes_s)
        return self.shows[number]

    def advance(self, seconds: float, slewed: float = 1.0, steady: float = 1.0) -> None:
        self.shows[LINUX.awake_and_asleep] += seconds * slewed
        self.shows[LINUX.slewed] += seconds * slewed
        self.shows[LINUX.steady] += seconds * steady

    def sleep(self, seconds: float) -> None:
        self.shows[LINUX.awake_and_asleep] += seconds


@given(STEPS, st.lists(st.booleans(), min_size=1))
def test_lease_clock_advances_at_least_as_much_as_either_system_clock(steps, looks):
    machine = Machine()
    leases = LeaseClock(LINUX, machine.read)
    seen = []
    for number, (seconds, slewed, steady, asleep_s) in enumerate(steps):
        machine.advance(seconds, slewed, steady)
        machine.sleep(asleep_s)
        if looks[number % len(looks)]:
            seen.append((leases.now_s(), dict(machine.shows)))

    for at, (first_s, before) in enumerate(seen):
        for last_s, after in seen[at + 1 :]:
            passed = {number: after[number] - before[number] for number in LINUX}
            asleep_s = passed[LINUX.awake_and_asleep] - passed[LINUX.slewed]
            least_s = asleep_s + max(passed[LINUX.slewed], passed[LINUX.steady])
            assert last_s - first_s >= least_s - 2 * CLOCK_COMPARISON_INTERVAL_S


@pytest.mark.parametrize("slewed", [0.9, 1.1])
def test_lease_clock_follows_the_faster_clock_during_slewing(slewed):
    machine = Machine()
    leases = LeaseClock(LINUX, machine.read)
    began_s = leases.now_s()

    for _ in range(300):
        machine.advance(0.1, slewed)
        leases.now_s()

    assert leases.now_s() - began_s == pytest.approx(max(30.0, 30.0 * slewed))


def test_frequent_readings_accumulate_no_error():
    """Other threads run between the system calls of one reading, sometimes for long."""
    rng, machine = random.Random(1), Machine()
    leases = LeaseClock(LINUX, machine.read)
    began_s, before_s = leases.now_s(), machine.shows[LINUX.steady]

    for _ in range(50_000):
        machine.read_takes_s = rng.choice([1e-7, 1e-7, 1e-7, 5e-3])
        leases.now_s()

    passed_s = machine.shows[LINUX.steady] - before_s
    assert leases.now_s() - began_s == pytest.approx(passed_s, abs=0.05)


@given(STEPS, STEPS, STEPS)
def test_deadline_passed_between_processes_is_never_extended_by_clock_conversion(
    before, under_way, after
):
    machine = Machine()
    writer, reader = LeaseClock(LINUX, machine.read), LeaseClock(LINUX, machine.read)
    for seconds, slewed, steady, _ in before:
        machine.advance(seconds, slewed, steady)
        writer.now_s()

    written, left_s = writer.shared(writer.now_s() + 60), 60.0
    passed = []
    for seconds, slewed, steady, asleep_s in under_way:
        machine.advance(seconds, slewed, steady)
        machine.sleep(asleep_s)
        passed.append((seconds * slewed + asleep_s, seconds * steady + asleep_s))
    read_s = reader.own(written) - reader.now_s()

    gone_s = max(sum(one for one, _ in passed), sum(other for _, other in passed))
    assert read_s == pytest.approx(left_s - gone_s, abs=3 * CLOCK_COMPARISON_INTERVAL_S)
    for seconds, slewed, steady, _ in after:
        machine.advance(seconds, slewed, steady)
    assert reader.own(written) <= reader.now_s() + read_s + CLOCK_COMPARISON_INTERVAL_S


def test_sleep_on_a_slow_clock_still_ends_before_the_deadline():
    slowest = 0.9
    for left_s in (0.011, 0.5, 20.0, 86_400.0):
        assert compensate_sleep_s(left_s) / slowest < left_s
    assert compensate_sleep_s(0.005) == 0.005
    assert 1 - slowest < CLOCK_SLEW_FRACTION_MAX


def test_each_platform_uses_a_clock_that_counts_suspend_time_if_it_has_one():
    mac = platform_clocks("darwin")

    assert mac.awake_and_asleep == time.CLOCK_MONOTONIC
    assert mac.steady == time.CLOCK_MONOTONIC_RAW
    assert LINUX.awake_and_asleep == time.CLOCK_BOOTTIME
    assert set(platform_clocks("freebsd14")) == {time.CLOCK_MONOTONIC}


def test_lease_clock_follows_the_system_clock_and_continues_after_a_fork():
    number = platform_clocks(sys.platform).awake_and_asleep
    shown_s, before_s = time.clock_gettime(number), clock.now_s()
    assert before_s >= shown_s
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.write(writing, f"{clock.now_s()}".encode())
        os._exit(0)
    os.waitpid(pid, 0)

    assert before_s < float(os.read(reading, 100)) < clock.now_s() + 0.01
    os.close(reading)
    os.close(writing)
