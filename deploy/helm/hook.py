#!/usr/bin/env python3
"""The chart's hooks. They run in the image of any release, so they import nothing of Gorilla.

check REPLICAS CLUSTER_NAME   before a change: refuses one that would break the cluster
update STEP_TIMEOUT_S         after a change: replaces the outdated pods, one at a time
"""

import contextlib
import http.client
import json
import os
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, NamedTuple

ACCOUNT_DIRECTORY: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
REQUEST_TIMEOUT_S: Final = 10.0
CHECK_CONFIG_TIMEOUT_S: Final = 300.0
RESPONSE_BYTES_MAX: Final = 32 * 2**20
POLL_INTERVAL_S: Final = 2.0
PAGE: Final = "docs/operations/kubernetes.md"
NETWORK_ERRORS: Final = (OSError, http.client.HTTPException, ValueError)

Json = dict[str, Any]


class HookError(Exception):
    """The hook fails; the message says why, and what to do."""


class ApiError(Exception):
    """A request to Kubernetes failed; a later one may succeed."""


class Node(NamedTuple):
    """What a node reports about itself. ``problem`` is empty if the node is ready."""

    problem: str
    members: int = 0
    links: int | None = None
    is_leader: bool = False

    @property
    def missing_links(self) -> int:
        return self.members - 1 - (self.links or 0)


class Pod(NamedTuple):
    name: str
    uid: str
    node: Node
    is_outdated: bool
    passes_probe: bool
    is_leaving: bool = False
    cluster_name_variable: str = ""

    @property
    def ordinal(self) -> int:
        return int(self.name.rpartition("-")[2])

    @property
    def problem(self) -> str:
        if self.is_leaving:
            return "it is being deleted"
        return self.node.problem or ("" if self.passes_probe else "Kubernetes takes it for unready")


class Cluster(NamedTuple):
    """The StatefulSet and its pods. Before the installation, ``replicas`` is 0."""

    namespace: str
    pods: list[Pod]
    replicas: int
    available: int
    is_observed: bool = True

    @property
    def members(self) -> int:
        """The number of members according to the ready nodes, or 0 if no node is ready."""
        return max((pod.node.members for pod in self.pods if not pod.node.problem), default=0)


class Step(NamedTuple):
    """The pod to evict, or else what to wait for. With neither, the update is complete."""

    evict: Pod | None = None
    obstacle: str = ""


def is_dispensable(pod: Pod, pods: list[Pod]) -> bool:
    """Return whether the other pods are ready and linked to each other.

    Readiness proves only a link to the leader. Nodes publish just the number of their links, so the
    links that the others miss must be those that ``pod`` misses. update.sh has the same rule.
    """
    others = [other for other in pods if other is not pod]
    if any(other.problem for other in others):
        return False
    missing = [other.node.missing_links for other in others]
    if not any(missing):
        return True
    if pod.node.links is None and pod.passes_probe:
        return False  # it may have links, although it did not respond to this hook
    are_explained = max(missing) == 1 and sum(missing) <= len(others) - (pod.node.links or 0)
    return are_explained and any(other.node.is_leader for other in others)


def choose_step(cluster: Cluster) -> Step:
    pods = cluster.pods
    if not cluster.is_observed:
        return Step(obstacle="Kubernetes has not taken up the change")
    if [pod.ordinal for pod in pods] != list(range(cluster.replicas)):
        return Step(obstacle=f"there are {len(pods)} pods instead of {cluster.replicas}")
    if cluster.available < sum(pod.passes_probe and not pod.is_leaving for pod in pods):
        return Step(obstacle="a pod has been ready for less than minReadySeconds")
    for pod in reversed(pods):
        if pod.is_outdated and not pod.is_leaving and is_dispensable(pod, pods):
            return Step(evict=pod)
    return Step(obstacle=describe_problems(cluster))


def describe_problems(cluster: Cluster) -> str:
    unready = [f"{pod.name}: {pod.problem}" for pod in cluster.pods if pod.problem]
    if unready:
        return "\n".join(unready + list_additions(cluster, cluster.replicas))
    return "\n".join(
        f"{pod.name} is linked to {pod.node.links} of {pod.node.members - 1} other members;"
        " its log says why"
        for pod in cluster.pods
        if pod.node.missing_links
    )


def list_additions(cluster: Cluster, replicas: int) -> list[str]:
    """Return the instructions that make members of the new pods, if the cluster grows."""
    if not 0 < cluster.members < replicas:
        return []
    ready = {pod.name for pod in cluster.pods if not pod.node.problem}
    others = [name for number in range(replicas) if (name := f"gorilla-{number}") not in ready]
    lines = [f"Add each new pod once it is Running ({PAGE}#change-the-members):"]
    for name in others[cluster.members - replicas :]:
        host = f"{name}.gorilla-nodes.{cluster.namespace}.svc"
        lines.append(f"  gorilla cluster add {name} --yes --http {host}:4000 --peer {host}:4100")
    return lines


