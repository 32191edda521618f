"""The manual's identity provider configurations match the platforms' tokens."""

from pathlib import Path

import yaml

from gorilla.client.transports.tokens import KUBERNETES_CREDENTIAL_PATH, OIDC_AUDIENCE_DEFAULT
from gorilla.config import load_config
from gorilla.identity.issuers import grants_for_claims
from tests.support.docs.pages import blocks_of

MEMBER = '\n[[member]]\nname = "n1"\nhttp = "127.0.0.1:1"\npeer = "127.0.0.1:2"\n'
CI, ACCESS = "howto/ci-tokens", "operations/access"

GITHUB_CLAIMS = {
    "iss": "https://token.actions.githubusercontent.com",
    "sub": "repo:octo-org@65/shop@74:environment:production",
    "repository": "octo-org/shop",
    "repository_id": "74",
    "repository_owner_id": "65",
    "environment": "production",
    "event_name": "push",
    "ref": "refs/heads/main",
}
GITLAB_CLAIMS = {
    "iss": "https://gitlab.com",
    "sub": "project_path:my-group/shop:ref_type:branch:ref:main",
    "namespace_id": "72",
    "project_id": "20",
    "ref_protected": "true",
    "environment": "production",
    "runner_id": 1,
}
KUBERNETES_CLAIMS = {
    "iss": "https://oidc.eks.eu-central-1.amazonaws.com/id/EXAMPLE",
    "sub": "system:serviceaccount:shop:backup",
    "kubernetes.io": {"namespace": "shop"},
}


def read_code_blocks(page, language):
    return [block.code for block in blocks_of(page, language)]


def issuers(page, tmp_path: Path):
    found = []
    for text in filter(lambda text: "[[access.issuer]]" in text, read_code_blocks(page, "toml")):
        path = tmp_path / "cluster.toml"
        path.write_text(text + MEMBER)
        found += load_config(path, {}).rules.issuer
    return found


def rights(issuer, claims):
    return [(grant.rights, grant.prefixes) for grant in grants_for_claims(issuer.rule, claims)]


def test_a_github_workflow_gets_the_documented_rights(tmp_path):
    issuer, _ = issuers(CI, tmp_path)

    assert (issuer.issuer, issuer.audience) == (GITHUB_CLAIMS["iss"], OIDC_AUDIENCE_DEFAULT)
    assert rights(issuer, GITHUB_CLAIMS) == [(2, ("deploy/shop",)), (1, ("",))]
    assert rights(issuer, GITHUB_CLAIMS | {"event_name": "pull_request_target"}) == [(1, ("",))]
    assert rights(issuer, GITHUB_CLAIMS | {"repository_id": "1", "repository_owner_id": "2"}) == []
    workflow, _ = map(yaml.safe_load, read_code_blocks(CI, "yaml"))
    assert workflow["jobs"]["deploy"]["permissions"]["id-token"] == "write"
    assert workflow["jobs"]["deploy"]["environment"] == GITHUB_CLAIMS["environment"]


def test_a_gitlab_pipeline_gets_the_documented_rights(tmp_path):
    _, issuer = issuers(CI, tmp_path)

    assert issuer.issuer == GITLAB_CLAIMS["iss"]
    assert rights(issuer, GITLAB_CLAIMS) == [(2, ("deploy/shop",)), (1, ("",))]
    assert rights(issuer, GITLAB_CLAIMS | {"ref_protected": "false"}) == [(1, ("",))]
    _, pipeline = map(yaml.safe_load, read_code_blocks(CI, "yaml"))
    assert pipeline["deploy"]["id_tokens"] == {"GORILLA_ID_TOKEN": {"aud": issuer.audience}}


def test_a_kubernetes_pod_gets_the_documented_rights(tmp_path):
    login, kubernetes = issuers(ACCESS, tmp_path)

    assert rights(kubernetes, KUBERNETES_CLAIMS) == [(2, ("cron/shop/",))]
    assert rights(login, {"groups": ["dev", "ops"], "email_verified": True}) == [
        (6, ("deploy/", "cron/"))
    ]
    (pod,) = (
        yaml.safe_load(text) for text in read_code_blocks(ACCESS, "yaml") if "projected" in text
    )
    (source,) = pod["spec"]["volumes"][0]["projected"]["sources"]
    (mount,) = pod["spec"]["containers"][0]["volumeMounts"]
    assert source["serviceAccountToken"]["audience"] == kubernetes.audience
    assert (
        f"{mount['mountPath']}/{source['serviceAccountToken']['path']}"
        == KUBERNETES_CREDENTIAL_PATH
    )
    assert pod["spec"]["containers"][0]["env"] == [
        {"name": "GORILLA_TOKEN_FILE", "value": KUBERNETES_CREDENTIAL_PATH}
    ]
    assert not kubernetes.keys
