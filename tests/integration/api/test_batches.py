"""Batch requests: their commands are proposed together, and each operation fails separately."""

from prometheus_client import CollectorRegistry

from gorilla.service.replication.proposals import ProposalLimits
from gorilla.service.settings import LockSettings
from tests.support.api.cases.batches import BATCH, codes, operation
from tests.support.api.server import RunningApi, running_api
from tests.support.service.node import Fate, Node
from tests.support.service.stalls import ignore_stalls

BODY = {"owner": "anna", "timeout": 30}


async def send_batch(api: RunningApi, *operations: dict[str, object]) -> list[dict[str, object]]:
    answered = await api.ask("POST", BATCH, json={"operations": list(operations)})
    assert answered.status == 200, answered
    return answered.json["results"]


def acquire(name: object) -> dict[str, object]:
    return operation("POST", f"/api/v1/locks/{name}", BODY)


def node_with_short_deadlines(**limits: float) -> Node:
    ignore_stalls()
    bounds = ProposalLimits(leader_grace_s=0.02, **limits)
    return Node(bounds=bounds, settings=LockSettings(request_deadline_s=0.1))


async def test_all_commands_of_a_batch_go_to_the_leader_together() -> None:
    async with running_api() as api:
        given = await send_batch(api, *map(acquire, range(200)))

    [batch] = api.node.consensus.offered
    assert codes(given) == [200] * 200
    assert len(batch.commands) == 200


async def test_each_batch_operation_fails_definitely_without_a_leader() -> None:
    node = node_with_short_deadlines()
    node.consensus.lose_leader()
    async with running_api(node) as api:
        given = await send_batch(api, acquire("a"), operation("GET", "/api/v1/locks/a/token"))

    assert codes(given) == ["no_quorum", "no_quorum"]
    assert [one["retryAfter"] for one in given] == [1, 1]
    assert not node.consensus.offered


async def test_only_batch_operations_without_an_outcome_are_reported_as_unknown() -> None:
    node = node_with_short_deadlines()
    node.consensus.fate = Fate.DROP
    async with running_api(node) as api:
        given = await send_batch(
            api, acquire("a"), acquire("a%00"), operation("GET", "/api/v1/locks/a/x")
        )

    assert codes(given) == ["outcome_unknown", "invalid_request", "lock_not_found"]


async def test_overloaded_node_serves_a_batchs_extensions_and_refuses_excess_acquires() -> None:
    async with running_api() as api:
        held = await send_batch(api, *map(acquire, range(20)))
        admission = api.node.proposals.admission
        admission.limit = 30
        admission._emptied_s = None
        extending = [
            operation("PUT", f"/api/v1/locks/{number}/{one['body']['token']}", {"timeout": 60})
            for number, one in enumerate(held)
        ]
        given = await send_batch(
            api, *extending, *(acquire(f"new-{number}") for number in range(20))
        )

    assert codes(given) == [200] * 30 + ["overloaded"] * 10
    assert all("retryAfter" in one for one in given[30:])


async def test_batch_operations_are_counted_in_the_metrics_of_their_own_routes() -> None:
    registry = CollectorRegistry()
    async with running_api(registry=registry) as api:
        await send_batch(api, acquire("a"), acquire("b"), operation("GET", "/nope/7"))

    def count(**labels: str) -> float | None:
        return registry.get_sample_value("gorilla_http_requests_total", labels)

    assert count(route="/api/v1/locks/{resource}", method="POST", status="200") == 2
    assert count(route="unknown", method="GET", status="404") == 1
    assert count(route=BATCH, method="POST", status="200") == 1
