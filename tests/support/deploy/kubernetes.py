"""The real API server and controllers of Kubernetes on loopback; the test simulates kubelets."""

import contextlib
import json
import os
import secrets
import ssl
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime
from http.client import HTTPResponse
from pathlib import Path
from typing import Any

from tests.support.cluster.local_cluster import free_ports
from tests.support.needs import program
from tests.support.security.certificates import Certificates
from tests.support.waiting import until

START_S_MAX = 180.0
CALL_S_MAX = 60.0


class ControlPlane:
    """A client of the test's Kubernetes API server, through kubectl or HTTP."""

    def __init__(self, directory: Path, port: int, ca: Path) -> None:
        self._url, self.token = f"https://127.0.0.1:{port}", secrets.token_hex(16)
        self._tls = ssl.create_default_context(cafile=ca)
        self.config = directory / "kubeconfig"
        cluster = {"server": self._url, "certificate-authority": str(ca)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps(config))
        # Nothing else of the environment: it may name a real cluster.
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "KUBECONFIG": str(self.config),
        }

    def kubectl(self, *arguments: str) -> str:
        done = subprocess.run(
            [program("kubectl"), *arguments],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=CALL_S_MAX,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def open(
        self, path: str, body: object = None, timeout_s: float = CALL_S_MAX, method: str = "PATCH"
    ) -> HTTPResponse:
        request = urllib.request.Request(
            self._url + path,
            None if body is None else json.dumps(body).encode(),
            {
                "Authorization": f"Bearer {self.token}",
                "Content-Type": f"application/{'merge-patch+' if method == 'PATCH' else ''}json",
            },
            method="GET" if body is None else method,
        )
        return urllib.request.urlopen(request, timeout=timeout_s, context=self._tls)

    def is_ready(self) -> bool:
        try:
            self.open("/readyz").close()
        except urllib.error.HTTPError as error:
            error.close()
            return False
        except OSError:
            return False
        return True


@contextlib.contextmanager
def running(directory: Path, name: str, *arguments: str) -> Iterator[None]:
    with (directory / f"{name}.log").open("wb") as log:
        process = subprocess.Popen(
            [program(name), *arguments],
            env={"PATH": os.environ["PATH"], "GOMAXPROCS": "2"},
            cwd=directory,
            stdout=log,
            stderr=log,
        )
    try:
        yield
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def control_plane(directory: Path) -> Iterator[ControlPlane]:
    """Run etcd, the API server, and the controllers of StatefulSets and disruption budgets."""
    port, *others = free_ports(3)
    store, peer = (f"http://127.0.0.1:{one}" for one in others)
    authority = Certificates(directory)
    cert, key = authority.issue("api")
    plane = ControlPlane(directory, port, authority.ca)
    (directory / "tokens").write_text(f"{plane.token},test,test,system:masters\n")
    with (
        running(
            directory, "etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}",
            f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        ),
        running(
            directory, "kube-apiserver", f"--etcd-servers={store}", f"--secure-port={port}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            "--authorization-mode=RBAC",
            "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
            f"--tls-cert-file={cert}", f"--tls-private-key-file={key}", "--token-auth-file=tokens",
            f"--service-account-key-file={cert}", f"--service-account-signing-key-file={key}",
            "--service-account-issuer=test", "--disable-admission-plugins=ServiceAccount",
        ),
    ):  # fmt: skip
        until(plane.is_ready, f"the API server is ready (its log is in {directory})", START_S_MAX)
        with running(
            directory, "kube-controller-manager", f"--kubeconfig={plane.config}",
            "--controllers=statefulset,disruption", "--leader-elect=false", "--secure-port=0",
        ):  # fmt: skip
            yield plane


class FakeKubelets:
    """Simulates the kubelets of a namespace: starts each pod, and reports whether it is ready.

    Attributes:
        down: Names of pods that don't become ready, whatever their image.
        broken: Tags of images that don't become ready.
        ready: The tag of the image of each pod that is ready.
        fewest: The fewest pods that were ready at any moment since the test last set it.
        deleted: The names of the deleted pods, in order.

    """

    def __init__(self, plane: ControlPlane, namespace: str) -> None:
        self._plane, self._pods = plane, f"/api/v1/namespaces/{namespace}/pods"
        self.down: set[str] = set()
        self.broken: set[str] = set()
        self.ready: dict[str, str] = {}
        self.fewest = 0
        self.deleted: list[str] = []
        events = plane.open(f"{self._pods}?watch=1&resourceVersion=0", timeout_s=3_600)
        threading.Thread(target=self._follow, args=(events,), daemon=True).start()

    def report(self, name: str, *, is_ready: bool) -> None:
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"status": {"phase": "Running", "conditions": [condition]}}
        self._plane.open(f"{self._pods}/{name}/status", status).close()

    def _follow(self, events: HTTPResponse) -> None:
        with events, contextlib.suppress(OSError):  # it ends with the API server
            for line in events:
                event = json.loads(line)
                self._note(event["type"], event["object"])

    def _note(self, what: str, pod: dict[str, Any]) -> None:
        name, tag = pod["metadata"]["name"], pod["spec"]["containers"][0]["image"].split(":")[-1]
        told = {one["type"]: one["status"] for one in pod["status"].get("conditions", ())}
        if told.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]:
            self.ready[name] = tag
        else:
            self.ready.pop(name, None)
        self.fewest = min(self.fewest, len(self.ready))
        if what == "DELETED":
            self.deleted.append(name)
        elif what == "ADDED":
            self.report(name, is_ready=name not in self.down and tag not in self.broken)
