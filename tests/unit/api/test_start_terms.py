"""Overdue starts, attempts and the order of due times, as callers of the API see them."""

import asyncio
import shlex
from datetime import UTC, datetime
from urllib.parse import urlencode

import pytest

from gorilla.domain import limits
from gorilla.domain.restore import build_restored_table
from tests.support.api.jobs import JobApi
from tests.support.client.memory import MemoryClient
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time

MINUTELY = {"schedule": "* * * * *"}
MAILING = {"schedule": "0 22 * * *", "attempts": 1}
EVENING = "2027-03-01 22:00"
EXHAUSTED = "attempts_exhausted"


async def waiting(api: JobApi, locks: str | list[str] = "job", **fields) -> asyncio.Task:
    call = asyncio.create_task(api.start(locks, **{"wait": 120, **fields}))
    await asyncio.sleep(0.01)
    assert not call.done(), call.result()
    return call


@pytest.mark.parametrize("locks", ["job", ["job", "db"]])
@pytest.mark.parametrize("wait", [{"wait": 120}, {"wait": 12, "keepPlace": 5}])
@on_virtual_time
async def test_a_wait_ends_as_overdue_when_the_next_due_time_comes(locks, wait):
    api = JobApi()
    api.set_time("2027-03-01 21:59")
    await api.start(**MINUTELY)
    api.set_time("2027-03-01 22:00:50")
    began_s, fields = api.node.loop.time(), {"skipOverdue": True, **MINUTELY, **wait}

    problem = await api.start(locks, startedAt="2027-03-01T22:00:00Z", **fields)

    assert (problem["status"], problem["code"]) == (409, "overdue")
    assert api.node.loop.time() - began_s == pytest.approx(10, abs=0.1)
    assert "for the due time 2027-03-01 22:00:00 UTC is skipped" in problem["detail"]
    assert "22:01:00 UTC" in problem["detail"]
    assert not api.node.replica.table.waiters


@on_virtual_time
async def test_a_long_poll_that_ends_before_the_next_due_time_waits_in_full_and_keeps_its_place():
    api = JobApi()
    api.set_time("2027-03-01 21:59")
    await api.start(**MINUTELY)
    api.set_time("2027-03-01 22:00:50")
    fields = {"skipOverdue": True, "startedAt": "2027-03-01T22:00:00Z", **MINUTELY}
    body = {"owner": "cron", "timeout": 60, "wait": 8, "keepPlace": 5, **fields}

    problem = await api.send("POST", "locks/job", body, Idempotency_Key="poll")

    assert problem["code"] == "wait_timeout"
    assert (problem["waited"], problem["place"]["keptFor"]) == pytest.approx((8, 2), abs=0.1)


@pytest.mark.parametrize("locks", ["job", ["job", "db"]])
@on_virtual_time
async def test_a_standby_is_refused_after_the_last_attempt_and_the_named_command_allows_another(
    locks,
):
    api = JobApi()
    api.set_time(EVENING)
    first = await api.start(locks, **MAILING)
    standby = await waiting(api, locks, schedule=MAILING["schedule"])

    await api.finish(first, "exitCode=3")

    problem = await standby
    assert (problem["status"], problem["code"]) == (409, EXHAUSTED)
    assert "1 attempt; the last one by 'cron' failed with exit code 3" in problem["detail"]
    assert (problem["lastAttempt"]["owner"], problem["lastAttempt"]["exitCode"]) == ("cron", 3)
    assert await api.state() == "failed"
    *command, lock, label = shlex.split(problem["detail"].split("`")[1])
    assert command == ["gorilla", "label", "forget"]
    assert await api.send("DELETE", f"runs/{lock}?{urlencode({'label': label})}") is None
    assert await api.run("2027-03-02 09:00", locks, code=3, **MAILING) == "ran"
    assert await api.run("2027-03-02 09:05", locks, **MAILING) == EXHAUSTED
    assert await api.run("2027-03-02 22:00", locks, **MAILING) == "ran"


@pytest.mark.parametrize("locks", ["job", ["job", "db"]])
@pytest.mark.parametrize(
    ("query", "state", "then"),
    [
        ("started=false", "pending", "ran"),
        ("started=False", "pending", "ran"),
        ("started=0", "pending", "ran"),
        ("started=", "failed", EXHAUSTED),
        ("started=false&exitCode=127", "failed", "ran"),
        ("started=false&exitCode=0", "ok", "already_done"),
        ("started=true&exitCode=127", "failed", EXHAUSTED),
        ("started=2027-03-01", "failed", EXHAUSTED),
    ],
)
@on_virtual_time
async def test_a_run_that_did_not_start_uses_no_attempt(locks, query, state, then):
    api = JobApi()
    api.set_time(EVENING)

    await api.finish(await api.start(locks, **MAILING), query)

    assert await api.state() == state
    assert await api.run(EVENING, locks, **MAILING) == then


@pytest.mark.parametrize("locks", ["job", ["job", "db"]])
@pytest.mark.parametrize(("query", "state"), [("", "pending"), ("&exitCode=127", "failed")])
@on_virtual_time
async def test_a_run_that_did_not_start_is_released_before_the_upgrade_is_finalised(
    locks, query, state
):
    api = JobApi(Node(table=raised(4)))
    api.set_time(EVENING)

    await api.finish(await api.start(locks, schedule="0 22 * * *"), f"started=false{query}")

    assert (await api.state(), api.node.replica.table.lease_count) == (state, 0)


@on_virtual_time
async def test_a_start_that_is_older_than_the_retained_runs_is_warned_or_with_a_limit_refused():
    api = JobApi()
    for minute in range(limits.LABELS_PER_LOCK_MAX + 2):
        await api.run(f"2027-03-01 {minute // 60:02}:{minute % 60:02}", **MINUTELY)
    late = {"startedAt": "2027-03-01T00:01:00Z", **MINUTELY}

    problem = await api.start(attempts=1, **late)
    grant = await api.start(**late)

    assert problem["code"] == EXHAUSTED
    assert problem["detail"].endswith("start it with --attempts 2.")
    assert "may have been done already" in grant["scheduleWarning"]


@on_virtual_time
async def test_waiting_due_times_are_granted_oldest_first_and_one_that_gave_way_can_leave():
    api = JobApi()
    api.set_time(EVENING)
    held = await api.start(onceFor="hung")
    calls = {
        minute: await waiting(api, startedAt=f"2027-03-01T21:5{minute}:00Z", **MINUTELY)
        for minute in (4, 3, 1, 2)
    }

    for minute in (1, 2, 3):
        await api.finish(held)
        held = await calls.pop(minute)
        assert held["dueAt"] == f"2027-03-01T21:5{minute}:00"
    calls[4].cancel()
    await asyncio.sleep(0.1)

    assert not api.node.replica.table.waiters


@on_virtual_time
async def test_clients_that_retry_through_a_hold_off_run_their_due_times_oldest_first():
    node, ran = Node(table=build_restored_table(raised(), 0, 60_000)), []

    async def machine(minute: int) -> None:
        await asyncio.sleep(minute * 7 % 10 / 2)
        started = datetime(2020, 5, 4, 9, minute, tzinfo=UTC)
        terms = {"timeout": 30, "wait": 600, "started_at": started, "time_zone": "UTC", **MINUTELY}
        async with MemoryClient(node).lock("job", **terms):
            ran.append(minute)

    await asyncio.gather(*map(machine, range(10)))

    assert ran == list(range(10))
