"""Peer messages that request membership changes and report their results."""

from typing import Final

import msgspec

from gorilla.service.ports import Change, ChangeReport

CHANGE_REQUEST: Final = "change"
CHANGE_RESPONSE: Final = "changed"
DRAIN_REQUEST: Final = "drain"
DRAIN_STATE_REPORT: Final = "draining"


class ChangeRequest(msgspec.Struct, frozen=True, kw_only=True):
    change: Change
    force: bool
    dry_run: bool
    left_s: float
    """Time left until the requesting node's deadline (seconds)."""
    resumed: bool = False
    """Whether this is a retry of a change that may have been partly executed."""
    led_by: str | None = None
    """Member id of the leader that received the first attempt."""


class ChangeDone(msgspec.Struct, frozen=True, tag="done"):
    """Response: the change is complete or, for a dry run, was planned successfully."""

    report: ChangeReport


class LeadershipMoved(msgspec.Struct, frozen=True, tag="moved"):
    """Response: the change transferred leadership, and the new leader must finish it."""

    steps: tuple[str, ...]


class ChangeRefused(msgspec.Struct, frozen=True, tag="refused"):
    reason: str
    message: str


class NotFound(msgspec.Struct, frozen=True, tag="not_found"):
    """Response: the change refers to a member that does not exist."""

    message: str


class NotLeader(msgspec.Struct, frozen=True, tag="not_leading"):
    """Response: the node is not the leader, and nothing was changed."""


class OutcomeUnknown(msgspec.Struct, frozen=True, tag="unsure"):
    """Response: the change was proposed, but its outcome is unknown."""


ChangeResponse = (
    ChangeDone | LeadershipMoved | ChangeRefused | NotFound | NotLeader | OutcomeUnknown
)

_encode = msgspec.msgpack.Encoder().encode
_request_decoder = msgspec.msgpack.Decoder(ChangeRequest)
_response_decoder = msgspec.msgpack.Decoder(ChangeResponse)


def encode(value: ChangeRequest | ChangeResponse) -> bytes:
    return _encode(value)


def decode_request(data: bytes) -> ChangeRequest:
    """Decode a peer's request for a membership change.

    Raises:
        msgspec.MsgspecError: The request is from a newer release and is not understood.

    """
    return _request_decoder.decode(data)


def decode_response(data: bytes) -> ChangeResponse:
    """Decode the leader's response to a change request.

    Raises:
        msgspec.MsgspecError: The response is from a newer release and is not understood.

    """
    answer: ChangeResponse = _response_decoder.decode(data)
    return answer
