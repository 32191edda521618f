"""Runs every client through the scenarios of tests/support/conformance/table.py."""

import pytest

from tests.support.conformance import attempts
from tests.support.conformance.clients import CLIENTS
from tests.support.conformance.runner import is_in_subset, run
from tests.support.conformance.table import TABLE
from tools.programs import find

# The first test waits for all.
pytestmark = [pytest.mark.e2e, pytest.mark.starts_first, pytest.mark.timeout(1800)]


CELLS = [
    pytest.param(
        scenario,
        client,
        id=f"{scenario.name}-{client.name}",
        marks=[
            pytest.mark.needs(*client.programs),
            *([] if is_in_subset(scenario, client) else [pytest.mark.long]),
        ],
    )
    for scenario in TABLE
    for client in CLIENTS
    if not client.reason_to_skip(scenario)
]


@pytest.fixture(scope="module")
def results(request):
    """Run all selected scenario/client pairs concurrently: they mostly wait."""
    selected = (item.callspec.params for item in request.session.items if item.path == request.path)
    cells = [(one["scenario"], one["client"]) for one in selected]
    possible = [(row, client) for row, client in cells if all(map(find, client.programs))]
    return {(one.scenario.name, one.client.name): one for one in run(possible)}


@pytest.mark.parametrize(("scenario", "client"), CELLS)
def test_client_upholds_the_guarantees_in_each_scenario(scenario, client, results, record_property):
    result = results[scenario.name, client.name]
    record_property(attempts.FIRST_ATTEMPT, [one.rule for one in result.first_attempt])

    assert result.violations == [], result.history
