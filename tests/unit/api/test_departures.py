"""A machine leaves a job or is dismissed, and a schedule ends with its last machine."""

import asyncio

import pytest

from gorilla.domain import limits
from gorilla.domain.access import Right
from gorilla.domain.commands import LeaveJob
from gorilla.domain.events import LabelForgotten
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Departed
from gorilla.domain.table import LockTable
from gorilla.service.access.authentication import AccessMode
from gorilla.service.audit.departures import format_departure, parse_departure
from gorilla.service.audit.records import AuditQuery, sanitise_text
from tests.support.api.access import grant, guarded_api
from tests.support.api.machines import HOURLY, MachineApi, at, headers_of, raise_to_6
from tests.support.domain.builders import raised, reloaded
from tests.support.service.node import Node, on_virtual_time

NOTHING = {"left": [], "ended": []}
LEFT = {"left": [HOURLY], "ended": []}
ENDED = {"left": [HOURLY], "ended": [HOURLY]}
JOB = "/api/v1/jobs/job"


@on_virtual_time
async def test_a_schedule_ends_once_with_its_last_machine_and_runs_and_pauses_stay():
    api = MachineApi()
    await api.start_hourly(range(3), "web-1", "web-2")
    await api.send("PUT", "jobs/job/pause", {"for": 60})
    before, table = api.runs, api.node.replica.table

    responses = [await api.leave(one) for one in ("laptop", "web-1", "web-1", "web-2", "web-2")]

    assert responses == [NOTHING, LEFT, NOTHING, ENDED, NOTHING]
    assert (api.runs.schedules, api.runs.done, api.runs.pauses) == ((), before.done, before.pauses)
    assert [(x.expression, x.ended_by) for x in api.runs.ended] == [(HOURLY, "web-2")]
    (event,) = (one for one in table.recent_events if isinstance(one, LabelForgotten))
    assert (event.label, event.by) == (HOURLY, "web-2")
    assert reloaded(table).results.runs.items == table.results.runs.items
    assert await api.state(at(30)) == "unscheduled"


@on_virtual_time
async def test_one_schedule_is_left_in_any_spelling_and_a_dismissal_names_its_operator():
    api = MachineApi()
    for schedule in (HOURLY, "0 0 * * *"):
        await api.start_as("web 1/a", at(0), schedule=schedule)

    assert await api.leave("web 1/a", schedule="CRON_TZ=UTC 0 * * * 0-6") == ENDED
    dismissed = await api.send("DELETE", "jobs/job/machines/web%201%2Fa?by=ann&reason=sold")

    assert dismissed["ended"] == ["0 0 * * *"]
    assert (api.runs.ended[-1].ended_by, api.runs.ended[-1].ended_reason) == ("ann", "sold")


@pytest.mark.parametrize("comeback", ["start", "registration"])
@on_virtual_time
async def test_an_ended_schedule_comes_back_without_a_miss_and_repeats_no_due_time(comeback):
    api, respelled = MachineApi(), {"schedule": "0 * * * 0-6"}
    await api.start_as("web-1", at(0), attempts=1)
    await api.leave("web-1", at(0, "10:00"))

    if comeback == "start":
        await api.start_as("web-2", at(9), **respelled)
    else:
        await api.register("web-2", at(9), **respelled)

    job = await api.show(at(9, "50:00"))
    assert (job["problem"], api.runs.ended, list(api.starters)) == (False, (), ["web-2"])
    assert api.runs.schedules[0].attempts == 1
    repeat = await api.start_as("web-2", at(9, "50:00"), startedAt=f"{at(0)}Z".replace(" ", "T"))
    assert repeat["code"] == "already_done"
    assert await api.state(at(11)) == "missed"


@pytest.mark.parametrize("machines", [["web-1"], ["web-1", "web-2"]])
@on_virtual_time
async def test_only_a_later_start_undoes_a_departure_and_not_one_that_was_waiting(machines):
    api = MachineApi()
    await api.start_hourly(range(3), *machines)
    await api.leave("web-1", at(2, "10:00"))

    await api.start_as("web-1", at(2, "10:05"), startedAt="2027-03-01T02:00:00Z")
    (schedule,) = (*api.runs.schedules, *api.runs.ended)
    assert schedule.find_starter("web-1").left_wall_ms

    await api.start_as("web-1", at(3))
    assert (api.starters["web-1"].left_wall_ms, api.runs.ended) == (0, ())


