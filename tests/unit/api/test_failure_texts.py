"""A release says why its work failed: what the cluster retains of that, and who sees it."""

import pytest
from msgspec.structs import replace

from gorilla.api.events.frames import EVENT_TYPE_NAMES, event_body
from gorilla.api.http.responses import encode_json
from gorilla.domain import limits
from gorilla.domain.table import LockTable
from gorilla.service.history.records import fold_events
from tests.support.api.access import ALL, grant, guarded_api
from tests.support.api.jobs import JobApi
from tests.support.api.server import running_api, send_raw
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time

ROUTES = ["lock", "group", "checkpoint"]


async def fail(api: JobApi, text: str, lock="job", route="lock", query="exitCode=3", **terms):
    grant = await api.start([lock, "db"] if route == "group" else lock, **terms or {"onceFor": "a"})
    path = f"groups/{grant['group']}" if route == "group" else f"locks/{lock}/{grant['token']}"
    if route == "checkpoint":
        body = {"checkpoint": 1, "release": True}
        await api.send("PUT", f"{path}/checkpoint?{query}", body, Gorilla_Failure=text)
    else:
        await api.send("DELETE", f"{path}?{query}", Gorilla_Failure=text)
    assert api.node.replica.table.lease_count == 0


def texts(table: LockTable, lock: str = "job") -> list[str]:
    return [run.failure for run in table.results.runs.items[lock].undone]


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize(("version", "text"), [(5, "no x://u:***@h\n\ufffd%zz"), (4, "")])
@on_virtual_time
async def test_the_cleaned_text_reaches_the_run_and_the_history_of_the_first_lock(
    route, version, text
):
    api = JobApi(Node(table=raised(version)))

    await fail(api, "%1B[31mno%20x://u:secret@h%0A%FF%zz", route=route)

    table = api.node.replica.table
    assert texts(table) == [text]
    assert table.results.runs.items["job"].last.exit_code == 3
    holds = fold_events(table.recent_events).holds
    assert [hold.failure for hold in holds] == [text, ""][: 1 + (route == "group")]
    assert {hold.outcome for hold in holds} == {"failed"}


@on_virtual_time
async def test_a_group_that_has_lost_its_labelled_lock_records_no_text():
    api = JobApi()
    grant = await api.start(["job", "db"], onceFor="a")
    await api.send("DELETE", "locks/job?reason=stuck")

    await api.send("DELETE", f"groups/{grant['group']}?exitCode=1", Gorilla_Failure="private")

    holds = fold_events(api.node.replica.table.recent_events).holds
    assert [hold.failure for hold in holds] == ["", ""]
    assert holds[-1].outcome == "failed"


@pytest.mark.parametrize("query", ["exitCode=0", ""])
@on_virtual_time
async def test_only_a_failure_has_a_text(query):
    api = JobApi()

    await fail(api, "chatter", query=query)

    assert b"chatter" not in b"".join(api.node.replica.table.freeze().chunks())


@on_virtual_time
async def test_a_run_that_did_not_start_has_a_text_and_uses_no_attempt():
    api, terms = JobApi(), {"schedule": "@yearly", "attempts": 1}

    await fail(api, "not%20found", query="exitCode=127&started=false", **terms)
    await fail(api, "crashed", **terms)

    assert texts(api.node.replica.table) == ["not found", "crashed"]
    assert (await api.start(**terms))["code"] == "attempts_exhausted"


@on_virtual_time
async def test_a_job_retains_its_latest_three_texts():
    api = JobApi()

    for text in ("1", "2", "3", "", "4"):
        await fail(api, text)

    assert texts(api.node.replica.table) == ["", "2", "3", "", "4"]


@on_virtual_time
async def test_a_full_table_drops_the_texts_of_the_job_that_failed_longest_ago():
    bounds = replace(limits.BOUNDS, locks_with_failure_texts=2)
    api = JobApi(Node(table=LockTable(raised(5).freeze(), bounds)))
    for lock in "abac":
        await fail(api, "why", lock)
    await api.send("DELETE", "jobs/c")

    await fail(api, "why", "d")

    table = api.node.replica.table
    assert [texts(table, lock) for lock in "abd"] == [["why", "why"], [""], ["why"]]
    assert table.results.runs.items["b"].last.failure == ""


async def test_a_header_with_raw_bytes_and_excess_length_does_not_fail_the_release():
    async with running_api() as api:
        body = {"owner": "a", "timeout": 60, "onceFor": "a"}
        token = (await api.ask("POST", "/api/v1/locks/job", json=body)).json["token"]
        response = await send_raw(
            api.port,
            b"DELETE /api/v1/locks/job/%b?failed=true HTTP/1.1\r\nHost: h\r\n" % token.encode()
            + b"Gorilla-Failure: %b\xc3\xa9\xff\r\n\r\n" % (b"x" * 7_000),
        )

        assert response.status == 204
        assert texts(api.node.replica.table) == ["x" * 1_019 + "é\ufffd"]


async def test_only_readers_of_the_job_see_the_text_and_no_event_audit_record_metric_or_log_has_it(
    caplog,
):
    caplog.set_level("DEBUG", "gorilla")
    async with guarded_api() as api:
        token = (await api.acquire("root", "job", onceFor="a")).json["token"]
        header = {"Gorilla-Failure": "private" + "%E2%82%AC" * 339}
        await api.ask("root", "DELETE", f"/api/v1/locks/job/{token}?exitCode=3", headers=header)
        paths = ("/api/v1/access/audit", "/api/v1/locks/job/explain", "/metrics")
        shown = [await api.ask("root", "GET", path) for path in paths]
        await api.allow("other", grant(ALL, prefixes=("other/",)))
        for path in ("search?q=job", "overview", "jobs", "jobs/job", "job-changes"):
            seen = [repr(await api.ask(who, "GET", f"/api/v1/{path}")) for who in ("root", "other")]
            assert ["private" in one for one in seen] == [True, False], path
        overview = await api.ask("root", "GET", "/api/v1/overview")
        table = api.node.replica.table

    assert texts(table) == ["private" + "€" * 339]
    released = table.recent_events[-1]
    assert EVENT_TYPE_NAMES[type(released)] == "released"
    assert [one.status for one in shown] == [200] * len(paths)
    ends = overview.json["mishaps"]
    assert "'exitCode': 3" in repr(ends)
    assert "private" not in repr((shown, ends, encode_json(event_body(released)), caplog.text))
