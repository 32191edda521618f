"""The names and expiry read from a client's certificate."""

from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from gorilla.domain.limits import IDENTITY_CHARS_MAX
from gorilla.service.access.authentication import _CERTIFICATE_NAME_PREFIX
from gorilla.tls.authority import create_signing_request
from gorilla.tls.names import NAME_CHARS_MAX, parse_client_certificate

ENDS = datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)


def certificate(common: str | None, *names: x509.GeneralName) -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    found = [] if common is None else [x509.NameAttribute(NameOID.COMMON_NAME, common)]
    made = (
        x509.CertificateBuilder()
        .subject_name(x509.Name(found))
        .issuer_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ca")]))
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(ENDS - timedelta(days=1))
        .not_valid_after(ENDS)
    )
    if names:
        made = made.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return made.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


def test_the_names_of_a_client_certificate_are_parsed_in_a_fixed_order():
    read = parse_client_certificate(
        certificate(
            "Batch 7",
            x509.UniformResourceIdentifier("spiffe://example/Batch"),
            x509.IPAddress(IPv4Address("10.0.0.1")),
            x509.RFC822Name("batch@example.org"),
            x509.DNSName("Batch.Example"),
        )
    )

    assert read.names == ("Batch 7", "batch.example", "batch@example.org", "spiffe://example/Batch")
    assert read.ends_wall_ms == int(ENDS.timestamp()) * 1_000


def test_certificate_names_that_are_invalid_in_an_identity_are_omitted():
    long = x509.UniformResourceIdentifier("spiffe://" + "x" * NAME_CHARS_MAX)

    assert parse_client_certificate(certificate("boss\x1fanna", long)).names == ()
    assert parse_client_certificate(certificate(None)).names == ()
    assert len(_CERTIFICATE_NAME_PREFIX) + NAME_CHARS_MAX <= IDENTITY_CHARS_MAX


def test_certificate_with_an_unsupported_name_type_keeps_its_common_name():
    made = certificate("boss", x509.RFC822Name("a@b.c"))
    rare = made.replace(b"\x81\x05a@b.c", b"\xa5\x05a@b.c")

    assert rare != made
    assert parse_client_certificate(rare).names == ("boss",)


def test_signing_request_for_a_non_ascii_name_omits_alternative_names():
    made = x509.load_pem_x509_csr(create_signing_request("Anna Müller", ())[0])

    assert made.subject.rfc4514_string() == "CN=Anna Müller"
    assert [type(one.value) for one in made.extensions] == [x509.ExtendedKeyUsage]
