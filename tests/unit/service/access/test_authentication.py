"""Authentication by token and by certificate, and the expiry of credentials."""

import asyncio

import pytest

from gorilla.config import load_config
from gorilla.daemon.node.access import certificate_rules
from gorilla.domain.access import AccessGrant, RecordAccessTokenUse, Right
from gorilla.service.access.authentication import AccessMode, CertificateRule, CertificateRules
from gorilla.service.access.rights import NO_PERMISSIONS, Identity, UnauthenticatedError
from gorilla.service.errors import NotServedError
from gorilla.tls.names import ClientCertificate
from tests.support.api.access import grant
from tests.support.service.node import Node, on_virtual_time


async def created(node, name="ci", **options):
    return (await node.tokens.create(name, (grant(Right.LOCK),), by="root", **options)).token


@on_virtual_time
async def test_token_authenticates_as_its_name_and_invalid_tokens_are_refused():
    node = Node()
    access = node.access(AccessMode.ENFORCE)

    assert (await access.identify(await created(node))).name == "ci"
    for proof in (None, "", "gorilla_wrong", "gorilla_\udcff", "ey.é.", "x" * 100_000):
        with pytest.raises(UnauthenticatedError):
            await access.identify(proof)


@on_virtual_time
async def test_token_expiry_invalidates_its_identity_and_runs_the_invalidation_callbacks():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    token = await created(node, ttl_ms=60_000)
    identity = await access.identify(token)
    ended = []
    identity.on_invalidated(lambda: ended.append(1))

    await asyncio.sleep(59)
    assert not identity.is_invalidated
    await asyncio.sleep(2)
    assert identity.is_invalidated
    assert ended == [1]
    with pytest.raises(UnauthenticatedError):
        await access.identify(token)


def test_invalidation_callback_runs_immediately_if_the_identity_is_already_invalid():
    identity = Identity("ci", NO_PERMISSIONS)
    identity.invalidate()
    ended = []

    identity.on_invalidated(lambda: ended.append(1))()

    assert ended == [1]
    assert identity.is_idle


@on_virtual_time
async def test_the_old_secret_of_a_rotated_token_is_valid_until_the_overlap_period_ends():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    old = await created(node)
    identity = await access.identify(old)
    new = (await node.tokens.rotate("ci", overlap_ms=10_000)).token

    assert (await access.identify(old)) is identity
    assert (await access.identify(new)).name == "ci"
    await asyncio.sleep(11)
    with pytest.raises(UnauthenticatedError, match="expired"):
        await access.identify(old)
    assert (await access.identify(new)).name == "ci"


@on_virtual_time
async def test_a_token_unknown_to_this_node_is_looked_up_again_after_a_read_barrier():
    node = Node()
    confirmations = []
    released = asyncio.Event()

    async def confirm():
        confirmations.append(1)
        await released.wait()
        return await node.reads.wait_for_linearizable_read()

    access = node.access(AccessMode.ENFORCE)
    access._confirm = confirm
    asked = [asyncio.ensure_future(access.identify(f"gorilla_{n}")) for n in range(100)]
    await asyncio.sleep(0.1)
    released.set()
    results = await asyncio.gather(*asked, return_exceptions=True)

    assert all(isinstance(result, UnauthenticatedError) for result in results)
    assert 1 <= len(confirmations) <= 2, "all wait for the same answer"


@on_virtual_time
async def test_unknown_token_is_not_reported_as_invalid_without_a_majority():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    known = await created(node)
    node.consensus.lose_leader()

    assert (await access.identify(known)).name == "ci"
    with pytest.raises(NotServedError):
        await access.identify("gorilla_unknown")


@on_virtual_time
async def test_token_use_is_recorded_once_an_hour():
    node = Node()
    access = node.access(AccessMode.ENFORCE)
    token = await created(node)
    for _ in range(100):
        await access.identify(token)
        await asyncio.sleep(60)

    assert node.noted == [RecordAccessTokenUse(("ci",))] * 2


LOCK = AccessGrant(Right.LOCK, ("a/",))
LOOK = AccessGrant(Right.LOOK, ("",))


def shown(*names, ends_wall_ms=0):
    return ClientCertificate(names=names, ends_wall_ms=ends_wall_ms, digest=b"\xab" * 32)


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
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
def test_certificate_rule_matches_exact_and_wildcard_names(pattern, name, matches):
    assert CertificateRule(pattern, LOOK).matches(name) == matches


def test_certificate_gets_all_matching_grants_and_the_matched_name_as_identity():
    rules = CertificateRules([CertificateRule("a.example", LOCK), CertificateRule("a.*", LOOK)])

    proved = rules.authenticate(shown("batch", "a.example"))

    assert proved.identity == "cert:a.example"
    assert proved.permissions.grants == (LOCK, LOOK)


def test_without_a_rule_a_certificate_has_an_identity_and_no_rights():
    rules = CertificateRules([CertificateRule("other", LOOK)])

    assert rules.authenticate(shown("batch", "a.example")).identity == "cert:batch"
    assert rules.authenticate(shown()).identity == "cert:abababababababab"
    assert not rules.authenticate(shown("batch")).permissions.has(Right.LOOK)


def test_certificate_rules_in_the_configuration_file_determine_permissions(tmp_path):
    file = tmp_path / "cluster.toml"
    file.write_text(
        '[[member]]\nname = "n1"\nhttp = "127.0.0.1:1"\npeer = "127.0.0.1:2"\n'
        '[[access.certificate]]\nname = "ci-*"\nmay = ["lock", "break"]\n'
        'prefixes = ["deploy/"]\nowners = ["ci-*"]\n'
    )

    proved = certificate_rules(load_config(file, {}).rules).authenticate(shown("ci-1"))

    assert proved.permissions.may(Right.BREAK, "deploy/shop", "ci-1")
    assert not proved.permissions.may(Right.LOCK, "deploy/shop", "anna")
    assert not proved.permissions.may(Right.OPERATE, "deploy/shop")


async def test_expired_certificate_no_longer_authenticates():
    node = Node()
    rules = CertificateRules([CertificateRule("ci", LOCK)])
    control = node.access(AccessMode.ENFORCE, authenticate=rules.authenticate)
    ended = []
    certificate = shown("ci", ends_wall_ms=node.clock.wall_ms() + 1_000)
    identity = await control.identify(certificate)
    identity.on_invalidated(lambda: ended.append(True))

    node.clock.wall_step_ms += 1_000
    control.invalidate_expired_identities()

    assert ended == [True], "what was begun for it is over"
    with pytest.raises(UnauthenticatedError, match="The certificate of 'cert:ci' has expired"):
        await control.identify(certificate)


async def test_token_text_cannot_impersonate_a_certificate_identity():
    rules = CertificateRules([CertificateRule("*", LOCK)])
    control = Node().access(AccessMode.ENFORCE, authenticate=rules.authenticate)
    with pytest.raises(UnauthenticatedError):
        await control.identify("cert:ci")
