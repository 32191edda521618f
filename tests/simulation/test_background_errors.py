"""A whole node survives errors in its background work, and shows them."""

import logging

from gorilla.consensus.peers.network import PeerNetwork
from gorilla.daemon.node import metrics, process as daemon
from gorilla.daemon.node.services import NodeServices
from gorilla.service.events import MembershipRecorder
from tests.support.sim.patching import replaced
from tests.support.virtual.callers import Caller
from tests.support.virtual.nodes import VirtualCluster


def fail(*_):
    raise ValueError("unforeseen")


def grades(cluster: VirtualCluster) -> list[str]:
    """Return the grades of the doctor's findings about background work."""
    caller = Caller(cluster.machine("operator"), "operator")

    async def ask():
        await caller.connect("n1")
        return await caller.ask("GET", "/api/v1/cluster/findings")

    _, body = cluster.result(caller.machine, ask())
    return [one["grade"] for one in body["findings"] if one["check"] == "background"]


def test_failing_background_work_is_retried_and_shows_in_log_metrics_and_findings(caplog):
    with VirtualCluster(["n1"], lambda *_: 0.001) as cluster:
        node, time = cluster.nodes["n1"], cluster.scheduler
        node.machine.loop.is_error_expected = True
        logging.disable(logging.NOTSET)
        assert grades(cluster) == []

        with (
            replaced(PeerNetwork, _disconnect_removed=fail),
            replaced(MembershipRecorder, record_if_changed=fail),
        ):
            time.run(time.now + 10)

        for work in ("heartbeat of peer links", "record of the members"):
            errors = node._registry.get_sample_value(
                "gorilla_background_errors_total", {"work": work}
            )
            assert errors >= 9
            assert caplog.text.count(f"background work failed and is tried again: {work}") == 1
        assert "ValueError: unforeseen" in caplog.text
        assert grades(cluster) == ["bad"]
        with replaced(metrics, TASK_FAILURE_WINDOW_S=20):
            time.run(time.now + 21)
            assert grades(cluster) == []


def test_an_error_at_the_end_of_an_engine_iteration_stops_the_node():
    stopped_by = []

    with (
        replaced(daemon, fail_stop=stopped_by.append),
        replaced(NodeServices, on_cluster_change=fail),
        VirtualCluster(["n1"], lambda *_: 0.001),
    ):
        assert [str(error) for error in stopped_by] == ["unforeseen"]