def check_replicas(cluster: Cluster, replicas: int) -> None:
    """Refuse a number of replicas that may leave a member without its pod."""
    if cluster.members > replicas:
        raise HookError(
            f"the cluster has {cluster.members} members, but replicas would be {replicas}."
            f" Remove members first: {PAGE}#change-the-members"
        )
    shrinks = cluster.replicas > replicas or any(pod.ordinal >= replicas for pod in cluster.pods)
    # A ready node is a member. So if all remaining nodes are ready, no other pod is a member.
    ready = {pod.ordinal for pod in cluster.pods if not pod.node.problem}
    unready = [f"gorilla-{number}" for number in range(replicas) if number not in ready]
    if shrinks and unready:
        raise HookError(
            f"replicas can't be lowered to {replicas} while a remaining pod is not a ready member:"
            f" {', '.join(unready)}. Repair that first, or uninstall a cluster that never formed"
        )


def check_cluster_name(cluster: Cluster, name: str) -> None:
    """Refuse to rename an adopted cluster: a restore finds its snapshots by the name."""
    for pod in cluster.pods:
        if pod.cluster_name_variable not in {"", name}:
            raise HookError(
                f"the running cluster would be renamed to {name}."
                f" Pass --set config.cluster.name={pod.cluster_name_variable}"
            )


def check_config(replicas: int) -> None:
    """Check the settings for each node, because the certificate needs every member's name."""
    for number in range(replicas):
        checked = subprocess.run(
            ["gorillad", "check-config"],  # noqa: S607 - on the image's PATH
            env=os.environ | {"GORILLA_NODE": f"gorilla-{number}"},
            capture_output=True,
            text=True,
            timeout=CHECK_CONFIG_TIMEOUT_S,
            check=False,
        )
        if checked.returncode != 0:
            raise HookError(
                f"gorilla-{number} would not start:\n{checked.stderr}"
                "Correct the values or the Secrets; deploy/helm/secrets.sh creates missing Secrets."
            )
        if number == 0:
            sys.stdout.writelines(re.findall(r"(?m)^ *(note: .*\n)", checked.stdout))


def send_request(
    connection: http.client.HTTPConnection, path: str, token: str = "", body: Json | None = None
) -> tuple[int, str]:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    method, content = ("POST", json.dumps(body)) if body else ("GET", None)
    with contextlib.closing(connection):
        connection.request(method, path, content, headers if token else {})
        with connection.getresponse() as response:
            return response.status, response.read(RESPONSE_BYTES_MAX).decode()


def read_node(host: str, port: int, *, uses_tls: bool) -> Node:
    connection = http.client.HTTPConnection(host, port, REQUEST_TIMEOUT_S)
    if uses_tls:
        # As in the kubelet's probes: no credential is sent, and a bad certificate must not prevent
        # its own rollback.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(host, port, timeout=REQUEST_TIMEOUT_S, context=tls)
    try:
        status, text = send_request(connection, "/_ready")
        problem = "" if status == HTTPStatus.OK else json.loads(text).get("detail") or text
        _, metrics = send_request(connection, "/metrics")
    except NETWORK_ERRORS as error:
        return Node(f"no response ({error})")
    raft = {name: int(n) for name, n in re.findall(r"(?m)^gorilla_raft_(\w+) (\d+)", metrics)}
    if not raft.keys() >= {"members", "peers_connected", "is_leader"}:
        return Node(problem or "its metrics don't show its links")
    return Node(problem, raft["members"], raft["peers_connected"], bool(raft["is_leader"]))


def read_pod(pod: Json, revision: str | None) -> Pod:
    metadata, status = pod["metadata"], pod["status"]
    [container] = (one for one in pod["spec"]["containers"] if one["name"] == "gorilla")
    conditions = {one["type"]: one for one in status.get("conditions", ())}
    if "podIP" in status:
        [port] = (one["containerPort"] for one in container["ports"] if one.get("name") == "http")
        scheme = container["readinessProbe"].get("httpGet", {}).get("scheme")
        node = read_node(status["podIP"], port, uses_tls=scheme == "HTTPS")
    else:
        node = Node(conditions.get("PodScheduled", {}).get("message") or "it has not started")
    for one in status.get("containerStatuses", ()):
        if node.links is None and (reason := one["state"].get("waiting", {}).get("reason")):
            node = Node(f"its container is not running ({reason})")
    variables = {one["name"]: one.get("value", "") for one in container["env"]}
    return Pod(
        metadata["name"],
        metadata["uid"],
        node,
        is_outdated=metadata["labels"]["controller-revision-hash"] != revision,
        passes_probe=conditions.get("Ready", {}).get("status") == "True",
        is_leaving="deletionTimestamp" in metadata,
        cluster_name_variable=variables.get("GORILLA_CLUSTER_NAME", ""),
    )


