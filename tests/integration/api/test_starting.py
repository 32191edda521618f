"""A node's responses while it replays its own log after a start."""

import re
from typing import Any

import pytest

from gorilla.consensus.driver import EngineDriver
from gorilla.consensus.gate import ConsensusGate
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.service.cluster import ClusterService
from gorilla.wire.problems import ProblemCode
from tests.support.api.server import RunningApi, running_api
from tests.support.consensus.engines import EngineCluster, fill
from tests.support.service.node import member

LOCKS = 20_000
SETTINGS = EngineSettings(iteration_commands=100, compact_entries=10**9)

NEEDS_STATE = [
    ("POST", "/api/v1/locks/a", {"owner": "me", "timeout": 10}),
    ("POST", "/api/v1/locks/a", {"owner": "me", "timeout": 10, "wait": 5}),
    ("GET", "/api/v1/locks", None),
    ("GET", "/api/v1/locks?consistency=stale", None),
    ("DELETE", "/api/v1/locks/a/secret", None),
    ("POST", "/api/v1/sessions", {"owner": "me", "timeout": 10}),
    ("POST", "/api/v1/batch", {"operations": [{"method": "POST", "path": "/api/v1/locks/a"}]}),
    ("GET", "/api/v1/policies", None),
    ("GET", "/api/v1/events", None),
]


def replaying_api(gate: ConsensusGate) -> Any:
    node = EngineCluster(1).nodes["a"]
    return running_api(cluster=ClusterService(gate, node.replica, node.clock, "1.2.3"))


async def problem(api: RunningApi, path: str) -> tuple[int, dict[str, Any]]:
    answer = await api.ask("GET", path)
    return answer.status, answer.json


@pytest.mark.parametrize(("method", "path", "body"), NEEDS_STATE)
async def test_routes_that_need_the_state_return_starting_during_log_replay(
    method: str, path: str, body: Any
) -> None:
    gate = ConsensusGate(member("gorilla-1"))
    gate.set_startup_progress("cluster", lambda: 43)
    async with replaying_api(gate) as api:
        answer = await api.ask(method, path, json=body)

    assert (answer.status, answer.json["code"]) == (503, ProblemCode.STARTING)
    assert "it has read 43 %" in answer.json["detail"]
    assert int(answer.headers["retry-after"]) >= 1


@pytest.mark.parametrize("path", ["/_health", "/metrics", "/openapi.json", "/", "/api/v1/cluster"])
async def test_routes_that_need_no_state_are_served_during_log_replay(path: str) -> None:
    gate = ConsensusGate(member("gorilla-1"))
    gate.set_startup_progress("cluster", lambda: 43)
    async with replaying_api(gate) as api:
        assert (await api.ask("GET", path)).status == 200
        status, said = await problem(api, "/_ready")

    assert (status, said["code"]) == (503, ProblemCode.STARTING)
    assert "it has read 43 %" in said["detail"]


async def test_a_node_replaying_a_long_log_stays_responsive_and_reports_progress() -> None:
    cluster = EngineCluster(1, settings=SETTINGS)
    node = cluster.nodes["a"]
    fill(cluster, node, LOCKS, per_entry=100)
    node.kill()
    node.start()
    failures: list[BaseException] = []
    driver = EngineDriver(lambda _: node.engine, on_change=lambda: None, on_failure=failures.append)
    progress: list[tuple[int, int]] = []
    service = ClusterService(driver, node.replica, node.clock, "1.2.3")

    async with running_api(cluster=service) as api:
        driver.start()
        while (said := await problem(api, "/_ready"))[0] != 200:
            assert said[1]["code"] == ProblemCode.STARTING
            found = re.search(r"applied (\d+) of (\d+)", said[1]["detail"])
            assert found
            progress.append((int(found[1]), int(found[2])))
            assert (await api.ask("GET", "/_health")).status == 200
        driver.stop()

    assert failures == []
    assert node.replica.table.lease_count == LOCKS
    assert len(progress) >= 5, "it answered between the portions"
    assert sorted(progress) == progress
    assert {last for _, last in progress} == {node.applied}


async def test_a_node_without_a_cluster_reports_that_instead_of_replay_progress() -> None:
    gate = ConsensusGate(member("gorilla-1"))
    gate.set_startup_progress("", lambda: 43)
    async with replaying_api(gate) as api:
        status, said = await problem(api, "/_ready")

    assert status == 503
    assert "belongs to no cluster yet" in said["detail"]
