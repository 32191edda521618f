"""Where ``gorilla elect`` differs from ``gorilla run``, and how the manual's candidate stops."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support.cli.guarded import is_alive
from tests.support.cli.invoking import clean
from tests.support.cli.runs import Gorilla, ended
from tests.support.cluster.real_cluster import acquire, running_nodes
from tests.support.docs.pages import blocks_of
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("node"), count=1) as nodes:
        yield nodes.url("n1")


@pytest.fixture
def gorilla(url, tmp_path):
    with Gorilla([url], tmp_path) as gorilla:
        yield gorilla


@pytest.mark.parametrize(("end", "code"), [("exit 5", 5), ("kill -9 $$", 137)])
def test_failed_command_keeps_its_exit_code_and_its_stubborn_child_is_killed(end, code, gorilla):
    script = f"trap '' TERM; sleep 60 > /dev/null 2>&1 & echo $!; {end}"

    done = gorilla("elect", "fails", "--kill-after", "0.2", "--", "sh", "-c", script)

    assert done.returncode == code
    assert "the command has failed; each process that it has left is asked to stop" in done.stderr
    assert not is_alive(int(done.stdout))
    assert not gorilla.show("elections%2Ffails")["held"]


def test_children_may_finish_their_work_after_a_request_to_stop(gorilla):
    child = "trap '' TERM; echo ready; until [ -e go ]; do sleep 0.1; done; touch finished"
    run = gorilla.start("elect", "stops", "--kill-after", "0.1", "sh", "-c", f"({child}) & wait")
    run.stdout.readline()

    run.terminate()

    assert "the lock is held until these processes end" in run.stderr.readline()
    (gorilla.directory / "go").touch()
    assert ended(run).returncode == 143
    assert (gorilla.directory / "finished").exists()


def test_sighup_ends_a_waiting_run_but_not_a_standby(url, gorilla):
    acquire(url, "elections%2Freload")
    run = gorilla.start("run", "elections/reload", "--", "true")
    standby = gorilla.start("elect", "reload", "--quiet", "--", "true")
    gorilla.until_queued("elections%2Freload", 2)

    for waiter in (run, standby):
        os.kill(waiter.pid, signal.SIGHUP)

    assert ended(run).returncode == 129
    assert "got SIGHUP" in standby.stderr.readline()
    standby.terminate()
    assert ended(standby).returncode == 143


def test_standby_of_the_manual_stops_and_leaves_the_queue(url, gorilla):
    acquire(url, "elections%2Freports")
    handler = "import signal; signal.signal(signal.SIGTERM, lambda *_: stop.set())\n"
    example = blocks_of("howto/leader-election", "python")[0].code
    standby = subprocess.Popen(
        [sys.executable, "-c", handler + example],
        env=clean({"GORILLA_ENDPOINTS": url}), stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    gorilla.started.append(standby)
    gorilla.until_queued("elections%2Freports")

    standby.terminate()

    done = ended(standby)
    assert (done.returncode, done.stderr) == (0, "")
    until(lambda: not gorilla.show("elections%2Freports")["waiters"], "the queue is empty")
