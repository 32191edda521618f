"""``gorilla cluster`` on real nodes: status, changes, and dry runs that change nothing."""

import asyncio
import contextlib
import json
import shutil
import signal

import pytest

from gorilla.diagnosis.problems import MEMBER_SILENCE_S_MAX
from tests.support.cli.invoking import Terminal, at_terminal, gorilla
from tests.support.cluster.growing import EXIT_REMOVED, GrowingNodes
from tests.support.cluster.nodes import QUICK_ELECTIONS
from tests.support.cluster.real_cluster import call
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.e2e

LONG_TIMEOUTS = {"GORILLA_DEADLINE": "60", "GORILLA_ATTEMPT": "60"}
"""A command that waits for one of these takes longer than ``DEADLINE_S``."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three members and two nodes that may be added; every test leaves it as it was."""
    nodes = GrowingNodes(tmp_path_factory.mktemp("cluster"), 5, forming=3)
    try:
        nodes.start(*nodes.forming)
        asyncio.run(nodes.until_ready(*nodes.forming))
        yield nodes
    finally:
        nodes.close()


@pytest.fixture
def nodes(cluster):
    yield cluster
    cluster.start(*cluster.forming)
    asyncio.run(cluster.until_ready(*cluster.forming))
    asyncio.run(cluster.until_members(*cluster.forming))


@pytest.fixture
def own_nodes(tmp_path):
    """Three members with the default timing, whose leader soon notices a lost quorum."""
    with contextlib.closing(GrowingNodes(tmp_path, 3, forming=3, **QUICK_ELECTIONS)) as nodes:
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes


def endpoints(nodes, *names):
    return {"GORILLA_ENDPOINTS": ",".join(nodes.url(name) for name in names or nodes.forming)}


def run(nodes, *arguments, at=(), **more):
    return gorilla(*arguments, **endpoints(nodes, *at), **LONG_TIMEOUTS, **more)


def status(nodes, *names):
    ran = run(nodes, "cluster", "status", "-o", "json", at=names)
    assert ran.code == 0, ran
    return json.loads(ran.out)


def wait_for_leader(nodes):
    until(lambda: nodes.leader() is not None, "a leader")
    return nodes.leader()


def a_follower(nodes):
    leader = wait_for_leader(nodes)
    return next(name for name in nodes.forming if name != leader)


def heard_s(nodes, name):
    """Return the time since a node last heard from any other member."""
    members = nodes.ask(name, "/api/v1/cluster")["members"]
    heard = (one["heard"] for one in members if one["name"] != name)
    return min((seconds for seconds in heard if seconds is not None), default=float("inf"))


def start_new_node(nodes, name):
    """Start a node with an empty data directory, and wait until it can be added."""
    nodes.start(name)
    until(lambda: "waiting to be added" in nodes.log_since_start(name), f"{name} waits to be added")


def address_options(nodes, name):
    body = nodes.body(name)
    return ("--peer", body["peer"], "--http", body["http"])


# -- status


@pytest.mark.parametrize("columns", [80, 120])
def test_the_status_fits_the_terminal_and_says_who_leads(nodes, columns):
    text = at_terminal("cluster", "status", columns=columns, **endpoints(nodes))

    assert f"Leader     {wait_for_leader(nodes)}, in term" in text
    assert "3 of 3 up, 2 needed: 1 more may fail" in text
    assert max(map(len, text.splitlines())) <= columns


def test_status_shows_the_leaders_view_through_any_endpoint(nodes):
    for name in nodes.forming:
        told = status(nodes, name)

        assert told["cluster"]["role"] == "leader"
        assert all(member["lag"] is not None for member in told["cluster"]["members"])
        assert told["healthy"]
        assert (told["quorum"], told["tolerates"], told["mayFail"]) == (2, 1, 1)


