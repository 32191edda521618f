"""What a client certificate proves: an identity, and the rights of the rules that mean it."""

import pytest

from gorilla.config import load_config
from gorilla.daemon.node.tls import certificate_rules
from gorilla.domain.access import AccessGrant, Right
from gorilla.service.access.authentication import AccessMode, CertificateRule, CertificateRules
from gorilla.service.access.rights import UnauthenticatedError
from gorilla.tls.clients import ClientCertificate
from tests.support.service.node import Node

LOCK = AccessGrant(Right.LOCK, ("a/",))
LOOK = AccessGrant(Right.LOOK, ("",))


def shown(*names, ends_wall_ms=0):
    return ClientCertificate(names=names, ends_wall_ms=ends_wall_ms, digest=b"\xab" * 32)


@pytest.mark.parametrize(
    ("pattern", "name", "fits"),
    [
        ("ci", "ci", True),
        ("ci", "ci-1", False),
        ("ci-*", "ci-1", True),
        ("ci-*", "ci", False),
        ("spiffe://example/ci/*", "spiffe://example/ci/shop", True),
        ("*.ci.example", "a.ci.example", True),
        ("*.ci.example", "a.b.ci.example", False),
        ("*.ci.example", ".ci.example", False),
        ("*.ci.example", "ci.example", False),
        ("*", "anything", True),
    ],
)
def test_a_rule_means_a_name_or_several(pattern, name, fits):
    assert CertificateRule(pattern, LOOK).fits(name) == fits


def test_all_rules_that_fit_count_and_the_name_that_they_mean_is_the_identity():
    rules = CertificateRules([CertificateRule("a.example", LOCK), CertificateRule("a.*", LOOK)])

    proved = rules.prove(shown("batch", "a.example"))

    assert proved.identity == "cert:a.example"
    assert proved.permissions.grants == (LOCK, LOOK)


def test_without_a_rule_a_certificate_has_an_identity_and_no_rights():
    rules = CertificateRules([CertificateRule("other", LOOK)])

    assert rules.prove(shown("batch", "a.example")).identity == "cert:batch"
    assert rules.prove(shown()).identity == "cert:abababababababab"
    assert not rules.prove(shown("batch")).permissions.has(Right.LOOK)


def test_rules_come_from_the_configuration(tmp_path):
    file = tmp_path / "cluster.toml"
    file.write_text(
        '[[member]]\nname = "n1"\nhttp = "127.0.0.1:1"\npeer = "127.0.0.1:2"\n'
        '[[access.certificate]]\nname = "ci-*"\nmay = ["lock", "break"]\n'
        'prefixes = ["deploy/"]\nowners = ["ci-*"]\n'
    )

    proved = certificate_rules(load_config(file, {}).rules).prove(shown("ci-1"))

    assert proved.permissions.may(Right.BREAK, "deploy/shop", "ci-1")
    assert not proved.permissions.may(Right.LOCK, "deploy/shop", "anna")
    assert not proved.permissions.may(Right.OPERATE, "deploy/shop")


async def test_a_certificate_that_has_ended_proves_nothing_any_more():
    node = Node()
    rules = CertificateRules([CertificateRule("ci", LOCK)])
    control = node.access(AccessMode.ENFORCE, prove=rules.prove)
    ended = []
    certificate = shown("ci", ends_wall_ms=node.clock.wall_ms() + 1_000)
    identity = await control.identify(certificate)
    identity.on_end(lambda: ended.append(True))

    node.clock.wall_step_ms += 1_000
    control.sweep()

    assert ended == [True], "what was begun for it is over"
    with pytest.raises(UnauthenticatedError, match="The certificate of 'cert:ci' has expired"):
        await control.identify(certificate)


async def test_nobody_is_what_a_certificate_says_by_writing_it_into_a_token():
    rules = CertificateRules([CertificateRule("*", LOCK)])
    control = Node().access(AccessMode.ENFORCE, prove=rules.prove)
    with pytest.raises(UnauthenticatedError):
        await control.identify("cert:ci")
