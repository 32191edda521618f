"""The certificate authority (CA) of a cluster directory, and the certificates that it issues."""

import tempfile
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import Final

from cryptography import x509

from gorilla.config import MemberConfig
from gorilla.daemon.commands.certificate import load_authority, require_unexpired_ca
from gorilla.daemon.commands.init.directory import ClusterDirectory
from gorilla.daemon.commands.init.members import CA_FOLDER
from gorilla.daemon.commands.private_files import write_private_files
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.tls.authority import (
    CertificateAuthority,
    create_signing_request,
    extract_root_certificates,
)
from gorilla.tls.chains import find_handshake_error, trace_chain
from gorilla.tls.files import CertificateError, CertificateFiles
from gorilla.values.expiry import ChainLink
from gorilla.values.pem import read_pem_certificates

NEW_CA_FILE: Final = "ca-new.pem"
"""The new CA's file, which exists only during a CA rotation; meanwhile ``ca.pem`` has both CAs."""


class CertificateIssuer:
    """Issues certificates with the cluster's CA, or signing requests if the CA key is absent.

    Attributes:
        chain: The certificates of the CA, up to the root; empty if none was given.
        refusals: Why verification fails, by the file name of each certificate that was issued.

    """

    def __init__(
        self, directory: ClusterDirectory, now: datetime, cert: Path | None, key: Path | None
    ) -> None:
        if key and not cert:
            raise CommandError("--ca-key needs --ca-cert", ExitCode.USAGE)
        self._directory, self._now = directory, now
        self._authority = load_authority(cert, key) if cert and key else None
        self.chain = self._authority.certificates if self._authority else _read_chain(cert)
        self.refusals: dict[str, str] = {}

    def adopt_ca(self, cluster: str) -> None:
        """Make the cluster trust the given CA, or else a newly created one; archive the old CA."""
        files = self._directory.files
        if NEW_CA_FILE in files:
            raise unfinished_rotation_error(self._directory)
        for name in self._directory.folder(CA_FOLDER).keys() & {"ca.pem", "ca.key"}:
            kept = f"{CA_FOLDER}/until-{self._now:%Y%m%d-%H%M%S}-{name}"
            files[kept] = files.pop(f"{CA_FOLDER}/{name}")
        if not self.chain:
            self._authority = CertificateAuthority.create(f"Gorilla {cluster}", self._now)
            files[f"{CA_FOLDER}/ca.key"] = self._authority.key
            files[f"{CA_FOLDER}/ca.pem"] = self.chain = self._authority.root_certificate
        if "ca.pem" in files:
            files[NEW_CA_FILE] = extract_root_certificates(self.chain)
        files["ca.pem"] = files.get("ca.pem", b"") + extract_root_certificates(self.chain)

    def issue_for_member(self, member: MemberConfig, hosts: Sequence[str]) -> None:
        stem = f"{member.name}/node"
        self._issue(member.name, (member.http_address.host, *hosts), stem, f"{stem}.key")

    def issue_for_load_balancer(self, hosts: Sequence[str]) -> None:
        # HAProxy looks for the key under this file name.
        self._issue("load-balancer", hosts or ("localhost",), "haproxy", "haproxy.pem.key")

    @property
    def has_signing_ca(self) -> bool:
        """Whether a CA was given on the command line, or has its key in the cluster directory."""
        return bool(self.chain) or f"{CA_FOLDER}/ca.key" in self._directory.files

    def _issue(self, name: str, hosts: Sequence[str], stem: str, key_file: str) -> None:
        files, path = self._directory.files, self._directory.path
        if not self.has_signing_ca:
            raise CommandError(
                f"{name} needs a certificate, and {path / CA_FOLDER} has no ca.key: give "
                "--ca-cert, and --ca-key if you have the key. If the CA is lost, use --new-ca"
            )
        if not self.chain:
            self._authority = load_authority(
                path / CA_FOLDER / "ca.pem", path / CA_FOLDER / "ca.key"
            )
            self.chain = self._authority.certificates
        roots = files.get(NEW_CA_FILE, files["ca.pem"])
        trusted = x509.load_pem_x509_certificates(roots)
        if not set(trusted) & set(x509.load_pem_x509_certificates(self.chain)):
            raise CommandError("the cluster does not trust this CA: switch to it with --new-ca")
        for outdated in (f"{stem}.pem", f"{stem}.csr"):
            files.pop(outdated, None)
        if self._authority:
            require_unexpired_ca(self._authority, self._now)
            issued = self._authority.issue(name, tuple(hosts), self._now)
            files[f"{stem}.pem"], files[key_file] = issued
            if error := _verify_certificate(*issued, roots):
                self.refusals[f"{stem}.pem"] = error
        else:
            files[f"{stem}.csr"], files[key_file] = create_signing_request(name, tuple(hosts))


def _verify_certificate(certificate: bytes, key: bytes, roots: bytes) -> str | None:
    """Return why a certificate fails the handshake with which nodes test new files, if it does."""
    files = {"node.pem": certificate, "node.key": key, "ca.pem": roots}
    with tempfile.TemporaryDirectory() as place:
        write_private_files(Path(place), files)
        try:
            loaded = CertificateFiles(f"{place}/node.pem", f"{place}/node.key", f"{place}/ca.pem")
        except CertificateError as error:
            return str(error).replace(f"{place}/", "")
    return find_handshake_error(loaded.server, loaded.client)


def read_member_chains(directory: ClusterDirectory) -> list[ChainLink]:
    """Return the links of all members' certificates, except those that are not signed yet."""
    files = directory.files
    return [
        link
        for member in directory.folders
        for link in _trace_pem_chain(files.get(f"{member}/node.pem", b""), files["ca.pem"])
    ]


def find_ca_expiry(directory: ClusterDirectory, issuing_chain: bytes) -> datetime | None:
    """Return when the members' earliest CA ends; without certificates, the CA that will sign."""
    cas = [link for link in read_member_chains(directory) if link.is_ca]
    links = cas or _trace_pem_chain(issuing_chain, directory.files["ca.pem"])
    return min((link.ends_at for link in links), default=None)


def _trace_pem_chain(presented: bytes, trusted: bytes) -> tuple[ChainLink, ...]:
    try:
        return trace_chain(*map(x509.load_pem_x509_certificates, (presented, trusted)))
    except (ValueError, x509.InvalidVersion):
        return ()  # the installer reports a missing or damaged file


def unfinished_rotation_error(directory: ClusterDirectory) -> CommandError:
    return CommandError(
        f"the switch to a new CA is not finished: follow {directory.path / 'README.md'} first"
    )


def common_certificate_hosts(
    directory: ClusterDirectory, members: Sequence[MemberConfig]
) -> list[str]:
    """Return the ``--host`` names that the certificates of all members have in common."""
    found = []
    for member in members:
        files = directory.folder(member.name)
        try:
            signed = (
                x509.load_pem_x509_csr(files["node.csr"])
                if "node.csr" in files
                else x509.load_pem_x509_certificate(files["node.pem"])
            )
            names = signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        except (KeyError, ValueError, x509.ExtensionNotFound):
            continue
        own = {member.name, member.http_address.host}
        found.append({str(name.value) for name in names} - own)
    return sorted(set.intersection(*found)) if found else []


def _read_chain(certificates: Path | None) -> bytes:
    """Read the chain of an external CA whose key is unavailable; it must include a root."""
    if certificates is None:
        return b""
    chain = read_pem_certificates(certificates, skip_malformed=False)
    try:
        extract_root_certificates(chain)
    except ValueError as error:
        raise CommandError(f"{certificates} can't be used: {error}") from error
    return chain
