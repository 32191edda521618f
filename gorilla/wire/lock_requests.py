"""Request bodies for acquiring and extending locks, and parsers for their fields."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType

from gorilla import keep_old_names
from gorilla.wire.bodies import (
    HOLDERS_MAX,
    NO_CONTROL_CHARACTERS,
    HolderLimit,
    Label,
    LockBody,
    LockMode,
    Owner,
    Reason,
    RepeatedFlag,
    Resource,
    WireBody,
)
from gorilla.wire.fields import (
    KEPT_PLACE_S_MAX,
    NAME_CHARS_MAX,
    NUMBER_STRING_CHARS_MAX,
    TOKEN_CHARS_MAX,
    FieldRuleError,
    ParsedBy,
    ValidationErrors,
    bounded_int,
    json_int_rule,
    one_of,
    parse_json_bool,
    parse_json_string,
    parse_keep_place_ms,
    parse_metadata,
    parse_optional_owner,
    parse_timeout_ms,
    parse_wait_ms,
    validate_each,
    validate_name_text,
    validate_printable,
)
from gorilla.wire.names import may_fit_in_nfc, to_nfc
from gorilla.wire.schedules import ATTEMPTS_MAX, CronExpression, StartedAtTimestamp, TimeZone

RESOURCES_MAX: Final = 64
"""Largest number of locks in one request."""

SHARED: Final = "shared"
EXCLUSIVE: Final = "exclusive"

_POSITIVE_NUMBER_PATTERN: Final = (
    r"^([1-9][0-9]*(\.[0-9]+)?|0\.[0-9]*[1-9][0-9]*)([eE][+-]?[0-9]{1,2})?$"
)
"""The pattern of the numeric strings that the API document allows; each is finite and above 0."""

_KEEP_PLACE_SECONDS_PATTERN: Final = (
    rf"^([0-{KEPT_PLACE_S_MAX - 1}](\.[0-9]+)?|{KEPT_PLACE_S_MAX}(\.0+)?)$"
)
"""Numeric strings that the API document allows for ``keepPlace``, up to its maximum."""

_NUMBER_PATTERN: Final = r"^(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,2})?$"

parse_holder_limit = json_int_rule(1, HOLDERS_MAX)
parse_fencing_token = json_int_rule(1, (1 << 53) - 1)
parse_fencing_token_text = bounded_int(1, (1 << 53) - 1)
"""Parses a fencing token in a query."""

_validate_mode = one_of(EXCLUSIVE, SHARED)


def parse_lock_mode(raw: bytes) -> str:
    """Parse a lock mode: ``exclusive`` or ``shared``."""
    return _validate_mode(parse_json_string(raw))


def parse_session_id(raw: bytes) -> str:
    """Parse a session id."""
    text = validate_printable(parse_json_string(raw))
    if not 0 < len(text) <= TOKEN_CHARS_MAX:
        raise FieldRuleError(f"must have 1 to {TOKEN_CHARS_MAX} characters")
    return text


def validate_label(text: str) -> str:
    """Validate a label and return it in NFC, so that labels that look the same are equal."""
    return validate_name_text(to_nfc(text) if may_fit_in_nfc(text, NAME_CHARS_MAX) else text)


def parse_resources(raw: bytes) -> tuple[str, ...]:
    """Parse a JSON list of distinct lock names."""
    try:
        names = msgspec.json.decode(raw, type=tuple[str, ...])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise FieldRuleError("must be a list of strings") from error
    if not 1 <= len(names) <= RESOURCES_MAX:
        raise FieldRuleError(f"must be 1 to {RESOURCES_MAX} names")
    validate_each(names, validate_name_text)
    if len(set(map(to_nfc, names))) < len(names):
        raise FieldRuleError("must name each lock once")
    return names


def compute_slots(mode: str, limit: int, errors: ValidationErrors) -> int:
    """Convert a lock mode and limit to a slot count: the maximum holders, or 0 if shared."""
    if mode != SHARED:
        return limit
    if limit > 1:
        errors.add("limit", "must not be above 1 with mode shared, which has no limit")
    return 0


RequestedSeconds = Annotated[
    Annotated[int, Meta(ge=1)]
    | Annotated[float, Meta(gt=0)]
    | Annotated[str, Meta(pattern=_POSITIVE_NUMBER_PATTERN, max_length=NUMBER_STRING_CHARS_MAX)],
    Meta(
        description="Seconds, more than 0; lowered to the cluster's maximum.",
        examples=[30, 1.5, "30"],
    ),
    ParsedBy(parse_timeout_ms),
]
WaitSeconds = Annotated[
    Annotated[int, Meta(ge=0)]
    | Annotated[float, Meta(ge=0)]
    | Annotated[str, Meta(pattern=_NUMBER_PATTERN, max_length=NUMBER_STRING_CHARS_MAX)],
    Meta(
        description="Seconds to queue for the lock, first come, first served; 0: do not queue. "
        "Lowered to the cluster's maximum. A client that disconnects leaves the queue.",
        examples=[10],
    ),
    ParsedBy(parse_wait_ms),
]
KeepPlaceSeconds = Annotated[
    Annotated[int, Meta(ge=0, le=KEPT_PLACE_S_MAX)]
    | Annotated[float, Meta(ge=0, le=KEPT_PLACE_S_MAX)]
    | Annotated[str, Meta(pattern=_KEEP_PLACE_SECONDS_PATTERN, max_length=NUMBER_STRING_CHARS_MAX)],
    Meta(
        description="Seconds for which the place in the queue is kept after a wait_timeout, so "
        "that the same owner can retry, at any node; 0: the place is given up. Only with wait.",
        examples=[5],
    ),
    ParsedBy(parse_keep_place_ms),
]
ReuseFlag = Annotated[
    bool,
    Meta(
        description="false: a hold or a wait of the same owner counts as another job's, so the "
        "request is refused or queues behind it. A retry under the same Idempotency-Key still "
        "succeeds. Default: true, unless a policy says otherwise or onceFor is given.",
    ),
    ParsedBy(parse_json_bool),
]
_KeepTokenFlag = Annotated[
    bool,
    Meta(
        description="true: the token stays valid, so the request is safe to repeat without an "
        "Idempotency-Key, and can't race with a release. Default: false.",
    ),
    ParsedBy(parse_json_bool),
]
_LeaveGroupFlag = Annotated[
    bool,
    Meta(
        description="true: if the lock was granted in a group, it leaves that group, whose "
        "extension and release then no longer affect it. Not with keepToken, and not in the "
        "extension of a whole group. Needs cluster version 7. Default: false.",
    ),
    ParsedBy(parse_json_bool),
]
RunOnceLabel = Annotated[
    Label,
    Meta(
        description="A label, such as a date: the request is refused with already_done if a hold "
        "for it was released with outcome succeeded. Only for exclusive locks; reuse is false by "
        "default.",
        examples=["2025-05-04"],
    ),
    ParsedBy(lambda raw: validate_label(parse_json_string(raw))),
]
GraceSeconds = Annotated[
    RequestedSeconds,
    Meta(
        description="Seconds after a due time from which a job without a run is missed. Default: "
        "an hour, or half the time to the next due time if that is less.",
        examples=[900],
    ),
]
_SkipOverdueFlag = Annotated[
    bool,
    Meta(
        description="true: from the schedule's next due time on, the request is refused with "
        "overdue, and its wait ends. Default: false.",
    ),
    ParsedBy(parse_json_bool),
]
_Attempts = Annotated[
    int,
    Meta(
        ge=1,
        le=ATTEMPTS_MAX,
        description="How many runs of one due time may start; further requests are refused with "
        "attempts_exhausted. It is stored with the schedule. Default: the stored limit, or none.",
        examples=[1],
    ),
    ParsedBy(json_int_rule(1, ATTEMPTS_MAX)),
]
AnyMetadata = Annotated[
    Any,
    Meta(
        description="Any JSON value of at most 4 KiB and 32 levels. A list stays as it is; any "
        "other value becomes a list with one item.",
        examples=[["build", 7]],
    ),
    ParsedBy(parse_metadata),
]
Secret = Annotated[
    str, Meta(min_length=1, max_length=TOKEN_CHARS_MAX, pattern=NO_CONTROL_CHARACTERS)
]
SessionId = Annotated[
    Secret,
    Meta(description="Id of the owner's session, with which the lock ends."),
    ParsedBy(parse_session_id),
]
_RequestedLimit = Annotated[HolderLimit, ParsedBy(parse_holder_limit)]
_Resources = Annotated[
    tuple[Resource, ...],
    Meta(min_length=1, max_length=RESOURCES_MAX, extra_json_schema={"uniqueItems": True}),
    ParsedBy(parse_resources),
]


class _LockRequest(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The fields common to all acquire requests."""

    owner: Owner
    timeout: RequestedSeconds | UnsetType = UNSET
    """The duration of the lease in seconds; optional if session is given."""
    metadata: AnyMetadata = UNSET
    wait: WaitSeconds | UnsetType = UNSET
    keep_place: KeepPlaceSeconds | UnsetType = UNSET
    mode: Annotated[LockMode, ParsedBy(parse_lock_mode)] | UnsetType = UNSET
    limit: _RequestedLimit | UnsetType = UNSET
    session: SessionId | UnsetType = UNSET
    reason: Reason | UnsetType = UNSET
    reuse: ReuseFlag | UnsetType = UNSET


