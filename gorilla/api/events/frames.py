"""The encoding of events for streams; each event is encoded once for all watchers."""

from collections.abc import Sequence
from typing import Any, Final, assert_never

import msgspec
from msgspec import UNSET

from gorilla.api.http.responses import encode_json
from gorilla.api.presentation import truncate_requester_name, wait_chain_link_body
from gorilla.api.visibility import hide_invisible_locks
from gorilla.domain.events import (
    Acquired,
    AcquiredJob,
    AcquiredWithLabel,
    CheckpointDeleted,
    CheckpointSaved,
    Event,
    Expired,
    Extended,
    ForceReleasedEvent,
    GapLifted,
    HoldRecord,
    LabelForgotten,
    LeftEvent,
    LockEvent,
    MembersChanged,
    QueuedEvent,
    ReleaseAsked,
    ReleasedEvent,
    ReleasedWithFailure,
    ReleasedWithOutcome,
    WaitEndReason,
)
from gorilla.domain.holders import owner_of
from gorilla.wire.events import (
    AcquiredEventBody,
    CheckpointDeletedEventBody,
    CheckpointSavedEventBody,
    EventBody,
    ExpiredEventBody,
    ExtendedEventBody,
    ForcedEventBody,
    GapEventBody,
    GapLiftedEventBody,
    HeldBody,
    LabelForgottenEventBody,
    LeftEventBody,
    MemberEventBody,
    PositionEventBody,
    QueuedEventBody,
    ReleasedEventBody,
    ReleaseRequestedEventBody,
)
from gorilla.wire.times import format_timestamp, ms_to_seconds

FRAME_CACHE_SIZE: Final = 8_192
"""Number of cached event frames; older events are encoded again for watchers that need them."""

HEARTBEAT_FRAME: Final = b": still here\n\n"

EVENT_TYPE_NAMES: Final[dict[type[msgspec.Struct], str]] = {
    Acquired: "acquired",
    Extended: "extended",
    ReleasedEvent: "released",
    Expired: "expired",
    ForceReleasedEvent: "forced",
    QueuedEvent: "queued",
    LeftEvent: "left",
    ReleaseAsked: "release_requested",
    GapLifted: "gap_lifted",
    AcquiredWithLabel: "acquired",
    AcquiredJob: "acquired",
    ReleasedWithOutcome: "released",
    ReleasedWithFailure: "released",
    CheckpointSaved: "checkpoint_saved",
    CheckpointDeleted: "checkpoint_deleted",
    LabelForgotten: "label_forgotten",
    MembersChanged: "member",
}
"""Maps each event class of the lock table to its type name in the event stream."""

_HISTORY_GAP_MESSAGE: Final = (
    "Events {from_} to {to} are no longer available on this node. List the locks again: GET "
    "/api/v1/locks. The stream continues with later events."
)
_UNKNOWN_ID_MESSAGE: Final = (
    "No event of this cluster has the number {to}: it comes from another cluster, or from before "
    "this one was set up again. List the locks again: GET /api/v1/locks. The stream continues with "
    "later events."
)


class EventFilter(msgspec.Struct, frozen=True):
    """Selects the events that a watcher has requested and is allowed to see."""

    prefix: str | tuple[str, ...] = ""
    """A prefix of the lock's name, or several alternative prefixes."""
    owner: str = ""
    types: frozenset[str] | None = None
    """The event types to send, or None to send all types."""
    visible_prefixes: tuple[str, ...] | None = None
    """The prefixes of the locks that the watcher may see, or None if it may see all locks."""

    @property
    def matches_all(self) -> bool:
        """Whether every event passes the filter."""
        return (
            not (self.prefix or self.owner) and self.types is None and self.visible_prefixes is None
        )

    def matches(self, event: Event) -> bool:
        """Return whether ``event`` passes the filter."""
        if self.types is not None and EVENT_TYPE_NAMES[type(event)] not in self.types:
            return False
        if isinstance(event, MembersChanged):
            return not self.prefix and not self.owner
        if self.visible_prefixes is not None and not event.lock.startswith(self.visible_prefixes):
            return False
        is_owner = not self.owner or owner_of(event.holder) == self.owner
        return is_owner and event.lock.startswith(self.prefix)


