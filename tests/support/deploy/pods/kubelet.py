"""Imitates the kubelets: runs, probes and stops pods, and serves their logs.

For each running pod, ``exec/NAMESPACE.POD`` is a script that runs a program in its container.
Liveness probes and resource limits are ignored.
"""

import contextlib
import http.client
import http.server
import json
import os
import shlex
import signal
import ssl
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path

from tests.support.deploy.pods.api import Api, in_background
from tests.support.deploy.pods.container import Container
from tests.support.deploy.pods.network import GATEWAY, pod_network

PORT = 10_250
TICK_S = 1.0
RESTART_DELAY_S = 10.0


def register_machine(api: Api, name: str) -> None:
    room = {"cpu": "16", "memory": "64Gi", "pods": "110"}
    status = {
        "capacity": room,
        "conditions": [{"type": "Ready", "status": "True"}],
        "addresses": [{"type": "InternalIP", "address": GATEWAY}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": PORT}},
    }
    metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
    api.write("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})


def provision_volume(api: Api, claim: dict) -> None:
    uid = claim["metadata"]["uid"]
    directory = Path("volumes", uid).absolute()
    directory.mkdir(parents=True)
    spec = {
        "capacity": claim["spec"]["resources"]["requests"],
        "accessModes": claim["spec"]["accessModes"],
        "hostPath": {"path": str(directory)},
        "claimRef": {key: claim["metadata"][key] for key in ("name", "namespace", "uid")},
    }
    api.write("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec})


class _LogHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        _, _, namespace, pod, _ = self.path.split("/")
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(Path("logs", f"{namespace}.{pod}").read_bytes())


def serve_logs(certificate: Path, key: Path) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    server = http.server.ThreadingHTTPServer((GATEWAY, PORT), _LogHandler)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


class PodWorker:
    """Takes one pod from its scheduling to its deletion."""

    def __init__(self, api: Api, pod: dict) -> None:
        self._api, self._pod, self._uid = api, pod, pod["metadata"]["uid"]
        self._key = namespace, name = pod["metadata"]["namespace"], pod["metadata"]["name"]
        self._path = f"/api/v1/namespaces/{namespace}/pods/{name}"
        self._file_name = f"{namespace}.{name}"
        [self._spec] = pod["spec"]["containers"]
        self._address = ""

    def run(self) -> None:
        while not self._is_deleted() and "nodeName" not in self._find().get("spec", ()):
            time.sleep(TICK_S / 4)
        with pod_network() as (self._address, network):
            code = self._run_with_restarts(Container(self._api, self._pod, self._address, network))
        self._report("Failed" if code else "Succeeded", {"terminated": {"exitCode": code}})
        while not self._is_deleted():
            time.sleep(TICK_S)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}}
        self._api.write("DELETE", self._path, options)

    def _find(self) -> dict:
        pod = self._api.get("pods", *self._key)
        return pod if pod and pod["metadata"]["uid"] == self._uid else {}

    def _is_deleted(self) -> bool:
        pod = self._find()
        return not pod or "deletionTimestamp" in pod["metadata"]

    def _run_with_restarts(self, container: Container) -> int:
        while not self._is_deleted():
            try:
                command = container.build_command()
            except KeyError:
                self._report("Pending", {"waiting": {"reason": "CreateContainerConfigError"}})
            else:
                code = self._run_once(container, command)
                if self._is_deleted() or self._pod["spec"]["restartPolicy"] == "Never":
                    return code
                self._report("Running", {"waiting": {"reason": "CrashLoopBackOff"}})
            time.sleep(RESTART_DELAY_S)
        return 1

    def _run_once(self, container: Container, command: list[str]) -> int:
        Path("exec", self._file_name).write_text(f'exec {shlex.join(command)} "$@"\n')
        reading, writing = os.pipe()
        with Path("logs", self._file_name).open("ab") as log:
            process = subprocess.Popen(
                [*command, "--info-fd", str(writing), *container.program],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[writing],
                start_new_session=True,  # as a container engine does
            )
        os.close(writing)
        with os.fdopen(reading) as info:
            in_background(self._stop_when_deleted, process, json.load(info)["child-pid"])
        threshold = failures = self._spec.get("readinessProbe", {}).get("failureThreshold", 1)
        was_ready = None
        while process.poll() is None:
            failures = 0 if self._passes_probe() else failures + 1
            if (failures < threshold) != was_ready:
                was_ready = failures < threshold
                self._report("Running", {"running": {}}, is_ready=was_ready)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(2 * TICK_S)
            with contextlib.suppress(KeyError):
                container.refresh_volumes()
        return process.returncode

    def _stop_when_deleted(self, process: subprocess.Popen, pid: int) -> None:
        while process.poll() is None and not self._is_deleted():
            time.sleep(TICK_S / 4)
        hook = self._spec.get("lifecycle", {}).get("preStop", {})
        sleep_s = hook.get("sleep", {}).get("seconds", 0)
        grace_s = self._pod["spec"]["terminationGracePeriodSeconds"]
        for delay_s, number in ((sleep_s, signal.SIGTERM), (grace_s - sleep_s, signal.SIGKILL)):
            time.sleep(delay_s)
            if process.poll() is None:
                os.kill(pid, number)

    def _passes_probe(self) -> bool:
        if not (probe := self._spec.get("readinessProbe")):
            return True
        request, timeout_s = probe["httpGet"], probe["timeoutSeconds"]
        port = {one["name"]: one["containerPort"] for one in self._spec["ports"]}[request["port"]]
        connection = http.client.HTTPConnection(self._address, port, timeout_s)
        if request["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(
                self._address, port, timeout=timeout_s, context=ssl._create_unverified_context()
            )
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", request["path"])
            return connection.getresponse().status < 400
        return False

    def _report(self, phase: str, state: dict, *, is_ready: bool = False) -> None:
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
        print(now, self._file_name, self._address, state, "ready" * is_ready, flush=True)
        status = {
            "phase": phase,
            "podIP": self._address,
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
            "containerStatuses": [{"name": self._spec["name"], "ready": is_ready, "state": state}],
        }
        patch = {"metadata": {"uid": self._uid}, "status": status}
        self._api.write("PATCH", f"{self._path}/status", patch)