@pytest.mark.parametrize(("hour", "expected"), [(3 + 7 * 24 - 1, LEFT), (3 + 7 * 24, ENDED)])
@on_virtual_time
async def test_a_machine_that_is_absent_for_seven_days_keeps_no_schedule_alive(hour, expected):
    api = MachineApi()
    await api.start_hourly(range(3), "web-1", "web-2")
    await api.start_as("web-1", at(hour))

    assert await api.leave("web-1") == expected


@pytest.mark.parametrize(
    ("former", "starts", "expected"),
    [(["web-1"], 3, ENDED), (["web-1"], 2, LEFT), (["web-1", "web-2"], 3, LEFT)],
)
@on_virtual_time
async def test_a_machine_that_a_regular_one_has_replaced_keeps_no_schedule_alive(
    former, starts, expected
):
    api = MachineApi()
    await api.start_hourly(range(3), *former)
    await api.start_hourly(range(3, 3 + starts), "web-3")

    assert await api.leave("web-3") == expected


@on_virtual_time
async def test_a_released_client_with_the_same_owner_on_another_machine_keeps_a_schedule_alive():
    api = MachineApi()
    for hour in range(2):
        await api.run(at(hour), owner="cron", schedule=HOURLY)
        await api.start_as("web-1", at(hour), owner="cron")

    assert await api.leave("web-1") == LEFT


@on_virtual_time
async def test_machines_that_have_left_give_their_places_to_one_that_registers():
    api = MachineApi()
    await api.start_hourly(range(3), "web-1")
    for number in range(limits.NEW_STARTERS_MAX):
        await api.register(f"trial-{number}", at(2))
        await api.leave(f"trial-{number}")

    await api.register("web-2", at(2))

    assert [await api.leave(one) for one in ("web-1", "web-2")] == [LEFT, ENDED]


@on_virtual_time
async def test_the_time_between_two_due_times_is_no_absence():
    api, monthly = MachineApi(), "0 0 1 * *"
    for machine in ("web-1", "web-2"):
        await api.start_as(machine, at(0), schedule=monthly)

    assert await api.leave("web-1", at(20 * 24)) == {"left": [monthly], "ended": []}


@on_virtual_time
async def test_a_registered_machine_keeps_a_schedule_alive_and_a_passing_one_does_not():
    api = MachineApi()
    await api.start_hourly(range(1), "web-1", "laptop")
    await api.start_as("web-1", at(1))
    await api.register("web-2", at(1, "10:00"))

    assert [await api.leave(one) for one in ("web-1", "web-2")] == [LEFT, ENDED]


@on_virtual_time
async def test_a_machine_leaves_only_when_both_of_its_users_have():
    api = MachineApi()
    await api.start_hourly(range(3), "ann@web-1", "bob@web-1")
    await api.start_as("root@web-1", at(2), by_hand=True)
    nameless = ({"owner": "cron", "machine": "web-1"}, {"Gorilla-Machine": "web-1"})

    assert await api.send("POST", "jobs/job/leave", nameless[0], **nameless[1]) == NOTHING
    responses = [await api.leave(f"{user}@web-1") for user in ("root", "bob", "bob")]

    assert responses == [NOTHING, LEFT, NOTHING]
    assert (api.starters["web-1"].left_wall_ms, api.starters["web-1"].sharing_users) == (0, ())
    assert await api.leave("ann@web-1") == ENDED


@on_virtual_time
async def test_ended_schedules_are_limited_and_go_when_the_job_is_retired_or_ages_out():
    bounds = Bounds(runs_kept_ms=60_000)
    api = MachineApi(Node(table=LockTable(raised().freeze(), bounds=bounds)))
    for minute in range(limits.ENDED_SCHEDULES_MAX + 1):
        await api.register("web-1", at(0), schedule=f"{minute} * * * *")
    await api.leave("web-1")
    assert (len(api.runs.ended), api.runs.holder) == (limits.ENDED_SCHEDULES_MAX, "cron")

    assert await api.send("DELETE", "jobs/job?schedule=1%20*%20*%20*%20*") is None
    assert len(api.runs.ended) == limits.ENDED_SCHEDULES_MAX - 1
    await asyncio.sleep(61)
    await api.start("other")

    assert (await api.leave("web-1"))["code"] == "not_found"


@on_virtual_time
async def test_a_departure_is_refused_with_its_cause():
    api, old = MachineApi(), MachineApi(Node(table=raised(5)))
    for one in (api, old):
        await one.start_as("web-1", at(0))
    await api.send("PUT", "policies?prefix=job", {"owners": ["cron"]})
    headerless = await api.send("POST", "jobs/job/leave", {"owner": "cron", "machine": "web-1"})

    invalid = [headerless, await api.leave("web-2", machine="web-1")]
    invalid.append(await api.leave("web-1", schedule="0 25 * * *"))

    assert [x["errors"][0]["field"] for x in invalid] == ["machine", "machine", "schedule"]
    assert (await api.leave("web-1", owner="eve"))["code"] == "forbidden"
    assert (await old.leave("web-1"))["code"] == "upgrade_unfinished"
    assert (await old.send("DELETE", "jobs/job/machines/web-1"))["code"] == "upgrade_unfinished"


