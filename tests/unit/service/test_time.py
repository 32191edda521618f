"""The machine's clocks, and cluster time."""

from gorilla.service.time import ClusterClock, SystemClock
from tests.support.service.replicas import HandClock


def test_a_cluster_clock_advances_from_its_start_value_and_never_goes_backwards():
    hand = HandClock()
    clock = ClusterClock(hand)
    clock.start(7_000)
    shown = []
    for step_s in (0.0, 1.5, -1.0, 0.25, 3.0):
        hand.seconds += step_s
        shown.append(clock.now_ms())

    assert shown == [7_000, 8_500, 8_500, 8_500, 10_750]


def test_a_restarted_cluster_clock_counts_from_its_new_start_value():
    hand = HandClock()
    clock = ClusterClock(hand)
    clock.start(50_000)
    hand.seconds += 100

    clock.stop()
    is_running = clock.is_running
    clock.start(60_000)

    assert not is_running
    assert clock.now_ms() == 60_000


def test_system_clock_gives_monotonic_seconds_and_wall_clock_milliseconds():
    clock = SystemClock()

    first, second = clock.monotonic(), clock.monotonic()

    assert 0 <= second - first < 60
    assert 1_600_000_000_000 < clock.wall_ms() < 10_000_000_000_000
