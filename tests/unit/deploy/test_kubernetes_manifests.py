"""The manifests of ``deploy/kubernetes`` are consistent in ways that Kubernetes doesn't check."""

import yaml

from gorilla.daemon.command_line import parser
from tests.support.deploy.containers import STATEFULSET

DIRECTORY = STATEFULSET.parent


def manifests(kind: str) -> list[dict]:
    """Return all manifests of a kind."""
    texts = [path.read_text(encoding="utf-8") for path in sorted(DIRECTORY.glob("*.yaml"))]
    found = [one for text in texts for one in yaml.safe_load_all(text)]
    return [one for one in found if one["kind"] == kind]


def selects(selector: dict[str, str], labels: dict[str, str]) -> bool:
    return bool(selector) and selector.items() <= labels.items()


def test_services_disruption_budget_and_network_policy_select_only_the_node_pods():
    [nodes], [drill] = manifests("StatefulSet"), manifests("CronJob")
    [budget], [policy] = manifests("PodDisruptionBudget"), manifests("NetworkPolicy")
    selectors = [
        *(service["spec"]["selector"] for service in manifests("Service")),
        budget["spec"]["selector"]["matchLabels"],
        policy["spec"]["podSelector"]["matchLabels"],
    ]
    node = nodes["spec"]["template"]["metadata"]["labels"]
    other = drill["spec"]["jobTemplate"]["spec"]["template"]["metadata"]["labels"]

    assert len(selectors) == 4
    assert all(selects(selector, node) for selector in selectors)
    assert not any(selects(selector, other) for selector in selectors)


def test_the_stateful_set_uses_the_on_delete_update_strategy():
    """``tests/integration/deploy/test_kubernetes_update.py`` shows why, in ``make ci-long``."""
    [nodes] = manifests("StatefulSet")

    assert nodes["spec"]["updateStrategy"]["type"] == "OnDelete"


def test_every_manifest_is_listed_in_the_kustomization():
    applied = (DIRECTORY / "kustomization.yaml").read_text(encoding="utf-8")

    for path in DIRECTORY.glob("*.yaml"):
        assert path.name == "kustomization.yaml" or f"- {path.name}\n" in applied


def test_drill_cron_job_has_valid_gorillad_arguments():
    [drill] = manifests("CronJob")
    [container] = drill["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]

    asked = parser().parse_args(container["args"])

    assert (asked.command, asked.action, asked.max_age) == ("snapshots", "drill", 7 * 86_400)
    assert str(asked.scratch) == container["volumeMounts"][0]["mountPath"]
