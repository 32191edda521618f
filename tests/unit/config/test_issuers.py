"""Settings of identity providers: which are rejected, and with which advice."""

import re

import pytest

from gorilla.config import ConfigError, load_config
from gorilla.config.loader import load_with_sources
from gorilla.identity.issuers import grants_for_claims
from gorilla.wire.access import TOKEN_NAME_PATTERN

MEMBER = '\n[[member]]\nname = "n1"\nhttp = "127.0.0.1:1"\npeer = "127.0.0.1:2"\n'
GITHUB = "https://token.actions.githubusercontent.com"


def load_issuers(tmp_path, text):
    path = tmp_path / "cluster.toml"
    path.write_text(text + MEMBER)
    return load_config(path, {}).rules.issuer


def issuer_toml(url="https://login.example", claims='sub = "x"', name="one", **more):
    settings = "".join(f'{key} = "{value}"\n' for key, value in more.items())
    return (
        f'[[access.issuer]]\nname = "{name}"\nissuer = "{url}"\naudience = "gorilla"\n{settings}'
        f'[[access.issuer.rule]]\nclaims = {{ {claims} }}\nmay = ["lock"]\n'
    )


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (issuer_toml("login"), "access.issuer one.issuer = 'login': is not an https:// URL for"),
        (issuer_toml("http://login.example"), "is not an https:// URL for key discovery"),
        (issuer_toml(keys="http://login.example/keys"), "one.keys = .*must begin with https://"),
        (issuer_toml() + issuer_toml(name="two"), "two.issuer = .*is the issuer of one too"),
        (
            issuer_toml(GITHUB, 'environment = "production"'),
            "rule 1.claims: everybody can get tokens",
        ),
        (issuer_toml(GITHUB, 'repository = "octo*"'), "add a claim that only your jobs have"),
        (issuer_toml(GITHUB, 'sub = "repo:*"'), "such as repository_id"),
        (issuer_toml("https://gitlab.com", 'ref_protected = "true"'), "such as project_id"),
    ],
)
def test_an_insecure_provider_configuration_is_rejected(tmp_path, text, expected):
    with pytest.raises(ConfigError, match=expected):
        load_issuers(tmp_path, text)


@pytest.mark.parametrize(
    "text",
    [
        issuer_toml(),
        issuer_toml("http://127.0.0.1:8080"),
        issuer_toml("kubernetes/serviceaccount", keys="/etc/gorilla/keys.json"),
        issuer_toml(GITHUB, "repository_id = 74"),
        issuer_toml(GITHUB, 'repository = "octo/*"'),
        issuer_toml(GITHUB, 'sub = "repo:octo/*"'),
    ],
)
def test_a_secure_provider_configuration_is_accepted(tmp_path, text):
    assert len(load_issuers(tmp_path, text)) == 1


def test_white_space_around_an_issuer_setting_is_trimmed_with_a_note(tmp_path):
    [found] = load_issuers(
        tmp_path, issuer_toml("https://login.example ", 'groups = " ops "', " one")
    )

    assert (found.name, found.issuer) == ("one", "https://login.example")
    assert found.rule[0].claims == {"groups": "ops"}
    notes = " ".join(load_with_sources(tmp_path / "cluster.toml", {}).notes)
    assert "one.issuer has white space" in notes
    assert "one.rule 1.claims has white space" in notes


def test_a_rule_can_match_a_nested_claim(tmp_path):
    [found] = load_issuers(tmp_path, issuer_toml(claims='realm_access.roles = "ops"'))

    assert grants_for_claims(found.rule, {"realm_access": {"roles": ["dev", "ops"]}})
    assert not grants_for_claims(found.rule, {"realm_access": {"roles": ["dev"]}, "roles": "ops"})


def test_a_quoted_claim_name_with_a_dot_does_not_match_nested_claims(tmp_path):
    [found] = load_issuers(tmp_path, issuer_toml(claims='"profile.team" = "ops"'))

    assert grants_for_claims(found.rule, {"profile.team": "ops"})
    assert not grants_for_claims(found.rule, {"profile": {"team": "ops"}})


def test_token_names_cannot_collide_with_provider_identities():
    assert re.fullmatch(TOKEN_NAME_PATTERN, "ci")
    assert not re.fullmatch(TOKEN_NAME_PATTERN, "ci:repo")
