"""The signals by which nodes compare their speed, in the optional field ``pace`` of a message.

Releases up to 0.6.0 ignore the field and send none, so they never count as fast. A ``stamp`` is a
reading of the measuring follower's clock, which the other side only returns.
"""

from typing import Final

import msgspec

from gorilla.consensus.ports import Message

FIELD: Final = "pace"

SIGNAL_AGE_S_MAX: Final = 2.0
"""Time after which a peer's signal no longer counts (seconds, without this node's pauses)."""


class _Signal(msgspec.Struct, frozen=True, array_like=True):
    """Later releases may append fields, which this release ignores."""


class HandoverCount(msgspec.Struct, frozen=True, array_like=True, order=True):
    """How many leaders in a row have stepped aside, as of a term. The greater value is newer."""

    term: int = 0
    count: int = 0


class Report(_Signal, frozen=True, tag="report"):
    """From a follower to the leader, with an acknowledgement."""

    stamp: float
    sync_s: float | None
    """The follower's slowest recent sync time; None if it has not synced recently."""
    is_lagging: bool
    suspects_leader: bool
    """Whether the leader's messages arrive late, while another follower's arrive promptly."""
    handovers: HandoverCount


class Echo(_Signal, frozen=True, tag="echo"):
    """The leader's response to a report, with an append."""

    stamp: float
    commit_index: int
    """The leader's commit index when the report arrived."""
    handovers: HandoverCount
    lagging_followers: list[str] = []
    """The followers that have stepped aside, so that every node can show them. Not from 0.7.0."""


class Query(_Signal, frozen=True, tag="query"):
    """From a follower that lags to another follower, to learn whether that follower lags too."""

    stamp: float
    padding: bytes = b""
    """Makes the query a test of the link's speed."""


class Reply(_Signal, frozen=True, tag="reply"):
    """A follower's response to a query."""

    stamp: float
    lag_s: float | None
    """The follower's lag; None if that is unknown, or if the follower has stepped aside."""
    suspects_leader: bool
    """Whether the follower agrees to a dismissal: it suspects the leader, or hears no leader."""
    was_padded: bool


class Dismissal(_Signal, frozen=True, tag="dismissal"):
    """From a follower to all others: a majority suspects the leader of ``handovers.term``."""

    handovers: HandoverCount


Signal = Report | Echo | Query | Reply | Dismissal


def encode_signal(signal: Signal) -> object:
    return msgspec.to_builtins(signal, builtin_types=(bytes,))


def decode_signal(message: Message) -> Signal | None:
    """Return the signal in a message; None if it has none, or one of a later release."""
    if FIELD not in message:
        return None
    try:
        signal: Signal = msgspec.convert(message[FIELD], Signal, builtin_types=(bytes,))
    except msgspec.ValidationError:
        return None
    return signal


def build_signal_message(signal: Signal) -> Message:
    """Build a message for a signal that can't wait for a regular message, or has none to wait for.

    Earlier releases log a warning for each message of an unknown type. A notice of term 0 has no
    effect in any release.
    """
    return {"type": "stale", "term": 0, FIELD: encode_signal(signal)}
