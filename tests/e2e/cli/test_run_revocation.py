"""``gorilla run`` notices a forced release at once, and also works without an event stream."""

import os
import re
import signal
import subprocess
import sys
import threading
import urllib.request

import pytest

from gorilla.cli.run.watchers import RevocationWatcher
from gorilla.client import ClientSettings
from tests.support.cli.invoking import clean
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.network.lines import Lines, State
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

LONG_LEASE = ("--timeout", "1h")
"""No extension is due during a test, so only an event can show that the lock is lost."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes")) as nodes:
        yield nodes


@pytest.fixture
def nodes(cluster):
    until(lambda: count_streams(cluster) == 0, "nothing is followed any more")
    cluster.looks_before = count_lock_reads(cluster)
    return cluster


@pytest.fixture
def run(tmp_path):
    started = []

    def start(*words, urls):
        made = subprocess.Popen(
            [sys.executable, "-m", "gorilla.cli", *words],
            cwd=tmp_path,
            env=clean({"GORILLA_ENDPOINTS": ",".join(urls)}),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        started.append(made)
        return made

    yield start
    for one in started:
        with one:
            one.kill()


def urls_of(nodes):
    return [nodes.url(name) for name in nodes.names]


def count_streams(nodes):
    """Return how many event streams the nodes serve."""
    found = samples(nodes, "gorilla_event_streams")
    assert found
    return sum(found)


def count_lock_reads(nodes):
    """Return how many requests to show a lock the nodes have served."""
    labels = r'(?=.*method="GET")(?=.*route="/api/v1/locks/\{resource\}")\S+'
    return sum(samples(nodes, f"gorilla_http_requests_total{labels}"))


def samples(nodes, pattern):
    found = []
    for url in urls_of(nodes):
        with urllib.request.urlopen(f"{url}/metrics", timeout=5) as answer:
            found += re.findall(rf"(?m)^{pattern} (\S+)$", answer.read().decode())
    return [float(one) for one in found]


def is_held(nodes, resource):
    return call(nodes.url("n1"), "GET", f"/api/v1/locks/{resource}").body["held"]


def force(nodes, resource):
    reply = call(
        nodes.url(nodes.names[-1]), "DELETE", f"/api/v1/locks/{resource}?reason=at%20night."
    )
    assert reply.status == 200, reply


def wait_until_watched(nodes, resource):
    """Wait for the watcher's stream and its initial check, which would report no reason."""
    until(lambda: count_streams(nodes) == 1, "it is followed")
    until(lambda: count_lock_reads(nodes) > nodes.looks_before, "it has looked at its lock")
    assert is_held(nodes, resource)


@pytest.mark.parametrize(
    ("words", "resource"),
    [
        (("run", "plain"), "plain"),
        (("run", "in-session", "--session"), "in-session"),
        (("run", "shared", "--shared"), "shared"),
        (("elect", "office", "--once"), "elections%2Foffice"),
    ],
)
def test_a_forced_release_ends_the_command_at_once(nodes, run, words, resource):
    one = run(*words, *LONG_LEASE, "--", "sleep", "60", urls=urls_of(nodes))
    wait_until_watched(nodes, resource)

    force(nodes, resource)
    _, err = one.communicate(timeout=30)

    assert one.returncode == 79
    assert "the lock is lost; the command is asked to stop" in err
    assert re.search(r"'\S+' was force-released: at night\.$", err, re.MULTILINE)
    assert "the command was ended" in err


def test_forced_release_before_the_event_stream_opens_is_still_noticed(nodes, monkeypatch):
    monkeypatch.setattr("gorilla.cli.run.watchers.STREAM_RETRY_S", 0.1)
    lock, tunnels = acquire(nodes.url("n1"), "early"), Lines(nodes.http)
    settings, lost = (
        ClientSettings(endpoints=tuple(tunnels.urls), deadline_s=0.5),
        threading.Event(),
    )
    watcher = RevocationWatcher(settings, "anna", {"early": lock["fencingToken"]})
    tunnels.set(State.SHUT)
    watcher.start(lost.set)
    assert not lost.wait(1.5)

    force(nodes, "early")
    tunnels.set(State.OPEN)
    is_noticed = lost.wait(30)
    watcher.stop()
    tunnels.close()

    assert is_noticed


