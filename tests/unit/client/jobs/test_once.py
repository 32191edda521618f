"""Jobs that run once for a label, against the real API in memory and on virtual time."""

import asyncio
import contextlib
import signal
import sys
from datetime import UTC, datetime
from urllib.parse import urlsplit

import click
import pytest

from gorilla.client import (
    AlreadyDone,
    LockLost,
    QuotaExceeded,
    Unavailable,
    name_warnings,
    recurrence,
)
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from tests.support.client.memory import Fate, MemoryClient, client, force, holders
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time


async def is_done(one: MemoryClient, label: str = "night") -> bool:
    one.io.fate = lambda _call: Fate.SERVED
    try:
        held = await one.lock("db", timeout=30, once_for=label).acquire()
    except AlreadyDone:
        return True
    await held.release()
    return False


@on_virtual_time
async def test_labelled_job_passes_to_the_next_machine_on_failure_and_succeeds_only_once():
    first, runs = client(), []

    async def machine(number: int) -> object:
        lock = MemoryClient(first.io.node).lock("db", timeout=30, once_for="night", owner="same")
        await asyncio.sleep(number)
        async with lock:
            runs.append(number)
            await asyncio.sleep(100)
            return 1 / number

    ends = await asyncio.gather(*map(machine, range(5)), return_exceptions=True)

    assert runs == [0, 1]
    assert [type(end) for end in ends] == [ZeroDivisionError, float, *[AlreadyDone] * 3]
    assert (ends[4].done.label, ends[4].done.owner) == ("night", "same")
    assert "'same'" in str(ends[4])
    assert not await is_done(first, "next night")


@pytest.mark.parametrize("end", ["release", "exit", "cancel", "lifetime", "force", "close"])
@on_virtual_time
async def test_label_is_not_recorded_if_the_block_fails_or_no_longer_holds_its_lock(end):
    one = client()
    lock = one.lock("db", timeout=30, once_for="night", max_lifetime=60)
    with contextlib.suppress(SystemExit, asyncio.CancelledError, LockLost):
        async with lock as held:
            if end in {"exit", "cancel"}:
                raise SystemExit(1) if end == "exit" else asyncio.CancelledError
            steps = {"release": held.release, "close": one.close, "force": lambda: force(one)}
            await steps.get(end, lambda: asyncio.sleep(60.01))()

    assert not await is_done(MemoryClient(one.io.node))


@pytest.mark.parametrize(
    ("error", "query"),
    [
        (SystemExit(0), "outcome=succeeded"),
        (SystemExit(), "outcome=succeeded"),
        (click.exceptions.Exit(0), "outcome=succeeded"),
        (SystemExit(3), "failed=true&outcome=failed&exitCode=3"),
        (click.exceptions.Exit(3), "failed=true&outcome=failed&exitCode=3"),
        (SystemExit(-1), "failed=true&outcome=failed&exitCode=255"),
        (SystemExit(256), "failed=true&outcome=failed&exitCode=1"),
        (SystemExit(""), "failed=true&outcome=failed&exitCode=1"),
        (click.Abort(), "failed=true"),
    ],
    ids=repr,
)
@on_virtual_time
async def test_exit_inside_a_block_is_recorded_by_its_code_and_propagates(error, query):
    one = client()

    with pytest.raises(type(error)):
        async with one.session(30) as session, session.locks(["db", "b"], once_for="night"):
            raise error

    assert urlsplit(one.io.sent[-2].path).query == query
    assert await is_done(one) == ("succeeded" in query)


def exit_and_uninstall(number, _frame):
    signal.signal(number, signal.SIG_IGN)
    sys.exit(0)


def exit_without_arguments(number, frame):
    del number, frame
    sys.exit(0)


@pytest.mark.parametrize(
    "handler", [lambda *_: sys.exit(0), exit_and_uninstall, exit_without_arguments]
)
@on_virtual_time
async def test_exit_code_0_from_a_signal_handler_is_not_recorded_as_a_success(handler):
    one, before = client(), signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises(SystemExit):
            async with one.lock("db", timeout=30, once_for="night"):
                signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)

    assert not await is_done(one)


@on_virtual_time
async def test_sys_exit_0_in_a_job_that_lost_its_lock_raises_lock_lost():
    one = client()

    @one.lock("db", timeout=30, once_for="night").unless_done
    async def job() -> None:
        await force(one)
        sys.exit(0)

    with pytest.raises((LockLost, SystemExit)) as ended:
        await job()

    assert ended.type is LockLost
    assert not await is_done(one)


@on_virtual_time
async def test_job_success_is_recorded_after_an_outage_longer_than_the_usual_release_deadline():
    one = client()
    async with one.lock("db", timeout=30, once_for="night"):
        back_s = one.io.now_s() + 10
        one.io.fate = lambda _call: Fate.NOT_SENT if one.io.now_s() < back_s else Fate.SERVED

    assert await is_done(one)


@on_virtual_time
async def test_failure_to_record_a_jobs_success_is_logged_and_does_not_block_its_next_run(caplog):
    one = client()
    async with one.lock("db", timeout=300, once_for="night"):
        one.io.fate = lambda _call: Fate.NOT_SENT

    assert "'night' may run again" in caplog.text
    assert not await is_done(one, "next night")


@pytest.mark.parametrize("ending", [{}, {"outcome": "succeeded"}, {"outcome": "failed"}], ids=str)
@on_virtual_time
async def test_explicit_release_without_an_outcome_warns_that_the_label_may_run_again(
    ending, caplog
):
    async with client().lock("db", timeout=30, once_for="night") as held:
        await held.release(checkpoint=None, **ending)

    assert ("'night' may run again" in caplog.text) == (not ending)


