"""The audit trail over HTTP: audited actions, refusals, and warnings."""

import json

import pytest

from gorilla.domain.access import Right
from gorilla.service.access.authentication import AccessMode
from tests.support.api.access import grant, guarded_api

AUDIT = "/api/v1/access/audit"


async def fetch_audit_records(api, query="", who="root"):
    answered = await api.ask(who, "GET", f"{AUDIT}?{query}")
    assert answered.status == 200, answered.json
    return answered.json["records"]


async def test_every_change_that_needs_the_break_or_operate_permission_is_audited():
    async with guarded_api() as api:
        acts = {route.operation_id for route in api.api.api.router.routes if route.is_audited}

    assert acts == {
        "forceRelease", "requestRelease", "liftGap", "setPolicy", "dropPolicy", "takeSnapshot",
        "addMember", "removeMember", "moveMember", "transferLeadership", "drainMember",
        "undrainMember", "createToken", "rotateToken", "revokeToken",
        "deleteCheckpoint", "forgetRuns", "retireJob", "endHoldOff", "finaliseUpgrade",
        "pauseJob", "resumeJob", "dismissMachine", "leaveJob",
    }  # fmt: skip


async def test_an_audit_record_has_identity_address_target_reason_and_outcome():
    async with guarded_api() as api:
        await api.acquire("root", "a%2Fb", "ci")
        done = await api.ask("root", "DELETE", "/api/v1/locks/a%2Fb?reason=it%20hangs&by=anna")
        missing = await api.ask("root", "DELETE", "/api/v1/locks/a%2Fb", json={"reason": "again"})
        found = await fetch_audit_records(api, "kind=act")

    assert (done.status, missing.status) == (200, 404)
    last, first = found
    assert first["operation"] == "forceRelease"
    assert (first["identity"], first["address"], first["by"]) == ("root", "127.0.0.1", "anna")
    assert (first["target"], first["reason"], first["outcome"]) == ("a/b", "it hangs", "done")
    assert (last["reason"], last["outcome"]) == ("again", "lock_not_found")


@pytest.mark.parametrize("mode", list(AccessMode))
async def test_actions_are_audited_in_every_access_mode(mode):
    async with guarded_api(mode) as api:
        who = "root" if mode is AccessMode.ENFORCE else None
        asked = (
            ("PUT", "/api/v1/policies?prefix=a/", {"maxTimeout": 9}),
            ("DELETE", "/api/v1/policies?prefix=a/", None),
            ("POST", "/api/v1/cluster/leader", {"to": "n2"}),
            ("POST", "/api/v1/cluster/members/n2/drain", None),
            ("POST", "/api/v1/cluster/members/n2/drain?dry_run=true", None),
            ("POST", "/api/v1/cluster/finalise", None),
            ("POST", "/api/v1/cluster/end-hold-off", {"owner": "anna", "reason": "all stopped"}),
            ("POST", "/api/v1/snapshots", None),
        )
        for method, path, body in asked:
            await api.ask(who, method, path, json=body)
        found = await fetch_audit_records(api, "kind=act")

    assert [(one["operation"], one.get("target")) for one in reversed(found)] == [
        ("setPolicy", "a/"),
        ("dropPolicy", "a/"),
        ("transferLeadership", "n2"),
        ("drainMember", "n2"),
        ("finaliseUpgrade", None),
        ("endHoldOff", None),
        ("takeSnapshot", None),
    ]
    assert (found[1]["by"], found[1]["reason"]) == ("anna", "all stopped")
    assert {one["identity"] for one in found} == {who}
    assert found[0]["outcome"] == "archive_unavailable"


async def test_audit_records_name_a_token_and_never_contain_its_secret():
    async with guarded_api() as api:
        body = {"name": "ci", "grants": [{"may": ["lock"]}]}
        made = await api.ask("root", "POST", "/api/v1/access/tokens", json=body)
        again = await api.ask("root", "POST", "/api/v1/access/tokens/ci/rotate")
        await api.ask("root", "DELETE", "/api/v1/access/tokens/ci")
        refused = await api.ask(made.json["token"], "DELETE", "/api/v1/access/tokens/root")
        found = await fetch_audit_records(api)

    acts = [one for one in reversed(found) if one["kind"] == "act"]
    assert [(one["operation"], one["target"], one["outcome"]) for one in acts] == [
        ("createToken", "ci", "done"),
        ("rotateToken", "ci", "done"),
        ("revokeToken", "ci", "done"),
    ]
    assert refused.status == 401
    told = json.dumps(found)
    assert made.json["token"] not in told
    assert again.json["token"] not in told


@pytest.mark.parametrize("mode", list(AccessMode))
async def test_refused_callers_cannot_flood_the_audit_trail(mode, caplog):
    async with guarded_api(mode) as api:
        await api.allow("ci", grant(Right.LOCK))
        with caplog.at_level("INFO"):
            for who in ("ci", "gorilla_wrong", None) * 3:
                body = {"name": "x", "grants": [{"may": ["lock"]}]}
                assert (await api.ask(who, "POST", "/api/v1/access/tokens", json=body)).status in {
                    401,
                    403,
                }
        api.node.consensus.lose_leader()
        unsure = await api.ask("gorilla_other", "DELETE", "/api/v1/access/tokens/root")
        api.node.consensus.elect()
        found = await fetch_audit_records(api)

    assert unsure.status == 503
    assert {(one["kind"], one.get("identity"), one["count"]) for one in found} == {
        ("refused", "ci", 3),
        ("refused", None, 6),
    }
    assert len(caplog.messages) == 2


