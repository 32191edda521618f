"""The alarms of the database: told once when they go up, and once when they are over."""

import logging

import pytest

from gorilla.service.background import Alarm
from gorilla.service.errors import SchemaOutdatedError
from gorilla.service.history.writer import HistoryWriter
from gorilla.service.snapshots.writer import SnapshotWriter
from tests.support.service.archive import ManualClock
from tests.support.service.history_setting import KEEP


def snapshot_alarm(clock, jitter) -> Alarm:
    return SnapshotWriter(None, None, clock, jitter=jitter)._alarm


def history_alarm(clock, jitter) -> Alarm:
    return HistoryWriter(None, None, None, clock, keep=KEEP, jitter=jitter)._alarm


@pytest.mark.parametrize(
    ("make", "logger", "begins", "ends"),
    [
        (
            snapshot_alarm,
            "snapshots",
            "snapshots can't be stored (locks keep working): gone",
            "snapshots work again after 3 failures",
        ),
        (
            history_alarm,
            "history_health",
            "this node can't write the history (locks keep working): gone",
            "this node can write the history again, after 3 failures",
        ),
    ],
)
def test_an_alarm_is_told_when_it_goes_up_and_when_it_is_over(make, logger, begins, ends, caplog):
    alarm = make(ManualClock(), lambda: 1.0)

    with caplog.at_level(logging.INFO):
        alarm.end()
        for why in ("gone\nfor good", "still gone", ""):
            alarm.add(OSError(why) if why else OSError())
        assert alarm.last_error == "OSError"
        alarm.end()

    assert [(one.name, one.levelname, one.message) for one in caplog.records] == [
        (f"gorilla.service.{logger}", "WARNING", begins),
        (f"gorilla.service.{logger}", "INFO", ends),
    ]


def test_an_alarm_that_ends_counts_on_in_total_and_waits_from_the_beginning():
    alarm = history_alarm(ManualClock(), lambda: 1.0)
    for _ in range(9):
        alarm.add(OSError("gone"))
    assert alarm.retry_s() == 30

    alarm.end()
    alarm.add(OSError("gone"))

    assert (alarm.count, alarm.total, alarm.retry_s()) == (1, 10, 0.5)


def test_missing_tables_are_told_once_with_the_remedy_and_not_by_every_alarm(caplog):
    why = "database x lacks this release's tables: run `gorillad migrate`"
    alarms = [make(ManualClock(), lambda: 1.0) for make in (history_alarm, snapshot_alarm)]

    with caplog.at_level(logging.INFO):
        for alarm in alarms * 2:
            alarm.add(SchemaOutdatedError(why))
        for alarm in alarms:
            assert alarm.last_error == why
            alarm.end()
            alarm.add(SchemaOutdatedError(why))
            alarm.add(OSError("gone"))

    assert caplog.messages == [
        f"{why}. Locks work without them",
        "this node can't write the history (locks keep working): gone",
        "snapshots can't be stored (locks keep working): gone",
    ]