class _JobRequest(_LockRequest, frozen=True, kw_only=True):
    """The fields of a request for work that is done once. Those after ``schedule`` require it."""

    once_for: RunOnceLabel | UnsetType = UNSET
    schedule: CronExpression | UnsetType = UNSET
    time_zone: TimeZone | UnsetType = UNSET
    started_at: StartedAtTimestamp | UnsetType = UNSET
    grace: GraceSeconds | UnsetType = UNSET
    skip_overdue: _SkipOverdueFlag | UnsetType = UNSET
    attempts: _Attempts | UnsetType = UNSET


_JOB_FIELDS: Final = tuple(
    zip(_JobRequest.__struct_fields__, _JobRequest.__struct_encode_fields__, strict=True)
)

SCHEDULE_OPTIONS: Final = dict(_JOB_FIELDS[_JOB_FIELDS.index(("schedule", "schedule")) + 1 :])
"""The options that go with a schedule: their names in Python, and in a request."""

ONE_OF_TIMEOUT_AND_SESSION: Final[dict[str, object]] = {
    "if": {"required": ["session"]},
    "else": {"required": ["timeout"]},
    "dependentRequired": {
        "keepPlace": ["wait"],
        **{name: ["schedule"] for name in SCHEDULE_OPTIONS.values()},
    },
    "dependentSchemas": {
        "limit": {
            "if": {"required": ["mode"], "properties": {"mode": {"const": SHARED}}},
            "then": {"properties": {"limit": {"maximum": 1}}},
        },
        "onceFor": {"properties": {"mode": {"const": EXCLUSIVE}, "limit": {"maximum": 1}}},
        "schedule": {
            "properties": {"mode": {"const": EXCLUSIVE}, "limit": {"maximum": 1}, "onceFor": False}
        },
    },
}
"""JSON Schema for the constraints between acquire fields, which their types can't express."""


