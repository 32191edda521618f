"""The command line must tell schedules apart exactly as a node does, or it leaves the wrong one."""

from itertools import combinations, product

import pytest

from gorilla.cli.crontab.reading.time_fields import identify_schedule
from gorilla.service.jobs.calendar import CronSchedule

TIMES = [
    *("@hourly", "0 * * * *", "0 0-23 * * *", "@daily", "0 */24 * * *"),
    *(f"{minute} {hour} * * *" for minute, hour in product(("*/30", "0,30"), range(24))),
]
DATES = [
    f"0 5 {day} {month} {weekday}"
    for day, month, weekday in product(
        ("*", "1-31", "1-30", "29", "29-31", "*/2", "1-31/2"),
        ("*", "2", "2,4", "apr"),
        ("*", "0-7", "sun", "*/7"),
    )
]


@pytest.mark.parametrize("schedules", [TIMES, DATES])
def test_two_spellings_are_one_schedule_exactly_if_a_node_says_so(schedules):
    own = {one: identify_schedule(one) for one in schedules}
    nodes = {one: CronSchedule(one, "UTC").key for one in schedules}

    for one, other in combinations(schedules, 2):
        assert (own[one] == own[other]) == (nodes[one] == nodes[other]), (one, other)