async def test_warn_mode_records_the_requests_that_would_be_refused():
    async with guarded_api(AccessMode.WARN) as api:
        await api.allow("ci", grant(Right.LOCK, prefixes=("a/",)))
        for who, lock in (("ci", "a%2F1"), ("ci", "b%2F1"), ("ci", "b%2F1"), (None, "b%2F2")):
            assert (await api.acquire(who, lock)).status in {200, 409}
        found = await fetch_audit_records(api, "kind=warned")

    told = {(one["identity"], one["right"], one["target"], one["count"]) for one in found}
    assert told == {("ci", "lock", "b/1", 2), (None, "lock", "b/2", 1)}
    assert "asks for a token" in next(one["reason"] for one in found if one["identity"] is None)


async def test_an_unauthorized_batch_in_warn_mode_is_audited_once_per_lock():
    async with guarded_api(AccessMode.WARN) as api:
        await api.allow("ci", grant(Right.LOOK))
        operations = [
            {
                "method": "POST",
                "path": f"/api/v1/locks/{lock}",
                "body": {"owner": "w", "timeout": 9},
            }
            for lock in ("one", "two")
        ]
        await api.ask("ci", "POST", "/api/v1/batch", json={"operations": operations})
        found = await fetch_audit_records(api, "kind=warned")

    assert {(one["target"], one["count"]) for one in found} == {("one", 1), ("two", 1)}


@pytest.mark.parametrize("mode", [AccessMode.WARN, AccessMode.ENFORCE])
async def test_a_refused_operation_of_a_batch_is_recorded_under_its_own_name(mode, caplog):
    async with guarded_api(mode) as api:
        await api.allow("shop", grant(Right.LOCK, prefixes=("shop/",)))
        operations = [
            {"method": "POST", "path": "/api/v1/locks/a", "body": {"owner": "w", "timeout": 9}},
            {"method": "DELETE", "path": f"/api/v1/locks/b/{'t' * 24}"},
        ]
        with caplog.at_level("INFO"):
            await api.ask("shop", "POST", "/api/v1/batch", json={"operations": operations})
        found = await fetch_audit_records(api)

    assert {(record["target"], record["operation"]) for record in found} == {
        ("a", "acquireLock"),
        ("b", "releaseLock"),
    }
    logged = str([vars(record) for record in caplog.records])
    assert "acquireLock" in logged
    assert "runBatch" not in logged


@pytest.mark.parametrize("mode", list(AccessMode))
async def test_reading_the_audit_trail_needs_operate_on_all_locks(mode):
    async with guarded_api(mode) as api:
        await api.allow("some", grant(Right.OPERATE, prefixes=("a/",)))
        await api.allow("breaker", grant(Right.BREAK))

        answers = [(await api.ask(who, "GET", AUDIT)).status for who in (None, "some", "breaker")]

    assert answers == [401, 403, 403]


async def test_the_audit_trail_is_paginated_and_rejects_invalid_queries():
    async with guarded_api() as api:
        for number in range(5):
            await api.ask("root", "DELETE", f"/api/v1/policies?prefix={number}")
        seen, cursor = [], ""
        while cursor is not None:
            page = (await api.ask("root", "GET", f"{AUDIT}?limit=2{cursor}")).json
            seen += [one["target"] for one in page["records"]]
            cursor = page["cursor"] and f"&cursor={page['cursor']}"
        faults = [
            (await api.ask("root", "GET", f"{AUDIT}?{query}")).status
            for query in ("kind=x", "from=2026-01-02T00:00:00&to=2026-01-01T00:00:00", "x=1")
        ]

    assert sorted(seen) == list("01234")
    assert page["source"] == "node"
    assert "ask every" not in page["detail"]
    assert faults == [400, 400, 400]


async def test_the_audit_record_for_deleting_a_run_label_names_the_label(caplog):
    async with guarded_api() as api:
        with caplog.at_level("INFO"):
            for query in ("label=v1.2&reason=bad%20tape", "label=v1.3", "reason=all"):
                await api.ask("root", "DELETE", f"/api/v1/runs/backup?{query}")
        found = await fetch_audit_records(api, "kind=act")

    assert [(one["target"], one["reason"]) for one in reversed(found)] == [
        ("backup", "[label v1.2] bad tape"),
        ("backup", "[label v1.3]"),
        ("backup", "all"),
    ]
    assert "[label v1.2]" in caplog.text


async def test_the_audit_record_for_retiring_a_schedule_names_the_schedule():
    async with guarded_api() as api:
        await api.acquire("root", "backup", schedule="0 22 * * *")
        await api.ask(
            "root", "DELETE", "/api/v1/jobs/backup?schedule=0%2022%20*%20*%20*&reason=old"
        )
        [found] = await fetch_audit_records(api, "kind=act")

    assert (found["reason"], found["outcome"]) == ("[schedule 0 22 * * *] old", "done")
