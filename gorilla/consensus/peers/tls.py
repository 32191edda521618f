"""TLS between nodes: negotiation, certificate checks, and fallback to plaintext.

A node with certificates starts TLS on every connection that it opens. A node without them, of any
release, sees a damaged frame and disconnects immediately. The dialer then retries in plaintext
without a pause. On an accepted connection, a node inspects the first byte: a frame never starts
like a TLS record.

An attacker can't downgrade two nodes to plaintext: in the handshake each side states whether it
uses TLS, and both refuse a plaintext connection if both do. The cluster secret authenticates these
statements.
"""

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, Final

from cryptography import x509
from typing_extensions import override

from gorilla.consensus.peers.handshake import LinkRefused, PeerInfo, Refusal, RefusalReason
from gorilla.consensus.peers.link import Link
from gorilla.tls.chains import (
    EXPIRED_CODE,
    NOT_YET_VALID_CODE,
    ROOT_NEEDED_REMEDY,
    UNTRUSTED_CA_CODES,
)
from gorilla.tls.files import TLS_FIRST_BYTE, CertificateFiles
from gorilla.tls.names import member_names

RELOAD_INTERVAL_S: Final = 5.0
"""Interval between checks of the certificate files for changes (seconds)."""

TLS_SETTING_NAMES: Final = "tls.cert_file, tls.key_file and tls.peer_ca_file"

_TLS_RECORD_BYTES_MAX: Final = 16 * 1024
"""Maximum payload size of one TLS record."""

_ERROR_TEXT_CHARS_MAX: Final = 255


class PeerTls:
    """One node's TLS policy and certificates for peer connections."""

    def __init__(self, files: CertificateFiles, *, required: bool = False) -> None:
        """Configure the certificates and whether TLS is required.

        Args:
            files: This node's certificate, and the certificate authorities trusted for peers.
            required: Whether nodes without TLS are refused.

        """
        self._files = files
        self._required = required
        self._plaintext_next: set[str] = set()
        self._silent: set[str] = set()
        """Members that closed the connection instead of starting TLS, and have not used TLS
        since."""
        self._refreshed_s = 0.0

    def reload_if_due(self, now_s: float) -> None:
        """Reload changed certificate files, at most once per interval (``now_s``: loop time)."""
        if now_s - self._refreshed_s >= RELOAD_INTERVAL_S:
            self._refreshed_s = now_s
            self._files.refresh()

    def protocol_for_accepted(self, link: Link) -> asyncio.Protocol:
        """Return the asyncio protocol for an accepted connection; it detects TLS or plaintext."""
        return _TlsDetector(link, lambda: SecureStream(link, self._files.server))

    def protocol_for_dialled(self, link: Link, name: str) -> asyncio.Protocol:
        """Return the asyncio protocol, TLS or plaintext, for a connection to member ``name``."""
        if name in self._plaintext_next:
            self._plaintext_next.discard(name)
            return link
        return SecureStream(
            link,
            self._files.client,
            lambda names: self._check_server_names(name, names),
            lambda: self._handle_silent_close(link, name),
        )

    def will_use_plaintext(self, name: str) -> bool:
        """Return whether the next connection to this member will fall back to plaintext."""
        return name in self._plaintext_next

    def find_refusal(self, me: str, peer: PeerInfo, names: frozenset[str] | None) -> Refusal | None:
        """Return a refusal if the peer's certificate or lack of TLS is unacceptable, else None.

        Args:
            me: Name of this node.
            peer: The peer's identity, authenticated with the cluster secret.
            names: The names in its certificate; None if the connection is plain.

        """
        if names is None:
            return self._check_plaintext(me, peer)
        if peer.name in names:
            return None
        if not names:
            text = f"{peer.name} showed no certificate: set {TLS_SETTING_NAMES} on it"
        else:
            text = (
                f"the certificate of {peer.name} is for {_format_names(names)}: issue one with the "
                f"common name or the DNS name {peer.name}"
            )
        return Refusal(RefusalReason.CERTIFICATE, text)

    def _check_server_names(self, name: str, names: frozenset[str]) -> Refusal | None:
        """Return a refusal if the server's certificate is not for the member that was dialled."""
        self._silent.discard(name)
        if name in names:
            return None
        return Refusal(
            RefusalReason.CERTIFICATE,
            f"the certificate at the address of {name} is for {_format_names(names)}: issue one "
            f"with the common name or the DNS name {name}, or correct the address",
        )

    def _check_plaintext(self, me: str, peer: PeerInfo) -> Refusal | None:
        if peer.tls:
            return Refusal(
                RefusalReason.TLS_REQUIRED,
                f"{me} and {peer.name} both use TLS, but this connection does not. They try again; "
                f"if this is repeated, something between them prevents TLS",
            )
        if self._required:
            return Refusal(
                RefusalReason.TLS_REQUIRED,
                f"{me} requires TLS between the nodes, and {peer.name} does not use it: set "
                f"{TLS_SETTING_NAMES} on {peer.name}, or tls.required = false on {me}",
            )
        return None

    def _handle_silent_close(self, link: Link, name: str) -> None:
        """Handle a member that disconnected instead of starting TLS: fall back or refuse."""
        if not self._required:
            self._plaintext_next.add(name)
            return
        if name not in self._silent:
            self._silent.add(name)  # a process that is exiting does the same, but only once
            return
        text = (
            f"it does not begin TLS, which this node requires: set {TLS_SETTING_NAMES} on {name}, "
            "or tls.required = false on this node"
        )
        link.refuse(
            LinkRefused(Refusal(RefusalReason.TLS_REQUIRED, text), by_peer=False, peer_name=name)
        )


