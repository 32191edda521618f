"""tests/e2e/deploy/test_systemd_units.py gives the same file to the real systemd."""

from installer.environment_file import parse_assignments
from tests.support.deploy.environment_files import TEXT, VARIABLES


def test_values_are_those_that_systemd_passes_on():
    found = list(parse_assignments(TEXT))

    assert {one.name: one.value for one in found} == VARIABLES
    assert [one.name for one in found if one.has_comment] == ["comment", "after", "only"]
