"""Certificate chains with the slips of real CAs, which Gorilla's own CA would not issue."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

SERVER_ONLY = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])


class Issued:
    """A certificate with its key. A name that ends in "CA" makes a CA, and no issuer a root."""

    def __init__(
        self,
        name: str,
        issuer: "Issued | None" = None,
        *extensions: x509.ExtensionType,
        days: tuple[float, float] = (-400, 1_000),
        key: ec.EllipticCurvePrivateKey | None = None,
    ) -> None:
        """``days`` are the beginning and the end of the validity, counted from now."""
        self.key = key or ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer, is_ca, public = issuer or self, name.endswith("CA"), self.key.public_key()
        now = datetime.now(UTC).replace(microsecond=0)
        begins_at, self.ends_at = (now + timedelta(days=offset) for offset in days)
        builder = x509.CertificateBuilder(
            issuer.name, self.name, public, x509.random_serial_number(), begins_at, self.ends_at
        ).add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        signs_certificates = x509.KeyUsage(*(bit == "1" for bit in "000001100"))
        loopback = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
        for extension in (
            x509.SubjectKeyIdentifier.from_public_key(public),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()),
            signs_certificates if is_ca else loopback,
            *extensions,
        ):
            builder = builder.add_extension(extension, critical=False)
        self.certificate = builder.sign(issuer.key, hashes.SHA256())

    def save(self, path: Path, *others: "Issued") -> None:
        """Write this certificate and ``others`` to ``path``, and the key beside that file."""
        pem = serialization.Encoding.PEM
        path.write_bytes(b"".join(link.certificate.public_bytes(pem) for link in (self, *others)))
        plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        path.with_suffix(".key").write_bytes(self.key.private_bytes(pem, *plain))
