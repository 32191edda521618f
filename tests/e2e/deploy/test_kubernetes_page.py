"""``docs/operations/kubernetes.md`` works under a real control plane, with real nodes as pods."""

import contextlib
import json
import os
import re
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.deploy.pods.terminal import Terminal, kubernetes_with_pods
from tests.support.docs.pages import blocks_of
from tests.support.storage.postgres import FAST

# Long: a control plane of 650 MB, and minutes for each rollout. test_helm_chart.py and
# test_helm_hook.py check the chart without one.
pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.starts_first,
    pytest.mark.timeout(3600),
]

DATABASE_URL = "postgresql://gorilla:change-me@db.example:5432/gorilla"
SERVER_ONLY_CERTIFICATE = """
sed 's/,clientAuth//; s/gorilla-tls/server-only/g' deploy/helm/secrets.sh | sh -s -- -n locks
"""
"""Makes a certificate with which a node accepts links, but can't open any."""


def commands_of(heading: str) -> list[str]:
    blocks = blocks_of("operations/kubernetes", "console")
    code = "".join(block.code for block in blocks if block.heading == heading)
    return [command.strip() for command in re.split(r"(?m)^\$ ", code)[1:]]


*CONNECT, FUNCTION, _ = commands_of("Connect a pod")
UPGRADE_IMAGE, ROLLBACK = commands_of("Update")
UPGRADE = UPGRADE_IMAGE.partition("\\")[0]


class Operator:
    """Types the page's commands, with another namespace in place of ``locks``."""

    def __init__(self, terminal: Terminal, namespace: str) -> None:
        self.terminal, self.namespace = terminal, namespace

    def _adapt(self, *commands: str) -> str:
        script = "\n".join([FUNCTION, *commands])
        script = script.replace("operator.token", f"{self.namespace}.token")
        return re.sub(r"(-n |namespace |\.)locks\b", rf"\g<1>{self.namespace}", script)

    def run(self, *commands: str, fails: bool = False) -> str:
        return self.terminal.run(self._adapt(*commands), fails=fails)

    def wait_for(self, text: str, command: str) -> None:
        self.terminal.wait_for(text, self._adapt(command))

    def read_pods(self, field: str = "metadata.uid") -> list[str]:
        nodes = "kubectl -n locks get pods -l app.kubernetes.io/name=gorilla"
        return self.run(f"{nodes} -o 'jsonpath={{.items[*].{field}}}'").split()

    def read_tags(self) -> list[str]:
        return [image.partition(":")[2] for image in self.read_pods("spec.containers[0].image")]

    def count_fewest_ready(self, since: int) -> int:
        """Return the fewest nodes that were ready at once, from a position in the kubelets' log."""
        ready, counts = {}, []
        for report in re.finditer(rf" {self.namespace}\.(gorilla-\d) .*", self.read_kubelet_log()):
            if report.start() >= since:
                counts.append(sum(ready.values()))
            ready[report[1]] = report[0].endswith("ready")
        return min([*counts, sum(ready.values())])

    def read_kubelet_log(self) -> str:
        return (self.terminal.directory / "kubelet.log").read_text()

    @contextlib.contextmanager
    def keeping_locks(self, *holders: str) -> Iterator[None]:
        """Check that two nodes stay ready, and no holder ends, as it would without its lock."""
        since = len(self.read_kubelet_log())
        yield
        listed = self.run("gorilla lock list")
        for holder in holders:
            pod = json.loads(self.run(f"kubectl get pod {holder} -o json"))
            assert pod["status"]["phase"] == "Running", self.run(f"kubectl logs {holder}")
            assert pod["spec"]["containers"][0]["command"][2] in listed
        assert self.count_fewest_ready(since) >= 2


@pytest.fixture(scope="module")
def terminal(tmp_path_factory) -> Iterator[Terminal]:
    with kubernetes_with_pods(tmp_path_factory.mktemp("kubernetes")) as running:
        yield running


@pytest.fixture(scope="module")
def installed(terminal) -> Operator:
    """The page's installation, with its holder, and another that knows only the Service."""
    operator = Operator(terminal, "locks")
    secrets, *others = commands_of("Install")
    restrict = "kubectl label namespace locks pod-security.kubernetes.io/enforce=restricted"
    second = re.sub('"https:.*"', '"https://gorilla.locks.svc:4000"', CONNECT[-1])
    operator.run(secrets, restrict, *others, *CONNECT, re.sub("holder|demo", "second", second))
    for lock in ("shop/demo", "shop/second"):
        operator.wait_for(lock, "gorilla lock list")
    return operator


@pytest.fixture
def operator(installed) -> Iterator[Operator]:
    with installed.keeping_locks("holder", "second"):
        yield installed


@contextlib.contextmanager
def database() -> Iterator[str]:
    """Run PostgreSQL on a Unix socket, which pods reach without a network."""
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch).chmod(0o711)
        directory = Path(scratch, "postgres")
        settings = FAST | {"unix_socket_permissions": "0770"}
        with EmbeddedPostgres(directory, settings=settings) as server:
            for path in (directory, directory / "socket", *directory.glob("socket/.s.*")):
                os.chown(path, -1, os.getgid())
                path.chmod(path.stat().st_mode | 0o070)
            yield server.url()


