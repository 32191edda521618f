"""Issues certificates from a new private certificate authority (CA) or an existing one.

If the CA's key is held elsewhere, :func:`create_signing_request` creates a signing request instead.
"""

import ipaddress
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, get_args

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.hazmat.primitives.asymmetric.types import (
    CertificateIssuerPrivateKeyTypes,
    CertificatePublicKeyTypes,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from gorilla.tls.chains import has_issued

CA_VALIDITY_DAYS: Final = 3_650
CERTIFICATE_VALIDITY_DAYS: Final = 825
"""The longest certificate lifetime that all TLS libraries accept (days)."""

_BACKDATING_PERIOD: Final = timedelta(hours=1)
"""How far certificates are backdated, to allow for machines whose clocks are behind."""


class CertificateAuthority:
    """A certificate authority: a private key and certificate chain that sign certificates."""

    def __init__(
        self, key: CertificateIssuerPrivateKeyTypes, chain: Sequence[x509.Certificate]
    ) -> None:
        """Wrap an existing certificate authority; :meth:`create` makes a new one.

        Args:
            key: Its private key.
            chain: Its certificate, followed by its issuers' certificates up to the root.

        """
        self._key = key
        self._chain = tuple(chain)
        self._certificate = chain[0]

    @classmethod
    def create(
        cls, name: str, now: datetime, days: int = CA_VALIDITY_DAYS
    ) -> "CertificateAuthority":
        """Create a self-signed root CA with the common name ``name``."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = _build_subject(name)
        certificate = (
            _create_certificate_builder(
                subject, subject, key.public_key(), now, now + timedelta(days=days)
            )
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_build_key_usage(is_ca=True), critical=True)
            .sign(key, hashes.SHA256())
        )
        return cls(key, [certificate])

    @classmethod
    def load(cls, certificates: bytes, key: bytes) -> "CertificateAuthority":
        """Load a certificate authority from the contents of two PEM files.

        Args:
            certificates: Its certificate and its issuers' certificates, in any order.
            key: Its private key.

        Raises:
            ValueError: A certificate is missing, or the key is encrypted or matches no certificate.

        """
        try:
            loaded = serialization.load_pem_private_key(key, password=None)
        except TypeError as error:
            raise ValueError("the key has a password: write it without one first") from error
        if not isinstance(loaded, get_args(CertificateIssuerPrivateKeyTypes)):
            raise ValueError("the key can't sign certificates")  # noqa: TRY004  a fault in a file
        found = x509.load_pem_x509_certificates(certificates)
        public = _encode_public_key(loaded.public_key())
        own = next(
            (cert for cert in found if _encode_public_key(cert.public_key()) == public), None
        )
        if own is None:
            raise ValueError("the key belongs to none of the certificates")
        return cls(loaded, _build_chain(own, found))

    @property
    def root_certificate(self) -> bytes:
        """The root certificate, which peers and clients must trust (PEM)."""
        return _encode_pem(self._chain[-1:])

    @property
    def certificates(self) -> bytes:
        """The CA's certificate chain, up to the root (PEM)."""
        return _encode_pem(self._chain)

    @property
    def key(self) -> bytes:
        """The CA's private key (PEM)."""
        return _encode_private_key(self._key)

    def ends_at(self, now: datetime, days: int = CERTIFICATE_VALIDITY_DAYS) -> datetime:
        """Return when a certificate issued at ``now`` expires; never later than the CA's chain."""
        return min(now + timedelta(days=days), *(cert.not_valid_after_utc for cert in self._chain))

    def issue(
        self,
        name: str,
        hosts: tuple[str, ...],
        now: datetime,
        days: int = CERTIFICATE_VALIDITY_DAYS,
    ) -> tuple[bytes, bytes]:
        """Issue a certificate that is valid for both server and client authentication.

        Args:
            name: Its common name; for a node the member's name.
            hosts: DNS names and IP addresses at which others reach the server.
            now: The current time (UTC).
            days: Its lifetime.

        Returns:
            The certificate followed by any intermediate certificates, and its private key (PEM).

        """
        key = ec.generate_private_key(ec.SECP256R1())
        builder = (
            _create_certificate_builder(
                _build_subject(name),
                self._certificate.subject,
                key.public_key(),
                now,
                self.ends_at(now, days),
            )
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_build_key_usage(is_ca=False), critical=True)
            .add_extension(_SERVER_AND_CLIENT_USAGE, critical=False)
            .add_extension(self._build_key_identifier(), critical=False)
        )
        if names := _build_alternative_names(name, hosts):
            builder = builder.add_extension(names, critical=False)
        certificate = builder.sign(self._key, _choose_hash(self._key))
        return _encode_pem([certificate, *self._chain[:-1]]), _encode_private_key(key)

    def _build_key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """Return the authority key identifier, matching the CA certificate's own if it has one."""
        try:
            own = self._certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        except x509.ExtensionNotFound:
            return x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)