class AcquireBody(_JobRequest, frozen=True, kw_only=True):
    """A request for one lock."""

    limit: _RequestedLimit | UnsetType = UNSET
    """The maximum number of simultaneous holders. All requests must give the same limit while the
    lock is held or has waiters, unless a policy sets the limit. Not allowed with mode shared."""


# kw_only is omitted, so that msgspec puts the class's own field before the inherited ones.
class AcquireAllBody(_JobRequest, frozen=True):
    """A request for several locks at once: all of them, or none."""

    resources: _Resources
    """The names of the locks, each only once."""


class AcquireAnyBody(_LockRequest, frozen=True):
    """A request for any one of several locks."""

    resources: _Resources
    """The names of the locks, each only once; the first free lock is granted."""


class ExtendBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to extend a lock, or several that were granted together."""

    # Both routes share this body, because generated clients have a class of its name.
    timeout: RequestedSeconds
    owner: Annotated[Owner, ParsedBy(parse_optional_owner)] | UnsetType | None = UNSET
    keep_token: _KeepTokenFlag | UnsetType = UNSET
    leave_group: _LeaveGroupFlag | UnsetType = UNSET


NEW_TOKEN_OUTSIDE_GROUP: Final[dict[str, object]] = {
    "if": {"required": ["leaveGroup"], "properties": {"leaveGroup": {"const": True}}},
    "then": {"properties": {"keepToken": {"const": False}}},
}
"""The token of a group's lock names the group, so a lock that leaves needs a new token."""


class GroupBody(WireBody, frozen=True, kw_only=True):
    """A group of locks that were granted together, as shown to their owner."""

    locks: tuple[LockBody, ...]
    """The group's remaining locks, in the order of the request."""
    group: Annotated[str, Meta(min_length=1)]
    """The secret that authorises extending and releasing the group; extending replaces it."""
    repeated: RepeatedFlag | UnsetType = UNSET


class AskReleaseBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request that the holders of a lock release it."""

    owner: Owner
    """The owner that requests the release."""
    reason: Reason | UnsetType = UNSET


class LiftGapBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to end the ``minGap`` or ``lockDelay`` that delays a lock's next grant."""

    owner: Owner
    """The name of the requester, which is recorded."""
    reason: Reason
    """The reason for the request, which is recorded."""


class AskedHoldersBody(WireBody, frozen=True, kw_only=True):
    """The holders that were asked to release the lock."""

    holders: tuple[Owner, ...]


class CheckFencingBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to check whether a fencing token belongs to a current holder."""

    fencing_token: Annotated[int, Meta(ge=1, le=(1 << 53) - 1), ParsedBy(parse_fencing_token)]
    """The fencing token that the protected system received."""


keep_old_names(__name__)