def test_the_installation_requires_tls_and_a_token(operator):
    anonymous = "kubectl -n locks exec gorilla-1 -- gorilla lock list"

    assert "token" in operator.run(anonymous, fails=True)
    assert "TLS" in operator.run(f"{anonymous} --endpoint http://localhost:4000", fails=True)
    assert "3 of 3 up" in operator.run("gorilla cluster status")


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ("config.locks.max_wiat_s=5", "max_wait_s"),
        ("tlsSecret=missing", "tls.crt"),
        ("replicas=1", "has 3 members"),
    ],
)
def test_a_mistaken_upgrade_is_refused_before_it_changes_anything(operator, value, reason):
    generation = "kubectl -n locks get statefulset gorilla -o 'jsonpath={.metadata.generation}'"
    before = operator.run(generation)

    assert reason in operator.run(f"{UPGRADE} --set {value}", fails=True)
    assert operator.run(generation) == before


def test_an_upgrade_migrates_the_database_and_a_rollback_needs_none(operator):
    with database() as url:
        commands = (one.replace(DATABASE_URL, f"'{url}'") for one in commands_of("Database"))
        assert "the tables are up to date" in operator.run(*commands)
        operator.run(UPGRADE_IMAGE)
        assert operator.read_tags() == ["0.8.1"] * 3
        operator.run("gorilla snapshot create", commands_of("Test the backups")[0])
        operator.wait_for("True", "kubectl -n locks get job drill -o yaml")
        assert "Complete" in operator.run("kubectl -n locks get job drill")

    operator.run(ROLLBACK)

    assert operator.read_tags() == ["0.8.0"] * 3
    no_url = json.dumps({"data": {"database-url": ""}})  # for the upgrades of other tests
    operator.run(f"kubectl -n locks patch secret gorilla-database -p '{no_url}'")


def test_a_certificate_that_peers_refuse_stops_the_update_and_can_be_rolled_back(operator):
    # Through the last old pod as their leader, both new pods turn ready.
    operator.run(SERVER_ONLY_CERTIFICATE, "gorilla cluster transfer gorilla-0 --yes")
    first, *_ = operator.read_pods()

    hook = operator.run(f"{UPGRADE} --set tlsSecret=server-only,stepTimeoutSeconds=120", fails=True)
    script = operator.run("WAIT_S=10 deploy/kubernetes/update.sh -n locks", fails=True)
    operator.run(ROLLBACK)

    assert "The other pods were left alone" in hook
    assert "without checking" not in script
    assert operator.read_pods()[0] == first
    assert "server-only" not in operator.read_pods("spec.volumes[*].secret.secretName")


def test_nodes_load_a_renewed_certificate_without_a_restart(operator):
    pods = operator.read_pods()

    operator.run(*commands_of("Certificates"))

    template = '{{index .data "tls.crt" | base64decode}}'
    renewed = operator.run(f"kubectl -n locks get secret gorilla-tls -o go-template='{template}'")
    for address in operator.read_pods("status.podIP"):
        operator.wait_for(renewed, f"openssl s_client -connect {address}:4000")
    assert operator.read_pods() == pods


def test_a_cluster_grows_with_the_printed_lines_and_shrinks_only_after_the_removals(operator):
    with ThreadPoolExecutor() as other_terminal:
        upgrade = other_terminal.submit(operator.run, f"{UPGRADE} --set replicas=5")
        for pod in ("gorilla-3", "gorilla-4"):
            operator.wait_for("serving", f"kubectl -n locks logs {pod}")
        log = operator.run("kubectl -n locks logs job/gorilla-check")
        operator.run(*re.findall("gorilla cluster add .*", log))
    assert "gorilla cluster add gorilla-4" in upgrade.result()
    assert "has 5 members" in operator.run(ROLLBACK, fails=True)
    operator.run(ROLLBACK)  # to the running revision, because Helm has left the refused one pending

    operator.run(*(f"gorilla cluster remove gorilla-{number} --yes" for number in (4, 3)))
    operator.run(f"{UPGRADE} --set replicas=3")

    assert "3 of 3 up" in operator.run("gorilla cluster status")


def test_a_single_node_is_upgraded_and_keeps_its_data_when_uninstalled(terminal):
    operator = Operator(terminal, "trial")
    secrets, install, bootstrap = commands_of("Install")
    install += " --set replicas=1"
    uninstall = "helm uninstall gorilla -n locks"

    operator.run(secrets, install, bootstrap, UPGRADE_IMAGE)
    assert operator.read_tags() == ["0.8.1"]
    operator.run(uninstall, install)

    assert "'operator'" in operator.run("gorilla token whoami", uninstall)


def test_the_plain_manifests_are_updated_and_then_adopted_with_their_locks(terminal):
    operator = Operator(terminal, "plain")
    install = [one for one in commands_of("Without Helm") if "migrate" not in one]
    operator.run(*(one.replace(DATABASE_URL, "") for one in install), "touch operator.token")
    holder = re.sub(r".*(volume|_FILE).*\n", "", CONNECT[-1]).replace("https:", "http:")
    operator.run(holder.replace("holder", "plain"))
    operator.wait_for("shop/demo", "gorilla lock list")
    orphan, adopt = commands_of("Adopt an installation")

    with operator.keeping_locks("plain"):
        operator.run("kubectl -n locks set env statefulset/gorilla GORILLA_CLUSTER_NAME=shop")
        assert "without checking" not in operator.run("deploy/kubernetes/update.sh -n locks")
        assert "--set config.cluster.name=shop" in operator.run(orphan, adopt, fails=True)
        operator.run(f"{adopt} --set config.cluster.name=shop")
        assert "GORILLA_MEMBERS" not in operator.read_pods("spec.containers[0].env[*].name")
        operator.run(commands_of("Install")[0])
        operator.run(f"{UPGRADE} --set tlsSecret=gorilla-tls,config.tls.required=false")

    assert "shop" in operator.run("gorilla cluster status")