def test_members_are_listed_with_their_addresses(nodes):
    ran = run(nodes, "cluster", "members")
    text = at_terminal("cluster", "members", columns=80, **endpoints(nodes))

    for name in nodes.forming:
        body = nodes.body(name)
        assert body["peer"] in ran.out
        assert body["http"] in text
    assert max(map(len, text.splitlines())) <= 80


def test_status_watch_shows_a_leadership_transfer_and_prints_the_last_status_on_exit(nodes):
    terminal = Terminal("cluster", "status", "--watch", "--interval", "0.2", **endpoints(nodes))
    terminal.wait_for(f"Leader     {wait_for_leader(nodes)}")
    target = a_follower(nodes)
    assert run(nodes, "cluster", "transfer", target, "--yes").code == 0
    terminal.wait_for(f"Leader     {target}")

    terminal.type("\x03")

    assert terminal.end() == 130
    assert terminal.raw.rindex("\x1b[?1049l") < terminal.raw.rindex("MEMBER")


# -- changes that are not made


def test_dry_run_and_declined_confirmation_change_nothing(nodes):
    start_new_node(nodes, "n4")
    add = ("cluster", "add", "n4", *address_options(nodes, "n4"))

    dry = run(nodes, *add, "--dry-run")
    document = json.loads(run(nodes, *add, "--dry-run", "-o", "json").out)
    unasked = run(nodes, *add)
    terminal = Terminal(*add, **endpoints(nodes))
    terminal.wait_for(r"\[y/N\]")
    terminal.type("n\n")

    assert terminal.end() == 1
    assert "Nothing was done" in terminal.text
    assert dry.code == 0
    assert "after it  n1, n2, n3, n4  4 of 4       3         1" in dry.out
    assert "4 members tolerate the loss of 1, no more than 3 do" in dry.out
    assert document["steps"][-1] == "make n4 a member"
    assert [stage["mayFail"] for stage in document["stages"]] == [1, 1]
    assert (unasked.code, unasked.out) == (2, "")
    assert "--yes" in unasked.err
    assert [member["name"] for member in status(nodes)["cluster"]["members"]] == nodes.forming
    nodes.kill("n4")
    shutil.rmtree(nodes.data("n4"))


def test_removal_that_would_lose_the_quorum_is_refused_and_explained(nodes):
    down = a_follower(nodes)
    up = next(name for name in nodes.forming if name not in (down, wait_for_leader(nodes)))
    nodes.kill(down)
    until(lambda: not status(nodes)["healthy"], "the loss is seen")

    ran = run(nodes, "cluster", "remove", up, "--yes")

    assert ran.code == 3
    assert "no quorum" in ran.err
    assert "start those that are down first" in ran.err
    assert f"{down} can't be reached: did you mean that one?" in ran.err
    assert len(status(nodes)["cluster"]["members"]) == 3
    assert status(nodes)["alarms"] == [f"{down} can't be reached."]


def test_change_without_a_leader_fails_quickly(own_nodes):
    nodes = own_nodes
    alone = wait_for_leader(nodes)
    others = [name for name in nodes.forming if name != alone]
    nodes.kill(*others)
    until(lambda: nodes.ask(alone, "/api/v1/cluster")["leader"] is None, "it stepped down")

    ran = run(nodes, "cluster", "transfer", "--yes")
    shown = run(nodes, "cluster", "status")

    assert ran.code == 69
    assert ran.took_s < DEADLINE_S
    assert "knows no leader" in ran.err
    assert "There is no quorum: 1 up, 2 needed. All requests fail." in shown.out
    assert shown.code == 69
    assert shown.took_s < DEADLINE_S


