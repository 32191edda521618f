"""An election keeps one leader, all its standbys and its observers through a series of faults."""

import random

import pytest

from tests.support.cluster.nodes import Nodes
from tests.support.seeds import SEED
from tests.support.selection import sized
from tests.support.stress.election import FAULTS, running_election

pytestmark = pytest.mark.e2e


async def test_election_outlasts_crashes_reloads_proxy_errors_renewals_and_restarts(tmp_path):
    rng = random.Random(SEED)
    faults = list(FAULTS) * sized(1, 4)
    rng.shuffle(faults)
    nodes = Nodes(tmp_path, sized(1, 3), GORILLA_ACCESS_MODE="enforce")

    async with running_election(nodes, rng) as election:
        await election.let_each_lead()
        for fault in faults:
            print(f"seed {SEED}: {fault.__name__}")
            await fault(election)
            await election.check_recovery()
        await election.check_all_campaign()
        await election.check_recovery()
