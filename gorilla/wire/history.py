"""Response bodies for the lock history, and parsers for its timestamps and cursors."""

import re
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from gorilla import keep_old_names
from gorilla.wire.bodies import (
    ExitCode,
    FencingToken,
    HolderIdentity,
    HolderLimit,
    Label,
    LockMode,
    Milliseconds,
    Owner,
    Reason,
    Resource,
    Seconds,
    SessionNumber,
    Signal,
    Timestamp,
    WireBody,
    WorkOutcome,
)
from gorilla.wire.fields import FieldRuleError

_YEAR_PATTERN: Final = "[1-9][0-9]{3}"
_DATE_PATTERN: Final = (
    f"(?:{_YEAR_PATTERN}-(?:(?:0[13578]|1[02])-(?:0[1-9]|[12][0-9]|3[01])"
    "|(?:0[469]|11)-(?:0[1-9]|[12][0-9]|30)|02-(?:0[1-9]|1[0-9]|2[0-8]))"
    "|(?:[1-9][0-9](?:0[48]|[2468][048]|[13579][26])|(?:[2468][048]|[13579][26])00)-02-29)"
)
_HOUR_MINUTE_PATTERN: Final = "(?:[01][0-9]|2[0-3]):[0-5][0-9]"
TIME_PATTERN: Final = (
    rf"^{_DATE_PATTERN}T{_HOUR_MINUTE_PATTERN}:[0-5][0-9](?:\.[0-9]{{1,9}})?"
    rf"(?:Z|[+-]{_HOUR_MINUTE_PATTERN})?$"
)
CURSOR_PATTERN: Final = r"^[0-9]{1,15}\.[0-9]{1,16}$"

_TIME_REGEX: Final = re.compile(TIME_PATTERN, re.ASCII)
_CURSOR_REGEX: Final = re.compile(CURSOR_PATTERN, re.ASCII)
_WHOLE_SECOND_TIMESTAMP_CHARS: Final = 19
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class HoldEntryBody(WireBody, frozen=True, kw_only=True, tag_field="kind", tag="hold"):
    """A past or current hold of a lock."""

    resource: Resource
    owner: Owner
    identity: HolderIdentity | UnsetType = UNSET
    fencing_token: FencingToken
    cluster_id: str
    """The id of the cluster that granted the hold; after a restore, this may be an earlier
    cluster."""
    granted_at: Timestamp
    granted_at_ms: Milliseconds
    grant_missed: bool | UnsetType = UNSET
    """Whether the grant is missing from the history. If so, grantedAt is the earliest time known,
    and mode, limit, session, waited and reason are not known."""
    mode: LockMode | UnsetType = UNSET
    limit: HolderLimit | UnsetType = UNSET
    """The maximum number of holders; present only if above 1."""
    session: SessionNumber | UnsetType = UNSET
    waited: Seconds | UnsetType = UNSET
    """How many seconds the owner waited for the lock; absent if the owner did not wait."""
    reason: Reason | UnsetType = UNSET
    extensions: int | None
    """How many times the hold was extended; null if not known."""
    expire_at: Timestamp | UnsetType = UNSET
    """When the hold would have expired; absent if it would have ended with its session."""
    expire_at_ms: Milliseconds | UnsetType = UNSET
    ended_at: Timestamp | None
    """When the hold ended, or null if it has not ended. If endedBy is unknown, this is the latest
    possible time."""
    ended_at_ms: Milliseconds | None
    ended_by: Literal["released", "expired", "forced", "session", "unknown"] | None
    """How the hold ended. session: the hold's session was closed, or expired. unknown: the hold
    ended during a gap in the history."""
    end_reason: str | UnsetType = UNSET
    """Why the release was forced, or how the session ended."""
    forced_by: str | UnsetType = UNSET
    """Who forced the release; absent if not given."""
    outcome: WorkOutcome | UnsetType = UNSET
    exit_code: ExitCode | UnsetType = UNSET
    signal: Signal | UnsetType = UNSET
    failure: str | UnsetType = UNSET
    """Why the work failed, as the holder reported it: up to 1,024 bytes of plain text."""
    once_for: Label | UnsetType = UNSET
    checkpoint_saved_at: Timestamp | UnsetType = UNSET
    """When the holder last saved a checkpoint; absent if it saved none."""
    checkpoint_saved_at_ms: Milliseconds | UnsetType = UNSET
    held: Seconds | UnsetType = UNSET
    """How many seconds the lock was held, measured in cluster time."""
    last_seen_at: Timestamp | UnsetType = UNSET
    """The last time at which the lock is known to have been held, if endedBy is unknown."""
    last_seen_at_ms: Milliseconds | UnsetType = UNSET
    uncertain: bool | UnsetType = UNSET
    """True if it is unknown whether the lock was held at the requested time."""


