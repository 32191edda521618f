"""Issuing certificates with a company's existing certificate authority."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from gorilla.tls.authority import CertificateAuthority, extract_root_certificates

NOW = datetime(2026, 5, 4, tzinfo=UTC)
KINDS = {
    "RSA": lambda: rsa.generate_private_key(65_537, 2_048),
    "EC": lambda: ec.generate_private_key(ec.SECP384R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
}


def named(name):
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def certificate(name, key, issuer, issuer_key, days=90):
    """Return a CA certificate whose key identifier is not derived from its key."""
    usage = x509.KeyUsage(*(index in {5, 6} for index in range(9)))
    own, above = x509.SubjectKeyIdentifier(name.encode()), issuer.encode()
    return (
        x509.CertificateBuilder(named(issuer), named(name), key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(NOW - timedelta(days=1))
        .not_valid_after(NOW + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(own, critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(above, None, None), critical=False)
        .sign(issuer_key, None if isinstance(issuer_key, ed25519.Ed25519PrivateKey) else SHA)
    ).public_bytes(serialization.Encoding.PEM)


SHA = hashes.SHA256()


def key_bytes(key, password=None):
    protection = serialization.NoEncryption()
    if password:
        protection = serialization.BestAvailableEncryption(password)
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, protection
    )


@pytest.fixture(scope="module")
def company():
    """A root certificate, an intermediate CA valid for 30 days, and the intermediate's key."""
    top, below = KINDS["EC"](), KINDS["EC"]()
    root = certificate("root", top, "root", top)
    return root, certificate("below", below, "root", top, days=30), below


@pytest.mark.parametrize("kind", KINDS)
def test_issued_certificate_chains_to_the_root_with_any_ca_key_type(kind):
    top, below = KINDS[kind](), KINDS[kind]()
    root = certificate("root", top, "root", top)
    chain = root + certificate("below", below, "root", top)
    authority = CertificateAuthority.load(chain, key_bytes(below))

    shown, _ = authority.issue("n1", ("locks.example",), NOW)
    leaf, *between = x509.load_pem_x509_certificates(shown)

    assert authority.root_certificate == extract_root_certificates(chain) == root
    assert [one.subject for one in between] == [named("below")]
    for one, signer in ((leaf, between[0]), (between[0], x509.load_pem_x509_certificate(root))):
        one.verify_directly_issued_by(signer)
        identifier = one.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
        own = signer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        assert identifier.key_identifier == own.digest


def test_certificate_expires_no_later_than_its_ca_chain(company):
    root, below, key = company
    authority = CertificateAuthority.load(below + root, key_bytes(key))

    assert authority.ends_at(NOW) == NOW + timedelta(days=30)


def test_unusable_ca_files_raise_an_explanatory_error(company):
    root, below, key = company
    with pytest.raises(ValueError, match="the certificate of CN=root is missing: add it"):
        CertificateAuthority.load(below, key_bytes(key))
    with pytest.raises(ValueError, match="the certificate of CN=root is missing: add it"):
        extract_root_certificates(below)
    with pytest.raises(ValueError, match="belongs to none of the certificates"):
        CertificateAuthority.load(root, key_bytes(key))
    with pytest.raises(ValueError, match="the key has a password"):
        CertificateAuthority.load(below + root, key_bytes(key, b"secret"))
