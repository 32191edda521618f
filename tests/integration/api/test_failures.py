"""Failures are reported truthfully: either nothing was done, or the outcome is unknown."""

import logging
from datetime import UTC, datetime

import pytest
from typing_extensions import override

from gorilla.domain.outcomes import InRestoreHoldOff, LimitReached
from gorilla.service.cluster import ClusterService
from gorilla.service.errors import StartingError, StorageUnavailableError
from gorilla.service.history.writer import HistoryHealth
from gorilla.service.locks.service import LockService
from gorilla.service.ports import MemberProgress
from gorilla.service.replication.proposals import ProposalLimits
from gorilla.service.settings import LockSettings
from gorilla.service.snapshots.archive import StoreOutcomeUnknownError
from gorilla.service.snapshots.writer import SnapshotHealth
from gorilla.wire.problems import ProblemCode
from tests.support.api.cases.caller import expect_bad_fields, expect_lock, expect_problem
from tests.support.api.server import MemorySnapshots, running_api
from tests.support.service.node import Fate, Node, member, waiting
from tests.support.service.stalls import ignore_stalls

BODY = {"owner": "anna", "timeout": 30}
LOCK = "/api/v1/locks/a"
WRITES = [
    ("POST", LOCK, BODY),
    ("PUT", f"{LOCK}/token", {"timeout": 30}),
    ("DELETE", f"{LOCK}/token", None),
    ("DELETE", f"{LOCK}?reason=stuck", None),
    ("POST", f"{LOCK}/request-release", {"owner": "anna"}),
    ("PUT", "/api/v1/groups/group", {"timeout": 30}),
    ("DELETE", "/api/v1/groups/group", None),
    ("POST", "/api/v1/sessions", {"owner": "anna", "ttl": 30}),
    ("PUT", "/api/v1/sessions/session", {}),
    ("DELETE", "/api/v1/sessions/session", None),
    ("PUT", "/api/v1/policies?prefix=a", {"maxTimeout": 30}),
    ("DELETE", "/api/v1/policies?prefix=a", None),
]
READS = [
    ("GET", LOCK, None),
    ("GET", f"{LOCK}/token", None),
    ("GET", "/api/v1/locks", None),
    ("POST", "/api/v1/fencing/a", {"fencingToken": 1}),
    ("GET", "/api/v1/sessions/session", None),
    ("GET", "/api/v1/policies", None),
]
SINCE_AT = datetime(2025, 5, 4, 10, 11, 12, 900_000, tzinfo=UTC)
SINCE = {"failingSince": "2025-05-04T10:11:12", "failingSinceMs": 1_746_353_472_900}


def _node_with_short_deadlines(**limits: float) -> Node:
    ignore_stalls()
    return Node(
        bounds=ProposalLimits(leader_grace_s=0.02, **limits),  # type: ignore[arg-type]
        settings=LockSettings(request_deadline_s=0.1),
    )


@pytest.mark.parametrize(("method", "path", "body"), WRITES + READS)
async def test_requests_without_a_leader_fail_with_no_effect(
    method: str, path: str, body: object
) -> None:
    node = _node_with_short_deadlines()
    node.consensus.lose_leader()
    async with running_api(node) as api:
        answered = await api.ask(method, path, **({"json": body} if body else {}))

    expect_problem(answered, ProblemCode.NO_QUORUM)
    assert answered.headers["connection"] == "close"
    assert int(answered.headers["retry-after"]) >= 1
    assert not node.consensus.offered


async def test_stale_reads_and_cluster_status_are_served_without_a_leader() -> None:
    node = _node_with_short_deadlines()
    async with running_api(node) as api:
        await api.ask("POST", LOCK, json=BODY)
        node.consensus.lose_leader()

        shown = await api.ask("GET", f"{LOCK}?consistency=stale")
        listed = await api.ask("GET", "/api/v1/locks?consistency=stale")
        ruled = await api.ask("GET", "/api/v1/policies?consistency=stale")
        path = "/api/v1/fencing/a?consistency=stale"
        checked = await api.ask("POST", path, json={"fencingToken": 1})
        cluster = await api.ask("GET", "/api/v1/cluster")

    assert shown.json["held"]
    assert [lock["resource"] for lock in listed.json["locks"]] == ["a"]
    assert (ruled.status, ruled.json) == (200, {"policies": []})
    assert (checked.json["current"], checked.json["largest"]) == (True, 1)
    assert cluster.json["leader"] is None


