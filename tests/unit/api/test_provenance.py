"""What a job's starts and registrations say about themselves, and what the table makes of it."""

import asyncio

import pytest
from msgspec.structs import replace

from gorilla.consensus.snapshots.format import CHUNK_BYTES_MAX
from gorilla.domain import limits
from gorilla.domain.commands import DueTime, Provenance
from gorilla.domain.labels import scheduled_label
from gorilla.domain.outcomes import Granted
from gorilla.domain.state import results as records
from gorilla.domain.table import LockTable
from gorilla.wire import job_provenance
from tests.support.api.jobs import wall_ms
from tests.support.api.machines import HOURLY, MachineApi, at, headers_of, raise_to_6
from tests.support.domain.builders import raised, reloaded
from tests.support.service.acquiring import request_lock
from tests.support.service.lagging import LaggingNode
from tests.support.service.node import Node, on_virtual_time

LABELLED = {"owner": "cron", "timeout": 600, "onceFor": "v1"}


def test_the_table_takes_every_text_that_the_headers_allow():
    for name in ("MACHINE_CHARS_MAX", "USER_CHARS_MAX", "DESCRIPTION_CHARS_MAX"):
        assert getattr(job_provenance, name) == getattr(limits, name)


@pytest.mark.parametrize(
    ("path", "fields", "headers"),
    [
        ("locks/job", {"onceFor": "v1"}, {}),
        ("locks/job", {"onceFor": "2027-03-01"}, {"Gorilla-Period": "86400"}),
        ("locks/job", {"schedule": HOURLY}, {}),
        ("locks", {"resources": ["job", "db"], "schedule": HOURLY}, {}),
    ],
)
@on_virtual_time
async def test_every_kind_of_start_records_its_machine_and_description(path, fields, headers):
    api, headers = MachineApi(), headers | headers_of("größer 1", "Backs up")

    grant = await api.send("POST", path, {"owner": "cron", "timeout": 60, **fields}, **headers)

    table = api.node.replica.table
    assert reloaded(table).results.work["job"].find_machine("cron") == "größer 1"
    await api.finish(grant)
    assert (api.runs.last.known_machine, api.runs.description) == ("größer 1", "Backs up")
    assert list(table.results.runs.items) == ["job"]


@on_virtual_time
async def test_a_snapshot_has_the_machine_of_a_waiter():
    api = MachineApi()
    grant = await api.start(onceFor="v1")
    waiting = asyncio.create_task(api.start_as("web-2", at(0), wait=20))
    await asyncio.sleep(1)

    assert [x.machine for x in reloaded(api.node.replica.table).freeze().waiters] == ["web-2"]
    await api.finish(grant)
    await waiting


@on_virtual_time
async def test_a_waiter_keeps_its_machine_and_a_lost_run_says_whether_it_was_forced():
    api = MachineApi()
    await api.send("POST", "locks/job", LABELLED | {"timeout": 1}, **headers_of("web-1"))
    await api.send("POST", "locks/job", LABELLED | {"wait": 20}, **headers_of("web-2"))

    await api.send("DELETE", "locks/job?reason=stuck")

    assert [(x.machine, x.is_forced) for x in api.runs.undone] == [
        ("web-1", False),
        ("web-2", True),
    ]


@on_virtual_time
async def test_a_description_stays_until_a_start_or_a_registration_changes_it():
    api = MachineApi()
    await api.start_as("web-1", at(0), description="old")
    await api.start_as("web-2", at(0))
    assert api.runs.description == "old"

    await api.register("web-3", at(0, "10:00"), description="new")
    assert (api.runs.description, api.starters["web-3"].has_started) == ("new", False)

    await api.start_as("web-1", at(1), description="")
    assert api.runs.description == ""


@on_virtual_time
async def test_malformed_headers_are_repaired_and_a_repeat_with_others_is_replayed():
    api, key = MachineApi(), {"Idempotency-Key": "7f9d1c-7f9d1c-7f9d1c"}
    odd = {"Gorilla-Machine": "%00%FF" + "x" * 999, "Gorilla-Description": "a%0Ab" * 999}

    first = await api.send("POST", "locks/job", LABELLED, **key, **odd)
    again = await api.send("POST", "locks/job", LABELLED, **key, **headers_of("web-2"))

    assert again["token"] == first["token"]
    assert api.runs.description.startswith("a ba b")


@on_virtual_time
async def test_below_version_6_the_facts_are_dropped_and_a_wait_outlasts_the_finalising():
    api = MachineApi(Node(table=raised(5)))
    assert await api.register("web-3", at(0), description="text") is None
    grant = await api.start(schedule=HOURLY)
    waiting = asyncio.create_task(api.start_as("web-2", at(0), description="text", wait=20))
    await asyncio.sleep(1)
    table = api.node.replica.table
    assert (len(table.waiters), api.runs.description, list(api.starters)) == (1, "", ["cron"])
    assert reloaded(table).results.runs.items == table.results.runs.items

    raise_to_6(api.node)
    await api.finish(grant, "exitCode=1")

    assert "token" in await waiting
    await api.start_as("web-2", at(1), description="text")
    assert (api.runs.description, list(api.starters)) == ("text", ["web-2"])


