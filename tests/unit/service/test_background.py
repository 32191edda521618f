"""Recurring background work continues after an error, and the error is reported."""

import asyncio
import logging

import pytest

from gorilla.service.background import (
    STEP_RETRY_DELAY_S,
    TASK_NAME_KEY,
    TASK_RESTART_DELAY_S,
    FailureAlarm,
    RecurringTimer,
    run_with_restarts,
)
from gorilla.service.errors import SchemaOutdatedError
from gorilla.service.history.writer import HistoryWriter
from gorilla.service.snapshots.writer import SnapshotWriter
from tests.support.service.archive import ManualClock
from tests.support.service.history_setting import KEEP
from tests.support.service.node import on_virtual_time


def reported() -> list[tuple[str, str]]:
    """Return the list to which the reports of the running loop are added."""
    reports: list[tuple[str, str]] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _loop, context: reports.append((context[TASK_NAME_KEY], str(context["exception"])))
    )
    return reports


@pytest.mark.parametrize(("interval_s", "pause_s"), [(5, 5), (0, STEP_RETRY_DELAY_S)])
@on_virtual_time
async def test_a_failing_timer_step_is_reported_and_retried_after_a_pause(interval_s, pause_s):
    loop, reports, steps_s = asyncio.get_running_loop(), reported(), []

    def step():
        steps_s.append(loop.time())
        if len(steps_s) < 3:
            raise ValueError(f"error {len(steps_s)}")

    RecurringTimer(loop, "work", step, interval_s, lambda: len(steps_s) < 3).start_now()
    await asyncio.sleep(60)

    assert [at_s - steps_s[0] for at_s in steps_s] == pytest.approx([0, pause_s, 2 * pause_s])
    assert reports == [("work", "error 1"), ("work", "error 2")]


@on_virtual_time
async def test_repeated_starts_schedule_one_timer_and_stop_cancels_it():
    steps = []
    recurring = RecurringTimer(asyncio.get_running_loop(), "work", lambda: steps.append(1), 1)

    recurring.start()
    recurring.start(0)
    recurring.start_now()
    await asyncio.sleep(3.5)
    recurring.stop()
    await asyncio.sleep(60)

    assert len(steps) == 3


@on_virtual_time
async def test_a_failing_task_is_reported_and_restarted_until_it_returns():
    loop, reports, starts_s = asyncio.get_running_loop(), reported(), []

    async def work():
        starts_s.append(loop.time())
        if len(starts_s) == 1:
            raise ValueError("error")

    await run_with_restarts("work", work)

    assert [at_s - starts_s[0] for at_s in starts_s] == pytest.approx([0, TASK_RESTART_DELAY_S])
    assert reports == [("work", "error")]


def snapshot_alarm(clock, jitter) -> FailureAlarm:
    return SnapshotWriter(None, None, clock, jitter=jitter)._alarm


def history_alarm(clock, jitter) -> FailureAlarm:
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
def test_alarm_is_logged_when_raised_and_when_cleared(make, logger, begins, ends, caplog):
    alarm = make(ManualClock(), lambda: 1.0)

    with caplog.at_level(logging.INFO):
        alarm.clear()
        for why in ("gone\nfor good", "still gone", ""):
            alarm.record_failure(OSError(why) if why else OSError())
        assert alarm.last_error == "OSError"
        alarm.clear()

    assert [(one.name, one.levelname, one.message) for one in caplog.records] == [
        (f"gorilla.service.{logger}", "WARNING", begins),
        (f"gorilla.service.{logger}", "INFO", ends),
    ]


def test_cleared_alarm_keeps_its_total_and_resets_its_backoff():
    alarm = history_alarm(ManualClock(), lambda: 1.0)
    for _ in range(9):
        alarm.record_failure(OSError("gone"))
    assert alarm.retry_s() == 30

    alarm.clear()
    alarm.record_failure(OSError("gone"))

    assert (alarm.count, alarm.total, alarm.retry_s()) == (1, 10, 0.5)


def test_outdated_schema_is_logged_once_across_all_alarms(caplog):
    why = "database x lacks this release's tables: run `gorillad migrate`"
    alarms = [make(ManualClock(), lambda: 1.0) for make in (history_alarm, snapshot_alarm)]

    with caplog.at_level(logging.INFO):
        for alarm in alarms * 2:
            alarm.record_failure(SchemaOutdatedError(why))
        for alarm in alarms:
            assert alarm.last_error == why
            alarm.clear()
            alarm.record_failure(SchemaOutdatedError(why))
            alarm.record_failure(OSError("gone"))

    assert caplog.messages == [
        f"{why}. Locks work without them",
        "this node can't write the history (locks keep working): gone",
        "snapshots can't be stored (locks keep working): gone",
    ]
