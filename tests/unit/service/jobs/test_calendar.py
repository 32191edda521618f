"""The due times of a schedule are the times at which cron starts the job."""

import random
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo, available_timezones

import pytest
from cronsim import CronSim

from gorilla.service.jobs.calendar import (
    CLOCK_CHANGE_HOURS,
    CronSchedule,
    ScheduleError,
    canonical_expression,
)
from gorilla.service.jobs.starts import EARLY_START_MS_MAX, ScheduledJobStart
from gorilla.wire.times import LAST_WALL_MS, datetime_to_ms
from tests.support.api.jobs import wall_ms
from tests.support.costs.work import counted_calls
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


@pytest.mark.parametrize("line", LINES, ids=lambda line: line.expression)
def test_a_field_for_seconds_does_not_change_how_daylight_saving_is_treated(line):
    five, six = (CronSchedule(f"{second}{line.expression}", ZONES[0]) for second in ("", "0 "))

    for day in changes_of(ZONES[0]):
        for now_ms in (datetime_to_ms(day + timedelta(minutes=n)) for n in range(-20, 180, 20)):
            assert six.after(now_ms) == five.after(now_ms)
            assert six.at_or_before(now_ms) == five.at_or_before(now_ms)


@pytest.mark.parametrize(
    ("expression", "due", "label"),
    [
        ("0 30 2 * * *", "2027-03-01 02:30+01:00", "2027-03-01T02:30:00 [0 30 2 * * *]"),
        ("15 30 2 * * *", "2027-03-28 03:00+02:00", "2027-03-28T02:30:15 [15 30 2 * * *]"),
        ("*/30 2 * * *", "2027-10-31 02:00+01:00", "2027-10-31T02:00+0100 [*/30 2 * * *]"),
        ("0,30 * ? * *", "2027-03-01 02:30+01:00", "2027-03-01T01:30Z [0,30 * * * *]"),
    ],
)
def test_labels_keep_the_text_that_clusters_have_stored(expression, due, label):
    assert ScheduledJobStart(expression, "Europe/Berlin").resolve(wall_ms(due))[0] == label


@pytest.mark.parametrize("expression", ["0 */2 * * *", "* 3 * * *", "*/30 23,0-2 * * *"])
def test_due_times_are_found_across_a_clock_change_that_is_not_on_the_hour(expression):
    calendar = CronSchedule(expression, "Pacific/Chatham")
    change_ms = wall_ms("2025-04-05 14:00")

    for now_ms in range(change_ms - 7_200_000, change_ms + 7_200_000, 600_000):
        due_ms = calendar.at_or_before(now_ms)
        assert due_ms <= now_ms < calendar.after(now_ms) == calendar.after(due_ms)


def test_a_due_time_is_found_across_a_move_of_the_date_line():
    due_ms = CronSchedule("45 */2 1 4,9 *", "Pacific/Apia").at_or_before(
        wall_ms("2012-03-29 00:00")
    )

    assert due_ms == wall_ms("2011-09-01 22:45-11:00")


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
        ("0 3 ? * mon", "0 3 * * 1"),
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


@pytest.mark.parametrize(
    ("expression", "words"),
    [
        ("0 3 * * mon, wed", "not '0 3 * * mon, wed' (a list, range or step can't contain a space"),
        ("0 3 * * mon - fri", "can't contain a space"),
        ("0 3 * * mon wed", "'wed' is a word too many"),
        ("0 3 * * * /srv/backup.sh", "'/srv/backup.sh' is a word too many"),
        ("0 0 25 * * *", "bad hour"),
        ("0 3 * * \x1b[2J", r"not '0 3 * * \x1b[2J' (bad day-of-week)"),
        ("0 3 1 * 5L", "unlike '0 3 1 * 5L'"),
    ],
)
def test_a_refused_expression_is_shown_with_the_cause(expression, words):
    with pytest.raises(ScheduleError, match=re.escape(words)):
        CronSchedule(expression, "UTC")


@pytest.mark.parametrize(
    ("expression", "remedy"),
    [
        ("0 9 */2 * mon", "0 9 1-31/2 * 1"),
        ("0 0 9 1-7 * */7", "0 0 9 1-7 * 0-6/7"),
        *((one, None) for one in ("0 9 */2 * ?", "0 9 * * */2", "0 9 1 * mon", "0 9 */1 * mon")),
    ],
)
def test_only_a_step_beside_the_other_day_field_is_ambiguous(expression, remedy):
    ambiguity = CronSchedule(expression, "UTC").ambiguity

    assert ambiguity.endswith(f"write {remedy!r}.") if remedy else not ambiguity
    assert not CronSchedule(remedy or expression, "UTC").ambiguity


