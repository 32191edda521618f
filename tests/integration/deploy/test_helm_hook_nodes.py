"""The chart's hook understands the readiness and the metrics of real nodes."""

import contextlib

import pytest

from deploy.helm import hook
from tests.support.cluster.nodes import START_S_MAX, Nodes
from tests.support.security.certificates import Certificates
from tests.support.waiting import until

pytestmark = pytest.mark.integration


def test_the_hook_reads_why_a_node_is_unready_and_then_its_links(tmp_path):
    certificate, key = Certificates(tmp_path).issue("nodes")
    tls = {"GORILLA_TLS_CERT_FILE": str(certificate), "GORILLA_TLS_KEY_FILE": str(key)}

    def read(name: str) -> hook.Node:
        return hook.read_node("127.0.0.1", nodes.http[name], uses_tls=True)

    def are_linked() -> bool:
        expected = {hook.Node("", members=2, links=1, is_leader=leads) for leads in (False, True)}
        return set(map(read, nodes.names)) == expected

    with contextlib.closing(Nodes(tmp_path, 2, **tls)) as nodes:
        nodes.start("n1")
        until(lambda: read("n1").links == 0, "n1 responds", START_S_MAX)
        assert read("n1").problem.startswith("Not ready: this node")
        assert "no response" in read("n2").problem

        nodes.start("n2")
        until(are_linked, "both are ready and linked, and one leads", START_S_MAX)
