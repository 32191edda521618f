"""A standby whose run another machine completed is not reported as an incident."""

import asyncio

from gorilla.api.events.frames import event_body
from gorilla.cli.lock.watch import _format_event_detail
from gorilla.domain.events import LeftEvent
from tests.support.api.history import running_history_api
from tests.support.waiting import eventually


async def test_waiter_for_a_finished_job_gets_already_done_and_is_not_recorded_as_failed():
    async with running_history_api() as past:
        api = past.api

        async def start(owner, wait):
            body = {"owner": owner, "timeout": 60, "wait": wait, "onceFor": "night"}
            return (await api.ask("POST", "/api/v1/locks/backup", json=body)).json

        held = await start("web-1", 0)
        assert (await start("impatient", 0.01))["code"] == "wait_timeout"
        await eventually(lambda: not api.node.replica.table.waiters)
        standby = asyncio.create_task(start("web-2", 30))
        await eventually(lambda: len(api.node.replica.table.waiters) == 1)
        await api.ask("DELETE", f"/api/v1/locks/backup/{held['token']}?exitCode=0")
        assert (await standby)["code"] == "already_done"
        while await past.writer.step() or past.writer.health().behind:
            continue
        waits = (await api.ask("GET", "/api/v1/history?kind=wait")).json["entries"]
        events = api.node.event_log.after(0, 100)

    timed_out, stood_by = (event_body(one) for one in events if isinstance(one, LeftEvent))
    assert [one["owner"] for one in waits] == ["impatient"]
    assert (stood_by.why, stood_by.already_done) == ("refused", True)
    assert timed_out.already_done is not True
    assert _format_event_detail(stood_by).endswith("another holder did the run")