@on_virtual_time
async def test_a_node_that_has_not_seen_the_finalising_starts_a_job_without_its_facts():
    api, owner, due_ms = MachineApi(Node(table=raised(5))), "root@web-1:7", wall_ms(at(3))
    lagging = LaggingNode(api.node)
    raise_to_6(api.node)
    for hour in range(3):
        await api.start_as("web-1", at(hour), owner=owner, description="old")
    api.set_time(at(3))

    outcome = await request_lock(
        lagging.locks,
        lock="job",
        holder=owner,
        ttl_ms=60_000,
        once_for=scheduled_label("2027-03-01T03:00", HOURLY),
        due=DueTime(HOURLY, "UTC", 0, due_ms, due_ms, wall_ms(at(2))),
        provenance=Provenance("web-1", "root", "new"),
    )

    assert isinstance(outcome, Granted)
    (starter,) = api.starters.values()
    assert (starter.last_due_wall_ms, starter.is_regular, starter.sharing) == (due_ms, True, None)
    assert api.runs.description == "old"
    assert (await api.leave("web-1"))["ended"] == [HOURLY]


@pytest.mark.parametrize(
    ("owner", "is_regular"), [("root@web-1:7-0a1b", True), ("root@pod-7:7", False), ("cron", False)]
)
@on_virtual_time
async def test_a_machine_that_was_known_by_its_owner_is_no_lost_standby(owner, is_regular):
    api = MachineApi()
    for hour in range(3):
        await api.run(at(hour), owner=owner, schedule=HOURLY)

    await api.register("web-1", at(2, "30:00"), owner=owner)
    await api.start_as("web-1", at(3), owner=owner)

    assert {name: x.is_regular for name, x in api.starters.items()} == {"web-1": is_regular}


@on_virtual_time
async def test_the_told_machine_decides_whether_a_late_start_repeats_its_own_work():
    api, clone = MachineApi(), {"owner": "root@image:7", "grace": 3_500}
    await api.start_as("web-1", at(0), **clone)

    assert "scheduleWarning" not in await api.start_as("web-2", at(0, "40:00"), **clone)
    assert "scheduleWarning" in await api.start_as("web-1", at(0, "40:00"), grace=3_500)


def test_the_largest_record_of_a_job_fits_into_a_snapshot():
    def text(chars: int) -> str:
        return "\N{GORILLA}" * chars

    name, big = text(limits.OWNER_CHARS_MAX), 2**62
    holder, expression = text(limits.HOLDER_CHARS_MAX), "0" * limits.LABEL_CHARS_MAX
    user = records.StarterUser(
        text(limits.USER_CHARS_MAX), text(limits.IDENTITY_CHARS_MAX), big, big
    )
    users = (user,) * limits.USERS_PER_STARTER_MAX
    sharing = records.Sharing(tuple(one.name for one in users), big, big, big)
    machine = text(limits.MACHINE_CHARS_MAX)
    starter = records.Starter(machine, *[big] * 5, users=users, sharing=sharing, left_wall_ms=big)
    starters = (starter,) * (limits.REGULAR_STARTERS_MAX + limits.NEW_STARTERS_MAX)
    schedule = records.Schedule(expression, name, big, holder, *[big] * 4, starters=starters)
    run = records.JobRun(name, holder, big, big, records.RunEndStatus.LOST, machine=machine)
    starts = (records.PausedStart(expression, big, big),) * limits.STARTS_PER_PAUSE_MAX
    runs = records.RunHistory(
        name,
        big,
        done=(run,) * limits.LABELS_PER_LOCK_MAX,
        undone=(run,) * limits.UNSUCCESSFUL_RUNS_MAX,
        schedules=(schedule,) * limits.SCHEDULES_PER_LOCK_MAX,
        pauses=(records.JobPause(big, big, name, name, starts),) * limits.PAUSES_PER_LOCK_MAX,
        ended=(replace(schedule, ended_by=name, ended_reason=name),) * limits.ENDED_SCHEDULES_MAX,
    )

    table = LockTable(replace(raised().freeze(), runs=[runs]))

    assert reloaded(table).results.runs.items == {name: runs}
    assert max(map(len, table.freeze().chunks())) <= CHUNK_BYTES_MAX


# Two users of one machine


