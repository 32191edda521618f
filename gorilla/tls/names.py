"""Extracts member names and client identities from certificates."""

import contextlib
from functools import lru_cache
from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import NameOID

NAME_CHARS_MAX: Final = 250
"""Maximum length of a certificate name; longer names are ignored. An identity, which adds a prefix,
may be slightly longer."""

CACHED_CERTIFICATES_MAX: Final = 4_096

_EXTENSION_ERRORS: Final = (
    x509.ExtensionNotFound,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)


def member_names(certificate: x509.Certificate) -> frozenset[str]:
    """Return the member names that a certificate is valid for: its common names and DNS names."""
    names = {
        str(attribute.value)
        for attribute in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    }
    with contextlib.suppress(x509.ExtensionNotFound):
        more = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        names.update(more.get_values_for_type(x509.DNSName))
    return frozenset(names)


class ClientCertificate(msgspec.Struct, frozen=True):
    """A client certificate that was verified in the TLS handshake and signed by a trusted CA."""

    names: tuple[str, ...]
    """The common name, DNS names (lowercased), e-mail addresses and URIs, in this order."""
    ends_wall_ms: int
    digest: bytes
    """SHA-256 of the whole certificate."""


@lru_cache(maxsize=CACHED_CERTIFICATES_MAX)
def parse_client_certificate(der: bytes) -> ClientCertificate:
    """Parse a verified client certificate (DER), skipping unreadable names."""
    certificate = x509.load_der_x509_certificate(der)
    names = [name for name in _read_names(certificate) if _is_valid_identity_name(name)]
    return ClientCertificate(
        names=tuple(dict.fromkeys(names)),
        ends_wall_ms=int(certificate.not_valid_after_utc.timestamp()) * 1_000,
        digest=certificate.fingerprint(hashes.SHA256()),
    )


def _read_names(certificate: x509.Certificate) -> list[str]:
    names: list[str] = []
    try:
        common = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        names += [str(attribute.value) for attribute in common]
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, LookupError, *_EXTENSION_ERRORS):
        return names
    names += [name.lower() for name in found.get_values_for_type(x509.DNSName)]
    names += found.get_values_for_type(x509.RFC822Name)
    names += found.get_values_for_type(x509.UniformResourceIdentifier)
    return names


def _is_valid_identity_name(name: str) -> bool:
    """Return whether a name from a certificate can be used in a client's identity."""
    return 0 < len(name) <= NAME_CHARS_MAX and name.isprintable()
