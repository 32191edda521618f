"""An operator finds the hold-off of a restored cluster, finalises, and ends it early."""

import json
import urllib.request

import pytest

from gorilla.cli.failures import ExitCode
from tests.support.api.direct import request_json
from tests.support.cli.runs import Gorilla, ended
from tests.support.cluster.nodes import Nodes
from tests.support.domain.builders import raised
from tests.support.service.node import Node
from tests.support.service.restores import prepare_hold_off

pytestmark = pytest.mark.e2e

END = ("cluster", "end-hold-off", "--reason", "all jobs were restarted")


@pytest.fixture
def nodes(tmp_path):
    made = Nodes(tmp_path, GORILLA_HISTORY_ENABLED="false")
    yield made
    made.close()


async def start_restored(nodes, table):
    prepare_hold_off(nodes, table)
    nodes.start()
    await nodes.until_ready()
    return [nodes.url(name) for name in nodes.names]


def gauge(url):
    with urllib.request.urlopen(f"{url}/metrics", timeout=10) as response:
        lines = response.read().decode().splitlines()
    return next(float(x.split()[1]) for x in lines if x.startswith("gorilla_hold_off_remaining"))


async def test_commands_report_the_post_restore_hold_off_until_an_operator_ends_it(nodes, tmp_path):
    urls = await start_restored(nodes, raised(3))
    with Gorilla(urls, tmp_path) as gorilla:
        waiting = gorilla.start("run", "nightly", "--wait", "10m", "--", "true")
        for words, code in (
            (("cluster", "status"), ExitCode.OK),
            (("doctor",), ExitCode.REFUSED),
            (("lock", "explain", "free"), ExitCode.OK),
            (
                ("lock", "acquire", "free", "--timeout", "9", "--deadline", "3"),
                ExitCode.UNAVAILABLE,
            ),
        ):
            done = gorilla(*words)
            text = " ".join((done.stdout + done.stderr).split())
            assert done.returncode == code, done
            assert "After a restore, no lock is granted until 20" in text, done
            assert "no response yet" not in text
        assert not json.loads(gorilla("cluster", "status", "-o", "json").stdout)["healthy"]
        assert all(3_000 < gauge(url) <= 3_600 for url in urls)

        assert gorilla(*END).returncode == ExitCode.USAGE
        assert "gorilla cluster finalise" in gorilla(*END, "--yes").stderr
        assert gorilla("cluster", "finalise").returncode == ExitCode.USAGE
        assert "is finalised" in gorilla("cluster", "finalise", "--yes").stdout
        assert "already finalised" in gorilla("cluster", "finalise").stdout
        assert "The hold-off is over" in gorilla(*END, "--yes").stdout

        ran = ended(waiting)
        assert ran.returncode == 0, ran
        assert "After a restore" in ran.stderr
        assert "No hold-off is running" in gorilla(*END, "--yes").stdout
        assert [gauge(url) for url in urls] == [0] * 3


async def test_job_list_and_show_say_that_no_job_can_start_in_the_hold_off_after_a_restore(
    nodes, tmp_path
):
    lost = Node()
    request = {"owner": "a", "timeout": 60, "schedule": "@daily", "startedAt": "2020-01-01T00:00Z"}
    held = await request_json(lost, "POST", "locks/backup", **request)
    await request_json(lost, "DELETE", f"locks/backup/{held['token']}?exitCode=0")

    with Gorilla(await start_restored(nodes, lost.replica.table), tmp_path) as gorilla:
        for done in (gorilla("job", "list"), gorilla("job", "show", "backup")):
            assert "missed" in done.stdout
            assert "no job can start. After a restore" in done.stderr
