"""Overdue, limited and doubtful starts of jobs, against the real API on virtual time."""

import asyncio
import json
import time
from datetime import UTC, datetime, timedelta
from importlib.resources import files

import pytest

from gorilla.client import (
    AcquireOptions,
    AlreadyDone,
    AttemptsExhausted,
    LockOptions,
    OutcomeUnknown,
    Overdue,
    Unavailable,
    periods,
    recurrence,
)
from gorilla.client._async.calls import AsyncPlainCalls
from gorilla.client.core.start_queue import STUCK_AFTER_S
from gorilla.client.provenance import build_provenance_headers
from gorilla.wire.job_provenance import JobProvenance
from gorilla.wire.lock_requests import SCHEDULE_OPTIONS
from tests.support.client.memory import Fate, MemoryClient, client, holders
from tests.support.service.node import WALL_START_MS, Node, on_virtual_time
from tests.support.service.restores import restore

NOW = datetime.fromtimestamp(WALL_START_MS / 1_000, UTC)
"""The wall time at which a node starts: 22:13:20."""
MINUTELY = {"timeout": 30, "schedule": "* * * * *", "time_zone": "UTC"}


@pytest.fixture(autouse=True)
def _wall_clock_of_the_node(monkeypatch):
    class Clock(datetime):
        @classmethod
        def now(cls, tz=None):
            return NOW + timedelta(seconds=asyncio.get_running_loop().time() - 1_000)

    monkeypatch.setattr(recurrence, "datetime", Clock)


@pytest.fixture
def set_zones(monkeypatch):
    """Return a function that sets the machine's zone, and the variable TZ."""

    def set_both(machine: str, variable: str) -> None:
        monkeypatch.setattr(periods, "_LOCALTIME_PATH", str(files("tzdata") / "zoneinfo" / machine))
        monkeypatch.setenv("TZ", variable)
        monkeypatch.delenv("CRON_TZ", raising=False)
        time.tzset()

    yield set_both
    monkeypatch.undo()
    time.tzset()


class Client(MemoryClient, AsyncPlainCalls):
    """A client in memory that also has the plain calls."""


async def run_with_lock_object(one: MemoryClient, **options) -> str:
    async with one.lock("db", **options) as held:
        return held.label


async def run_with_plain_calls(one: Client, **options) -> str:
    group = await one.acquire_all(["db", "x"], owner="o", **{"wait": 9_000} | options)
    await one.release_group(group.group, exit_code=0)
    return group.locks[0].once_for


both_ways = pytest.mark.parametrize("run", [run_with_lock_object, run_with_plain_calls])


def set_fate(one: MemoryClient, fate: Fate) -> None:
    one.io.fate = lambda _call: fate


async def start_each_minute(run, one, count: int, **options) -> list[asyncio.Task]:
    starts = []
    for _ in range(count):
        starts.append(asyncio.ensure_future(run(one, **MINUTELY | options)))
        await asyncio.sleep(60)
    return starts


@pytest.mark.parametrize("declared", [LockOptions, AcquireOptions])
def test_every_option_of_a_schedule_has_a_type_and_a_parser(declared):
    assert SCHEDULE_OPTIONS.keys() <= declared.__optional_keys__
    assert recurrence._OPTION_RULES.keys() == {
        "schedule",
        "once_per",
        "description",
        *SCHEDULE_OPTIONS,
    }


# -- overdue starts


@both_ways
@on_virtual_time
async def test_wait_behind_a_hung_run_ends_at_the_next_due_time(run):
    one = Client(Node())
    hung = await MemoryClient(one.io.node).lock("db", timeout=30).acquire()

    with pytest.raises(Overdue):
        await run(one, skip_overdue=True, **MINUTELY)

    assert asyncio.get_running_loop().time() - 1_000 == pytest.approx(40, abs=5)
    await hung.release()


