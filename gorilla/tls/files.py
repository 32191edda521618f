"""A node's certificate files, which are reloaded when they change.

New connections use the current files; existing connections keep their certificates, but a client is
trusted only as long as its CA is. If the new files are unusable, expired or not valid yet, or if
the other nodes would refuse them, the previous certificates stay in use, and
:attr:`CertificateFiles.fault` says why.
"""

import logging
import ssl
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, TypeAlias, cast
from weakref import WeakKeyDictionary, WeakSet

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from gorilla.tls.chains import find_handshake_error, has_issued, trace_chain
from gorilla.values.expiry import ChainLink
from gorilla.values.files import FileError, file_change_signature
from gorilla.values.pem import (
    describe_skipped_certificates,
    load_ca_file,
    load_certificate_and_key,
    read_pem_certificates,
)

log = logging.getLogger(__name__)

TLS_VERSION_MIN: Final = ssl.TLSVersion.TLSv1_2

TLS_FIRST_BYTE: Final = 0x16
"""First byte of a TLS handshake. Neither an HTTP request nor a peer frame starts with it."""


class CertificateError(ValueError):
    """Certificate files can't be used; the message names the file and the remedy."""


Certificates: TypeAlias = list[x509.Certificate]

CertificateCheck: TypeAlias = Callable[[x509.Certificate], None]
"""A function that raises :class:`CertificateError` if the node can't use a certificate."""


def _utc_now() -> datetime:
    return datetime.now(UTC)  # noqa: TID251 - certificates are valid by the calendar


class _Context(ssl.SSLContext):
    """An SSL context that knows which of its CAs have since been removed from their file."""

    cas: Certificates
    removed_cas: Certificates
    verdicts: "WeakKeyDictionary[ssl.SSLObject, bool]"
    """Whether each connection is trusted without ``removed_cas``."""


class _LoadedFiles(NamedTuple):
    certificate: x509.Certificate
    chain: tuple[ChainLink, ...]
    cas: dict[str, Certificates]
    """The certificates of each CA file."""
    server: _Context
    client: _Context
    peer_server: _Context