@on_virtual_time
async def test_unless_done_computes_the_label_per_call_and_skips_completed_periods(monkeypatch):
    class Clock(datetime):
        day = 1

        @classmethod
        def now(cls, _zone):
            return datetime(2026, 5, cls.day, 23, tzinfo=UTC)

    monkeypatch.setattr(recurrence, "datetime", Clock)
    one = client()

    @one.lock("db", timeout=30, once_per="1d", time_zone="Asia/Tokyo").unless_done
    async def job() -> int:
        return Clock.day

    assert [await job(), await job()] == [1, None]
    assert await is_done(one, "2026-05-02")
    Clock.day = 2
    assert [await job(), await job()] == [2, None]


@on_virtual_time
async def test_unless_done_decorator_propagates_an_already_done_error_of_another_lock():
    one = client()
    inner = one.lock("inner", timeout=30, once_for="night")
    async with inner:
        pass

    @one.lock("db", timeout=30, once_for="night").unless_done
    async def job() -> None:
        await inner.acquire()

    with pytest.raises(AlreadyDone):
        await job()
    assert not await is_done(one)


@on_virtual_time
async def test_a_group_in_a_session_runs_once_and_resumes_from_its_checkpoint():
    one, pages = client(), []
    async with one.session(30) as session:
        for _ in range(4):
            with contextlib.suppress(ZeroDivisionError, AlreadyDone):
                async with session.locks(["db", "b"], once_for="night") as held:
                    pages.append(held.checkpoint or 0)
                    await held.save_checkpoint(pages[-1] + 1)
                    _ = 1 / pages[-1]

    assert pages == [0, 1]


@pytest.mark.parametrize(
    ("ending", "query"),
    [
        ({}, ""),
        ({"failed": True}, "failed=true"),
        ({"outcome": "succeeded"}, "outcome=succeeded"),
        ({"exit_code": 0}, "outcome=succeeded&exitCode=0"),
        ({"exit_code": 3}, "failed=true&outcome=failed&exitCode=3"),
        ({"exit_code": 3, "outcome": "succeeded"}, "outcome=succeeded&exitCode=3"),
        ({"exit_code": -9}, "failed=true&outcome=failed&signal=SIGKILL"),
        ({"signal": "SIGTERM"}, "failed=true&outcome=failed&signal=SIGTERM"),
    ],
    ids=str,
)
@on_virtual_time
async def test_release_reports_the_outcome_exit_code_and_signal(ending, query):
    one = client()
    held = await one.lock("db", timeout=30, once_for="night").acquire()

    await held.release(**ending)

    assert urlsplit(one.io.sent[-1].path).query == query
    assert await is_done(one) == ("succeeded" in query)


@on_virtual_time
async def test_invalid_outcome_leaves_the_lock_held_and_names_the_argument():
    one = client()
    async with one.lock("db", timeout=30) as held:
        for wrong in ({"outcome": "ok"}, {"exit_code": "1"}, {"exit_code": 2**32}, {"signal": "?"}):
            with pytest.raises((TypeError, ValueError), match=f"^{next(iter(wrong))}: "):
                await held.release(**wrong)
        assert holders(one) == [held.owner]

    assert "?" not in one.io.sent[-1].path


@on_virtual_time
async def test_job_with_wait_zero_does_not_wait_out_an_outage():
    one = client()
    one.io.fate = lambda _call: Fate.NOT_SENT

    with pytest.raises(Unavailable):
        await one.lock("db", timeout=30, once_per="1h", wait=0).acquire()


@on_virtual_time
async def test_new_job_is_refused_at_once_at_the_limit_of_labelled_locks():
    one = MemoryClient(Node(table=LockTable(raised().freeze(), bounds=Bounds(labelled_locks=1))))
    async with one.lock("first", timeout=30, once_for="night"):
        began_s = one.io.now_s()

    with pytest.raises(QuotaExceeded, match="labelled_locks_max"):
        await one.lock("db", timeout=30, once_for="night", wait=60).acquire()

    assert one.io.now_s() - began_s < 1


@pytest.mark.parametrize(
    ("names", "options", "warning"),
    [
        (["db"], {"once_for": "1d"}, "looks like a period"),
        (["db"], {"once_for": "{{ ds }}"}, "nothing has expanded"),
        (["db"], {"once_for": "v1.2\u200b"}, "invisible"),
        (["db"], {"once_per": 24}, "once_per=24 means seconds"),
        (["db"], {"once_per": "1"}, "means seconds"),
        (["a,b"], {}, "not a list"),
        (["gpu/*"], {}, "not a pattern"),
        (["db"], {"once_for": "2026-12-26"}, None),
        (["db"], {"once_per": "24s"}, None),
        (["db"], {"once_per": 3600}, None),
    ],
    ids=str,
)
@on_virtual_time
async def test_suspicious_name_or_label_warns_once_and_still_works(
    names, options, warning, caplog, monkeypatch
):
    monkeypatch.setattr(name_warnings, "_logged_warnings", set())
    one = client()

    for _ in range(2):
        await (await one.locks(names, timeout=30, **options).acquire()).release()

    assert [warning in message for message in caplog.messages] == ([True] if warning else [])


@on_virtual_time
async def test_warnings_about_suspicious_names_are_capped(caplog, monkeypatch):
    monkeypatch.setattr(name_warnings, "_logged_warnings", set())
    one = client()

    for number in range(2 * name_warnings.WARNINGS_MAX):
        one.locks(["db", f"Smith, {number}"], timeout=30)

    assert len(caplog.messages) == name_warnings.WARNINGS_MAX
