"""The conformance suite catches each fault of tests/support/conformance/planted.py."""

import pytest

from tests.support.conformance.planted import FAULTS
from tests.support.conformance.runner import run

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.needs("node", "go")]


@pytest.fixture(scope="module")
def results(request, tmp_path_factory):
    """Play all selected faults side by side."""
    faults = [
        item.callspec.params["fault"] for item in request.session.items if item.path == request.path
    ]
    cells = [(one.scenario, one.plant(tmp_path_factory.mktemp("planted"))) for one in faults]
    return dict(zip(faults, run(cells), strict=True))


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name)
def test_suite_catches_each_planted_fault_by_the_intended_rule(fault, results):
    result = results[fault]

    assert fault.rule in {one.rule for one in result.violations}, result.history