def test_status_without_a_quorum_shows_partial_results_quickly(own_nodes):
    """A stopped node accepts connections and never responds, which must not delay the status."""
    nodes = own_nodes
    alone = wait_for_leader(nodes)
    still = [name for name in nodes.forming if name != alone]
    for name in still:
        nodes.signal(name, signal.SIGSTOP)
    try:
        until(lambda: nodes.ask(alone, "/api/v1/cluster")["leader"] is None, "it stepped down")
        at_first = run(nodes, "cluster", "status")
        until(
            lambda: heard_s(nodes, alone) > MEMBER_SILENCE_S_MAX, "it has heard nobody for a while"
        )
        shown = run(nodes, "cluster", "status")
        told = run(nodes, "cluster", "status", "-o", "json")
        members = run(nodes, "cluster", "members")
        one_known = run(nodes, "cluster", "status", at=(alone,))
        terminal = at_terminal("cluster", "status", **endpoints(nodes))
    finally:
        for name in still:
            nodes.signal(name, signal.SIGCONT)

    for ran in (at_first, shown, told, members, one_known):
        assert ran.code == 69
        assert ran.took_s < DEADLINE_S
    assert "1 of 3 up, 2 needed: no quorum" in shown.out
    for ran in (at_first, shown):
        assert f"Start {' or '.join(still)}, or repair the network" in " ".join(ran.out.split())
    asked = {one["url"]: one for one in json.loads(told.out)["asked"]}
    assert asked[nodes.url(alone)]["node"] == alone
    # Either the command stops waiting first, or the transport does, perhaps before it has sent.
    timeouts = ("no response", "no connection in time")
    failures = [asked[nodes.url(name)]["failure"] for name in still]
    assert [x for x in failures if not x.startswith(timeouts)] == []
    assert all(nodes.url(name) in one_known.out for name in nodes.forming)
    assert members.out.count("127.0.0.1") == 6
    assert "there is no leader" in members.err
    assert "Asking: 1 of 3 responded…" in terminal


def test_status_without_any_response_quickly_lists_the_endpoints(nodes):
    ran = run(nodes, "cluster", "status", at=("n4", "n5"))

    assert ran.code == 69
    assert ran.took_s < DEADLINE_S
    assert ran.out.count("unavailable: connection refused") == 2
    assert ran.err.startswith("gorilla: No node responds")


def test_invalid_cluster_changes_fail_with_a_clear_message(nodes):
    unknown = run(nodes, "cluster", "remove", "n9", "--yes")
    absent = run(nodes, "cluster", "add", "n4", *address_options(nodes, "n4"), "--yes")
    nobody = run(nodes, "cluster", "replace", "n9", "--yes")
    nothing = run(nodes, "cluster", "move", "n1", "--yes")
    garbled = run(nodes, "cluster", "add", "n4", "--peer", "x", "--http", "y", "--yes")
    soon = run(nodes, "cluster", "transfer", "--timeout", "0.5", "--yes")

    assert (unknown.code, nobody.code, absent.code) == (4, 2, 3)
    assert "Members: n1, n2, n3" in nobody.err
    assert "start it first" in absent.err
    assert (nothing.code, garbled.code, soon.code) == (2, 2, 2)
    assert "peer: expected host:port" in garbled.err
    assert "must be 1 to 300 seconds" in soon.err


# -- changes that are made


def test_a_node_is_added_and_removed_again(nodes):
    start_new_node(nodes, "n4")
    terminal = Terminal(
        "cluster", "add", "n4", *address_options(nodes, "n4"), "--watch", **endpoints(nodes)
    )
    terminal.wait_for(r"Continue\? \[y/N\]")
    terminal.type("y\n")

    assert terminal.end(30) == 0
    assert "4 members, 3 needed: 1 may be down at once." in terminal.text
    assert "The cluster is healthy." in terminal.text
    assert status(nodes)["up"] == 4

    removed = run(nodes, "cluster", "remove", "n4", "--yes", "-o", "json")

    assert json.loads(removed.out)["steps"] == ["remove n4"]
    assert nodes.processes["n4"].wait(15) == EXIT_REMOVED
    shutil.rmtree(nodes.data("n4"))