class _TlsDetector(asyncio.Protocol):
    """Protocol that inspects an accepted connection's first byte to choose TLS or plaintext."""

    def __init__(self, link: Link, secure: Callable[[], "SecureStream"]) -> None:
        self._link = link
        self._secure = secure
        self._transport: asyncio.Transport | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # The link counts the connection as unauthenticated, and applies the handshake timeout.
        self._transport = transport  # type: ignore[assignment]  # of a stream
        self._link.connection_made(transport)

    @override
    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        if self._link.is_closed:
            return
        protocol: asyncio.Protocol = self._link
        if data[0] == TLS_FIRST_BYTE:
            stream = self._secure()
            stream.wrap_connection(self._transport)
            protocol = stream
        self._transport.set_protocol(protocol)
        protocol.data_received(data)

    @override
    def eof_received(self) -> bool:
        return self._link.eof_received()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._link.connection_lost(exc)


class SecureStream(asyncio.Transport, asyncio.Protocol):
    """A TLS layer between a link, which uses it as its transport, and the TCP connection.

    The link opens before TLS starts, so the limit on unauthenticated connections and the handshake
    timeout cover TLS too. No ``close_notify`` is sent: a truncated frame is dropped in any case.
    """

    def __init__(
        self,
        link: Link,
        context: ssl.SSLContext,
        check_names: Callable[[frozenset[str]], Refusal | None] = lambda _names: None,
        on_silent_close: Callable[[], None] = lambda: None,
    ) -> None:
        """Set up the client or server side of TLS, according to ``context``.

        Args:
            link: Receives the decrypted bytes.
            context: A server or client context with this node's certificate.
            check_names: Checks the names in the peer's certificate before the link sends anything.
            on_silent_close: Called if the peer closes the connection without sending anything.

        """
        super().__init__()
        self._link = link
        self._check_names = check_names
        self._on_silent_close = on_silent_close
        self._received, self._encrypted = ssl.MemoryBIO(), ssl.MemoryBIO()
        is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._tls = context.wrap_bio(self._received, self._encrypted, server_side=is_server)
        self._connection: asyncio.Transport | None = None
        self._is_ready = False
        self._heard = False
        self._waiting: list[bytes] = []

    def wrap_connection(self, connection: asyncio.Transport) -> None:
        """Start TLS on an open connection whose link is already registered."""
        self._connection = connection
        self._link.set_transport(self)

    # The protocol of the connection.

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._connection = transport  # type: ignore[assignment]  # of a stream
        self._link.connection_made(self)
        if not self._link.is_closed:
            self._advance_handshake()

    @override
    def data_received(self, data: bytes) -> None:
        if self._link.is_closed:
            return
        self._heard = True
        self._received.write(data)
        if not self._is_ready:
            self._advance_handshake()
        if self._is_ready:
            self._read()

    @override
    def eof_received(self) -> bool:
        """Have asyncio close the transport, because a half-open connection is useless."""
        return False

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if not self._heard and not self._link.is_closed:
            self._on_silent_close()
        self._link.connection_lost(exc)
        # Free these large objects now rather than when the garbage collector runs.
        del self._tls, self._received, self._encrypted

    # The transport of the link.

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send data, or buffer it until the TLS handshake is complete."""
        if not self._is_ready:
            self._waiting.append(bytes(data))
            return
        if len(data) <= _TLS_RECORD_BYTES_MAX:
            self._tls.write(data)
            self._send()
            return
        rest = memoryview(data)
        for start in range(0, len(rest), _TLS_RECORD_BYTES_MAX):  # small buffers are faster
            self._tls.write(rest[start : start + _TLS_RECORD_BYTES_MAX])
            self._send()

    @override
    def get_write_buffer_size(self) -> int:
        assert self._connection is not None
        return self._connection.get_write_buffer_size() + sum(map(len, self._waiting))

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        assert self._connection is not None
        return self._connection.get_extra_info(name, default)

    @override
    def close(self) -> None:
        assert self._connection is not None
        self._connection.close()

    @override
    def abort(self) -> None:
        assert self._connection is not None
        self._connection.abort()

    # Internals.

    def _advance_handshake(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._send()
            return
        except ssl.SSLError as error:
            self._send()  # an alert, which says why
            self._fail(error)
            return
        names = _read_member_names(self._tls.getpeercert(binary_form=True))
        refusal = self._check_names(names)
        if refusal is not None:
            self._link.refuse(LinkRefused(refusal, by_peer=False, peer_name=None))
            return
        self._link.certificate_names = names
        self._is_ready = True
        for data in self._waiting:
            self.write(data)
        self._waiting.clear()
        self._send()

    def _read(self) -> None:
        link = self._link
        try:
            while self._received.pending or self._tls.pending():
                data = self._tls.read(_TLS_RECORD_BYTES_MAX)
                if not data:
                    break  # close_notify; the connection will close next
                link.data_received(data)
                if link.is_closed:
                    return
        except ssl.SSLWantReadError:
            return  # the rest of the record has not arrived yet
        except ssl.SSLError as error:
            self._send()
            self._fail(error)
        else:
            self._send()  # any reply that TLS itself generated

    def _send(self) -> None:
        assert self._connection is not None
        if self._encrypted.pending:
            self._connection.write(self._encrypted.read())

    def _fail(self, error: ssl.SSLError) -> None:
        """Close the link after a TLS error, reporting a certificate error as a refusal."""
        refused = _error_to_refusal(error)
        if refused is None or self._link.info is not None:
            self._link.close(f"TLS failed: {_format_ssl_error(error)}")
        else:
            self._link.refuse(refused)


def _read_member_names(certificate: bytes | None) -> frozenset[str]:
    """Return the member names in a verified certificate (DER); empty if absent or malformed."""
    if not certificate:
        return frozenset()
    try:
        return member_names(x509.load_der_x509_certificate(certificate))
    except ValueError:
        return frozenset()


def _error_to_refusal(error: ssl.SSLError) -> LinkRefused | None:
    """Convert a certificate error or TLS alert into a refusal; return None for other errors."""
    if isinstance(error, ssl.SSLCertVerificationError):
        refusal = Refusal(RefusalReason.CERTIFICATE, _explain_peer_certificate_error(error))
        return LinkRefused(refusal, by_peer=False, peer_name=None)
    reason = error.reason or ""
    if "ALERT" not in reason:
        return None
    return LinkRefused(
        Refusal(RefusalReason.CERTIFICATE, _explain_own_certificate_error(reason)),
        by_peer=True,
        peer_name=None,
    )


def _explain_peer_certificate_error(error: ssl.SSLCertVerificationError) -> str:
    if error.verify_code == EXPIRED_CODE:
        return "its certificate has expired: renew it, or replace its CA if that has expired"
    if error.verify_code == NOT_YET_VALID_CODE:
        return "its certificate is not valid yet: compare the clocks of the two machines"
    if error.verify_code in UNTRUSTED_CA_CODES:
        return (
            "no CA in this node's tls.peer_ca_file has issued its certificate, or the chain is "
            f"incomplete: {ROOT_NEEDED_REMEDY}"
        )
    return f"its certificate is not accepted: {error.verify_message}"


def _explain_own_certificate_error(reason: str) -> str:
    if "UNKNOWN_CA" in reason:
        return (
            "no CA in its tls.peer_ca_file has issued this node's certificate, or the chain is "
            f"incomplete: {ROOT_NEEDED_REMEDY}"
        )
    if "EXPIRED" in reason:
        return "this node's certificate has expired, or the clocks differ: renew it"
    return f"it ended TLS ({reason.lower().replace('_', ' ')})"


def _format_ssl_error(error: ssl.SSLError) -> str:
    return (error.reason or str(error)).lower().replace("_", " ")[:_ERROR_TEXT_CHARS_MAX]


def _format_names(names: frozenset[str]) -> str:
    return ", ".join(sorted(names)[:5]) or "nobody"
