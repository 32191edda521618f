"""The start that a finding offers for a missed run causes no second alarm."""

import asyncio
import re

import pytest

from tests.support.api.job_sites import DAILY, HOURLY, JobMachines, at, stamp, watch
from tests.support.service.node import on_virtual_time


def read_offered_start(site):
    return re.search(r"--started-at (\S+)", site.told["command"])[1]


@pytest.mark.parametrize(
    ("is_registered", "hour"),
    [(False, 33), (False, 81), (True, 33)],
    ids=["one", "several", "first"],
)
@on_virtual_time
async def test_the_offered_start_for_a_miss_is_followed_only_by_the_recovery(is_registered, hour):
    site = JobMachines(DAILY) if is_registered else await watch(DAILY)
    if is_registered:
        await site.register(at(12))
    assert await site.check(at(hour)) == ["notStarted"]

    grant = await site.begin(at(hour, 5), startedAt=read_offered_start(site))
    await asyncio.sleep(120)

    assert (await site.check(), await site.causes()) == ([], ["notStarted"])
    await site.finish(grant)
    assert await site.check(at(hour, 10)) == ["recovered"]


@on_virtual_time
async def test_with_a_grace_beyond_the_next_due_time_the_offered_start_is_for_the_missed_one():
    site = JobMachines(HOURLY)
    await site.cron(at(3), grace=5400)
    assert await site.check(at(5, 40)) == ["notStarted"]
    assert read_offered_start(site) == stamp(4)

    await site.begin(at(5, 45), grace=5400, startedAt=stamp(4))

    assert await site.check(at(5, 47)) == []
