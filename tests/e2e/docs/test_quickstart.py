"""``docs/quickstart.md`` run as it stands: every ``sh`` block, and the output printed below it."""

import os
import re
import subprocess

import pytest

from tests.support.cluster.real_cluster import running_nodes
from tests.support.tree import ROOT

pytestmark = pytest.mark.needs("curl")

BLOCKS = re.compile(r"```sh\n(?P<sh>.*?)```(?:\n\n```text\n(?P<text>.*?)```)?", re.DOTALL)
MARK = "=== end of a block ==="
DEADLINE_S = 60


@pytest.mark.e2e
def test_every_command_of_the_quick_start_does_what_the_page_says(tmp_path, database):
    page = (ROOT / "docs" / "quickstart.md").read_text()
    blocks = [(match["sh"], match["text"] or "") for match in BLOCKS.finditer(page)]
    script = "set -eu\n" + "".join(f"{sh}echo; echo '{MARK}'\n" for sh, _ in blocks)

    with running_nodes(tmp_path, GORILLA_DATABASE_URL=database) as nodes:
        ran = subprocess.run(
            ["/bin/sh"],
            input=script,
            env={"PATH": os.environ["PATH"], "GORILLA": nodes.url("n1")},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )

    assert (ran.returncode, ran.stderr) == (0, "")
    printed = [part.strip() for part in ran.stdout.split(MARK)][:-1]
    assert len(blocks) == 9
    assert printed == [text.strip() for _, text in blocks]
