"""Warnings about certificates that nodes accept but strict TLS clients reject.

Since 3.13, Python verifies with OpenSSL's ``X509_STRICT``. This module checks its rules on required
extensions. Violations are only warnings, because clusters work with such certificates.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from gorilla.tls.files import read_certificates
from gorilla.values.pem import describe_skipped_certificates

_PARSE_ERRORS: Final = (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)


def find_strictness_warnings_for_node(cert_file: str, *ca_files: str) -> Iterator[str]:
    """Yield a warning for each certificate in a node's chain that strict clients reject.

    Certificates that are skipped when their file is read are also reported.

    Raises:
        CertificateError: A file can't be read.

    """
    own, *others = read_certificates(cert_file)
    others += [one for name in ca_files if name for one in read_certificates(name)]
    yield from describe_skipped_certificates(cert_file, *ca_files)
    chain = [own]
    while above := next((one for one in others if _is_next_issuer_in_chain(one, chain)), None):
        chain.append(above)
    yield from _format_warnings([own], is_authority=False)
    yield from _format_warnings(chain[1:], is_authority=True)


def find_strictness_warnings_for_cas(pem: bytes) -> Iterator[str]:
    """Yield a warning for each CA certificate in ``pem`` that strict clients reject."""
    return _format_warnings(x509.load_pem_x509_certificates(pem), is_authority=True)


def _is_next_issuer_in_chain(
    authority: x509.Certificate, chain: Sequence[x509.Certificate]
) -> bool:
    """Return whether ``authority`` extends ``chain``. Checks signatures, as names may be reused."""
    try:
        chain[-1].verify_directly_issued_by(authority)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return authority not in chain and chain[-1].subject != chain[-1].issuer


def _format_warnings(
    certificates: Iterable[x509.Certificate], *, is_authority: bool
) -> Iterator[str]:
    for cert in certificates:
        try:
            name = cert.subject.rfc4514_string()
            missing = ", ".join(_find_missing_extensions(cert, is_authority=is_authority))
        except _PARSE_ERRORS:
            continue  # OpenSSL may still accept it; the doctor checks that
        if missing:
            yield (
                f"clients on Python 3.13 or later refuse the certificate of {name}, because it "
                f"lacks {missing}: issue it again (docs/operations/tls.md#strict-clients)"
            )


def _find_missing_extensions(certificate: x509.Certificate, *, is_authority: bool) -> Iterator[str]:
    is_critical = {type(one.value): one.critical for one in certificate.extensions}
    if is_authority:
        if not is_critical.get(x509.BasicConstraints):
            yield "critical basicConstraints"
        if x509.KeyUsage not in is_critical:
            yield "keyUsage"
        if x509.SubjectKeyIdentifier not in is_critical:
            yield "subjectKeyIdentifier"
    is_issued = certificate.subject != certificate.issuer
    has_extensions = certificate.version is x509.Version.v3
    if is_issued and has_extensions and x509.AuthorityKeyIdentifier not in is_critical:
        yield "authorityKeyIdentifier"