class CertificateFiles:
    """A node's certificate, key and trusted CAs, with the SSL contexts built from them.

    Attributes:
        fault: Why the files now on disk are not in use; None if they are.
        on_ca_removed: Called when new files are in use that lack one of the previous CAs.

    """

    def __init__(
        self,
        cert_file: str,
        key_file: str,
        ca_file: str = "",
        check: CertificateCheck | None = None,
        *,
        peer_ca_file: str = "",
        now: Callable[[], datetime] = _utc_now,
        is_quiet: bool = False,
    ) -> None:
        """Read the certificate files and build the SSL contexts.

        Args:
            cert_file: The certificate, followed by any intermediate certificates (PEM).
            key_file: Its private key (PEM).
            ca_file: The CAs trusted for the other side. If empty, no certificate is requested from
                it.
            check: Checks each certificate before it is used.
            peer_ca_file: The CAs that the nodes trust for each other. Files that fail a mutual
                handshake against these never replace files that pass.
            now: Returns the current time. Expired or not yet valid files are used only as long as
                there are no valid ones.
            is_quiet: Suppress logging, because another instance logs changes to the same files.

        Raises:
            CertificateError: The files can't be used.

        """
        self._cert_file = cert_file
        self._key_file = key_file
        self._ca_file = ca_file
        self._peer_ca_file = peer_ca_file
        self._accept = check
        self._now = now
        self._is_quiet = is_quiet
        self.fault: str | None = None
        self.on_ca_removed: Callable[[], None] = lambda: None
        self._contexts: WeakSet[_Context] = WeakSet()
        self._state = self._stat_files()
        self._used = self._load()

    @property
    def server(self) -> ssl.SSLContext:
        """The context for accepted connections; replaced when the files change."""
        return self._used.server

    @property
    def client(self) -> ssl.SSLContext:
        """The context for connections to other nodes."""
        return self._used.client

    @property
    def chain(self) -> tuple[ChainLink, ...]:
        """The certificate in use, followed by those of its CAs that the files contain."""
        return self._used.chain

    @property
    def ends_at(self) -> datetime:
        """When the earliest link of the chain in use expires."""
        return min(link.ends_at for link in self.chain)

    def find_peer_refusal(self) -> str | None:
        """Return why a node with the same ``peer_ca_file`` would refuse the files in use."""
        return self._find_peer_refusal(self._used)

    def refresh(self) -> bool:
        """Reload the files if they have changed; return whether new certificates are in use."""
        state = self._stat_files()
        # Rejected files may become usable unchanged: their validity begins, or they can be opened.
        if state == self._state and self.fault is None:
            return False
        self._state = state
        try:
            found = self._load()
            self._check_validity_period(found)
            refusal = self._check_peers_accept(found)
        except CertificateError as error:
            if self.fault != str(error) and not self._is_quiet:
                log.warning("the new certificate is not used, the earlier one is: %s", error)
            self.fault = str(error)
            return False
        if self._stat_files() != state:
            return False  # replaced meanwhile, so a context may have files that were not checked
        self._contexts.add(self._used.server)
        self._used = found
        self.fault = None
        self._distrust_removed_cas()
        if not self._is_quiet:
            ends = self.ends_at.date()
            log.info("the certificate in %s is in use; it ends on %s", self._cert_file, ends)
            skipped = describe_skipped_certificates(self._cert_file, *found.cas)
            for note in filter(None, (refusal, *skipped)):
                log.warning("%s", note)
        return True

    def _distrust_removed_cas(self) -> None:
        """Update the earlier contexts, which live as long as their connections."""
        trusted = self._used.server.cas
        for context in self._contexts:
            context.removed_cas = [
                ca for ca in context.cas if not any(_is_same_ca(ca, kept) for kept in trusted)
            ]
            context.verdicts.clear()
        if any(context.removed_cas for context in self._contexts):
            self.on_ca_removed()

    def _stat_files(self) -> tuple[object, ...]:
        return file_change_signature(
            self._cert_file, self._key_file, self._ca_file, self._peer_ca_file
        )

    def _load(self) -> _LoadedFiles:
        presented = read_certificates(self._cert_file)
        if self._accept is not None:
            self._accept(presented[0])
        peer_ca_file = self._peer_ca_file or self._ca_file
        cas = {name: read_certificates(name) for name in (self._ca_file, peer_ca_file) if name}
        servers = {
            name: self._context(ssl.PROTOCOL_TLS_SERVER, name, cas.get(name, []))
            for name in dict.fromkeys((self._ca_file, peer_ca_file))
        }
        peer_cas = servers[peer_ca_file].cas
        return _LoadedFiles(
            certificate=presented[0],
            chain=trace_chain(presented, peer_cas),
            cas=cas,
            server=servers[self._ca_file],
            client=self._context(ssl.PROTOCOL_TLS_CLIENT, peer_ca_file, peer_cas),
            peer_server=servers[peer_ca_file],
        )

    def _check_validity_period(self, found: _LoadedFiles) -> None:
        """Reject new certificates outside their validity period if those in use are valid."""
        now = self._now()
        files = [(self._cert_file, [found.certificate], [self._used.certificate])]
        files += [(name, cas, self._used.cas[name]) for name, cas in found.cas.items()]
        for name, new, used in files:
            fault = find_validity_error(name, new, now)
            if fault is not None and find_validity_error(name, used, now) is None:
                raise CertificateError(fault)

    def _check_peers_accept(self, found: _LoadedFiles) -> str | None:
        """Reject files that peers would refuse; only return the cause if those in use fail too."""
        refusal = self._find_peer_refusal(found)
        if refusal and not self.find_peer_refusal():
            raise CertificateError(refusal)
        return refusal

    def _find_peer_refusal(self, files: _LoadedFiles) -> str | None:
        if self._peer_ca_file and (error := find_handshake_error(files.peer_server, files.client)):
            return f"nodes that trust {self._peer_ca_file} would refuse {self._cert_file}: {error}"
        return None

    def _context(self, protocol: int, ca_file: str, cas: Certificates) -> _Context:
        context = _Context(protocol)
        context.cas, context.removed_cas, context.verdicts = cas, [], WeakKeyDictionary()
        context.minimum_version = TLS_VERSION_MIN
        context.check_hostname = False  # Gorilla checks certificate names itself
        try:
            load_certificate_and_key(context, self._cert_file, self._key_file)
            if ca_file:
                load_ca_file(context, ca_file)
        except FileError as error:
            raise CertificateError(str(error)) from error
        if ca_file:
            context.verify_mode = ssl.CERT_OPTIONAL
            if protocol == ssl.PROTOCOL_TLS_CLIENT:
                context.verify_mode = ssl.CERT_REQUIRED
        else:
            context.verify_mode = ssl.CERT_NONE
        return context