@pytest.mark.parametrize("version_at_start", [5, 6])
async def test_an_identity_leaves_only_its_own_machine_and_both_calls_are_audited(version_at_start):
    async with guarded_api(node=Node(table=raised(version_at_start))) as api:

        async def leave(who: str, query: str = ""):
            body, headers = {"owner": "w", "machine": "web-1"}, headers_of("web-1")
            return await api.ask(who, "POST", f"{JOB}/leave{query}", json=body, headers=headers)

        api.node.clock.stop()
        for who, machine in (("shop", "web-1"), ("other", "web-2")):
            await api.allow(who, grant(Right.LOCK))
            body = {"owner": machine, "timeout": 600, "schedule": HOURLY}
            await api.ask(who, "POST", "/api/v1/locks/job", json=body, headers=headers_of(machine))
        await api.ask("root", "DELETE", "/api/v1/locks/job?reason=stuck")
        raise_to_6(api.node)

        assert (await leave("other")).json == NOTHING
        assert (await api.ask("shop", "DELETE", f"{JOB}/machines/web-2")).status == 403
        assert (await leave("shop", "?dry_run=true")).json["left"] == [HOURLY]
        await api.ask("root", "DELETE", f"{JOB}/machines/web-2?schedule=@hourly&reason=sold")
        found = (await api.ask("root", "GET", "/api/v1/access/audit?kind=act")).json["records"]

    dismissed, left = (parse_departure(one["reason"]) for one in found[:2])
    assert [one["identity"] for one in found[:2]] == ["root", "shop"]
    assert (left[:2], left.outcome.left) == (("web-1", "root"), (HOURLY,))
    assert dismissed == ("web-2", "", Departed((HOURLY,), (HOURLY,)), "sold")


class AuditedApi(MachineApi):
    def __init__(self) -> None:
        node = Node()
        access = node.access(AccessMode.OPEN)
        self._audit = node.audit(access)
        super().__init__(node, access=access, tokens=node.tokens, audit=self._audit)

    def read_audit(self) -> list[tuple[str, str]]:
        found = self._audit.trail.page(AuditQuery(limit=10)).records
        return [(one.outcome, one.reason) for one in reversed(found)]


@on_virtual_time
async def test_leaving_without_an_effect_does_not_crowd_out_the_operators_audit_records():
    api = AuditedApi()
    assert (await api.leave("web-1"))["code"] == "not_found"
    await api.start_as("web-1", at(0))

    assert (await api.leave("web-1", machine="web-2"))["code"] == "invalid_request"
    assert await api.leave("web-2") == NOTHING
    assert await api.send("DELETE", "jobs/job/machines/web-2") == NOTHING

    assert api.read_audit() == [("done", "[machine web-2] [ended none] [left none]")]


@on_virtual_time
async def test_the_audit_trail_states_the_effect_of_a_departure_only_once_it_is_known():
    api, body = AuditedApi(), {"owner": "cron", "machine": "web-1"}
    headers = headers_of("web-1") | {"Idempotency-Key": "7f9d1c-7f9d1c-7f9d1c"}
    await api.start_as("web-1", at(0))

    for is_deaf in (True, False):
        api.node.is_deaf = is_deaf
        await api.send("POST", "jobs/job/leave", body, **headers)
        await asyncio.sleep(1)  # records are sorted by time

    records = api.read_audit()
    assert records == [
        ("outcome_unknown", "[machine web-1] [user root]"),
        ("done", f"[repeat] [machine web-1] [user root] [ended {HOURLY}] [left {HOURLY}]"),
    ]
    # A restore would otherwise end the schedule at the time of the repeat, after later starts.
    assert [parse_departure(reason) for _, reason in records] == [None, None]


def test_an_audit_record_states_any_departure_and_a_cut_one_ends_nothing_else():
    command = LeaveJob("job", "a] [ended 0 * * * *] ü", (), user="b c")
    few, many = (tuple(f"{minute} 1 * * *" for minute in range(count)) for count in (2, 40))

    for left in (few, many):
        note = sanitise_text(format_departure(command, Departed(left, few[:1])))
        recorded = parse_departure(note)

        assert recorded[:2] == (command.machine, command.user)
        assert (recorded.outcome.left[:2], recorded.outcome.ended) == (few, few[:1])
