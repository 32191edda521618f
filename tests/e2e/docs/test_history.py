"""The examples of ``docs/operations/history.md``, run as they stand."""

import os
import subprocess

import pytest

from tests.e2e.docs.test_quickstart import BLOCKS, DEADLINE_S
from tests.support.cluster.real_cluster import running_nodes
from tests.support.tree import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]


def test_who_held_the_nightly_report_and_who_led_is_answered_as_the_page_says(tmp_path, database):
    page = (ROOT / "docs" / "operations" / "history.md").read_text()
    first, second = BLOCKS.finditer(page)
    script, printed = (first[part] + second[part] for part in ("sh", "text"))

    with running_nodes(tmp_path, GORILLA_DATABASE_URL=database) as nodes:
        ran = subprocess.run(
            ["/bin/sh"],
            input=f"set -eu\n{script}",
            env={"PATH": os.environ["PATH"], "GORILLA": nodes.url("n2")},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        printed = printed.replace('"leader":"n1"', f'"leader":"{nodes.leader()}"')

    assert (ran.returncode, ran.stderr) == (0, ""), ran.stdout
    assert ran.stdout == printed
