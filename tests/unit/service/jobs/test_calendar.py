"""The due times of a schedule are the times at which cron starts the job."""

import random
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from gorilla.service.jobs.calendar import (
    CronSchedule,
    ScheduleError,
    canonical_expression,
)
from gorilla.service.jobs.starts import EARLY_START_MS_MAX, ScheduledJobStart
from gorilla.wire.times import datetime_to_ms
from tests.support.api.jobs import wall_ms
from tests.support.cron import Line, starts
from tests.support.selection import sized

LINES = [
    Line("30 2 * * *", lambda t: (t.hour, t.minute) == (2, 30)),
    Line("0,30 1-3 * * *", lambda t: 1 <= t.hour <= 3 and t.minute in {0, 30}),
    Line("0 0 * * *", lambda t: (t.hour, t.minute) == (0, 0)),
    Line("30 23 * * *", lambda t: (t.hour, t.minute) == (23, 30)),
    Line("*/30 * * * *", lambda t: t.minute in {0, 30}),
    Line("0 */2 * * *", lambda t: t.hour % 2 == 0 and t.minute == 0),
    Line("*/30 23,0-2 * * *", lambda t: t.hour in {23, 0, 1, 2} and t.minute in {0, 30}),
]
# The clocks change at 01:00 UTC, at 02:00, at midnight, and before midnight.
ZONES = ["Europe/Berlin", "America/New_York", "America/Santiago", "America/Havana", "America/Nuuk"]


def changes_of(zone: str) -> list[datetime]:
    days = [datetime(2025, 1, 1, tzinfo=UTC) + timedelta(days=n) for n in range(365)]
    offsets = [day.astimezone(ZoneInfo(zone)).utcoffset() for day in days]
    return [day for day, (one, then) in zip(days, pairwise(offsets), strict=False) if one != then]


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize("line", LINES, ids=lambda line: line.expression)
def test_due_times_match_cron_across_both_daylight_saving_changes(line, zone):
    calendar, changes = CronSchedule(line.expression, zone), changes_of(zone)
    assert len(changes) == 2

    for day in changes:
        around = starts(line, zone, day - timedelta(days=1), day + timedelta(days=3))
        times = [datetime_to_ms(moment) for moment, _ in around]
        assert len({calendar.label(due_ms) for due_ms in times}) == len(times)
        for due_ms, next_ms in pairwise(times):
            for now_ms in (*range(due_ms, next_ms, sized(50, 10) * 60_000), next_ms - 1):
                assert (calendar.at_or_before(now_ms), calendar.after(now_ms)) == (due_ms, next_ms)


@pytest.mark.parametrize("expression", ["0 */2 * * *", "* 3 * * *", "*/30 23,0-2 * * *"])
def test_due_times_are_found_across_a_clock_change_that_is_not_on_the_hour(expression):
    calendar = CronSchedule(expression, "Pacific/Chatham")
    change_ms = wall_ms("2025-04-05 14:00")

    for now_ms in range(change_ms - 7_200_000, change_ms + 7_200_000, 600_000):
        due_ms = calendar.at_or_before(now_ms)
        assert due_ms <= now_ms < calendar.after(now_ms) == calendar.after(due_ms)


def test_a_schedule_that_always_falls_in_the_skipped_daylight_saving_hour_is_refused():
    with pytest.raises(ScheduleError, match="no due time"):
        ScheduledJobStart("* 2 25-31 3 */7", "Europe/Berlin").resolve(wall_ms("2027-06-01 00:00"))


@pytest.mark.parametrize(
    ("expression", "started", "due"),
    [
        ("0 22 * * *", "03-02 21:59:29", "03-01 22:00"),
        ("0 22 * * *", "03-02 21:59:30", "03-02 22:00"),
        ("* * * * *", "03-02 12:00:53", "03-02 12:00"),
        ("* * * * *", "03-02 12:00:54", "03-02 12:01"),
        ("0 6 * * mon-fri", "03-07 12:00", "03-05 06:00"),
        ("@monthly", "03-03 08:00", "03-01 00:00"),
        ("0 3 */2 * *", "01-01 03:00", "01-01 03:00"),
        ("0 0 13 * fri", "03-13 12:00", "03-13 00:00"),
        ("*/10 * * * * *", "03-02 12:00:18", "03-02 12:00:10"),
    ],
)
def test_job_start_maps_to_the_latest_due_time_or_to_an_imminent_one(expression, started, due):
    _, found = ScheduledJobStart(expression).resolve(wall_ms(f"2027-{started}"))

    assert found.wall_ms == wall_ms(f"2027-{due}")


@pytest.mark.parametrize(
    ("expression", "in_berlin", "in_utc"),
    [
        ("0 22 * * *", "2027-03-01 22:00+01:00", "2027-03-01 22:00"),
        ("30 2 * * *", "2027-03-28 03:00+02:00", "2027-03-28 02:30"),
        ("*/15 * * * *", "2027-03-01 13:15+01:00", "2027-03-01 12:15"),
    ],
)
def test_the_same_cron_line_in_different_time_zones_resolves_to_the_same_run(
    expression, in_berlin, in_utc
):
    berlin, _ = ScheduledJobStart(expression, "Europe/Berlin").resolve(wall_ms(in_berlin))
    utc, _ = ScheduledJobStart(expression).resolve(wall_ms(in_utc))

    assert berlin == utc


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        (" 00  03 * * * ", "0 3 * * *"),
        ("@Weekly", "0 0 * * 0"),
        ("0 0 * * 7", "0 0 * * 0"),
        ("0 0 1 Jan,JUL Mon-Fri", "0 0 1 1,7 1-5"),
        ("0 0 * * sat-sun", "0 0 * * 6-7"),
        ("0 0 * * sun-tue", "0 0 * * 0-2"),
        ("10 20 l * *", "10 20 L * *"),
    ],
)
def test_equivalent_cron_expressions_have_one_canonical_form(written, expected):
    assert canonical_expression(written) == expected


def test_any_expression_is_refused_or_has_due_times_and_a_description():
    chance, accepted = random.Random(1), 0
    terms = ["*"] * 12 + ["0", "1", "2", "5", "31", "1-5", "*/7", "1/2", "1,2", "L", "LW", "5L"]
    terms += [
        "1#2",
        "L/2",
        "1#2/2",
        "5L/2",
        "1,L",
        "feb",
        "sun",
        "-",
        "",
        "?",
        "٣",
        "1-1/3",
        "[",
        "ß",
    ]
    now_ms = wall_ms("2027-03-01 12:00")

    for _ in range(sized(600, 20_000)):
        expression = " ".join(chance.choices(terms, k=chance.choice([5, 5, 6])))
        try:
            _, due = ScheduledJobStart(expression, "Europe/Berlin").resolve(now_ms)
        except ScheduleError:
            continue
        accepted += 1
        calendar = CronSchedule(due.expression, due.zone)
        assert calendar.expression == due.expression, expression
        assert due.previous_wall_ms < due.wall_ms <= now_ms + EARLY_START_MS_MAX
        assert now_ms < calendar.after(due.wall_ms)
        assert calendar.description

    assert accepted > 30
