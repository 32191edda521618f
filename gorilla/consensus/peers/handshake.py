"""The handshake between two nodes, without any I/O: messages in, messages and an outcome out.

    dialer                                   acceptor
    hello (who I am, versions, nonce)  -->
                                       <--   challenge (likewise, and the protocol chosen)
    proof                              -->
                                       <--   welcome (with its own proof), or refused
    ready, or refused                  -->

A proof is an HMAC-SHA256, keyed by the cluster secret, over a label that names the sender's role
and over the complete hello and challenge, nonces included. So a proof can be neither reflected nor
replayed, and nobody can alter either side's claims. The acceptor reveals only its name and versions
before the dialer has authenticated. Refusals whose reason is only for members carry a proof too.

While the cluster secret is being rotated, a node knows two secrets. As dialer it sends a proof for
each; as acceptor it responds with the secret that the dialer used. Releases that support only one
secret read only the first proof.

The handshake does not protect what follows it, which is neither encrypted nor signed. TLS on the
connection does that (``tls.py``).
"""

import hashlib
import hmac
import secrets
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, ClassVar, Final, Literal, TypeVar

import msgspec
from msgspec import Meta
from typing_extensions import override

from gorilla.config.values import Secret
from gorilla.consensus.ports import Message
from gorilla.domain.versions import FIRST_LEVEL
from gorilla.values.addresses import Address

PROTOCOL_MIN: Final = 1
PROTOCOL_MAX: Final = 1
"""The range of peer protocol versions that this release supports."""

NONCE_BYTES: Final = 32
_MAGIC: Final = "gorilla-peer"
_NO_SECRET: Final = Secret()

_T = TypeVar("_T")

BoundedString = Annotated[str, Meta(pattern=r"\A[!-~]{1,255}\Z")]
Nonce = Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
Proof = Annotated[bytes, Meta(min_length=32, max_length=32)]


class RefusalReason(StrEnum):
    """Why a node refuses a peer. The values must never change, because other releases read them."""

    AUTHENTICATION_FAILED = "authentication_failed"
    PROTOCOL = "protocol"
    NOT_A_MEMBER = "not_a_member"
    OTHER_CLUSTER = "other_cluster"
    SAME_NAME = "same_name"
    WRONG_PEER = "wrong_peer"
    REMOVED = "removed"
    STARTING = "starting"
    CERTIFICATE = "certificate"
    TLS_REQUIRED = "tls_required"


_UNSIGNED_REFUSAL_REASONS: Final = frozenset(
    {RefusalReason.AUTHENTICATION_FAILED, RefusalReason.PROTOCOL}
)

AUTHENTICATION_FAILED_TEXT: Final = "authentication failed"


class HandshakeError(Exception):
    """The peer violated the handshake protocol: it is not a Gorilla node, or it is broken."""


class NodeDescription(msgspec.Struct, frozen=True, kw_only=True):
    """A node's description of itself. Unknown fields of later versions are ignored."""

    name: BoundedString
    id: BoundedString
    version: BoundedString
    """The node's software version."""
    cluster_id: BoundedString | None = None
    """Id of the node's cluster, or None before the cluster is formed."""
    protocol_min: Annotated[int, Meta(ge=1)] = PROTOCOL_MIN
    protocol_max: Annotated[int, Meta(ge=1)] = PROTOCOL_MAX
    level: Annotated[int, Meta(ge=1)] = FIRST_LEVEL
    """The highest feature level that the node supports (``gorilla.domain.versions``)."""
    tls: bool = False
    """Whether the node uses TLS with peers that support it."""


class PeerInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The authenticated identity and capabilities of the peer on a link."""

    name: str
    id: str
    version: str
    cluster_id: str | None
    protocol: int
    """The peer protocol version negotiated for this link."""
    level: int = FIRST_LEVEL
    """The highest feature level that the peer supports."""
    tls: bool = False
    """Whether the peer uses TLS with nodes that support it."""


@dataclass(frozen=True)
class Refusal:
    """Why a link is refused: a reason code and a message for the operator."""

    reason: str
    text: str


@dataclass(frozen=True)
class HandshakeSuccess:
    """Handshake outcome: both sides are authenticated, and messages may be exchanged."""

    info: PeerInfo


@dataclass(frozen=True)
class LinkRefused:
    """Handshake outcome: one side refused the link. ``peer_name`` may be unauthenticated."""

    refusal: Refusal
    by_peer: bool
    peer_name: str | None


AdmissionCheck = Callable[[PeerInfo], Refusal | None]
"""Returns the reason to refuse an authenticated peer, or None to admit it."""


class _Hello(NodeDescription, frozen=True, kw_only=True):
    magic: Literal["gorilla-peer"]
    nonce: Nonce


class _Challenge(_Hello, frozen=True, kw_only=True):
    protocol: int


class _Proof(msgspec.Struct, frozen=True):
    proof: Proof
    another: Proof | None = None
    """A second proof, made with the dialer's other secret during a secret rotation."""


