"""Reads a certificate's expiry time, the only X.509 field that the doctor needs.

Python's standard library exposes it only for a server certificate that passed verification.
"""

import socket
import ssl
from datetime import UTC, datetime
from typing import Final

from gorilla.cli.cluster.evidence import CertificateStatus
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import split_endpoint
from gorilla.client.transports.tls import make_tls_context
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


def parse_expiry(der: bytes) -> datetime:
    """Return a certificate's expiry time (``notAfter``).

    Args:
        der: The certificate in DER.

    Raises:
        CertificateError: The certificate is malformed.

    """
    body = _DerReader(_DerReader(_DerReader(der).take(_SEQUENCE_TAG)).take(_SEQUENCE_TAG))
    if body.peek() == _VERSION_TAG:
        body.take()
    for _ in range(3):  # serial number, algorithm, issuer
        body.take()
    validity = _DerReader(body.take(_SEQUENCE_TAG))
    validity.take()  # the beginning of the validity
    kind = validity.peek()
    return _parse_asn1_time(kind, validity.take(_UTC_TIME_TAG, _GENERALIZED_TIME_TAG))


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
    """Return the expiry of the first certificate in a file."""
    try:
        return CertificateStatus(ends=parse_expiry(read_der_certificates(name)[0]))
    except (FileError, CertificateError):
        return CertificateStatus(ends=None)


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
            ends = _expiry_or_none(_fetch_peer_certificate(url, context, timeout_s))
        except ssl.SSLCertVerificationError as error:
            failure = error.verify_message or str(error)
        except (OSError, ValueError):
            return None
        else:
            own = failure if is_strict_here else ""
            return CertificateStatus(ends=ends, failure=own, strict_failure=failure)
    unchecked = make_tls_context(settings)
    unchecked.check_hostname = False
    unchecked.verify_mode = ssl.CERT_NONE
    try:
        der = _fetch_peer_certificate(url, unchecked, timeout_s)
    except OSError:
        return CertificateStatus(ends=None, failure=failure)
    return CertificateStatus(ends=_expiry_or_none(der), failure=failure)


def _fetch_peer_certificate(url: str, context: ssl.SSLContext, timeout_s: float) -> bytes:
    place = split_endpoint(url)
    with (
        socket.create_connection((place.host, place.port), timeout_s) as plain,
        context.wrap_socket(plain, server_hostname=place.host) as secured,
    ):
        return secured.getpeercert(binary_form=True) or b""


def _expiry_or_none(der: bytes) -> datetime | None:
    try:
        return parse_expiry(der)
    except CertificateError:
        return None
