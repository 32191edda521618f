"""The hold-off after a restore shows in every response about it, and an operator can end it."""

import asyncio

import pytest

from gorilla.domain.commands import EndHoldOff, KeepSessionAlive
from gorilla.domain.outcomes import SessionNotFound
from gorilla.wire.times import format_timestamp
from tests.support.api.direct import ask, request_json
from tests.support.domain.builders import raised, reloaded
from tests.support.service.node import Node, on_virtual_time
from tests.support.service.restores import code, open_session, restore

ANNA = {"owner": "anna", "timeout": 100}
BERT = {"owner": "bert", "timeout": 9}
END = "cluster/end-hold-off"
WHY = {"owner": "olga", "reason": "all jobs were restarted"}


@on_virtual_time
async def test_the_overview_reports_abnormal_ends_only_since_the_restore():
    node = restore(Node(table=raised(4)))
    restored_ms = node.clock.wall_ms()
    await asyncio.sleep(100)

    assert (await request_json(node, "GET", "overview"))["mishapsSinceMs"] >= restored_ms


@pytest.mark.parametrize("level", [1, 4])
@on_virtual_time
async def test_the_end_time_of_the_hold_off_appears_in_status_explanations_refusals_and_findings(
    level,
):
    node = restore(Node(table=raised(level)))
    ends_at = format_timestamp(node.clock.wall_ms() + 300_000)
    await asyncio.sleep(100)

    refused = await ask(node, "POST", "locks/free", **BERT)
    explained = await request_json(node, "GET", "locks/free/explain")
    status = await request_json(node, "GET", "cluster")
    findings = (await request_json(node, "GET", "cluster/findings"))["findings"]

    for body in (refused.json, explained, status):
        assert body["holdOff"]["endsAt"] == ends_at
        assert body["holdOff"]["remaining"] == pytest.approx(200, abs=0.1)
    [finding] = (one for one in findings if one["grade"] == "bad")
    for text in (refused.json["detail"], explained["sentence"], finding["text"]):
        assert f"until {ends_at} UTC (in 3m 20s)" in text
        assert "gorilla cluster end-hold-off" in text
    assert refused.headers["retry-after"] == "5", "clients must notice an early end"
    assert node.cluster.readiness().ready

    await asyncio.sleep(201)
    assert (await request_json(node, "GET", "cluster"))["holdOff"] is None
    assert "holdOff" not in await request_json(node, "GET", "locks/free/explain")


@on_virtual_time
async def test_a_new_leader_of_an_idle_cluster_does_not_restart_the_hold_off():
    node = restore(Node())

    await asyncio.sleep(200)
    node.consensus.elect()
    await asyncio.sleep(103)
    entries = node.consensus.index
    node.consensus.elect()
    await asyncio.sleep(60)

    assert node.consensus.index == entries, "an idle cluster writes nothing after the hold-off"
    assert await code(node, "POST", "locks/x", **BERT) == 200


@on_virtual_time
async def test_ending_the_hold_off_is_idempotent_and_persistent(caplog):
    node = restore(Node())
    assert await code(node, "POST", "locks/x", "try", **BERT) == "recovering"
    assert await code(node, "POST", END, owner="olga") == "invalid_request"

    reports = [await request_json(node, "POST", END, key=key, **WHY) for key in ("k", "k", None)]

    assert [report["shortened"] for report in reports] == [True, True, False]
    assert {report["holdOff"] for report in reports} == {None}
    assert caplog.text.count("'olga' ended the hold-off early: 'all jobs were restarted'") == 1
    assert await code(node, "POST", "locks/x", "try", **BERT) == 200
    snapshot = reloaded(node.replica.table)
    assert snapshot.hold_until_ms <= snapshot.now_ms
    assert await code(restore(node), "POST", "locks/y", **BERT) == "recovering"


@on_virtual_time
async def test_a_cluster_of_version_3_must_be_finalised_before_its_hold_off_is_ended():
    node = restore(Node(table=raised(3)))

    refused = await ask(node, "POST", END, **WHY)

    assert refused.json["code"] == "upgrade_unfinished"
    assert "gorilla cluster finalise" in refused.json["detail"]


@on_virtual_time
async def test_the_hold_off_outlasts_the_last_keepalive_of_a_restored_session():
    lost = Node()
    alive, _abandoned = await open_session(lost, ttl=60), await open_session(lost, ttl=250)
    node = restore(lost, outage_s=10)
    await open_session(node, ttl=200)
    assert await code(node, "PUT", f"sessions/{alive}") == 200
    await asyncio.sleep(20)

    report = await request_json(node, "POST", END, **WHY)

    assert report["shortened"]
    assert report["holdOff"]["remaining"] == pytest.approx(40, abs=1)
    assert await code(node, "PUT", f"sessions/{alive}") == "session_not_found"
    await asyncio.sleep(39)
    assert await code(node, "POST", "locks/lost", **BERT) == "recovering"
    await asyncio.sleep(2)
    assert await code(node, "POST", "locks/lost", **BERT) == 200


@on_virtual_time
async def test_a_restored_sessions_keepalive_is_refused_after_the_hold_off_is_ended_early():
    lost = Node()
    session = await open_session(lost)
    node = restore(lost, outage_s=10)
    await asyncio.sleep(1)

    commands = (EndHoldOff(), KeepSessionAlive(session))
    _, kept = await asyncio.gather(*(node.commands.submit(one, None) for one in commands))

    assert kept == SessionNotFound()


@on_virtual_time
async def test_ending_the_hold_off_early_leaves_restored_leases_and_lock_delays_in_force():
    lost = Node()
    await request_json(lost, "PUT", "policies?prefix=slow", lockDelay=30)
    extended = await request_json(lost, "POST", "locks/extended", **ANNA)
    await request_json(lost, "POST", "locks/doubtful", **ANNA)
    node = restore(lost)
    await request_json(node, "PUT", f"locks/extended/{extended['token']}", timeout=200)
    await asyncio.sleep(0.1)

    await request_json(node, "POST", END, **WHY)

    assert await code(node, "POST", "locks/extended", **ANNA) == 200
    assert await code(node, "POST", "locks/doubtful", **BERT) == "lock_held"
    for lock, left_s in (("doubtful", 100), ("slow", 30)):
        refused = (await ask(node, "POST", f"locks/{lock}", **ANNA)).json
        assert refused["holdOff"]["remaining"] == pytest.approx(left_s, abs=1)
        assert "end-hold-off" not in refused["detail"]
    explained = await request_json(node, "GET", "locks/slow/explain")
    assert explained["holdOff"]["remaining"] == pytest.approx(30, abs=1)
    await asyncio.sleep(31)
    assert await code(node, "POST", "locks/slow", **ANNA) == 200