@both_ways
@pytest.mark.parametrize(("fate", "end"), [(Fate.NOT_SENT, Overdue), (Fate.LOST, OutcomeUnknown)])
@on_virtual_time
async def test_during_an_outage_only_the_newest_start_goes_on_waiting(run, fate, end):
    one = Client(Node())
    set_fate(one, fate)
    *older, newest = await start_each_minute(run, one, 3, skip_overdue=True)

    assert [type(start.exception()) for start in older] == [end, end]
    assert "a newer start of 'db'" in str(older[0].exception())
    assert not newest.done()
    newest.cancel()
    await asyncio.wait([newest])


@pytest.mark.parametrize("second_wait_s", [None, 25])
@on_virtual_time
async def test_one_of_two_starts_for_the_same_due_time_runs_after_an_outage(second_wait_s):
    one, hourly = client(), MINUTELY | {"schedule": "13 * * * *", "skip_overdue": True}
    set_fate(one, Fate.NOT_SENT)
    first = asyncio.ensure_future(run_with_lock_object(one, **hourly))
    await asyncio.sleep(2)
    second = asyncio.ensure_future(run_with_lock_object(one, wait=second_wait_s, **hourly))
    await asyncio.sleep(300)
    set_fate(one, Fate.SERVED)

    ends = await asyncio.gather(first, second, return_exceptions=True)

    assert [*map(type, ends)] == ([str, Unavailable] if second_wait_s else [Overdue, str])


@pytest.mark.parametrize("other", [{"schedule": "*/1 * * * *"}, {"skip_overdue": False}])
@on_virtual_time
async def test_start_is_not_ended_by_that_of_another_schedule(other):
    one = client()
    set_fate(one, Fate.NOT_SENT)
    starts = await start_each_minute(run_with_lock_object, one, 1, skip_overdue=True)
    starts += await start_each_minute(
        run_with_lock_object, one, 1, **{"skip_overdue": True} | other
    )

    assert not any(start.done() for start in starts)
    set_fate(one, Fate.SERVED)
    await asyncio.gather(*starts, return_exceptions=True)


@both_ways
@pytest.mark.parametrize("is_hold_off", [False, True])
@on_virtual_time
async def test_starts_run_oldest_first_after_an_outage_or_a_hold_off(run, is_hold_off):
    one, labels = Client(restore(Node()) if is_hold_off else Node()), []

    async def record(*arguments, **options):
        labels.append(await run(*arguments, **options))

    set_fate(one, Fate.SERVED if is_hold_off else Fate.NOT_SENT)
    starts = await start_each_minute(record, one, 5)  # as long as the hold-off
    set_fate(one, Fate.SERVED)
    await asyncio.gather(record(one, **MINUTELY), *starts)

    assert labels == sorted(labels)
    assert len(set(labels)) == 6


@on_virtual_time
async def test_older_start_that_never_reaches_the_cluster_delays_a_newer_start_only_briefly():
    one = client()
    one.io.fate = lambda call: Fate.NOT_SENT if b"stuck" in (call.body or b"") else Fate.SERVED
    [stuck] = await start_each_minute(run_with_lock_object, one, 1, reason="stuck")

    await asyncio.wait_for(run_with_lock_object(one, **MINUTELY), STUCK_AFTER_S + 1)

    stuck.cancel()
    await asyncio.wait([stuck])


# -- attempts


@on_virtual_time
async def test_decorated_job_whose_attempts_are_used_up_raises_instead_of_returning_none():
    @client().lock("db", attempts=1, **MINUTELY).unless_done
    async def job() -> float:
        return 1 / 0

    for error in (ZeroDivisionError, AttemptsExhausted):
        with pytest.raises(error):
            await job()


@pytest.mark.parametrize("names", [["db"], ["db", "x"]])
@pytest.mark.parametrize("cancel_s", [1, 6], ids=["in flight", "while its lease is confirmed"])
@on_virtual_time
async def test_grant_that_the_program_never_received_uses_no_attempt(names, cancel_s):
    one = client()
    make = one.locks if len(names) > 1 else lambda names, **options: one.lock(*names, **options)
    lock = make(names, attempts=1, wait=0, **MINUTELY)
    set_fate(one, Fate.SLOW)
    cancelled = asyncio.ensure_future(lock.acquire())
    await asyncio.sleep(cancel_s)
    assert holders(one)
    assert not cancelled.done()
    set_fate(one, Fate.SERVED)
    cancelled.cancel()
    await asyncio.sleep(3)

    await (await lock.acquire()).release()

    with pytest.raises(AttemptsExhausted):
        await lock.acquire()