@pytest.mark.parametrize(("method", "path", "body"), WRITES)
async def test_a_write_without_an_outcome_returns_outcome_unknown(
    method: str, path: str, body: object
) -> None:
    node = _node_with_short_deadlines()
    node.consensus.fate = Fate.DROP
    async with running_api(node) as api:
        answered = await api.ask(method, path, **({"json": body} if body else {}))

    expect_problem(answered, ProblemCode.OUTCOME_UNKNOWN)
    assert answered.headers["connection"] == "close"


async def test_batch_response_closes_the_connection_if_an_operation_found_no_leader() -> None:
    node = _node_with_short_deadlines()
    invalid = {"method": "POST", "path": LOCK, "body": {}}
    batch = {"operations": [{"method": "DELETE", "path": f"{LOCK}/token"}, invalid]}
    async with running_api(node) as api:
        served = await api.ask("POST", "/api/v1/batch", json=batch)
        node.consensus.lose_leader()
        cut_off = await api.ask("POST", "/api/v1/batch", json=batch)

    assert [result["status"] for result in served.json["results"]] == [404, 400]
    assert "connection" not in served.headers
    assert [result["status"] for result in cut_off.json["results"]] == [503, 400]
    assert cut_off.headers["connection"] == "close"


async def test_a_full_proposal_queue_returns_overloaded() -> None:
    async with running_api(_node_with_short_deadlines(pending_max=0)) as api:
        answered = await api.ask("POST", LOCK, json=BODY)

    expect_problem(answered, ProblemCode.OVERLOADED)
    assert "connection" not in answered.headers
    assert int(answered.headers["retry-after"]) >= 1


async def test_stopping_node_responds_with_the_draining_code() -> None:
    node = _node_with_short_deadlines()
    await node.proposals.drain(0.1)
    node.cluster.start_draining()
    async with running_api(node) as api:
        answered = await api.ask("POST", LOCK, json=BODY)
        ready = await api.ask("GET", "/_ready")

    expect_problem(answered, ProblemCode.DRAINING)
    assert answered.headers["connection"] == "close"
    expect_problem(ready, ProblemCode.DRAINING)


async def test_node_without_any_state_responds_with_the_starting_code() -> None:
    node = Node(elected=False)
    async with running_api(node) as api:
        answered = await api.ask("GET", f"{LOCK}?consistency=stale")

    expect_problem(answered, ProblemCode.STARTING)
    assert answered.headers["connection"] == "close"


class _StubLockService(LockService):
    """A lock service whose acquire returns or raises a given outcome."""

    def __init__(self, node: Node, end: object) -> None:
        # The real constructor is skipped; the parts come from the node.
        self.proposals, self.replica = node.proposals, node.replica
        self._end = end

    @override
    async def acquire(self, *_arguments: object):  # type: ignore[no-untyped-def,override]
        if isinstance(self._end, Exception):
            raise self._end
        return self._end


async def test_refusal_during_recovery_from_a_restore_has_a_retry_after_header() -> None:
    node = Node()
    async with running_api(node, locks=_StubLockService(node, InRestoreHoldOff(2_001))) as api:
        answered = await api.ask("POST", LOCK, json=BODY)

    expect_problem(answered, ProblemCode.RECOVERING)
    assert answered.headers["retry-after"] == "3"
    assert "connection" not in answered.headers


async def test_cluster_at_capacity_names_the_limit_in_its_error() -> None:
    node = Node()
    async with running_api(node, locks=_StubLockService(node, LimitReached("locks_max"))) as api:
        answered = await api.ask("POST", LOCK, json=BODY)

    assert "locks_max" in expect_problem(answered, ProblemCode.OVERLOADED)["detail"]


async def test_an_unexpected_error_is_logged_and_not_revealed_to_the_client(
    caplog: pytest.LogCaptureFixture,
) -> None:
    node = Node()
    secret = "the password is swordfish"
    async with running_api(node, locks=_StubLockService(node, RuntimeError(secret))) as api:
        with caplog.at_level(logging.ERROR, "gorilla.api"):
            answered = await api.ask("POST", LOCK, json=BODY, headers={"X-Request-Id": "id-7"})
        after = await api.ask("GET", "/_health")

    expect_problem(answered, ProblemCode.INTERNAL)
    assert b"swordfish" not in answered.content
    assert b"Traceback" not in answered.content
    assert "id-7" in caplog.text
    assert secret in caplog.text
    assert after.status == 200


