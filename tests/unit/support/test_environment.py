"""The tests get the same environment from every user's shell."""

import json
import subprocess
import sys

from tests.support.tree import ROOT

PROGRAM = """
import json, os
from tests.support import environment
environment.standardise()
print(json.dumps([dict(os.environ), os.umask(0)]))
"""


def test_personal_settings_are_removed_and_options_of_the_tests_stay():
    personal = {"LC_ALL": "C", "GORILLA_TOKEN": "x", "PGHOST": "db"}
    kept = {"GORILLA_TEST_STRICT": "1", "https_proxy": "http://proxy.invalid"}
    given = personal | kept | {"no_proxy": "intranet", "TZ": "Pacific/Chatham"}

    printed = subprocess.check_output(
        [sys.executable, "-c", PROGRAM], cwd=ROOT, env=given, umask=0o077
    )

    variables, umask = json.loads(printed)
    assert not personal.keys() & variables.keys()
    assert variables["TZ"] == "UTC"
    assert kept.items() <= variables.items()
    assert (variables["no_proxy"], umask) == ("localhost,127.0.0.1,::1,intranet", 0o022)
