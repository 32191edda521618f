"""Updates of ``deploy/kubernetes`` under the real controllers never take the majority away."""

import json
import secrets
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.deploy.containers import STATEFULSET
from tests.support.deploy.kubernetes import ControlPlane, FakeKubelets, control_plane
from tests.support.waiting import until

# Long: a control plane of 650 MB; test_update_script.py runs the script without one.
pytestmark = [pytest.mark.integration, pytest.mark.long]

STEP_S_MAX = 120
PODS = ["gorilla-0", "gorilla-1", "gorilla-2"]
PERMISSIONS = {"list": "pods", "get": "statefulsets", "create": "pods/eviction"}
"""The least that update.sh needs. It then checks no links, which these pods don't have."""


class Installation:
    """An operator's copy of the manifests, and their namespace."""

    def __init__(self, plane: ControlPlane, directory: Path) -> None:
        self._plane, self._namespace = plane, f"locks-{secrets.token_hex(4)}"
        self.directory = Path(shutil.copytree(STATEFULSET.parent, directory / "kubernetes"))
        self.edit("minReadySeconds: 10", "minReadySeconds: 1")
        plane.kubectl("create", "namespace", self._namespace)
        for verb, resource in PERMISSIONS.items():
            self.kubectl("create", "role", verb, f"--verb={verb}", f"--resource={resource}")
            self.kubectl("create", "rolebinding", verb, f"--role={verb}", "--user=updater")
        self.machines = FakeKubelets(plane, self._namespace)

    def kubectl(self, *arguments: str) -> str:
        return self._plane.kubectl("-n", self._namespace, *arguments)

    def edit(self, old: str, new: str) -> None:
        path = self.directory / STATEFULSET.name
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def apply(self, tag: str) -> None:
        path = self.directory / "kustomization.yaml"
        settings = yaml.safe_load(path.read_text())
        settings["images"][0]["newTag"] = tag
        path.write_text(yaml.safe_dump(settings))
        self.kubectl("apply", "-k", str(self.directory))

    def update(self, wait_s: int = STEP_S_MAX) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.directory / "update.sh", "-n", self._namespace, "--as=updater"],
            env=self._plane.environment | {"WAIT_S": str(wait_s)},
            capture_output=True,
            text=True,
            timeout=2 * STEP_S_MAX,
            check=False,
        )

    def finish(self, tag: str, pods: list[str] = PODS) -> None:
        done = self.update()
        assert done.returncode == 0, done.stdout + done.stderr
        until(lambda: self.machines.ready == dict.fromkeys(pods, tag), f"all are ready with {tag}")

    def stop_at(self, pod: str) -> None:
        """Check that the update replaces a pod that does not become ready, and stops there."""
        until(lambda: self.update(0).returncode == 1 and pod in self.machines.deleted, pod, 120)
        stopped = self.update(3)
        assert stopped.returncode == 1
        assert pod in stopped.stderr

    def install(self) -> None:
        self.apply("old")
        self.finish("old")
        self.machines.fewest = len(PODS)

    def fail(self, pod: str) -> None:
        self.machines.report(pod, is_ready=False)
        until(lambda: pod not in self.machines.ready, f"{pod} is down")


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as running:
        yield running


@pytest.fixture
def locks(plane, tmp_path) -> Installation:
    return Installation(plane, tmp_path)


def test_update_replaces_a_failing_pod_first(locks):
    locks.install()
    locks.fail("gorilla-0")

    locks.apply("new")
    locks.finish("new")

    assert locks.machines.fewest == 2
    assert locks.machines.deleted == ["gorilla-0", "gorilla-2", "gorilla-1"]


def test_update_waits_for_a_failed_machine_and_resumes_when_it_returns(locks):
    locks.install()
    locks.machines.down.add("gorilla-1")
    locks.fail("gorilla-1")

    locks.apply("new")
    locks.stop_at("gorilla-1")

    assert locks.machines.ready == {"gorilla-0": "old", "gorilla-2": "old"}
    locks.machines.report("gorilla-1", is_ready=True)
    locks.finish("new")
    assert locks.machines.fewest == 2


def test_broken_release_takes_down_only_one_pod_and_can_be_rolled_back(locks):
    locks.install()
    locks.machines.broken.add("new")

    locks.apply("new")
    locks.stop_at("gorilla-2")
    locks.kubectl("rollout", "undo", "statefulset", "gorilla")
    locks.finish("old")

    assert locks.machines.fewest == 2
    assert locks.machines.deleted == ["gorilla-2", "gorilla-2"]


def test_update_respects_the_disruption_budget(locks):
    locks.install()
    locks.apply("new")
    locks.kubectl("patch", "pdb", "gorilla", "-p", json.dumps({"spec": {"maxUnavailable": 0}}))
    allowed = ("get", "pdb", "gorilla", "-o", "jsonpath={.status.disruptionsAllowed}")
    until(lambda: locks.kubectl(*allowed) == "0", "the budget is used up")

    until(lambda: "disruption budget" in locks.update(0).stderr, "an eviction is refused")

    assert locks.machines.deleted == []


def test_manifests_can_update_a_statefulset_created_with_the_rolling_update_strategy(locks):
    shipped = (locks.directory / STATEFULSET.name).read_text()
    earlier = yaml.safe_load(shipped)
    del earlier["spec"]["updateStrategy"]
    locks.edit(shipped, yaml.safe_dump(earlier))
    locks.install()
    locks.fail("gorilla-0")

    (locks.directory / STATEFULSET.name).write_text(shipped)
    locks.apply("new")
    locks.finish("new")

    assert locks.machines.fewest == 2


def test_a_cluster_grows_to_five_with_one_pod_down_at_a_time(locks):
    locks.install()
    locks.machines.down |= {"gorilla-3", "gorilla-4"}  # until they are added to the cluster
    locks.edit("replicas: 3", "replicas: 5")

    locks.apply("new")
    until(lambda: "not ready: gorilla-3 gorilla-4" in locks.update(0).stderr, "it waits for both")

    assert locks.machines.deleted == []
    for pod in locks.machines.down:
        locks.machines.report(pod, is_ready=True)
    until(lambda: len(locks.machines.ready) == 5, "five are ready")
    locks.machines.fewest = 5
    locks.finish("new", [*PODS, "gorilla-3", "gorilla-4"])
    assert locks.machines.fewest == 4