async def test_at_level_debug_every_request_is_logged_by_its_route_and_never_with_its_token(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with running_api() as api:
        with caplog.at_level(logging.DEBUG, "gorilla.api"):
            await api.ask("GET", f"{LOCK}/swordfish", headers={"X-Request-Id": "id-8"})

    told = [record for record in caplog.records if getattr(record, "request_id", "") == "id-8"]
    assert len(told) == 1
    assert told[0].getMessage().startswith("GET /api/v1/locks/{resource}/{token}: 404 in ")
    assert "swordfish" not in caplog.text


# Readiness


async def test_a_follower_is_ready_and_does_not_lead() -> None:
    node = Node()
    node.consensus.leader = member("gorilla-2")
    async with running_api(node) as api:
        ready = await api.ask("GET", "/_ready")
        leads = await api.ask("GET", "/_ready?role=leader&verbose")

    assert ready.json == {"ready": True, "leader": False}
    problem = expect_problem(leads, ProblemCode.NOT_LEADER)
    assert {check["name"] for check in problem["checks"]} >= {"leader_known", "caught_up"}


async def test_a_node_without_a_leader_is_not_ready_and_says_why() -> None:
    node = Node(elected=False)
    async with running_api(node) as api:
        brief = await api.ask("GET", "/_ready")
        verbose = await api.ask("GET", "/_ready?verbose=1")
        alive = await api.ask("GET", "/_health")

    assert "checks" not in expect_problem(brief, ProblemCode.NO_QUORUM)
    checks = expect_problem(verbose, ProblemCode.NO_QUORUM)["checks"]
    assert [check["name"] for check in checks if not check["ok"]] == ["leader_known", "caught_up"]
    assert alive.status == 200


async def test_node_that_has_not_caught_up_reports_that_it_is_starting() -> None:
    node = Node()
    node.consensus.caught_up = False
    async with running_api(node) as api:
        expect_problem(await api.ask("GET", "/_ready"), ProblemCode.STARTING)


async def test_readiness_checks_have_the_names_that_the_api_maps_to_error_codes() -> None:
    """The API maps names of checks to codes; a renamed check must fail here."""
    readiness = Node().cluster.readiness()
    assert {check.name for check in readiness.checks} == {
        "leader_known",
        "caught_up",
        "not_draining",
    }


async def test_cluster_status_lists_every_member_by_name() -> None:
    node = Node()
    node.consensus.progress = (
        MemberProgress(
            member=member("gorilla-3"), connected=False, match_index=None, heard_s=3.14159
        ),
        MemberProgress(
            member=member("gorilla-0"), connected=True, match_index=0, heard_s=0.1, version="1.2.2"
        ),
    )
    async with running_api(node) as api:
        await api.ask("POST", LOCK, json=BODY)
        cluster = (await api.ask("GET", "/api/v1/cluster")).json

    members = {shown["name"]: shown for shown in cluster["members"]}
    assert list(members) == ["gorilla-0", "gorilla-1", "gorilla-3"]
    assert [shown["role"] for shown in members.values()] == ["follower", "leader", "unknown"]
    assert [shown["lag"] for shown in members.values()] == [1, 0, None]
    assert members["gorilla-3"]["heard"] == 3.142
    assert cluster["leader"] == {
        "id": "id-gorilla-1",
        "name": "gorilla-1",
        "http": "gorilla-1:4000",
    }
    assert cluster["held"] == 1


async def test_cluster_status_shows_when_snapshots_began_failing_but_not_the_error_text() -> None:
    node = Node()
    health = SnapshotHealth(configured=True, failing_since=SINCE_AT, last_error="db:5432 is down")
    failing = ClusterService(
        node.consensus, node.replica, node.clock, "1", snapshots=lambda: health
    )
    async with running_api(node, cluster=failing) as api:
        alarmed = await api.ask("GET", "/api/v1/cluster")
    async with running_api(node) as api:
        without = await api.ask("GET", "/api/v1/cluster")

    assert alarmed.json["snapshots"] == {
        "configured": True,
        "storedAt": None,
        "storedAtMs": None,
        **SINCE,
    }
    assert b"db:5432" not in alarmed.content
    assert without.json["snapshots"]["configured"] is False


async def test_cluster_status_shows_the_history_lag_but_not_the_error_text() -> None:
    node = Node()
    health = HistoryHealth(
        configured=True, behind=3, failing_since=SINCE_AT, last_error="db:5432 is down"
    )
    failing = ClusterService(node.consensus, node.replica, node.clock, "1", history=lambda: health)
    async with running_api(node, cluster=failing) as api:
        alarmed = await api.ask("GET", "/api/v1/cluster")
    async with running_api(node) as api:
        without = await api.ask("GET", "/api/v1/cluster")

    assert alarmed.json["history"] == {
        "configured": True,
        "behind": 3,
        **SINCE,
    }
    assert b"db:5432" not in alarmed.content
    nothing = {"behind": None, "failingSince": None, "failingSinceMs": None}
    assert without.json["history"] == {"configured": False, **nothing}
    assert (without.json["waiting"], without.json["sessions"]) == (0, 0)


async def test_the_lock_list_counts_holders_and_waiters() -> None:
    node = Node()
    async with running_api(node) as api:
        for owner in ("a", "b"):
            body = {"owner": owner, "timeout": 60, "mode": "shared"}
            await api.ask("POST", "/api/v1/locks/read", json=body)
        await api.ask("POST", "/api/v1/locks/alone", json=BODY)
        queueing = await waiting(node, "c", lock="read")
        listed = await api.ask("GET", "/api/v1/locks?owner=a")
        alone = await api.ask("GET", "/api/v1/locks?prefix=alone")
        queueing.cancel()

    [lock] = listed.json["locks"]
    assert (lock["resource"], lock["holders"], lock["waiting"]) == ("read", 2, 1)
    [other] = alone.json["locks"]
    assert not {"holders", "waiting"} & other.keys()


# Snapshots


async def test_snapshot_routes_report_that_no_database_is_configured() -> None:
    async with running_api() as api:
        for method in ("GET", "POST"):
            answered = await api.ask(method, "/api/v1/snapshots")
            problem = expect_problem(answered, ProblemCode.ARCHIVE_UNAVAILABLE)
            assert "no database is configured" in problem["detail"]


async def test_snapshots_are_taken_and_listed() -> None:
    async with running_api(snapshots=MemorySnapshots()) as api:
        first = await api.ask("POST", "/api/v1/snapshots")
        second = await api.ask("POST", "/api/v1/snapshots")
        listed = await api.ask("GET", "/api/v1/snapshots?limit=1")
        bad = await api.ask("GET", "/api/v1/snapshots?limit=0")

    assert (first.status, first.json["id"]) == (201, 1)
    assert first.json["createdAt"] == "2025-05-04T10:11:12"
    assert listed.json == {"snapshots": [second.json]}
    expect_bad_fields(bad, "limit")


async def test_a_node_that_belongs_to_no_cluster_yet_takes_no_snapshot() -> None:
    snapshots = MemorySnapshots()
    snapshots.failure = StartingError("this node belongs to no cluster yet")
    async with running_api(snapshots=snapshots) as api:
        answered = await api.ask("POST", "/api/v1/snapshots")

    expect_problem(answered, ProblemCode.STARTING)


async def test_a_database_outage_is_reported_and_locks_keep_working() -> None:
    snapshots = MemorySnapshots()
    snapshots.failure = StorageUnavailableError("the database at db:5432 can't be reached")
    async with running_api(snapshots=snapshots) as api:
        answered = await api.ask("POST", "/api/v1/snapshots")
        lock = await api.ask("POST", LOCK, json=BODY)
        ready = await api.ask("GET", "/_ready")

    assert "db:5432" in expect_problem(answered, ProblemCode.ARCHIVE_UNAVAILABLE)["detail"]
    assert expect_lock(lock)
    assert ready.status == 200


async def test_a_snapshot_that_may_have_been_stored_returns_outcome_unknown() -> None:
    snapshots = MemorySnapshots()
    snapshots.failure = StoreOutcomeUnknownError("database db:5432/x does not respond in time")
    async with running_api(snapshots=snapshots) as api:
        answered = await api.ask("POST", "/api/v1/snapshots")

    expect_problem(answered, ProblemCode.OUTCOME_UNKNOWN)


# Metrics