class Kubernetes:
    """The API server, as a pod reaches it."""

    def __init__(self, account: Path = ACCOUNT_DIRECTORY) -> None:
        self._account = account
        self._namespace = (account / "namespace").read_text()
        self._pods_path = f"/api/v1/namespaces/{self._namespace}/pods"
        # Not the default context: from Python 3.13 on, it refuses the CAs of older clusters.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        tls.load_verify_locations(account / "ca.crt")
        host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
        self._connection = http.client.HTTPSConnection(
            host, int(port), timeout=REQUEST_TIMEOUT_S, context=tls
        )

    def read_cluster(self) -> Cluster:
        path = f"/apis/apps/v1/namespaces/{self._namespace}/statefulsets/gorilla"
        nodes = self._call(path, may_be_missing=True)
        status = nodes.get("status", {})
        listed = self._call(f"{self._pods_path}?labelSelector=app.kubernetes.io/name%3Dgorilla")
        pods = [
            read_pod(pod, status.get("updateRevision"))
            for pod in listed["items"]
            if re.fullmatch(r"gorilla-\d+", pod["metadata"]["name"])
        ]
        pods.sort(key=lambda pod: pod.ordinal)
        if not nodes:
            return Cluster(self._namespace, pods, replicas=0, available=0, is_observed=False)
        return Cluster(
            self._namespace,
            pods,
            replicas=nodes["spec"]["replicas"],
            available=status.get("availableReplicas", 0),
            is_observed=status.get("observedGeneration") == nodes["metadata"]["generation"],
        )

    def evict(self, pod: Pod) -> None:
        """Evict a pod. The disruption budget refuses that if another pod has gone meanwhile."""
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod.name},
            "deleteOptions": {"preconditions": {"uid": pod.uid}},
        }
        self._call(f"{self._pods_path}/{pod.name}/eviction", eviction)

    def _call(self, path: str, body: Json | None = None, *, may_be_missing: bool = False) -> Json:
        try:
            token = (self._account / "token").read_text()  # the kubelet renews it
            status, text = send_request(self._connection, path, token, body)
            response: Json = json.loads(text)
        except NETWORK_ERRORS as error:
            raise ApiError(f"Kubernetes did not respond: {error}") from error
        if status == HTTPStatus.NOT_FOUND and may_be_missing:
            return {}
        if status >= HTTPStatus.MULTIPLE_CHOICES:
            raise ApiError(f"Kubernetes refused {path}: {response.get('message', status)}")
        return response


def check(kubernetes: Kubernetes, replicas: int, cluster_name: str) -> None:
    check_config(replicas)
    cluster = kubernetes.read_cluster()
    check_replicas(cluster, replicas)
    check_cluster_name(cluster, cluster_name)
    for line in list_additions(cluster, replicas):
        say(line)
    say(f"To see the progress: kubectl -n {cluster.namespace} logs --follow job/gorilla-update")


def take_step(kubernetes: Kubernetes, sleep: Callable[[float], None]) -> Step:
    try:
        step = choose_step(kubernetes.read_cluster())
        if step.evict:
            # The nodes are read one after another, and a link may have changed in between.
            sleep(POLL_INTERVAL_S)
            confirmed = choose_step(kubernetes.read_cluster()).evict
            if confirmed is None or confirmed.uid != step.evict.uid:
                return Step(obstacle="the state of the pods is still changing")
            kubernetes.evict(confirmed)
    except ApiError as error:
        return Step(obstacle=str(error))
    return step


def update(
    kubernetes: Kubernetes,
    step_timeout_s: int,
    sleep: Callable[[float], None] = time.sleep,
    clock: Callable[[], float] = time.monotonic,
) -> None:
    step_began_s, reported = clock(), ""
    while (step := take_step(kubernetes, sleep)) != Step():
        if step.evict:
            say(f"replacing {step.evict.name}")
            step_began_s = clock()
        elif clock() - step_began_s >= step_timeout_s:
            raise HookError(
                f"stopped after {step_timeout_s} s; {step.obstacle}\n"
                f"The other pods were left alone. See {PAGE}#if-an-update-stops"
            )
        elif step.obstacle != reported:
            say(f"waiting; {step.obstacle}")
        reported = step.obstacle
        sleep(POLL_INTERVAL_S)
    say("all pods are up to date, ready and linked to each other")


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def main(arguments: list[str]) -> None:
    try:
        match arguments:
            case ["check", replicas, cluster_name]:
                check(Kubernetes(), int(replicas), cluster_name)
            case ["update", step_timeout_s]:
                update(Kubernetes(), int(step_timeout_s))
            case _:
                sys.exit(__doc__)
    except (HookError, ApiError, subprocess.TimeoutExpired) as error:
        sys.exit(f"{arguments[0]}: {error}")


if __name__ == "__main__":
    main(sys.argv[1:])
