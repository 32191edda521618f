"""Which machines a schedule remembers as its starters."""

import pytest

from gorilla.domain import limits
from tests.support.api.jobs import JobApi, wall_ms
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time


def at(hour: int) -> str:
    return f"2027-03-01 {hour:02}:00"


async def start(api: JobApi, hour: int, *machines: str, **fields) -> None:
    for machine in machines:
        owner = f"root@{machine}:{100 + hour}-0a1b2c"
        await api.run(at(hour), owner=owner, schedule="0 * * * *", **fields)


def starters(api: JobApi):
    (schedule,) = api.node.replica.table.results.runs.items["job"].schedules
    return {one.machine: one for one in schedule.starters}


def regulars(api: JobApi) -> dict[str, int]:
    """Return the hour of the latest due time of each regular machine."""
    found = (one for one in starters(api).values() if one.is_regular)
    return {one.machine: (one.last_due_wall_ms - wall_ms(at(0))) // 3_600_000 for one in found}


@on_virtual_time
async def test_a_standby_counts_although_its_work_is_done_and_its_absence_is_recorded():
    api = JobApi()
    for hour in range(6):
        await start(api, hour, "web-1", *["web-2"] * (hour < 3))
    assert regulars(api) == {"web-1": 5, "web-2": 2}

    await start(api, 6, "web-1", "web-2")
    await start(api, 7, "web-2", "web-1")

    assert regulars(api) == {"web-1": 7, "web-2": 7}
    returned = starters(api)["web-2"]
    assert returned.absent_after_wall_ms == wall_ms(at(2))
    assert returned.returned_wall_ms == pytest.approx(wall_ms(at(6)), abs=1_000)
    assert starters(api)["web-1"].returned_wall_ms == 0


@on_virtual_time
async def test_starts_during_a_pause_count_and_repeats_of_old_due_times_do_not():
    api = JobApi()
    await start(api, 0, "web-1", "web-2")
    await api.send("PUT", "jobs/job/pause", {"for": 86_400})
    for hour in range(1, 5):
        await start(api, hour, "web-1", *["web-2"] * (hour < 3))

    await start(api, 4, "web-2", "laptop", startedAt="2027-03-01T03:00:00Z")

    assert regulars(api) == {"web-1": 4, "web-2": 2}
    assert "laptop" not in starters(api)


@on_virtual_time
async def test_pods_neither_become_regular_nor_displace_an_absent_machine():
    api, machines = JobApi(), [f"web-{number}" for number in range(limits.REGULAR_STARTERS_MAX)]
    for hour in range(6):
        await start(api, hour, *machines)

    for hour in range(6, 12):
        await start(api, hour, *(f"pod-{hour}-{number}" for number in (1, 1, 1, 2, 3, 4, 5)))

    assert regulars(api) == dict.fromkeys(machines, 5)
    assert len(starters(api)) == limits.REGULAR_STARTERS_MAX + limits.NEW_STARTERS_MAX


@on_virtual_time
async def test_new_regular_machines_displace_those_that_are_absent_longest():
    api = JobApi()

    for hour in range(15):
        await start(api, hour, f"a{hour // 3}", f"b{hour // 3}")

    assert set(regulars(api)) == {f"{x}{generation}" for x in "ab" for generation in (1, 2, 3, 4)}


@on_virtual_time
async def test_no_starter_is_recorded_before_the_upgrade_is_finalised():
    api = JobApi(Node(table=raised(4)))

    await start(api, 0, "web-1")

    assert starters(api) == {}