def create_signing_request(name: str, hosts: tuple[str, ...]) -> tuple[bytes, bytes]:
    """Create a certificate signing request for a server or client, and its private key (PEM)."""
    key = ec.generate_private_key(ec.SECP256R1())
    builder = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(_build_subject(name))
        .add_extension(_SERVER_AND_CLIENT_USAGE, critical=False)
    )
    if names := _build_alternative_names(name, hosts):
        builder = builder.add_extension(names, critical=False)
    made = builder.sign(key, hashes.SHA256())
    return made.public_bytes(serialization.Encoding.PEM), _encode_private_key(key)


def extract_root_certificates(certificates: bytes) -> bytes:
    """Return the self-signed root certificates in a PEM file.

    Raises:
        ValueError: The file has no root certificate.

    """
    found = x509.load_pem_x509_certificates(certificates)
    chosen = [cert for cert in found if cert.subject == cert.issuer]
    if not chosen:
        _build_chain(found[0], found)
    return _encode_pem(chosen)


_SERVER_AND_CLIENT_USAGE: Final = x509.ExtendedKeyUsage(
    [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
)


def _build_chain(
    certificate: x509.Certificate, others: Sequence[x509.Certificate]
) -> list[x509.Certificate]:
    """Return the chain from a certificate up to its root.

    Raises:
        ValueError: An issuer's certificate is missing.

    """
    chain = [certificate]
    while chain[-1].subject != chain[-1].issuer:
        # A file may still have an earlier CA of the same name.
        above = max(
            (cert for cert in others if cert.subject == chain[-1].issuer),
            key=lambda cert: has_issued(cert, chain[-1]),
            default=None,
        )
        if above is None or above in chain:
            wanted = chain[-1].issuer.rfc4514_string()
            raise ValueError(f"the certificate of {wanted} is missing: add it to the file")
        chain.append(above)
    return chain


def _build_alternative_names(
    name: str, hosts: tuple[str, ...]
) -> x509.SubjectAlternativeName | None:
    """Build the subject alternative name extension from the ASCII names; None if there are none."""
    names = dict.fromkeys(one for one in (name, *hosts) if one.isascii())
    return x509.SubjectAlternativeName(map(_build_general_name, names)) if names else None


def _choose_hash(key: CertificateIssuerPrivateKeyTypes) -> hashes.SHA256 | None:
    """Return the signature hash for a key; None for EdDSA keys, whose hash is built in."""
    is_own = isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return None if is_own else hashes.SHA256()


def _encode_pem(certificates: Sequence[x509.Certificate]) -> bytes:
    return b"".join(cert.public_bytes(serialization.Encoding.PEM) for cert in certificates)


def _encode_public_key(key: CertificatePublicKeyTypes) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _create_certificate_builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    now: datetime,
    ends_at: datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now.astimezone(UTC) - _BACKDATING_PERIOD)
        .not_valid_after(ends_at.astimezone(UTC))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _build_key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )


def _build_subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _build_general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _encode_private_key(key: CertificateIssuerPrivateKeyTypes) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