def test_a_member_that_lost_its_disk_is_replaced_under_its_own_name(nodes):
    lost = a_follower(nodes)
    nodes.kill(lost)
    shutil.rmtree(nodes.data(lost))
    start_new_node(nodes, lost)

    # The new node is the first endpoint, and knows no cluster yet.
    ran = run(
        nodes, "cluster", "replace", lost, "--yes", "--watch",
        at=(lost, *(name for name in nodes.forming if name != lost)),
    )  # fmt: skip

    assert ran.code == 0, ran.err
    assert "for a moment" in ran.err
    assert f"make {lost} a member" in ran.out
    assert "The cluster is healthy." in ran.err


def test_transfer_moves_leadership_and_a_drained_leader_hands_over(nodes):
    target = a_follower(nodes)
    assert run(nodes, "cluster", "transfer", target, "--yes").code == 0
    assert wait_for_leader(nodes) == target

    drained = run(nodes, "cluster", "drain", target, "--yes")

    assert "it hands over leadership first" in drained.err
    until(lambda: not nodes.is_ready(target), "it takes no requests")
    told = status(nodes)
    assert [one["name"] for one in told["cluster"]["members"] if one["draining"]] == [target]
    assert told["cluster"]["leader"]["name"] != target

    assert run(nodes, "cluster", "undrain", target, "--yes").code == 0
    again = run(nodes, "cluster", "undrain", target)  # a no-op needs no confirmation
    assert again.code == 0
    assert "already in this state" in again.out


def test_transfer_to_the_current_leader_succeeds_without_steps(nodes):
    leader = wait_for_leader(nodes)

    shown = run(nodes, "cluster", "transfer", leader)  # a no-op needs no confirmation
    told = run(nodes, "cluster", "transfer", leader, "-o", "json")
    said = call(nodes.url(leader), "POST", "/api/v1/cluster/leader", {"to": leader})

    assert (shown.code, told.code, said.status) == (0, 0, 200)
    assert shown.out.startswith(f"Nothing to do: {leader} is already the leader.")
    for report in (json.loads(told.out), said.body):
        assert (report["done"], report["steps"]) == (True, [])
    assert wait_for_leader(nodes) == leader


def test_move_changes_a_members_peer_address(nodes):
    moving = a_follower(nodes)
    nodes.kill(moving)
    body = nodes.move(moving)

    ran = run(nodes, "cluster", "move", moving, "--peer", body["peer"], "--yes")

    assert ran.code == 0, ran.err
    assert body["peer"] in ran.out
    nodes.start(moving)
    asyncio.run(nodes.until_ready(moving))


# -- policies


def test_policy_commands_work_at_the_top_level_and_under_cluster(nodes):
    made = run(
        nodes, "policy", "set", "deploy/", "--max-timeout", "15m", "--owner", "ci-*",
        "--owner", "anna",
    )  # fmt: skip
    free = run(nodes, "cluster", "policy", "set", "deploy/free/", "--no-rules")
    listed = run(nodes, "cluster", "policy", "list")
    ruling = run(nodes, "policy", "list", "--resource", "deploy/shop", "-o", "json")
    dropped = [run(nodes, "policy", "drop", prefix) for prefix in ("deploy/", "deploy/free/")]
    again = run(nodes, "cluster", "policy", "drop", "deploy/")
    without = run(nodes, "policy", "set", "deploy/")

    assert (made.code, free.code) == (0, 0)
    rows = {line.split()[0]: " ".join(line.split()[1:]) for line in listed.out.splitlines()}
    assert rows["deploy/"] == "15m - - - - - ci-*, anna"
    assert rows["deploy/free/"] == "- - - - - - anybody"
    assert json.loads(ruling.out) == [
        {"prefix": "deploy/", "maxTimeout": 900, "owners": ["ci-*", "anna"]}
    ]
    assert [ran.code for ran in dropped] == [0, 0]
    assert again.code == 4
    assert without.code == 2
    assert run(nodes, "policy", "list").out == ""