def is_client_still_trusted(connection: ssl.SSLObject) -> bool:
    """Return whether the CAs that verified a connection's client certificate are still trusted."""
    context = connection.context
    if not isinstance(context, _Context) or not context.removed_cas:
        return True
    if connection not in context.verdicts:
        context.verdicts[connection] = _is_trusted_without_removed_cas(connection, context)
    return context.verdicts[connection]


def _is_trusted_without_removed_cas(connection: ssl.SSLObject, context: _Context) -> bool:
    der = connection.getpeercert(binary_form=True)
    if der is None:
        return True
    try:
        # The method is public only from Python 3.13 on.
        if chain := cast("Any", connection)._sslobj.get_verified_chain():  # noqa: SLF001
            used = [x509.load_pem_x509_certificate(link.public_bytes().encode()) for link in chain]
            return not any(link in context.removed_cas for link in used)
        # A resumed session has no chain, so only a root that signed the certificate itself counts.
        certificate = x509.load_der_x509_certificate(der)
        roots = [ca for ca in context.cas if ca.subject == ca.issuer]
        return any(has_issued(ca, certificate) for ca in roots if ca not in context.removed_cas)
    except (ValueError, x509.InvalidVersion):
        return False


def _is_same_ca(first: x509.Certificate, second: x509.Certificate) -> bool:
    """Return whether two certificates are equal, or are reissues with the same key."""
    try:
        return first == second or (
            (first.subject, first.issuer, first.public_key())
            == (second.subject, second.issuer, second.public_key())
        )
    except (ValueError, UnsupportedAlgorithm):
        return False


def read_certificates(name: str) -> Certificates:
    """Read the certificates of a PEM file.

    Raises:
        CertificateError: The file is unreadable or contains no certificates.

    """
    try:
        return x509.load_pem_x509_certificates(read_pem_certificates(name))
    except FileError as error:
        raise CertificateError(str(error)) from error
    except (ValueError, x509.InvalidVersion) as error:
        raise CertificateError(f"{name} has a damaged certificate; copy it again") from error


def find_validity_error(name: str, certificates: Certificates, now: datetime) -> str | None:
    """Return an error message if every certificate in a file is expired or not valid yet."""
    if not certificates or any(
        cert.not_valid_before_utc <= now <= cert.not_valid_after_utc for cert in certificates
    ):
        return None
    begins = [cert.not_valid_before_utc for cert in certificates if cert.not_valid_before_utc > now]
    if begins:
        return f"{name} is valid only from {min(begins):%Y-%m-%d %H:%M} UTC: is the clock right?"
    ended = max(cert.not_valid_after_utc for cert in certificates)
    return f"{name} expired on {ended:%Y-%m-%d}: renew it"