class _RefusedBody(msgspec.Struct, frozen=True):
    reason: Annotated[str, Meta(max_length=64)]
    text: Annotated[str, Meta(max_length=1_024)]
    proof: Proof | None = None


class Handshake(ABC):
    """Base class of both sides of a handshake: authentication, refusals and message order."""

    _role: ClassVar[str]
    _other_role: ClassVar[str]

    def __init__(
        self, me: NodeDescription, secret: Secret, admit: AdmissionCheck, other: Secret = _NO_SECRET
    ) -> None:
        self.outcome: HandshakeSuccess | LinkRefused | None = None
        """The result of the handshake, or None while it is in progress. No messages follow those
        returned by the call that sets the result."""
        self.me = me
        self._secrets = (secret, other) if other else (secret,)
        self._secret = secret
        """The secret to sign with. Once the peer has authenticated, this is the secret it used."""
        self._admit = admit
        self._awaited = ""
        self._transcript: list[Message] = []
        self._peer: _Hello | None = None

    def receive(self, message: Message) -> Sequence[Message]:
        """Process a handshake message and return the replies to send.

        Raises:
            HandshakeError: The message is malformed or unexpected.

        """
        if self.outcome is not None:
            raise HandshakeError("a message after the end of the handshake")
        kind = message.get("type")
        if kind == "refused":
            self._handle_refusal(message)
            return ()
        if kind != self._awaited:
            raise HandshakeError(f"expected {self._awaited!r}, got {str(kind)[:40]!r}")
        return self._handle_expected_message(message)

    @abstractmethod
    def _handle_expected_message(self, message: Message) -> Sequence[Message]: ...

    def _build_greeting(self, kind: str, **more: int) -> Message:
        message: Message = {
            "type": kind,
            "magic": _MAGIC,
            **msgspec.to_builtins(self.me),
            "nonce": secrets.token_bytes(NONCE_BYTES),
            **more,
        }
        self._transcript.append(message)
        return message

    def _sign_transcript(self, role: str, *more: str) -> bytes:
        """Return an HMAC of the role and the handshake transcript, with the current secret."""
        return self._sign(self._secret, role, *more)

    def _sign(self, secret: Secret, role: str, *more: str) -> bytes:
        signed = msgspec.msgpack.encode([f"gorilla peer handshake: {role}", self._transcript, more])
        return hmac.digest(secret.reveal().encode(), signed, hashlib.sha256)

    def _verify_signature(self, proof: bytes, role: str, *more: str) -> bool:
        """Verify a peer's HMAC against each known secret, and switch to the one that matches."""
        for secret in self._secrets:
            if hmac.compare_digest(proof, self._sign(secret, role, *more)):
                self._secret = secret
                return True
        return False

    def _refuse(self, reason: str, text: str) -> Sequence[Message]:
        name = self._peer.name if self._peer else None
        self.outcome = LinkRefused(Refusal(reason, text), by_peer=False, peer_name=name)
        message: Message = {"type": "refused", "reason": str(reason), "text": text}
        if reason not in _UNSIGNED_REFUSAL_REASONS:
            message["proof"] = self._sign_transcript(f"{self._role} refuses", str(reason), text)
        return (message,)

    def _refuse_unauthenticated(self) -> Sequence[Message]:
        return self._refuse(RefusalReason.AUTHENTICATION_FAILED, AUTHENTICATION_FAILED_TEXT)

    def _handle_refusal(self, message: Message) -> None:
        body = _parse_message(message, _RefusedBody)
        role = f"{self._other_role} refuses"
        proved = body.proof is not None and self._verify_signature(
            body.proof, role, body.reason, body.text
        )
        if proved or body.reason == RefusalReason.PROTOCOL:
            printable = "".join(char if char.isprintable() else "?" for char in body.text)
            refusal = Refusal(body.reason, printable)
        else:
            # Anybody can send an unauthenticated reason, so report only that authentication failed.
            refusal = Refusal(RefusalReason.AUTHENTICATION_FAILED, AUTHENTICATION_FAILED_TEXT)
        name = self._peer.name if self._peer else None
        self.outcome = LinkRefused(refusal, by_peer=True, peer_name=name)


