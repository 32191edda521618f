"""Cluster bootstrap messages, exchanged while either of two nodes has no cluster yet."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from gorilla.consensus.identity import GenesisRef
from gorilla.consensus.ports import Message
from gorilla.service.ports import Member

CHUNK_BYTES: Final = 256 * 1024
MEMBERS_MAX: Final = 64

MemberNameList = Annotated[
    tuple[Annotated[str, Meta(max_length=255)], ...], Meta(max_length=MEMBERS_MAX)
]


class FormationState(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="formation.state"
):
    """A node's bootstrap state: its configured members, and the coordinator it is promised to."""

    names: MemberNameList
    promised_to: str | None
    has_genesis: bool = False
    """Whether a snapshot was restored on the sender, which makes it the coordinator."""


class PromiseRequest(msgspec.Struct, frozen=True, kw_only=True, tag="formation.ask"):
    """Asks the receiver to promise that it will form a cluster only with this coordinator."""

    names: MemberNameList


class Promise(msgspec.Struct, frozen=True, tag="formation.promise"):
    """The sender's durable promise to form a cluster only with the receiver as coordinator."""


class Objection(msgspec.Struct, frozen=True, tag="formation.objection"):
    """The rejection of a promise request or of an invitation, with the reason."""

    text: Annotated[str, Meta(max_length=16_384)]


class ClusterAnnouncement(msgspec.Struct, frozen=True, tag="formation.formed"):
    """Announces the sender's cluster and its initial members, with the coordinator first."""

    cluster_id: str
    members: Annotated[tuple[Member, ...], Meta(min_length=1, max_length=MEMBERS_MAX)]
    genesis: GenesisRef | None
    joined: bool = False
    """Whether the sender joined later. Its ``members`` are then not the initial membership, and
    must not be adopted."""
    level: Annotated[int, Meta(ge=1)] | None = None
    """The highest feature level that all members supported at formation, or None if unknown."""


class Invite(msgspec.Struct, frozen=True, kw_only=True, tag="formation.invite"):
    """An invitation to join the sender's cluster."""

    cluster_id: str
    members: Annotated[tuple[Member, ...], Meta(min_length=1, max_length=MEMBERS_MAX)]
    """The current members."""
    joiner: Member
    """The invited node, with the addresses at which the other members will reach it."""


class InviteAccepted(msgspec.Struct, frozen=True, tag="formation.accepted"):
    """Accepts an invitation: the sender has durably recorded that it belongs to the cluster."""


class GenesisChunkRequest(msgspec.Struct, frozen=True, tag="formation.fetch"):
    """A request for the chunk of the genesis file that starts at ``offset`` (bytes)."""

    offset: int


class Chunk(msgspec.Struct, frozen=True, tag="formation.chunk"):
    offset: int
    data: Annotated[bytes, Meta(max_length=CHUNK_BYTES)]


FormationMessage = (
    FormationState
    | PromiseRequest
    | Promise
    | Objection
    | ClusterAnnouncement
    | Invite
    | InviteAccepted
    | GenesisChunkRequest
    | Chunk
)


def encode(body: FormationMessage) -> Message:
    """Encode a formation message for the peer network."""
    message: dict[str, Any] = msgspec.to_builtins(body, builtin_types=(bytes,))
    return message


def decode(message: Message) -> FormationMessage | None:
    """Decode a peer message; return None if it is not a formation message."""
    try:
        body: FormationMessage = msgspec.convert(message, FormationMessage)
    except msgspec.ValidationError:
        return None
    return body
