"""A schedule is described as a person would say it."""

import pytest

from gorilla.service.jobs.calendar import CronSchedule

DESCRIPTIONS = {
    "* * * * *": "Every minute",
    "*/2 * * * *": "Every 2 minutes",
    "0,30 * * * *": "Every 30 minutes",
    "*/7 * * * *": "Every 7 minutes from minute 0 through 56 of every hour",
    "*/45 * * * *": "At minutes 0 and 45 of every hour",
    "1-59/2 * * * *": "Every 2 minutes from minute 1 through 59 of every hour",
    "0-10,30 * * * *": "At minutes 0 through 10 and 30 of every hour",
    "*/5 9-17 * * 1-5": "Every 5 minutes, from 09:00 through 17:59 on Monday through Friday",
    "*/2 0,12 * * *": "Every 2 minutes, in hours 0 and 12",
    "@hourly": "Every hour",
    "17 * * * *": "Every hour at minute 17",
    "0 */2 * * *": "Every 2 hours",
    "30 */5 * * *": "Every 5 hours from 00:30 through 20:30",
    "0 9-17 * 1 *": "Every hour from 09:00 through 17:00 in January",
    "0 */12 * * *": "At 00:00 and 12:00 every day",
    "0 22 * * 1-5": "At 22:00 on Monday through Friday",
    "0 3 11,22,31 * *": "At 03:00 on the 11th, the 22nd, and the 31st day of month",
    "* * * * * *": "Every second",
    "*/2 * * * * *": "Every 2 seconds",
    "30 * * * * *": "At second 30 of every minute",
    "* 5 * * * *": "Every second of minute 5 of every hour",
    "30 */2 * * * *": "Every 2 minutes at second 30",
    "15 0 3 * * *": "At 03:00:15 every day",
}


@pytest.mark.parametrize("expression", DESCRIPTIONS)
def test_schedule_is_described_in_plain_english(expression):
    assert CronSchedule(expression, "UTC").description == DESCRIPTIONS[expression]
