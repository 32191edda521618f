"""The messages between nodes about changes of the cluster."""

from typing import Final

import msgspec

from gorilla.service.ports import Change, ChangeReport

ASK: Final = "change"
ANSWER: Final = "changed"
DRAIN: Final = "drain"
DRAINING: Final = "draining"


class ChangeRequest(msgspec.Struct, frozen=True, kw_only=True):
    change: Change
    force: bool
    dry_run: bool
    left_s: float
    """Time that the asking node still waits (seconds)."""
    resumed: bool = False
    """Whether it was asked for before, and may have been made in part."""
    led_by: str | None = None
    """Member id of the leader that was asked first."""


class ChangeDone(msgspec.Struct, frozen=True, tag="done"):
    """The change was made; or, for a dry run, this is what it would be."""

    report: ChangeReport


class Moved(msgspec.Struct, frozen=True, tag="moved"):
    """The leader handed over, as a step of the change: the next leader does the rest."""

    steps: tuple[str, ...]


class ChangeRefused(msgspec.Struct, frozen=True, tag="refused"):
    reason: str
    message: str


class NotFound(msgspec.Struct, frozen=True, tag="not_found"):
    """The change is about a member that does not exist."""

    message: str


class NotLeading(msgspec.Struct, frozen=True, tag="not_leading"):
    """The node that was asked doesn't lead: nothing was done."""


class Unsure(msgspec.Struct, frozen=True, tag="unsure"):
    """The change was proposed, and its end was not seen."""


Answer = ChangeDone | Moved | ChangeRefused | NotFound | NotLeading | Unsure

_encode = msgspec.msgpack.Encoder().encode
_asked = msgspec.msgpack.Decoder(ChangeRequest)
_answer = msgspec.msgpack.Decoder(Answer)


def encode(value: ChangeRequest | Answer) -> bytes:
    return _encode(value)


def decode_asked(data: bytes) -> ChangeRequest:
    """Decode the request of a node.

    Raises:
        msgspec.MsgspecError: A later release asks for something unknown here.

    """
    return _asked.decode(data)


def decode_answer(data: bytes) -> Answer:
    """Decode the answer of the leader.

    Raises:
        msgspec.MsgspecError: A later release answers something unknown here.

    """
    answer: Answer = _answer.decode(data)
    return answer
