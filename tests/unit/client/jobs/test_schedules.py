"""Jobs with a schedule, against the real API in memory and on virtual time."""

import asyncio
import contextlib
import json
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from gorilla.client import AlreadyDone, InvalidRequest, recurrence
from tests.support.client.memory import Fate, MemoryClient, client
from tests.support.service.node import on_virtual_time

BERLIN = ZoneInfo("Europe/Berlin")
NIGHTLY = {"timeout": 30, "schedule": "30 0 * * *", "time_zone": "Europe/Berlin"}


def may(day: int, hour: int = 9, minute: int = 0) -> datetime:
    return datetime(2020, 5, day, hour, minute, tzinfo=BERLIN)


@pytest.fixture
def clock(monkeypatch):
    """The wall clock of the client: set its ``moment``."""

    class Kind(type):
        def __instancecheck__(cls, value):
            return isinstance(value, datetime)

    class Clock(metaclass=Kind):
        moment = may(4)

        @classmethod
        def now(cls, _zone):
            return cls.moment

    monkeypatch.setattr(recurrence, "datetime", Clock)
    return Clock


@on_virtual_time
async def test_scheduled_job_passes_to_the_next_machine_on_failure_and_succeeds_only_once():
    first, runs = client(), []

    async def machine(number: int) -> float:
        one = MemoryClient(first.io.node)
        await asyncio.sleep(number)
        async with one.lock("db", owner="same", started_at=may(4, number + 1), **NIGHTLY) as held:
            runs.append((number, held.due_at.isoformat(), held.label))
            await asyncio.sleep(100)
            return 1 / number

    ends = await asyncio.gather(*map(machine, range(3)), return_exceptions=True)

    due = ("2020-05-04T00:30:00+02:00", "2020-05-04T00:30 [30 0 * * *]")
    assert runs == [(0, *due), (1, *due)]
    assert [type(end) for end in ends] == [ZeroDivisionError, float, AlreadyDone]


@on_virtual_time
async def test_a_decorated_job_computes_its_start_time_on_each_call(clock):
    @client().lock("db", **NIGHTLY).unless_done
    async def job() -> str:
        return "ran"

    assert [await job(), await job()] == ["ran", None]
    clock.moment = may(5)
    assert [await job(), await job()] == ["ran", None]


@on_virtual_time
async def test_job_that_waits_into_the_next_period_keeps_its_original_due_time(clock):
    one = client()
    blocker = await MemoryClient(one.io.node).lock("db", timeout=30).acquire()
    waiting = asyncio.ensure_future(one.lock("db", **NIGHTLY).acquire())
    await asyncio.sleep(1)
    clock.moment = may(5)
    await asyncio.sleep(200)

    await blocker.release()
    held = await waiting

    starts = [json.loads(call.body)["startedAt"] for call in one.io.sent if call.method == "POST"]
    assert starts == ["2020-05-04T07:00:00+00:00"] * max(2, len(starts))
    assert held.due_at == may(4, 0, 30)
    await held.release()


@on_virtual_time
async def test_two_scheduled_jobs_in_a_session_each_run_once_although_they_share_a_lock():
    one, ran = client(), []
    async with one.session(30) as session:
        for name in ("vacuum", "backup", "vacuum"):
            with contextlib.suppress(AlreadyDone):
                async with session.locks([name, "db"], started_at=may(4), **NIGHTLY) as held:
                    ran.append((name, held.due_at))

    assert ran == [("vacuum", may(4, 0, 30)), ("backup", may(4, 0, 30))]


@on_virtual_time
async def test_retry_that_falls_into_the_next_period_logs_a_warning(caplog):
    one, daily = client(), {"timeout": 30, "once_per": "1d", "time_zone": BERLIN}
    for day, hour in ((4, 22), (4, 23), (5, 9)):
        held = await one.lock("db", started_at=may(day, hour), **daily).acquire()
        await held.release(failed=True)

    (warning,) = caplog.messages
    assert "is for '2020-05-05'" in warning
    assert "the run for '2020-05-04' failed" in warning


@pytest.mark.parametrize("options", [NIGHTLY, {"timeout": 30, "once_per": "1d"}], ids=str)
@on_virtual_time
async def test_checkpoint_is_current_only_if_it_was_saved_for_the_same_due_time(options):
    one, seen = client(), []
    for day in (4, 4, 5):
        held = await one.lock("db", started_at=may(day), **options).acquire()
        seen.append(held.checkpoint_is_current)
        await held.save_checkpoint(day)
        assert held.checkpoint_is_current
        await held.release(failed=True)

    assert seen == [False, True, False]
    async with one.lock("db", timeout=30) as held:
        assert (held.checkpoint_is_current, held.label, held.due_at) == (False, None, None)


@on_virtual_time
async def test_plain_lock_release_does_not_complete_a_job_whose_grant_response_was_lost():
    one = client(deadline_s=2)
    one.io.fate = lambda _call: Fate.UNANSWERED
    with pytest.raises(Exception, match="may have been done"):
        await one.lock("db", wait=0, started_at=may(4), **NIGHTLY).acquire()
    one.io.fate = lambda _call: Fate.SERVED

    await (await one.lock("db", timeout=30).acquire()).release(outcome="succeeded")

    async with one.lock("db", started_at=may(4), **NIGHTLY) as held:
        assert held.due_at == may(4, 0, 30)


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"schedule": "61 * * * *"}, "schedule"),
        ({"schedule": "@daily", "started_at": datetime(2999, 1, 1, tzinfo=UTC)}, "startedAt"),
    ],
)
@on_virtual_time
async def test_option_that_only_the_node_validates_is_refused_after_one_request(options, field):
    one = client()

    with pytest.raises(InvalidRequest, match=field):
        await one.lock("db", timeout=30, **options).acquire()

    assert len(one.io.sent) == 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"schedule": ""}, "schedule: must have 1 to"),
        ({"schedule": 5}, "schedule: must be a cron expression"),
        ({"schedule": "@daily", "once_per": "1d"}, "schedule: makes the label"),
        ({"schedule": "@daily", "once_for": "x"}, "schedule: makes the label"),
        ({"schedule": "@daily", "mode": "shared"}, "schedule: needs an exclusive lock"),
        ({"schedule": "@daily", "time_zone": "Berlin"}, "time_zone: .* write Europe/Berlin"),
        ({"schedule": "@daily", "grace": timedelta()}, "grace: must be more than 0"),
        ({"schedule": "@daily", "started_at": "today"}, "started_at: must be a datetime"),
        (
            {"schedule": "@daily", "started_at": may(4).replace(tzinfo=None)},
            "started_at: must have",
        ),
        ({"once_per": "1d", "grace": 5}, "grace: requires schedule"),
        ({"skip_overdue": True}, "skip_overdue: requires schedule"),
        ({"schedule": "@daily", "skip_overdue": "no"}, "skip_overdue: must be True or False"),
        ({"schedule": "@daily", "attempts": True}, "attempts: must be an integer"),
        ({"schedule": "@daily", "attempts": 0}, "attempts: must be 1 to 10"),
        ({"schedule": "CRON_TZ=UTC"}, "schedule: must have 1 to"),
        ({"schedule": "CRON_TZ=UTC @daily", "time_zone": BERLIN}, "time_zone: contradicts"),
        ({"once_for": "x", "started_at": may(4)}, "started_at: requires"),
    ],
    ids=str,
)
@on_virtual_time
async def test_an_invalid_option_is_refused_by_its_name(options, message):
    with pytest.raises((TypeError, ValueError), match=f"^{message}"):
        client().lock("db", timeout=30, **options)
