"""Nodes that enforce access serve no anonymous caller, and never lock their operator out."""

import pytest

from gorilla.api.access.check import AccessCheck
from gorilla.domain.versions import ACCESS_LEVEL
from gorilla.service.replication.replica import LockReplica
from tests.support.selection import long
from tests.support.sim.patching import replaced
from tests.support.virtual.access import (
    MEMBERS,
    GuardedCluster,
    OperatorLockedOutError,
    UnauthenticatedServedError,
    formation,
    restore,
    upgrade,
)


def run(scenario, seed: int) -> GuardedCluster:
    with GuardedCluster(seed) as cluster:
        scenario(cluster)
    return cluster


@pytest.mark.parametrize("seed", [1, *map(long, range(2, 21))])
@pytest.mark.parametrize("scenario", [formation, upgrade, restore])
def test_no_unauthenticated_request_is_served(scenario, seed):
    assert run(scenario, seed).answers[401] >= 20


@pytest.mark.parametrize("seed", [1, *map(long, range(2, 6))])
def test_a_restarted_node_rejects_a_token_revoked_while_it_was_down(seed):
    tokens, locks = "/api/v1/access/tokens", "/api/v1/locks"
    everything = {"grants": [{"may": ["lock", "break", "operate"]}]}
    with GuardedCluster(seed) as cluster:
        for name in MEMBERS:
            cluster.start(name)
        cluster.ready(*MEMBERS)

        def operate(*request):
            return cluster.obtain("n1", lambda: cluster.local_proof("n1"), *request)

        stolen = operate("POST", tokens, {"name": "stolen", **everything})["token"]
        operate("POST", f"{locks}/db", {"owner": "job", "timeout": 600})
        cluster.wait(2)
        cluster.crash("n3")
        operate("GET", locks)
        assert cluster.ask("n1", cluster.local_proof("n1"), "DELETE", f"{tokens}/stolen")[0] == 204
        cluster.restart("n3")

        verdicts = cluster.first_verdicts(
            "n3",
            stolen,
            ("POST", tokens, {"name": "another", **everything}),
            ("DELETE", f"{locks}/db?reason=mine"),
            ("POST", f"{locks}/theirs", {"owner": "thief", "timeout": 600}),
            ("GET", locks),
        )

        assert verdicts == [401] * 4
        assert operate("GET", tokens)["tokens"] == []
        assert [one["resource"] for one in operate("GET", locks)["locks"]] == ["db"]


def open_while(is_unsure):
    """Plant a bug: a node skips authentication while ``is_unsure(table)`` is true."""
    admit = AccessCheck.authorise_call

    async def lenient(self, *asked):
        if not is_unsure(self._control._replica.table):
            await admit(self, *asked)

    return replaced(AccessCheck, authorise_call=lenient)


@pytest.mark.parametrize("scenario", [upgrade, restore])
def test_planted_bug_that_skips_authentication_until_finalisation_is_detected(scenario):
    planted = open_while(lambda table: not table.is_new and table.cluster_version < ACCESS_LEVEL)

    with planted, pytest.raises(UnauthenticatedServedError):
        run(scenario, 1)


def test_planted_bug_that_skips_authentication_on_an_empty_node_is_detected():
    with open_while(lambda table: table.is_new), pytest.raises(UnauthenticatedServedError):
        run(formation, 1)


@pytest.mark.long  # repeats a run with a planted bug, to test the checker
def test_planted_bug_that_leaves_a_new_cluster_at_an_old_version_is_detected():
    with (
        replaced(LockReplica, awaits_first_entry=False),
        pytest.raises(OperatorLockedOutError, match="upgrade"),
    ):
        run(formation, 1)
