"""Reads the validity of a certificate and of its CAs, which is all that the doctor needs.

Python's standard library exposes it only for a server certificate that passed verification.
"""

import contextlib
import socket
import ssl
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, cast

from gorilla.cli.cluster.evidence import CertificateStatus
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import split_endpoint
from gorilla.client.transports.tls import make_tls_context
from gorilla.values.expiry import ChainLink
from gorilla.values.files import FileError
from gorilla.values.pem import read_der_certificates

_SEQUENCE_TAG: Final = 0x30
_VERSION_TAG: Final = 0xA0
_UTC_TIME_TAG: Final = 0x17
_GENERALIZED_TIME_TAG: Final = 0x18
_LONG_FORM_LENGTH_BIT: Final = 0x80
_LENGTH_OCTETS_MAX: Final = 4
_TWO_DIGIT_YEAR_PIVOT: Final = 50


class CertificateError(ValueError):
    """The data is not a certificate, or can't be read."""


class _DerReader:
    """Reads the elements of a DER encoding in sequence."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def peek(self) -> int:
        if self._at >= len(self._data):
            raise CertificateError("the certificate ends too early")
        return self._data[self._at]

    def take(self, *tags: int) -> bytes:
        """Consume the next element and return its content; check its tag if ``tags`` is given."""
        if tags and self.peek() not in tags:
            raise CertificateError("the certificate has an unexpected structure")
        self._at += 1
        length = self.peek()
        self._at += 1
        if length >= _LONG_FORM_LENGTH_BIT:
            octets = length - _LONG_FORM_LENGTH_BIT
            if not 1 <= octets <= _LENGTH_OCTETS_MAX:
                raise CertificateError("a length in the certificate is out of bounds")
            length = int.from_bytes(self._data[self._at : self._at + octets], "big")
            self._at += octets
        if self._at + length > len(self._data):
            raise CertificateError("the certificate ends too early")
        content = self._data[self._at : self._at + length]
        self._at += length
        return content


class ParsedCertificate(NamedTuple):
    """A certificate's validity, and its names in DER."""

    issuer: bytes
    begins_at: datetime
    ends_at: datetime
    subject: bytes


def parse_certificate(der: bytes) -> ParsedCertificate:
    """Return a certificate's names and validity.

    Args:
        der: The certificate in DER.

    Raises:
        CertificateError: The certificate is malformed.

    """
    body = _DerReader(_DerReader(_DerReader(der).take(_SEQUENCE_TAG)).take(_SEQUENCE_TAG))
    if body.peek() == _VERSION_TAG:
        body.take()
    _serial_number, _algorithm, issuer = body.take(), body.take(), body.take()
    validity = _DerReader(body.take(_SEQUENCE_TAG))
    begins_at, ends_at = (
        _parse_asn1_time(validity.peek(), validity.take(_UTC_TIME_TAG, _GENERALIZED_TIME_TAG))
        for _ in range(2)
    )
    return ParsedCertificate(issuer, begins_at, ends_at, subject=body.take())


def _parse_asn1_time(kind: int, content: bytes) -> datetime:
    text = content.decode("ascii", "replace")
    if kind == _UTC_TIME_TAG:
        century = "19" if text[:2] >= str(_TWO_DIGIT_YEAR_PIVOT) else "20"
        text = century + text
    try:
        return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
    except ValueError as error:
        raise CertificateError("its expiry is not a valid time") from error


def read_certificate_file(name: str) -> CertificateStatus:
    """Return the expiry of the first certificate in a file, and of its CAs that follow it."""
    try:
        return CertificateStatus(chain=_parse_chain(read_der_certificates(name)))
    except FileError:
        return CertificateStatus()


def fetch_server_certificate(
    url: str, settings: ClientSettings, timeout_s: float
) -> CertificateStatus | None:
    """Fetch a server's certificate, valid or not. Return None if no TLS handshake is possible."""
    failure = ""
    # Verify strictly as Python 3.13 does, then as earlier versions do, whichever version runs here.
    for strictness in (ssl.VERIFY_X509_STRICT, ssl.VERIFY_DEFAULT):
        try:
            context = make_tls_context(settings)
            is_strict_here = ssl.VERIFY_X509_STRICT in context.verify_flags
            context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | strictness
            chain = _fetch_chain(url, context, timeout_s)
        except ssl.SSLCertVerificationError as error:
            failure = error.verify_message or str(error)
        except (OSError, ValueError):
            return None
        else:
            own = failure if is_strict_here else ""
            return CertificateStatus(chain=chain, failure=own, strict_failure=failure)
    unchecked = make_tls_context(settings)
    unchecked.check_hostname = False
    unchecked.verify_mode = ssl.CERT_NONE
    try:
        return CertificateStatus(chain=_fetch_chain(url, unchecked, timeout_s), failure=failure)
    except OSError:
        return CertificateStatus(failure=failure)


def _fetch_chain(url: str, context: ssl.SSLContext, timeout_s: float) -> tuple[ChainLink, ...]:
    place = split_endpoint(url)
    with (
        socket.create_connection((place.host, place.port), timeout_s) as plain,
        context.wrap_socket(plain, server_hostname=place.host) as secured,
    ):
        # The method is public only from Python 3.13 on.
        chain = cast("Any", secured)._sslobj.get_verified_chain() or ()  # noqa: SLF001
        return _parse_chain(ssl.PEM_cert_to_DER_cert(link.public_bytes()) for link in chain)


def _parse_chain(certificates: Iterable[bytes]) -> tuple[ChainLink, ...]:
    """Return the links of the first certificate's chain, as far as they can be read."""
    chain: list[ParsedCertificate] = []
    with contextlib.suppress(CertificateError):
        for found in map(parse_certificate, certificates):
            if not chain or found.subject == chain[-1].issuer != chain[-1].subject:
                chain.append(found)
    return tuple(
        ChainLink(link.ends_at, (link.ends_at - link.begins_at).total_seconds(), is_ca=depth > 0)
        for depth, link in enumerate(chain)
    )
