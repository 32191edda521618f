"""Plays a few random lives of every client; ``make test-lives`` plays many."""

from collections import Counter

import pytest

from tests.support.conformance.clients import CLIENTS
from tests.support.conformance.lives.runner import run
from tests.support.conformance.oracle import BATCHED_PHASES
from tools.programs import find

# The first test waits for all.
pytestmark = [pytest.mark.e2e, pytest.mark.starts_first, pytest.mark.timeout(1800)]

SEEDS = (1, 2, 3, 4)


@pytest.fixture(scope="module")
def results(request):
    """Play the lives of all selected clients side by side: they mostly wait."""
    selected = (item.callspec.params for item in request.session.items if item.path == request.path)
    clients = [one["client"] for one in selected if all(map(find, one["client"].programs))]
    return run((seed, client) for seed in SEEDS for client in clients)


@pytest.mark.parametrize(
    "client",
    [pytest.param(one, id=one.name, marks=pytest.mark.needs(*one.programs)) for one in CLIENTS],
)
def test_client_upholds_the_guarantees_in_random_lives(client, results):
    lives = [one for one in results if one.client is client]

    if failures := [one.describe() for one in lives if one.violations]:
        pytest.fail("\n\n".join(failures), pytrace=False)
    counts = sum((one.count() for one in lives), Counter())
    assert counts["worked: no error"] > len(lives), "only the last block of each life has worked"
    assert any(name.startswith("struck: ") for name in counts)
    trials = {name.removeprefix("trials: ") for name in counts if name.startswith("trials: ")}
    assert trials == set(client.trials) - {"hanging DNS"}  # that is the next seed's
    if client.batches:
        assert all(counts[f"batches of {phase}s"] for phase in BATCHED_PHASES), counts
