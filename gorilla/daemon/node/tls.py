"""A node's TLS, for clients and for peers. Renewed certificate files need no restart."""

import asyncio
import logging
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography.x509 import Certificate

from gorilla.api.http.tls import ServerTlsConfig
from gorilla.config import ClusterConfig, MemberConfig
from gorilla.config.sections import TlsSection
from gorilla.consensus.peers.network import PeerOptions
from gorilla.consensus.peers.tls import PeerTls
from gorilla.diagnosis.checks import check_certificate_expiry
from gorilla.diagnosis.findings import FindingSeverity
from gorilla.service.background import RecurringTimer
from gorilla.service.cluster import CertificateHealth
from gorilla.service.ports import Clock
from gorilla.tls.files import CertificateCheck, CertificateError, CertificateFiles
from gorilla.tls.names import member_names
from gorilla.tls.strict import find_strictness_warnings_for_node

log = logging.getLogger("gorilla.daemon.certificates")

FILE_CHECK_INTERVAL_S: Final = 5.0
"""Interval at which the certificate files are checked for changes."""

EXPIRY_LOG_INTERVAL: Final = timedelta(days=1)


class NodeCertificate:
    """The certificate that a node presents to clients, reloaded when its files change.

    Attributes:
        tls: The TLS settings for the HTTP server.

    """

    def __init__(
        self, settings: TlsSection, clock: Clock, check: CertificateCheck | None = None
    ) -> None:
        """Load the certificate files.

        Raises:
            CertificateError: The files are unusable.

        """
        self._clock = clock
        self._files = CertificateFiles(
            settings.cert_file,
            settings.key_file,
            settings.client_ca_file,
            check,
            peer_ca_file=settings.peer_ca_file,
            now=self._now,
        )
        if refusal := self._files.find_peer_refusal():
            log.warning("%s", refusal)
        self.tls = ServerTlsConfig(self._files, is_required=settings.required)
        self._refused_since: datetime | None = None
        self._expiry_logged_at: datetime | None = None
        self._refreshing = RecurringTimer(
            asyncio.get_running_loop(),
            "watch of certificate files",
            self._refresh,
            FILE_CHECK_INTERVAL_S,
        )

    def start(self) -> None:
        """Check the files now, and again at regular intervals."""
        self._refreshing.start_now()

    def _refresh(self) -> None:
        if self._files.refresh():
            self._expiry_logged_at = None
        self.tls.counts.file_checks += 1
        if self._files.fault is None:
            self._refused_since = None
        elif self._refused_since is None:
            self._refused_since = self._now()
        self._log_coming_expiry()

    def _log_coming_expiry(self) -> None:
        now, logged_at = self._now(), self._expiry_logged_at
        if logged_at is not None and abs(now - logged_at) < EXPIRY_LOG_INTERVAL:
            return
        finding = check_certificate_expiry("this node", self._files.chain, now)
        if finding.grade is not FindingSeverity.OK:
            self._expiry_logged_at = now
            log.warning("this node needs a new certificate. %s %s", finding.text, finding.remedy)

    def stop(self) -> None:
        self._refreshing.stop()

    def health(self) -> CertificateHealth:
        return CertificateHealth(
            ends_at=self._files.ends_at,
            left_s=(self._files.ends_at - self._now()).total_seconds(),
            refused_since=self._refused_since,
            refusal=self._files.fault,
            chain=self._files.chain,
        )

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._clock.wall_ms() / 1_000, UTC)


def load_node_certificate(
    settings: TlsSection, clock: Clock, check: CertificateCheck | None = None
) -> NodeCertificate | None:
    """Load a node's certificate, and start watching its files; return None without TLS.

    Args:
        settings: Names the certificate files.
        clock: Used to compute the certificate's remaining validity.
        check: Checks each certificate before it is used.

    Raises:
        CertificateError: The files are unusable.

    """
    if not settings.cert_file:
        return None
    certificate = NodeCertificate(settings, clock, check)
    for text in find_strictness_warnings_for_node(
        settings.cert_file, settings.peer_ca_file, settings.client_ca_file
    ):
        log.warning("%s", text)
    certificate.start()
    return certificate


def peer_options(config: ClusterConfig, member: MemberConfig, version: str) -> PeerOptions:
    """Return the peer network options of ``member``, which runs release ``version``.

    Raises:
        CertificateError: The member's certificate is unusable for peer connections.

    """
    return PeerOptions(
        bind=member.peer_bind,
        version=version,
        previous_secret=config.cluster.secret_previous,
        tls=peer_tls(config, member.name),
    )


def peer_tls(config: ClusterConfig, name: str) -> PeerTls | None:
    """Return a node's TLS for peer connections, or None if they use no TLS.

    Args:
        config: The whole configuration.
        name: Name of the member, which its certificate must have; empty if it is not known.

    Raises:
        CertificateError: The certificate can't be used.

    """
    tls = config.tls
    if not (tls.cert_file and tls.peer_ca_file):
        return None
    # NodeCertificate applies the same checks to these files, and reports the results.
    files = CertificateFiles(
        tls.cert_file,
        tls.key_file,
        tls.peer_ca_file,
        make_member_name_check(config, name),
        peer_ca_file=tls.peer_ca_file,
        is_quiet=True,
    )
    return PeerTls(files, required=tls.required)


def make_member_name_check(config: ClusterConfig, name: str) -> CertificateCheck | None:
    """Return a check that peers will accept a certificate as that of the member ``name``.

    The check also rejects a renewed certificate that was copied to the wrong machine. With an empty
    name, the certificate may be any member's. Returns None if peer connections use no TLS.
    """
    if not config.tls.peer_ca_file:
        return None
    members = [name] if name else [member.name for member in config.members]

    def check(certificate: Certificate) -> None:
        names = member_names(certificate)
        if names.isdisjoint(members):
            raise CertificateError(
                f"{config.tls.cert_file} is for {', '.join(sorted(names)) or 'nobody'}, and not for"
                f" the member {' or '.join(members)}: issue one that also has this name, as common"
                " name or DNS name. The other nodes accept no other"
            )

    return check
