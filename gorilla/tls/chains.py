"""Follows a certificate up to its root CA, and tests whether other nodes would accept it."""

import ssl
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from gorilla.values.expiry import ChainLink

NOT_YET_VALID_CODE: Final = 9
EXPIRED_CODE: Final = 10
UNTRUSTED_CA_CODES: Final = frozenset({2, 18, 19, 20, 21})
"""OpenSSL verification codes (X509_V_ERR_…) for a chain that reaches no trusted root."""

_WRONG_PURPOSE_CODE: Final = 26
_NAME_CONSTRAINT_CODES: Final = (47, 48)

ROOT_NEEDED_REMEDY: Final = (
    "tls.peer_ca_file needs the root CA, and tls.cert_file every intermediate CA"
)

_REMEDIES: Final = {
    NOT_YET_VALID_CODE: "check the clock",
    EXPIRED_CODE: "renew the certificate, or replace its CA if that has expired",
    _WRONG_PURPOSE_CODE: "the certificate and its CAs must allow both serverAuth and clientAuth",
    **dict.fromkeys(UNTRUSTED_CA_CODES, ROOT_NEEDED_REMEDY),
    **dict.fromkeys(_NAME_CONSTRAINT_CODES, "use a CA that may issue for all of its names"),
}

_HANDSHAKE_ROUNDS_MAX: Final = 5

_end_of: Final = attrgetter("not_valid_after_utc")


def trace_chain(
    presented: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]
) -> tuple[ChainLink, ...]:
    """Return the links from the first presented certificate upwards, as far as they are known."""
    chain = [presented[0]]
    while not _is_root(chain[-1]):
        issuer = _choose_issuer(chain[-1], presented, trusted)
        if issuer is None or issuer in chain:
            break
        chain.append(issuer)
    return tuple(
        ChainLink(
            ends_at=link.not_valid_after_utc,
            lifetime_s=(link.not_valid_after_utc - link.not_valid_before_utc).total_seconds(),
            is_ca=link is not chain[0],
            subject=_format_subject(link),
        )
        for link in chain
    )


def _choose_issuer(
    certificate: x509.Certificate,
    presented: Sequence[x509.Certificate],
    trusted: Sequence[x509.Certificate],
) -> x509.Certificate | None:
    """Return the copy of the issuer that verifiers rely on; a reissued CA has several."""
    sent, stored = (
        max((ca for ca in cas if has_issued(ca, certificate)), key=_end_of, default=None)
        for cas in (presented, trusted)
    )
    if stored is not None and _is_root(stored):
        return stored
    # Peers prefer their stored copy of an intermediate CA, but clients may have only the root.
    return min(filter(None, (sent, stored)), key=_end_of, default=None)


def _is_root(certificate: x509.Certificate) -> bool:
    try:
        return certificate.subject == certificate.issuer
    except ValueError:  # OpenSSL accepts some names that can't be parsed here
        return False


def _format_subject(certificate: x509.Certificate) -> str:
    try:
        return certificate.subject.rfc4514_string()
    except ValueError:
        return ""


def has_issued(ca: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def find_handshake_error(server: ssl.SSLContext, client: ssl.SSLContext) -> str | None:
    """Connect two contexts in memory; return the cause and the remedy if either side refuses."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = (
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    finished = set()
    for side in sides * _HANDSHAKE_ROUNDS_MAX:
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError as error:
            remedy = _REMEDIES.get(error.verify_code, "issue the certificate again")
            return f"{error.verify_message}; {remedy}"
        except ssl.SSLError as error:
            return (error.reason or str(error)).lower().replace("_", " ")
        finished.add(side)
    return None if finished == set(sides) else "the handshake does not finish"
