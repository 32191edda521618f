"""The clock that excludes pauses of its own process."""

from hypothesis import given, strategies as st

from gorilla.consensus.raft.clock import (
    ITERATION_INTERVAL_S_MAX,
    PAUSE_THRESHOLD_S,
    PauseExcludingClock,
)


class ManualClock:
    def __init__(self):
        self.at = 1_000.0

    def __call__(self):
        return self.at


def test_running_clock_matches_real_time_when_read_often():
    real_clock = ManualClock()
    clock = PauseExcludingClock(real_clock)
    for _ in range(100):
        real_clock.at += 2 * ITERATION_INTERVAL_S_MAX
        assert clock() == real_clock.at
    assert clock.missed == 0


def test_running_clock_counts_only_a_bounded_part_of_a_pause():
    real_clock = ManualClock()
    clock = PauseExcludingClock(real_clock)
    real_clock.at += 10
    assert clock() == 1_000 + PAUSE_THRESHOLD_S
    real_clock.at += 0.1
    assert clock() == 1_000.1 + PAUSE_THRESHOLD_S


def test_running_clock_counts_most_of_the_time_of_a_slow_process():
    real_clock = ManualClock()
    clock = PauseExcludingClock(real_clock)
    for _ in range(10):
        real_clock.at += PAUSE_THRESHOLD_S + 0.05
        clock()
    assert clock() - 1_000 > 10 * PAUSE_THRESHOLD_S - 1e-6


@given(st.lists(st.floats(0, 100), max_size=20))
def test_running_clock_is_monotonic_and_never_ahead_of_real_time(steps):
    real_clock = ManualClock()
    clock = PauseExcludingClock(real_clock)
    before = clock()
    for step in steps:
        real_clock.at += step
        shown = clock()
        assert before <= shown + 1e-9
        assert shown - before <= min(step, PAUSE_THRESHOLD_S) + 1e-9
        assert abs(shown + clock.missed - real_clock.at) < 1e-6
        before = shown