class WaitEntryBody(WireBody, frozen=True, kw_only=True, tag_field="kind", tag="wait"):
    """A wait that ended without the lock."""

    resource: Resource
    owner: Owner
    cluster_id: str
    number: Annotated[int, Meta(ge=1)]
    """The number of the event that reported the end of the wait."""
    ticket: Annotated[int, Meta(ge=1)]
    """The number that identifies the wait; the same for all locks of one request."""
    began_at: Timestamp
    began_at_ms: Milliseconds
    ended_at: Timestamp
    ended_at_ms: Milliseconds
    waited: Seconds
    why: Literal[
        "timeout",
        "hung_up",
        "node_lost",
        "unclaimed",
        "replaced",
        "session_ended",
        "refused",
    ]


CompleteSinceTimestamp = Annotated[
    Timestamp | None,
    Meta(
        description="The records are complete from this time on: earlier ones were never written, "
        "or may have been deleted. null if none is missing."
    ),
]


class HistoryGapBody(WireBody, frozen=True, kw_only=True):
    """A period for which events are missing in the history."""

    from_: Timestamp = msgspec.field(name="from")
    from_ms: Milliseconds | UnsetType = UNSET
    to: Timestamp
    to_ms: Milliseconds | UnsetType = UNSET
    from_event: int
    """Number of the first event that is missing."""
    to_event: int
    """Number of the last event that is missing."""


class CompleteUpToBody(WireBody, frozen=True, kw_only=True):
    """The last event and time up to which the history is complete."""

    event: Annotated[int, Meta(ge=0)]
    """Number of the last event that is in the history."""
    at: Timestamp
    at_ms: Milliseconds
    behind: Annotated[int, Meta(ge=0)]
    """The number of events that this node has, but that are not in the history yet."""


EntryBody = HoldEntryBody | WaitEntryBody
"""An entry of the history; ``kind`` distinguishes holds from waits."""


class HistoryBody(WireBody, frozen=True, kw_only=True):
    """Entries of the history, newest first by their start time."""

    entries: tuple[EntryBody, ...]
    cursor: str | None
    """The cursor for the next page; null on the last page."""
    complete_up_to: CompleteUpToBody | None
    """The point up to which the history is complete, except for its gaps; null if nothing was ever
    written."""
    since: Timestamp | None
    """The history is complete from this time on: earlier entries were never written, or may have
    been deleted. null if it begins with the cluster's first event."""
    since_ms: Milliseconds | UnsetType | None = UNSET
    gaps: tuple[HistoryGapBody, ...]
    """The gaps in the requested period, the latest first."""
    missing_migration: str | UnsetType | None = UNSET
    """Describes what the history can't record until you run gorillad migrate; null if the tables
    are up to date."""


def parse_timestamp_ms(text: str) -> int:
    """Parse a timestamp as milliseconds since 1970; without an offset, it is in UTC."""
    # A plus sign that was not percent-encoded arrives as a space.
    text = f"{text[:-6]}+{text[-5:]}" if text[-6:-5] == " " else text
    if not _TIME_REGEX.fullmatch(text):
        raise FieldRuleError(
            "must be a time like 2025-05-04T10:11:12, 2025-05-04T10:11:12.345Z or "
            "2025-05-04T12:11:12+02:00"
        )
    whole = datetime.fromisoformat(text[:_WHOLE_SECOND_TIMESTAMP_CHARS]).replace(tzinfo=UTC)
    instant_ms = (whole - _EPOCH) // timedelta(milliseconds=1)
    fraction = re.match(r"\.([0-9]+)", text[_WHOLE_SECOND_TIMESTAMP_CHARS:])
    if fraction:
        instant_ms += int(fraction[1][:3].ljust(3, "0"))
    return instant_ms - _parse_utc_offset_ms(text[_WHOLE_SECOND_TIMESTAMP_CHARS:])


def _parse_utc_offset_ms(timestamp_suffix: str) -> int:
    found = re.search(r"([+-])([0-9]{2}):([0-9]{2})$", timestamp_suffix)
    if found is None:
        return 0
    length_ms = (int(found[2]) * 60 + int(found[3])) * 60_000
    return -length_ms if found[1] == "-" else length_ms


def parse_history_cursor(text: str) -> tuple[int, int]:
    """Parse a page cursor into its time (milliseconds) and entry number."""
    if not _CURSOR_REGEX.fullmatch(text):
        raise FieldRuleError("must be the cursor of a page, unchanged")
    at_ms, _, number = text.partition(".")
    return int(at_ms), int(number)


def format_history_cursor(place: tuple[int, int]) -> str:
    """Format a time (milliseconds) and an entry number as a page cursor."""
    return f"{place[0]}.{place[1]}"


keep_old_names(__name__)
