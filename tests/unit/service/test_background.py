"""Work that a node does again and again goes on after an error, and the error is reported."""

import asyncio

import pytest

from gorilla.service.background import RESTART_S, RETRY_S, WORK, Recurring, keep_running
from tests.support.service.node import on_virtual_time


def reported() -> list[tuple[str, str]]:
    """Return the list to which the reports of the running loop are added."""
    reports: list[tuple[str, str]] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _loop, context: reports.append((context[WORK], str(context["exception"])))
    )
    return reports


@pytest.mark.parametrize(("interval_s", "pause_s"), [(5, 5), (0, RETRY_S)])
@on_virtual_time
async def test_a_step_that_fails_is_reported_and_done_again_after_a_pause(interval_s, pause_s):
    loop, reports, steps_s = asyncio.get_running_loop(), reported(), []

    def step():
        steps_s.append(loop.time())
        if len(steps_s) < 3:
            raise ValueError(f"error {len(steps_s)}")

    Recurring(loop, "work", step, interval_s, lambda: len(steps_s) < 3).start_now()
    await asyncio.sleep(60)

    assert [at_s - steps_s[0] for at_s in steps_s] == pytest.approx([0, pause_s, 2 * pause_s])
    assert reports == [("work", "error 1"), ("work", "error 2")]


@on_virtual_time
async def test_there_is_one_chain_of_steps_however_often_it_is_started_and_a_stop_ends_it():
    steps = []
    recurring = Recurring(asyncio.get_running_loop(), "work", lambda: steps.append(1), 1)

    recurring.start()
    recurring.start(0)
    recurring.start_now()
    await asyncio.sleep(3.5)
    recurring.stop()
    await asyncio.sleep(60)

    assert len(steps) == 3


@on_virtual_time
async def test_a_task_that_fails_is_reported_and_started_again_until_it_returns():
    loop, reports, starts_s = asyncio.get_running_loop(), reported(), []

    async def work():
        starts_s.append(loop.time())
        if len(starts_s) == 1:
            raise ValueError("error")

    await keep_running("work", work)

    assert [at_s - starts_s[0] for at_s in starts_s] == pytest.approx([0, RESTART_S])
    assert reports == [("work", "error")]
