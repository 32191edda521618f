"""Only ``make ci-long`` runs the future release, so a change that breaks its patches shows here."""

import subprocess
import sys

from tests.support.releases.builds import NEXT_LEVEL, next_build

PROGRAM = """
import gorilla.service.locks.service as service
print(service.Noop.feature_level)
"""


def test_the_patches_of_the_next_build_fit_the_source(tmp_path):
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=next_build(tmp_path))

    assert int(printed) == NEXT_LEVEL
