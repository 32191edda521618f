"""Property test: generated requests to a real cluster's follower get only documented responses.

The same as against one node in memory, with fewer examples: what differs here is that each answer
comes from the leader, over the peer link, and that time passes.
"""

import os
import subprocess
import sys

import pytest

from tests.support.cluster.real_cluster import running_nodes
from tests.support.seeds import SEED
from tests.support.tree import ROOT

# Long: repeats the test against one node with a cluster.
pytestmark = [pytest.mark.e2e, pytest.mark.long]

EXAMPLES_MAX = int(os.environ.get("GORILLA_TEST_SCHEMATHESIS_CLUSTER_EXAMPLES", "8"))
"""Number of examples per operation; long runs use more."""

SCHEMATHESIS_SEED = os.environ.get("GORILLA_TEST_SCHEMATHESIS_SEED", SEED)
TIME_S_MAX = 840.0

# A follower responds to /_ready?role=leader with 503, which is documented and not a failure.
SETTINGS = """
[[operations]]
include-path = "/_ready"

[operations.checks.not_a_server_error]
expected-statuses = ["2xx", "3xx", "4xx", "503"]
"""


def test_no_generated_request_gets_an_undocumented_response_from_a_cluster(tmp_path, database):
    (tmp_path / "schemathesis.toml").write_text(SETTINGS)
    with running_nodes(tmp_path, GORILLA_DATABASE_URL=database) as nodes:
        leader = nodes.leader()
        follower = next(name for name in nodes.names if name != leader)
        ran = subprocess.run(
            [
                sys.executable,
                "-m",
                "schemathesis.cli",
                "run",
                f"{nodes.url(follower)}/openapi.json",
                "--checks=all",
                "--mode=all",
                "--exclude-operation-id=watchEvents",  # an endless stream
                "--exclude-operation-id=addMember",  # it dials the address that it is given
                f"--max-examples={EXAMPLES_MAX}",
                f"--seed={SCHEMATHESIS_SEED}",
                "--generation-database=none",
                "--request-timeout=20",
                "--continue-on-failure",
                "--no-color",
            ],
            cwd=tmp_path,
            env={
                **os.environ,
                "PYTHONPATH": str(ROOT),
                "SCHEMATHESIS_HOOKS": "tests.support.api.schemathesis_hooks",
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=TIME_S_MAX,
            check=False,
        )
        still_ready = [nodes.is_ready(name) for name in nodes.names]

    assert ran.returncode == 0, ran.stdout.decode(errors="replace")
    assert still_ready == [True] * 3
