"""The rule by which ``make bench-peers`` considers a service warmed up."""

import pytest

from benchmarks.peers.warm_up import is_steady, warm_up


@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        pytest.param([100] * 5, False, id="flat for less than a minute"),
        pytest.param([100] * 6, True, id="flat"),
        pytest.param([90, 110, 100, 112, 92, 102], True, id="noisy"),
        pytest.param([100, 103, 106, 109, 112, 115], False, id="rises slowly"),
        pytest.param([100, 200, 200, 200, 200, 200], False, id="a plateau after a rise"),
        pytest.param([100, 95, 90, 85, 80, 75], False, id="falls"),
        pytest.param([0] * 6, False, id="does nothing"),
    ],
)
def test_a_rate_is_steady_when_its_latest_windows_match_the_preceding_windows(rates, expected):
    assert is_steady(rates) is expected


def test_warm_up_continues_until_every_workload_has_a_steady_rate():
    contended = iter([100, 200, 200, 200, *[300] * 20])

    found = warm_up(lambda: (1_000, next(contended)), windows_max=18)

    assert (found.is_steady, found.windows) == (True, 10)


def test_a_rate_that_keeps_rising_is_reported_as_unsteady_after_the_last_window():
    rates = iter(range(100, 10_000, 100))

    found = warm_up(lambda: (next(rates),), windows_max=8)

    assert (found.is_steady, found.windows) == (False, 8)
