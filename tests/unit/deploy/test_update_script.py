"""The decisions of ``deploy/kubernetes/update.sh``, with a ``kubectl`` that replays pod states.

``test_kubernetes_update.py`` runs the script and its templates against the real controllers.
"""

import os
import subprocess

import pytest

from tests.support.deploy.links import LINK_CASES
from tests.support.tree import ROOT

KUBECTL = """#!/bin/sh
case $* in
*"get pods"*) cat pods ;;
*"get statefulset"*) cat set ;;
*"get pod "*) [ ! -e pod_error ] || { cat pod_error >&2; exit 1; }; echo "$5" ;;
*/proxy/metrics)
    pod=${6%/proxy/metrics}
    cat "${pod##*/}" 2>/dev/null || { cat proxy_error >&2; exit 1; } ;;
*eviction*)
    [ ! -e refusal ] || { cat refusal; exit 1; }
    pod=$(sed -n 's/.*"name": "\\([^"]*\\)".*/\\1/p')
    echo "$pod" >>evicted
    sed "s/^$pod .*/$pod uid new $(cat replacement)/" pods >changed && mv changed pods ;;
esac
"""
FORBIDDEN = 'Error from server (Forbidden): User "ci" cannot get resource "pods/proxy"'
OLD = ("old ready",) * 3
STATEFULSET = "locks 3 3 2 2 new"
"""Namespace, replicas, available replicas, generation, observed generation, wanted revision."""


def update(directory, pods=OLD, **files):
    """Return the script's exit code, the numbers of the evicted pods, and its output."""
    listed = "".join(f"gorilla-{number} uid {state}\n" for number, state in enumerate(pods))
    usual = {"set": STATEFULSET, "replacement": "ready", "evicted": "", "kubectl": KUBECTL}
    usual["proxy_error"] = FORBIDDEN
    for name, text in (usual | files | {"pods": listed}).items():
        (directory / name).write_text(text)
    (directory / "kubectl").chmod(0o755)
    (directory / "sleep").symlink_to("/usr/bin/true")
    done = subprocess.run(
        [ROOT / "deploy/kubernetes/update.sh", "-n", "locks"],
        cwd=directory,
        env={"PATH": f"{directory}:{os.defpath}", "WAIT_S": "0"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    evicted = [int(pod[-1]) for pod in (directory / "evicted").read_text().split()]
    return done.returncode, evicted, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("pods", "order"), [(OLD, [2, 1, 0]), (("old", "old ready", "old ready"), [0, 2, 1])]
)
def test_every_pod_is_replaced_and_a_failing_one_first(tmp_path, pods, order):
    assert update(tmp_path, pods)[:2] == (0, order)


@pytest.mark.parametrize(
    ("state", "evicted", "reason"),
    [
        ({"replacement": ""}, [2], "not ready: gorilla-2"),
        ({"pods": ("old", "old", "old ready")}, [], "not ready: gorilla-0 gorilla-1"),
        ({"pods": ("old leaving", *OLD[1:])}, [], "not ready: gorilla-0"),
        ({"pods": OLD[1:]}, [], "2 pods instead of 3"),
        ({"set": "locks 3 2 2 2 new"}, [], "less than minReadySeconds"),
        ({"set": "locks 3 3 2 1 old"}, [], "has not taken up the change"),
        ({"refusal": "TooManyRequests"}, [], "gorilla-2 can't be evicted"),
    ],
)
def test_the_update_stops_before_it_would_take_a_second_pod_down(tmp_path, state, evicted, reason):
    code, found, output = update(tmp_path, **state)

    assert (code, found) == (1, evicted)
    assert reason in output


@pytest.mark.parametrize("case", LINK_CASES.values(), ids=LINK_CASES)
def test_a_pod_is_evicted_only_while_the_others_are_linked_to_each_other(tmp_path, case):
    count = len(case.links)
    pods = [
        ("old" if number in case.outdated else "new") + " ready" * (number not in case.unready)
        for number in map(str, range(count))
    ]
    metrics = {
        f"gorilla-{number}": f"gorilla_raft_peers_connected {links}\ngorilla_raft_members {count}\n"
        f"gorilla_raft_has_leader 1\ngorilla_raft_is_leader {int(number == case.leader)}\n"
        for number, links in enumerate(case.links)
        if links is not None
    }
    statefulset = f"locks {count} {count} 2 2 new"

    _, evicted, output = update(tmp_path, pods, set=statefulset, replacement="", **metrics)

    assert evicted == ([] if case.evicted is None else [case.evicted])
    assert ("not all linked" in output) == (case.evicted is None)
    assert "without checking" not in output


@pytest.mark.parametrize(
    "error",
    [
        "Error from server (ServiceUnavailable): error trying to reach service: i/o timeout",
        "Error from server (Forbidden): RBAC: access denied",  # from a mesh, not from Kubernetes
    ],
)
def test_no_pod_is_evicted_while_no_node_can_be_reached(tmp_path, error):
    code, evicted, output = update(tmp_path, proxy_error=error)

    assert (code, evicted) == (1, [])
    assert error in output


def test_a_single_node_is_replaced_although_it_cannot_be_reached(tmp_path):
    found = update(tmp_path, ["old"], set="locks 1 1 2 2 new", proxy_error="refused")

    assert found[:2] == (0, [0])


@pytest.mark.parametrize("errors", [{}, {"pod_error": FORBIDDEN, "proxy_error": "BadRequest"}])
def test_without_the_permission_to_check_links_the_update_says_so_and_goes_on(tmp_path, errors):
    code, evicted, output = update(tmp_path, **errors)

    assert (code, evicted) == (0, [2, 1, 0])
    assert output.count("without checking") == output.count("Forbidden") == 1
