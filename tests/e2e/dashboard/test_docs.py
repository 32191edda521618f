"""The examples of ``/docs``, run as they stand against a real node."""

import html
import json
import re
import subprocess
import urllib.request

import pytest

from tests.support.cluster.real_cluster import running_nodes
from tests.support.dashboard.cases import faults, running_page
from tests.support.network.path_proxy import below_a_path

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]


def run(command: str, **variables: str) -> dict:
    """Run an example; it must get an answer that is no problem."""
    line = command.replace("curl ", "curl -sS --fail-with-body ", 1)
    done = subprocess.run(["bash", "-c", line], env=variables, capture_output=True, check=False)
    assert done.returncode == 0, (command, done.stdout, done.stderr)
    return json.loads(done.stdout or b"{}")


def test_the_everyday_examples_work_as_they_stand(tmp_path):
    with running_nodes(tmp_path, count=1) as nodes:
        url = nodes.url("n1")
        with urllib.request.urlopen(f"{url}/docs") as answer:
            page = answer.read().decode()
        found = re.findall(r'<pre class="curl">(.*?)</pre>', page, re.DOTALL)
        commands = [html.unescape(each) for each in found]
        assert len(commands) == page.count("<details>")
        assert not [each for each in commands if "{" in each.partition(" -d ")[0]]

        acquire, extend, release, show, explain, listed, force = commands[:7]
        token = run(acquire, G=url)["token"]
        assert run(show, G=url)["held"] is True
        assert run(explain, G=url)["holders"]
        assert len(run(listed, G=url)["locks"]) == 1
        token = run(extend, G=url, TOKEN=token)["token"]
        run(release, G=url, TOKEN=token)
        run(acquire, G=url)
        assert run(force, G=url)["released"]


async def test_the_examples_have_the_address_at_which_the_page_was_opened(tmp_path):
    async with running_page(tmp_path, 1) as (nodes, page):
        async with below_a_path(nodes.url("n1"), {}) as address:
            await page.open(f"{address}docs")
            await page.until(f"G={address.rstrip('/')}\n", "pre")
        assert faults(page) == []
