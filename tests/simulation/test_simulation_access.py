"""Nodes that enforce access serve nobody without proof, and their operator always has a way on."""

import pytest

from gorilla.api.access import AccessCheck
from gorilla.domain.versions import ACCESS_LEVEL
from gorilla.service.replica import LockReplica
from tests.support.selection import long
from tests.support.sim.patching import replaced
from tests.support.virtual.access import (
    GuardedCluster,
    NoWayOnError,
    StrangerServedError,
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
def test_nobody_without_proof_is_served(scenario, seed):
    assert run(scenario, seed).answers[401] >= 20


def open_while(is_unsure):
    """Plant the bug that a node asks nobody for a proof while its state is like this."""
    admit = AccessCheck.admit

    async def lenient(self, *asked):
        if not is_unsure(self._control._replica.table):
            await admit(self, *asked)

    return replaced(AccessCheck, admit=lenient)


@pytest.mark.parametrize("scenario", [upgrade, restore])
def test_a_node_that_is_open_until_the_upgrade_is_finalised_is_noticed(scenario):
    planted = open_while(lambda table: not table.is_new and table.cluster_version < ACCESS_LEVEL)

    with planted, pytest.raises(StrangerServedError):
        run(scenario, 1)


def test_a_node_that_is_open_until_it_has_a_state_is_noticed():
    with open_while(lambda table: table.is_new), pytest.raises(StrangerServedError):
        run(formation, 1)


@pytest.mark.long
def test_a_new_cluster_that_does_not_reach_its_version_is_noticed():
    with replaced(LockReplica, is_founding=False), pytest.raises(NoWayOnError, match="upgrade"):
        run(formation, 1)
