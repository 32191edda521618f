"""Bodies for data that outlives a hold: checkpoints, and records of run-once work."""

import re
from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import CheckpointBody, Milliseconds, Resource, RunBody, Timestamp, WireBody
from gorilla.wire.fields import (
    FieldRuleError,
    ParsedBy,
    bounded_int,
    json_int_rule,
    parse_compact_json,
    parse_json_bool,
)

SUCCEEDED: Final = "succeeded"
FAILED: Final = "failed"

EXIT_CODE_MAX: Final = (1 << 32) - 1
SIGNAL_PATTERN: Final = r"^[A-Za-z0-9+-]{1,32}$"
SEQUENCE_MAX: Final = (1 << 53) - 1

parse_exit_code: Final = bounded_int(0, EXIT_CODE_MAX)


def validate_signal_name(text: str) -> str:
    """Validate the name of a signal."""
    if not re.fullmatch(SIGNAL_PATTERN, text):
        raise FieldRuleError("must be the name of a signal, such as SIGTERM")
    return text


class SaveCheckpointBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to save the checkpoint of a lock."""

    checkpoint: Annotated[Any, Meta(examples=[{"lastId": 4711}]), ParsedBy(parse_compact_json)]
    """Any JSON value of at most 4 KiB and 32 levels; null removes the checkpoint."""
    sequence: (
        Annotated[int, Meta(ge=1, le=SEQUENCE_MAX), ParsedBy(json_int_rule(1, SEQUENCE_MAX))]
        | UnsetType
    ) = UNSET
    """A number that grows with each save of one hold. A save with a smaller number than an earlier
    save is refused, so a delayed request can't undo a newer save."""
    release: Annotated[bool, ParsedBy(parse_json_bool)] | UnsetType = UNSET
    """Whether to release the lock atomically with the save."""


_Cursor = Annotated[
    str | None, Meta(description="The cursor for the next page; null on the last page.")
]


class CheckpointListBody(WireBody, frozen=True, kw_only=True):
    """Checkpoints in the order of their locks."""

    checkpoints: tuple[CheckpointBody, ...]
    cursor: _Cursor


class RunsBody(WireBody, frozen=True, kw_only=True):
    """The recorded runs of a lock: its holds that were granted for labels (onceFor)."""

    resource: Resource
    last: RunBody | UnsetType = UNSET
    """The run that ended last; absent if none has."""
    running: str | UnsetType = UNSET
    """The label of the current hold, if it has one."""
    done: tuple[RunBody, ...] | UnsetType = UNSET
    """The labels that are done, the latest first; absent in lists."""
    kept_until: Timestamp
    """When these records expire, unless the lock is requested with a label before then. For a job
    with a schedule this is the year 9999, because its records stay until it is retired."""
    kept_until_ms: Milliseconds


class RunsListBody(WireBody, frozen=True, kw_only=True):
    """Locks that were granted for run-once labels, in the order of their names."""

    locks: tuple[RunsBody, ...]
    cursor: _Cursor