@on_virtual_time
async def test_run_that_is_released_as_not_started_uses_no_attempt():
    lock = client().lock("db", attempts=1, **MINUTELY)
    held = await lock.acquire()
    with pytest.raises(ValueError, match=r"^started: can't be False"):
        await held.release(exit_code=0, started=False)
    await held.release(exit_code=127, started=False)

    await (await lock.acquire()).release()


# -- zones and warnings


@pytest.mark.parametrize(
    ("options", "zone", "headers"),
    [
        ({}, "America/St_Johns", {"Gorilla-Utc-Offset": "-03:30"}),
        (
            {"started_at": datetime(2023, 7, 1, tzinfo=UTC)},
            "America/St_Johns",
            {"Gorilla-Utc-Offset": "-02:30", "Gorilla-Start": "explicit"},
        ),
        ({"time_zone": "Asia/Tokyo", "skip_overdue": False}, "Asia/Tokyo", {}),
        ({"schedule": "CRON_TZ=Asia/Tokyo @daily"}, "Asia/Tokyo", {}),
        ({"schedule": "TZ=Asia/Tokyo @daily", "time_zone": "Asia/Tokyo"}, "Asia/Tokyo", {}),
    ],
    ids=str,
)
@on_virtual_time
async def test_request_says_who_chose_its_zone_and_start_time(options, zone, headers, set_zones):
    set_zones("UTC", "America/St_Johns")
    one = client()

    async with one.lock("db", timeout=30, **{"schedule": "@daily"} | options) as held:
        assert held.due_at.hour == 0

    body = json.loads(one.io.sent[0].body)
    assert (body["schedule"], body["timeZone"]) == ("@daily", zone)
    assert one.io.sent[0].headers == build_provenance_headers(JobProvenance()) | headers
    assert "skipOverdue" not in body


@both_ways
@on_virtual_time
async def test_start_far_from_its_due_time_logs_one_warning_for_each_call(run, caplog):
    one, daily = Client(Node()), MINUTELY | {"schedule": "@daily"}
    blocker = await MemoryClient(one.io.node).lock("db", timeout=30).acquire()
    waiting = asyncio.ensure_future(run(one, **daily))
    await asyncio.sleep(20)
    await blocker.release()
    await waiting
    with pytest.raises(AlreadyDone) as done:
        await run(one, **daily)

    assert len(caplog.messages) == 2
    assert caplog.messages[1] == done.value.problem.schedule_warning


@pytest.mark.parametrize(
    ("machine", "variable", "options", "cause"),
    [
        ("UTC", "Asia/Tokyo", {}, "the machine's zone, UTC"),
        ("UTC", "Asia/Tokyo", {"started_at": NOW}, "the machine's zone, UTC"),
        ("UTC", "Nowhere/Land", {}, "can't load the zone in TZ=Nowhere/Land"),
        # A container whose scheduler follows TZ.
        ("UTC", "Asia/Tokyo", {"schedule": "13 7 * * *"}, None),
        ("UTC", "Asia/Tokyo", {"schedule": "13 7 * * *", "started_at": NOW}, None),
        ("UTC", "Asia/Tokyo", {"time_zone": "Asia/Tokyo", "started_at": NOW}, None),
        ("Asia/Tokyo", "Asia/Tokyo", {"started_at": NOW}, None),
        ("UTC", "UTC0", {"started_at": NOW}, None),
    ],
    ids=str,
)
@on_virtual_time
async def test_zone_from_tz_is_doubted_only_if_the_start_is_not_at_a_due_time(
    machine, variable, options, cause, set_zones, caplog
):
    set_zones(machine, variable)

    await run_with_lock_object(client(), timeout=30, **{"schedule": "0 12 * * *"} | options)

    assert [cause in message for message in caplog.messages] == ([True] if cause else [])