class FrameEncoder:
    """Encodes events as server-sent event frames, and caches the latest frames."""

    def __init__(self) -> None:
        self._cache: list[tuple[int, bytes]] = [(0, b"")] * FRAME_CACHE_SIZE

    def encode_event(self, event: Event) -> bytes:
        """Return the frame of ``event``, from the cache if possible."""
        slot = event.number % FRAME_CACHE_SIZE
        number, frame = self._cache[slot]
        if number != event.number:
            frame = encode_event_frame(
                event.number, EVENT_TYPE_NAMES[type(event)], event_body(event)
            )
            self._cache[slot] = (event.number, frame)
        return frame

    def encode_matching(
        self, events: Sequence[Event], event_filter: EventFilter
    ) -> tuple[bytes, int]:
        """Return the matching events' frames, joined, and the last match's number (0 if none)."""
        chosen = (
            events
            if event_filter.matches_all
            else [event for event in events if event_filter.matches(event)]
        )
        if not chosen:
            return b"", 0
        return b"".join(
            [self._encode_without_hidden_locks(event, event_filter) for event in chosen]
        ), chosen[-1].number

    def _encode_without_hidden_locks(self, event: Event, event_filter: EventFilter) -> bytes:
        visible_prefixes = event_filter.visible_prefixes
        # Only a queued event with a wait chain names other locks, and so needs filtering. All other
        # frames are shared between watchers.
        if visible_prefixes is None or not (isinstance(event, QueuedEvent) and event.chain):
            return self.encode_event(event)
        body = hide_invisible_locks(
            event_body(event), lambda lock: lock.startswith(visible_prefixes)
        )
        return encode_event_frame(event.number, EVENT_TYPE_NAMES[type(event)], body)


def encode_event_frame(event_id: int, name: str, body: msgspec.Struct) -> bytes:
    """Encode one event of the stream."""
    # JSON has no line breaks of its own, so one line of data is enough.
    return b"id: %d\nevent: %b\ndata: %b\n\n" % (event_id, name.encode(), encode_json(body))


def position_frame(number: int) -> bytes:
    """Return a frame that only advances the client's last event id.

    The standard allows an ``id`` without ``data`` for this, but not every client supports it.
    """
    return encode_event_frame(number, "position", PositionEventBody(number=number))


def history_gap_frame(last_seen_id: int, oldest_id: int) -> bytes:
    """Return the frame that reports the events between the two ids as missing."""
    detail = _HISTORY_GAP_MESSAGE.format(from_=last_seen_id + 1, to=oldest_id - 1)
    body = GapEventBody(from_=last_seen_id + 1, to=oldest_id - 1, reason="history", detail=detail)
    return encode_event_frame(oldest_id - 1, "gap", body)


def unknown_event_id_frame(last_seen_id: int, newest_id: int) -> bytes:
    """Return the gap frame for a client that resumes from an id beyond the newest event."""
    detail = _UNKNOWN_ID_MESSAGE.format(to=last_seen_id)
    body = GapEventBody(from_=newest_id + 1, to=last_seen_id, reason="unknown_id", detail=detail)
    return encode_event_frame(newest_id, "gap", body)


def event_body(event: Event) -> EventBody:
    """Convert an event of the lock table to its API body."""
    if isinstance(event, MembersChanged):
        return MemberEventBody(
            number=event.number,
            at=format_timestamp(event.wall_ms),
            at_ms=event.wall_ms,
            members=event.members,
        )
    if isinstance(event, QueuedEvent | LeftEvent):
        return _wait_event_body(event)
    if isinstance(event, GapLifted):
        common = {**_common_fields(event), "owner": truncate_requester_name(event.holder)}
        return GapLiftedEventBody(**common, reason=event.reason)
    if isinstance(event, CheckpointSaved | CheckpointDeleted | LabelForgotten):
        return _checkpoint_or_label_event_body(event)
    return _hold_event_body(event)


