"""The encoding of log entries. It replaces PySyncObj's use of pickle, so nothing is unpickled.

The first byte of an entry is PySyncObj's command type. Gorilla writes two kinds: payloads, which
PySyncObj never inspects, and membership changes. PySyncObj decodes membership changes through its
module-level name ``pickle``, which ``raft/library.py`` replaces with :class:`LogCodec`.
"""

from typing import Final

import msgspec
from pysyncobj.node import Node

from gorilla.service.ports import Member

REGULAR_ENTRY_TYPE: Final = 0
NO_OP_ENTRY_TYPE: Final = 1
MEMBERSHIP_ENTRY_TYPE: Final = 2
KNOWN_ENTRY_TYPES: Final = frozenset((REGULAR_ENTRY_TYPE, NO_OP_ENTRY_TYPE, MEMBERSHIP_ENTRY_TYPE))

PAYLOAD_PREFIX: Final = bytes((REGULAR_ENTRY_TYPE,)) + b"P"
"""The prefix of the payload in a regular entry."""

_MEMBERSHIP_PREFIX: Final = bytes((MEMBERSHIP_ENTRY_TYPE,))
_MEMBERSHIP_TAG: Final = b"R"
_FORMAT_VERSION: Final = 1
CHANGE_KINDS: Final = ("add", "rem", "set")

LogEntry = tuple[bytes, int, int]
"""``(command, index, term)``, as PySyncObj stores an entry."""


class UnreadableEntryError(Exception):
    """A log entry is of a kind that this version doesn't know."""


class MemberNode(int, Node):
    """A cluster member, represented as a PySyncObj ``Node``.

    PySyncObj looks nodes up several times per message. Being an integer derived from its id, a
    node is hashed and compared without running Python code, and identically in every process, so
    sets of nodes have the same order everywhere.
    """

    id = ""  # in place of PySyncObj's property
    member: Member

    def __new__(cls, member: Member) -> "MemberNode":
        return super().__new__(cls, int.from_bytes(b"\x01" + member.id.encode(), "big"))

    def __init__(self, member: Member) -> None:
        vars(self).update(id=member.id, member=member)

    __repr__ = __str__ = Node.__str__


class MembershipChange(msgspec.Struct, frozen=True, array_like=True):
    """A membership change as stored in the log."""

    format: int
    kind: str
    """``add``, ``rem``, or ``set``, which changes the addresses of a member."""
    member: Member


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(MembershipChange)


class LogCodec:
    """Replacement for the ``pickle`` module inside ``pysyncobj.syncobj``."""

    @staticmethod
    def dumps(value: object, protocol: int | None = None) -> bytes:  # noqa: ARG004  pickle's signature
        """Encode a membership change."""
        match value:
            case [str() as kind, str(), MemberNode() as node]:
                return _MEMBERSHIP_TAG + _encoder.encode(
                    MembershipChange(_FORMAT_VERSION, kind, node.member)
                )
            case _:
                raise UnreadableEntryError(
                    f"a value of type {type(value).__name__} can't go in the log"
                )

    @staticmethod
    def loads(data: bytes) -> object:
        """Decode the output of :meth:`dumps` into the shape that PySyncObj expects."""
        if data[:1] == _MEMBERSHIP_TAG:
            change = _decode_change(data[1:])
            return [change.kind, change.member.id, MemberNode(change.member)]
        raise UnreadableEntryError(f"unknown kind of log entry {data[:1]!r}")


def _decode_change(data: bytes) -> MembershipChange:
    try:
        change = _decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise UnreadableEntryError(f"unreadable membership change: {error}") from error
    if change.format != _FORMAT_VERSION or change.kind not in CHANGE_KINDS:
        raise UnreadableEntryError(
            f"membership change {change.kind!r} has format {change.format}, which a later version "
            "wrote"
        )
    return change


def decode_membership_change(command: bytes) -> MembershipChange | None:
    """Decode the membership change in a log command; return None for other commands."""
    if command[:1] != _MEMBERSHIP_PREFIX:
        return None
    return _decode_change(command[2:])


def check_command(command: bytes) -> None:
    """Check that this version can apply a log command of this kind.

    Raises:
        UnreadableEntryError: The command must not enter this node's log (hazards H19, H30).

    """
    if not command or command[0] not in KNOWN_ENTRY_TYPES:
        raise UnreadableEntryError(f"unknown log command type {command[:1]!r}")
    if command[0] == REGULAR_ENTRY_TYPE and command[:2] != PAYLOAD_PREFIX:
        raise UnreadableEntryError(f"unknown kind of log entry {command[1:2]!r}")
    decode_membership_change(command)