@pytest.mark.parametrize(
    ("one", "other", "is_equal"),
    [
        ("*/15 * * * *", "0,15,30,45 * * * *", True),
        ("*/15 9-17 * * *", "0-45/15 9-17 * * *", True),
        ("0 3 * * *", "0 0 3 ? jan-dec 0-6", True),
        ("0 3 * * *", "0 3 1 * 1-7", True),
        ("0 3 * * 5-7", "0 3 * * sun,fri,sat", True),
        ("0 3 * * 1#1", "0 3 1-7 * */100,1", False),
        ("0 3 * * 0#1", "0 3 1-7 * */7", True),
        ("0 3 31 * *", "0 3 L 1,3,5,7,8,10,12 *", True),
        ("0 3 1 * *", "0 3 1 * 0-6", False),
        ("0 3 */2 * 1", "0 3 1-31/2 * 1", False),
        ("0 3 28 2 *", "0 3 L 2 *", False),
        ("0 3 * * *", "1 0 3 * * *", False),
        ("*/30 2 * * *", "0,30 2 * * *", False),
    ],
)
def test_the_key_recognises_other_spellings_of_a_schedule(one, other, is_equal):
    assert (CronSchedule(one, "UTC").key == CronSchedule(other, "Asia/Tokyo").key) == is_equal


FIELD_SPELLINGS = [
    ["", "", "0", "*/60", "30"],
    ["0", "*/60", "*/30", "0,30"],
    ["2", "0", "*/24", "*/12", "0,12", "12"],
    ["*", "?", "1-31", "*/2", "1-31/2", "1-7", "31", "L", "LW", "29"],
    ["*", "1-12", "2", "3,10", "mar-oct/7"],
    ["*", "0-6", "0", "7", "*/7", "0#1", "0L", "mon-fri"],
]


def random_schedules(chance: random.Random, zone: str, count: int) -> Iterator[CronSchedule]:
    for _ in range(count):
        with suppress(ScheduleError):
            yield CronSchedule(" ".join(map(chance.choice, FIELD_SPELLINGS)), zone)


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Havana"])
def test_schedules_with_equal_keys_have_equal_due_times(zone):
    chance, first, compared = random.Random(zone), {}, 0
    nights = [day + timedelta(hours=n) for day in changes_of(zone) for n in (0, 0.75, 4, 4.75)]

    for calendar in random_schedules(chance, zone, sized(600, 30_000)):
        other = first.setdefault(calendar.key, calendar)
        if other.expression != calendar.expression:
            compared += 1
            later = [nights[0] + timedelta(days=chance.uniform(0, 10_000)) for _ in range(4)]
            for now_ms in map(datetime_to_ms, nights + later):
                found = [(x.at_or_before(now_ms), x.after(now_ms)) for x in (calendar, other)]
                assert found[0] == found[1], (calendar.expression, other.expression, now_ms)

    assert compared > 100


def test_no_zone_changes_its_clock_outside_the_hours_that_the_key_expects():
    hours = set()
    for name in available_timezones():
        zone, first = ZoneInfo(name), datetime(2027, 1, 1, tzinfo=UTC).replace(tzinfo=None)
        for week, later in pairwise(first + timedelta(weeks=n) for n in range(54)):
            if zone.utcoffset(week) != zone.utcoffset(later):
                walls = (week + timedelta(minutes=n) for n in range(-120, 7 * 24 * 60 + 1, 60))
                hours |= {
                    x.hour for x in walls if zone.utcoffset(x) != zone.utcoffset(x.replace(fold=1))
                }

    assert 2 in hours
    assert hours <= CLOCK_CHANGE_HOURS


def test_due_times_are_those_of_the_cron_library():
    chance = random.Random(2)

    for calendar in random_schedules(chance, "UTC", sized(200, 10_000)):
        now = datetime(2080, 1, 1, tzinfo=UTC) + timedelta(seconds=chance.randrange(10**9))
        later, earlier = (
            next(map(datetime_to_ms, CronSim(calendar.expression, now, reverse=reverse)), default)
            for reverse, default in ((False, LAST_WALL_MS), (True, 0))
        )
        now_ms = datetime_to_ms(now)
        assert (calendar.at_or_before(now_ms - 1), calendar.after(now_ms)) == (earlier, later)


@pytest.mark.parametrize("expression", ["0 0 29 2 */7", "*/60 0 29 2 */7"])
def test_a_due_time_that_is_decades_away_is_found_with_little_work(expression):
    calendar = CronSchedule(expression, "Europe/Berlin")

    with counted_calls() as work:
        due_ms = calendar.after(wall_ms("2004-03-01 00:00"))

    assert due_ms == wall_ms("2032-02-29 00:00+01:00")
    assert work.calls < 1_000
