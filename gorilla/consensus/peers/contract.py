"""The contract between the peer network and its users: callbacks and options."""

import asyncio
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from gorilla.config.addresses import Address
from gorilla.config.values import Secret
from gorilla.consensus.peers.dialer import Pace
from gorilla.consensus.peers.encryption import PeerTls
from gorilla.consensus.peers.handshake import PeerInfo
from gorilla.consensus.ports import Message
from gorilla.service.ports import Member


class PeerHandler(Protocol):
    """Callbacks about the other members. All calls come from the event loop.

    None of these may raise: asyncio closes the link then and tells the loop's exception handler.
    """

    def connected(self, peer_id: str, info: PeerInfo) -> None:
        """There is a new link to this member; earlier messages were received or are lost."""
        ...

    def disconnected(self, peer_id: str) -> None:
        """The link is gone; nothing more is received from it."""
        ...

    def received(self, peer_id: str, message: Message) -> None:
        """A message came over the current link."""
        ...

    def unreachable(self, peer_id: str) -> None:
        """Nobody listens at the member's address: its process is dead. Repeated while it is so."""
        ...

    def refused(self, peer_name: str, reason: str, text: str) -> None:
        """A member refuses this node. Told once until the reason changes or a link is there."""
        ...


class FormationLinks(Protocol):
    """Callbacks about links on which at least one side belongs to no cluster yet."""

    def linked(self, info: PeerInfo) -> None:
        """There is a new link."""
        ...

    def unlinked(self, peer: str) -> None:
        """It is gone."""
        ...

    def received(self, peer: str, message: Message) -> None:
        """A message came over it."""
        ...

    def invite(self, joiner: Member, members: Sequence[Member]) -> asyncio.Future[str | None]:
        """Invite a linked node without a cluster; the result is its objection, None if it accepts.

        Called again before there is an answer, it returns the same future. A link that is lost
        counts as an objection, though the node may have accepted.
        """
        ...

    def refused(self, name: str, reason: str, text: str) -> None:
        """A node refuses this one, which belongs to no cluster yet."""
        ...

    def troubled(self, name: str, reason: str) -> None:
        """A node could not be reached."""
        ...


class PortInUseError(OSError):
    """Another process listens at the address."""


@dataclass(frozen=True)
class PeerOptions:
    """Options of the peer network, all with a default. Durations are in seconds."""

    bind: Address | None = None
    """Where to listen if not at the advertised address."""
    version: str = "0"
    """Version of this software, told to the others."""
    previous_secret: Secret = field(default_factory=Secret)
    """Accepted besides the secret of the cluster while that is changed."""
    tls: PeerTls | None = None
    """None: this node uses no TLS with the others."""
    ping_every_s: float = 0.2
    dead_after_s: float = 3.0
    """Silence that ends a link."""
    handshake_s: float = 2.0
    pace: Pace = field(default_factory=Pace)
    unsent_bytes_max: int = 64 * 1024 * 1024
    """Per peer; more cuts the link."""
    jitter: Callable[[], float] = field(default_factory=lambda: secrets.SystemRandom().random)
    """Returns random numbers from 0 to 1."""