@on_virtual_time
async def test_the_second_user_of_a_machine_is_warned_until_one_of_them_stops():
    api = MachineApi()
    assert "scheduleWarning" not in await api.start_as("ann@web-1", at(0))
    assert "(ann, bob)" in (await api.start_as("bob@web-1", at(0)))["scheduleWarning"]
    assert "scheduleWarning" not in await api.start_as("eve@web-2", at(0))

    await api.start_as("bob@web-1", at(1))
    assert api.starters["web-1"].sharing_users == ("ann", "bob")
    await api.start_as("bob@web-1", at(2))

    starter = api.starters["web-1"]
    assert (starter.sharing_users, [one.name for one in starter.users]) == ((), ["bob"])
    past = [starter.find_sharing_users(wall_ms(at(0)) + ms) for ms in (-1, 60_000, 7_300_000)]
    assert past == [(), ("ann", "bob"), ()]


@on_virtual_time
async def test_of_two_simultaneous_users_the_skipped_one_is_warned():
    api = MachineApi()

    starts = (api.start_as(f"{user}@web-1", at(0), wait=20) for user in ("ann", "bob"))
    responses = await asyncio.gather(*starts)

    assert {(x.get("code"), "scheduleWarning" in x) for x in responses} == {
        (None, False),
        ("already_done", True),
    }


@on_virtual_time
async def test_a_start_by_hand_and_a_job_that_has_moved_to_another_user_are_not_shared():
    api = MachineApi()
    await api.start_hourly(range(2), "ann@web-1")

    await api.start_as("root@web-1", at(1), by_hand=True)
    await api.register("bob@web-1", at(1))
    await api.start_as("bob@web-1", at(1, "10:00"))
    await api.start_hourly(range(2, 4), "bob@web-1")

    assert api.starters["web-1"].sharing is None


@on_virtual_time
async def test_users_whose_starts_are_minutes_apart_share_a_job_from_their_second_due_time():
    api, shared = MachineApi(), []
    for hour in range(2):
        await api.start_as("ann@web-1", at(hour))
        await api.start_as("bob@web-1", at(hour, "05:00"))
        shared.append(api.starters["web-1"].sharing_users)

    assert shared == [(), ("ann", "bob")]


# A registration is not a start


@on_virtual_time
async def test_a_registered_machine_is_forgotten_once_it_has_skipped_a_due_time():
    api = MachineApi()
    for machine in ("web-1", "web-2", "deployer"):
        await api.register(machine, at(0, "30:00"))

    await api.start_hourly(range(1, 2), "web-1", "web-2")
    streaks = {name: one.streak for name, one in api.starters.items()}
    assert streaks == {"deployer": 0, "web-1": 1, "web-2": 1}
    await api.start_hourly(range(2, 3), "web-1")
    assert set(api.starters) == {"web-1", "web-2"}


@on_virtual_time
async def test_an_earlier_pause_does_not_excuse_the_first_miss_of_a_registered_job():
    api = MachineApi()
    await api.register("web-1", at(0), schedule="0 22 * * *")
    await api.send("PUT", "jobs/job/pause", {"for": 60})

    assert await api.state(at(24)) == "missed"


@pytest.mark.parametrize("starts_once", [False, True])
@on_virtual_time
async def test_of_two_lines_that_were_registered_together_neither_replaces_the_other(starts_once):
    api, dead, alive = MachineApi(), "0 5 * * *", "0 9 * * *"
    for schedule in (dead, alive):
        await api.register("web-1", at(0), schedule=schedule)
    if starts_once:
        await api.start_as("web-1", at(5), schedule=dead)

    starts = [await api.start_as("web-1", at(hour), schedule=alive) for hour in (9, 33)]

    assert not any("scheduleWarning" in one for one in starts)
    assert await api.state(at(34)) == "missed"


@on_virtual_time
async def test_a_start_leaves_another_schedule_that_is_only_registered_as_it_is():
    api = MachineApi()
    await api.register("web-1", at(0), schedule="0 0 1 * *")
    (before,) = api.runs.schedules

    await api.start_hourly(range(2), "web-1")

    assert api.runs.schedules[0] == before


@on_virtual_time
async def test_a_start_with_a_time_before_the_registration_is_the_first_start():
    api = MachineApi()
    await api.register("web-1", at(0, "00:05"))

    await api.start_as("web-1", at(0, "00:06"), startedAt="2027-03-01T00:00:00Z")

    assert api.runs.schedules[0].has_started
    assert api.starters["web-1"].has_started


@on_virtual_time
async def test_at_the_limit_a_registered_schedule_goes_before_one_that_has_started():
    api = MachineApi()
    for minute in range(limits.SCHEDULES_PER_LOCK_MAX - 1):
        await api.start_as("web-1", at(0, f"{minute:02}:00"), schedule=f"{minute} * * * *")
    await api.register("web-1", at(0, "20:00"), schedule="40 * * * *")

    await api.start_as("web-1", at(0, "30:00"), schedule="30 * * * *")

    assert all(one.has_started for one in api.runs.schedules)