def _checkpoint_or_label_event_body(
    event: CheckpointSaved | CheckpointDeleted | LabelForgotten,
) -> EventBody:
    common = _common_fields(event)
    if isinstance(event, CheckpointSaved):
        token = event.fencing_token
        return CheckpointSavedEventBody(**common, fencing_token=token, size=event.size)
    common |= {"by": event.by or UNSET, "reason": event.reason or UNSET}
    if isinstance(event, CheckpointDeleted):
        return CheckpointDeletedEventBody(**common)
    return LabelForgottenEventBody(**common, once_for=event.label or UNSET)


def _wait_event_body(event: QueuedEvent | LeftEvent) -> EventBody:
    if isinstance(event, LeftEvent):
        # Earlier clients don't know the reason already_done, so it is reported as refused.
        is_done = event.why is WaitEndReason.ALREADY_DONE
        why = WaitEndReason.REFUSED if is_done else event.why
        return LeftEventBody(
            **_common_fields(event),
            ticket=event.ticket,
            waited=ms_to_seconds(event.waited_ms),
            why=why.value,  # type: ignore[arg-type]  # never already_done
            already_done=is_done or UNSET,
        )
    return QueuedEventBody(
        **_common_fields(event),
        ticket=event.ticket,
        mode="exclusive" if event.slots else "shared",
        limit=event.slots or UNSET,
        position=event.position,
        wait=ms_to_seconds(event.wait_ms),
        blocked_by=event.blocked_by,
        reason=event.reason or UNSET,
        held=UNSET if event.held is None else _blocking_hold_body(event.held),
        chain=tuple(map(wait_chain_link_body, event.chain)) or UNSET,
    )


def _blocking_hold_body(hold: HoldRecord) -> HeldBody:
    return HeldBody(
        owner=hold.holder,
        since=format_timestamp(hold.since_wall_ms),
        since_ms=hold.since_wall_ms,
        until=format_timestamp(hold.until_wall_ms),
        until_ms=hold.until_wall_ms,
        reason=hold.reason or UNSET,
    )


def _hold_event_body(
    event: Acquired | Extended | ReleasedEvent | Expired | ForceReleasedEvent | ReleaseAsked,
) -> EventBody:
    common = {**_common_fields(event), "fencing_token": event.fencing_token}
    match event:
        case Acquired():
            return AcquiredEventBody(
                **common,
                **_expiry_fields(event),
                mode="exclusive" if event.slots else "shared",
                limit=event.slots or UNSET,
                session=event.session or UNSET,
                waited=ms_to_seconds(event.waited_ms),
                ticket=event.ticket or UNSET,
                once_for=event.label if isinstance(event, AcquiredWithLabel) else UNSET,
                reason=event.reason or UNSET,
            )
        case Extended():
            return ExtendedEventBody(**common, **_expiry_fields(event))
        case ReleasedWithOutcome():
            return ReleasedEventBody(
                **common,
                held=ms_to_seconds(event.held_ms),
                outcome="succeeded" if event.succeeded else "failed",
                exit_code=UNSET if event.exit_code is None else event.exit_code,
                signal=event.signal or UNSET,
                once_for=event.label or UNSET,
            )
        case ReleasedEvent() | Expired():
            shape = ReleasedEventBody if isinstance(event, ReleasedEvent) else ExpiredEventBody
            return shape(
                **common, held=ms_to_seconds(event.held_ms), session=event.session or UNSET
            )
        case ForceReleasedEvent():
            return ForcedEventBody(
                **common,
                held=ms_to_seconds(event.held_ms),
                reason=event.reason,
                by=event.by or UNSET,
            )
        case ReleaseAsked():
            return ReleaseRequestedEventBody(**common, by=event.by, reason=event.reason or UNSET)
        case _:
            assert_never(event)


def _common_fields(event: LockEvent) -> dict[str, Any]:
    return {
        "number": event.number,
        "at": format_timestamp(event.wall_ms),
        "at_ms": event.wall_ms,
        "resource": event.lock,
        "owner": owner_of(event.holder),
    }


def _expiry_fields(event: Acquired | Extended) -> dict[str, Any]:
    """Return an event's timeout and expiry fields, which a lease in a session does not have."""
    if not event.ttl_ms:
        return {}
    expires_ms = event.wall_ms + event.ttl_ms
    return {
        "timeout": ms_to_seconds(event.ttl_ms),
        "expire_at": format_timestamp(expires_ms),
        "expire_at_ms": expires_ms,
    }
