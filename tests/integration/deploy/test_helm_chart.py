"""The chart as Helm renders it, with the Secrets that ``secrets.sh`` creates."""

import base64
import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from deploy.helm import hook
from tests.support.deploy.containers import STATEFULSET, kubernetes_containers
from tests.support.docs.pages import blocks_of
from tests.support.needs import program
from tests.support.security.certificates import Certificates
from tests.support.tree import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.needs("openssl")]

CHART = ROOT / "deploy" / "helm"
PAGE_VALUES, PAGE_CERTIFICATE, PAGE_MONITOR = (
    yaml.safe_load(block.code) for block in blocks_of("operations/kubernetes", "yaml")
)
HOOK_NAMES = ("gorilla-check", "gorilla-update", "gorilla-migrate")
EXTRAS = {"monitoring": {"enabled": True}, "drill": {"enabled": True}}
KUBECTL = r"""#!/bin/sh
[ ! -e unreachable ] || exit 1
shift 3
case $* in
"get secret "*go-template*) key=${5#*\"}; cat "$3/${key%\"*}" ;;
"get secret "*) [ ! -d "$3" ] || echo "$3" ;;
"patch secret "*) cp "${5#*=}" patch ;;
"create secret "*)
    mkdir "$4" || exit 1
    for word; do
        case $word in --from-file=*) pair=${word#*=}; cp "${pair#*=}" "$4/${pair%%=*}" ;; esac
    done ;;
esac
"""
"""Keeps each Secret as a directory."""


def run(*command: str | Path, **options) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, capture_output=True, text=True, timeout=300, check=False, **options
    )


def helm(*arguments: str, **values) -> subprocess.CompletedProcess[str]:
    return run(
        *(program("helm"), *arguments, CHART, "-n", "locks", "--kube-version=1.30.0", "--values=-"),
        input=json.dumps({"image": "gorilla"} | values),
        env={"PATH": os.environ["PATH"], "KUBECONFIG": os.devnull},
    )


def parse_manifests(text: str) -> dict[str, dict]:
    manifests = filter(None, yaml.safe_load_all(text))
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in manifests}


def render(**values) -> dict[str, dict]:
    done = helm("template", "gorilla", **values)
    assert done.returncode == 0, done.stderr
    return parse_manifests(done.stdout)


def config_of(manifest: dict) -> str:
    return manifest["spec"]["template"]["metadata"]["annotations"]["gorilla/cluster.toml"]


def run_secrets_script(directory: Path, *options: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": f"{directory}:{os.environ['PATH']}"}
    return run(CHART / "secrets.sh", "-n", "locks", *options, cwd=directory, env=environment)


def read_secrets(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.glob("gorilla*/*")}


@pytest.fixture(scope="module")
def secured() -> dict[str, dict]:
    return render(**EXTRAS)


@pytest.fixture
def secrets(tmp_path) -> Path:
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    done = run_secrets_script(tmp_path)
    assert done.returncode == 0, done.stderr
    return tmp_path


@pytest.fixture
def mount_config(secrets, monkeypatch):
    """Gives this process's children the settings and Secrets of a rendered node."""

    def mount(**values) -> dict:
        manifests = render(**values)
        nodes = manifests["StatefulSet/gorilla"]
        config, pod = config_of(nodes), nodes["spec"]["template"]["spec"]
        assert config == config_of(manifests["Job/gorilla-check"])
        paths = {one["name"]: one["mountPath"] for one in pod["containers"][0]["volumeMounts"]}
        for volume in pod["volumes"]:
            if secret := volume.get("secret"):
                config = config.replace(paths[volume["name"]], str(secrets / secret["secretName"]))
        (secrets / "cluster.toml").write_text(config)
        return tomllib.loads(config)

    monkeypatch.chdir(secrets)
    monkeypatch.setenv("GORILLA_CONFIG", str(secrets / "cluster.toml"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    return mount


def test_helm_lint_finds_nothing():
    done = helm("lint", "--strict", filesConfigMap="files", **EXTRAS)

    assert done.returncode == 0, done.stdout


def test_rendering_is_deterministic_and_creates_no_secret(secured):
    assert render(**EXTRAS) == secured
    assert not any(name.startswith("Secret/") for name in secured)


@pytest.mark.parametrize("values", [PAGE_VALUES, {"replicas": 1}, {"replicas": 7}])
def test_the_rendered_configuration_is_valid_and_secured(mount_config, values):
    config = mount_config(**values)
    last = f"gorilla-{values.get('replicas', 3) - 1}"

    done = run("gorillad", "check-config", env=os.environ | {"GORILLA_NODE": last})

    assert done.returncode == 0, done.stderr
    assert "note:" not in done.stdout.replace("note: one member", "")
    assert (config["access"]["mode"], config["tls"]["required"]) == ("enforce", True)
    for section, settings in values.get("config", {}).items():
        assert settings.items() <= config[section].items()


def test_the_hook_refuses_a_mistyped_setting(mount_config):
    mount_config(config={"locks": {"max_wiat_s": 5}})

    with pytest.raises(hook.HookError, match="max_wait_s"):
        hook.check_config(3)


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"image": ""}, "--set image="),
        ({"replicas": 2}, "replicas"),
        ({"replica": 3}, "replica"),
        ({"config": {"database": {"url": "postgresql://db"}}}, "set database.secret"),
    ],
)
def test_bad_values_are_refused(values, reason):
    done = helm("template", "gorilla", **values)

    assert done.returncode != 0
    assert reason in done.stderr


