"""The folding of events into changes of the history, one for each hold or ended wait."""

from collections.abc import Sequence
from typing import Final

from gorilla.domain.events import (
    Acquired,
    Event,
    Expired,
    Extended,
    Forced,
    GapLifted,
    LeftEvent,
    MembersChanged,
    QueuedEvent,
    ReleaseAsked,
    ReleasedEvent,
)
from gorilla.domain.holders import parts_of
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.outcomes import Lease
from gorilla.service.history.records import Changes, EndedBy, HoldChange, WaitEnd

SESSION_ENDED: Final = "its session was ended"
SESSION_RAN_OUT: Final = "its session ran out"
GAP_LIFTED: Final = "lifted the gap of its policy"

_End = ReleasedEvent | Expired | Forced


def fold(events: Sequence[Event]) -> Changes:
    """Return the changes of the history that ``events`` make.

    Args:
        events: One or more, in order of their numbers.

    """
    holds: dict[int, HoldChange] = {}
    waits: list[WaitEnd] = []
    for event in events:
        match event:
            case Acquired():
                holds[event.fencing_token] = _grant(event)
            case Extended():
                _extend(_hold_of(holds, event, event.wall_ms), event)
            case ReleasedEvent() | Expired() | Forced():
                _end(_hold_of(holds, event, max(0, event.wall_ms - event.held_ms)), event)
            case LeftEvent():
                waits.append(_wait_end(event))
            case GapLifted():
                holds[event.fencing_token] = _lifted(event)
            case QueuedEvent() | ReleaseAsked() | MembersChanged():
                continue
    return Changes(
        last_number=events[-1].number,
        last_ms=events[-1].wall_ms,
        count=len(events),
        holds=tuple(holds.values()),
        waits=tuple(waits),
    )


def hold_of(lease: Lease) -> HoldChange:
    """Return the hold of a lease that is still held, as far as the lease tells."""
    owner, identity = parts_of(storable(lease.holder))
    return HoldChange(
        fencing_token=lease.fencing_token,
        resource=storable(lease.lock),
        owner=owner,
        granted_ms=lease.created_wall_ms,
        is_grant_known=True,
        slots=lease.slots,
        session=lease.session,
        waited_ms=lease.waited_ms,
        reason=storable(lease.reason),
        until_ms=None if lease.expires_at_ms == NEVER_MS else lease.expires_wall_ms,
        identity=identity or None,
    )


def storable(text: str) -> str:
    """Return ``text`` with null characters replaced, as PostgreSQL can't store them."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}") if "\0" in text else text


def _grant(event: Acquired) -> HoldChange:
    owner, identity = parts_of(storable(event.holder))
    return HoldChange(
        fencing_token=event.fencing_token,
        resource=storable(event.lock),
        owner=owner,
        granted_ms=event.wall_ms,
        is_grant_known=True,
        identity=identity or None,
        slots=event.slots,
        session=event.session,
        waited_ms=event.waited_ms,
        reason=storable(event.reason),
        until_ms=_until_ms(event),
    )


def _lifted(event: GapLifted) -> HoldChange:
    """Return the hold that records an operator's lift of a gap: one that ended at once."""
    owner = storable(event.holder)
    return HoldChange(
        fencing_token=event.fencing_token,
        resource=storable(event.lock),
        owner=owner,
        granted_ms=event.wall_ms,
        is_grant_known=True,
        slots=1,
        session=0,
        waited_ms=0,
        reason=GAP_LIFTED,
        ended_ms=event.wall_ms,
        ended_by=EndedBy.FORCED,
        end_reason=storable(event.reason),
        forced_by=owner,
        held_ms=0,
    )


def _extend(hold: HoldChange, event: Extended) -> None:
    hold.extensions += 1
    hold.until_ms = _until_ms(event)


def _end(hold: HoldChange, event: _End) -> None:
    # Two leaders' wall clocks may differ; nothing ends before it began.
    hold.ended_ms = max(event.wall_ms, hold.granted_ms)
    hold.held_ms = event.held_ms
    if isinstance(event, Forced):
        hold.ended_by = EndedBy.FORCED
        hold.end_reason, hold.forced_by = storable(event.reason), storable(event.by)
    elif event.session:
        is_release = isinstance(event, ReleasedEvent)
        hold.ended_by = EndedBy.SESSION
        hold.end_reason = SESSION_ENDED if is_release else SESSION_RAN_OUT
    else:
        is_release = isinstance(event, ReleasedEvent)
        hold.ended_by = EndedBy.RELEASED if is_release else EndedBy.EXPIRED


def _hold_of(holds: dict[int, HoldChange], event: Extended | _End, granted_ms: int) -> HoldChange:
    """Return the hold of an event; its grant may be in an earlier run of events."""
    hold = holds.get(event.fencing_token)
    if hold is None:
        owner, identity = parts_of(storable(event.holder))
        hold = holds[event.fencing_token] = HoldChange(
            fencing_token=event.fencing_token,
            resource=storable(event.lock),
            owner=owner,
            granted_ms=granted_ms,
            is_grant_known=False,
            identity=identity or None,
        )
    elif not hold.is_grant_known:
        hold.granted_ms = min(hold.granted_ms, granted_ms)
    return hold


def _wait_end(event: LeftEvent) -> WaitEnd:
    return WaitEnd(
        number=event.number,
        resource=storable(event.lock),
        owner=parts_of(storable(event.holder))[0],
        ticket=event.ticket,
        began_ms=max(0, event.wall_ms - event.waited_ms),
        ended_ms=event.wall_ms,
        waited_ms=event.waited_ms,
        why=event.why,
    )


def _until_ms(event: Acquired | Extended) -> int | None:
    return event.wall_ms + event.ttl_ms if event.ttl_ms else None
