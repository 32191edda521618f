"""Which starts far from their due times are the pattern of a scheduler."""

import pytest

from gorilla.service.jobs.calendar import get_calendar
from gorilla.service.jobs.off_schedule import OffSchedule, find_off_schedule_pattern
from tests.support.api.jobs import wall_ms

MIDNIGHT_MS = wall_ms("2027-03-26 00:00")  # Berlin's clocks change two days later


def find(hours: list[float], now_h: float, zone: str = "UTC") -> OffSchedule | None:
    starts_ms = [MIDNIGHT_MS + int(hour * 3_600_000) for hour in hours]
    calendar = get_calendar("0 3 * * *", zone)
    return find_off_schedule_pattern(calendar, starts_ms, MIDNIGHT_MS + int(now_h * 3_600_000))


def test_four_starts_are_a_pattern_only_if_they_are_evenly_spaced():
    assert find([6, 9, 12, 15], 16)
    assert not find([6, 7, 12, 20], 21)


def test_starts_that_are_even_only_if_each_gap_is_halved_are_no_pattern():
    assert not find([6, 30.5, 57.4, 82], 83)


def test_a_scheduler_that_ignores_summer_time_is_a_pattern_across_the_change():
    assert find([12, 36, 60], 61, "Europe/Berlin")


def test_a_stray_start_does_not_revive_a_pattern_that_has_ended():
    assert not find([12, 36, 60, 200], 201)


def test_starts_that_a_wrong_clock_has_dated_in_the_future_are_no_pattern():
    assert not find([12, 36, 60], 40)


def test_the_pattern_of_a_daily_job_outlasts_the_hours_without_a_start():
    assert find([6, 9, 12, 15], 36)


@pytest.mark.parametrize("late_h", [0.25, 2.1], ids=["too little", "no multiple of 15 minutes"])
def test_a_delay_that_no_time_zone_explains_is_not_blamed_on_the_zone(late_h):
    found = find([24 * day + 3 + late_h for day in range(3)], 54)

    assert found
    assert found.cause.endswith("or is a clock wrong?")