def test_probes_services_and_scrapes_use_tls(secured):
    [node] = secured["StatefulSet/gorilla"]["spec"]["template"]["spec"]["containers"]
    [scrape] = secured["ServiceMonitor/gorilla"]["spec"]["endpoints"]

    for probe in ("livenessProbe", "readinessProbe"):
        assert node[probe]["httpGet"]["scheme"] == "HTTPS"
    for service in ("Service/gorilla", "Service/gorilla-nodes"):
        assert secured[service]["spec"]["ports"][0]["appProtocol"] == "https"
    assert scrape["scheme"] == "https"
    assert scrape["tlsConfig"]["serverName"] in PAGE_CERTIFICATE["spec"]["dnsNames"]


def test_tls_can_be_optional_while_clients_move_to_it():
    manifests = render(config={"tls": {"required": False}})

    assert tomllib.loads(config_of(manifests["StatefulSet/gorilla"]))["tls"]["required"] is False
    assert manifests["Service/gorilla"]["spec"]["ports"][0]["appProtocol"] == "tcp"


def test_a_rollback_is_checked_and_replaces_the_pods_but_migrates_nothing(secured):
    jobs = [secured[f"Job/gorilla-{name}"] for name in ("check", "update", "migrate")]

    assert [job["metadata"]["annotations"]["helm.sh/hook"] for job in jobs] == [
        "pre-install,pre-upgrade,pre-rollback",
        "post-install,post-upgrade,post-rollback",
        "post-install,post-upgrade",
    ]
    for job in jobs[:2]:
        [container] = job["spec"]["template"]["spec"]["containers"]
        assert container["command"] == ["python", "-c", Path(hook.__file__).read_text()]


def without_settings(part):
    """Leave out how settings reach a pod: as a file in the chart, and otherwise as variables."""
    if isinstance(part, list):
        return list(map(without_settings, part))
    if not isinstance(part, dict):
        return part
    ignored = {"annotations", "env", "volumes", "volumeMounts"}
    kept = (key for key in part if key not in ignored and part[key] is not None)
    return {key: without_settings(part[key]) for key in kept}


def test_the_plain_manifests_agree_with_the_chart():
    chart = render(tlsSecret="", **EXTRAS)
    paths = (path for path in STATEFULSET.parent.glob("*.yaml") if path.stem != "kustomization")
    plain = parse_manifests("---\n".join(path.read_text() for path in paths))

    assert chart.pop("ServiceMonitor/gorilla")["spec"] == PAGE_MONITOR["spec"]
    shared = {name: chart[name] for name in chart if not name.endswith(HOOK_NAMES)}
    assert without_settings(shared) == without_settings(plain)


def test_an_adopted_node_keeps_its_members_and_its_data_directory(secured):
    nodes, plain = secured["StatefulSet/gorilla"], kubernetes_containers()[0]
    members = tomllib.loads(config_of(nodes))["member"]
    [node] = nodes["spec"]["template"]["spec"]["containers"]

    listed = ", ".join("{name}={http}/{peer}".format(**member) for member in members)
    assert listed == plain.environment["GORILLA_MEMBERS"]
    assert {"name": "data", "mountPath": plain.volume} in node["volumeMounts"]


def test_the_page_states_all_names_of_the_certificate(secrets):
    certificate = x509.load_pem_x509_certificate((secrets / "gorilla-tls/tls.crt").read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value

    assert {name.value for name in names} == set(PAGE_CERTIFICATE["spec"]["dnsNames"])


def test_the_script_overwrites_no_secret_and_fails_if_it_cannot_read_them(secrets):
    before = read_secrets(secrets)

    assert run_secrets_script(secrets).returncode == 0
    (secrets / "unreachable").touch()
    assert run_secrets_script(secrets).returncode == 1
    assert read_secrets(secrets) == before


def test_a_renewal_replaces_the_certificate_with_one_from_the_same_ca(secrets):
    old, ca = (
        x509.load_pem_x509_certificate((secrets / "gorilla-tls" / name).read_bytes())
        for name in ("tls.crt", "ca.crt")
    )

    assert run_secrets_script(secrets, "--renew").returncode == 0

    patch = json.loads((secrets / "patch").read_text())["data"]
    new = x509.load_pem_x509_certificate(base64.b64decode(patch["tls.crt"]))
    new.verify_directly_issued_by(ca)
    assert new != old
    assert set(patch) == {"tls.crt", "tls.key"}


def test_a_renewal_that_the_nodes_would_not_trust_is_refused(secrets):
    shutil.copy(Certificates(secrets / "other").ca, secrets / "gorilla-tls/ca.crt")

    assert "nothing was changed" in run_secrets_script(secrets, "--renew").stderr
    assert not (secrets / "patch").exists()