class DialerHandshake(Handshake):
    """The handshake of the side that opened the connection."""

    _role = "dialer"
    _other_role = "acceptor"

    def __init__(
        self, me: NodeDescription, secret: Secret, admit: AdmissionCheck, other: Secret = _NO_SECRET
    ) -> None:
        """Set up the handshake; :meth:`start` returns the first message.

        ``other`` is a second accepted secret. Old releases see only the proof for ``secret``.
        """
        super().__init__(me, secret, admit, other)
        self._protocol = 0

    def start(self) -> Message:
        """Return the first message of the handshake."""
        self._awaited = "challenge"
        return self._build_greeting("hello")

    @override
    def _handle_expected_message(self, message: Message) -> Sequence[Message]:
        if self._awaited == "challenge":
            return self._handle_challenge(message)
        return self._handle_welcome(message)

    def _handle_challenge(self, message: Message) -> Sequence[Message]:
        challenge = _parse_message(message, _Challenge)
        if not self.me.protocol_min <= challenge.protocol <= self.me.protocol_max:
            raise HandshakeError(f"it chose protocol {challenge.protocol}, which was not offered")
        self._transcript.append(message)
        self._peer = challenge
        self._protocol = challenge.protocol
        self._awaited = "welcome"
        first, *others = (self._sign(secret, self._role) for secret in self._secrets)
        more = {"another": others[0]} if others else {}
        return ({"type": "proof", "proof": first, **more},)

    def _handle_welcome(self, message: Message) -> Sequence[Message]:
        assert self._peer is not None
        if not self._verify_signature(_parse_message(message, _Proof).proof, self._other_role):
            return self._refuse_unauthenticated()
        info = _build_peer_info(self._peer, self._protocol)
        refusal = self._admit(info)
        if refusal is not None:
            return self._refuse(refusal.reason, refusal.text)
        self.outcome = HandshakeSuccess(info)
        return ({"type": "ready"},)


class AcceptorHandshake(Handshake):
    """The handshake of the side that accepted the connection."""

    _role = "acceptor"
    _other_role = "dialer"

    def __init__(
        self, me: NodeDescription, secret: Secret, admit: AdmissionCheck, other: Secret = _NO_SECRET
    ) -> None:
        """Prepare for the dialer's hello. Takes the same arguments as :class:`DialerHandshake`."""
        super().__init__(me, secret, admit, other)
        self._awaited = "hello"
        self._info: PeerInfo | None = None

    @override
    def _handle_expected_message(self, message: Message) -> Sequence[Message]:
        if self._awaited == "hello":
            return self._handle_hello(message)
        if self._awaited == "proof":
            return self._handle_proof(message)
        assert self._info is not None
        self.outcome = HandshakeSuccess(self._info)
        return ()

    def _handle_hello(self, message: Message) -> Sequence[Message]:
        hello = _parse_message(message, _Hello)
        self._transcript.append(message)
        self._peer = hello
        protocol = min(hello.protocol_max, self.me.protocol_max)
        if protocol < max(hello.protocol_min, self.me.protocol_min):
            return self._refuse(RefusalReason.PROTOCOL, _explain_no_common_protocol(self.me, hello))
        self._awaited = "proof"
        self._info = _build_peer_info(hello, protocol)
        return (self._build_greeting("challenge", protocol=protocol),)

    def _handle_proof(self, message: Message) -> Sequence[Message]:
        assert self._info is not None
        body = _parse_message(message, _Proof)
        proofs = (body.proof,) if body.another is None else (body.proof, body.another)
        if not any(self._verify_signature(proof, self._other_role) for proof in proofs):
            return self._refuse_unauthenticated()
        refusal = self._admit(self._info)
        if refusal is not None:
            return self._refuse(refusal.reason, refusal.text)
        self._awaited = "ready"
        return ({"type": "welcome", "proof": self._sign_transcript(self._role)},)


def require_secret_unless_loopback(secret: Secret, bind_host: str) -> None:
    """Require a cluster secret unless the peer port listens only on the loopback interface.

    Raises:
        ValueError: There is no secret and ``bind_host`` is not on the loopback interface.

    """
    if not secret and not Address(bind_host, 0).is_loopback:
        raise ValueError(
            "without a cluster secret, the peer port may only listen on this machine, not on "
            f"{bind_host or 'every address'}: set cluster.secret (the same on every node), or bind "
            "it to 127.0.0.1"
        )


def _build_peer_info(peer: _Hello, protocol: int) -> PeerInfo:
    return PeerInfo(
        name=peer.name,
        id=peer.id,
        version=peer.version,
        cluster_id=peer.cluster_id,
        protocol=protocol,
        level=peer.level,
        tls=peer.tls,
    )


def _explain_no_common_protocol(acceptor: NodeDescription, dialer: NodeDescription) -> str:
    older, newer = sorted((acceptor, dialer), key=lambda speaker: speaker.protocol_max)
    return (
        f"no common peer protocol: {older.name} (Gorilla {older.version}) speaks "
        f"{older.protocol_min} to {older.protocol_max}, {newer.name} (Gorilla {newer.version}) "
        f"speaks {newer.protocol_min} to {newer.protocol_max}; upgrade {older.name} first"
    )


def _parse_message(message: Message, kind: type[_T]) -> _T:
    try:
        return msgspec.convert(message, kind)
    except msgspec.ValidationError as error:
        raise HandshakeError(f"a malformed {message.get('type')!r}: {error}") from error