def test_ending_its_session_terminates_the_command_at_once(nodes, run, tmp_path):
    script = "echo $GORILLA_SESSION > id.new; mv id.new id; exec sleep 60"
    words = ("run", "ended", "--session", *LONG_LEASE)
    one = run(*words, "--", "sh", "-c", script, urls=urls_of(nodes))
    wait_until_watched(nodes, "ended")
    until((tmp_path / "id").exists, "the command knows its session")

    reply = call(nodes.url("n1"), "DELETE", f"/api/v1/sessions/{(tmp_path / 'id').read_text()}")
    _, err = one.communicate(timeout=30)

    assert reply.status == 204, reply
    assert one.returncode == 79, err


def test_events_of_other_locks_and_holders_do_not_end_the_command(nodes, run, tmp_path):
    """Events of a longer lock name, or of another holder, are ignored."""
    words = ("run", "mine", "--limit", "2", "--", "sh", "-c")
    script = "while ! [ -e go ]; do sleep 0.05; done; exit 5"
    one = run(*words, script, urls=urls_of(nodes))
    wait_until_watched(nodes, "mine")
    url = nodes.url("n1")
    for resource, more in (("mine-too", {}), ("mine", {"limit": 2})):
        body = {"owner": "anna", "timeout": 60, **more}
        taken = call(url, "POST", f"/api/v1/locks/{resource}", body)
        token = taken.body["token"]
        assert call(url, "DELETE", f"/api/v1/locks/{resource}/{token}").status == 204

    (tmp_path / "go").touch()
    _, err = one.communicate(timeout=30)

    assert (one.returncode, err) == (5, "")


def test_broken_event_stream_resumes_without_ending_the_command(nodes, run):
    tunnels = Lines(nodes.http)
    one = run("run", "broken", "--", "sleep", "60", urls=tunnels.urls)
    wait_until_watched(nodes, "broken")

    tunnels.set(State.SHUT)
    until(lambda: count_streams(nodes) == 0, "the stream is broken")
    assert one.poll() is None
    force(nodes, "broken")
    tunnels.set(State.OPEN)
    _, err = one.communicate(timeout=30)
    tunnels.close()

    assert one.returncode == 79, err
    assert "at night" in err


def test_forced_release_is_still_noticed_if_event_streams_are_disabled(tmp_path, run):
    (tmp_path / "nodes").mkdir()
    with running_nodes(tmp_path / "nodes", count=1, GORILLA_HTTP_MAX_WATCHERS="0") as nodes:
        one = run(
            "run", "unwatched", "--timeout", "9", "--", "sh", "-c", "echo on; exec sleep 60",
            urls=urls_of(nodes),
        )  # fmt: skip
        until(lambda: is_held(nodes, "unwatched"), "it is held")
        force(nodes, "unwatched")
        _, err = one.communicate(timeout=30)

    assert one.returncode == 79
    assert "the lock is lost; the command is asked to stop" in err
    assert "force-released; the command was ended" in err


def test_no_event_stream_is_open_for_a_short_lease_or_after_the_command_exits(nodes, run):
    short = run("run", "short", "--timeout", "5", "--", "sleep", "60", urls=urls_of(nodes))
    until(lambda: is_held(nodes, "short"), "it is held")
    long = run("run", "long", "--", "sleep", "60", urls=urls_of(nodes))
    wait_until_watched(nodes, "long")

    os.kill(long.pid, signal.SIGTERM)
    long.communicate(timeout=30)
    until(lambda: count_streams(nodes) == 0, "nothing is followed")
    assert short.poll() is None
    assert is_held(nodes, "short")
